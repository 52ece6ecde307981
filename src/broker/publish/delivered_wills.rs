//! Remembers the Wills that this node has delivered, because a second node may publish them again after a fault.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

use flockmq_cluster::WillId;
use flockmq_mqtt::message::MessageId;

use super::session_kinds::SessionKinds;

/// A generation ends with this many Wills, or at this age. The last two generations are remembered.
const GENERATION_LEN_MAX: usize = 1 << 16;
const GENERATION_AGE_MAX: Duration = Duration::from_secs(300);

/// The recently delivered Wills.
#[derive(Debug, Default)]
pub(super) struct DeliveredWills {
    current: BTreeMap<WillId, Delivered>,
    previous: BTreeMap<WillId, Delivered>,
    /// The end of the current generation; `None` while nothing is remembered.
    ends_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Delivered {
    /// A hash of the node and the incarnation that have published the Will.
    publisher: u64,
    to: SessionKinds,
}

impl DeliveredWills {
    /// Records a delivery of the Will to these recipients, and returns those of them that have not had it.
    pub(super) fn note(
        &mut self,
        now: Instant,
        will: WillId,
        message: MessageId,
        wanted: SessionKinds,
    ) -> SessionKinds {
        let publisher = publisher_of(message);
        let earlier = self.current.remove(&will).or_else(|| self.previous.remove(&will));
        // No incarnation publishes a Will twice. A new message from it is of another connection with the same epoch.
        let is_other_will =
            |earlier: &Delivered| earlier.publisher == publisher && wanted != SessionKinds::CLEAN;
        let earlier = earlier.filter(|earlier| !is_other_will(earlier));
        let served = earlier.map_or(SessionKinds::NONE, |earlier| earlier.to);
        if GENERATION_LEN_MAX <= self.current.len() {
            self.end_generation(now);
        }
        let to = SessionKinds {
            persistent: served.persistent || wanted.persistent,
            clean: served.clean || wanted.clean,
        };
        self.current.insert(will, Delivered { publisher, to });
        self.ends_at.get_or_insert(now + GENERATION_AGE_MAX);
        SessionKinds {
            persistent: wanted.persistent && !served.persistent,
            clean: wanted.clean && !served.clean,
        }
    }

    /// Whether all subscribers have had the Will from another node or incarnation than this message's.
    pub(super) fn is_repetition(&self, will: WillId, message: MessageId) -> bool {
        let earlier = self.current.get(&will).or_else(|| self.previous.get(&will));
        earlier.is_some_and(|earlier| {
            earlier.to == SessionKinds::ALL && earlier.publisher != publisher_of(message)
        })
    }

    /// Records that nobody is to get the Will, whichever node publishes it.
    pub(super) fn cancel(&mut self, now: Instant, will: WillId) {
        self.note(now, will, MessageId { node: 0, incarnation: 0, seq: 0 }, SessionKinds::ALL);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ends_at.is_none()
    }

    /// Forgets old Wills, unless they `may_be_spooled` at a peer. Call periodically.
    pub(super) fn expire(&mut self, now: Instant, may_be_spooled: bool) {
        if may_be_spooled {
            self.ends_at = self.ends_at.map(|_| now + GENERATION_AGE_MAX);
        } else if self.ends_at.is_some_and(|at| at <= now) {
            self.end_generation(now);
        }
    }

    fn end_generation(&mut self, now: Instant) {
        self.previous = std::mem::take(&mut self.current);
        self.ends_at = (!self.previous.is_empty()).then(|| now + GENERATION_AGE_MAX);
    }
}

fn publisher_of(message: MessageId) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((message.node, message.incarnation))
}

#[cfg(test)]
mod tests {
    use flockmq_cluster::{NodeId, Stamp};
    use flockmq_mqtt::session::ClientId;
    use flockmq_runtime::net::clock;

    use super::*;

    const OF_OWNER: MessageId = MessageId { node: 1, incarnation: 7, seq: 1 };
    const OF_HOLDER: MessageId = MessageId { node: 2, incarnation: 9, seq: 1 };

    fn will(number: usize) -> WillId {
        let owner = NodeId::new(1);
        let epoch = Stamp { time: number as u64, node: owner };
        WillId::new(owner, &ClientId::parse("pump", 64).unwrap(), epoch)
    }

    #[test]
    fn a_repeated_will_goes_to_those_who_have_not_had_it() {
        let check = |first: SessionKinds, second: SessionKinds, expected: SessionKinds| {
            let mut wills = DeliveredWills::default();
            assert_eq!(wills.note(clock::now(), will(0), OF_OWNER, first), first);
            assert_eq!(wills.note(clock::now(), will(0), OF_HOLDER, second), expected);
            assert_eq!(wills.note(clock::now(), will(1), OF_HOLDER, second), second, "another Will");
        };
        check(SessionKinds::ALL, SessionKinds::ALL, SessionKinds::NONE);
        check(SessionKinds::ALL, SessionKinds::PERSISTENT, SessionKinds::NONE);
        check(SessionKinds::PERSISTENT, SessionKinds::ALL, SessionKinds::CLEAN);
    }

    #[test]
    fn two_wills_from_one_incarnation_are_both_delivered() {
        let mut wills = DeliveredWills::default();
        for seq in 1..=2 {
            let message = MessageId { seq, ..OF_OWNER };
            assert_eq!(wills.note(clock::now(), will(0), message, SessionKinds::ALL), SessionKinds::ALL);
        }
    }

    #[test]
    fn two_generations_are_remembered() {
        let now = clock::now();
        let mut wills = DeliveredWills::default();
        for number in 0..3 * GENERATION_LEN_MAX {
            wills.note(now, will(number), OF_OWNER, SessionKinds::ALL);
        }
        assert_eq!(wills.current.len() + wills.previous.len(), 2 * GENERATION_LEN_MAX);
        assert!(wills.previous.contains_key(&will(GENERATION_LEN_MAX)));
        wills.expire(now + GENERATION_AGE_MAX, false);
        assert!(wills.previous.contains_key(&will(2 * GENERATION_LEN_MAX)));
        wills.expire(now + 2 * GENERATION_AGE_MAX, false);
        assert!(wills.previous.is_empty() && wills.ends_at.is_none());
    }

    #[test]
    fn a_cancelled_will_is_remembered_until_after_a_long_partition() {
        let start = clock::now();
        let mut wills = DeliveredWills::default();
        wills.cancel(start, will(0));
        for generations in 1..10 {
            wills.expire(start + generations * GENERATION_AGE_MAX, true);
        }
        let healed_at = start + 10 * GENERATION_AGE_MAX;
        wills.expire(healed_at, false);
        assert_eq!(wills.note(healed_at, will(0), OF_OWNER, SessionKinds::PERSISTENT), SessionKinds::NONE);
    }
}
