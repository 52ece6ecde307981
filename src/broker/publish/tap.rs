//! Shows operators the messages that are published at this node.
//!
//! A watch is no subscription: it has no route, joins no group and makes no copy in the ledger. It counts the messages
//! that match, and keeps the beginnings of a few. A watch ends by itself when it is no longer read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::topic::{FilterError, TopicFilter};
use parking_lot::Mutex;

use super::census::Census;

/// Most watches, for the watchers of all nodes together.
const WATCHES_MAX: usize = 64;
/// Most messages that a watch keeps between two reads.
const KEPT_MAX: u64 = 20;
/// Time after its last read at which a watch ends.
const LEASE: Duration = Duration::from_secs(5);

/// The watches of this node.
#[derive(Default)]
pub struct Tap {
    /// Whether there is any watch.
    is_on: AtomicBool,
    watches: ArcSwap<Vec<Arc<Watch>>>,
    /// Held while `watches` is replaced.
    changing: Mutex<()>,
    pub(crate) census: Census,
}

/// The messages that a watcher wants to see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TapQuery {
    id: u64,
    filter: TopicFilter,
    payload_bytes_max: usize,
}

struct Watch {
    query: TapQuery,
    /// Matching messages since the last read.
    matched: AtomicU64,
    kept: Mutex<Vec<Tapped>>,
    read_at: Mutex<Instant>,
}

/// The beginning of a published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tapped {
    /// The time of the publish.
    pub at: Instant,
    /// The Topic Name.
    pub topic: String,
    /// The publisher's QoS.
    pub qos: u8,
    /// The publisher's RETAIN flag.
    pub retain: bool,
    /// The publisher's Client Identifier; `None` for a message of the node or the API.
    pub publisher: Option<String>,
    /// The size of the whole payload.
    pub payload_bytes: usize,
    /// The first bytes of the payload.
    pub payload: Vec<u8>,
}

/// The node has as many watches as it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the limit of {WATCHES_MAX} live viewers on this node is reached")]
pub struct TooManyWatches;

impl TapQuery {
    /// Selects the messages that match a Topic Filter. `id` tells watchers with the same filter apart.
    ///
    /// # Errors
    /// The Topic Filter is invalid.
    pub fn new(id: u64, filter: &str, payload_bytes_max: usize) -> Result<Self, FilterError> {
        Ok(Self { id, filter: TopicFilter::parse(filter)?, payload_bytes_max })
    }
}

impl Tap {
    /// Shows a message to the watches that match it, and to the census.
    #[inline]
    pub(crate) fn on_published(&self, now: Instant, publication: &Publication<'_>) {
        if self.is_on.load(Ordering::Relaxed) {
            self.show(now, publication);
        }
        self.census.on_published(now, publication);
    }

    #[cold]
    fn show(&self, now: Instant, publication: &Publication<'_>) {
        for watch in self.watches.load().iter().filter(|it| it.query.filter.matches(publication.topic)) {
            if KEPT_MAX <= watch.matched.fetch_add(1, Ordering::Relaxed) {
                continue;
            }
            let payload = publication.payload;
            let tapped = Tapped {
                at: now,
                topic: publication.topic.as_str().to_owned(),
                qos: publication.qos as u8,
                retain: publication.retain,
                publisher: publication.publisher.map(str::to_owned),
                payload_bytes: payload.len(),
                payload: payload[..payload.len().min(watch.query.payload_bytes_max)].to_vec(),
            };
            watch.kept.lock().push(tapped);
        }
    }

    /// Returns the number of matching messages since the last read, and the first of them. The first read begins the
    /// watch.
    ///
    /// # Errors
    /// The watch is new, and there is no room for it.
    pub fn read(&self, now: Instant, query: &TapQuery) -> Result<(u64, Vec<Tapped>), TooManyWatches> {
        let _changing = self.changing.lock();
        let watches = self.watches.load_full();
        if let Some(watch) = watches.iter().find(|watch| watch.query == *query) {
            *watch.read_at.lock() = now;
            let kept = std::mem::take(&mut *watch.kept.lock());
            return Ok((watch.matched.swap(0, Ordering::Relaxed), kept));
        }
        if WATCHES_MAX <= watches.len() {
            return Err(TooManyWatches);
        }
        let watch = Watch {
            query: query.clone(),
            matched: AtomicU64::new(0),
            kept: Mutex::default(),
            read_at: Mutex::new(now),
        };
        self.replace(watches.iter().cloned().chain([Arc::new(watch)]).collect());
        Ok((0, Vec::new()))
    }

    /// Ends the watches that are no longer read.
    pub fn expire(&self, now: Instant) {
        let _changing = self.changing.lock();
        let watches = self.watches.load_full();
        let is_read = |watch: &Arc<Watch>| now < *watch.read_at.lock() + LEASE;
        if !watches.iter().all(is_read) {
            self.replace(watches.iter().filter(|watch| is_read(watch)).cloned().collect());
        }
    }

    fn replace(&self, watches: Vec<Arc<Watch>>) {
        self.is_on.store(!watches.is_empty(), Ordering::Relaxed);
        self.watches.store(Arc::new(watches));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_are_bounded_and_end_when_nobody_reads_them() {
        let (tap, start) = (Tap::default(), flockmq_runtime::net::clock::now());
        let read = |now, id| tap.read(now, &TapQuery::new(id, "#", 0).unwrap());
        (0..WATCHES_MAX as u64).for_each(|id| assert!(read(start, id).is_ok()));
        assert_eq!(read(start, u64::MAX), Err(TooManyWatches));
        read(start + LEASE / 2, 0).unwrap();
        tap.expire(start + LEASE);
        assert_eq!(tap.watches.load().len(), 1);
        tap.expire(start + 2 * LEASE);
        assert!(!tap.is_on.load(Ordering::Relaxed));
    }
}
