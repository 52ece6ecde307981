//! Spreads and stores the record of adopted nodes, and reads it for a node that starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;
use parking_lot::Mutex;

use super::replicas::Life;
use crate::context::Context;
use crate::membership::gossip::{Advertised, Member, Membership};
use crate::node_id::NodeId;
use crate::standby::board::{Adopted, Board};

/// Longest time for which a starting node waits for its standby to finish the adoption.
const ADOPTION_MAX: Duration = Duration::from_secs(30);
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

/// This node's board.
pub(super) struct Records {
    context: Arc<Context>,
    gossip: Arc<dyn Membership>,
    board: Mutex<Board>,
    /// The adoption of this node that its data directory knows of.
    own: Mutex<Option<Adopted>>,
    /// Whether gossip has a value, which must be overwritten from then on.
    is_advertised: Mutex<bool>,
    /// This node's last incarnation whose replicas are obsolete; `None` unless it has restarted after having standbys.
    settled: Mutex<Option<u64>>,
    /// The settled incarnation that each restarted peer advertises.
    settled_by: Mutex<BTreeMap<Life, u64>>,
}

impl Records {
    pub(super) fn new(context: &Arc<Context>, gossip: Arc<dyn Membership>) -> Arc<Self> {
        let (board, own, is_advertised, settled, settled_by) = Default::default();
        Arc::new(Self {
            context: Arc::clone(context),
            gossip,
            board,
            own,
            is_advertised,
            settled,
            settled_by,
        })
    }

    /// Restores the board, without this node's own record. A node that starts alone must keep its sessions: no running
    /// node knows where they are now, so their messages would be lost.
    pub(super) fn recover(&self, bytes: &[u8]) {
        let mut stored = Board::decode(bytes);
        *self.own.lock() = stored.remove(self.context.me());
        self.board.lock().merge(&stored);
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
        let mut settled_by = BTreeMap::new();
        for member in members {
            let Some(bytes) = &member.advertised.adoptions else { continue };
            self.change(|board| board.merge(&Board::decode(bytes)));
            settled_by.extend(Board::decode_settled(bytes).map(|it| ((member.id, member.incarnation), it)));
        }
        *self.settled_by.lock() = settled_by;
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
            self.context.standby_host().inspect(|host| host.keep_adoptions(board.encode(Vec::new())));
        }
    }

    /// The value for gossip; `None` as long as there has been nothing to say.
    pub(super) fn advertised(&self, pending: Vec<Life>) -> Option<Vec<u8>> {
        let (board, mut is_advertised) = (self.board.lock(), self.is_advertised.lock());
        let settled = *self.settled.lock();
        *is_advertised |= !pending.is_empty() || !board.is_empty() || settled.is_some();
        is_advertised.then(|| board.encode_settled(pending, settled))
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
    /// node has such a replica, since this start makes it adopt.
    pub(super) async fn await_verdict(&self, covered_from: LogPosition) -> Option<Verdict> {
        self.settle(0).await;
        self.await_record(covered_from).await
    }

    async fn await_record(&self, covered_from: LogPosition) -> Option<Verdict> {
        let (settings, me, began) = (&self.context.settings, self.context.me(), now());
        let least = settings.join_grace.max(ROUNDS_MIN * settings.gossip_interval);
        let (mut heartbeats, mut heard) = (BTreeMap::new(), BTreeMap::new());
        loop {
            let (members, now) = (self.gossip.members().await, now());
            let mut is_pending = false;
            for member in &members {
                let life = (member.id, member.incarnation);
                if heartbeats.insert(life, member.heartbeat).is_some_and(|known| known < member.heartbeat) {
                    heard.insert(life, now);
                }
                let board = Board::decode(member.advertised.adoptions.as_deref().unwrap_or_default());
                self.board.lock().merge(&board);
                let is_running = heard.get(&life).is_some_and(|at| now < *at + settings.dead_after);
                is_pending |= is_running && board.pending.contains(&(me, covered_from.incarnation));
            }
            let adopted = self.board.lock().get(me).filter(|it| it.covers(covered_from));
            if let Some(Adopted { spooled_through, .. }) = adopted {
                let peers = members.iter().map(|member| member.id).filter(|id| *id != me).collect();
                return Some(Verdict { spooled_through, peers });
            }
            if began + ADOPTION_MAX <= now {
                warn!(
                    "a standby has not finished adopting this node's sessions: both go on, and the sessions merge"
                );
                return None;
            }
            if !is_pending && began + least <= now {
                return None;
            }
            tokio::time::sleep(settings.gossip_interval / 4).await;
        }
    }
}
