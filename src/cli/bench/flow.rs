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
use super::pacer::{self, Schedule};
use super::publisher::{Plan, Published, Topics, publish};
use super::subscriber::{Audience, Received, subscribe};
use crate::cli::cluster::parse_seconds;
use crate::cli::console::{Failure, Progress, complain, say_json, say_table};
use crate::cli::publish::parse_qos;

const CLIENTS_MAX: u64 = 20_000;
/// Time for starting one client's task, before a paced load begins.
const START_PER_CLIENT: Duration = Duration::from_micros(50);
/// Time after the end of a paced load in which overdue messages are still sent.
const OVERDUE_MAX: Duration = Duration::from_millis(500);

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
    /// Messages per second across all publishers, each at a random phase; by default as fast as the window allows
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    rate: Option<u64>,
    /// Maximum number of messages in flight per publisher: unacknowledged or not yet delivered. At QoS 2 with MQTT 3,
    /// some brokers drop messages beyond 20
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    window: u64,
    /// MQTT addresses for the subscribers, to measure forwarding between nodes; defaults to --nodes
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    subscribers_at: Vec<String>,
    /// Give publishers and subscribers persistent sessions, which are deleted after the run
    #[arg(long = "persistent")]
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
    /// Publishers, each with its own topic
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX as i64))]
    publishers: u32,
    #[command(flatten)]
    traffic: Traffic,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bench p2p --pairs 5000 --rate 5000 -q 1              # a fleet: one message a second each
  flockmq bench p2p --pairs 50 -q 1 --pid $(pidof flockmq)     # bursts at full speed
  flockmq bench p2p --pairs 1 --rate 100                       # latency at light load
  flockmq bench p2p --pairs 50 -q 1 --persistent               # through the disk and the standbys
  flockmq bench p2p --nodes 127.0.0.1:1883 --subscribers-at 127.0.0.1:1884     # from node to node")]
pub(super) struct PairArguments {
    /// Pairs of a publisher and a subscriber, each with its own topic
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX as i64))]
    pairs: u32,
    /// Let each publisher use this many topics in turn, for which its subscriber has one filter with `+`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    topics: Option<u64>,
    #[command(flatten)]
    traffic: Traffic,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bench fanout --publishers 5 --subscribers 1000 --rate 25 -q 1
  flockmq bench fanout --subscribers 500 --pid $(pidof flockmq)")]
pub(super) struct FanOutArguments {
    /// Publishers, each with its own topic
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    publishers: u32,
    /// Subscribers that all get each message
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
#[command(after_help = "Examples:
  flockmq bench share --publishers 5000 --members 50 --rate 5000 -q 1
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
    run(
        &arguments.traffic,
        &Flow { publishers: arguments.publishers, filters: Vec::new(), pattern: Pattern::Broadcast },
    )
}

pub(super) fn run_pairs(arguments: &PairArguments) -> Result<(), Failure> {
    let traffic = &Traffic { subtopics: arguments.topics, ..arguments.traffic.clone() };
    run(traffic, &traffic.pairs(arguments.pairs))
}

pub(super) fn run_fan_out(arguments: &FanOutArguments) -> Result<(), Failure> {
    let traffic = &arguments.traffic;
    let filter = if arguments.publishers == 1 { traffic.topic(0) } else { format!("{}/+", traffic.root()) };
    let filters = vec![filter; arguments.subscribers as usize];
    run(traffic, &Flow { publishers: arguments.publishers, filters, pattern: Pattern::Broadcast })
}

pub(super) fn run_fan_in(arguments: &FanInArguments) -> Result<(), Failure> {
    let traffic = &arguments.traffic;
    let filters = vec![format!("{}/+", traffic.root())];
    run(traffic, &Flow { publishers: arguments.publishers, filters, pattern: Pattern::Broadcast })
}

pub(super) fn run_share(arguments: &ShareArguments) -> Result<(), Failure> {
    let traffic = &arguments.traffic;
    let filters = vec![format!("$share/bench/{}/+", traffic.root()); arguments.members as usize];
    run(traffic, &Flow { publishers: arguments.publishers, filters, pattern: Pattern::Shared })
}

/// The publishers and subscribers of a benchmark.
pub(super) struct Flow {
    pub(super) publishers: u32,
    /// The Topic Filter of each subscriber.
    pub(super) filters: Vec<String>,
    pub(super) pattern: Pattern,
}

/// The subscribers that get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    /// The one that belongs to the publisher.
    Pairs,
    /// All of them.
    Broadcast,
    /// Any one of them.
    Shared,
}

impl Flow {
    /// Expected deliveries per message, which is the same for every topic.
    fn copies(&self) -> u64 {
        match self.pattern {
            Pattern::Pairs | Pattern::Shared => 1,
            Pattern::Broadcast => self.filters.len() as u64,
        }
    }
}

/// The result of a benchmark.
pub(super) struct Outcome {
    sent: u64,
    /// Messages that the rate called for, and that could not be sent in time.
    unsent: u64,
    refused: u64,
    expected: u64,
    arrivals: Arrivals,
    strange: u64,
    /// Time until the last message had arrived and all publishers had finished.
    time: Duration,
    latencies: Summary,
    /// The times until the publishers had their acknowledgements.
    acknowledgements: Summary,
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

