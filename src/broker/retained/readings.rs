//! Reads retained messages that are only on disk, for new subscriptions, peers and admin queries, within one
//! shared memory budget.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use flockmq_mqtt::hashing::HashMap;
use flockmq_mqtt::message::{Message, Reading, Wanted};
use flockmq_runtime::headroom::Headroom;
use flockmq_storage::Store;
use parking_lot::Mutex;

/// Minimum number of cache entries before dead ones are purged.
const KNOWN_KEPT: usize = 1_024;

/// Schedules all disk reads of retained messages.
pub(super) struct Readings {
    disk: Arc<Store>,
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Bytes being read or still held by requesters.
    taken: usize,
    waiting: VecDeque<Request>,
    /// Weak cache of the messages read earlier, by serial number.
    known: HashMap<u64, Weak<Message>>,
    known_max: usize,
}

struct Request {
    /// Dead once the requester has cancelled the read.
    reading: Weak<Reading>,
    bytes: usize,
    then: Box<dyn FnOnce() + Send>,
}

/// One result's share of the memory budget, released on drop.
struct Room {
    readings: Arc<Readings>,
    bytes: usize,
}

impl Drop for Room {
    fn drop(&mut self) {
        self.readings.state.lock().taken -= self.bytes;
        self.readings.start();
    }
}

impl Readings {
    /// `bytes_max` bounds the memory of all reads; only a single larger message may exceed it.
    pub(super) fn new(disk: Arc<Store>, bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { disk, bytes_max, state: Mutex::default() })
    }

    /// Reads these messages and runs `then` when they are ready. If all are still cached, the result is ready
    /// at once and `then` is not called.
    pub(super) fn ask(self: &Arc<Self>, wanted: Vec<Wanted>, then: Box<dyn FnOnce() + Send>) -> Arc<Reading> {
        let reading = Reading::new(wanted);
        let bytes = reading.wanted().iter().map(|(_, outline)| outline.bytes).sum();
        {
            let state = self.state.lock();
            let known = |(_, outline): &Wanted| state.known.get(&outline.serial)?.upgrade();
            let known: Option<Vec<_>> =
                reading.wanted().iter().map(|wanted| known(wanted).map(Some)).collect();
            if let Some(known) = known {
                reading.settle(known, Box::new(()));
                return reading;
            }
        }
        // This budget has its share back when a message is in a client's outbox, where a slow client keeps it for long.
        let largest = reading.wanted().iter().map(|(_, outline)| outline.bytes).max().unwrap_or(0);
        let request = Request { reading: Arc::downgrade(&reading), bytes, then };
        let readings = Arc::clone(self);
        Headroom::shared().when_message_fits(largest, request.reading.clone(), move || {
            readings.state.lock().waiting.push_back(request);
            readings.start();
        });
        reading
    }

    /// Starts the queued reads that fit in the memory budget.
    fn start(self: &Arc<Self>) {
        loop {
            let (reading, request) = {
                let mut state = self.state.lock();
                let has_room = |bytes| state.taken == 0 || state.taken + bytes <= self.bytes_max;
                let Some(first) = state.waiting.front() else { return };
                if !has_room(first.bytes) {
                    return;
                }
                let Some(request) = state.waiting.pop_front() else { return };
                let Some(reading) = request.reading.upgrade() else { continue };
                state.taken += request.bytes;
                (reading, request)
            };
            let topics = reading.wanted().iter().map(|(topic, _)| topic.clone()).collect();
            let room = Room { readings: Arc::clone(self), bytes: request.bytes };
            self.disk.read_retained(topics, move |messages| {
                // The requester may have cancelled meanwhile.
                let Some(reading) = request.reading.upgrade() else { return };
                room.readings.remember(&reading, &messages);
                reading.settle(messages, Box::new(room));
                (request.then)();
            });
        }
    }

    fn remember(&self, reading: &Reading, messages: &[Option<Arc<Message>>]) {
        let mut state = self.state.lock();
        for ((_, outline), message) in reading.wanted().iter().zip(messages) {
            if let Some(message) = message {
                state.known.insert(outline.serial, Arc::downgrade(message));
            }
        }
        if state.known_max <= state.known.len() {
            state.known.retain(|_, message| 0 < message.strong_count());
            state.known_max = 2 * state.known.len() + KNOWN_KEPT;
        }
    }
}
