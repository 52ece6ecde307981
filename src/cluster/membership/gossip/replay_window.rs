//! The replay window for gossip: accepts each authenticated datagram once. Accepts a sender's newest
//! incarnation and any earlier ones already known, so a clone does not silence the original. Sans-io.

use std::collections::HashMap;
use std::time::Instant;

use super::seal::{Header, Refused};
use crate::node_id::NodeId;

/// Senders whose counters are remembered; the longest silent one is forgotten first.
const SENDERS_MAX: usize = 1_024;
/// Processes of one sender whose counters are remembered.
const PROCESSES_MAX: usize = 4;

/// The counters seen from each sender. Only authenticated datagrams are recorded.
#[derive(Default)]
pub(super) struct Replays {
    senders: HashMap<NodeId, Sender>,
}

struct Sender {
    /// By rising incarnation; the last one is the newest.
    processes: Vec<Process>,
    last_seen: Instant,
}

struct Process {
    incarnation: u64,
    boot: [u8; 16],
    window: Window,
    last_seen: Instant,
}

impl Replays {
    /// Accepts each counter once, from a sender's newest incarnation or an earlier one that is still known.
    pub(super) fn check(&mut self, now: Instant, header: &Header) -> Result<(), Refused> {
        if !self.senders.contains_key(&header.sender) {
            self.make_room();
        }
        let new = || Sender { processes: Vec::new(), last_seen: now };
        let known = self.senders.entry(header.sender).or_insert_with(new);
        let newest = known.processes.last().map(|process| process.incarnation);
        if newest.is_none_or(|newest| newest < header.incarnation) {
            known.begin(now, header);
        }
        let is_sender =
            |process: &&mut Process| (process.incarnation, process.boot) == (header.incarnation, header.boot);
        let Some(process) = known.processes.iter_mut().find(is_sender) else {
            let is_twin = newest == Some(header.incarnation);
            return Err(if is_twin { Refused::Twin } else { Refused::OldIncarnation });
        };
        if !process.window.accept(header.counter) {
            return Err(Refused::Replay);
        }
        (process.last_seen, known.last_seen) = (now, now);
        Ok(())
    }

    fn make_room(&mut self) {
        if self.senders.len() < SENDERS_MAX {
            return;
        }
        // Rare and O(senders). The Node Id breaks ties, so the result does not depend on the map's order.
        let longest_silent = self.senders.iter().min_by_key(|(id, sender)| (sender.last_seen, **id));
        if let Some((&id, _)) = longest_silent {
            self.senders.remove(&id);
        }
    }
}

impl Sender {
    /// Takes in the newest process, and forgets the longest silent one when there are too many.
    fn begin(&mut self, now: Instant, header: &Header) {
        if PROCESSES_MAX <= self.processes.len() {
            let silent = self.processes.iter().enumerate().min_by_key(|(_, process)| process.last_seen);
            if let Some((at, _)) = silent {
                self.processes.remove(at);
            }
        }
        let Header { incarnation, boot, .. } = *header;
        self.processes.push(Process { incarnation, boot, window: Window::default(), last_seen: now });
    }
}

/// Size of the replay window. Datagrams may be reordered by this many counters, minus one 64-bit word.
pub(super) const WINDOW: u64 = WORDS * 64;
const WORDS: u64 = 8;

/// Which counters of a sender were seen [RFC 6479]: a ring of bits that the highest counter moves along.
#[derive(Default)]
struct Window {
    highest: u64,
    seen: [u64; WORDS as usize],
}

