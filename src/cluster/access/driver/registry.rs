//! This node's users, access rules and API keys behind their lock. A standalone node has a registry too.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use flockmq_runtime::net::clock::unix_ms;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::access::table::Table;
use crate::access::{AccessEntry, TableFull};
use crate::node_id::NodeId;
use crate::stamp::{Stamp, StampClock};

/// Highest time in the stamp of a peer, in the year 6429. It leaves room for later writes above every entry.
const STAMP_TIME_MAX: u64 = u64::MAX / 2;

/// The entries of this node, and the progress of putting them in force and storing them.
///
/// Changes are numbered. The node reads them with [`AccessRegistry::since`], and reports the numbers up to which it
/// has applied and stored them.
pub struct AccessRegistry {
    pub(super) table: Mutex<Table>,
    clock: StampClock,
    /// The last change that was read from the data directory.
    restored: u64,
    applied: AtomicU64,
    stored: AtomicU64,
    store_error: Mutex<Option<String>>,
    progress: watch::Sender<()>,
    /// Wakes the links, on a cluster member.
    pub(super) wake_links: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// The table while an operator's request checks and changes it.
pub struct AccessEdit<'a> {
    table: &'a mut Table,
    clock: &'a StampClock,
}

impl AccessEdit<'_> {
    /// Whether the key has a value.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.table.get(key).is_some()
    }

    /// The number of values of a kind.
    #[must_use]
    pub fn count(&self, kind: &str) -> usize {
        self.table.count(kind)
    }

    /// Checks that the table has room for all of these keys, so that an edit does not end halfway.
    ///
    /// # Errors
    /// Too many of them are new.
    pub fn reserve<'k>(&self, keys: impl Iterator<Item = &'k str>) -> Result<(), TableFull> {
        self.table.check_room(keys.filter(|key| self.table.latest(key).is_none()).count())
    }

    /// Sets a key's value, or removes it for `None`. The caller keeps key and value within the limits of a frame.
    ///
    /// # Errors
    /// The key is new and the table is full.
    pub fn write(&mut self, key: &str, value: Option<String>) -> Result<(), TableFull> {
        self.write_after(key, value, None)
    }

    /// Adds a value whose `since` is above that of all other values of its kind, whichever clocks those come from.
    ///
    /// # Errors
    /// The table is full.
    pub fn append(&mut self, kind: &str, name: &str, value: String) -> Result<(), TableFull> {
        let last = self.table.newest(kind);
        self.write_after(&format!("{kind}:{name}"), Some(value), last)
    }

    /// Writes with a stamp above `earlier` and above the key's own, which may both be far ahead of the clock.
    fn write_after(
        &mut self,
        key: &str,
        value: Option<String>,
        earlier: Option<Stamp>,
    ) -> Result<(), TableFull> {
        let earlier = earlier.max(self.table.latest(key).map(|(_, stamp)| stamp));
        let now = self.clock.stamp(unix_ms());
        let time = earlier.map_or(now.time, |earlier| now.time.max(earlier.time.saturating_add(1)));
        self.table.write(key, value, Stamp { time, ..now })
    }
}

impl AccessRegistry {
    /// Creates the registry of a node from the entries of its data directory, which count as stored. Of two
    /// entries with one key, the one that was written later counts.
    #[must_use]
    pub fn new(node: NodeId, stored: Vec<AccessEntry>) -> Self {
        let (mut table, clock, unix_ms) = (Table::default(), StampClock::new(node), unix_ms());
        let latest: BTreeMap<String, AccessEntry> =
            stored.into_iter().map(|it| (it.key.clone(), it)).collect();
        for entry in latest.into_values() {
            // The clock ignores a stamp that is too far ahead. The entry keeps it, and so its rank and order.
            _ = clock.observe(entry.stamp, unix_ms);
            // The file is written from a table, so its entries fit into one.
            _ = table.merge(entry);
        }
        Self {
            restored: table.last(),
            stored: AtomicU64::new(table.last()),
            table: Mutex::new(table),
            clock,
            applied: AtomicU64::new(0),
            store_error: Mutex::default(),
            progress: watch::Sender::new(()),
            wake_links: OnceLock::new(),
        }
    }

