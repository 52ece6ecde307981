//! `flockmq bench wildcard`: measures the cost of many wildcard subscriptions, and their effect on the cost
//! of a message.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use flockmq_runtime::tasks::Tasks;
use serde_json::json;

use super::clients::{Changes, hold, run_all, subscribe};
use super::flow::{Flow, Traffic};
use super::load::Cost;
use crate::cli::client::Client;
use crate::cli::cluster::parse_seconds;
use crate::cli::console::{Failure, Progress, say_json, say_table};

/// Subscriptions of one client; a node grants 10,000 by default.
const FILTERS_PER_CLIENT: u64 = 8_000;
const FILTERS_PER_PACKET: usize = 500;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  flockmq bench wildcard --subscriptions 1000000 --hold 20 --pid $(pidof flockmq)

The subscriptions belong to idle clients and match nothing that the pairs send each other, so the extra cost \
per message over `bench p2p` is the cost of matching them.")]
pub(super) struct Arguments {
    /// Subscriptions, each with its own wildcard filter
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=16_777_216))]
    subscriptions: u64,
    /// Wait this long before measuring memory, since brokers return freed memory to the system late
    #[arg(long, value_name = "S", default_value = "0", value_parser = parse_seconds)]
    hold: Duration,
    /// Pairs of a publisher and a subscriber, each with its own topic
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pairs: u32,
    #[command(flatten)]
    traffic: Traffic,
}

/// Hold time of the idle clients; effectively unlimited.
const HOLD_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The cost of the subscriptions.
struct Crowd {
    cost: Cost,
    rss_bytes_each: Option<u64>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { pairs, traffic, .. } = arguments;
    let flow = traffic.pairs(*pairs);
    traffic.load.run_and_clean_up(measure(arguments, &flow), traffic.end_sessions(&flow))
}

async fn measure(arguments: &Arguments, flow: &Flow) -> Result<(), Failure> {
    let Arguments { subscriptions, traffic, .. } = arguments;
    let (clients, crowd) = arguments.gather().await?;
    let (tasks, gone) = (Tasks::new(), Arc::new(AtomicU64::new(0)));
    for client in clients {
        let gone = Arc::clone(&gone);
        tasks.spawn("bench-idle", async move {
            _ = hold(client, now() + HOLD_MAX).await;
            gone.fetch_add(1, Ordering::Relaxed);
        });
    }
    let outcome = traffic.measure(flow).await?;
    if gone.load(Ordering::Relaxed) > 0 {
        return Err(Failure::new("the broker disconnected the clients that hold the subscriptions"));
    }

    let per_second = *subscriptions as f64 / crowd.cost.wall.as_secs_f64().max(f64::MIN_POSITIVE);
    if traffic.load.json {
        let mut said = outcome.json();
        said["subscriptions"] = json!({
            "count": subscriptions, "per_second": per_second, "broker_rss_bytes_each": crowd.rss_bytes_each,
            "cost": crowd.cost.json(*subscriptions),
        });
        return say_json(&said);
    }
    let header = ["subscriptions", "per second", "RSS each"].into_iter().chain(Cost::HEADER);
    let each = crowd.rss_bytes_each.map_or("-".to_owned(), |bytes| format!("{bytes} B"));
    let row = [subscriptions.to_string(), format!("{per_second:.0}"), each];
    let row = row.into_iter().chain(crowd.cost.cells(*subscriptions)).collect();
    say_table(&header.collect::<Vec<_>>(), [row])?;
    outcome.say()
}

impl Arguments {
    async fn gather(&self) -> Result<(Vec<Client>, Crowd), Failure> {
        let (load, count) = (&self.traffic.load, self.subscriptions);
        let mut progress = Progress::new();
        let before = load.meter()?;
        let rss_before = before.read()?.broker.map(|usage| usage.rss_bytes);
        let guests = (0..count.div_ceil(FILTERS_PER_CLIENT) as u32).map(|n| load.guest("wildcard", n));
        let clients = load.connect_all(guests.collect(), &mut progress).await?;
        let (begun, changes) = (load.meter()?, Arc::<Changes>::default());
        let jobs = (0..).zip(clients).map(|(n, client)| {
            let (name, first) = (load.name.clone(), n * FILTERS_PER_CLIENT);
            let filters = (first..count.min(first + FILTERS_PER_CLIENT)).map(move |n| filter(&name, n));
            subscribe(client, filters, FILTERS_PER_PACKET, Arc::clone(&changes))
        });
        let shown = || format!("{} of {count} subscriptions", changes.count());
        let clients = run_all(jobs.collect(), &mut progress, shown).await?;
        let mut cost = begun.read()?;
        tokio::time::sleep(self.hold).await;
        let rss = begun.read()?.broker.map(|usage| usage.rss_bytes);
        if let Some((usage, rss)) = cost.broker.as_mut().zip(rss) {
            usage.rss_bytes = rss;
        }
        let rss_bytes_each = rss.zip(rss_before).map(|(rss, before)| rss.saturating_sub(before) / count);
        Ok((clients, Crowd { cost, rss_bytes_each }))
    }
}

/// The filter with this number. None matches a topic of the pairs.
fn filter(name: &str, n: u64) -> String {
    let end = if n.is_multiple_of(2) { "+/state" } else { "#" };
    format!("{name}/s{n}/{end}")
}
