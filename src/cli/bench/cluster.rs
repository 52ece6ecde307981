//! `flockmq bench cluster`: measures how fast routes propagate to all nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::now;
use serde_json::{Value, json};

use super::agreement;
use super::clients::{Changes, Pace, churn, connect, hold, run_all, subscribe};
use super::latencies::Summary;
use crate::cli::broker_address::parse_plain;
use crate::cli::client::Client;
use crate::cli::cluster::parse_seconds;
use crate::cli::console::{Failure, Progress, say_json, say_table};
use crate::cli::serve::runtime;
use crate::cli::signal;

/// Subscriptions of one client; a node grants 10,000 by default.
const ROUTES_PER_CLIENT: u64 = 8_000;
/// Changes per second for each client; low enough that waiting for replies does not limit the rate.
const CHANGES_PER_CLIENT: u64 = 100;
const CLIENTS_MAX: u64 = 10_000;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bench cluster --nodes 127.0.0.1:1883 --http 127.0.0.1:8080,127.0.0.1:8081 --routes 100000
  flockmq bench cluster --nodes 10.0.0.5:1883,10.0.0.6:1883 --http 10.0.0.5:8080,10.0.0.6:8080 \\
      --routes 1000000 --rate 1000 --duration 30 --json

Each filter is a separate route, and half of them have a wildcard. The SUBACK latency includes replicating the \
route to every live peer, unless the nodes have cluster.suback = \"local\". The subscriptions end with the \
command.")]
pub(super) struct Arguments {
    /// MQTT addresses of the nodes that clients connect to, in turn
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required = true)]
    #[arg(value_parser = parse_plain)]
    nodes: Vec<String>,
    /// HTTP addresses of the nodes that must receive the routes
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required = true)]
    http: Vec<String>,
    /// Topic filters to subscribe to
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(..=16_777_216))]
    routes: u64,
    /// Number of clients; by default as many as needed
    #[arg(long, value_name = "C", value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX))]
    connections: Option<u64>,
    /// Topic filters in one SUBSCRIBE
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..))]
    per_packet: u16,
    /// Then churn: subscribe and unsubscribe at this rate per second, always with new filters
    #[arg(long, value_name = "CHANGES_PER_S", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: Option<u64>,
    /// Length of the churn: seconds, or a duration such as 500ms
    #[arg(long, value_name = "S", default_value = "10", value_parser = parse_seconds)]
    duration: Duration,
    /// Topic filters in one SUBSCRIBE or UNSUBSCRIBE during the churn
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    changes_per_packet: u16,
    /// Keep the subscriptions this long after printing the results, or until Ctrl-C
    #[arg(long, value_name = "S", default_value = "0", value_parser = parse_seconds)]
    hold: Duration,
    /// Timeout for each response, and for the nodes to get in sync
    #[arg(long, value_name = "S", default_value = "60", value_parser = parse_seconds)]
    timeout: Duration,
    /// Prefix of the filters and client IDs; use a different one for each concurrent benchmark
    #[arg(long, value_name = "TEXT", default_value = "bench")]
    name: String,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The result of one benchmark phase.
struct Phase {
    name: &'static str,
    /// Subscriptions and unsubscriptions that were acknowledged.
    changes: u64,
    /// Time until the last change was acknowledged.
    acknowledged: Duration,
    /// Time from the same start until all nodes had converged.
    agreed: Duration,
    subacks: Summary,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    runtime()?.block_on(async {
        let clients = tokio::select! {
            measured = measure(arguments) => measured?,
            () = signal::stop_requested() => return Err(Failure::new("stopped before the end")),
        };
        tokio::select! {
            held = keep(arguments.hold, clients) => held,
            () = signal::stop_requested() => Ok(()),
        }
    })
}

/// Prints what it measured, and returns the clients with their subscriptions.
async fn measure(arguments: &Arguments) -> Result<Vec<Client>, Failure> {
    let mut progress = Progress::new();
    let clients = arguments.connect(&mut progress).await?;
    let connections = clients.len();
    let (mut clients, phase) = arguments.subscribe(clients, &mut progress).await?;
    let mut phases = vec![phase];
    if let Some(rate) = arguments.rate {
        let (changed, phase) = arguments.churn(rate, clients, &mut progress).await?;
        clients = changed;
        phases.push(phase);
    }
    drop(progress);
    print(arguments, connections, &phases)?;
    Ok(clients)
}

async fn keep(time: Duration, clients: Vec<Client>) -> Result<(), Failure> {
    let until = now() + time;
    let jobs = clients.into_iter().map(|client| hold(client, until)).collect();
    let mut progress = Progress::new();
    for client in run_all(jobs, &mut progress, || "keeping the subscriptions".to_owned()).await? {
        // The measurement is complete, so a node that has gone by now is not a failure.
        let _ = client.disconnect().await;
    }
    Ok(())
}

impl Arguments {
    async fn connect(&self, progress: &mut Progress) -> Result<Vec<Client>, Failure> {
        let needed = self.routes.div_ceil(ROUTES_PER_CLIENT).max(self.churning_clients()).max(1);
        let connections = self.connections.unwrap_or(needed).min(CLIENTS_MAX);
        let jobs = (0..connections).zip(self.nodes.iter().cycle()).map(|(n, node)| {
            connect(node.clone(), format!("{}-{}-{n}", self.name, std::process::id()), self.timeout)
        });
        run_all(jobs.collect(), progress, || format!("connecting {connections} clients")).await
    }

