//! A hash table that grows without a long pause, by extendible hashing (Fagin and others, 1979).
//!
//! A plain table rehashes all its entries when it grows, which takes seconds for millions of them. This table consists
//! of parts, each for one range of hashes, and a full part is split in two. Parts are never merged.

use std::{mem, slice};

use hashbrown::HashTable;

/// The capacity of a `HashTable` with 8,192 buckets. No call rehashes more entries than this.
const PART_LEN_MAX: usize = 7_168;
/// Limits the directory if many entries have the same hash. A part of this depth grows as a plain table does.
const DEPTH_MAX: u32 = 20;

/// A table with the interface of [`HashTable`]: the caller hashes and compares.
#[derive(Clone, Debug)]
pub struct SplitTable<T>(Layout<T>);

/// The position of a walk through a table, part by part. The default is the start.
///
/// The table may change between two steps. An entry that is there during the whole walk is visited exactly once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(u32);

#[derive(Clone, Debug)]
enum Layout<T> {
    Whole(HashTable<T>),
    Split(Box<Parts<T>>),
}

#[derive(Clone, Debug)]
struct Parts<T> {
    /// Maps the leading bits of a position to an index of `tables`. The length is a power of two.
    directory: Vec<u32>,
    tables: Vec<HashTable<T>>,
    /// For each table, the number of leading bits that the positions of its entries share.
    depths: Vec<u32>,
    len: usize,
}

impl<T> Default for SplitTable<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> SplitTable<T> {
    /// Makes an empty table without allocating.
    pub const fn new() -> Self {
        Self(Layout::Whole(HashTable::new()))
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        match &self.0 {
            Layout::Whole(table) => table.len(),
            Layout::Split(parts) => parts.len,
        }
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes that the buckets take on the heap.
    pub fn allocation_size(&self) -> usize {
        self.tables().iter().map(HashTable::allocation_size).sum()
    }

    /// Finds the entry with this hash for which `eq` holds.
    #[inline]
    pub fn find(&self, hash: u64, eq: impl FnMut(&T) -> bool) -> Option<&T> {
        self.table(Cursor::of(hash)).find(hash, eq)
    }

    /// Finds an entry in order to change it. Its hash must stay the same.
    #[inline]
    pub fn find_mut(&mut self, hash: u64, eq: impl FnMut(&T) -> bool) -> Option<&mut T> {
        self.table_mut(Cursor::of(hash)).find_mut(hash, eq)
    }

    /// Adds an entry that is not in the table yet.
    pub fn insert_unique(&mut self, hash: u64, value: T, hasher: impl Fn(&T) -> u64) -> &mut T {
        let at = Cursor::of(hash);
        if self.table(at).len() >= PART_LEN_MAX {
            self.split(at, &hasher);
        }
        if let Layout::Split(parts) = &mut self.0 {
            parts.len += 1;
        }
        self.table_mut(at).insert_unique(hash, value, hasher).into_mut()
    }

    /// Takes an entry out.
    pub fn remove(&mut self, hash: u64, eq: impl FnMut(&T) -> bool) -> Option<T> {
        let at = Cursor::of(hash);
        let (value, _) = self.table_mut(at).find_entry(hash, eq).ok()?.remove();
        self.on_removed(at, 1);
        Some(value)
    }

    /// Shrinks the part for this hash if most of it is unused.
    pub fn shrink_part(&mut self, hash: u64, hasher: impl Fn(&T) -> u64) {
        let table = self.table_mut(Cursor::of(hash));
        if 64 < table.capacity() && table.len() < table.capacity() / 8 {
            table.shrink_to(table.len() * 2, hasher);
        }
    }

    /// Visits all entries at once.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.tables().iter().flatten()
    }

    /// Visits all entries at once in order to change them.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let tables = match &mut self.0 {
            Layout::Whole(table) => slice::from_mut(table),
            Layout::Split(parts) => &mut parts.tables[..],
        };
        tables.iter_mut().flatten()
    }

    /// Returns the entries of one part, and the cursor of the next part unless this is the last.
    pub fn part(&self, at: Cursor) -> (impl Iterator<Item = &T>, Option<Cursor>) {
        (self.table(at).iter(), self.after(at))
    }

    /// Removes the entries of one part that `keep` refuses, and returns the cursor of the next part.
    pub fn retain_part(&mut self, at: Cursor, keep: impl FnMut(&mut T) -> bool) -> Option<Cursor> {
        let table = self.table_mut(at);
        let before = table.len();
        table.retain(keep);
        let removed = before - table.len();
        self.on_removed(at, removed);
        self.after(at)
    }

    /// Removes all entries that `keep` refuses, at once.
    pub fn retain(&mut self, mut keep: impl FnMut(&mut T) -> bool) {
        let mut next = Some(Cursor::default());
        while let Some(at) = next {
            next = self.retain_part(at, &mut keep);
        }
    }

    fn tables(&self) -> &[HashTable<T>] {
        match &self.0 {
            Layout::Whole(table) => slice::from_ref(table),
            Layout::Split(parts) => &parts.tables,
        }
    }

    #[inline]
    fn table(&self, at: Cursor) -> &HashTable<T> {
        match &self.0 {
            Layout::Whole(table) => table,
            Layout::Split(parts) => &parts.tables[parts.index(at)],
        }
    }

    #[inline]
    fn table_mut(&mut self, at: Cursor) -> &mut HashTable<T> {
        match &mut self.0 {
            Layout::Whole(table) => table,
            Layout::Split(parts) => {
                let index = parts.index(at);
                &mut parts.tables[index]
            }
        }
    }

    fn after(&self, at: Cursor) -> Option<Cursor> {
        let Layout::Split(parts) = &self.0 else { return None };
        let last = at.0 | (u32::MAX >> parts.depths[parts.index(at)]);
        last.checked_add(1).map(Cursor)
    }

    /// Counts removed entries, and frees a part that has become empty.
    fn on_removed(&mut self, at: Cursor, count: usize) {
        let Layout::Split(parts) = &mut self.0 else { return };
        parts.len -= count;
        let index = parts.index(at);
        if parts.tables[index].is_empty() {
            parts.tables[index] = HashTable::new();
        }
    }

    #[cold]
    fn split(&mut self, at: Cursor, hasher: &impl Fn(&T) -> u64) {
        let mut parts = match mem::take(self).0 {
            Layout::Whole(table) => {
                Box::new(Parts { len: table.len(), directory: vec![0], tables: vec![table], depths: vec![0] })
            }
            Layout::Split(parts) => parts,
        };
        parts.split(at, hasher);
        self.0 = Layout::Split(parts);
    }
}

