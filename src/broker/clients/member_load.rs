//! What is known of a client without its lock: where a message would go, and how much it has to get through.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;

use super::roster::{MemberName, Roster, Rosters};
use crate::codec::Qos;
use crate::session::Room;

/// True when it was noted; whoever acts on it asks the client itself again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::broker) struct MemberLoad {
    /// Where a QoS 0 message would go.
    pub(in crate::broker) unacknowledged: Room,
    /// Where a QoS 1 or 2 message would go.
    pub(in crate::broker) acknowledged: Room,
    pub(in crate::broker) is_connected: bool,
    /// QoS 1 and 2 messages that wait or are unacknowledged.
    pub(in crate::broker) load: u32,
}

/// Where a client notes its standing. One at a time does, while others read it.
#[derive(Default)]
pub(in crate::broker) struct LoadCell {
    word: AtomicU64,
    /// The rosters that want to know of it. Few clients are in any, so this has a pointer's size.
    rosters: ArcSwapOption<Mutex<Rosters>>,
}

/// The bits of [`LoadCell`] that rosters have: all but the load, which changes with each message.
const ROSTER_BITS: u64 = 0xff;

/// The bit that says that somebody asks.
const WATCHED: u64 = 1 << 5;

impl MemberLoad {
    pub(in crate::broker) fn room(self, qos: Qos) -> Room {
        match qos {
            Qos::AtMostOnce => self.unacknowledged,
            Qos::AtLeastOnce | Qos::ExactlyOnce => self.acknowledged,
        }
    }
}

impl LoadCell {
    /// Whether anybody asks for what is noted here. Few clients are chosen by it, and to find it out for each message costs others
    /// something.
    pub(super) fn is_watched(&self) -> bool {
        self.word.load(Ordering::Relaxed) & WATCHED != 0
    }

    /// From now on somebody does. Like [`LoadCell::set`], one call at a time.
    pub(super) fn watch(&self) {
        self.word.fetch_or(WATCHED, Ordering::Relaxed);
    }

    pub(in crate::broker) fn set(&self, member_load: MemberLoad) {
        let before = self.word.load(Ordering::Relaxed);
        let bits = u64::from(member_load.load) << 8
            | before & WATCHED
            | u64::from(member_load.is_connected) << 4
            | (member_load.acknowledged as u64) << 2
            | member_load.unacknowledged as u64;
        self.word.store(bits, Ordering::Relaxed);
        if (before ^ bits) & ROSTER_BITS != 0 {
            // Either this sees the first roster that is just being entered, or that one sees what was noted here.
            fence(Ordering::SeqCst);
            if let Some(rosters) = &*self.rosters.load() {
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

    /// Keeps a roster up from now on. `granted` is the QoS of the subscription; a second call changes it. One call at a time
    /// enters or leaves.
    pub(in crate::broker) fn enter(&self, roster: &Arc<Roster>, granted: Qos) {
        roster.add(self.name(), granted);
        let rosters = self.rosters.load_full().unwrap_or_default();
        {
            let mut rosters = rosters.lock();
            if !rosters.iter().any(|known| Arc::ptr_eq(known, roster)) {
                rosters.push(Arc::clone(roster));
            }
        }
        self.rosters.store(Some(rosters));
        fence(Ordering::SeqCst);
        // Whatever has changed before the roster was there is read now.
        self.tell(roster);
    }

    /// Ends that.
    pub(in crate::broker) fn leave(&self, roster: &Arc<Roster>) {
        if let Some(rosters) = self.rosters.load_full() {
            let mut rosters = rosters.lock();
            rosters.retain(|known| !Arc::ptr_eq(known, roster));
            if rosters.is_empty() {
                self.rosters.store(None);
            }
        }
        roster.remove(self.name());
    }

    pub(in crate::broker) fn get(&self) -> MemberLoad {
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
    fn a_standing_is_read_as_it_was_noted() {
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