    fn churning_clients(&self) -> u64 {
        self.rate.map_or(0, |rate| rate.div_ceil(CHANGES_PER_CLIENT * u64::from(self.changes_per_packet)))
    }

    async fn subscribe(
        &self,
        clients: Vec<Client>,
        progress: &mut Progress,
    ) -> Result<(Vec<Client>, Phase), Failure> {
        let changes = Arc::<Changes>::default();
        let share = self.routes.div_ceil(clients.len() as u64);
        let begun = now();
        let jobs = (0..).zip(clients).map(|(n, client)| {
            let (name, last) = (self.name.clone(), self.routes.min((n + 1) * share));
            let filters = (n * share..last).map(move |n| filter(&name, n));
            subscribe(client, filters, self.per_packet.into(), Arc::clone(&changes))
        });
        let shown = || format!("{} of {} routes", changes.count(), self.routes);
        let clients = run_all(jobs.collect(), progress, shown).await?;
        Ok((clients, self.finish("subscribe", begun, &changes, progress).await?))
    }

    async fn churn(
        &self,
        rate: u64,
        clients: Vec<Client>,
        progress: &mut Progress,
    ) -> Result<(Vec<Client>, Phase), Failure> {
        let changes = Arc::<Changes>::default();
        let begun = now();
        let per_packet = usize::from(self.changes_per_packet);
        let interval = Duration::from_secs(clients.len() as u64 * u64::from(self.changes_per_packet))
            .div_f64(rate as f64);
        let count = clients.len() as f64;
        let jobs = (0u32..).zip(clients).map(|(n, client)| {
            // Spread over the interval, or all would come at once.
            let from = begun + interval.mul_f64(f64::from(n) / count);
            let pace = Pace { from, until: begun + self.duration, interval, per_packet };
            let name = self.name.clone();
            churn(client, move |round| format!("{name}/churn/{n}/{round}/+"), pace, Arc::clone(&changes))
        });
        let shown = || format!("{} changes", changes.count());
        let clients = run_all(jobs.collect(), progress, shown).await?;
        Ok((clients, self.finish("churn", begun, &changes, progress).await?))
    }

    async fn finish(
        &self,
        name: &'static str,
        begun: Instant,
        changes: &Changes,
        progress: &mut Progress,
    ) -> Result<Phase, Failure> {
        let acknowledged = now() - begun;
        let agreed_at = agreement::reached(&self.http, self.routes, self.timeout, progress).await?;
        let (agreed, subacks) = (agreed_at - begun, changes.latencies.summary());
        Ok(Phase { name, changes: changes.count(), acknowledged, agreed, subacks })
    }
}

/// The filter with this number: every other one with a wildcard, all different.
fn filter(name: &str, n: u64) -> String {
    let last = if n.is_multiple_of(2) { "state" } else { "+" };
    format!("{name}/{}/{n}/{last}", n % 1_000)
}

impl Phase {
    fn per_second(&self) -> f64 {
        self.changes as f64 / self.acknowledged.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    fn json(&self) -> Value {
        json!({
            "name": self.name,
            "changes": self.changes,
            "acknowledged_seconds": self.acknowledged.as_secs_f64(),
            "per_second": self.per_second(),
            "agreed_seconds": self.agreed.as_secs_f64(),
            "suback": self.subacks.json(),
        })
    }
}

fn print(arguments: &Arguments, connections: usize, phases: &[Phase]) -> Result<(), Failure> {
    if arguments.json {
        let phases: Vec<Value> = phases.iter().map(Phase::json).collect();
        return say_json(
            &json!({ "routes": arguments.routes, "connections": connections, "phases": phases }),
        );
    }
    let header =
        ["phase", "changes", "acknowledged", "per second", "SUBACK p50", "p99", "max", "all in sync"];
    let rows = phases.iter().map(|phase| {
        let Summary { p50_ms, p99_ms, max_ms, .. } = phase.subacks;
        vec![
            phase.name.to_owned(),
            phase.changes.to_string(),
            format!("{:.3} s", phase.acknowledged.as_secs_f64()),
            format!("{:.0}", phase.per_second()),
            format!("{p50_ms:.2} ms"),
            format!("{p99_ms:.2} ms"),
            format!("{max_ms:.2} ms"),
            format!("{:.3} s", phase.agreed.as_secs_f64()),
        ]
    });
    say_table(&header, rows)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use flockmq_mqtt::topic::TopicFilter;

    use super::*;

    #[test]
    fn every_number_has_a_filter_of_its_own() {
        let filters: BTreeSet<String> = (0..10_000).map(|n| filter("bench", n)).collect();
        assert_eq!(filters.len(), 10_000);
        let parsed: Vec<TopicFilter> =
            filters.iter().map(|filter| TopicFilter::parse(filter).unwrap()).collect();
        assert_eq!(parsed.iter().filter(|filter| filter.has_wildcards()).count(), 5_000);
    }
}