impl Window {
    /// True the first time that a counter is given; false for what lies behind the window.
    fn accept(&mut self, counter: u64) -> bool {
        let word = counter / 64;
        if counter > self.highest {
            let current = self.highest / 64;
            for entered in (current + 1..=word).rev().take(WORDS as usize) {
                self.seen[(entered % WORDS) as usize] = 0;
            }
            self.highest = counter;
        } else if self.highest / 64 - word >= WORDS {
            return false;
        }
        let bits = &mut self.seen[(word % WORDS) as usize];
        let bit = 1 << (counter % 64);
        let is_new = *bits & bit == 0;
        *bits |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::time::Duration;

    use flockmq_runtime::net::clock;
    use proptest::prelude::*;

    use super::*;

    fn header(sender: u128, incarnation: u64, boot: u8, counter: u64) -> Header {
        Header { sender: NodeId::new(sender), incarnation, boot: [boot; 16], counter, index: 0, count: 1 }
    }

    /// Sender, incarnation, boot, counter.
    type Seen = (u128, u64, u8, u64);

    fn check(cases: &[(Seen, Result<(), Refused>)]) {
        let mut replays = Replays::default();
        for ((sender, incarnation, boot, counter), expected) in cases {
            let result = replays.check(clock::now(), &header(*sender, *incarnation, *boot, *counter));
            assert_eq!(result, *expected, "sender {sender} {incarnation}/{boot} counter {counter}");
        }
    }

    #[test]
    fn a_counter_passes_once_per_sender() {
        check(&[
            ((1, 5, 9, 10), Ok(())),
            ((1, 5, 9, 10), Err(Refused::Replay)),
            ((2, 5, 9, 10), Ok(())),
            ((1, 5, 9, 12), Ok(())),
            ((1, 5, 9, 11), Ok(())),
            ((1, 5, 9, 11), Err(Refused::Replay)),
            ((1, 5, 9, u64::MAX), Ok(())),
            ((1, 5, 9, u64::MAX), Err(Refused::Replay)),
            ((1, 5, 9, 13), Err(Refused::Replay)),
        ]);
    }

    #[test]
    fn an_older_incarnation_is_refused_and_a_newer_one_starts_afresh() {
        check(&[
            ((1, 5, 9, 1_000), Ok(())),
            ((1, 6, 8, 1), Ok(())),
            ((1, 4, 7, 1_001), Err(Refused::OldIncarnation)),
            ((1, 6, 8, 2), Ok(())),
        ]);
    }

    #[test]
    fn running_incarnation_keeps_its_replay_window_beside_newer_ones() {
        check(&[
            ((1, 5, 9, 1_000), Ok(())),
            ((1, 6, 8, 1), Ok(())),
            ((1, 5, 9, 1_000), Err(Refused::Replay)),
            ((1, 5, 9, 1_001), Ok(())),
            ((1, 5, 3, 1_002), Err(Refused::OldIncarnation)),
        ]);
        // A clone restarts repeatedly.
        let (mut replays, start) = (Replays::default(), clock::now());
        for n in 0..20 {
            let now = start + Duration::from_secs(n);
            assert_eq!(replays.check(now, &header(1, 5, 9, n)), Ok(()), "after {n} starts of the other one");
            assert_eq!(replays.check(now, &header(1, 6 + n, 8, 1)), Ok(()));
        }
    }

    #[test]
    fn a_second_process_with_the_same_identity_is_refused() {
        check(&[((1, 5, 9, 1), Ok(())), ((1, 5, 8, 2), Err(Refused::Twin)), ((1, 5, 9, 2), Ok(()))]);
    }

    #[test]
    fn of_too_many_senders_the_longest_silent_one_is_forgotten() {
        let (mut replays, start) = (Replays::default(), clock::now());
        for n in 0..=SENDERS_MAX as u128 {
            let now = start + Duration::from_secs(n as u64);
            replays.check(now, &header(n, 1, 0, 1)).unwrap();
        }
        assert_eq!(replays.senders.len(), SENDERS_MAX);
        assert!(!replays.senders.contains_key(&NodeId::new(0)));
        assert_eq!(replays.check(start, &header(1, 1, 0, 1)), Err(Refused::Replay));
    }

    proptest! {
        /// Against a set that forgets nothing: no counter passes twice, and none within the window is lost.
        #[test]
        fn replay_window_behaves_like_a_set(steps in prop::collection::vec((any::<bool>(), 0..700u64), 1..300)) {
            let (mut window, mut seen, mut highest) = (Window::default(), HashSet::new(), 0u64);
            for (up, distance) in steps {
                let counter = if up { highest + distance } else { highest.saturating_sub(distance) };
                let passed = window.accept(counter);
                let is_new = seen.insert(counter);
                prop_assert!(is_new || !passed, "counter {} passed twice", counter);
                let is_inside = highest.saturating_sub(counter) < WINDOW - 64;
                prop_assert!(!(is_new && is_inside) || passed, "counter {} was lost", counter);
                highest = highest.max(counter);
            }
        }
    }
}
