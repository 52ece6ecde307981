//! The replicated route table: which node wants messages for which Topic Filter. Sans-io: no clock, socket or
//! lock.
//!
//! The table is an observed-remove set without tombstones. A route is a pair (key, owner), and only the owner
//! writes it. The owner numbers its additions and removals in a gapless log. Applying a prefix of that log
//! gives the owner's set at that position, whichever node delivered it. So (incarnation, seq) identifies the
//! contents, and a count and a hash verify them. Only two incarnations of one owner can conflict, and the
//! higher one wins.
//!
//! A dead owner is masked, not deleted. Only `forget` deletes routes that their owner did not withdraw; it is
//! local, and the owner's return undoes it.

mod blocks;
mod crdt;
mod index;
mod key;
mod leaf;
mod load;
mod log;
mod nodes;
mod owner;
mod position;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crdts::CmRDT as _;
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::topic::{ShareName, SubscriptionFilter, TopicFilter, TopicRef, Walk};
use smallvec::SmallVec;

pub(crate) use self::blocks::PackedSnapshot;
use self::index::RouteIndex;
pub(crate) use self::key::RouteRef;
pub use self::key::{Change, Delta, RouteKey, Snapshot, add_hashes};
pub use self::leaf::RouteInfo;
pub use self::load::Load;
use self::load::Sweep;
pub use self::log::LOG_BYTES_MAX;
pub(crate) use self::log::LogHold;
pub use self::nodes::{NODES_MAX, NodeIdx, NodeSet};
use self::owner::Owner;
pub use self::owner::{DELTA_BYTES_MAX, Tail};
pub use self::position::{Digest, Writer};
pub use self::scan::{Scan, Scanned};
#[cfg(test)]
pub(crate) use self::tests::Held;
use crate::node_id::NodeId;

/// Maximum number of forgotten owners whose last incarnation is remembered. The oldest incarnation is evicted
/// first.
const FLOORS_MAX: usize = 65_536;
const _: () = assert!(NODES_MAX <= FLOORS_MAX);

/// The result of applying a delta or snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The table advanced to this position of the owner's log.
    Advanced(LogPosition),
    /// Nothing new; the table is at this position. Acknowledge it all the same.
    Duplicate(LogPosition),
    /// Changes before it are missing: pull what follows this position.
    Gap {
        /// The table's position.
        have: LogPosition,
    },
    /// From a superseded incarnation of the owner.
    Stale,
    /// About this node's own routes, which nobody else may change.
    Own,
    /// The owner was forgotten and has not been seen alive since.
    Forgotten,
    /// The table already knows [`NODES_MAX`] owners.
    Full,
}

/// A shared subscription that has members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shared {
    /// Share and Topic Filter.
    pub share: SubscriptionFilter,
    /// The nodes with members.
    pub holders: Holders,
}

/// The nodes that have members of a shared subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    /// The live remote ones.
    pub live: SmallVec<[NodeId; 4]>,
    /// Whether this node has some.
    pub has_own: bool,
    /// The remote ones where members have persistent sessions, live or not, in the order of their ids.
    pub durable: SmallVec<[NodeId; 2]>,
}

/// The table of one node: its own routes and those of every other owner.
#[derive(Clone, Debug)]
pub struct Routes {
    index: RouteIndex,
    /// Indexed by [`NodeIdx`]; the first is this node. `None` marks a free or reserved index.
    owners: Vec<Option<Owner>>,
    /// Indexes reserved for a load or sweep. Lookups ignore them.
    taken: NodeSet,
    sweeping: Vec<Sweep>,
    /// Owners whose routes are being loaded.
    loading: BTreeSet<NodeId>,
    by_id: BTreeMap<NodeId, NodeIdx>,
    /// Remote owners that are not masked.
    live: NodeSet,
    /// Forgotten owners. Routes up to this incarnation are no longer accepted from third parties.
    floors: BTreeMap<NodeId, u64>,
    log_len_max: usize,
}

