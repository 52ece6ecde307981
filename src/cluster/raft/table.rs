//! The replicated state machine: the nodes, and the owner of each client. Equal logs give equal tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::command::{Batch, ClientKey, Command, Decision, Ownership, Proposal, RaftId, Seat};
use crate::node_id::NodeId;

/// Number of shards of the claims. A snapshot shares them with the table until they are written to.
const SHARDS: usize = 256;
/// Most forgotten nodes that are remembered, so that a leader can remove them from the group.
const FORGOTTEN_MAX: usize = 64;

/// The promises that the flock keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Mode {
    /// Some node has no lease yet, or runs in gossip mode.
    #[default]
    Starting,
    Strict,
    /// The operator is switching the flock to gossip mode.
    Disabled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NodeState {
    /// The node may have a lease.
    In,
    Out,
    Forgotten,
}

/// One node, as the log knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeRecord {
    pub(super) seat: Seat,
    pub(super) name: String,
    /// The incarnation and the number of the node's last batch.
    pub(super) last_batch: (u64, u64),
    /// The Raft id and the incarnation with which the node last joined.
    pub(super) joined_as: (RaftId, u64),
    pub(super) has_disk: bool,
    pub(super) state: NodeState,
    /// The index at which the node entered its state.
    pub(super) since: u64,
    pub(super) adopter: Option<NodeId>,
    /// Whether the adoption is complete. An adopter gives up if the node returns first.
    pub(super) is_adopted: bool,
    /// The operator's wish: true for a voter.
    pub(super) preference: Option<bool>,
}

impl NodeRecord {
    pub(super) fn is_in(&self) -> bool {
        self.state == NodeState::In
    }

    /// Whether the node has, or returns with, the only copy of its persistent sessions.
    pub(super) fn keeps_sessions(&self) -> bool {
        self.is_in() || self.state == NodeState::Out && self.has_disk && !self.is_adopted
    }
}

/// A consequence of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The commands of this batch follow.
    Batch {
        node: NodeId,
        life: u64,
        number: u64,
    },
    Joined,
    /// The claim at this place in the batch has replaced `before`. No event is a refusal.
    Granted {
        at: usize,
        epoch: u64,
        before: Option<Ownership>,
    },
    /// A client has another owner, or none.
    Changed {
        client: ClientKey,
        seat: Option<Seat>,
        /// The epoch of the claim that is in force again; 0 for a `Hold`, and `None` for anything else.
        back_to: Option<u64>,
    },
}

/// Everything in the table but the claims.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// The index of the last applied entry.
    pub(super) applied: u64,
    /// A hash of the terms and indexes of all applied entries.
    pub(super) digest: u64,
    pub(super) mode: Mode,
    pub(super) nodes: BTreeMap<NodeId, NodeRecord>,
    /// The last index at which a node stopped being in, or its sessions stopped being expected back.
    pub(super) changed_at: u64,
    /// The last value of `changed_at` that a sweep has covered.
    pub(super) swept_at: u64,
    seats: Seat,
    last_epoch: u64,
}

type Shard = BTreeMap<ClientKey, Ownership>;

/// The state that the log describes. A clone is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) head: Head,
    shards: Vec<Arc<Shard>>,
}

impl Default for Table {
    fn default() -> Self {
        Self { head: Head::default(), shards: vec![Arc::default(); SHARDS] }
    }
}

impl Head {
    pub(super) fn at_seat(&self, seat: Seat) -> Option<(NodeId, &NodeRecord)> {
        self.nodes.iter().find(|(_, record)| record.seat == seat).map(|(node, record)| (*node, record))
    }

