//! Spreads and stores the record of adopted nodes, and reads it for a node that starts. Also stores which peers are
//! running, because only they can know of this node's adoption.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{info, warn};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::replicas::Life;
use crate::context::Context;
use crate::membership::driver::MembershipDriver;
use crate::membership::gossip::{Advertised, Member, Membership};
use crate::node_id::NodeId;
use crate::standby::board::{Adopted, Board, ReplicaSize};
use crate::standby::members::Members;
use crate::takeover::awaited::WAIT_MAX;

/// Fewest rounds of gossip after which a starting node assumes that it has heard of every running node.
const ROUNDS_MIN: u32 = 8;

/// The news that this node's previous incarnation was adopted with everything that it had acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Spooled messages beyond this position were never acknowledged or sent.
    pub spooled_through: LogPosition,
    /// The nodes that gossip knows. They may still have messages for this node.
    pub peers: BTreeSet<NodeId>,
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

/// The members whose heartbeats a starting node has seen rise. Gossip also repeats the states of dead nodes.
#[derive(Default)]
struct Heartbeats {
    last: BTreeMap<Life, u64>,
    risen_at: BTreeMap<Life, Instant>,
}

impl Heartbeats {
    /// The members whose heartbeat has risen within this time.
    fn running<'a>(&mut self, now: Instant, within: Duration, members: &'a [Member]) -> Vec<&'a Member> {
        let is_running = |member: &&Member| {
            let life = (member.id, member.incarnation);
            if self.last.insert(life, member.heartbeat).is_some_and(|known| known < member.heartbeat) {
                self.risen_at.insert(life, now);
            }
            self.risen_at.get(&life).is_some_and(|at| now < *at + within)
        };
        members.iter().filter(is_running).collect()
    }
}

/// This node's board.
pub(super) struct Records {
    context: Arc<Context>,
    gossip: Arc<dyn Membership>,
    membership: Arc<MembershipDriver>,
    board: Mutex<Board>,
    /// The running peers as the store has them. Lock order: after the board.
    peers: Mutex<BTreeSet<NodeId>>,
    /// Lock order: after `peers`.
    members: Mutex<Members>,
    last_peers: Mutex<LastPeers>,
    /// The peers of the last run for which the start has waited in vain, until they have a link.
    missing: Mutex<BTreeSet<NodeId>>,
    /// The peers that may be looking for the record of their adoption. Lock order: after the board.
    starting: Mutex<BTreeSet<NodeId>>,
    /// Cancelled when the start has waited for longer than usual.
    pub(super) delayed: CancellationToken,
    /// The adoption of this node that its data directory knows of.
    own: Mutex<Option<Adopted>>,
    /// Whether gossip has a value, which must be overwritten from then on.
    is_advertised: Mutex<bool>,
    /// This node's last incarnation whose replicas are obsolete; `None` unless it has restarted after having standbys.
    settled: Mutex<Option<u64>>,
    /// The settled incarnation that each restarted peer advertises.
    settled_by: Mutex<BTreeMap<Life, u64>>,
    /// The largest size that this node's replicas have had. The current one would shrink as an adoption begins.
    replica_size: Mutex<ReplicaSize>,
}

impl Records {
    pub(super) fn new(
        context: &Arc<Context>,
        gossip: Arc<dyn Membership>,
        membership: &Arc<MembershipDriver>,
    ) -> Arc<Self> {
        let (board, own, is_advertised, settled, settled_by) = Default::default();
        Arc::new(Self {
            context: Arc::clone(context),
            gossip,
            membership: Arc::clone(membership),
            board,
            replica_size: Mutex::default(),
            peers: Mutex::default(),
            members: Mutex::default(),
            last_peers: Mutex::default(),
            missing: Mutex::default(),
            starting: Mutex::default(),
            delayed: CancellationToken::new(),
            own,
            is_advertised,
            settled,
            settled_by,
        })
    }

    /// Restores the board, without this node's own record. A node that starts alone must keep its sessions: no running
    /// node knows where they are now, so their messages would be lost.
    pub(super) fn recover(&self, bytes: &[u8]) {
        let mut stored = Board::decode_stored(bytes);
        *self.own.lock() = stored.remove(self.context.me());
        self.board.lock().merge(&stored);
        *self.peers.lock() = Board::decode_peers(bytes);
        *self.members.lock() = Members::recover(Board::decode_members(bytes));
        self.membership.recover_roster(Board::stored_roster(bytes));
    }

    /// Stores the members and the roster. See [`Members::update`].
    pub(super) fn remember_members(&self, listed: BTreeSet<NodeId>, departed: &BTreeSet<NodeId>) {
        let is_roster_changed = self.membership.review_roster();
        self.change(|_| self.members.lock().update(listed, departed) || is_roster_changed);
    }

    pub(super) fn has_unmet_members(&self) -> bool {
        self.members.lock().has_unmet()
    }

