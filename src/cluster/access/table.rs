//! One node's replica of the entries: a map in which the highest rank wins, and the order of its changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use super::AccessEntry;
use crate::stamp::Stamp;

/// Most entries, tombstones included, up to which an operator can add a key.
const ENTRIES_MAX: usize = 1_000_000;
/// Most entries that a merge leads to. The margin lets both sides of a partition fill their tables.
const MERGED_MAX: usize = 2 * ENTRIES_MAX;
/// Number of parts of the table that have a digest each.
pub(super) const BUCKETS: usize = 256;

/// The table has no room for another key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the limit of {ENTRIES_MAX} users, rules and keys is reached, including removed ones")]
pub struct TableFull;

/// The entries of one node.
pub(super) struct Table {
    /// Each entry with the number of the change that brought it here.
    entries: BTreeMap<String, (u64, Arc<AccessEntry>)>,
    by_number: BTreeMap<u64, Arc<AccessEntry>>,
    /// The number of the last change. Numbers begin at 1 with each start of the node.
    last: u64,
    /// The number of entries of each kind, without tombstones.
    counts: BTreeMap<String, usize>,
    /// The `since` and the number of each value, for the kinds that [`Table::newest`] has been asked about.
    ages: BTreeMap<String, BTreeSet<(Stamp, u64)>>,
    /// The sum of the hashes of each bucket's entries.
    digests: [u64; BUCKETS],
}

impl Default for Table {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            by_number: BTreeMap::new(),
            last: 0,
            counts: BTreeMap::new(),
            ages: BTreeMap::new(),
            digests: [0; BUCKETS],
        }
    }
}

impl Table {
    /// Takes the entry unless the table has one of the same or a higher rank.
    pub(super) fn merge(&mut self, entry: AccessEntry) -> Result<(), TableFull> {
        match self.entries.get(&entry.key) {
            Some((_, known)) if entry.rank() <= known.rank() => return Ok(()),
            None if MERGED_MAX <= self.entries.len() => return Err(TableFull),
            Some(_) | None => {}
        }
        let entry = Arc::new(entry);
        self.last += 1;
        self.by_number.insert(self.last, Arc::clone(&entry));
        let digest = &mut self.digests[bucket(&entry.key)];
        let count = self.counts.entry(entry.kind().to_owned()).or_default();
        *digest = digest.wrapping_add(hash(&entry));
        *count += usize::from(entry.value.is_some());
        let mut ages = self.ages.get_mut(entry.kind());
        if let (Some(ages), Some(_)) = (&mut ages, &entry.value) {
            ages.insert((entry.since, self.last));
        }
        if let Some((number, old)) = self.entries.insert(entry.key.clone(), (self.last, entry)) {
            if let Some(ages) = ages {
                ages.remove(&(old.since, number));
            }
            self.by_number.remove(&number);
            *digest = digest.wrapping_sub(hash(&old));
            *count -= usize::from(old.value.is_some());
        }
        Ok(())
    }

    /// Sets a value, or removes it for `None`. `stamp` has to be above the key's latest one.
    pub(super) fn write(&mut self, key: &str, value: Option<String>, stamp: Stamp) -> Result<(), TableFull> {
        self.check_room(usize::from(!self.entries.contains_key(key)))?;
        let since = self.get(key).filter(|_| value.is_some()).map_or(stamp, |entry| entry.since);
        self.merge(AccessEntry { key: key.to_owned(), since, stamp, value })
    }

    pub(super) fn check_room(&self, new_keys: usize) -> Result<(), TableFull> {
        if 0 < new_keys && ENTRIES_MAX < self.entries.len() + new_keys { Err(TableFull) } else { Ok(()) }
    }

    /// The highest `since` among the values of a kind. Only the first call for a kind reads all of them.
    pub(super) fn newest(&mut self, kind: &str) -> Option<Stamp> {
        let ages = self.ages.entry(kind.to_owned()).or_insert_with(|| {
            let all = self.entries.range(format!("{kind}:")..).map(|(_, it)| it);
            let values = all.take_while(|(_, it)| it.kind() == kind).filter(|(_, it)| it.value.is_some());
            values.map(|(number, entry)| (entry.since, *number)).collect()
        });
        ages.last().map(|(since, _)| *since)
    }

    /// The entry of a key, unless it is a tombstone.
    pub(super) fn get(&self, key: &str) -> Option<&AccessEntry> {
        self.entries.get(key).map(|(_, entry)| &**entry).filter(|entry| entry.value.is_some())
    }

    /// The number and the stamp of a key's latest change, which may be its removal.
    pub(super) fn latest(&self, key: &str) -> Option<(u64, Stamp)> {
        self.entries.get(key).map(|(number, entry)| (*number, entry.stamp))
    }

    pub(super) fn count(&self, kind: &str) -> usize {
        self.counts.get(kind).copied().unwrap_or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn digests(&self) -> &[u64; BUCKETS] {
        &self.digests
    }

    /// The entries that came after the change with this number, with their numbers and in their order.
    pub(super) fn since(&self, number: u64) -> impl Iterator<Item = (u64, &Arc<AccessEntry>)> {
        let later = self.by_number.range((Bound::Excluded(number), Bound::Unbounded));
        later.map(|(number, entry)| (*number, entry))
    }

    /// The entries behind this key, in the order of their keys.
    pub(super) fn after(&self, key: &str) -> impl Iterator<Item = &Arc<AccessEntry>> {
        self.entries.range::<str, _>((Bound::Excluded(key), Bound::Unbounded)).map(|(_, (_, entry))| entry)
    }
}

pub(super) fn bucket(key: &str) -> usize {
    crc32fast::hash(key.as_bytes()) as usize % BUCKETS
}

/// The first 8 bytes of the SHA-256 of an entry's encoding.
fn hash(entry: &AccessEntry) -> u64 {
    // Encoding texts and numbers cannot fail.
    let digest = Sha256::digest(AccessEntry::encode_all([entry]).unwrap_or_default());
    digest.first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}
