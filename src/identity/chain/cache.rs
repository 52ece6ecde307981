//! The answers of one source, bounded in bytes. Equal requests that overlap share one answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_auth::UserName;
use flockmq_auth::external::SourceFailure;
use flockmq_runtime::net::clock;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::OnceCell;

use crate::settings::CommonSettings;

/// Longest time for which a refusal is used, so that a new user or right soon works.
pub(super) const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);
/// Memory for answers, and apart from it for refusals, so that guessed passwords evict no login.
const ANSWER_BYTES_MAX: usize = 64 << 20;
const REFUSAL_BYTES_MAX: usize = 4 << 20;
/// The memory of an entry without the contents of its value.
const ENTRY_BYTES: usize = 512;

/// A digest under a key that only this process has.
pub(super) type Digest = [u8; 32];

/// The identity of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CacheKey {
    /// The digest of the name that is asked about. It comes first, so the entries of a name are neighbours.
    pub(super) name: Digest,
    /// The digest of everything else that the answer depends on.
    pub(super) rest: Digest,
}

/// An answer that can be kept.
pub(super) trait Cacheable: Clone {
    /// The estimated memory of its contents.
    fn bytes(&self) -> usize;
    /// The user that it is about, as the source spells it.
    fn user(&self) -> Option<&UserName>;
    fn is_refusal(&self) -> bool {
        false
    }
    fn ends_at(&self) -> Option<Instant> {
        None
    }
}

/// An answer with the time at which its request began.
#[derive(Clone)]
pub(super) struct Fetched<T> {
    pub(super) value: T,
    pub(super) at: Instant,
}

/// The occasion of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// A client waits for its CONNACK. A stale answer is better than none.
    Connect,
    /// A grant is renewed, so an answer that is itself due for renewal is of no use.
    Renewal,
}

/// The earliest age at which an answer is renewed.
pub(super) fn renewal_age_min(cache: Duration) -> Duration {
    cache * 9 / 10
}

type Flight<T> = Arc<OnceCell<Result<Fetched<T>, SourceFailure>>>;

pub(super) struct Cache<T> {
    time: Duration,
    stale: Duration,
    hits: Counter,
    state: Mutex<State<T>>,
}

struct State<T> {
    answers: Shelf<T>,
    refusals: Shelf<T>,
    /// The requests in flight, each with the number of its waiters. Only these may store their answers.
    flights: BTreeMap<CacheKey, (Flight<T>, usize)>,
}

impl<T: Cacheable> Cache<T> {
    pub(super) fn new(settings: &CommonSettings, hits: Counter) -> Self {
        let (time, stale) = (settings.cache, settings.stale);
        let state = State {
            answers: Shelf::new(time + stale, ANSWER_BYTES_MAX),
            refusals: Shelf::new(time.min(REFUSAL_TIME_MAX), REFUSAL_BYTES_MAX),
            flights: BTreeMap::new(),
        };
        Self { time, stale, hits, state: Mutex::new(state) }
    }

    /// Returns the kept answer, or else that of `request` or of an equal one in flight.
    pub(super) async fn get(
        &self,
        key: CacheKey,
        occasion: Occasion,
        request: impl Future<Output = Result<T, SourceFailure>>,
    ) -> Result<Fetched<T>, SourceFailure> {
        let now = clock::now();
        if (self.time + self.stale).is_zero() {
            return Ok(Fetched { value: request.await?, at: now });
        }
        let age_max = if occasion == Occasion::Connect { self.time } else { renewal_age_min(self.time) };
        let waiter = {
            let mut state = self.state.lock();
            if let Some(kept) =
                state.answers.get(now, &key, age_max).or_else(|| state.refusals.get(now, &key, age_max))
            {
                self.hits.inc();
                return Ok(kept);
            }
            let (flight, waiters) = state.flights.entry(key).or_default();
            *waiters += 1;
            Waiter { state: &self.state, key, flight: Arc::clone(flight) }
        };
        let outcome = waiter.flight.get_or_init(|| async {
            let at = clock::now();
            let outcome = request.await.map(|value| Fetched { value, at });
            waiter.finish(outcome.as_ref().ok());
            outcome
        });
        match outcome.await.clone() {
            Err(failure) if occasion == Occasion::Connect => {
                let stale = self.state.lock().answers.get(clock::now(), &key, Duration::MAX);
                stale.inspect(|_| _ = self.hits.inc()).ok_or(failure)
            }
            outcome => outcome,
        }
    }

    /// Forgets all answers, or those about a user with the digest of its name. No request in flight will be kept.
    pub(super) fn forget(&self, user: Option<(&str, Digest)>) {
        let is_affected = |key: &CacheKey, value: &T| {
            user.is_none_or(|(user, name)| {
                key.name == name || value.user().is_some_and(|it| it.as_str() == user)
            })
        };
        let mut state = self.state.lock();
        state.flights.clear();
        state.refusals.remove_if(|_, _| true);
        state.answers.remove_if(is_affected);
    }

    /// Forgets the answers about one name, without a look at the others.
    pub(super) fn forget_name(&self, name: Digest) {
        let answers = &mut self.state.lock().answers;
        let range = CacheKey { name, rest: [0; 32] }..=CacheKey { name, rest: [u8::MAX; 32] };
        let keys: Vec<CacheKey> = answers.entries.range(range).map(|(key, _)| *key).collect();
        keys.iter().for_each(|key| answers.remove(key));
    }

    /// The number of kept answers, without refusals.
    pub(super) fn count(&self) -> usize {
        let answers = &mut self.state.lock().answers;
        answers.evict(clock::now());
        answers.entries.len()
    }
}

/// One caller's share in a request. If the caller that runs the request leaves, another one runs its own.
struct Waiter<'a, T> {
    state: &'a Mutex<State<T>>,
    key: CacheKey,
    flight: Flight<T>,
}

