//! The store's second reader: the entries that wait for standbys, and the record of which replicas can stand in for
//! the disk.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::Change;
use flockmq_mqtt::session_log::{Entry, Log};
use serde::{Deserialize, Serialize};

use super::engine::EngineError;
use super::store::{Open, Store};
use super::write::Write;

/// The keys of [`Coverage`] and of the cluster's record of adopted nodes.
pub(super) const COVERAGE: u8 = b'c';
pub(super) const ADOPTIONS: u8 = b'a';
/// The time for which a confirmation waits for a commit that is needed anyway.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(500);

/// The replicas that have everything that a store has acknowledged. If such a replica was adopted, the node must not
/// bring its own sessions back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The incarnation whose log is meant.
    pub life: u64,
    /// A full replica that has this batch has everything. `None` while the node acknowledges without a standby.
    pub from: Option<u64>,
}

/// The entries that the standbys have not confirmed.
#[derive(Default)]
pub(super) struct Uncopied {
    /// The entries of the open batch.
    entries: Vec<Entry>,
    /// The ticket of the first of them; also set if an empty batch is due.
    since: Option<u64>,
    /// The first ticket and the number of each closed batch.
    closed: VecDeque<(u64, u64)>,
    /// The commit that ends the coverage, and the last ticket that may be released before it.
    barrier: Option<(u64, u64)>,
    /// The last confirmed batch, until the stored coverage has it.
    unrecorded: Option<Confirmation>,
}

/// A batch that all standbys have confirmed.
struct Confirmation {
    batch: u64,
    /// The first tick after that.
    seen_at: Option<Instant>,
}

impl Uncopied {
    /// Returns true if this is the first entry of the open batch.
    pub(super) fn add(&mut self, ticket: u64, mut entry: Entry) -> bool {
        if seeded_bugs::has(Bug::StaleReplica)
            && let Entry::Changes(_, changes) = &mut entry
        {
            changes.retain(|change| !matches!(change, Change::Released { .. } | Change::Gone { .. }));
        }
        self.entries.push(entry);
        self.open_batch(ticket)
    }

    fn open_batch(&mut self, ticket: u64) -> bool {
        let is_first = self.since.is_none();
        self.since.get_or_insert(ticket);
        is_first
    }

    /// The first ticket that the standbys have not confirmed.
    fn first(&self) -> Option<u64> {
        self.closed.front().map(|(first, _)| *first).or(self.since)
    }

    /// The last ticket that need not wait for the standbys.
    pub(super) fn copied_through(&self, committed: u64) -> u64 {
        let first = self.first();
        let barrier = self.barrier.filter(|(commit, _)| committed < *commit);
        first.map_or(u64::MAX, |first| first - 1).min(barrier.map_or(u64::MAX, |(_, last)| last))
    }
}

impl Store {
    /// Declares that the log of this incarnation goes to standbys. Call before anything else is written.
    pub fn replicate(&self, life: u64) {
        self.life.get_or_init(|| life);
        self.push(Write::Coverage(Coverage { life, from: None }));
    }

    /// Declares that the standbys store their replicas. Those then need the Wills too, whose other replicas are in memory.
    #[doc(hidden)]
    pub fn log_wills(&self) {
        self.logs_wills.store(true, Ordering::Relaxed);
    }

    /// Declares that acknowledgements wait for the disks of the standbys. A failover from such a disk makes this node drop its
    /// sessions, so the coverage must exclude a disk that has lost its last writes or was restored from a copy.
    #[doc(hidden)]
    pub fn record_confirmations(&self) {
        self.records_confirmations.store(true, Ordering::Relaxed);
    }

    /// Moves the stored coverage up to the last confirmed batch.
    pub(super) fn add_confirmation(&self, open: &mut Open) {
        if let Some(Confirmation { batch, .. }) = open.uncopied.unrecorded.take()
            && open.covered_from.is_some_and(|from| from < batch)
        {
            self.set_coverage(open, Some(batch));
        }
    }

    /// Gives the last confirmation a commit of its own, if no other commit has taken it along. Call periodically.
    pub(super) fn flush_confirmation(&self, open: &mut Open, now: Instant) {
        if let Some(confirmation) = &mut open.uncopied.unrecorded
            && *confirmation.seen_at.get_or_insert(now) + CONFIRMATION_DELAY <= now
        {
            self.add_confirmation(open);
        }
    }

    /// Adds the beginning or the end of a Will to the log, if the standbys need it.
    #[doc(hidden)]
    pub fn append_will(&self, entry: impl FnOnce() -> Entry) {
        if self.logs_wills.load(Ordering::Relaxed) && self.is_logging() {
            self.append(entry());
        }
    }

