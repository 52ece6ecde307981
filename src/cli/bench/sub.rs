//! `flockmq bench sub`: subscribers that count the messages of an external publisher.

use std::time::Duration;

use flockmq_mqtt::codec::Qos;
use flockmq_runtime::net::clock::now;
use serde_json::json;

use super::clients::run_all;
use super::load::{Cost, Guest, Load};
use super::mark::Arrivals;
use super::subscriber::{Audience, subscribe};
use crate::cli::cluster::parse_seconds;
use crate::cli::console::{Failure, Progress, say_json, say_table};
use crate::cli::publish::parse_qos;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  flockmq bench sub --clients 100 --filter 'sensors/#' --duration 60

Numbered messages of `flockmq bench pub` on another machine are checked for duplicates and order.")]
pub(super) struct Arguments {
    /// Number of subscribers
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    clients: u32,
    /// Topic filter of every subscriber; by default all topics under --name
    #[arg(long, value_name = "FILTER")]
    filter: Option<String>,
    /// Quality of Service of the subscriptions
    #[arg(short, long, value_name = "0|1|2", default_value = "0", value_parser = parse_qos)]
    qos: Qos,
    /// Length of the run: seconds, or a duration such as 500ms
    #[arg(long, value_name = "S", default_value = "10", value_parser = parse_seconds)]
    duration: Duration,
    #[command(flatten)]
    load: Load,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    arguments.load.run(measure(arguments))
}

async fn measure(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { clients, filter, qos, duration, load } = arguments;
    let mut progress = Progress::new();
    let filter = filter.clone().unwrap_or_else(|| format!("{}/#", load.name));
    let guests = (0..*clients)
        .map(|number| Guest { filter: Some((filter.clone(), *qos)), ..load.guest("sub", number) });
    let subscribers = load.connect_all(guests.collect(), &mut progress).await?;
    let meter = load.meter()?;
    // This process has no publishers.
    let audience = Audience::new(now(), 0);
    let jobs = subscribers.into_iter().map(|client| subscribe(client, audience.clone()));
    let timer = async {
        tokio::time::sleep(*duration).await;
        audience.stop.cancel();
    };
    let taking = run_all(jobs.collect(), &mut progress, || "receiving messages".to_owned());
    let (received, ()) = tokio::join!(taking, timer);
    let received = received?;
    drop(progress);
    let cost = meter.read()?;
    let strange: u64 = received.iter().map(|it| it.strange).sum();
    let Arrivals { came, doubled, late } = received.iter().map(|it| it.seen.arrivals()).sum();
    let came = came + doubled + strange;
    let per_second = came as f64 / duration.as_secs_f64().max(f64::MIN_POSITIVE);
    if load.json {
        return say_json(&json!({
            "clients": clients, "arrived": came, "per_second": per_second, "doubled": doubled,
            "out_of_order": late, "not_numbered": strange, "cost": cost.json(came),
        }));
    }
    let header = ["clients", "arrived", "per second", "duplicated", "out of order", "not numbered"];
    let header: Vec<&str> = header.into_iter().chain(Cost::HEADER).collect();
    let counts = [u64::from(*clients), came, per_second as u64, doubled, late, strange];
    say_table(&header, [counts.map(|it| it.to_string()).into_iter().chain(cost.cells(came)).collect()])
}