    pub(super) fn unmet_members(&self) -> Vec<NodeId> {
        self.members.lock().unmet()
    }

    pub(super) fn stored_peers(&self) -> BTreeSet<NodeId> {
        self.peers.lock().clone()
    }

    /// Stores the running peers. Those that were stored before stay, unless the list `is_complete`.
    pub(super) fn remember_peers(&self, mut running: BTreeSet<NodeId>, is_complete: bool) {
        self.change(|_| {
            let mut peers = self.peers.lock();
            if !is_complete {
                running.extend(peers.iter());
            }
            let is_changed = *peers != running;
            *peers = running;
            is_changed
        });
    }

    pub(super) fn expect_last_peers(&self, life: u64) {
        if !seeded_bugs::has(Bug::LoneStart) {
            *self.last_peers.lock() = LastPeers::Awaited { life, since: now() };
        }
    }

    /// Waits for the expected peers. With `cluster.join_required`, the readiness then waits for links to them.
    pub(super) async fn await_last_peers(&self) {
        let (settings, mut heartbeats) = (&self.context.settings, Heartbeats::default());
        loop {
            let (members, now) = (self.gossip.members().await, now());
            if !self.lacks_last_peers(now, &heartbeats.running(now, settings.dead_after, &members)) {
                break;
            }
            tokio::time::sleep(settings.gossip_interval / 4).await;
        }
        if settings.join_required && *self.last_peers.lock() != LastPeers::GivenUp {
            self.context.last_peers.get_or_init(|| self.peers.lock().clone());
        }
    }

    /// Whether the wait for the peers of the last run goes on, given the running members.
    fn lacks_last_peers(&self, now: Instant, running: &[&Member]) -> bool {
        let mut state = self.last_peers.lock();
        let LastPeers::Awaited { life, since } = *state else { return false };
        let others = || running.iter().filter(|it| it.id != self.context.me() && !it.advertised.leaving);
        // A node advertises its board once it has read its store, and its routes once its own wait is over.
        let is_back = |id: &NodeId| others().any(|it| it.id == *id && it.advertised.adoptions.is_some());
        let missing: BTreeSet<NodeId> = self.peers.lock().iter().copied().filter(|id| !is_back(id)).collect();
        // Any other node may be new, or have stopped before this one.
        let is_informed = |member: &Member| {
            self.peers.lock().contains(&member.id)
                || board_of(member).get(self.context.me()).is_some_and(|it| life <= it.position.incarnation)
        };
        if missing.is_empty() || others().any(|it| it.advertised.digest.is_some() && is_informed(it)) {
            *state = LastPeers::Done;
        } else if since + WAIT_MAX <= now {
            warn!(
                missing = short_ids(&missing),
                "peers from this node's last run have not returned: no longer waiting for their sessions"
            );
            *state = LastPeers::GivenUp;
            *self.missing.lock() = missing;
        } else if since + ROUNDS_MIN * self.context.settings.gossip_interval <= now
            && !self.delayed.is_cancelled()
        {
            info!(
                missing = short_ids(&missing),
                "waiting up to 30 s for the peers from this node's last run, which may have newer sessions"
            );
            self.delayed.cancel();
        }
        matches!(*state, LastPeers::Awaited { .. })
    }

    /// Operator advice while this node may have an old state; otherwise empty.
    pub(super) fn advice(&self) -> String {
        let missing = short_ids(&self.missing.lock());
        if missing.is_empty() {
            return missing;
        }
        format!(
            "this node started without peers from its last run ({missing}), so its sessions may be out of date: \
             start those nodes, or restart this one if they are permanently gone"
        )
    }

    /// Whether the data directory records the adoption of a replica with at least this position.
    pub(super) fn knows_own_adoption(&self, covered_from: LogPosition) -> bool {
        self.own.lock().is_some_and(|it| it.covers(covered_from))
    }

    /// Waits until the adoption of this incarnation is on the board, or all these standbys are leaving too.
    pub(super) async fn await_own_adoption(&self, standbys: &[NodeId]) {
        let life = (self.context.me(), self.context.identity.incarnation);
        let would_adopt = |member: &Member| !member.advertised.leaving && standbys.contains(&member.id);
        loop {
            let members = self.gossip.members().await;
            self.on_members(&members);
            let is_adopted =
                self.board.lock().get(life.0).is_some_and(|it| it.position.incarnation == life.1);
            if is_adopted || !members.iter().any(would_adopt) {
                return;
            }
            tokio::time::sleep(self.context.settings.gossip_interval / 4).await;
        }
    }

    pub(super) fn add(&self, adopted: Adopted) {
        self.change(|board| board.add(adopted));
    }

