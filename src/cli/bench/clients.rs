//! Runs many clients concurrently, each in its own task.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::{Connect, ProtocolVersion, SubscribeFilter, SubscribeOptions};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::tasks::Tasks;
use tokio::sync::mpsc;

use super::latencies::Latencies;
use crate::cli::client::{Client, ClientError, Session};
use crate::cli::console::{Failure, Progress};

/// The longest Keep Alive, for idle clients. Some brokers refuse 0.
pub(super) const KEEP_ALIVE_S: u16 = u16::MAX;
/// Interval between progress updates.
const SHOWN_INTERVAL: Duration = Duration::from_millis(100);

/// Subscriptions and unsubscriptions of many clients that were acknowledged.
#[derive(Debug, Default)]
pub(super) struct Changes {
    done: AtomicU64,
    /// SUBACK latencies.
    pub(super) latencies: Latencies,
}

impl Changes {
    pub(super) fn count(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    fn add(&self, filters: usize) {
        self.done.fetch_add(filters as u64, Ordering::Relaxed);
    }
}

/// Runs the jobs concurrently while showing progress, and returns their results in any order. The first
/// failure cancels the rest.
pub(super) async fn run_all<T: Send + 'static>(
    jobs: Vec<impl Future<Output = Result<T, ClientError>> + Send + 'static>,
    progress: &mut Progress,
    shown: impl Fn() -> String,
) -> Result<Vec<T>, Failure> {
    let tasks = Tasks::new();
    // Cancel the jobs even if this future is dropped, so that they cannot interfere with cleanup.
    let _ended = tasks.stopping().clone().drop_guard();
    let count = jobs.len();
    let (sender, mut results) = mpsc::channel(count.max(1));
    for job in jobs {
        let (sender, stopping) = (sender.clone(), tasks.stopping().clone());
        tasks.spawn("bench-client", async move {
            let job = async { sender.send(job.await).await };
            stopping.run_until_cancelled(job).await;
        });
    }
    drop(sender);
    let mut finished = Vec::with_capacity(count);
    while finished.len() < count {
        match tokio::time::timeout(SHOWN_INTERVAL, results.recv()).await {
            Ok(Some(result)) => finished.push(result.map_err(|error| Failure::new(error.to_string()))?),
            Ok(None) => return Err(Failure::new("a client ended too early")),
            Err(_) => progress.show(&shown()),
        }
    }
    Ok(finished)
}

/// Connects with a session that ends with the connection.
pub(super) async fn connect(
    address: String,
    client_id: String,
    patience: Duration,
) -> Result<Client, ClientError> {
    let mut connect = Connect::new(ProtocolVersion::V5, &client_id);
    connect.clean_start = true;
    connect.keep_alive = KEEP_ALIVE_S;
    Client::connect(&Session { address: &address, connect, patience }).await
}

/// Subscribes to all filters, `per_packet` at a time, waiting for each SUBACK before the next packet.
pub(super) async fn subscribe(
    mut client: Client,
    filters: impl Iterator<Item = String> + Send,
    per_packet: usize,
    changes: Arc<Changes>,
) -> Result<Client, ClientError> {
    let mut filters = filters.peekable();
    while filters.peek().is_some() {
        let batch: Vec<String> = filters.by_ref().take(per_packet).collect();
        let begun = now();
        subscribe_batch(&mut client, &batch).await?;
        changes.latencies.add(now() - begun);
        changes.add(batch.len());
    }
    Ok(client)
}

/// The schedule of one client's subscription churn.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// The start time, and the time after which no new round starts.
    pub(super) from: Instant,
    pub(super) until: Instant,
    /// Interval between packets. After slow replies the client catches up.
    pub(super) interval: Duration,
    pub(super) per_packet: usize,
}

/// Alternately subscribes to and unsubscribes from `filter(0)`, `filter(1)` and so on. Leaves no subscription
/// behind.
pub(super) async fn churn(
    mut client: Client,
    filter: impl Fn(u64) -> String + Send,
    pace: Pace,
    changes: Arc<Changes>,
) -> Result<Client, ClientError> {
    let mut due = pace.from;
    let mut next = 0;
    while due < pace.until && now() < pace.until {
        let batch: Vec<String> = (next..).take(pace.per_packet).map(&filter).collect();
        next += batch.len() as u64;
        tokio::time::sleep_until(due.into()).await;
        let begun = now();
        subscribe_batch(&mut client, &batch).await?;
        changes.latencies.add(now() - begun);
        changes.add(batch.len());
        due += pace.interval;

        tokio::time::sleep_until(due.into()).await;
        let batch: Vec<&str> = batch.iter().map(String::as_str).collect();
        client.unsubscribe(&batch).await?;
        changes.add(batch.len());
        due += pace.interval;
    }
    Ok(client)
}

/// Keeps the connection open until `until`.
pub(super) async fn hold(mut client: Client, until: Instant) -> Result<Client, ClientError> {
    while let Ok(message) = tokio::time::timeout_at(until.into(), client.next_message()).await {
        message?;
    }
    Ok(client)
}

/// Subscribes to these filters with one packet.
pub(super) async fn subscribe_batch(client: &mut Client, batch: &[String]) -> Result<(), ClientError> {
    let options = SubscribeOptions::default();
    let filters: Vec<SubscribeFilter<'_>> =
        batch.iter().map(|filter| SubscribeFilter { filter, options }).collect();
    client.subscribe(&filters).await
}