    pub(super) fn nodes_in(&self) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        self.nodes.iter().filter(|(_, record)| record.is_in()).map(|(node, record)| (*node, record))
    }

    pub(super) fn is_in(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(NodeRecord::is_in)
    }

    /// The nodes that are out, and under whose names other nodes have joined since.
    pub(super) fn replaced(&self) -> impl Iterator<Item = NodeId> {
        let has_successor =
            |old: &NodeRecord| self.nodes_in().any(|(_, new)| new.name == old.name && old.since < new.since);
        self.nodes
            .iter()
            .filter(move |(_, it)| it.state == NodeState::Out && has_successor(it))
            .map(|(node, _)| *node)
    }

    fn set_state(&mut self, node: NodeId, state: NodeState) {
        let Some(record) = self.nodes.get_mut(&node) else { return };
        (record.state, record.since) = (state, self.applied);
        if state != NodeState::In {
            self.changed_at = self.applied;
        }
    }

    /// Notes a batch, and returns its node's seat. `None` if the batch has been applied, or is an ended incarnation's.
    fn admit(&mut self, batch: &Batch) -> Option<Seat> {
        let record = self.nodes.entry(batch.node).or_insert_with(|| {
            self.seats += 1;
            NodeRecord {
                seat: self.seats,
                name: String::new(),
                last_batch: (0, 0),
                joined_as: (0, 0),
                has_disk: false,
                state: NodeState::Out,
                since: self.applied,
                adopter: None,
                is_adopted: false,
                preference: None,
            }
        });
        if (batch.life, batch.number) <= record.last_batch {
            return None;
        }
        let (life, _) = std::mem::replace(&mut record.last_batch, (batch.life, batch.number));
        let seat = record.seat;
        if life < batch.life && record.is_in() {
            self.set_state(batch.node, NodeState::Out);
        }
        Some(seat)
    }

    fn next_epoch(&mut self, stamp: u64) -> u64 {
        self.last_epoch = stamp.max(self.last_epoch.saturating_add(1));
        self.last_epoch
    }

    fn adopt(&mut self, adopter: NodeId, node: NodeId, life: u64, has_ended: bool) {
        let is_free = |record: &NodeRecord| {
            record.joined_as.1 == life
                && (has_ended || !record.is_in())
                && record.adopter.is_none_or(|first| !self.is_in(first))
        };
        if self.nodes.get(&node).is_some_and(is_free) {
            self.nodes.entry(node).and_modify(|record| record.adopter = Some(adopter));
        }
    }

    fn on_adopted(&mut self, node: NodeId, life: u64) {
        if let Some(record) =
            self.nodes.get_mut(&node).filter(|it| it.joined_as.1 == life && it.adopter.is_some())
        {
            (record.is_adopted, self.changed_at) = (true, self.applied);
        }
    }

    fn forget(&mut self, node: NodeId) {
        if self.nodes.get(&node).is_none_or(|record| record.state != NodeState::Out) {
            return;
        }
        self.set_state(node, NodeState::Forgotten);
        self.nodes.entry(node).and_modify(|record| record.preference = None);
        let forgotten = || self.nodes.iter().filter(|(_, record)| record.state == NodeState::Forgotten);
        if FORGOTTEN_MAX < forgotten().count()
            && let Some(oldest) = forgotten().min_by_key(|(_, record)| record.since).map(|(node, _)| *node)
        {
            self.nodes.remove(&oldest);
        }
    }
}

impl Table {
    pub(super) fn get(&self, client: ClientKey) -> Option<Ownership> {
        self.shards[usize::from(client.0[0])].get(&client).copied()
    }

    pub(super) fn claims(&self) -> impl Iterator<Item = (ClientKey, Ownership)> {
        self.shards.iter().flat_map(|shard| shard.iter()).map(|(client, ownership)| (*client, *ownership))
    }

    pub(super) fn claim_count(&self) -> usize {
        self.shards.iter().map(|shard| shard.len()).sum()
    }

    fn shard(&mut self, client: ClientKey) -> &mut Shard {
        Arc::make_mut(&mut self.shards[usize::from(client.0[0])])
    }

    /// Applies the entry at this index. Entries that only concern Raft itself have no proposal.
    pub(super) fn apply(&mut self, index: u64, term: u64, proposal: Option<&Proposal>, out: &mut Vec<Event>) {
        const FNV_PRIME: u64 = 0x100_0000_01b3;
        self.head.applied = index;
        self.head.digest = [index, term]
            .iter()
            .fold(self.head.digest, |digest, word| (digest ^ word).wrapping_mul(FNV_PRIME));
        match proposal {
            Some(Proposal::Batches(batches)) => batches.iter().for_each(|batch| self.on_batch(batch, out)),
            Some(Proposal::Decisions { term: decided_in, decisions }) if *decided_in == term => {
                decisions.iter().for_each(|decision| self.on_decision(*decision, out));
            }
            Some(Proposal::Decisions { .. }) | None => {}
        }
    }

