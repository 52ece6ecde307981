//! The waits of a node that has no links, because it starts or has said goodbye. It learns from gossip alone whether its
//! sessions have failed over, and which nodes of its last run are back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{info, warn};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::records::Records;
use super::replicas::Life;
use crate::context::Context;
use crate::membership::gossip::{Advertised, Member, Membership};
use crate::node_id::NodeId;
use crate::standby::board::{Adopted, Board};
use crate::takeover::awaited::WAIT_MAX;

/// Fewest rounds of gossip after which a starting node assumes that it has heard of every running node.
const ROUNDS_MIN: u32 = 8;

/// The incarnation under which a standby advertises a replica that it has read from its disk. No owner has it, so only an
/// owner without a usable store waits for that failover. Any other has a disk that is at least as new.
pub(super) const RESTORED: u64 = 0;

/// The owners whose replicas a starting node must read from its disk.
pub(super) struct MissingOwners {
    /// Those that are not running with their stores.
    pub(super) nodes: BTreeSet<NodeId>,
    /// Those of them that run without the store which the replica belongs to.
    pub(super) without_store: BTreeSet<NodeId>,
    /// The end of the wait for the others.
    pub(super) awaited_until: Instant,
}

/// The news that this node's previous incarnation was adopted with everything that it had acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Spooled messages beyond this position were never acknowledged or sent.
    pub spooled_through: LogPosition,
    /// The nodes that gossip knows. They may still have messages for this node.
    pub peers: BTreeSet<NodeId>,
}

/// The driver of these waits.
pub(super) struct Startup {
    context: Arc<Context>,
    gossip: Arc<dyn Membership>,
    records: Arc<Records>,
    /// Lock order: before the records.
    state: Mutex<State>,
    /// Cancelled when the start has waited for longer than usual.
    pub(super) delayed: CancellationToken,
}

#[derive(Default)]
struct State {
    last_peers: LastPeers,
    /// The peers of the last run for which the start has waited in vain, until they have a link.
    missing: BTreeSet<NodeId>,
    /// The time of the first look at gossip.
    began: Option<Instant>,
    /// Each member's last heartbeat, and the time at which it was seen to rise. Gossip also repeats the states of dead nodes.
    heartbeats: BTreeMap<Life, (u64, Option<Instant>)>,
}

/// The progress of a start's wait for the peers of the last run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LastPeers {
    /// They have been heard, or are not needed.
    #[default]
    Done,
    /// The peers of this incarnation are awaited.
    Awaited {
        life: u64,
        since: Instant,
    },
    GivenUp,
}

impl Startup {
    pub(super) fn new(context: &Arc<Context>, gossip: Arc<dyn Membership>, records: &Arc<Records>) -> Self {
        Self {
            context: Arc::clone(context),
            gossip,
            records: Arc::clone(records),
            state: Mutex::default(),
            delayed: CancellationToken::new(),
        }
    }