    /// Whether the log goes to standbys, as far as there are any.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.life.get().is_some()
    }

    /// Whether the disk is failing or hangs, and the standbys have everything from before that.
    #[must_use]
    pub fn is_failing_but_copied(&self) -> bool {
        (self.is_failing() || self.is_stuck()) && {
            let open = self.open.lock();
            open.uncopied.first().is_none_or(|first| open.failed_at < first)
        }
    }

    /// Sets the function that is asked before unreadable entries are given up, if the standbys have everything. It returns true
    /// if the node stops so that they take over. Nothing is given up then, and the reads that need those entries never end.
    #[doc(hidden)]
    pub fn set_damage_handler(&self, handler: impl Fn(&EngineError) -> bool + Send + Sync + 'static) {
        self.on_damage.get_or_init(|| Box::new(handler));
    }

    /// Returns true if the standbys take over.
    pub(super) fn report_damage(&self, error: &EngineError) -> bool {
        let is_covered = || self.open.lock().covered_from.is_some();
        // The handler stops the node, and that stop must not read the flag before it is set.
        let mut is_abandoned = self.is_abandoned.lock();
        if !*is_abandoned {
            *is_abandoned = self.on_damage.get().is_some_and(|handler| is_covered() && handler(error));
        }
        *is_abandoned
    }

    /// Whether the damage handler has left this store to the standbys.
    #[doc(hidden)]
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        *self.is_abandoned.lock()
    }

    /// The replicas that have everything that this store has acknowledged; `None` if the log goes to no standby.
    #[doc(hidden)]
    #[must_use]
    pub fn coverage(&self) -> Option<Coverage> {
        Some(Coverage { life: *self.life.get()?, from: self.open.lock().covered_from })
    }

    pub(super) fn tell_entries(&self) {
        self.on_entries.get().inspect(|call| call());
    }

    fn set_coverage(&self, open: &mut Open, from: Option<u64>) {
        open.covered_from = from;
        if let Some(life) = self.life.get().filter(|_| self.has_disk()) {
            self.queue(open, Write::Coverage(Coverage { life: *life, from }));
        }
    }
}

impl Log for Store {
    fn set_waker(&self, waker: Box<dyn Fn() + Send + Sync>) {
        self.on_entries.get_or_init(|| waker);
    }

    fn set_logging(&self, is_on: bool) {
        self.advance(|open| {
            self.is_logging.store(is_on, Ordering::Relaxed);
            if !is_on {
                open.uncopied = Uncopied { barrier: open.uncopied.barrier, ..Uncopied::default() };
                open.ticket += 1;
            }
        });
    }

    fn is_logging(&self) -> bool {
        self.is_logging.load(Ordering::Relaxed)
    }

    fn append(&self, entry: Entry) {
        if !self.is_logging() {
            return;
        }
        let is_first = {
            let open = &mut *self.open.lock();
            self.is_logging() && open.uncopied.add(open.ticket, entry)
        };
        if is_first {
            self.tell_entries();
        }
    }

    fn take_batch(&self) -> Option<(u64, Vec<Entry>)> {
        self.open.lock().uncopied.since?;
        let _alone = self.turns.write();
        let Open { ticket, uncopied, .. } = &mut *self.open.lock();
        let (first, number) = (uncopied.since.take()?, *ticket);
        *ticket += 1;
        uncopied.closed.push_back((first, number));
        let mut entries = std::mem::take(&mut uncopied.entries);
        if seeded_bugs::has(Bug::TornEvent) && 1 < entries.len() {
            entries
                .split_off(entries.len() / 2)
                .into_iter()
                .for_each(|entry| _ = uncopied.add(*ticket, entry));
        }
        Some((number, entries))
    }

    fn on_copied(&self, through: u64) {
        self.advance(|open| {
            while let Some((_, number)) = open.uncopied.closed.pop_front_if(|(_, number)| *number <= through)
            {
                if self.records_confirmations.load(Ordering::Relaxed) {
                    open.uncopied.unrecorded = Some(Confirmation { batch: number, seen_at: None });
                }
            }
        });
    }

    fn on_uncovered(&self) {
        let open = &mut *self.open.lock();
        self.set_coverage(open, None);
        // A crash between an acknowledgement and this record would make the node drop its only copy.
        if self.is_synced() {
            let last = open.uncopied.copied_through(self.committed()).min(open.ticket - 1);
            open.uncopied.barrier = Some((open.ticket, last));
        }
    }

    fn on_covered(&self) {
        {
            let open = &mut *self.open.lock();
            self.set_coverage(open, Some(open.ticket));
            open.uncopied.open_batch(open.ticket);
        }
        self.tell_entries();
    }

    fn request_batch(&self) -> u64 {
        let ticket = {
            let open = &mut *self.open.lock();
            if self.is_logging() {
                open.uncopied.open_batch(open.ticket);
            }
            open.ticket
        };
        self.tell_entries();
        ticket
    }

    fn on_superseded(&self, through: u64) {
        self.set_coverage(&mut self.open.lock(), Some(through));
    }
}

