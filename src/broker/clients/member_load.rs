//! Member load: a client's room and backlog, readable without its lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::session::Room;
use once_cell::race::OnceBox;
use parking_lot::Mutex;

use super::roster::{MemberName, Roster, Rosters};

/// A snapshot of a client's room and load. May be stale, so delivery checks again under the client's lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberLoad {
    /// Room for a QoS 0 message.
    pub(crate) unacknowledged: Room,
    /// Room for a QoS 1 or 2 message.
    pub(crate) acknowledged: Room,
    pub(crate) is_connected: bool,
    /// QoS 1 and 2 messages that wait or are unacknowledged.
    pub(crate) load: u32,
}

/// The atomic cell that holds a client's load. One writer at a time, many readers.
#[derive(Default)]
pub(crate) struct LoadCell {
    word: AtomicU64,
    /// The rosters to notify of changes. Pointer-sized, since few clients are in any.
    rosters: OnceBox<Mutex<Rosters>>,
}

/// The bits of [`LoadCell`] that rosters have: all but the load, which changes with each message.
const ROSTER_BITS: u64 = 0xff;

/// The bit set once a shared subscription watches this client.
const WATCHED: u64 = 1 << 5;

impl MemberLoad {
    pub(crate) fn room(self, qos: Qos) -> Room {
        match qos {
            Qos::AtMostOnce => self.unacknowledged,
            Qos::AtLeastOnce | Qos::ExactlyOnce => self.acknowledged,
        }
    }
}

impl LoadCell {
    /// Whether a shared subscription watches this client. Most clients are unwatched and skip the per-message
    /// cost of computing their load.
    pub(super) fn is_watched(&self) -> bool {
        self.word.load(Ordering::Relaxed) & WATCHED != 0
    }

    /// Marks the client as watched. Like [`LoadCell::set`], must not be called concurrently.
    pub(super) fn watch(&self) {
        self.word.fetch_or(WATCHED, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, member_load: MemberLoad) {
        let before = self.word.load(Ordering::Relaxed);
        let bits = u64::from(member_load.load) << 8
            | before & WATCHED
            | u64::from(member_load.is_connected) << 4
            | (member_load.acknowledged as u64) << 2
            | member_load.unacknowledged as u64;
        self.word.store(bits, Ordering::Relaxed);
        if (before ^ bits) & ROSTER_BITS != 0 {
            // Either this thread sees the first roster being added, or the thread adding it sees the new
            // value.
            fence(Ordering::SeqCst);
            if let Some(rosters) = self.rosters.get() {
                rosters.lock().iter().for_each(|roster| self.tell(roster));
            }
        }
    }

    fn tell(&self, roster: &Roster) {
        roster.note(self.name(), || self.get());
    }

    /// Names the client in its rosters, for as long as it is in one.
    fn name(&self) -> MemberName {
        std::ptr::from_ref(self).addr()
    }

    /// Adds the client to a roster and keeps its entry up to date. `granted` is the subscription's QoS; a
    /// second call changes it. Calls that enter or leave must not run concurrently.
    pub(crate) fn enter(&self, roster: &Arc<Roster>, granted: Qos) {
        roster.add(self.name(), granted);
        {
            let mut rosters = self.rosters.get_or_init(Box::default).lock();
            if !rosters.iter().any(|known| Arc::ptr_eq(known, roster)) {
                rosters.push(Arc::clone(roster));
            }
        }
        fence(Ordering::SeqCst);
        // Pick up changes made before the roster was registered.
        self.tell(roster);
    }

    /// Removes the client from a roster.
    pub(crate) fn leave(&self, roster: &Arc<Roster>) {
        if let Some(rosters) = self.rosters.get() {
            rosters.lock().retain(|known| !Arc::ptr_eq(known, roster));
        }
        roster.remove(self.name());
    }

    pub(crate) fn get(&self) -> MemberLoad {
        let bits = self.word.load(Ordering::Relaxed);
        MemberLoad {
            unacknowledged: room(bits),
            acknowledged: room(bits >> 2),
            is_connected: bits >> 4 & 1 == 1,
            load: (bits >> 8) as u32,
        }
    }
}

fn room(bits: u64) -> Room {
    match bits & 3 {
        0 => Room::Full,
        1 => Room::Away,
        2 => Room::Queue,
        _ => Room::Now,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_load_round_trips_through_its_atomic() {
        let load_cell = LoadCell::default();
        assert_eq!(load_cell.get(), MemberLoad::default());
        let rooms = [Room::Full, Room::Away, Room::Queue, Room::Now];
        for (unacknowledged, acknowledged) in rooms.into_iter().flat_map(|a| rooms.map(|b| (a, b))) {
            for (is_connected, load) in [(false, 0), (true, 1), (true, u32::MAX)] {
                let member_load = MemberLoad { unacknowledged, acknowledged, is_connected, load };
                load_cell.set(member_load);
                assert_eq!(load_cell.get(), member_load);
            }
        }
    }
}