    /// The members whose heartbeat has risen lately.
    fn running<'a>(&self, now: Instant, members: &'a [Member]) -> Vec<&'a Member> {
        let mut state = self.state.lock();
        state.began.get_or_insert(now);
        let is_running = |member: &&Member| {
            let life = (member.id, member.incarnation);
            let (last, risen_at) = state.heartbeats.entry(life).or_insert((member.heartbeat, None));
            if std::mem::replace(last, member.heartbeat) < member.heartbeat {
                *risen_at = Some(now);
            }
            risen_at.is_some_and(|at| now < at + self.context.settings.dead_after)
        };
        members.iter().filter(is_running).collect()
    }

    /// The time after which a starting node has heard of every running node.
    fn discovery_time(&self) -> Duration {
        let settings = &self.context.settings;
        settings.join_grace.max(ROUNDS_MIN * settings.gossip_interval).min(WAIT_MAX)
    }

    async fn pause(&self) {
        tokio::time::sleep(self.context.settings.gossip_interval / 4).await;
    }

    pub(super) fn expect_last_peers(&self, life: u64) {
        if !seeded_bugs::has(Bug::LoneStart) {
            self.state.lock().last_peers = LastPeers::Awaited { life, since: now() };
        }
    }

    /// Waits for the expected peers. With `cluster.join_required`, the readiness then waits for links to them.
    pub(super) async fn await_last_peers(&self) {
        loop {
            let members = self.gossip.members().await;
            if !self.lacks_last_peers(now(), &self.running(now(), &members)) {
                break;
            }
            self.pause().await;
        }
        if self.context.settings.join_required && self.state.lock().last_peers != LastPeers::GivenUp {
            self.context.last_peers.get_or_init(|| self.records.stored_peers());
        }
    }

    /// Whether the wait for the peers of the last run goes on, given the running members.
    fn lacks_last_peers(&self, now: Instant, running: &[&Member]) -> bool {
        let mut state = self.state.lock();
        let LastPeers::Awaited { life, since } = state.last_peers else { return false };
        let me = self.context.me();
        let last_peers = self.records.stored_peers();
        let others = || running.iter().filter(|member| member.id != me && !member.advertised.leaving);
        // A node advertises its board once it has read its store, and its routes once its own wait is over.
        let is_back =
            |id: &NodeId| others().any(|member| member.id == *id && member.advertised.adoptions.is_some());
        let missing: BTreeSet<NodeId> = last_peers.iter().copied().filter(|id| !is_back(id)).collect();
        // Any other node may be new, or have stopped before this one.
        let is_informed = |member: &Member| {
            last_peers.contains(&member.id)
                || board_of(member).get(me).is_some_and(|adopted| life <= adopted.position.incarnation)
        };
        if missing.is_empty()
            || others().any(|member| member.advertised.digest.is_some() && is_informed(member))
        {
            state.last_peers = LastPeers::Done;
        } else if since + WAIT_MAX <= now {
            warn!(
                missing = short_ids(&missing),
                "peers from this node's last run have not returned: no longer waiting for their sessions"
            );
            state.last_peers = LastPeers::GivenUp;
            state.missing = missing;
        } else if since + ROUNDS_MIN * self.context.settings.gossip_interval <= now
            && !self.delayed.is_cancelled()
        {
            info!(
                missing = short_ids(&missing),
                "waiting up to 30 s for the peers from this node's last run, which may have newer sessions"
            );
            self.delayed.cancel();
        }
        matches!(state.last_peers, LastPeers::Awaited { .. })
    }

    /// Finds the missing ones among the owners of these replicas.
    pub(super) async fn find_missing(&self, replicas: BTreeSet<Life>) -> MissingOwners {
        let mut nodes: BTreeSet<NodeId> = replicas.iter().map(|(owner, _)| *owner).collect();
        let mut without_store = BTreeSet::new();
        loop {
            let members = self.gossip.members().await;
            for Member { id, incarnation, advertised, .. } in self.running(now(), &members) {
                if advertised.leaving || !nodes.contains(id) {
                    continue;
                }
                // A node that has restarted with its store says what it has settled.
                let settled = advertised.adoptions.as_deref().and_then(Board::decode_settled);
                if settled.is_some() || replicas.contains(&(*id, *incarnation)) {
                    nodes.remove(id);
                } else if advertised.digest.is_some() {
                    without_store.insert(*id);
                }
            }
            let began = self.state.lock().began.unwrap_or_else(now);
            if nodes.is_subset(&without_store) || began + self.discovery_time() <= now() {
                return MissingOwners { nodes, without_store, awaited_until: began + WAIT_MAX };
            }
            self.pause().await;
        }
    }

    /// Stops reporting the peers that were missing at the start and have a link now, or whose sessions have failed over.
    pub(super) fn on_round(&self, has_failed_over: impl Fn(NodeId) -> bool) {
        let is_linked = |id| self.context.links.get(id).is_some_and(|link| link.is_greeted());
        let missing = self.state.lock().missing.clone();
        for id in missing.into_iter().filter(|id| is_linked(*id) || has_failed_over(*id)) {
            self.state.lock().missing.remove(&id);
        }
    }

    /// Operator advice while this node may have an old state; otherwise empty.
    pub(super) fn advice(&self) -> String {
        let missing = short_ids(&self.state.lock().missing);
        if missing.is_empty() {
            return missing;
        }
        format!(
            "this node started without peers from its last run ({missing}), so its sessions may be out of date: \
             start those nodes, or restart this one if they are permanently gone"
        )
    }

    /// Waits until the adoption of this incarnation is on the board, or all these standbys are leaving too.
    pub(super) async fn await_own_adoption(&self, standbys: &[NodeId]) {
        let would_adopt = |member: &Member| !member.advertised.leaving && standbys.contains(&member.id);
        loop {
            let members = self.gossip.members().await;
            self.records.on_members(&members);
            let adopted = self.records.get(self.context.me());
            let is_adopted = adopted
                .is_some_and(|adopted| adopted.position.incarnation == self.context.identity.incarnation);
            if is_adopted || !members.iter().any(would_adopt) {
                return;
            }
            self.pause().await;
        }
    }

    /// Tells the standbys that the replicas of this node's incarnations up to this one are obsolete.
    pub(super) async fn settle(&self, life: u64) {
        self.records.settle(life);
        let adoptions = self.records.advertised(Vec::new());
        self.gossip.advertise(Advertised { adoptions, ..Advertised::default() }).await;
    }

    /// Reads gossip until all running nodes are heard, and none is adopting this incarnation.
    pub(super) async fn learn_adoptions(&self, life: u64) {
        // No record covers this position, so none ends the wait early.
        self.await_record(LogPosition { incarnation: life, seq: u64::MAX }).await;
    }

    /// Asks gossip whether a replica of this node with at least this position has been adopted. Waits while a running
    /// node has such a replica, since this start makes it adopt, and while the peers of the last run are missing.
    pub(super) async fn await_verdict(&self, covered_from: LogPosition) -> Option<Verdict> {
        self.settle(0).await;
        self.await_record(covered_from).await
    }

    /// Waits until all seeds are running, or one node serves. The seeds stand in for the peers of the last run, which a lost
    /// store no longer names.
    ///
    /// A node that served before its standby had started would confirm to its peers that it has nothing more for them.
    /// Their sessions could then move away from the messages that are still in its replica.
    pub(super) async fn await_seeds(&self, has_all_seeds: impl Fn(&[&Member]) -> bool) {
        let began = now();
        loop {
            let members = self.gossip.members().await;
            let running = self.running(now(), &members);
            if has_all_seeds(&running) || running.iter().any(|member| member.advertised.digest.is_some()) {
                return;
            }
            if began + WAIT_MAX <= now() {
                warn!(
                    "this node has no usable store, and its seeds have not returned: no longer waiting for its standbys"
                );
                return;
            }
            if began + self.discovery_time() <= now() && !self.delayed.is_cancelled() {
                info!(
                    "this node has no usable store: waiting up to 30 s for its seeds, which may have its sessions"
                );
                self.delayed.cancel();
            }
            self.pause().await;
        }
    }

    /// Waits while a running peer may still take over the sessions of this node, whose store is unusable. Advertises nothing:
    /// peers that are starting would take that for this node's return with its store, and delete their files of its replica.
    pub(super) async fn await_standbys(&self) {
        let me = self.context.me();
        let may_take_over = |member: &&Member| {
            let Advertised { adoptions, digest, leaving, .. } = &member.advertised;
            // A peer that is starting with a store has not read its replica files yet.
            let is_starting = adoptions.is_some() && digest.is_none() && !leaving;
            member.id != me && (is_starting || board_of(member).pending.iter().any(|(owner, _)| *owner == me))
        };
        let began = now();
        loop {
            let members = self.gossip.members().await;
            self.records.on_members(&members);
            let is_expected = self.running(now(), &members).iter().any(may_take_over);
            // After a power failure, the standbys first wait for this node.
            if began + WAIT_MAX + self.context.wait_max() <= now() {
                warn!("no standby has taken over this node's sessions in time: no longer waiting for that");
                return;
            }
            if began + self.discovery_time() <= now() {
                if !is_expected {
                    return;
                }
                if !self.delayed.is_cancelled() {
                    info!(
                        "this node has no usable store: waiting for its standbys to take over its sessions"
                    );
                    self.delayed.cancel();
                }
            }
            self.pause().await;
        }
    }

    /// Like [`Self::await_standbys`]. Returns the addresses of the peers if a complete failover has this position.
    pub(super) async fn await_own_failover(
        &self,
        covered_from: LogPosition,
        since_unix_ms: u64,
    ) -> Option<Vec<String>> {
        // An incarnation may have failed over in a pause, and then run on. So the first record that gossip shows proves nothing.
        self.await_standbys().await;
        let me = self.context.me();
        let members = self.gossip.members().await;
        let running = self.running(now(), &members);
        let is_pending =
            running.iter().any(|member| board_of(member).pending.contains(&(me, covered_from.incarnation)));
        let adopted = self.records.get(me).filter(|_| !is_pending)?;
        let peers = running.into_iter().filter(|member| member.id != me);
        let is_current = adopted.covers(covered_from) && since_unix_ms / 1_000 <= adopted.unix_seconds;
        is_current.then(|| peers.map(|member| member.mesh_address.clone()).collect())
    }

    async fn await_record(&self, covered_from: LogPosition) -> Option<Verdict> {
        let me = self.context.me();
        let began = now();
        loop {
            let members = self.gossip.members().await;
            let now = now();
            self.records.on_members(&members);
            let running = self.running(now, &members);
            let is_pending = running
                .iter()
                .any(|member| board_of(member).pending.contains(&(me, covered_from.incarnation)));
            let lacks_peers = self.lacks_last_peers(now, &running);
            let adopted = self.records.get(me).filter(|adopted| !lacks_peers && adopted.covers(covered_from));
            if let Some(Adopted { spooled_through, .. }) = adopted {
                let peers = members.iter().map(|member| member.id).filter(|id| *id != me).collect();
                return Some(Verdict { spooled_through, peers });
            }
            if is_pending && began + self.context.wait_max() <= now {
                warn!(
                    "a standby has not finished the failover of this node's sessions: both continue, and the \
                     sessions will merge"
                );
                return None;
            }
            if !is_pending && !lacks_peers && began + self.discovery_time() <= now {
                return None;
            }
            self.pause().await;
        }
    }
}

fn short_ids(nodes: &BTreeSet<NodeId>) -> String {
    Vec::from_iter(nodes.iter().map(|id| id.short())).join(" ")
}

fn board_of(member: &Member) -> Board {
    Board::decode(member.advertised.adoptions.as_deref().unwrap_or_default())
}
