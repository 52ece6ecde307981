//! Taking all routes of one owner in, a slice at a time, and sweeping out those that nobody owns any more.
//!
//! What is loaded stands in the table under an index of its own that no lookup gives, until it takes the place of what
//! was known before, in one step. What was known before is swept out afterwards.

use super::key::{Change, RouteKey};
use super::nodes::{NODES_MAX, NodeIdx};
use super::owner::Owner;
use super::position::Digest;
use super::{Applied, Routes};
use crate::cluster::node_id::NodeId;
use crate::topic::Walk;

/// Routes that are loaded and not in use yet. It has to be given back to [`Routes::finish_load`].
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
    /// Begins to take an owner's whole set in, which will have this digest.
    ///
    /// # Errors
    /// It would bring nothing new, is not to be taken, or another one of the same owner is being taken.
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

    /// Takes some of the routes in.
    pub fn load(&mut self, load: &mut Load, keys: &[RouteKey]) {
        for key in keys {
            if self.insert_at(load.node, key) {
                load.owner.count_in(key);
            }
        }
    }

    /// Puts what was loaded in the place of what was known of the owner, unless something newer came meanwhile. When that was
    /// wrong, what came meanwhile is done to what was loaded: an owner may change its routes all the time.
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

    /// Gives an owner another index, so that none of its routes are left; its log is to be restarted. The index stays
    /// when there are no routes, or no other index is free.
    pub(super) fn empty(&mut self, node: NodeIdx) -> NodeIdx {
        if self.owner_mut(node).count == 0 {
            return node;
        }
        let Some(place) = self.take_place() else {
            let mut walk = Walk::default();
            while self.sweep_slice(node, &mut walk) {}
            return node;
        };
        let known = self.owner_mut(node);
        let (id, announced) = (known.id, known.announced);
        let owner = Owner::new(id, announced, self.log_len_max);
        self.move_owner(node, place, owner);
        place
    }

    /// Takes routes that nobody owns out of about a thousand filters. The index that has none left and may be
    /// another node's from now on, if there is one.
    pub fn sweep(&mut self) -> Option<NodeIdx> {
        let mut sweep = self.sweeping.pop()?;
        if self.sweep_slice(sweep.node, &mut sweep.walk) {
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

    /// An index that nobody has; nobody else gets it until it is swept out or an owner's.
    fn take_place(&mut self) -> Option<NodeIdx> {
        let place = self.free_place()?;
        self.taken.insert(place);
        Some(place)
    }

    /// The lowest index that neither an owner nor anything that is loaded or swept out has.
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

    /// Makes `owner`, in whose index `place` its routes are, what is known of the owner that has the index `node`.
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

    /// Has the routes of an index that is nobody's any more swept out.
    pub(super) fn sweep_out(&mut self, node: NodeIdx, owner: &Owner) {
        if owner.count == 0 {
            self.taken.remove(node);
            return;
        }
        self.taken.insert(node);
        self.sweeping.push(Sweep { node, walk: Walk::default() });
    }

    /// True when there is more.
    fn sweep_slice(&mut self, node: NodeIdx, walk: &mut Walk) -> bool {
        self.index.retain_slice(walk, |_, leaf| {
            leaf.remove_node(node);
            !leaf.is_empty()
        })
    }
}
