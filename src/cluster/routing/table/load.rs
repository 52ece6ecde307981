//! Loads an owner's snapshot and sweeps out orphaned routes, both one slice at a time.
//!
//! A snapshot is loaded under a separate node index that lookups ignore, then replaces the owner's old routes
//! atomically. The old routes are swept out afterwards.

use flockmq_mqtt::topic::Walk;

use super::key::{Change, RouteKey, RouteRef};
use super::nodes::{NODES_MAX, NodeIdx};
use super::owner::Owner;
use super::position::Digest;
use super::{Applied, Routes};
use crate::node_id::NodeId;

/// A snapshot being loaded, not yet visible to lookups. Must be passed to [`Routes::finish_load`].
#[derive(Debug)]
#[must_use]
pub struct Load {
    node: NodeIdx,
    owner: Owner,
}

/// An index whose routes are being swept out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sweep {
    node: NodeIdx,
    walk: Walk,
}

impl Routes {
    /// Starts loading an owner's snapshot with this digest.
    ///
    /// # Errors
    /// The snapshot has nothing new or is refused, or another snapshot of the same owner is being loaded.
    pub fn start_load(&mut self, owner: NodeId, digest: Digest) -> Result<Load, Applied> {
        let node = self.admit(owner, digest.position.incarnation)?;
        let known = self.owner_mut(node);
        let have = known.digest();
        let is_older = digest.position < have.position && known.changes_to_repair(digest.position).is_none();
        if have == digest || is_older || self.loading.contains(&owner) {
            return Err(Applied::Duplicate(have.position));
        }
        let node = self.take_place().ok_or(Applied::Full)?;
        self.loading.insert(owner);
        let mut loaded = Owner::new(owner, 0, self.log_len_max);
        loaded.restart_at(digest.position);
        Ok(Load { node, owner: loaded })
    }

    /// Loads one slice of the routes.
    pub fn load(&mut self, load: &mut Load, keys: &[RouteKey]) {
        keys.iter().for_each(|key| self.load_route(load, key.borrowed()));
    }

    pub(crate) fn load_route(&mut self, load: &mut Load, route: RouteRef<'_>) {
        if self.index.insert(load.node, route) {
            load.owner.count_in(route);
        }
    }

    /// Replaces the owner's routes with the loaded ones, unless newer changes have arrived meanwhile. If the
    /// old replica had diverged, the newer changes are replayed onto the snapshot instead, so repair succeeds
    /// even under constant change.
    pub fn finish_load(&mut self, load: Load) -> Applied {
        let Load { node: place, owner: mut loaded } = load;
        self.loading.remove(&loaded.id);
        let node = match self.admit(loaded.id, loaded.position.incarnation) {
            Ok(node) => node,
            Err(refusal) => {
                self.sweep_out(place, &loaded);
                return refusal;
            }
        };
        let known = self.owner_mut(node);
        let have = known.digest();
        let newer: Option<Vec<Change>> = match loaded.position < have.position {
            true => known.changes_to_repair(loaded.position).map(|changes| changes.cloned().collect()),
            false => Some(Vec::new()),
        };
        let Some(newer) = newer.filter(|_| have != loaded.digest()) else {
            self.sweep_out(place, &loaded);
            return Applied::Duplicate(have.position);
        };
        loaded.announced = loaded.announced.max(known.announced);
        self.move_owner(node, place, loaded);
        for change in &newer {
            self.change(place, change);
        }
        Applied::Advanced(self.owner_mut(place).position)
    }

    /// Empties an owner's routes by moving it to a new index; the caller must restart its log. Keeps the
    /// index if there are no routes or no other index is free.
    pub(super) fn empty(&mut self, node: NodeIdx) -> NodeIdx {
        if self.owner_mut(node).count == 0 {
            return node;
        }
        let Some(place) = self.take_place() else {
            let mut walk = Walk::default();
            while self.index.sweep(node, &mut walk) {}
            return node;
        };
        let known = self.owner_mut(node);
        let (id, announced) = (known.id, known.announced);
        let owner = Owner::new(id, announced, self.log_len_max);
        self.move_owner(node, place, owner);
        place
    }

    /// Removes orphaned routes from about a thousand filters. Returns an index that has become free for
    /// reuse, if any.
    pub fn sweep(&mut self) -> Option<NodeIdx> {
        let mut sweep = self.sweeping.pop()?;
        if self.index.sweep(sweep.node, &mut sweep.walk) {
            self.sweeping.push(sweep);
            return None;
        }
        self.taken.remove(sweep.node);
        Some(sweep.node)
    }

    /// Whether [`Routes::sweep`] has something to do.
    #[must_use]
    pub fn is_sweeping(&self) -> bool {
        !self.sweeping.is_empty()
    }

    /// Reserves a free index until it is swept out or assigned to an owner.
    fn take_place(&mut self) -> Option<NodeIdx> {
        let place = self.free_place()?;
        self.taken.insert(place);
        Some(place)
    }

    /// The lowest index that is neither owned nor reserved for a load or sweep.
    pub(super) fn free_place(&mut self) -> Option<NodeIdx> {
        let places = 0..u16::try_from(NODES_MAX).unwrap_or(u16::MAX);
        let mut places = places.map(NodeIdx);
        let place = places.find(|place| {
            let is_owned = self.owners.get(place.index()).is_some_and(Option::is_some);
            !is_owned && !self.taken.contains(*place)
        })?;
        if self.owners.len() <= place.index() {
            self.owners.resize_with(place.index() + 1, || None);
        }
        Some(place)
    }

    /// Replaces the owner at index `node` with `owner`, whose routes are under index `place`.
    fn move_owner(&mut self, node: NodeIdx, place: NodeIdx, owner: Owner) {
        if self.live.remove(node) {
            self.live.insert(place);
        }
        self.by_id.insert(owner.id, place);
        self.taken.remove(place);
        self.owners[place.index()] = Some(owner);
        if let Some(before) = self.owners[node.index()].take() {
            self.sweep_out(node, &before);
        }
    }

    /// Schedules the routes of an orphaned index for sweeping.
    pub(super) fn sweep_out(&mut self, node: NodeIdx, owner: &Owner) {
        if owner.count == 0 {
            self.taken.remove(node);
            return;
        }
        self.taken.insert(node);
        self.sweeping.push(Sweep { node, walk: Walk::default() });
    }
}
