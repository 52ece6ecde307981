//! Drives remote queries to peers and answers theirs.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::frame::{FEATURE_POST, QueryFrame};
use super::{
    ANSWER_BYTES_MAX, Answer, BROKER_ANSWER_BYTES_MAX, BROKER_PATH, OPEN_MAX, PartialAnswer, QueryHandler,
    QueryMethod, RemoteQuery, on_piece,
};
use crate::context::Context;
use crate::feature::Feature;
use crate::frame::{ControlFrame, Kinds};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::node_id::NodeId;
use crate::requests::RequestTable;

/// Most bytes of answers that wait for a connection to one peer.
const HELD_BYTES_MAX: usize = 4 << 20;

/// Sends queries to peers, and hands theirs to the [`QueryHandler`].
pub struct QueryDriver {
    context: Arc<Context>,
    queries: RequestTable<PartialAnswer>,
    /// Handles remote queries from peers.
    handler: Mutex<Option<Arc<dyn QueryHandler>>>,
    /// Handles those of [`QueryDriver::ask_broker`].
    broker: OnceLock<Arc<dyn QueryHandler>>,
}

impl QueryDriver {
    pub(crate) fn new(context: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            queries: RequestTable::new(context.identity.incarnation, OPEN_MAX),
            handler: Mutex::default(),
            broker: OnceLock::default(),
        })
    }

    /// Sets the handler for remote queries. Only the first call has an effect.
    pub fn set_handler(&self, handler: Arc<dyn QueryHandler>) {
        self.handler.lock().get_or_insert(handler);
    }

    /// Drops the handler of a stopped node, and with it the state of the HTTP interface.
    pub(crate) fn free(&self) {
        *self.handler.lock() = None;
    }

    /// Sets the handler for the queries of other brokers. Only the first call has an effect.
    pub fn set_broker(&self, handler: Arc<dyn QueryHandler>) {
        self.broker.get_or_init(|| handler);
    }

    /// Posts a body to a peer's broker, and returns that of an answer with the status 200. The caller must apply a
    /// timeout.
    pub async fn ask_broker(&self, to: NodeId, body: Vec<u8>) -> Option<Vec<u8>> {
        let query =
            RemoteQuery { method: QueryMethod::Post(body), may_change: false, path: BROKER_PATH.to_owned() };
        let answer = self.ask_within(to, query, BROKER_ANSWER_BYTES_MAX).await?;
        (answer.status == 200).then_some(answer.body)
    }

    /// Whether a peer answers remote queries. A node without session takeover does not.
    #[must_use]
    pub fn can_ask(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| link.session_sender.is_open())
    }

    /// Whether a peer's release takes queries with the method POST.
    #[must_use]
    pub fn can_post(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| link.has(FEATURE_POST))
    }

    /// Whether a peer's release knows the cluster configuration and the other operations on all nodes. `None` if this
    /// node has had no handshake with it.
    #[must_use]
    pub fn can_operate(&self, peer: NodeId) -> Option<bool> {
        let link = self.context.links.get(peer).filter(|link| link.is_greeted())?;
        Some(link.has(crate::frame::feature_bits::FEATURE_OPERATIONS))
    }

    /// Sends a remote query to a peer. The caller must apply a timeout. Returns `None` if no answer can
    /// arrive.
    pub async fn ask(&self, to: NodeId, query: RemoteQuery) -> Option<Answer> {
        self.ask_within(to, query, ANSWER_BYTES_MAX).await
    }

    async fn ask_within(&self, to: NodeId, query: RemoteQuery, bytes_max: usize) -> Option<Answer> {
        let link = self.context.links.get(to)?;
        // A frame that cannot be encoded, or that the peer does not know, would end the link.
        query.check().ok()?;
        if matches!(query.method, QueryMethod::Post(_)) && !link.has(FEATURE_POST) {
            return None;
        }
        let (done, answer) = oneshot::channel();
        let request = self.queries.open(to, PartialAnswer { body: Vec::new(), bytes_max, done })?;
        if !link.session_sender.send(QueryFrame::Ask { number: request.number, query }) {
            return None;
        }
        link.wake_control();
        answer.await.ok()
    }

    fn on_frame(&self, from: NodeId, frame: QueryFrame) {
        match frame {
            QueryFrame::Ask { number, query } => {
                let context = Arc::clone(&self.context);
                let reply = move |answer| send_answer(&context, from, number, answer);
                let handler = if query.path == BROKER_PATH {
                    self.broker.get().cloned()
                } else {
                    self.handler.lock().clone()
                };
                match handler {
                    Some(handler) => handler.answer(query, Box::new(reply)),
                    None => reply(Answer { status: 503, body: b"null".to_vec() }),
                }
            }
            QueryFrame::Answer { number, status, is_last, bytes } => {
                on_piece(&self.queries, from, number, status, is_last, &bytes);
            }
        }
    }
}

impl Feature for QueryDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, _: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        self.on_frame(link.peer, QueryFrame::decode(kind, body)?);
        Ok(())
    }

    fn on_sessions_open(&self, peer: NodeId) {
        let Some(link) = self.context.links.get(peer) else { return };
        let held = std::mem::take(&mut *link.state::<HeldAnswers>().0.lock());
        held.into_iter().for_each(|(number, answer)| send_answer(&self.context, peer, number, answer));
    }

    fn on_sessions_closed(&self, peer: NodeId) {
        self.queries.on_closed(peer);
    }
}

/// The answers for a peer whose connection to this node is up, while this node's own connection to it is not.
#[derive(Default)]
struct HeldAnswers(Mutex<Vec<(u64, Answer)>>);

/// Sends an answer, or holds it for the next connection. The peer cannot tell that it would be lost.
fn send_answer(context: &Context, to: NodeId, number: u64, answer: Answer) {
    let Some(link) = context.links.get(to) else { return };
    let mut held = link.state::<HeldAnswers>().0.lock();
    if link.session_sender.is_open() {
        link.session_sender.send_list(QueryFrame::pieces(number, answer));
        link.wake_control();
    } else if held.len() < OPEN_MAX
        && held.iter().map(|(_, it)| it.body.len()).sum::<usize>() + answer.body.len() <= HELD_BYTES_MAX
    {
        held.push((number, answer));
    } else {
        context.count_rejected("mesh_unsent_answer");
    }
}