impl Routes {
    /// Creates an empty table for node `me` in `incarnation` (at least 1), keeping at most `log_len_max`
    /// changes of each owner's log.
    ///
    /// The node's position starts at `(incarnation, 0)`. Send it to peers immediately, since it makes them
    /// drop the previous incarnation's routes.
    #[must_use]
    pub fn new(me: NodeId, incarnation: u64, log_len_max: usize) -> Self {
        assert!(0 < incarnation, "incarnations count from 1");
        let mut own = Owner::new(me, incarnation, log_len_max);
        own.restart_at(LogPosition::start_of(incarnation));
        Self {
            index: RouteIndex::default(),
            owners: vec![Some(own)],
            taken: NodeSet::new(),
            sweeping: Vec::new(),
            loading: BTreeSet::new(),
            by_id: BTreeMap::from([(me, NodeIdx::ME)]),
            live: NodeSet::new(),
            floors: BTreeMap::new(),
            log_len_max,
        }
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.own().id
    }

    /// The own log's position.
    #[must_use]
    pub fn own_position(&self) -> LogPosition {
        self.own().position
    }

    pub(crate) fn hold_own_log(&self) -> LogHold {
        self.own().hold_log()
    }

    pub(crate) fn release_own_log(&mut self, hold: LogHold) {
        self.owner_mut(NodeIdx::ME).release_log(hold);
    }

    /// Adds an own route. Returns the position at which peers know it; nothing changes when it is there already.
    pub fn advertise(&mut self, key: &RouteKey) -> LogPosition {
        if self.insert(NodeIdx::ME, key) {
            self.owner_mut(NodeIdx::ME).record(Change::Advertise(key.clone()));
        }
        self.own_position()
    }

    /// Takes an own route out. Returns the position at which peers know that; nothing changes when there is none.
    pub fn withdraw(&mut self, key: &RouteKey) -> LogPosition {
        if self.remove(NodeIdx::ME, key) {
            self.owner_mut(NodeIdx::ME).record(Change::Withdraw(key.clone()));
        }
        self.own_position()
    }

    /// The applied prefix of an owner's log; `None` when nothing of it was applied.
    #[must_use]
    pub fn position(&self, owner: NodeId) -> Option<LogPosition> {
        self.owner(owner).map(|owner| owner.position).filter(|&position| position != LogPosition::NONE)
    }

    /// The highest incarnation of an owner that was heard of, even when nothing of it was applied yet.
    #[must_use]
    pub fn announced(&self, owner: NodeId) -> Option<u64> {
        self.owner(owner).map(|owner| owner.announced).or_else(|| self.floors.get(&owner).copied())
    }

    /// The digest of an owner's routes; `None` if nothing was applied.
    #[must_use]
    pub fn digest(&self, owner: NodeId) -> Option<Digest> {
        self.owner(owner).map(Owner::digest).filter(|digest| digest.position != LogPosition::NONE)
    }

    /// All digests, the own one included, in order of the ids.
    #[must_use]
    pub fn digests(&self) -> Vec<(NodeId, Digest)> {
        self.by_id.keys().filter_map(|&id| Some((id, self.digest(id)?))).collect()
    }

    /// Whether the owner was forgotten and not seen alive since; nothing of it should be asked of third parties.
    #[must_use]
    pub fn is_forgotten(&self, owner: NodeId) -> bool {
        self.floors.contains_key(&owner)
    }

    /// Returns the changes that a peer at position `since` of this owner's log lacks: at most `changes_max`
    /// (at least one) and about [`DELTA_BYTES_MAX`] bytes. Call again from the delta's end. An incarnation
    /// new to the peer comes in one piece, so it replaces the old one atomically.
    #[must_use]
    pub fn tail(&self, owner: NodeId, since: LogPosition, changes_max: usize) -> Tail {
        self.owner(owner).map_or(Tail::UpToDate, |owner| owner.tail(since, changes_max.max(1)))
    }

    /// All routes of an owner. Looks at every filter of the table; [`Routes::scan`] does so in slices.
    #[must_use]
    pub fn snapshot(&self, owner: NodeId) -> Option<Snapshot> {
        let mut scan = self.start_scan(owner)?;
        while self.scan(&mut scan) == Scanned::More {}
        Some(scan.take_snapshot())
    }

