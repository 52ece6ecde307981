//! The current addresses of all seeds. A task for each source writes them; gossip, readiness, the twin watch and the
//! founding of a Raft group read them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::visible::visible;
use flockmq_runtime::metrics::{Counter, Gauge, Metrics};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::seeds::{HostSeed, LocalNode, SeedListing, SeedSource, SeedSources};
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::{info, warn};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use utoipa::ToSchema;

use crate::counters::ClusterMetrics;

/// Pause between two polls: short while no peer is known, and longer afterwards, to find nodes that moved.
const INTERVAL_ALONE: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(5);
/// Shortest pause, for a source that keeps asking for a poll.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Timeout of a poll. The system's resolver takes 10 s to reach its third name server.
pub(crate) const POLL_TIME_MAX: Duration = Duration::from_secs(15);
/// Time for which a source may delay the node's stop.
const WITHDRAW_TIME_MAX: Duration = Duration::from_secs(1);
/// Longest error that is kept. It may quote a server.
const ERROR_CHARS_MAX: usize = 400;
/// Most addresses in one log line.
const LOGGED_MAX: usize = 16;

/// One entry of `cluster.node_address`, and its source's last response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SeedStatus {
    /// The seed as it is configured.
    pub seed: String,
    /// The addresses of the last usable response. A host that does not resolve appears with its name.
    pub addresses: Vec<String>,
    /// Milliseconds since that response; null before the first one, and 0 for an IP address.
    pub age_ms: Option<u64>,
    /// The fault of the last poll; null if it had none.
    pub error: Option<String>,
}

/// The seeds, in the configured order.
pub(crate) struct SeedList {
    seeds: Vec<Seed>,
    is_alone: AtomicBool,
    /// Wakes the task that greets the addresses.
    pub(crate) changed: Notify,
}

impl SeedList {
    /// Creates the list. Only IP addresses are known before [`SeedList::start`].
    pub(crate) fn new(seeds: &[String], metrics: &Metrics) -> Arc<Self> {
        let (counters, mut seen) = (ClusterMetrics::new(metrics), BTreeSet::new());
        let seeds = seeds.iter().filter(|seed| seen.insert(*seed)).map(|seed| Seed::new(seed, &counters));
        Arc::new(Self { seeds: seeds.collect(), is_alone: AtomicBool::new(true), changed: Notify::new() })
    }

    /// Polls the sources until `stop`. A seed without a source is a host name.
    pub(crate) fn start(
        self: &Arc<Self>,
        mut sources: SeedSources,
        node: &LocalNode,
        tasks: &Tasks,
        stop: &CancellationToken,
    ) {
        for (index, seed) in self.seeds.iter().enumerate().filter(|(_, seed)| seed.is_polled) {
            let mut source =
                sources.remove(&seed.text).unwrap_or_else(|| Box::new(HostSeed(seed.text.clone())));
            let (list, node, stop) = (Arc::clone(self), node.clone(), stop.clone());
            tasks.spawn("seed", async move {
                let seed = &list.seeds[index];
                stop.run_until_cancelled(list.follow(seed, &mut *source, &node)).await;
                if let Err(error) = within(WITHDRAW_TIME_MAX, source.withdraw()).await {
                    warn!(
                        seed = seed.text,
                        error = shown(&error),
                        "this node stays listed until its entry expires"
                    );
                }
            });
        }
    }

    async fn follow(&self, seed: &Seed, source: &mut dyn SeedSource, node: &LocalNode) {
        loop {
            if seed.record(within(POLL_TIME_MAX, source.poll(node)).await) {
                self.changed.notify_one();
            }
            sleep(INTERVAL_MIN).await;
            _ = timeout(self.interval() - INTERVAL_MIN, source.due(node)).await;
        }
    }

    pub(crate) fn set_alone(&self, is_alone: bool) {
        self.is_alone.store(is_alone, Ordering::Relaxed);
    }

    /// The pause between two polls, and between two greetings.
    pub(crate) fn interval(&self) -> Duration {
        if self.is_alone.load(Ordering::Relaxed) { INTERVAL_ALONE } else { INTERVAL }
    }

    /// Each seed with its last usable answer, which is empty before the first.
    pub(crate) fn listings(&self) -> impl Iterator<Item = (&str, Arc<SeedListing>)> {
        self.seeds.iter().map(|seed| (seed.text.as_str(), seed.listing()))
    }

