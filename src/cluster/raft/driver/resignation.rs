//! A draining node gives up its vote, so that the quorum does not depend on its return.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::member::Member;
use crate::node_id::NodeId;
use crate::raft::frame::{Answer, FEATURE_RESIGN, Question};

/// Time in which nodes that are stopped together hear of each other's drains. They then keep their votes, and any
/// majority of them can start the group again.
const JOINT_STOP_TIME: Duration = Duration::from_secs(1);

/// The state of a draining node's vote in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteHandover {
    /// The drain need not wait.
    Done,
    /// The leader has yet to confirm that the node has no vote and will get none.
    Pending,
    /// The node votes, and none of the nodes that stay can.
    NoSuccessor,
    /// The node votes, and too few voters are linked to change that.
    NoQuorum,
}

#[derive(Default)]
pub(super) struct Resignation {
    is_accepted: AtomicBool,
}

impl Resignation {
    /// Waits for the drain, and then tells all members again and again, because any of them may become the leader.
    pub(super) async fn run(&self, member: &Arc<Member>) {
        let settings = member.parts.settings();
        member.parts.drain_begun.cancelled().await;
        sleep(JOINT_STOP_TIME).await;
        loop {
            if self.state(member) == VoteHandover::Pending {
                let ask = |node| async move {
                    if member.ask(node, Question::Resign).await == Answer::Done {
                        self.is_accepted.store(true, Ordering::Release);
                    }
                };
                let mut nodes = member.parts.context.links.peers_where(|link| link.has(FEATURE_RESIGN));
                nodes.push(member.identity.node);
                _ = timeout(settings.request_timeout(), join_all(nodes.into_iter().map(ask))).await;
            }
            sleep(settings.heartbeat_interval).await;
        }
    }

    pub(super) fn state(&self, member: &Member) -> VoteHandover {
        let (parts, own_id) = (&member.parts, member.identity.raft_id);
        let is_older = |node| parts.context.links.get(node).is_some_and(|link| !link.has(FEATURE_RESIGN));
        let has_older_leader = member.engine.leader().is_some_and(|it| !it.is_me && is_older(it.node));
        let may_vote = parts.disk.get().is_some() && member.engine.has_log() && parts.lease.is_needed();
        if self.is_accepted.load(Ordering::Acquire) || has_older_leader || !may_vote {
            return VoteHandover::Done;
        }
        let (roster, present) = (member.engine.progress().roster, member.present());
        let is_successor = |node: &NodeId| {
            present.get(node).is_some_and(|it| it.has_disk)
                && member.replicated.with_head(|head| head.nodes.get(node)?.preference) != Some(false)
        };
        let obstacle = if !parts.membership.heirs().iter().any(is_successor) {
            VoteHandover::NoSuccessor
        } else if !roster.has_quorum(|id| id == own_id || present.values().any(|it| it.raft_id == id)) {
            VoteHandover::NoQuorum
        } else {
            return VoteHandover::Pending;
        };
        if roster.is_voter(own_id) { obstacle } else { VoteHandover::Done }
    }
}
