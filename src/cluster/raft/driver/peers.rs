//! The peers of Raft mode: their standings, and the questions that wait for their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::frame::feature_bits::FEATURE_RAFT;
use crate::link::Link;
use crate::node_id::NodeId;
use crate::raft::command::{GroupId, RaftId};
use crate::raft::founding::Standing;
use crate::raft::frame::{Answer, Question, RaftFrame};
use crate::requests::RequestTable;

/// The way back for the answer to one question.
pub(super) type Reply = Box<dyn FnOnce(Answer) + Send>;

/// The last standing that came over a link.
#[derive(Default)]
struct Heard(Mutex<Option<Report>>);

struct Report {
    standing: Standing,
    life: u64,
    at: Instant,
    is_outdated: bool,
    has_resigned: bool,
}

pub(super) struct Peers {
    context: Arc<Context>,
    /// This node wants no vote.
    has_resigned: AtomicBool,
    requests: RequestTable<oneshot::Sender<Answer>>,
}

impl Peers {
    pub(super) fn new(context: &Arc<Context>) -> Arc<Self> {
        let requests = RequestTable::new(context.identity.incarnation, usize::MAX);
        Arc::new(Self { context: Arc::clone(context), has_resigned: AtomicBool::new(false), requests })
    }

    /// Returns false if there is no connection to the peer, or the peer runs in gossip mode.
    pub(super) fn send(&self, to: NodeId, frame: RaftFrame) -> bool {
        let link = self
            .context
            .links
            .get(to)
            .filter(|link| link.has(FEATURE_RAFT) && link.session_sender.send(frame));
        link.inspect(|link| link.wake_control()).is_some()
    }

    /// Asks a member of the group. The caller applies a timeout.
    pub(super) async fn ask(&self, to: NodeId, group: GroupId, question: Question) -> Answer {
        let (tell, told) = oneshot::channel();
        let Some(request) = self.requests.open(to, tell) else { return Answer::Refused };
        let is_member = self.context.links.get(to).is_some_and(|link| is_member(&link, group));
        if !is_member || !self.send(to, RaftFrame::Question { number: request.number, group, question }) {
            return Answer::Refused;
        }
        told.await.unwrap_or(Answer::Refused)
    }

    pub(super) fn reply_to(self: &Arc<Self>, to: NodeId, number: u64) -> Reply {
        let this = Arc::clone(self);
        Box::new(move |answer| _ = this.send(to, RaftFrame::Answer { number, answer }))
    }

    pub(super) fn on_answer(&self, from: NodeId, number: u64, answer: Answer) {
        if let Some(tell) = self.requests.take(from, number) {
            _ = tell.send(answer); // The task may have just stopped waiting.
        }
    }

    /// Ends the questions to a peer whose connection has ended.
    pub(super) fn on_closed(&self, peer: NodeId) {
        self.requests.on_closed(peer);
    }

    pub(super) fn on_standing(&self, link: &Link, life: u64, standing: Standing) {
        let mut report = link.state::<Heard>().0.lock();
        let is_outdated =
            report.as_ref().is_some_and(|it| it.is_outdated && it.standing.raft_id == standing.raft_id);
        let has_resigned = report.as_ref().is_some_and(|it| it.has_resigned && it.life == life);
        *report = Some(Report { standing, life, at: now(), is_outdated, has_resigned });
    }

    /// Notes that a node, which may be this one, wants no vote until it has restarted.
    pub(super) fn on_resigned(&self, node: NodeId) {
        if node == self.context.me() {
            self.has_resigned.store(true, Ordering::Relaxed);
        } else if let Some(link) = self.context.links.get(node)
            && let Some(report) = link.state::<Heard>().0.lock().as_mut()
        {
            report.has_resigned = true;
        }
    }

    /// The nodes that want no vote.
    pub(super) fn resigned(&self) -> BTreeSet<NodeId> {
        let has_resigned =
            |link: &Arc<Link>| link.state::<Heard>().0.lock().as_ref().is_some_and(|it| it.has_resigned);
        let me = self.has_resigned.load(Ordering::Relaxed).then(|| self.context.me());
        self.context.links.all().into_iter().filter(has_resigned).map(|link| link.peer).chain(me).collect()
    }

    /// Shuts out a Raft id whose log has lost entries, and tells its node.
    pub(super) fn outdate(&self, peer: NodeId, raft_id: RaftId) {
        if let Some(link) = self.context.links.get(peer)
            && let Some(report) = link.state::<Heard>().0.lock().as_mut()
        {
            report.is_outdated |= report.standing.raft_id == raft_id;
        }
        self.send(peer, RaftFrame::Outdated(raft_id));
    }

    /// The standings that linked peers have sent within this time.
    pub(super) fn standings(&self, within: Duration) -> BTreeMap<NodeId, Standing> {
        let now = now();
        let standing = |link: Arc<Link>| {
            let report = link.state::<Heard>().0.lock();
            let fresh = report.as_ref().filter(|it| now < it.at + within && !it.is_outdated)?;
            (link.has(FEATURE_RAFT) && link.session_sender.is_open())
                .then(|| (link.peer, fresh.standing.clone()))
        };
        self.context.links.all().into_iter().filter_map(standing).collect()
    }
}

/// Whether the link's peer is in the group, with a log that can be trusted.
fn is_member(link: &Link, group: GroupId) -> bool {
    let report = link.state::<Heard>().0.lock();
    report.as_ref().is_some_and(|it| it.standing.group == Some(group) && !it.is_outdated)
}

/// Like [`is_member`], if the standing has come from this incarnation.
pub(super) fn speaks_for_member(link: &Link, life: u64, group: GroupId) -> bool {
    let is_known = link.state::<Heard>().0.lock().as_ref().is_some_and(|it| it.life == life);
    is_known && is_member(link, group)
}
