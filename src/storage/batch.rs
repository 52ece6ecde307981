//! The contents of one commit: the latest value of each key.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Keys and their new values. A key created and removed within one batch is omitted.
#[derive(Debug, Default)]
pub struct Batch {
    entries: BTreeMap<Key, Slot>,
}

/// A key that sorts by its bytes. Its first 24 are repeated as numbers, which decide most comparisons without a call.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    prefix: (u64, u64, u64),
    bytes: Vec<u8>,
}

impl Key {
    fn new(bytes: Vec<u8>) -> Self {
        let mut words = [[0_u8; 8]; 3];
        let len = bytes.len().min(size_of_val(&words));
        words.as_flattened_mut()[..len].copy_from_slice(&bytes[..len]);
        Self { prefix: words.map(u64::from_be_bytes).into(), bytes }
    }
}

#[derive(Debug)]
struct Slot {
    /// `None` deletes the key.
    value: Option<Vec<u8>>,
    /// The store cannot have the key, so nothing has to be removed there.
    is_new: bool,
    /// The value is known to hold no time of the wall clock.
    is_undated: bool,
}

impl Batch {
    /// Sets a key.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.entries.insert(Key::new(key), Slot { value: Some(value), is_new: false, is_undated: false });
    }

    /// Sets a key that the store does not have.
    pub(super) fn put_new(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.put_new_as(key, value, false);
    }

    /// Like [`Batch::put_new`]. `is_undated` says that the value holds no time of the wall clock.
    pub(super) fn put_new_as(&mut self, key: Vec<u8>, value: Vec<u8>, is_undated: bool) {
        let slot =
            self.entries.entry(Key::new(key)).or_insert(Slot { value: None, is_new: true, is_undated });
        (slot.value, slot.is_undated) = (Some(value), is_undated);
    }

    /// Removes a key.
    pub fn remove(&mut self, key: Vec<u8>) {
        match self.entries.entry(Key::new(key)) {
            Entry::Vacant(place) => _ = place.insert(Slot { value: None, is_new: false, is_undated: false }),
            Entry::Occupied(slot) if slot.get().is_new => _ = slot.remove(),
            Entry::Occupied(mut slot) => slot.get_mut().value = None,
        }
    }

    /// The batch's entry for the key, if any: the new value, or `None` for a deletion.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.entries.get(&Key::new(key.to_vec())).map(|slot| slot.value.as_deref())
    }

    /// The entries that the batch sets under this key prefix.
    pub(super) fn set_below(&self, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let from = self.entries.range(Key::new(prefix.to_vec())..);
        let below = from.take_while(|(key, _)| key.bytes.starts_with(prefix));
        below.filter_map(|(key, slot)| Some((key.bytes.clone(), slot.value.clone()?))).collect()
    }

    /// Treats every key as present in the store, because a failed commit may have written some or all of
    /// them.
    pub(super) fn on_doubt(&mut self) {
        self.entries.values_mut().for_each(|slot| slot.is_new = false);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
    }

    /// Whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Like [`Batch::iter`], but with only those values that may hold a time of the wall clock.
    pub(super) fn dated(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.entries
            .iter()
            .map(|(key, slot)| (key.bytes.as_slice(), slot.value.as_deref().filter(|_| !slot.is_undated)))
    }

    /// Iterates in key order over each key and its new value, or `None` for a deletion.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.entries.iter().map(|(key, slot)| (key.bytes.as_slice(), slot.value.as_deref()))
    }
}
