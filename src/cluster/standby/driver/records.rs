//! Spreads and stores the record of adopted nodes. Also stores which peers are running, because only they can know of this
//! node's adoption.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flockmq_mqtt::log_position::LogPosition;
use parking_lot::Mutex;

use super::replicas::Life;
use crate::context::Context;
use crate::membership::driver::MembershipDriver;
use crate::membership::gossip::Member;
use crate::node_id::NodeId;
use crate::standby::board::{Adopted, Board, ReplicaSize};
use crate::standby::members::Members;

/// This node's board.
pub(super) struct Records {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    /// Lock order: before the peers.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    board: Board,
    /// The running peers as the store has them.
    peers: BTreeSet<NodeId>,
    members: Members,
    /// The peers that may be looking for the record of their adoption.
    starting: BTreeSet<NodeId>,
    /// The adoption of this node that its data directory knows of.
    own: Option<Adopted>,
    /// Whether gossip has a value, which must be overwritten from then on.
    is_advertised: bool,
    /// This node's last incarnation whose replicas are obsolete; `None` unless it has restarted after having standbys.
    settled: Option<u64>,
    /// The settled incarnation that each restarted peer advertises.
    settled_by: BTreeMap<Life, u64>,
    /// The largest size that this node's replicas have had. The current one would shrink as an adoption begins.
    replica_size: ReplicaSize,
}

impl Records {
    pub(super) fn new(context: &Arc<Context>, membership: &Arc<MembershipDriver>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            state: Mutex::default(),
        })
    }

    /// Restores the board, without this node's own record. A node that starts alone must keep its sessions: no running
    /// node knows where they are now, so their messages would be lost.
    pub(super) fn recover(&self, bytes: &[u8]) {
        let mut state = self.state.lock();
        let mut stored = Board::decode_stored(bytes);
        state.own = stored.remove(self.context.me());
        state.board.merge(&stored);
        state.peers = Board::decode_peers(bytes);
        state.members = Members::recover(Board::decode_members(bytes));
        self.membership.recover_roster(Board::stored_roster(bytes));
    }

    /// Stores the members and the roster. See [`Members::update`].
    pub(super) fn remember_members(&self, listed: BTreeSet<NodeId>, departed: &BTreeSet<NodeId>) {
        let is_roster_changed = self.membership.review_roster();
        self.change(|state| state.members.update(listed, departed) || is_roster_changed);
    }

    /// Writes the roster even if another thread has just done so. Returns the ticket of the write; `None` without a store.
    pub(super) fn store_roster(&self) -> Option<u64> {
        self.membership.review_roster();
        self.store(&self.state.lock())
    }

    pub(super) fn has_unmet_members(&self) -> bool {
        self.state.lock().members.has_unmet()
    }

    pub(super) fn unmet_members(&self) -> Vec<NodeId> {
        self.state.lock().members.unmet()
    }

    pub(super) fn stored_peers(&self) -> BTreeSet<NodeId> {
        self.state.lock().peers.clone()
    }

    /// Stores the running peers. Those that were stored before stay, unless the list `is_complete`.
    pub(super) fn remember_peers(&self, mut running: BTreeSet<NodeId>, is_complete: bool) {
        self.change(|state| {
            if !is_complete {
                running.extend(&state.peers);
            }
            let is_changed = state.peers != running;
            state.peers = running;
            is_changed
        });
    }

    /// Whether the data directory records the adoption of a replica with at least this position.
    pub(super) fn knows_own_adoption(&self, covered_from: LogPosition) -> bool {
        self.state.lock().own.is_some_and(|own| own.covers(covered_from))
    }

    /// The latest known adoption of a node.
    pub(super) fn get(&self, owner: NodeId) -> Option<Adopted> {
        self.state.lock().board.get(owner)
    }

    pub(super) fn add(&self, adopted: Adopted) {
        self.change(|state| state.board.add(adopted));
    }

    pub(super) fn on_members(&self, members: &[Member]) {
        self.change(|state| {
            let mut is_changed = false;
            let mut largest = ReplicaSize::default();
            state.settled_by.clear();
            for member in members {
                let Some(bytes) = &member.advertised.adoptions else { continue };
                is_changed |= state.board.merge(&Board::decode(bytes));
                largest = largest.max(ReplicaSize::decode(bytes));
                if let Some(settled) = Board::decode_settled(bytes) {
                    state.settled_by.insert((member.id, member.incarnation), settled);
                }
            }
            let starting = members.iter().filter(|member| member.advertised.digest.is_none());
            state.starting = starting.map(|member| member.id).collect();

            // This node's waits must be long enough for the adoption of the largest replica.
            let held_sessions = self.context.copies_counters.held_sessions.get();
            state.replica_size = state.replica_size.max(ReplicaSize::of(held_sessions));
            self.context.awaited.lock().set_allowance(largest.max(state.replica_size).allowance());
            is_changed
        });
    }

    /// Whether a later incarnation of the owner needs its replica to be adopted; `None` if none has said so.
    pub(super) fn is_needed(&self, (owner, life): Life) -> Option<bool> {
        let state = self.state.lock();
        let later =
            state.settled_by.range((owner, life)..=(owner, u64::MAX)).filter(|((_, by), _)| life < *by);
        later.map(|(_, settled)| life > *settled).min()
    }

    /// Declares the replicas of this node's incarnations up to this one obsolete.
    pub(super) fn settle(&self, life: u64) {
        self.state.lock().settled = Some(life);
    }

    fn change(&self, is_changed: impl FnOnce(&mut State) -> bool) {
        let mut state = self.state.lock();
        if is_changed(&mut state) {
            self.store(&state);
        }
    }

    fn store(&self, state: &State) -> Option<u64> {
        let host = self.context.standby_host()?;
        let roster = self.membership.roster().encode();
        host.store_adoptions(state.board.encode_stored(&state.peers, &state.members.to_store(), &roster))
    }

    /// The value for gossip; `None` as long as there has been nothing to say.
    pub(super) fn advertised(&self, pending: Vec<Life>) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        state.is_advertised |= !pending.is_empty()
            || !state.board.is_empty()
            || state.settled.is_some()
            || state.replica_size != ReplicaSize::default();
        state.is_advertised.then(|| {
            let board = state.board.with_first(&state.starting).encode_settled(pending, state.settled);
            state.replica_size.append_to(board)
        })
    }
}
