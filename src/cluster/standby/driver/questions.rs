//! Questions and answers between nodes. A question that is lost with its connection has no answer.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::frame::{ControlFrame, DATA_FRAME_LEN_MAX, FrameError, PIECE_BYTES_MAX, get};
use crate::link::Link;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::requests::{PendingRequest, RequestTable};
use crate::standby::frame::{Answer, Assembly, Piece, Question, StandbyFrame};

/// Most questions, and most answers, that wait for one connection.
const WAITING_MAX: usize = 1 << 16;
/// The longest question: a batch of messages that ends with the longest one.
const QUESTION_BYTES_MAX: usize = DATA_FRAME_LEN_MAX + (2 << 20);

/// Takes the answer to one question.
pub(super) type Reply = Box<dyn FnOnce(Answer) + Send>;

/// Answers the questions of peers, and of this node itself.
pub(super) trait Respondent: Send + Sync {
    fn on_question(&self, from: NodeId, question: Question, reply: Reply);
}

/// Asks questions.
pub(super) struct Questions {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    respondent: Weak<dyn Respondent>,
    requests: RequestTable<oneshot::Sender<Answer>>,
}

/// The questions and answers of one link.
#[derive(Default)]
struct Exchange {
    outgoing: Mutex<Outgoing>,
    incoming: Mutex<Assembly>,
}

#[derive(Default)]
struct Outgoing {
    is_open: bool,
    answers: VecDeque<(u64, Answer)>,
    questions: VecDeque<(u64, Bytes)>,
    /// The bytes of the first question that have been sent.
    offset: usize,
}

/// A question that was sent. Dropping it forgets the question.
struct Asked<'a> {
    _request: Option<PendingRequest<'a, oneshot::Sender<Answer>>>,
    told: oneshot::Receiver<Answer>,
}

impl Questions {
    pub(super) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        respondent: Weak<dyn Respondent>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            respondent,
            requests: RequestTable::new(context.identity.incarnation, usize::MAX),
        })
    }

    /// This node, and the peers from which an answer can be expected.
    pub(super) fn audience(&self) -> Vec<NodeId> {
        let heard = self.membership.heard_peers(now()).into_iter().map(|(peer, _)| peer);
        heard.filter(|peer| self.can_ask(*peer)).chain([self.context.me()]).collect()
    }

    pub(super) fn can_ask(&self, node: NodeId) -> bool {
        let is_open = |link: Arc<Link>| link.state::<Exchange>().outgoing.lock().is_open;
        node == self.context.me() || self.context.links.get(node).is_some_and(is_open)
    }

    /// Asks these nodes at once. A node that does not answer within `patience` yields `None`.
    pub(super) async fn ask(
        &self,
        nodes: &[NodeId],
        question: &Question,
        patience: Duration,
    ) -> Vec<(NodeId, Option<Answer>)> {
        let deadline = now() + patience;
        let bytes = encode(question);
        let asked: Vec<Asked<'_>> = nodes.iter().map(|node| self.send(*node, question, &bytes)).collect();
        let mut answers = Vec::with_capacity(asked.len());
        for (node, mut asked) in nodes.iter().zip(asked) {
            let answer = tokio::time::timeout_at(deadline.into(), &mut asked.told).await;
            answers.push((*node, answer.ok().and_then(Result::ok)));
        }
        answers
    }

    pub(super) async fn ask_one(
        &self,
        node: NodeId,
        question: &Question,
        timeout: Duration,
    ) -> Option<Answer> {
        self.ask(&[node], question, timeout).await.pop()?.1
    }

    /// Asks one node several questions at once. Returns `None` unless all are answered within `patience`.
    pub(super) async fn ask_all(
        &self,
        node: NodeId,
        questions: Vec<Question>,
        patience: Duration,
    ) -> Option<Vec<Answer>> {
        let send = |question| self.send(node, &question, &encode(&question));
        let asked: Vec<Asked<'_>> = questions.into_iter().map(send).collect();
        let answered = async {
            let mut answers = Vec::with_capacity(asked.len());
            for mut asked in asked {
                answers.push((&mut asked.told).await.ok()?);
            }
            Some(answers)
        };
        tokio::time::timeout(patience, answered).await.ok().flatten()
    }

    /// Sends a question whose answer does not matter.
    pub(super) fn tell(&self, nodes: &[NodeId], question: &Question) {
        let bytes = encode(question);
        nodes.iter().for_each(|node| drop(self.send(*node, question, &bytes)));
    }

    fn send(&self, node: NodeId, question: &Question, bytes: &Bytes) -> Asked<'_> {
        let ((tell, told), mut request) = (oneshot::channel(), None);
        if node == self.context.me() {
            let reply = Box::new(move |answer| _ = tell.send(answer));
            self.respondent.upgrade().inspect(|it| it.on_question(node, question.clone(), reply));
        } else if let Some(link) = self.context.links.get(node) {
            let mut outgoing = link.state::<Exchange>().outgoing.lock();
            if outgoing.is_open && outgoing.questions.len() < WAITING_MAX {
                request = self.requests.open(node, tell);
                outgoing.questions.extend(request.as_ref().map(|it| (it.number, bytes.clone())));
                link.wake_control();
            }
        }
        Asked { _request: request, told }
    }

    /// Opens or closes the way to a peer. Whatever waited is lost.
    pub(super) fn set_open(&self, link: &Link, is_open: bool) {
        let mut outgoing = link.state::<Exchange>().outgoing.lock();
        *outgoing = Outgoing { is_open, ..Outgoing::default() };
        self.requests.on_closed(link.peer);
    }

    /// Appends the waiting answers, and about one piece of questions.
    pub(super) fn write(link: &Link, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let outgoing = &mut *link.state::<Exchange>().outgoing.lock();
        outgoing
            .answers
            .drain(..)
            .try_for_each(|(number, it)| StandbyFrame::Answer(number, it).encode(out))?;
        let until = out.len() + PIECE_BYTES_MAX;
        while let Some((number, bytes)) = outgoing.questions.front().filter(|_| out.len() < until) {
            let piece = Piece::of(*number, bytes, outgoing.offset);
            outgoing.offset += piece.bytes.len();
            if piece.is_last {
                outgoing.questions.pop_front();
                outgoing.offset = 0;
            }
            StandbyFrame::Question(piece).encode(out)?;
        }
        Ok(())
    }

    pub(super) fn on_piece(&self, link: &Link, piece: Piece) -> Result<(), FrameError> {
        if QUESTION_BYTES_MAX < piece.offset {
            return Err(FrameError::Body("too long a question"));
        }
        let number = piece.number;
        let Some(bytes) = link.state::<Exchange>().incoming.lock().add(piece)? else { return Ok(()) };
        let (context, peer) = (Arc::clone(&self.context), link.peer);
        let reply = move |answer| {
            let Some(link) = context.links.get(peer) else { return };
            let mut outgoing = link.state::<Exchange>().outgoing.lock();
            if outgoing.is_open && outgoing.answers.len() < WAITING_MAX {
                outgoing.answers.push_back((number, answer));
                link.wake_control();
            }
        };
        let question = get(&bytes)?;
        self.respondent.upgrade().inspect(|it| it.on_question(peer, question, Box::new(reply)));
        Ok(())
    }

    pub(super) fn on_answer(&self, peer: NodeId, number: u64, answer: Answer) {
        if let Some(tell) = self.requests.take(peer, number) {
            _ = tell.send(answer); // The asker may have given up.
        }
    }
}

fn encode(question: &Question) -> Bytes {
    postcard::to_stdvec(question).unwrap_or_default().into()
}