    /// Runs `edit` under the lock. Returns its result and the number of the last change.
    pub fn edit<T>(&self, edit: impl FnOnce(&mut AccessEdit<'_>) -> T) -> (T, u64) {
        let mut table = self.table.lock();
        let result = edit(&mut AccessEdit { table: &mut table, clock: &self.clock });
        let last = table.last();
        drop(table);
        self.on_progress();
        (result, last)
    }

    /// Merges a peer's entries. Returns false if one of them is refused.
    pub(super) fn merge(&self, table: &mut Table, entries: Vec<AccessEntry>) -> bool {
        let unix_ms = unix_ms();
        let mut has_taken_all = true;
        for entry in entries {
            // An entry from a wrong clock counts too: it may be a revocation, and a later write still replaces it.
            _ = self.clock.observe(entry.stamp, unix_ms);
            has_taken_all &= entry.stamp.time <= STAMP_TIME_MAX && table.merge(entry).is_ok();
        }
        has_taken_all
    }

    /// Merges the entries that came with an invitation, before the node starts.
    pub fn inherit(&self, entries: Vec<AccessEntry>) {
        // The entries are those of one table, so they fit.
        _ = self.merge(&mut self.table.lock(), entries);
    }

    /// At most `max` entries that came after the change `number`, and the number of the last of them.
    #[must_use]
    pub fn since(&self, number: u64, max: usize) -> (Vec<Arc<AccessEntry>>, u64) {
        let (table, mut through) = (self.table.lock(), number);
        let entries = table.since(number).take(max).map(|(number, entry)| {
            through = number;
            Arc::clone(entry)
        });
        (entries.collect(), through)
    }

    /// At most `max` entries and tombstones of a kind whose names follow `after`, in the order of their names.
    #[must_use]
    pub fn list(&self, kind: &str, after: &str, max: usize) -> Vec<Arc<AccessEntry>> {
        let table = self.table.lock();
        let start = format!("{kind}:{after}");
        table.after(&start).take_while(|entry| entry.kind() == kind).take(max).cloned().collect()
    }

    /// The entry of a key, unless it is a tombstone.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<AccessEntry> {
        self.table.lock().get(key).cloned()
    }

    /// The number of values of a kind.
    #[must_use]
    pub fn count(&self, kind: &str) -> usize {
        self.table.lock().count(kind)
    }

    /// The number of entries, tombstones included.
    #[must_use]
    pub fn size(&self) -> usize {
        self.table.lock().len()
    }

    /// The number of the last change.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.table.lock().last()
    }

    /// Follows changes, their application and storage, and the confirmations of peers.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<()> {
        self.progress.subscribe()
    }

    /// Records that the whole table as of this change is in force.
    pub fn on_applied(&self, number: u64) {
        self.applied.store(number, Ordering::Release);
        self.on_progress();
    }

    /// Records that the whole table as of a change is stored, or the reason why it is not.
    pub fn on_stored(&self, outcome: Result<u64, String>) {
        if let Ok(number) = outcome {
            self.stored.store(number, Ordering::Release);
        }
        *self.store_error.lock() = outcome.err();
        self.on_progress();
    }

    /// Whether a key's latest change has come since the node's start, and is in force.
    pub(super) fn is_recent(&self, key: &str) -> bool {
        self.table
            .lock()
            .latest(key)
            .is_some_and(|(number, _)| self.restored < number && number <= self.applied())
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// The last change that is stored.
    #[must_use]
    pub fn stored(&self) -> u64 {
        self.stored.load(Ordering::Acquire)
    }

    /// The last change that is both in force and stored.
    #[must_use]
    pub fn settled(&self) -> u64 {
        self.applied().min(self.stored())
    }

    /// The error of the latest attempt to store, if it failed.
    #[must_use]
    pub fn store_error(&self) -> Option<String> {
        self.store_error.lock().clone()
    }

    pub(super) fn on_progress(&self) {
        self.on_confirmed();
        if let Some(wake) = self.wake_links.get() {
            wake();
        }
    }

    pub(super) fn on_confirmed(&self) {
        self.progress.send_replace(());
    }
}

/// Shows no entry, because the values are hashes of passwords.
impl fmt::Debug for AccessRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessRegistry").finish_non_exhaustive()
    }
}
