//! In-flight deliveries whose Packet Identifier has its own entry in the store.
//!
//! Nothing waits for the entry of a QoS 1 delivery, and most clients acknowledge within milliseconds. The
//! entry is therefore written only when a client takes longer; faster deliveries cost no write.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use flockmq_mqtt::hashing::HashSet;

/// Time that a QoS 1 delivery is in flight before it is persisted.
pub(super) const WRITTEN_AFTER: Duration = Duration::from_millis(50);

/// In-flight deliveries of messages that were stored before being sent, by session and queue position.
#[derive(Debug, Default)]
pub(super) struct Flights {
    stored: HashSet<(u64, u64)>,
    /// Deliveries not yet persisted.
    recent: BTreeMap<(u64, u64), u16>,
    /// Start times of those deliveries, oldest first. May include completed ones.
    begun: VecDeque<(Instant, (u64, u64))>,
}

impl Flights {
    /// Records that the delivery has, or is about to get, an entry in the store.
    pub(super) fn add_stored(&mut self, session: u64, place: u64) {
        self.stored.insert((session, place));
    }

    /// Records the start of a delivery whose write can be deferred.
    pub(super) fn begin(&mut self, now: Instant, session: u64, place: u64, packet: u16) {
        self.recent.insert((session, place), packet);
        self.begun.push_back((now, (session, place)));
    }

    /// Records the end of a delivery. Returns true if the store has an entry for it.
    pub(super) fn end(&mut self, session: u64, place: u64) -> bool {
        let flight = (session, place);
        self.recent.remove(&flight).is_none() && self.stored.remove(&flight)
    }

    /// Takes a session's oldest unpersisted delivery: its queue position and Packet Identifier.
    pub(super) fn take_recent(&mut self, session: u64) -> Option<(u64, u16)> {
        let (flight, _) = self.recent.range((session, 0)..=(session, u64::MAX)).next()?;
        let flight = *flight;
        Some((flight.1, self.recent.remove(&flight)?))
    }

    /// Time until the next delivery must be persisted; `None` if none is pending.
    pub(super) fn pause(&mut self, now: Instant) -> Option<Duration> {
        while self.begun.pop_front_if(|(_, flight)| !self.recent.contains_key(flight)).is_some() {}
        let (begun, _) = self.begun.front()?;
        Some((*begun + WRITTEN_AFTER).saturating_duration_since(now))
    }

    /// The session of the next delivery that is due to be persisted.
    pub(super) fn next_due(&mut self, now: Instant) -> Option<u64> {
        self.pause(now)?.is_zero().then(|| self.begun.front().map(|(_, (session, _))| *session)).flatten()
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    #[test]
    fn in_flight_delivery_is_persisted_only_if_acknowledged_slowly() {
        let (mut flights, start) = (Flights::default(), clock::now());
        for place in 1..=3 {
            flights.begin(start, 1, place, place as u16);
        }
        flights.begin(start + WRITTEN_AFTER / 2, 2, 1, 9);
        assert!(!flights.end(1, 1), "the store never had it");
        assert_eq!((flights.pause(start), flights.next_due(start)), (Some(WRITTEN_AFTER), None));
        let late = start + WRITTEN_AFTER;
        assert_eq!(flights.next_due(late), Some(1));
        assert_eq!([(); 3].map(|()| flights.take_recent(1)), [Some((2, 2)), Some((3, 3)), None]);
        assert_eq!((flights.pause(late), flights.next_due(late)), (Some(WRITTEN_AFTER / 2), None));
        flights.add_stored(1, 2);
        assert!(flights.end(1, 2) && !flights.end(1, 2), "it is removed once");
        assert!(!flights.end(2, 1));
        assert_eq!(flights.pause(start), None);
    }
}
