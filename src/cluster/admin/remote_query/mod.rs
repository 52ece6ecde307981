//! Remote queries: API requests that this node relays to a peer over its link. An HTTP user reaches one node,
//! and the other nodes' HTTP interfaces may be reachable only from their own machines.

pub mod driver;
pub mod frame;

use tokio::sync::oneshot;

use crate::node_id::NodeId;
use crate::requests::RequestTable;

/// Maximum number of pending queries.
const OPEN_MAX: usize = 1_024;
/// Size limit of a peer's answer; far above a page with the longest names, escaped.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// The path of the queries that brokers make of each other. Every path of the HTTP API begins with `/`.
const BROKER_PATH: &str = "broker";
/// Size limit of the answer to such a query, which may contain the largest MQTT packet.
const BROKER_ANSWER_BYTES_MAX: usize = 260 << 20;

/// A remote query, equivalent to an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteQuery {
    /// The method, with the body of a POST.
    pub method: QueryMethod,
    /// Whether the relaying node allows the user to make changes and see payloads.
    pub may_change: bool,
    /// The path, with its query.
    pub path: String,
}

/// The HTTP method of a remote query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryMethod {
    /// GET.
    Get,
    /// DELETE.
    Delete,
    /// POST, with its body in JSON.
    Post(Vec<u8>),
}

impl RemoteQuery {
    /// Checks that the query fits into a frame.
    ///
    /// # Errors
    /// The part that is too long.
    pub fn check(&self) -> Result<(), &'static str> {
        match &self.method {
            _ if frame::PATH_BYTES_MAX < self.path.len() => Err("the path is too long"),
            QueryMethod::Post(body) if frame::BODY_BYTES_MAX < body.len() => Err("the body is too long"),
            _ => Ok(()),
        }
    }
}

/// The answer to a remote query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status code.
    pub status: u16,
    /// JSON.
    pub body: Vec<u8>,
}

/// Handles remote queries from peers.
pub trait QueryHandler: Send + Sync + 'static {
    /// Must not wait; `reply` may be called later.
    fn answer(&self, query: RemoteQuery, reply: Box<dyn FnOnce(Answer) + Send>);
}

/// The chunks of an answer that have arrived, and its caller.
struct PartialAnswer {
    body: Vec<u8>,
    bytes_max: usize,
    done: oneshot::Sender<Answer>,
}

/// Handles a chunk of an answer. Ignores it unless the query is pending and was sent to this peer.
fn on_piece(
    queries: &RequestTable<PartialAnswer>,
    from: NodeId,
    number: u64,
    status: u16,
    is_last: bool,
    bytes: &[u8],
) {
    let mut fits = false;
    let ended = queries.take_if(from, number, |partial| {
        fits = partial.body.len() + bytes.len() <= partial.bytes_max;
        partial.body.extend_from_slice(if fits { bytes } else { &[] });
        is_last || !fits
    });
    if let Some(PartialAnswer { body, done, .. }) = ended.filter(|_| fits) {
        _ = done.send(Answer { status, body }); // The caller may have stopped waiting.
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::PendingRequest;

    fn open(
        queries: &RequestTable<PartialAnswer>,
        to: NodeId,
    ) -> Option<(PendingRequest<'_, PartialAnswer>, oneshot::Receiver<Answer>)> {
        let (done, answer) = oneshot::channel();
        Some((
            queries.open(to, PartialAnswer { body: Vec::new(), bytes_max: ANSWER_BYTES_MAX, done })?,
            answer,
        ))
    }

    #[test]
    fn remote_query_accepts_only_a_complete_answer_from_its_peer() {
        let (asked, other) = (NodeId::new(1), NodeId::new(2));
        let queries = RequestTable::new(100, OPEN_MAX);
        let (request, mut answer) = open(&queries, asked).unwrap();
        on_piece(&queries, other, request.number, 200, true, b"no");
        on_piece(&queries, asked, request.number + 1, 200, true, b"no");
        on_piece(&queries, asked, request.number, 200, false, b"ye");
        assert!(answer.try_recv().is_err());
        on_piece(&queries, asked, request.number, 200, true, b"s");
        assert_eq!(answer.try_recv(), Ok(Answer { status: 200, body: b"yes".to_vec() }));
        assert!(queries.take(asked, request.number).is_none());
    }

    #[test]
    fn remote_query_fails_on_link_loss_and_at_its_limits() {
        let asked = NodeId::new(1);
        let queries = RequestTable::new(0, OPEN_MAX);
        let (_request, mut answer) = open(&queries, asked).unwrap();
        queries.on_closed(NodeId::new(2));
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        queries.on_closed(asked);
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        let (request, mut answer) = open(&queries, asked).unwrap();
        for _ in 0..=ANSWER_BYTES_MAX / (1 << 20) {
            on_piece(&queries, asked, request.number, 200, false, &vec![0; 1 << 20]);
        }
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        let pending: Vec<_> = std::iter::from_fn(|| open(&queries, asked)).collect();
        assert_eq!(pending.len(), OPEN_MAX);
        drop(pending);
        assert!(open(&queries, asked).is_some());
    }
}
