//! `flockmq bench pub|p2p|fanout|fanin|share`: sends numbered messages from publishers to subscribers, so
//! that losses, duplicates and reordering are counted exactly.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::Qos;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::tasks::Tasks;
use serde_json::{Value, json};

use super::clients::run_all;
use super::latencies::Summary;
use super::load::{Cost, Guest, Load};
use super::mark::{Arrivals, Mark, Seen};
use super::publisher::{Plan, Published, Topics, publish};
use super::subscriber::{Audience, Received, subscribe};
use crate::cli::cluster::parse_seconds;
use crate::cli::console::{Failure, Progress, say_json, say_table};
use crate::cli::publish::parse_qos;

const CLIENTS_MAX: u64 = 20_000;
/// Time after which a broker ends the persistent sessions of a bench that was killed.
const SESSION_EXPIRY_S: u32 = 3_600;

/// Options that shape the published traffic.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Traffic {
    #[command(flatten)]
    pub(super) load: Load,
    /// Quality of Service of messages and subscriptions
    #[arg(short, long, value_name = "0|1|2", default_value = "0", value_parser = parse_qos)]
    qos: Qos,
    /// Payload size in bytes; the first 20 identify the message
    #[arg(long, value_name = "BYTES", default_value_t = 64, value_parser = clap::value_parser!(u32).range(Mark::BYTES as i64..=16 << 20))]
    size: u32,
    /// Length of the run: seconds, or a duration such as 500ms
    #[arg(long, value_name = "S", default_value = "10", value_parser = parse_seconds)]
    duration: Duration,
    /// Messages per second across all publishers; by default as fast as the window allows
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    rate: Option<u64>,
    /// Most messages in flight per publisher: unacknowledged or not yet delivered. At QoS 2 with MQTT 3, some
    /// brokers drop messages beyond 20
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    window: u64,
    /// MQTT addresses for the subscribers, to measure forwarding between nodes; defaults to --nodes
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    subscribers_at: Vec<String>,
    /// Set by `p2p --persistent`.
    #[arg(skip)]
    is_persistent: bool,
    /// Set by `p2p --topics`.
    #[arg(skip)]
    subtopics: Option<u64>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bench pub --publishers 100 -q 1
  flockmq bench pub --rate 1000 --duration 60 --pid $(pidof flockmq)

Nobody subscribes: this measures how fast the broker accepts messages.")]
pub(super) struct PubArguments {
    /// Publishers, each with a topic of its own
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX as i64))]
    publishers: u32,
    #[command(flatten)]
    traffic: Traffic,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bench p2p --pairs 50 -q 1 --pid $(pidof flockmq)
  flockmq bench p2p --pairs 1 --rate 100                       # latency at light load
  flockmq bench p2p --pairs 50 -q 1 --persistent               # through the disk and the standbys
  flockmq bench p2p --nodes 127.0.0.1:1883 --subscribers-at 127.0.0.1:1884     # from node to node")]
pub(super) struct PairArguments {
    /// Pairs of a publisher and a subscriber, each with a topic of its own
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX as i64))]
    pairs: u32,
    /// Let each publisher use so many topics in turn, for which its subscriber has one filter with `+`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    topics: Option<u64>,
    /// Give all clients persistent sessions, which are ended after the run
    #[arg(long)]
    persistent: bool,
    #[command(flatten)]
    traffic: Traffic,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  flockmq bench fanout --subscribers 500 --pid $(pidof flockmq)")]
pub(super) struct FanOutArguments {
    /// Subscribers that all get each message of one publisher
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX as i64))]
    subscribers: u32,
    #[command(flatten)]
    traffic: Traffic,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  flockmq bench fanin --publishers 500 -q 1")]
pub(super) struct FanInArguments {
    /// Publishers whose messages all go to one subscriber with a wildcard
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX as i64))]
    publishers: u32,
    #[command(flatten)]
    traffic: Traffic,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  flockmq bench share --publishers 50 --members 50")]
pub(super) struct ShareArguments {
    /// Number of publishers
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX as i64))]
    publishers: u32,
    /// Members of one shared subscription; each message goes to one of them
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX as i64))]
    members: u32,
    #[command(flatten)]
    traffic: Traffic,
}

pub(super) fn run_pub(arguments: &PubArguments) -> Result<(), Failure> {
    run(&arguments.traffic, &Flow { publishers: arguments.publishers, filters: Vec::new(), is_shared: false })
}

pub(super) fn run_pairs(arguments: &PairArguments) -> Result<(), Failure> {
    let traffic = &Traffic {
        is_persistent: arguments.persistent,
        subtopics: arguments.topics,
        ..arguments.traffic.clone()
    };
    let wildcard = if arguments.topics.is_some() { "/+" } else { "" };
    let filters = (0..arguments.pairs).map(|pair| format!("{}{wildcard}", traffic.topic(pair))).collect();
    run(traffic, &Flow { publishers: arguments.pairs, filters, is_shared: false })
}

