//! The matching index of the route table. Most filters have one ordinary route, which takes four bytes here.

use flockmq_mqtt::topic::{Arena, FilterRef, PackedIndex, TopicFilter, TopicRef, Walk};

use super::key::{RouteKey, RouteRef};
use super::leaf::{Entry, Leaf};
use super::nodes::NodeIdx;

/// The witnesses of every filter that has any.
#[derive(Clone, Debug, Default)]
pub(super) struct RouteIndex {
    filters: PackedIndex<Slot>,
    /// The witnesses of the filters that have several, or a share group.
    leaves: Arena<Leaf>,
}

/// A filter's only witness beside [`SOLE_BIT`], or else the key of its leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot(u32);

const SOLE_BIT: u32 = 1 << 31;

impl RouteIndex {
    /// Returns true if the route is new.
    pub(super) fn insert(&mut self, node: NodeIdx, route: RouteRef<'_>) -> bool {
        // A subscription holds the text of an own route already, and each message for a group needs an owned filter.
        let shares_text = node == NodeIdx::ME || route.share.is_some();
        let owned = shares_text.then(|| route.filter.to_filter());
        let filter = owned.as_ref().map_or(route.filter.unshared(), FilterRef::from);
        let slot = self.filters.get_or_insert_with(filter, || Slot::EMPTY);
        if *slot == Slot::EMPTY && route.share.is_none() {
            *slot = Slot::of(Entry::new(node, route.durable));
            return true;
        }
        slot.change(&mut self.leaves, |leaf| leaf.insert(node, route.share, route.durable))
    }

    /// Returns true if the route was there.
    pub(super) fn remove(&mut self, node: NodeIdx, key: &RouteKey) -> bool {
        let Some(slot) = self.filters.get_mut(&key.filter) else { return false };
        let was_there =
            slot.change(&mut self.leaves, |leaf| leaf.remove(node, key.share.as_ref(), key.durable));
        if *slot == Slot::EMPTY {
            self.filters.remove(&key.filter);
        }
        was_there
    }

    /// Removes a node's routes from the next slice. Returns true if there are more slices.
    pub(super) fn sweep(&mut self, node: NodeIdx, walk: &mut Walk) -> bool {
        self.filters.retain_slice(walk, |slot| {
            slot.change(&mut self.leaves, |leaf| leaf.remove_node(node));
            *slot != Slot::EMPTY
        })
    }

    /// Reads the witnesses of exactly this filter, if it has any.
    pub(super) fn read<T>(&self, filter: &TopicFilter, read: impl FnOnce(&Leaf) -> T) -> Option<T> {
        Some(self.filters.get(filter)?.read(&self.leaves, read))
    }

    pub(super) fn for_each_match(&self, topic: TopicRef<'_>, mut found: impl FnMut(&Leaf)) {
        self.filters.for_each_match(topic, |slot| slot.read(&self.leaves, &mut found));
    }

    pub(super) fn for_each_matching_filter(
        &self,
        topic: TopicRef<'_>,
        mut found: impl FnMut(FilterRef<'_>, &Leaf),
    ) {
        self.filters.for_each_matching_filter(topic, |filter, slot| {
            slot.read(&self.leaves, |leaf| found(filter, leaf))
        });
    }

    /// Calls `found` for the filters of the next slice. Returns true if there are more slices.
    pub(super) fn walk(&self, walk: &mut Walk, mut found: impl FnMut(FilterRef<'_>, &Leaf)) -> bool {
        self.filters.walk(walk, |_| true, |filter, slot| slot.read(&self.leaves, |leaf| found(filter, leaf)))
    }

    /// Calls `found` for one node's routes in the next slice. Returns true if there are more slices.
    pub(super) fn walk_node(
        &self,
        node: NodeIdx,
        walk: &mut Walk,
        mut found: impl FnMut(RouteRef<'_>),
    ) -> bool {
        let may_have = |slot: &Slot| slot.sole().is_none_or(|entry| entry.node() == node);
        self.filters.walk(walk, may_have, |filter, slot| {
            slot.read(&self.leaves, |leaf| {
                leaf.for_each(|other, share, durable| {
                    if other == node {
                        found(RouteRef { filter, share, durable });
                    }
                });
            });
        })
    }
}

impl Slot {
    /// A filter without witnesses, which does not stay in the index.
    const EMPTY: Self = Self(u32::MAX);

    fn of(entry: Entry) -> Self {
        Self(SOLE_BIT | u32::from(entry.0))
    }

    fn sole(self) -> Option<Entry> {
        (self.0 & SOLE_BIT != 0).then_some(Entry(self.0 as u16))
    }

    #[inline]
    fn read<T>(self, leaves: &Arena<Leaf>, read: impl FnOnce(&Leaf) -> T) -> T {
        match self.sole() {
            Some(entry) => read(&Leaf::of(entry)),
            None => read(&leaves[self.0]),
        }
    }

    /// Changes the witnesses, and stores them in the smallest form.
    fn change<T>(&mut self, leaves: &mut Arena<Leaf>, change: impl FnOnce(&mut Leaf) -> T) -> T {
        let mut leaf = match self.sole() {
            _ if *self == Self::EMPTY => Leaf::new(),
            Some(entry) => Leaf::of(entry),
            None => leaves.remove(self.0),
        };
        let result = change(&mut leaf);
        *self = match leaf.sole() {
            Some(entry) => Self::of(entry),
            None if leaf.is_empty() => Self::EMPTY,
            None => Self(leaves.insert(leaf)),
        };
        result
    }
}

#[cfg(test)]
impl RouteIndex {
    pub(super) fn len(&self) -> usize {
        self.filters.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.filters.is_empty()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.filters.heap_bytes() + self.leaves.heap_bytes()
    }
}
