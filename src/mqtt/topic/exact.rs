//! The filters without wildcards, in a sharded hash table.
//!
//! Shards stay small even with millions of filters, so resizing one is quick and a full scan can yield
//! between shards.

use std::hash::BuildHasher;

use hashbrown::HashTable;

use super::texts::Key;
use super::{FilterRef, TopicFilter};
use crate::hashing::RandomState;

/// Shards of one table; a million filters make about 4,000 for each.
pub(super) const SHARDS: usize = 256;

/// Filters without wildcards, each with its value.
#[derive(Clone, Debug)]
pub(super) struct Exact<V, K = TopicFilter> {
    /// Empty, or [`SHARDS`] of them. A filter's shard never changes.
    shards: Vec<HashTable<(K, V)>>,
    /// Randomly seeded, because filters are untrusted input.
    hasher: RandomState,
    len: usize,
}

impl<V, K: Key> Exact<V, K> {
    pub(super) fn new() -> Self {
        Self { shards: Vec::new(), hasher: RandomState::default(), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, texts: &K::Store, text: &str) -> Option<(&K, &V)> {
        let hash = self.hasher.hash_one(text);
        let found = self.shards.get(shard(hash))?.find(hash, |(filter, _)| filter.text(texts) == text);
        found.map(|(filter, value)| (filter, value))
    }

    pub(super) fn get_mut(&mut self, texts: &K::Store, text: &str) -> Option<&mut V> {
        let hash = self.hasher.hash_one(text);
        let found =
            self.shards.get_mut(shard(hash))?.find_mut(hash, |(filter, _)| filter.text(texts) == text);
        found.map(|(_, value)| value)
    }

    pub(super) fn get_or_insert_with(
        &mut self,
        texts: &mut K::Store,
        filter: FilterRef<'_>,
        make: impl FnOnce() -> V,
    ) -> (&K, &mut V) {
        let Self { shards, hasher, len } = self;
        if shards.is_empty() {
            shards.resize_with(SHARDS, HashTable::new);
        }
        let hash = hasher.hash_one(filter.as_str());
        let known = |(known, _): &(K, V)| known.text(texts) == filter.as_str();
        let entry = shards[shard(hash)].entry(hash, known, |(filter, _)| hasher.hash_one(filter.text(texts)));
        let entry = entry.or_insert_with(|| {
            *len += 1;
            (K::store(filter, texts), make())
        });
        let (key, value) = entry.into_mut();
        (key, value)
    }

    pub(super) fn remove(&mut self, texts: &mut K::Store, text: &str) -> Option<V> {
        let hash = self.hasher.hash_one(text);
        let found =
            self.shards.get_mut(shard(hash))?.find_entry(hash, |(known, _)| known.text(texts) == text);
        let ((key, value), _) = found.ok()?.remove();
        key.free(texts);
        self.len -= 1;
        self.give_back(texts, shard(hash));
        Some(value)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        (0..SHARDS).flat_map(|shard| self.iter_shard(shard))
    }

    /// The entries of one of the [`SHARDS`] shards.
    pub(super) fn iter_shard(&self, shard: usize) -> impl Iterator<Item = (&K, &V)> {
        self.shards.get(shard).into_iter().flatten().map(|(filter, value)| (filter, value))
    }

    /// Keeps, of one shard, the filters for which `keep` is true.
    pub(super) fn retain_shard(
        &mut self,
        texts: &mut K::Store,
        shard: usize,
        mut keep: impl FnMut(&K, &mut V) -> bool,
    ) {
        let Some(table) = self.shards.get_mut(shard) else { return };
        let before = table.len();
        table.retain(|(filter, value)| {
            let is_kept = keep(filter, value);
            if !is_kept {
                filter.free(texts);
            }
            is_kept
        });
        self.len -= before - table.len();
        self.give_back(texts, shard);
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let shards = self.shards.capacity() * size_of::<HashTable<(K, V)>>();
        shards + self.shards.iter().map(HashTable::allocation_size).sum::<usize>()
    }

    fn give_back(&mut self, texts: &K::Store, shard: usize) {
        let Self { shards, hasher, .. } = self;
        let table = &mut shards[shard];
        if table.is_empty() {
            *table = HashTable::new();
        } else if 64 < table.capacity() && table.len() < table.capacity() / 8 {
            table.shrink_to(table.len() * 2, |(filter, _)| hasher.hash_one(filter.text(texts)));
        }
    }
}

/// Uses the hash's middle bits, since the table takes its bucket from the low bits and its tag from the high
/// ones.
#[inline]
fn shard(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}
