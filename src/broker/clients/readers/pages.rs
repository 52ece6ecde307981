//! A bounded map that a session stores in small pages, so that a change costs one short record. Sans-io.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The number of entries in a page.
const PAGE_LEN: usize = 16;

/// A map of numbers. Beyond `MAX` keys, a new one replaces the oldest.
#[derive(Debug, Default)]
pub(super) struct PagedMap<const MAX: usize> {
    /// Each key and its value, as a ring.
    slots: Vec<(u64, u64)>,
    slot_of: BTreeMap<u64, usize>,
    /// The number of keys that were ever added.
    added: usize,
    /// The pages that have changed or ended since they were last stored.
    pub(super) changed: BTreeSet<usize>,
}

/// The stored form of consecutive entries.
#[derive(Serialize, Deserialize)]
pub(super) struct Page {
    added: usize,
    slots: Vec<(u64, u64)>,
}

impl<const MAX: usize> PagedMap<MAX> {
    /// Joins stored pages. All count as changed, since the session may be new on this node.
    pub(super) fn restore(page: impl FnMut(usize) -> Option<Page>) -> Self {
        let mut map = Self::default();
        for Page { added, slots } in (0..MAX.div_ceil(PAGE_LEN)).map_while(page) {
            map.added = map.added.max(added);
            map.slots.extend(slots);
        }
        map.slots.truncate(MAX);
        map.slot_of = map.slots.iter().enumerate().map(|(slot, (key, _))| (*key, slot)).collect();
        map.touch_all();
        map
    }

    pub(super) fn get(&self, key: u64) -> Option<u64> {
        self.slot_of.get(&key).map(|slot| self.slots[*slot].1)
    }

    pub(super) fn insert(&mut self, key: u64, value: u64) {
        let slot = self.slot_of.get(&key).copied().unwrap_or_else(|| self.next_slot());
        self.slots[slot] = (key, value);
        self.slot_of.insert(key, slot);
        self.changed.insert(slot / PAGE_LEN);
    }

    fn next_slot(&mut self) -> usize {
        let oldest = self.added % MAX;
        self.added = self.added.wrapping_add(1);
        if self.is_full() {
            self.slot_of.remove(&self.slots[oldest].0);
            return oldest;
        }
        self.slots.push((0, 0));
        self.slots.len() - 1
    }

    pub(super) fn is_full(&self) -> bool {
        self.slots.len() == MAX
    }

    pub(super) fn clear(&mut self) {
        self.touch_all();
        *self = Self { changed: std::mem::take(&mut self.changed), ..Self::default() };
    }

    pub(super) fn touch_all(&mut self) {
        self.changed.extend(0..self.page_count());
    }

    pub(super) fn page_count(&self) -> usize {
        self.slots.len().div_ceil(PAGE_LEN)
    }

    pub(super) fn page(&self, number: usize) -> Option<Page> {
        self.slots.chunks(PAGE_LEN).nth(number).map(|it| Page { added: self.added, slots: it.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_map_goes_on_replacing_its_oldest_keys() {
        let mut map = PagedMap::<40>::default();
        for key in 0..100 {
            map = PagedMap::restore(|number| map.page(number));
            map.changed.clear();
            map.insert(key, 0);
            map.insert(key, key + 1);
            assert_eq!(map.changed.len(), 1);
        }
        assert!((0..100).all(|key| map.get(key) == (60 <= key).then_some(key + 1)));
    }
}