    fn on_batch(&mut self, batch: &Batch, out: &mut Vec<Event>) {
        let Some(seat) = self.head.admit(batch) else { return };
        let Batch { node, life, number, .. } = *batch;
        out.push(Event::Batch { node, life, number });
        for (at, command) in batch.commands.iter().enumerate() {
            let is_in = self.head.is_in(node);
            let is_own = |table: &Self, client, epoch| {
                table.get(client).is_some_and(|it| (it.seat, it.epoch) == (seat, epoch))
            };
            match *command {
                Command::Join { raft_id, has_disk, ref name } => {
                    self.head.nodes.entry(node).and_modify(|record| {
                        (record.joined_as, record.has_disk) = ((raft_id, life), has_disk);
                        (record.adopter, record.is_adopted) = (None, false);
                        record.name.clone_from(name);
                    });
                    self.head.set_state(node, NodeState::In);
                    out.push(Event::Joined);
                }
                Command::Leave if is_in => self.head.set_state(node, NodeState::Out),
                Command::Claim { client, stamp, is_persistent } if is_in => {
                    let epoch = self.head.next_epoch(stamp);
                    let before = self.shard(client).insert(client, Ownership { seat, epoch, is_persistent });
                    out.push(Event::Granted { at, epoch, before });
                    out.push(Event::Changed { client, seat: Some(seat), back_to: None });
                }
                Command::Hold { client, stamp, is_persistent } if is_in => {
                    let known = self.get(client);
                    if known.is_none_or(|it| it.seat == seat) {
                        let epoch = known.map_or_else(|| self.head.next_epoch(stamp), |it| it.epoch);
                        self.put(client, Ownership { seat, epoch, is_persistent }, 0, out);
                    }
                }
                Command::Release { client, epoch } if is_own(self, client, epoch) => {
                    self.shard(client).remove(&client);
                    out.push(Event::Changed { client, seat: None, back_to: None });
                }
                Command::Restore { client, epoch, to } if is_own(self, client, epoch) => {
                    // The last sweep may have passed while the claim was elsewhere.
                    if !self.outlasts_sweep(to) {
                        self.head.changed_at = self.head.applied;
                    }
                    self.put(client, Ownership { epoch, ..to }, to.epoch, out);
                }
                Command::Adopt { node: dead, life, has_ended } => {
                    self.head.adopt(node, dead, life, has_ended)
                }
                Command::Adopted { node, life } => self.head.on_adopted(node, life),
                Command::Forget { node } => self.head.forget(node),
                Command::Prefer { node, is_voter } => {
                    self.head.nodes.entry(node).and_modify(|record| record.preference = Some(is_voter));
                }
                Command::Disable => self.head.mode = Mode::Disabled,
                Command::Leave
                | Command::Claim { .. }
                | Command::Hold { .. }
                | Command::Release { .. }
                | Command::Restore { .. } => {}
            }
        }
    }

    fn put(&mut self, client: ClientKey, ownership: Ownership, back_to: u64, out: &mut Vec<Event>) {
        self.shard(client).insert(client, ownership);
        out.push(Event::Changed { client, seat: Some(ownership.seat), back_to: Some(back_to) });
    }

    fn on_decision(&mut self, decision: Decision, out: &mut Vec<Event>) {
        match decision {
            Decision::Out { node, since } => {
                if self.head.nodes.get(&node).is_some_and(|record| record.is_in() && record.since == since) {
                    self.head.set_state(node, NodeState::Out);
                }
            }
            Decision::Sweep { through } if self.head.changed_at <= through => self.sweep(out),
            Decision::Strict if self.head.mode == Mode::Starting => self.head.mode = Mode::Strict,
            Decision::Sweep { .. } | Decision::Strict => {}
        }
    }

    fn outlasts_sweep(&self, ownership: Ownership) -> bool {
        let owner = self.head.at_seat(ownership.seat);
        owner.is_some_and(|(_, it)| it.is_in() || ownership.is_persistent && it.keeps_sessions())
    }

    fn sweep(&mut self, out: &mut Vec<Event>) {
        self.head.swept_at = self.head.changed_at;
        let seats: BTreeMap<Seat, (bool, bool)> =
            self.head.nodes.values().map(|it| (it.seat, (it.is_in(), it.keeps_sessions()))).collect();
        let stays = |it: &Ownership| {
            seats.get(&it.seat).is_some_and(|(is_in, keeps)| *is_in || it.is_persistent && *keeps)
        };
        for shard in self.shards.iter_mut().filter(|shard| !shard.values().all(stays)) {
            let gone = Arc::make_mut(shard).extract_if(.., |_, ownership| !stays(ownership));
            out.extend(gone.map(|(client, _)| Event::Changed { client, seat: None, back_to: None }));
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let shards: Vec<&Shard> = self.shards.iter().map(Arc::as_ref).collect();
        // Numbers, texts and maps always have an encoding.
        postcard::to_stdvec(&(&self.head, shards)).unwrap_or_default()
    }

    /// Returns `None` for bytes that [`Table::encode`] has not made.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, shards): (Head, Vec<Shard>) = postcard::from_bytes(bytes).ok()?;
        (shards.len() == SHARDS).then(|| Self { head, shards: shards.into_iter().map(Arc::new).collect() })
    }
}