impl<T> IntoIterator for SplitTable<T> {
    type Item = T;
    type IntoIter = std::iter::Flatten<std::vec::IntoIter<HashTable<T>>>;

    fn into_iter(self) -> Self::IntoIter {
        let tables = match self.0 {
            Layout::Whole(table) => vec![table],
            Layout::Split(parts) => parts.tables,
        };
        tables.into_iter().flatten()
    }
}

impl Cursor {
    /// The position of the entries with this hash. A walk has passed them if this is less than its cursor.
    #[inline]
    pub fn of(hash: u64) -> Self {
        // The multiplication keeps the position independent of the bits that choose a bucket or a caller's shard.
        Self((hash.wrapping_mul(0xd6e8_feb8_6659_fd93) >> 32) as u32)
    }
}

impl<T> Parts<T> {
    #[inline]
    fn slot(&self, at: Cursor) -> usize {
        ((u64::from(at.0) * self.directory.len() as u64) >> 32) as usize
    }

    #[inline]
    fn index(&self, at: Cursor) -> usize {
        self.directory[self.slot(at)] as usize
    }

    fn split(&mut self, at: Cursor, hasher: &impl Fn(&T) -> u64) {
        let index = self.index(at);
        let depth = self.depths[index];
        if depth == DEPTH_MAX {
            return;
        }
        if self.directory.len() == 1 << depth {
            self.directory = self.directory.iter().flat_map(|&index| [index, index]).collect();
        }
        let mut upper = HashTable::with_capacity(PART_LEN_MAX);
        let lower = &mut self.tables[index];
        for value in mem::replace(lower, HashTable::with_capacity(PART_LEN_MAX)) {
            let hash = hasher(&value);
            let is_upper = Cursor::of(hash).0 & (1 << (31 - depth)) != 0;
            let half = if is_upper { &mut upper } else { &mut *lower };
            half.insert_unique(hash, value, hasher);
        }
        let slots = self.directory.len() >> depth;
        let first = self.slot(at) / slots * slots;
        self.directory[first + slots / 2..first + slots].fill(self.tables.len() as u32);
        self.tables.push(upper);
        self.depths[index] = depth + 1;
        self.depths.push(depth + 1);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::hash::BuildHasher;

    use super::*;

    fn hash(value: &u32) -> u64 {
        foldhash::fast::FixedState::default().hash_one(value)
    }

    fn add(table: &mut SplitTable<u32>, values: std::ops::Range<u32>) {
        for value in values {
            table.insert_unique(hash(&value), value, hash);
        }
    }

    #[test]
    fn no_insertion_rehashes_more_than_one_part() {
        let mut table = SplitTable::new();
        for value in 0..100_000 {
            let rehashed = Cell::new(0);
            table.insert_unique(hash(&value), value, |other| {
                rehashed.set(rehashed.get() + 1);
                hash(other)
            });
            assert!(rehashed.get() <= PART_LEN_MAX);
        }
        assert_eq!((table.len(), table.iter().count()), (100_000, 100_000));
        assert!((0..100_000).all(|value| table.find(hash(&value), |&other| other == value).is_some()));
    }

    #[test]
    fn a_walk_visits_each_entry_once_while_the_table_grows() {
        let mut table = SplitTable::new();
        add(&mut table, 0..30_000);
        let (mut seen, mut next) = (Vec::new(), Some(Cursor::default()));
        while let Some(at) = next {
            let (entries, after) = table.part(at);
            seen.extend(entries.copied().filter(|&value| value < 30_000));
            next = after;
            let len = table.len() as u32;
            add(&mut table, len..(len + 20_000).min(150_000));
        }
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..30_000));
    }

    #[test]
    fn an_emptied_table_gives_its_memory_back() {
        let mut table = SplitTable::new();
        add(&mut table, 0..30_000);
        table.retain(|value| *value < 10_000);
        assert_eq!(table.len(), 10_000);
        for value in 0..10_000 {
            assert_eq!(table.remove(hash(&value), |&other| other == value), Some(value));
        }
        assert_eq!((table.len(), table.allocation_size()), (0, 0));
    }
}
