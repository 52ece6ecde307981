//! Bounded slots for connections that have not yet sent a handshake or request, and the policy for evicting
//! them.
//!
//! A legitimate peer sends data within a round trip, whereas silence costs an attacker nothing. When all
//! slots are taken, a new connection therefore evicts one that has been silent for at least a second or,
//! immediately, one from a source with more slots than its own. No other connection is evicted within that
//! grace period, because in a surge each would evict its predecessor and none would finish. If none can be
//! evicted, the new connection is refused. Connections that are waiting for the node are never evicted.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Time before a silent connection may be evicted for its age.
const GRACE: Duration = Duration::from_secs(1);
/// Number of oldest connections considered for eviction.
const LOOK_MAX: usize = 64;

/// The addresses of one owner: an IPv4 address, or an IPv6 /64 network as providers assign to a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Source(IpAddr);

impl Source {
    /// The source that an address belongs to.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(v6) => IpAddr::V6((v6.to_bits() >> 64 << 64).into()),
            v4 @ IpAddr::V4(_) => v4,
        })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            IpAddr::V4(address) => address.fmt(f),
            IpAddr::V6(network) => write!(f, "{network}/64"),
        }
    }
}

/// A connection that requests a slot.
#[derive(Clone, Copy, Debug)]
pub struct Newcomer {
    /// The connection's source.
    pub source: Source,
    /// Whether the source is a known one, which may evict a connection from an unknown one.
    pub is_known: bool,
    /// Admit the connection only by evicting another, even if slots are free.
    pub must_replace: bool,
}

impl Newcomer {
    /// An ordinary connection from an unknown source.
    #[must_use]
    pub fn from(address: IpAddr) -> Self {
        Self { source: Source::of(address), is_known: false, must_replace: false }
    }
}

/// A fixed number of slots. `T` is the handle used to notify an evicted connection.
#[derive(Debug)]
pub struct Places<T> {
    max: usize,
    grace: Duration,
    taken: Mutex<Taken<T>>,
}

#[derive(Debug)]
struct Taken<T> {
    next_ticket: u64,
    /// Connections that the node is waiting for, oldest first.
    awaited: BTreeMap<u64, Awaited<T>>,
    /// Number of such connections per source.
    by_source: BTreeMap<Source, usize>,
    /// Number of connections that are waiting for the node.
    waiting: usize,
}

#[derive(Debug)]
struct Awaited<T> {
    since: Instant,
    who: T,
    source: Source,
    is_known: bool,
}

/// One slot, released on drop.
#[derive(Debug)]
pub struct Place<T> {
    places: Arc<Places<T>>,
    ticket: u64,
    is_waiting: bool,
}

/// The connection was evicted and must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PutOut;

impl<T> Places<T> {
    /// Creates `max` free slots.
    #[must_use]
    pub fn new(max: usize) -> Arc<Self> {
        Self::with_grace(max, GRACE)
    }

    /// Like `new` but without a grace period, for protocols whose clients send their whole request on
    /// connecting.
    #[must_use]
    pub fn without_grace(max: usize) -> Arc<Self> {
        Self::with_grace(max, Duration::ZERO)
    }

    fn with_grace(max: usize, grace: Duration) -> Arc<Self> {
        let taken =
            Taken { next_ticket: 0, awaited: BTreeMap::new(), by_source: BTreeMap::new(), waiting: 0 };
        Arc::new(Self { max, grace, taken: Mutex::new(taken) })
    }

    /// Takes a slot, and returns it with the connection evicted for it, if any. `None` if the new connection
    /// must be refused.
    pub fn take(self: &Arc<Self>, now: Instant, newcomer: Newcomer, who: T) -> Option<(Place<T>, Option<T>)> {
        let Newcomer { source, is_known, must_replace } = newcomer;
        let mut taken = self.taken.lock();
        let is_full = self.max <= taken.awaited.len() + taken.waiting;
        let displaced =
            if is_full || must_replace { Some(taken.put_out_for(now, newcomer, self.grace)?) } else { None };
        let ticket = taken.add(Awaited { since: now, who, source, is_known });
        drop(taken);
        Some((Place { places: Arc::clone(self), ticket, is_waiting: false }, displaced))
    }
}

