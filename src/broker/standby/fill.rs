//! Restates the delayed messages and the sessions in the log, for a standby that lacks its start.

use std::collections::BTreeSet;
use std::sync::Arc;

use flockmq_cluster::{FillStep, Filler};
use flockmq_mqtt::session::Page;
use flockmq_mqtt::session_log::{Entry, Log as _};
use flockmq_storage::Store;

use crate::clients::{Client, ReadSlot};
use crate::publish::{DelayedMessages, DueKey};

/// The cost of a session without messages, in bytes of a step.
const SESSION_BYTES: usize = 256;

/// The clients that a fill has yet to visit.
pub(super) type Unvisited = Box<dyn Iterator<Item = Arc<Client>> + Send>;

/// A fill in progress.
pub(super) struct Fill {
    store: Option<Arc<Store>>,
    /// The delayed messages and the last one restated; `None` after all.
    delayed: Option<(Arc<DelayedMessages>, Option<DueKey>)>,
    clients: Unvisited,
    current: Option<Current>,
    /// For a supply, the sessions of which the standbys lack only queued messages.
    supplied: Option<BTreeSet<u64>>,
}

/// A session whose queue is being supplied.
struct Current {
    client: Arc<Client>,
    number: u64,
    /// The last position supplied or asked of the disk.
    through: u64,
    reading: Option<ReadSlot>,
}

impl Fill {
    pub(super) fn new(store: Option<Arc<Store>>, delayed: &Arc<DelayedMessages>, clients: Unvisited) -> Self {
        Self { store, delayed: Some((Arc::clone(delayed), None)), clients, current: None, supplied: None }
    }

    /// Repeats only the queued messages of the sessions with these numbers.
    pub(super) fn of_queues(store: Option<Arc<Store>>, clients: Unvisited, sessions: BTreeSet<u64>) -> Self {
        Self { store, delayed: None, clients, current: None, supplied: Some(sessions) }
    }
}

impl Filler for Fill {
    fn step(&mut self, bytes_max: usize) -> FillStep {
        let Some(store) = &self.store else { return FillStep::Done };
        if let Some((delayed, after)) = self.delayed.take() {
            self.delayed = delayed.restate(after, bytes_max).map(|last| (delayed, Some(last)));
            return FillStep::More;
        }
        let mut bytes = 0;
        while bytes < bytes_max {
            let Some(current) = &mut self.current else {
                let Some(client) = self.clients.next() else { return FillStep::Done };
                let number = client.with_state(|state| match &self.supplied {
                    Some(sessions) => {
                        state.stored().map(|(_, number)| number).filter(|it| sessions.contains(it))
                    }
                    None => state.restate(),
                });
                self.current = number.map(|number| Current { client, number, through: 0, reading: None });
                bytes += SESSION_BYTES;
                continue;
            };
            if let Some(reading) = &current.reading {
                let Some(read) = reading.lock().take() else { return FillStep::Waiting };
                let copies = read.into_iter().filter_map(|(place, copy)| Some((place, copy.ok()?))).collect();
                store.append(Entry::Supplied(current.number, copies));
                current.reading = None;
                return FillStep::More;
            }
            match current.supply(store, bytes_max - bytes) {
                0 => self.current = None,
                more => bytes += more,
            }
        }
        FillStep::More
    }
}

impl Current {
    /// Supplies the next messages, or asks the disk for them. Returns their size; 0 after the last.
    fn supply(&mut self, store: &Store, bytes_max: usize) -> usize {
        // Under the client's lock, so that the entry has its place among the session's changes.
        self.client.with_state(|state| {
            if state.stored().is_none_or(|(_, number)| number != self.number) {
                return 0;
            }
            let Page { here, on_disk, bytes, through } = state.session.page(self.through, bytes_max);
            self.through = through;
            if !here.is_empty() {
                store.append(Entry::Supplied(self.number, here));
            }
            if !on_disk.is_empty() {
                let slot = Arc::clone(self.reading.insert(ReadSlot::default()));
                store.read(self.number, on_disk, move |copies| *slot.lock() = Some(copies));
            }
            bytes
        })
    }
}
