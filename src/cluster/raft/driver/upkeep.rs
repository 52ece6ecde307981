//! A member's periodic work: joining, keeping claims and sessions in step, elections, snapshots and metrics.

use std::collections::BTreeMap;
use std::time::Instant;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{info, warn};

use super::elections::{ElectionBackoff, is_election_due};
use super::engine::Leader;
use super::member::Member;
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;
use crate::raft::command::Command;
use crate::raft::founding::Standing;
use crate::raft::table::{Mode, NodeRecord, NodeState};

/// A snapshot is due when the log has grown by this much, and by the size of the table.
const SNAPSHOT_BYTES_MIN: u64 = 4 << 20;
const CLAIM_BYTES: u64 = 32;

pub(super) struct Upkeep {
    /// The time, the appended bytes and the mode at the last snapshot.
    snapshot: (Instant, u64, Mode),
    /// The leader and the states that were last logged.
    leader: Option<Leader>,
    states: BTreeMap<NodeId, NodeState>,
    backoff: ElectionBackoff,
}

/// The names of the nodes that are in and have no working link to this one. A node that joined without them would hold up
/// their SUBACKs.
pub(super) fn unlinked(member: &Member) -> Vec<String> {
    let me = member.identity.node;
    let others: Vec<(NodeId, String)> = member.replicated.with_head(|head| {
        head.nodes_in().filter(|(node, _)| *node != me).map(|(node, it)| (node, it.name.clone())).collect()
    });
    member.parts.membership.with_peers(|peers| {
        let is_live = |node| peers.get(node).is_some_and(|peer| peer.state() == PeerState::Live);
        others.into_iter().filter(|(node, _)| !is_live(*node)).map(|(_, name)| name).collect()
    })
}

impl Upkeep {
    pub(super) fn new(member: &Member) -> Self {
        let mode = member.replicated.with_head(|head| head.mode);
        let backoff = ElectionBackoff::new();
        Self { snapshot: (now(), 0, mode), leader: None, states: BTreeMap::new(), backoff }
    }

    /// Call only after the clients of a node without a lease have been closed.
    pub(super) async fn on_tick(&mut self, member: &Member, may_join: bool) {
        if may_join {
            join(member);
        }
        close_displaced(member);
        audit(member);
        forget_ended(member);
        member.barriers.on_tick(member);
        member.engine.elect_if_due(self.backoff.on_tick(member) && is_election_due(member)).await;
        let has_commands = {
            let proposals = &mut member.replicated.replica.lock().proposals;
            proposals.hurry();
            !proposals.is_idle()
        };
        if has_commands {
            member.replicated.has_commands.notify_one();
        }
        member.replicated.has_advanced.notify_one();
        self.report(member);
        self.take_snapshot(member).await;
    }

    async fn take_snapshot(&mut self, member: &Member) {
        let ((taken_at, bytes_then, mode_then), (_, bytes)) = (self.snapshot, member.engine.log_bytes());
        let (mode, claims) = {
            let table = &member.replicated.replica.lock().table;
            (table.head.mode, table.claim_count() as u64)
        };
        let grown = bytes - bytes_then;
        let is_old = 0 < grown && taken_at + member.parts.settings().snapshot_interval <= now();
        // A node that restarts without a quorum knows its mode from the snapshot.
        if SNAPSHOT_BYTES_MIN.max(claims * CLAIM_BYTES) <= grown || is_old || mode != mode_then {
            self.snapshot = (now(), bytes, mode);
            member.engine.take_snapshot().await;
        }
    }

