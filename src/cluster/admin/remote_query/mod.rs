//! Remote queries: API requests that this node relays to a peer over its link. An HTTP user reaches one node,
//! and the other nodes' HTTP interfaces may be reachable only from their own machines.

pub mod driver;
pub mod frame;

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use crate::node_id::NodeId;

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
            _ if frame::PATH_BYTES_MAX < self.path.len() => Err("too long a path"),
            QueryMethod::Post(body) if frame::BODY_BYTES_MAX < body.len() => Err("too long a body"),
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

/// The pending remote queries.
#[derive(Debug)]
pub(crate) struct OpenQueries {
    last: u64,
    open: BTreeMap<u64, Open>,
}

#[derive(Debug)]
struct Open {
    to: NodeId,
    body: Vec<u8>,
    bytes_max: usize,
    done: oneshot::Sender<Answer>,
}

impl OpenQueries {
    /// Creates an empty set whose query numbers follow `first`.
    pub(crate) fn new(first: u64) -> Self {
        Self { last: first, open: BTreeMap::new() }
    }

    /// `None` when too many are open. The receiver fails when there will be no answer.
    pub(crate) fn open(&mut self, to: NodeId, bytes_max: usize) -> Option<(u64, oneshot::Receiver<Answer>)> {
        if OPEN_MAX <= self.open.len() {
            return None;
        }
        self.last += 1;
        let (done, answer) = oneshot::channel();
        self.open.insert(self.last, Open { to, body: Vec::new(), bytes_max, done });
        Some((self.last, answer))
    }

    /// Closes a query that was abandoned or could not be sent.
    pub(crate) fn close(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// Fails all queries to a peer whose link is lost.
    pub(crate) fn on_gone(&mut self, peer: NodeId) {
        self.open.retain(|_, open| open.to != peer);
    }

    /// Handles a chunk of an answer. Ignores it unless the query is pending and was sent to this peer.
    pub(crate) fn on_piece(&mut self, from: NodeId, number: u64, status: u16, is_last: bool, bytes: &[u8]) {
        let Some(open) = self.open.get_mut(&number).filter(|open| open.to == from) else { return };
        if open.bytes_max < open.body.len() + bytes.len() {
            self.open.remove(&number);
            return;
        }
        open.body.extend_from_slice(bytes);
        if is_last && let Some(Open { body, done, .. }) = self.open.remove(&number) {
            // The caller may have stopped waiting.
            let _: Result<(), Answer> = done.send(Answer { status, body });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_query_accepts_only_a_complete_answer_from_its_peer() {
        let (asked, other) = (NodeId::new(1), NodeId::new(2));
        let mut queries = OpenQueries::new(100);
        let (number, mut answer) = queries.open(asked, ANSWER_BYTES_MAX).unwrap();
        queries.on_piece(other, number, 200, true, b"no");
        queries.on_piece(asked, number + 1, 200, true, b"no");
        queries.on_piece(asked, number, 200, false, b"ye");
        assert!(answer.try_recv().is_err());
        queries.on_piece(asked, number, 200, true, b"s");
        assert_eq!(answer.try_recv(), Ok(Answer { status: 200, body: b"yes".to_vec() }));
        assert!(queries.open.is_empty());
    }

    #[test]
    fn remote_query_fails_on_link_loss_and_at_its_limits() {
        let asked = NodeId::new(1);
        let mut queries = OpenQueries::new(0);
        let (_, mut answer) = queries.open(asked, ANSWER_BYTES_MAX).unwrap();
        queries.on_gone(NodeId::new(2));
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        queries.on_gone(asked);
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        let (number, mut answer) = queries.open(asked, ANSWER_BYTES_MAX).unwrap();
        for _ in 0..=ANSWER_BYTES_MAX / (1 << 20) {
            queries.on_piece(asked, number, 200, false, &vec![0; 1 << 20]);
        }
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        let open: Vec<_> = std::iter::from_fn(|| queries.open(asked, ANSWER_BYTES_MAX)).collect();
        assert_eq!(open.len(), OPEN_MAX);
        open.iter().for_each(|(number, _)| queries.close(*number));
        assert!(queries.open(asked, ANSWER_BYTES_MAX).is_some());
    }
}
