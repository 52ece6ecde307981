//! SUBACKs that wait for every node that is in, beyond the barrier of gossip mode.

use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;

use super::member::Member;
use crate::node_id::NodeId;

/// Most SUBACKs that wait. Further subscriptions fail at once.
const WAITING_MAX: usize = 1 << 17;

/// The end of a route's way to the other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// Every node that is in had the route within `cluster.suback_timeout`.
    Prompt,
    /// Every node that is in has the route by now.
    Late,
    /// The lease or `cluster.raft.timeout` has ended first.
    Failed,
}

pub(super) type Done = Box<dyn FnOnce(Spread) + Send>;

struct Barrier {
    position: LogPosition,
    began: Instant,
    done: Done,
}

#[derive(Default)]
pub(super) struct Barriers {
    waiting: Mutex<Vec<Barrier>>,
}

/// The other nodes that are in, each with the position of this node's routes that it has acknowledged.
fn acknowledged(member: &Member) -> Vec<(NodeId, LogPosition)> {
    let me = member.identity.node;
    let others: Vec<(NodeId, u64)> = member.replicated.with_head(|head| {
        head.nodes_in().filter(|(node, _)| *node != me).map(|(node, it)| (node, it.joined_as.1)).collect()
    });
    member.parts.membership.with_peers(|peers| {
        let acked =
            |node, life| peers.get(node).filter(|peer| life <= peer.incarnation).map(|peer| peer.acked);
        others.into_iter().map(|(node, life)| (node, acked(node, life).unwrap_or_default())).collect()
    })
}

/// The position that all other nodes have; `None` without a lease.
fn common(member: &Member) -> Option<LogPosition> {
    let position = acknowledged(member).into_iter().map(|(_, acked)| acked).min().unwrap_or(LogPosition::MAX);
    (!member.parts.lease.is_missing() && !member.stop.is_cancelled()).then_some(position)
}

impl Barriers {
    pub(super) fn wait(&self, member: &Member, position: LogPosition, began: Instant, done: Done) {
        match common(member) {
            Some(common) if position <= common => done(Spread::Prompt),
            Some(_) if self.waiting.lock().len() < WAITING_MAX => {
                self.waiting.lock().push(Barrier { position, began, done });
                member.parts.detours.hasten(position);
            }
            Some(_) | None => done(Spread::Failed),
        }
    }

    pub(super) fn on_tick(&self, member: &Member) {
        if self.waiting.lock().is_empty() {
            return;
        }
        let (now, common, time) = (now(), common(member), member.parts.settings().timeout);
        let is_over =
            |it: &mut Barrier| common.is_none_or(|common| it.position <= common) || it.began + time <= now;
        let ended: Vec<Barrier> = self.waiting.lock().extract_if(.., is_over).collect();
        for Barrier { position, done, .. } in ended {
            done(if Some(position) <= common { Spread::Late } else { Spread::Failed });
        }
    }

    /// The nodes that have kept a SUBACK waiting for longer than `cluster.suback_timeout`.
    pub(super) fn late(&self, member: &Member) -> Vec<NodeId> {
        let (now, time) = (now(), member.parts.context.settings.suback_timeout);
        let overdue =
            self.waiting.lock().iter().filter(|it| it.began + time <= now).map(|it| it.position).max();
        let Some(overdue) = overdue else { return Vec::new() };
        // A node that receives nothing cannot tell who is late. It must not cost a healthy peer its lease.
        if member.parts.peers.standings(member.parts.context.settings.dead_after / 3).is_empty() {
            return Vec::new();
        }
        acknowledged(member).into_iter().filter(|(_, acked)| *acked < overdue).map(|(node, _)| node).collect()
    }
}