pub(super) fn run_fan_out(arguments: &FanOutArguments) -> Result<(), Failure> {
    let traffic = &arguments.traffic;
    let filters = vec![traffic.topic(0); arguments.subscribers as usize];
    run(traffic, &Flow { publishers: 1, filters, is_shared: false })
}

pub(super) fn run_fan_in(arguments: &FanInArguments) -> Result<(), Failure> {
    let traffic = &arguments.traffic;
    let filters = vec![format!("{}/+", traffic.root())];
    run(traffic, &Flow { publishers: arguments.publishers, filters, is_shared: false })
}

pub(super) fn run_share(arguments: &ShareArguments) -> Result<(), Failure> {
    let traffic = &arguments.traffic;
    let filters = vec![format!("$share/bench/{}/+", traffic.root()); arguments.members as usize];
    run(traffic, &Flow { publishers: arguments.publishers, filters, is_shared: true })
}

/// The publishers and subscribers of a benchmark.
pub(super) struct Flow {
    pub(super) publishers: u32,
    /// The Topic Filter of each subscriber.
    pub(super) filters: Vec<String>,
    /// Each message goes to one subscriber, and not to each that matches.
    pub(super) is_shared: bool,
}

impl Flow {
    /// Expected deliveries per message, which is the same for every topic.
    fn copies(&self) -> u64 {
        match (self.filters.len() as u64, self.is_shared) {
            (0, _) => 0,
            (_, true) => 1,
            (count, false) => count.div_ceil(u64::from(self.publishers)),
        }
    }
}

/// The result of a benchmark.
pub(super) struct Outcome {
    sent: u64,
    refused: u64,
    expected: u64,
    arrivals: Arrivals,
    strange: u64,
    /// Time until the last message had arrived and all publishers had finished.
    time: Duration,
    latencies: Summary,
    cost: Cost,
}

fn run(traffic: &Traffic, flow: &Flow) -> Result<(), Failure> {
    let bench = async {
        let outcome = traffic.measure(flow).await?;
        if traffic.load.json { say_json(&outcome.json()) } else { outcome.say() }
    };
    traffic.load.run_and_clean_up(bench, traffic.end_sessions(flow))
}

impl Traffic {
    /// The topic prefix of this run. Unique, so that leftovers of an earlier run are not counted.
    fn root(&self) -> String {
        format!("{}/{}", self.load.name, std::process::id())
    }

    pub(super) fn topic(&self, publisher: u32) -> String {
        format!("{}/{publisher}", self.root())
    }

    pub(super) async fn measure(&self, flow: &Flow) -> Result<Outcome, Failure> {
        let mut progress = Progress::new();
        let subscribers = self.subscribers(flow).map(|guest| self.with_session(guest)).collect();
        let subscribers = self.load.connect_all(subscribers, &mut progress).await?;
        let publishers = self.publishers(flow).map(|guest| self.with_session(guest)).collect();
        let publishers = self.load.connect_all(publishers, &mut progress).await?;

        let meter = self.load.meter()?;
        let begun = now();
        let (audience, published) = (Audience::new(begun, publishers.len()), Arc::<Published>::default());
        let tasks = Tasks::new();
        let (sender, mut results) = tokio::sync::mpsc::channel(subscribers.len().max(1));
        let count = subscribers.len();
        for client in subscribers {
            let job = subscribe(client, Arc::clone(&audience));
            let sender = sender.clone();
            tasks.spawn("bench-subscriber", async move {
                // The receiver may be gone.
                let _ = sender.send(job.await).await;
            });
        }
        drop(sender);
        let jobs = (0..).zip(publishers).map(|(number, client)| {
            let plan = self.plan(number, flow, begun);
            publish(client, plan, Arc::clone(&audience.arrived[number as usize]), Arc::clone(&published))
        });
        let shown = || format!("{} sent, {} arrived", published.sent(), audience.copies());
        run_all(jobs.collect(), &mut progress, shown).await?;
        let acknowledged_at = now();

        let expected = published.sent() * flow.copies();
        audience.wait_for(expected).await;
        let cost = meter.read()?;
        audience.stop.cancel();
        let mut received: Vec<Received> = Vec::with_capacity(count);
        while let Some(result) = results.recv().await {
            received.push(result.map_err(|error| Failure::new(error.to_string()))?);
        }
        let last_at = received.iter().filter_map(|it| it.last_at).max();
        let is_heard = !received.is_empty();
        let latencies = if is_heard { &audience.latencies } else { &published.latencies };
        Ok(Outcome {
            sent: published.sent(),
            refused: published.refused(),
            expected,
            strange: received.iter().map(|it| it.strange).sum(),
            arrivals: sum(received, flow.is_shared),
            time: last_at.unwrap_or(begun).max(acknowledged_at) - begun,
            latencies: latencies.summary(),
            cost,
        })
    }