    /// The addresses that come from sources, and not from the configuration itself.
    pub(crate) fn discovered(&self) -> BTreeSet<SocketAddr> {
        let polled = self.seeds.iter().filter(|seed| seed.is_polled);
        polled.flat_map(|seed| Vec::from_iter(seed.listing().addresses())).collect()
    }

    /// The addresses of all seeds.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.seeds.iter().flat_map(|seed| Vec::from_iter(seed.listing().addresses())).collect()
    }

    pub(crate) fn status(&self) -> Vec<SeedStatus> {
        self.seeds.iter().map(Seed::status).collect()
    }
}

struct Seed {
    text: String,
    /// False for an IP address.
    is_polled: bool,
    last: Mutex<LastPoll>,
    addresses: Gauge,
    errors: Counter,
}

#[derive(Clone, Default)]
struct LastPoll {
    listing: Arc<SeedListing>,
    listed_at: Option<Instant>,
    error: Option<String>,
}

impl Seed {
    fn new(text: &str, counters: &ClusterMetrics) -> Self {
        let fixed = text.parse().ok().map(|address| SeedListing::of_host(text, vec![address]));
        // These characters would end the label.
        let label = vec![("seed", text.replace(['"', '\\'], "_"))];
        let addresses = counters.seed_addresses.get_or_create_owned(&label);
        addresses.set(fixed.is_some().into());
        Self {
            text: text.to_owned(),
            is_polled: fixed.is_none(),
            last: Mutex::new(LastPoll {
                listing: Arc::new(fixed.unwrap_or_default()),
                ..LastPoll::default()
            }),
            addresses,
            errors: counters.seed_errors.get_or_create_owned(&label),
        }
    }

    fn listing(&self) -> Arc<SeedListing> {
        Arc::clone(&self.last.lock().listing)
    }

    /// Records the outcome of a poll. An error keeps the last addresses. Returns whether they have changed.
    fn record(&self, outcome: Result<SeedListing, String>) -> bool {
        let before = self.last.lock().clone();
        let after = match outcome {
            Ok(mut listing) => {
                // Name servers rotate their answers.
                listing.hosts.values_mut().for_each(|addresses| addresses.sort_cold());
                let error = listing.problem.as_deref().map(shown);
                LastPoll { listing: Arc::new(listing), listed_at: Some(now()), error }
            }
            Err(error) => LastPoll { error: Some(shown(&error)), ..before.clone() },
        };
        self.errors.inc_by(after.error.is_some().into());
        match &after.error {
            error if *error == before.error => {}
            Some(error) => warn!(
                seed = self.text,
                error,
                "the source of a seed is failing: keeping its last \
                 addresses"
            ),
            None => info!(seed = self.text, "the source of a seed has recovered"),
        }
        let has_changed = after.listing.hosts != before.listing.hosts;
        if has_changed {
            let addresses = shown_addresses(&after.listing);
            let count = addresses.len();
            self.addresses.set(count.try_into().unwrap_or(i64::MAX));
            let addresses = addresses[..count.min(LOGGED_MAX)].join(" ");
            info!(seed = self.text, count, addresses, "the addresses of a seed have changed");
        }
        *self.last.lock() = after;
        has_changed
    }

    fn status(&self) -> SeedStatus {
        let LastPoll { listing, listed_at, error } = self.last.lock().clone();
        let age_ms = |at| u64::try_from(now().saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX);
        let age_ms = if self.is_polled { listed_at.map(age_ms) } else { Some(0) };
        SeedStatus { seed: self.text.clone(), addresses: shown_addresses(&listing), age_ms, error }
    }
}

/// Gives a request to a source a time limit.
pub(crate) async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    timeout(limit, request).await.unwrap_or_else(|_| Err(format!("no response within {limit:?}")))
}

fn shown(error: &str) -> String {
    visible(error).chars().take(ERROR_CHARS_MAX).collect()
}

fn shown_addresses(listing: &SeedListing) -> Vec<String> {
    let unresolved = listing.hosts.iter().filter(|(_, found)| found.is_empty()).map(|(host, _)| host.clone());
    BTreeSet::from_iter(listing.addresses()).iter().map(SocketAddr::to_string).chain(unresolved).collect()
}