    /// Applies a delta of another owner's log, skipping changes that are already known.
    pub fn on_delta(&mut self, delta: &Delta) -> Applied {
        let node = match self.admit(delta.owner, delta.since.incarnation) {
            Ok(node) => node,
            Err(refusal) => return refusal,
        };
        let owner = self.owner_mut(node);
        let have = owner.position;
        let is_new_life = have.incarnation < delta.since.incarnation;
        if is_new_life && delta.since.seq == 0 {
            let node = self.empty(node);
            self.owner_mut(node).restart_at(delta.since);
            for change in &delta.changes {
                self.change(node, change);
            }
            return Applied::Advanced(self.owner_mut(node).position);
        }
        let leaves_gap = self.validate_op(delta).is_err();
        if leaves_gap && (is_new_life || !seeded_bugs::has(Bug::GapIgnored)) {
            return Applied::Gap { have };
        }
        if delta.end() <= have {
            return Applied::Duplicate(have);
        }
        let known = usize::try_from(have.seq.saturating_sub(delta.since.seq)).unwrap_or(usize::MAX);
        if seeded_bugs::has(Bug::DroppedDelta) && delta.end().seq.is_multiple_of(16) {
            delta.changes.iter().skip(known).for_each(|change| self.owner_mut(node).record(change.clone()));
            return Applied::Advanced(self.owner_mut(node).position);
        }
        for change in delta.changes.iter().skip(known) {
            self.change(node, change);
        }
        Applied::Advanced(self.owner_mut(node).position)
    }

    /// Replaces another owner's routes with a snapshot.
    ///
    /// A snapshot at the current position applies only if its contents differ, which repairs a diverged
    /// replica. [`Routes::load`] does the same in slices.
    pub fn on_snapshot(&mut self, snapshot: &Snapshot) -> Applied {
        match self.start_load(snapshot.owner, snapshot.digest()) {
            Ok(mut load) => {
                self.load(&mut load, &snapshot.keys);
                self.finish_load(load)
            }
            Err(refusal) => refusal,
        }
    }

    /// Marks an owner's replica as diverged, so the next snapshot replaces it even if newer changes have
    /// arrived.
    pub fn mark_diverged(&mut self, owner: NodeId) {
        if let Some(node) = self.index(owner).filter(|node| *node != NodeIdx::ME) {
            self.owner_mut(node).is_wrong = true;
        }
    }

    /// Records an owner's new incarnation. The old routes stay in use until the new incarnation's first delta
    /// or snapshot; further updates from older incarnations are refused.
    pub fn on_incarnation(&mut self, owner: NodeId, incarnation: u64) {
        if let Ok(node) = self.admit(owner, incarnation) {
            let owner = self.owner_mut(node);
            owner.announced = owner.announced.max(incarnation);
        }
    }

    /// Masks or unmasks an owner's routes without deleting any. Owners start masked. Unmasking a forgotten
    /// owner readmits it.
    pub fn set_live(&mut self, owner: NodeId, live: bool) {
        if owner == self.me() {
            return;
        }
        if !live {
            if let Some(&node) = self.by_id.get(&owner) {
                self.live.remove(node);
            }
            return;
        }
        if let Some(node) = self.intern(owner) {
            self.live.insert(node);
        }
    }

    /// Whether the owner is remote and not masked.
    #[must_use]
    pub fn is_live(&self, owner: NodeId) -> bool {
        self.by_id.get(&owner).is_some_and(|&node| self.live.contains(node))
    }

    /// Removes an owner and returns the number of its routes; [`Routes::sweep`] frees their memory. Its
    /// incarnation is kept as a floor, so other peers cannot restore the routes. Only the owner's return or
    /// next incarnation can.
    pub fn forget(&mut self, owner: NodeId) -> usize {
        let Some(&node) = self.by_id.get(&owner) else { return 0 };
        if node == NodeIdx::ME {
            return 0;
        }
        let Some(known) = self.owners[node.index()].take() else { return 0 };
        self.by_id.remove(&owner);
        self.live.remove(node);
        self.sweep_out(node, &known);
        self.raise_floor(owner, known.announced);
        known.count as usize
    }

    /// Like [`Routes::forget`], but only for incarnations up to `incarnation`, and also for an unknown owner.
    /// A later incarnation is unaffected.
    pub fn forget_lives(&mut self, owner: NodeId, incarnation: u64) {
        let announced = self.owner(owner).map(|owner| owner.announced);
        if owner == self.me() || announced.is_some_and(|announced| incarnation < announced) {
            return;
        }
        self.forget(owner);
        self.raise_floor(owner, incarnation);
    }