    fn report(&mut self, member: &Member) {
        let (metrics, leader) = (&member.parts.context.raft_counters, member.engine.leader());
        let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        let replica = member.replicated.replica.lock();
        let head = &replica.table.head;
        metrics.is_leader.set(i64::from(leader.is_some_and(|it| it.is_me) && member.hears_leader()));
        metrics.applied.set(gauge(head.applied));
        metrics.claims.set(gauge(replica.table.claim_count() as u64));
        metrics.log_bytes.set(gauge(member.engine.log_bytes().0 as u64));
        if let Some(new) = leader.filter(|_| leader != self.leader) {
            self.leader = leader;
            metrics.term.set(gauge(new.term));
            info!(
                leader = member.parts.context.name_of(new.node),
                term = new.term,
                "the Raft group has a leader"
            );
        }
        self.states.retain(|node, _| head.nodes.contains_key(node));
        for (node, NodeRecord { state, name, .. }) in &head.nodes {
            if self.states.insert(*node, *state) == Some(NodeState::In) && *state != NodeState::In {
                warn!(peer = %name, peer_id = node.short(), "a node is out: it has left, or its lease has expired");
            }
        }
    }
}

fn join(member: &Member) {
    let is_due = {
        let replica = member.replicated.replica.lock();
        replica.since().is_none() && replica.proposals.is_idle() && 0 < replica.table.head.applied
    };
    if is_due && member.engine.leader().is_some() && unlinked(member).is_empty() {
        let (raft_id, has_disk) = (member.identity.raft_id, member.parts.disk.get().is_some());
        let name = member.parts.context.identity.name.clone();
        member.replicated.propose(Command::Join { raft_id, has_disk, name });
    }
}

/// Closes the connections whose takeover has not come, since the whole flock's watermark waits for them.
fn close_displaced(member: &Member) {
    let displaced: Vec<_> = {
        let claims = &member.replicated.replica.lock().claims;
        let look =
            |(key, it): (&_, &_)| (*key, *it, claims.first_granted(*key), claims.clients.get(key).cloned());
        claims.displaced.iter().map(look).collect()
    };
    let context = &member.parts.context;
    for (key, seen, granted, client) in displaced {
        match client.filter(|client| member.parts.presence(client).is_some_and(|it| it.is_connected)) {
            None => member.replicated.replica.lock().claims.on_disconnected(key, seen, granted),
            Some(client) if seen.since + context.settings.session_timeout <= now() => {
                context.raft_host().inspect(|host| host.close_displaced(&client));
            }
            Some(_) => {}
        }
    }
}

fn audit(member: &Member) {
    let audits = {
        let mut replica = member.replicated.replica.lock();
        let is_settled = replica.since().is_some_and(|since| since <= replica.watermark);
        let room = if is_settled { replica.proposals.room() } else { 0 };
        replica.audits(room)
    };
    let (now, stamp) = (now(), member.parts.context.stamp().time);
    for audit in audits {
        let session = audit.client.as_ref().and_then(|client| member.parts.presence(client));
        member.replicated.replica.lock().on_audit(now, &audit, session.map(|it| it.is_persistent), stamp);
    }
}

/// Tells the log of the nodes that gossip has given up or that are replaced, once they are out.
fn forget_ended(member: &Member) {
    if !member.parts.lease.is_valid() {
        return;
    }
    let mut ended = std::mem::take(&mut *member.parts.ended.lock());
    if member.replicated.replica.lock().proposals.is_idle() {
        member.replicated.with_head(|head| ended.extend(head.replaced()));
    }
    for node in ended {
        let is_back =
            member.parts.membership.with_peers(|peers| peers.get(node).is_some_and(|peer| peer.link_up));
        match member.replicated.with_head(|head| head.nodes.get(&node).map(|record| record.state)) {
            Some(NodeState::Out) if !is_back => member.replicated.propose(Command::Forget { node }),
            Some(NodeState::In) if !is_back => _ = member.parts.ended.lock().insert(node),
            _ => {}
        }
    }
}

/// Whether a peer's log is older than the one with which it has last joined, as after a restored backup.
pub(super) fn is_outdated(member: &Member, node: NodeId, standing: &Standing, life: u64) -> bool {
    let joined_as = member.replicated.with_head(|head| head.nodes.get(&node).map(|record| record.joined_as));
    let is_older =
        |(raft_id, joined)| raft_id == standing.raft_id && standing.log_of < joined && joined != life;
    joined_as.is_some_and(is_older) && !seeded_bugs::has(Bug::ForgetfulVoter)
}