    pub(super) fn on_members(&self, members: &[Member]) {
        self.allow_for_replicas(members);
        let mut settled_by = BTreeMap::new();
        for member in members {
            let Some(bytes) = &member.advertised.adoptions else { continue };
            self.change(|board| board.merge(&Board::decode(bytes)));
            settled_by.extend(Board::decode_settled(bytes).map(|it| ((member.id, member.incarnation), it)));
        }
        *self.settled_by.lock() = settled_by;
        let starting = members.iter().filter(|it| it.advertised.digest.is_none());
        *self.starting.lock() = starting.map(|it| it.id).collect();
        self.missing.lock().retain(|id| !self.context.links.get(*id).is_some_and(|link| link.is_greeted()));
    }

    /// Makes this node's waits long enough for the adoption of the largest replica.
    fn allow_for_replicas(&self, members: &[Member]) {
        let own = &mut *self.replica_size.lock();
        *own = ReplicaSize::of(self.context.copies_counters.held_sessions.get()).max(*own);
        let boards = members.iter().filter_map(|it| it.advertised.adoptions.as_deref());
        let largest = boards.map(ReplicaSize::decode).fold(*own, Ord::max);
        self.context.awaited.lock().set_allowance(largest.allowance());
    }

    /// Whether a later incarnation of the owner needs its replica to be adopted; `None` if none has said so.
    pub(super) fn is_needed(&self, (owner, life): Life) -> Option<bool> {
        let settled_by = self.settled_by.lock();
        let later = settled_by.range((owner, life)..=(owner, u64::MAX)).filter(|((_, by), _)| life < *by);
        later.map(|(_, settled)| life > *settled).min()
    }

    /// Tells the standbys that the replicas of this node's incarnations up to this one are obsolete.
    pub(super) async fn settle(&self, life: u64) {
        *self.settled.lock() = Some(life);
        let adoptions = self.advertised(Vec::new());
        self.gossip.advertise(Advertised { adoptions, ..Advertised::default() }).await;
    }

    fn change(&self, is_changed: impl FnOnce(&mut Board) -> bool) {
        let mut board = self.board.lock();
        if is_changed(&mut board) {
            let roster = self.membership.roster().encode();
            let bytes = board.encode_stored(&self.peers.lock(), &self.members.lock().to_store(), &roster);
            self.context.standby_host().inspect(|host| host.keep_adoptions(bytes));
        }
    }

    /// The value for gossip; `None` as long as there has been nothing to say.
    pub(super) fn advertised(&self, pending: Vec<Life>) -> Option<Vec<u8>> {
        let (board, mut is_advertised) = (self.board.lock(), self.is_advertised.lock());
        let settled = *self.settled.lock();
        let size = *self.replica_size.lock();
        *is_advertised |=
            !pending.is_empty() || !board.is_empty() || settled.is_some() || size != ReplicaSize::default();
        is_advertised
            .then(|| size.append_to(board.with_first(&self.starting.lock()).encode_settled(pending, settled)))
    }

    /// The serial number up to which the adopter of a partial replica has this incarnation's delayed messages.
    pub(super) fn adopted_delayed(&self, life: u64) -> Option<u64> {
        self.board.lock().get(self.context.me())?.delayed_through(life)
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

    async fn await_record(&self, covered_from: LogPosition) -> Option<Verdict> {
        let (settings, me, began) = (&self.context.settings, self.context.me(), now());
        let least = settings.join_grace.max(ROUNDS_MIN * settings.gossip_interval);
        let mut heartbeats = Heartbeats::default();
        loop {
            let (members, now) = (self.gossip.members().await, now());
            members.iter().for_each(|member| _ = self.board.lock().merge(&board_of(member)));
            let running = heartbeats.running(now, settings.dead_after, &members);
            let is_pending =
                running.iter().any(|it| board_of(it).pending.contains(&(me, covered_from.incarnation)));
            let lacks_peers = self.lacks_last_peers(now, &running);
            let adopted = self.board.lock().get(me).filter(|it| !lacks_peers && it.covers(covered_from));
            if let Some(Adopted { spooled_through, .. }) = adopted {
                let peers = members.iter().map(|member| member.id).filter(|id| *id != me).collect();
                return Some(Verdict { spooled_through, peers });
            }
            self.allow_for_replicas(&members);
            if is_pending && began + self.context.wait_max() <= now {
                warn!(
                    "a standby has not finished the failover of this node's sessions: both continue, and the \
                     sessions will merge"
                );
                return None;
            }
            if !is_pending && !lacks_peers && began + least.min(WAIT_MAX) <= now {
                return None;
            }
            tokio::time::sleep(settings.gossip_interval / 4).await;
        }
    }
}

fn short_ids(nodes: &BTreeSet<NodeId>) -> String {
    Vec::from_iter(nodes.iter().map(|id| id.short())).join(" ")
}

fn board_of(member: &Member) -> Board {
    Board::decode(member.advertised.adoptions.as_deref().unwrap_or_default())
}