impl<T> Taken<T> {
    fn add(&mut self, awaited: Awaited<T>) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        *self.by_source.entry(awaited.source).or_default() += 1;
        self.awaited.insert(ticket, awaited);
        ticket
    }

    fn remove(&mut self, ticket: u64) -> Option<Awaited<T>> {
        let removed = self.awaited.remove(&ticket)?;
        if let Some(count) = self.by_source.get_mut(&removed.source) {
            *count -= 1;
            if *count == 0 {
                self.by_source.remove(&removed.source);
            }
        }
        Some(removed)
    }

    fn places_of(&self, source: Source) -> usize {
        self.by_source.get(&source).copied().unwrap_or_default()
    }

    /// Evicts the oldest eligible connection of the source with the most slots.
    fn put_out_for(&mut self, now: Instant, newcomer: Newcomer, grace: Duration) -> Option<T> {
        let own = self.places_of(newcomer.source);
        let mut best: Option<(usize, u64)> = None;
        for (ticket, awaited) in self.awaited.iter().take(LOOK_MAX) {
            let count = self.places_of(awaited.source);
            let may_leave = grace <= now.saturating_duration_since(awaited.since)
                || own + 1 < count
                || newcomer.is_known && !awaited.is_known;
            if may_leave && best.is_none_or(|(most, _)| most < count) {
                best = Some((count, *ticket));
            }
        }
        let (_, ticket) = best?;
        self.remove(ticket).map(|awaited| awaited.who)
    }
}

impl<T> Place<T> {
    /// Marks the connection as waiting for the node or admitted, which protects it from eviction. Idempotent.
    ///
    /// # Errors
    /// The connection has already been evicted.
    pub fn wait(&mut self) -> Result<(), PutOut> {
        if self.is_waiting {
            return Ok(());
        }
        let mut taken = self.places.taken.lock();
        taken.remove(self.ticket).ok_or(PutOut)?;
        taken.waiting += 1;
        self.is_waiting = true;
        Ok(())
    }

    /// Marks the connection as awaited again, so it can be evicted.
    pub fn await_again(&mut self, now: Instant, newcomer: Newcomer, who: T) {
        if !self.is_waiting {
            return;
        }
        let Newcomer { source, is_known, .. } = newcomer;
        let mut taken = self.places.taken.lock();
        taken.waiting -= 1;
        self.ticket = taken.add(Awaited { since: now, who, source, is_known });
        self.is_waiting = false;
    }
}