    /// Calls `f` with every remote route whose filter matches, masked owners' too; one node may come several times.
    pub fn for_each_match(
        &self,
        topic: TopicRef<'_>,
        mut f: impl FnMut(&TopicFilter, NodeIdx, &RouteInfo<'_>),
    ) {
        self.index.for_each_matching_filter(topic, |filter, leaf| {
            leaf.for_each(|node, share, durable| {
                if node != NodeIdx::ME && !self.taken.contains(node) {
                    f(
                        &filter.to_filter(),
                        node,
                        &RouteInfo { share, durable, live: self.live.contains(node) },
                    );
                }
            });
        });
    }

    /// Adds each live remote node with a matching non-shared route to `into`. Adds each remote node, live or
    /// not, to `durable` if a persistent session holds such a route. Returns true if shared subscriptions may
    /// match too: see [`Routes::shared`].
    pub fn nodes(&self, topic: TopicRef<'_>, into: &mut NodeSet, durable: &mut NodeSet) -> bool {
        let mut is_shared = false;
        if self.by_id.len() == 1 {
            return is_shared; // This node is alone.
        }
        self.index.for_each_match(topic, |leaf| {
            leaf.for_each(|node, share, is_durable| {
                let is_live = self.live.contains(node);
                match share {
                    None => {
                        if is_live {
                            into.insert(node);
                        }
                        if is_durable && node != NodeIdx::ME && !self.taken.contains(node) {
                            durable.insert(node);
                        }
                    }
                    Some(_) => is_shared |= is_live || (is_durable && node != NodeIdx::ME),
                }
            });
        });
        is_shared
    }

    /// The matching shared subscriptions that have members, or will have when a node is back; each once.
    #[must_use]
    pub fn shared(&self, topic: TopicRef<'_>) -> Vec<Shared> {
        let mut found: Vec<Shared> = Vec::new();
        self.index.for_each_matching_filter(topic, |filter, leaf| {
            let of_filter = found.len();
            leaf.for_each(|node, share, durable| {
                let Some(name) = share else { return };
                let known = found[of_filter..].iter().position(|known| known.share.share() == Some(name));
                let at = known.map_or(found.len(), |at| of_filter + at);
                if known.is_none() {
                    let share = SubscriptionFilter::new(Some(name.clone()), filter.to_filter());
                    found.push(Shared { share, holders: Holders::default() });
                }
                self.add_holder(node, durable, &mut found[at].holders);
            });
        });
        found.retain(|shared| shared.holders != Holders::default());
        found
    }

    /// The nodes that have members of a shared subscription.
    #[must_use]
    pub fn holders(&self, share: &SubscriptionFilter) -> Holders {
        let mut holders = Holders::default();
        self.index.read(&share.filter, |leaf| {
            leaf.for_each(|node, name, durable| {
                if name.is_some() && name == share.share() {
                    self.add_holder(node, durable, &mut holders);
                }
            });
        });
        holders
    }

    /// Whether a node has members of a group without a persistent session, and whether it has members with one.
    pub(crate) fn member_classes(&self, owner: NodeId, share: &SubscriptionFilter) -> [bool; 2] {
        let (index, mut classes) = (self.index(owner), [false; 2]);
        self.index.read(&share.filter, |leaf| {
            leaf.for_each(|node, name, durable| {
                classes[usize::from(durable)] |= Some(node) == index && name == share.share();
            });
        });
        classes
    }

    fn add_holder(&self, node: NodeIdx, durable: bool, holders: &mut Holders) {
        let Some(owner) = self.node(node) else { return };
        if node == NodeIdx::ME {
            holders.has_own = true;
            return;
        }
        // A node appears twice if it has both persistent and non-persistent members.
        if self.live.contains(node) && !holders.live.contains(&owner) {
            holders.live.push(owner);
        }
        if durable && !self.taken.contains(node) {
            let at = holders.durable.partition_point(|known| *known < owner);
            holders.durable.insert(at, owner);
        }
    }

    /// Adds every live remote node to `into`.
    pub fn live_nodes(&self, into: &mut NodeSet) {
        for node in self.live.iter() {
            into.insert(node);
        }
    }

    /// The id behind an index that a lookup gave.
    #[must_use]
    pub fn node(&self, node: NodeIdx) -> Option<NodeId> {
        self.owners.get(node.index())?.as_ref().map(|owner| owner.id)
    }

    /// The index that lookups give for a node that the table knows.
    #[must_use]
    pub fn index(&self, node: NodeId) -> Option<NodeIdx> {
        self.by_id.get(&node).copied()
    }

    /// Calls `found` for the next routes with their owners, own and masked ones included: those of about a thousand filters, in no
    /// particular order. False when these were the last.
    pub fn list(&self, walk: &mut Walk, mut found: impl FnMut(RouteKey, Vec<NodeId>)) -> bool {
        self.index.walk(walk, |filter, leaf| {
            let mut owners: BTreeMap<(Option<ShareName>, bool), Vec<NodeId>> = BTreeMap::new();
            leaf.for_each(|node, share, durable| {
                if let Some(owner) = self.node(node) {
                    owners.entry((share.cloned(), durable)).or_default().push(owner);
                }
            });
            for ((share, durable), mut owners) in owners {
                owners.sort_unstable();
                found(RouteKey { filter: filter.to_filter(), share, durable }, owners);
            }
        })
    }

    /// Routes of all owners.
    #[must_use]
    pub fn len(&self) -> usize {
        self.owners.iter().flatten().map(|owner| owner.count as usize).sum()
    }

    /// Whether nobody has a route.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Routes of one owner.
    #[must_use]
    pub fn routes_of(&self, owner: NodeId) -> usize {
        self.owner(owner).map_or(0, |owner| owner.count as usize)
    }

    fn raise_floor(&mut self, owner: NodeId, incarnation: u64) {
        let floor = self.floors.entry(owner).or_insert(incarnation);
        *floor = incarnation.max(*floor);
        if FLOORS_MAX < self.floors.len() {
            let oldest = self.floors.iter().min_by_key(|&(_, &floor)| floor).map(|(&id, _)| id);
            self.floors.remove(&oldest.unwrap_or(owner));
        }
    }

    fn own(&self) -> &Owner {
        self.owners[0].as_ref().expect("the own node is never forgotten")
    }

    fn owner(&self, id: NodeId) -> Option<&Owner> {
        self.owners[self.by_id.get(&id)?.index()].as_ref()
    }

    fn owner_mut(&mut self, node: NodeIdx) -> &mut Owner {
        self.owners[node.index()].as_mut().expect("an index in use has an owner")
    }

    /// Decides whether updates from this incarnation of the owner are accepted.
    fn admit(&mut self, owner: NodeId, incarnation: u64) -> Result<NodeIdx, Applied> {
        if owner == self.me() {
            return Err(Applied::Own);
        }
        if self.floors.get(&owner).is_some_and(|&floor| incarnation <= floor) {
            return Err(Applied::Forgotten);
        }
        if incarnation == 0 || incarnation < self.owner(owner).map_or(0, |owner| owner.announced) {
            return Err(Applied::Stale);
        }
        self.intern(owner).ok_or(Applied::Full)
    }

    fn intern(&mut self, id: NodeId) -> Option<NodeIdx> {
        if let Some(&node) = self.by_id.get(&id) {
            return Some(node);
        }
        let node = self.free_place()?;
        let floor = self.floors.remove(&id).unwrap_or(0);
        self.owners[node.index()] = Some(Owner::new(id, floor, self.log_len_max));
        self.by_id.insert(id, node);
        Some(node)
    }

    #[cfg(test)]
    fn contains(&self, node: NodeIdx, key: &RouteKey) -> bool {
        self.index.read(&key.filter, |leaf| leaf.contains(node, key.share.as_ref(), key.durable))
            == Some(true)
    }

    fn change(&mut self, node: NodeIdx, change: &Change) {
        match change {
            Change::Advertise(key) => self.insert(node, key),
            Change::Withdraw(key) => self.remove(node, key),
        };
        let (peers, own_len_max) = (self.by_id.len() - 1, self.log_len_max);
        self.owner_mut(node).share_log(peers, own_len_max);
        self.owner_mut(node).record(change.clone());
    }

    /// True when the route is new.
    fn insert(&mut self, node: NodeIdx, key: &RouteKey) -> bool {
        let is_new = self.index.insert(node, key.borrowed());
        if is_new {
            self.owner_mut(node).count_in(key.borrowed());
        }
        is_new
    }

    /// True when the route was there.
    fn remove(&mut self, node: NodeIdx, key: &RouteKey) -> bool {
        let was_there = self.index.remove(node, key);
        if was_there {
            self.owner_mut(node).count_out(key.borrowed());
        }
        was_there
    }
}