    fn publishers(&self, flow: &Flow) -> impl Iterator<Item = Guest> {
        (0..flow.publishers).map(|number| self.load.guest("pub", number))
    }

    fn subscribers(&self, flow: &Flow) -> impl Iterator<Item = Guest> {
        (0..).zip(&flow.filters).map(|(number, filter)| {
            let guest = self.load.guest("sub", number);
            let at = &self.subscribers_at;
            let node = if at.is_empty() { guest.node } else { at[number as usize % at.len()].clone() };
            Guest { node, filter: Some((filter.clone(), self.qos)), ..guest }
        })
    }

    fn with_session(&self, guest: Guest) -> Guest {
        let session_expiry = self.is_persistent.then_some(SESSION_EXPIRY_S);
        Guest { clean_start: !self.is_persistent, session_expiry, ..guest }
    }

    async fn end_sessions(&self, flow: &Flow) -> Result<(), Failure> {
        if !self.is_persistent {
            return Ok(());
        }
        let guests = self.publishers(flow).chain(self.subscribers(flow));
        let guests = guests.map(|guest| Guest { filter: None, ..guest }).collect();
        self.load.visit_all(guests, &mut Progress::new()).await
    }

    fn plan(&self, number: u32, flow: &Flow, begun: Instant) -> Plan {
        let interval = self.rate.map(|rate| Duration::from_secs(flow.publishers.into()).div_f64(rate as f64));
        Plan {
            number,
            topics: match self.subtopics {
                Some(count) => Topics::Below(self.topic(number), count),
                None => Topics::One(self.topic(number)),
            },
            qos: self.qos,
            retain: false,
            size: self.size as usize,
            copies: flow.copies(),
            window: self.window,
            interval,
            messages_max: u64::MAX,
            begun,
            until: begun + self.duration,
            patience: self.load.timeout,
        }
    }
}

impl Outcome {
    /// The basis of rate and cost: messages delivered or, without subscribers, accepted.
    fn counted(&self) -> u64 {
        if self.expected == 0 { self.sent - self.refused } else { self.arrivals.came }
    }

    fn lost(&self) -> u64 {
        self.expected.saturating_sub(self.arrivals.came)
    }

    fn per_second(&self) -> f64 {
        self.counted() as f64 / self.time.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    pub(super) fn json(&self) -> Value {
        let Self { sent, refused, expected, arrivals, strange, latencies, cost, .. } = self;
        json!({
            "sent": sent, "refused": refused, "expected": expected, "arrived": arrivals.came,
            "lost": self.lost(), "doubled": arrivals.doubled, "out_of_order": arrivals.late, "strange": strange,
            "per_second": self.per_second(), "latency": latencies.json(), "cost": cost.json(self.counted()),
        })
    }

    /// Prints the result as a table.
    pub(super) fn say(&self) -> Result<(), Failure> {
        let Self { sent, refused, expected, arrivals, latencies, cost, .. } = self;
        let Summary { p50_ms, p99_ms, p999_ms, max_ms } = latencies;
        let header = ["sent", "refused", "arrived", "lost", "doubled", "out of order", "per second"];
        let times = [if *expected == 0 { "acknowledged p50" } else { "latency p50" }, "p99", "p99.9", "max"];
        let header: Vec<&str> = header.into_iter().chain(times).chain(Cost::HEADER).collect();
        let counts = [*sent, *refused, arrivals.came, self.lost(), arrivals.doubled, arrivals.late]
            .map(|it| it.to_string());
        let times = [p50_ms, p99_ms, p999_ms, max_ms].map(|ms| format!("{ms:.2} ms"));
        let row = counts.into_iter().chain([format!("{:.0}", self.per_second())]).chain(times);
        let row = row.chain(cost.cells(self.counted()));
        say_table(&header, [row.collect()])
    }
}

/// Sums the arrivals. The members of a shared subscription count as one subscriber.
fn sum(received: Vec<Received>, is_shared: bool) -> Arrivals {
    if is_shared {
        let mut all = Seen::default();
        received.into_iter().for_each(|it| all.merge(it.seen));
        return all.arrivals();
    }
    received.iter().map(|it| it.seen.arrivals()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_as_many_copies_as_subscribers_want_it() {
        let check = |publishers, subscribers, is_shared, expected| {
            let flow = Flow { publishers, filters: vec![String::new(); subscribers], is_shared };
            assert_eq!(flow.copies(), expected, "{publishers} to {subscribers}");
        };
        check(5, 0, false, 0); // pub
        check(5, 5, false, 1); // p2p
        check(1, 500, false, 500); // fanout
        check(500, 1, false, 1); // fanin
        check(50, 20, true, 1); // share
    }
}