impl<T> Drop for Place<T> {
    fn drop(&mut self) {
        let mut taken = self.places.taken.lock();
        if self.is_waiting {
            taken.waiting -= 1;
        } else {
            taken.remove(self.ticket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Taken = Option<(Place<&'static str>, Option<&'static str>)>;

    const HERE: &str = "192.0.2.1";
    const ELSEWHERE: &str = "192.0.2.2";

    /// A set of slots, and a clock that tests advance.
    struct Acceptor {
        places: Arc<Places<&'static str>>,
        now: Instant,
    }

    impl Acceptor {
        fn new(max: usize) -> Self {
            Self { places: Places::new(max), now: crate::net::clock::now() }
        }

        fn try_enter(&self, who: &'static str) -> Taken {
            self.try_from_address(HERE, who)
        }

        fn try_from_address(&self, address: &str, who: &'static str) -> Taken {
            self.places.take(self.now, Newcomer::from(address.parse().unwrap()), who)
        }

        #[track_caller]
        fn enter(&self, who: &'static str, expected: Option<&'static str>) -> Place<&'static str> {
            let (place, displaced) = self.try_enter(who).expect("there is a place");
            assert_eq!(displaced, expected, "for {who}");
            place
        }
    }

    fn come_in(mut place: Place<&'static str>) -> Result<(), PutOut> {
        place.wait()
    }

    #[test]
    fn new_connection_evicts_the_oldest_silent_one() {
        let mut acceptor = Acceptor::new(2);
        let first = acceptor.enter("first", None);
        acceptor.now += Duration::from_millis(600);
        let second = acceptor.enter("second", None);
        assert!(acceptor.try_enter("third").is_none(), "nobody has had a second");
        acceptor.now += Duration::from_millis(400);
        let third = acceptor.enter("third", Some("first"));
        assert!(acceptor.try_enter("fourth").is_none(), "the second has had 400 ms");
        // An evicted connection is not admitted and frees no slot.
        assert_eq!(come_in(first), Err(PutOut));
        assert!(acceptor.try_enter("fourth").is_none());
        assert_eq!(come_in(second), Ok(()));
        let _fourth = acceptor.enter("fourth", None);
        drop(third);
        let _fifth = acceptor.enter("fifth", None);
    }

    #[test]
    fn connection_waiting_for_the_node_is_not_evicted() {
        let mut acceptor = Acceptor::new(2);
        let mut checked = acceptor.enter("checked", None);
        assert_eq!(checked.wait(), Ok(()));
        let mut silent = acceptor.enter("silent", None);
        acceptor.now += GRACE;
        let mut third = acceptor.enter("third", Some("silent"));
        assert_eq!(silent.wait(), Err(PutOut));
        drop(silent);
        assert_eq!(third.wait(), Ok(()));
        acceptor.now += 10 * GRACE;
        assert!(acceptor.try_enter("fourth").is_none(), "both wait for the node");
        // One of them is awaited again.
        checked.await_again(acceptor.now, Newcomer::from(HERE.parse().unwrap()), "checked");
        assert!(acceptor.try_enter("fourth").is_none(), "it has its time once more");
        acceptor.now += GRACE;
        let _fourth = acceptor.enter("fourth", Some("checked"));
        drop(checked);
        drop(third);
        let _fifth = acceptor.enter("fifth", None);
    }

    #[test]
    fn must_replace_ignores_free_slots() {
        let mut acceptor = Acceptor::new(2);
        let newcomer = Newcomer { must_replace: true, ..Newcomer::from(HERE.parse().unwrap()) };
        assert!(acceptor.places.take(acceptor.now, newcomer, "first").is_none());
        let _second = acceptor.enter("second", None);
        assert!(acceptor.places.take(acceptor.now, newcomer, "third").is_none());
        acceptor.now += GRACE;
        let third = acceptor.places.take(acceptor.now, newcomer, "third");
        assert_eq!(third.and_then(|(_, displaced)| displaced), Some("second"));
    }

    #[test]
    fn source_with_many_slots_is_evicted_for_other_sources() {
        let acceptor = Acceptor::new(4);
        let mut crowd: Vec<_> = ["a", "b", "c", "d"].map(|who| acceptor.enter(who, None)).into();
        assert!(acceptor.try_enter("e").is_none());
        let others = [("x", Some("a")), ("y", Some("b")), ("z", None)].map(|(who, leaves)| {
            let taken = acceptor.try_from_address(ELSEWHERE, who);
            assert_eq!(taken.as_ref().and_then(|(_, displaced)| *displaced), leaves, "for {who}");
            taken
        });
        assert!(others[2].is_none(), "each has a half");
        crowd.clear();
        let _there_is_room = acceptor.enter("f", None);
    }

    #[test]
    fn known_source_evicts_an_unknown_one() {
        let acceptor = Acceptor::new(1);
        let _stranger = acceptor.enter("stranger", None);
        let known = Newcomer { is_known: true, ..Newcomer::from(ELSEWHERE.parse().unwrap()) };
        let taken = acceptor.places.take(acceptor.now, known, "peer");
        assert_eq!(taken.as_ref().and_then(|(_, displaced)| *displaced), Some("stranger"));
        assert!(acceptor.places.take(acceptor.now, known, "another peer").is_none());
        assert!(acceptor.try_enter("stranger").is_none());
    }

    #[test]
    fn a_network_of_ipv6_addresses_is_one_source() {
        let source = |text: &str| Source::of(text.parse().unwrap());
        assert_eq!(source("2001:db8::1"), source("2001:db8::ffff:1"));
        assert_ne!(source("2001:db8:0:1::1"), source("2001:db8:0:2::1"));
        assert_eq!(source("::ffff:192.0.2.1"), source("192.0.2.1"));
        assert_ne!(source("192.0.2.1"), source("192.0.2.2"));
    }
}