impl<T: Cacheable> Waiter<'_, T> {
    fn finish(&self, answer: Option<&Fetched<T>>) {
        let mut state = self.state.lock();
        if !state.flights.get(&self.key).is_some_and(|(flight, _)| Arc::ptr_eq(flight, &self.flight)) {
            return;
        }
        state.flights.remove(&self.key);
        let Some(answer) = answer else { return };
        state.answers.remove(&self.key);
        state.refusals.remove(&self.key);
        let shelf = if answer.value.is_refusal() { &mut state.refusals } else { &mut state.answers };
        shelf.add(self.key, answer.clone());
    }
}

impl<T> Drop for Waiter<'_, T> {
    fn drop(&mut self) {
        let flights = &mut self.state.lock().flights;
        if let Some((_, waiters)) = flights.get_mut(&self.key).filter(|(it, _)| Arc::ptr_eq(it, &self.flight))
        {
            *waiters -= 1;
            if *waiters == 0 {
                flights.remove(&self.key);
            }
        }
    }
}

/// Entries of one lifetime. The oldest ones make room.
struct Shelf<T> {
    lifetime: Duration,
    bytes_max: usize,
    bytes: usize,
    entries: BTreeMap<CacheKey, Fetched<T>>,
    /// The size of each entry, oldest first.
    by_age: BTreeMap<(Instant, CacheKey), usize>,
}

impl<T: Cacheable> Shelf<T> {
    fn new(lifetime: Duration, bytes_max: usize) -> Self {
        Self { lifetime, bytes_max, bytes: 0, entries: BTreeMap::new(), by_age: BTreeMap::new() }
    }

    fn get(&self, now: Instant, key: &CacheKey, age_max: Duration) -> Option<Fetched<T>> {
        let entry = self.entries.get(key)?;
        let has_ended = entry.value.ends_at().is_some_and(|end| end <= now);
        (now < entry.at + age_max.min(self.lifetime) && !has_ended).then(|| entry.clone())
    }

    /// Adds an entry under a key that has none.
    fn add(&mut self, key: CacheKey, entry: Fetched<T>) {
        let (at, bytes) = (entry.at, ENTRY_BYTES + entry.value.bytes());
        self.bytes += bytes;
        self.by_age.insert((at, key), bytes);
        self.entries.insert(key, entry);
        self.evict(at);
    }

    fn evict(&mut self, now: Instant) {
        while let Some(&(at, key)) = self.by_age.keys().next()
            && (self.bytes_max < self.bytes || at + self.lifetime <= now)
        {
            self.remove(&key);
        }
    }

    fn remove(&mut self, key: &CacheKey) {
        if let Some(entry) = self.entries.remove(key) {
            self.bytes -= self.by_age.remove(&(entry.at, *key)).unwrap_or_default();
        }
    }

    fn remove_if(&mut self, is_affected: impl Fn(&CacheKey, &T) -> bool) {
        let affected = self.entries.iter().filter(|(key, entry)| is_affected(key, &entry.value));
        let keys: Vec<CacheKey> = affected.map(|(key, _)| *key).collect();
        keys.iter().for_each(|key| self.remove(key));
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    /// An answer of so many bytes. Zero is a refusal.
    impl Cacheable for usize {
        fn bytes(&self) -> usize {
            *self
        }

        fn user(&self) -> Option<&UserName> {
            None
        }

        fn is_refusal(&self) -> bool {
            *self == 0
        }
    }

    fn cache() -> Cache<usize> {
        let settings = CommonSettings { cache: Duration::from_secs(3_600), ..CommonSettings::new("http") };
        Cache::new(&settings, Counter::default())
    }

    fn key(number: u16) -> CacheKey {
        let [high, low] = number.to_be_bytes();
        CacheKey { name: [high; 32], rest: [low; 32] }
    }

    fn get(cache: &Cache<usize>, number: u16, answer: usize) -> usize {
        cache.get(key(number), Occasion::Connect, ready(Ok(answer))).now_or_never().unwrap().unwrap().value
    }

    #[test]
    fn the_oldest_answers_make_room_and_refusals_evict_none() {
        let (cache, large) = (cache(), ANSWER_BYTES_MAX / 3);
        (0..3).for_each(|number| _ = get(&cache, number, large));
        (10..20_000).for_each(|number| _ = get(&cache, number, 0));
        assert!(cache.state.lock().refusals.entries.len() <= REFUSAL_BYTES_MAX / ENTRY_BYTES);
        assert_eq!([0, 1, 2].map(|number| get(&cache, number, 7)), [7, large, large]);
    }

    #[test]
    fn equal_requests_share_an_answer_also_when_the_first_caller_leaves() {
        let cache = cache();
        let mut first = Box::pin(cache.get(key(1), Occasion::Connect, pending()));
        let mut others =
            [5, 6].map(|answer| Box::pin(cache.get(key(1), Occasion::Connect, ready(Ok(answer)))));
        assert!(first.as_mut().now_or_never().is_none());
        assert!(others.iter_mut().all(|other| other.as_mut().now_or_never().is_none()));
        drop(first);
        assert_eq!(others.map(|other| other.now_or_never().unwrap().unwrap().value), [5, 5]);
        assert!(cache.get(key(2), Occasion::Connect, pending()).now_or_never().is_none());
        assert!(cache.state.lock().flights.is_empty());
    }

    #[test]
    fn a_request_in_flight_at_a_refresh_is_not_kept() {
        let cache = cache();
        let overtaken = async {
            cache.forget(None);
            Ok(5)
        };
        assert!(cache.get(key(1), Occasion::Connect, overtaken).now_or_never().is_some());
        assert_eq!(get(&cache, 1, 6), 6);
    }
}