impl Write {
    /// The entry for standbys, if they need this write.
    pub(super) fn to_entry(&self) -> Option<Entry> {
        Some(match self {
            Self::Head { session, head } => Entry::Head(*session, Box::new(head.clone())),
            Self::Changes { session, changes } => {
                Entry::Changes(*session, changes.iter().map(for_log).collect())
            }
            Self::Ended { session } => Entry::Ended(*session),
            Self::Delayed { serial, due, later } => Entry::Delayed(*serial, *due, later.clone()),
            Self::Undelayed { serial } => Entry::Undelayed(*serial),
            Self::Spooled(spooled) => Entry::Spooled(Box::new(spooled.clone())),
            Self::Unspooled { peer, place } => Entry::Unspooled(*peer, *place),
            Self::Taken { from, place } => Entry::Taken(*from, *place),
            // Every node has these by other means, or they concern only this node's disk.
            Self::Retained { .. }
            | Self::Wanted { .. }
            | Self::Unwanted { .. }
            | Self::Banned(_)
            | Self::Unbanned { .. }
            | Self::Will(_)
            | Self::Coverage(_)
            | Self::Adoptions(_) => return None,
        })
    }

    /// Like [`Write::to_entry`], without a copy of the most frequent write.
    #[inline]
    pub(super) fn into_entry(self) -> Option<Entry> {
        match self {
            Self::Changes { session, changes } => Some(Entry::Changes(session, changes)),
            write => write.to_entry(),
        }
    }
}

/// Copies a change. Only the disk needs the message of a delivery that has ended.
fn for_log(change: &Change) -> Change {
    match *change {
        Change::Gone { place, .. } => Change::Gone { place, message: None },
        _ => change.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flockmq_runtime::net::clock;

    use super::*;
    use crate::Moment;

    fn logging_store() -> Store {
        let moment = || Moment { now: clock::now(), unix_ms: clock::unix_ms() };
        let store = Store::in_memory(moment, Arc::default());
        store.replicate(7);
        store.set_logging(true);
        store
    }

    #[test]
    fn write_is_acknowledged_when_its_own_batch_is_copied() {
        let store = logging_store();
        let [first, second] = [1, 2].map(|session| {
            let ticket = store.push(Write::Ended { session });
            let (number, entries) = store.take_batch().unwrap();
            assert!(matches!(entries[..], [Entry::Ended(ended)] if ended == session));
            (ticket, number)
        });
        assert!(store.take_batch().is_none() && !store.has_written(first.0));
        store.on_copied(first.1);
        assert!(store.has_written(first.0) && !store.has_written(second.0));
        store.on_copied(second.1);
        assert!(store.has_written(second.0));
    }

    #[test]
    fn coverage_follows_the_last_confirmation_after_a_pause() {
        let store = logging_store();
        store.record_confirmations();
        store.on_covered();
        let (first, _) = store.take_batch().unwrap();
        store.push(Write::Ended { session: 1 });
        let (second, _) = store.take_batch().unwrap();
        store.on_copied(second + 5);
        let now = clock::now();
        store.on_tick(now);
        assert_eq!(store.coverage().unwrap().from, Some(first));
        store.on_tick(now + CONFIRMATION_DELAY);
        assert_eq!(store.coverage().unwrap().from, Some(second));
    }

    #[test]
    fn transactions_in_an_open_batch_have_tickets_of_their_own() {
        let store = logging_store();
        let open_batch = store.keep_batch_open();
        assert!(store.keep_batch_open().is_none() && store.turns.try_write().is_none());
        let tickets = [true, false].map(|writes| {
            let _transaction = store.turn();
            writes.then(|| store.push(Write::Ended { session: 1 }));
            store.ticket().number()
        });
        assert_eq!(tickets, [1, 0]);
        drop(open_batch);
        assert!(store.turns.try_write().is_some());
        let _transaction = store.turn();
        assert!(store.turns.try_write().is_none());
    }

    #[test]
    fn requested_batch_is_later_than_every_closed_one() {
        let store = logging_store();
        store.push(Write::Ended { session: 1 });
        let (earlier, _) = store.take_batch().unwrap();
        let requested = store.request_batch();
        let (number, entries) = store.take_batch().unwrap();
        assert!(earlier < requested && requested <= number && entries.is_empty());
    }

    #[test]
    fn nothing_waits_once_the_last_standby_is_gone() {
        let store = logging_store();
        let waiting = store.push(Write::Ended { session: 1 });
        store.set_logging(false);
        let later = store.push(Write::Ended { session: 2 });
        assert!(store.has_written(waiting) && store.has_written(later) && store.take_batch().is_none());
    }

    /// A QoS 2 message is forwarded without its ticket once this holds.
    #[test]
    fn failing_disk_counts_as_copied_only_when_the_standbys_have_the_earlier_writes() {
        let store = logging_store();
        let ticket = store.push(Write::Ended { session: 1 });
        store.on_refusal(&crate::EngineError("no space".to_owned()));
        assert!(store.is_failing() && !store.is_failing_but_copied());
        let (number, _) = store.take_batch().unwrap();
        assert!(!store.is_failing_but_copied() && !store.has_written(ticket));
        store.on_copied(number);
        assert!(store.is_failing_but_copied());
    }
}