    pub(super) fn pairs(&self, count: u32) -> Flow {
        let wildcard = if self.subtopics.is_some() { "/+" } else { "" };
        let filters = (0..count).map(|pair| format!("{}{wildcard}", self.topic(pair))).collect();
        Flow { publishers: count, filters, pattern: Pattern::Pairs }
    }

    pub(super) async fn measure(&self, flow: &Flow) -> Result<Outcome, Failure> {
        let mut progress = Progress::new();
        let subscribers =
            self.subscribers(flow).map(|guest| guest.persistent_if(self.is_persistent)).collect();
        let subscribers = self.load.connect_all(subscribers, &mut progress).await?;
        let publishers = self.publishers(flow).map(|guest| guest.persistent_if(self.is_persistent)).collect();
        let publishers = self.load.connect_all(publishers, &mut progress).await?;

        let meter = self.load.meter()?;
        let clients = (publishers.len() + subscribers.len()) as u32;
        let begun = now() + self.rate.map_or(Duration::ZERO, |_| START_PER_CLIENT * clients);
        let schedules =
            self.rate.map(|rate| Schedule::spread(begun, flow.publishers, rate)).unwrap_or_default();
        let scheduled: u64 = schedules.iter().map(|it| it.count_before(begun + self.duration)).sum();
        pacer::start(schedules.clone(), begun + self.duration)
            .map_err(|error| Failure::new(format!("cannot start a thread: {error}")))?;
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
            let plan = self.plan(number, flow, begun, schedules.get(number as usize));
            publish(client, plan, Arc::clone(&audience.arrived[number as usize]), Arc::clone(&published))
        });
        let shown = || format!("{} sent, {} arrived", published.sent(), audience.copies());
        // Closing the connections is not part of the cost.
        let _connections = run_all(jobs.collect(), &mut progress, shown).await?;
        let acknowledged_at = now();

        let expected = published.sent() * flow.copies();
        audience.wait_for(expected, self.qos, self.load.timeout).await;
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
            unsent: scheduled.saturating_sub(published.sent()),
            refused: published.refused(),
            expected,
            strange: received.iter().map(|it| it.strange).sum(),
            arrivals: sum(received, flow.pattern == Pattern::Shared),
            time: (last_at.unwrap_or(begun).max(acknowledged_at) - begun).max(self.duration),
            latencies: latencies.summary(),
            acknowledgements: published.latencies.summary(),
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

    pub(super) async fn end_sessions(&self, flow: &Flow) -> Result<(), Failure> {
        let guests = self.publishers(flow).chain(self.subscribers(flow));
        self.load.end_sessions(self.is_persistent, guests).await
    }

    fn plan(&self, number: u32, flow: &Flow, begun: Instant, schedule: Option<&Schedule>) -> Plan {
        let end = begun + self.duration;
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
            schedule: schedule.cloned(),
            messages_max: schedule.map_or(u64::MAX, |it| it.count_before(end)),
            begun,
            until: schedule.map_or(end, |_| end + OVERDUE_MAX),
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
            "unsent": self.unsent,
            "acknowledgement": self.acknowledgements.json(),
            "lost": self.lost(), "doubled": arrivals.doubled, "out_of_order": arrivals.late, "strange": strange,
            "per_second": self.per_second(), "latency": latencies.json(), "cost": cost.json(self.counted()),
        })
    }

    /// Prints the result as a table.
    pub(super) fn say(&self) -> Result<(), Failure> {
        let Self { sent, refused, expected, arrivals, latencies, cost, .. } = self;
        let Summary { p50_ms, p99_ms, p999_ms, max_ms } = latencies;
        let header = ["sent", "refused", "arrived", "lost", "duplicated", "out of order", "per second"];
        let times = [if *expected == 0 { "acknowledged p50" } else { "latency p50" }, "p99", "p99.9", "max"];
        let header: Vec<&str> = header.into_iter().chain(times).chain(Cost::HEADER).collect();
        let counts = [*sent, *refused, arrivals.came, self.lost(), arrivals.doubled, arrivals.late]
            .map(|it| it.to_string());
        let times = [p50_ms, p99_ms, p999_ms, max_ms].map(|ms| format!("{ms:.2} ms"));
        let row = counts.into_iter().chain([format!("{:.0}", self.per_second())]).chain(times);
        let row = row.chain(cost.cells(self.counted()));
        if 0 < self.unsent {
            complain(&format!("note: the rate was not reached: {} more messages were due", self.unsent));
        }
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
        let check = |publishers, subscribers, pattern, expected| {
            let flow = Flow { publishers, filters: vec![String::new(); subscribers], pattern };
            assert_eq!(flow.copies(), expected, "{publishers} to {subscribers}");
        };
        check(5, 0, Pattern::Broadcast, 0); // pub
        check(5, 5, Pattern::Pairs, 1); // p2p
        check(1, 500, Pattern::Broadcast, 500); // fanout
        check(5, 500, Pattern::Broadcast, 500);
        check(500, 1, Pattern::Broadcast, 1); // fanin
        check(50, 20, Pattern::Shared, 1); // share
    }
}
