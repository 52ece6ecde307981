//! `flockmq bench conn`: many connections, and what they cost while they are idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use serde_json::json;

use super::clients::{self, run_all};
use super::latencies::{Latencies, Summary};
use super::load::{CONNECTING_MAX, Cost, Load};
use crate::cli::cluster::parse_seconds;
use crate::cli::console::{Failure, Progress, say_json, say_table};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bench conn --clients 10000 --rate 2000
  flockmq bench conn --clients 15000 --hold 60 --pid $(pidof flockmq)

Each connection needs a file descriptor here and one in the broker, so check `ulimit -n`.")]
pub(super) struct Arguments {
    /// Number of clients
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    clients: u32,
    /// Connections per second; by default 256 at a time, as fast as the broker accepts them
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Keep the connections idle this long, and report the broker's resource use meanwhile
    #[arg(long, value_name = "S", default_value = "0", value_parser = parse_seconds)]
    hold: Duration,
    /// Subscribe each client to its own topic
    #[arg(long)]
    subscribe: bool,
    /// Give the clients persistent sessions, which are deleted after the run
    #[arg(long)]
    persistent: bool,
    #[command(flatten)]
    load: Load,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { clients, persistent, load, .. } = arguments;
    let guests = (0..*clients).map(|number| load.guest("conn", number));
    load.run_and_clean_up(measure(arguments), load.end_sessions(*persistent, guests))
}

async fn measure(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { clients, rate, hold, subscribe, persistent, load } = arguments;
    let mut progress = Progress::new();
    let before = load.meter()?;
    let rss_before = before.read()?.broker.map(|usage| usage.rss_bytes);
    let begun = now();
    let connected = Arc::new(AtomicU64::new(0));
    let gate = Arc::new(tokio::sync::Semaphore::new(CONNECTING_MAX));
    let jobs = (0..*clients).map(|number| {
        let (load, gate, connected) = (load.clone(), Arc::clone(&gate), Arc::clone(&connected));
        let due = rate.map(|rate| begun + Duration::from_secs(number.into()) / rate);
        let topic = subscribe.then(|| format!("{}/conn/{number}", load.name));
        let guest = load.guest("conn", number).persistent_if(*persistent);
        async move {
            let (mut client, took) = match due {
                Some(due) => {
                    tokio::time::sleep_until(due.into()).await;
                    load.connect(&guest).await?
                }
                None => load.connect_through(&gate, &guest).await?,
            };
            if let Some(topic) = topic {
                clients::subscribe_batch(&mut client, &[topic]).await?;
            }
            connected.fetch_add(1, Ordering::Relaxed);
            Ok((client, took))
        }
    });
    let shown = || format!("{} of {clients} connected", connected.load(Ordering::Relaxed));
    let finished = run_all(jobs.collect(), &mut progress, shown).await?;
    let connecting = before.read()?;
    let latencies = Latencies::default();
    let mut clients_held = Vec::with_capacity(finished.len());
    for (client, took) in finished {
        latencies.add(took);
        clients_held.push(client);
    }

    let idle = load.meter()?;
    if !hold.is_zero() {
        let until = now() + *hold;
        let jobs = clients_held.drain(..).map(|client| clients::hold(client, until)).collect();
        clients_held = run_all(jobs, &mut progress, || "keeping them idle".to_owned()).await?;
    }
    let idle = idle.read()?;
    drop((progress, clients_held));
    let per_client = idle
        .broker
        .zip(rss_before)
        .map(|(usage, before)| usage.rss_bytes.saturating_sub(before) / u64::from(*clients));
    let idle_cpu = idle
        .broker
        .filter(|_| !hold.is_zero())
        .map(|usage| usage.cpu.as_secs_f64() / idle.wall.as_secs_f64());
    let summary = latencies.summary();
    let per_second = f64::from(*clients) / connecting.wall.as_secs_f64().max(f64::MIN_POSITIVE);
    if load.json {
        return say_json(&json!({
            "clients": clients, "per_second": per_second, "connack": summary.json(),
            "cost": connecting.json((*clients).into()),
            "broker_rss_bytes_per_client": per_client, "idle_broker_cpu": idle_cpu,
        }));
    }
    let Summary { p50_ms, p99_ms, max_ms, .. } = summary;
    let header = ["clients", "per second", "CONNACK p50", "p99", "max"];
    let header: Vec<&str> =
        header.into_iter().chain(Cost::HEADER).chain(["RSS each", "idle broker CPU"]).collect();
    let times = [p50_ms, p99_ms, max_ms].map(|ms| format!("{ms:.2} ms"));
    let row = [clients.to_string(), format!("{per_second:.0}")]
        .into_iter()
        .chain(times)
        .chain(connecting.cells((*clients).into()))
        .chain([
            per_client.map_or("-".to_owned(), |bytes| format!("{bytes} B")),
            idle_cpu.map_or("-".to_owned(), |share| format!("{:.2} %", share * 100.0)),
        ]);
    say_table(&header, [row.collect()])
}
