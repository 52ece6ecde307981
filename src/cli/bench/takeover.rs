//! `flockmq bench takeover`: how long a client waits for its CONNACK when its session is at this node, or at another one.

use std::cell::Cell;
use std::sync::Arc;

use flockmq_mqtt::codec::{ProtocolVersion, Qos};
use serde_json::{Value, json};

use super::latencies::{Latencies, Summary};
use super::load::{Guest, Load};
use super::publisher::{Plan, Topics, publish};
use crate::cli::api;
use crate::cli::client::ClientError;
use crate::cli::console::{Failure, Progress, say_json, say_table};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bench takeover --nodes 127.0.0.1:1883,127.0.0.1:1884,127.0.0.1:1885
  flockmq bench takeover --nodes 127.0.0.1:1883,127.0.0.1:1884 --clients 20 --queued 10000 \\
      --http 127.0.0.1:8080,127.0.0.1:8081

Each client in turn creates a session with a queue on the first node, reconnects to the same node, and then \
moves to each of the others. MQTT 5 only.")]
pub(super) struct Arguments {
    /// Number of clients
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: u32,
    /// Messages queued in each session
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    queued: u32,
    /// HTTP addresses of the nodes, to count the frames that they send each other
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    http: Vec<String>,
    #[command(flatten)]
    load: Load,
}

/// Longer than the bench takes.
const SESSION_EXPIRY_S: u32 = 3_600;
/// Payload size of a queued message.
const PAYLOAD_BYTES: usize = 64;
/// The metric that counts session frames between nodes.
const FRAMES: &str = "flockmq_cluster_session_frames_total";

/// CONNECTs of one kind.
struct Visits {
    name: &'static str,
    latencies: Latencies,
    count: u64,
    /// CONNECTs that did not find their existing session.
    lost: u64,
    frames: f64,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    if arguments.load.mqtt_version != ProtocolVersion::V5 {
        return Err(Failure::new("this benchmark needs MQTT 5: omit -V"));
    }
    let unfinished = Cell::new(None);
    arguments.load.run_and_clean_up(measure(arguments, &unfinished), async {
        match unfinished.get() {
            Some(number) => arguments.end_session(number).await,
            None => Ok(()),
        }
    })
}

/// Runs the benchmark. `unfinished` tracks the client whose session needs cleanup.
async fn measure(arguments: &Arguments, unfinished: &Cell<Option<u32>>) -> Result<(), Failure> {
    let Arguments { clients, load, .. } = arguments;
    // Check the HTTP addresses before creating any state in the broker.
    arguments.frames().await?;
    let mut progress = Progress::new();
    let visits = |name| Visits { name, latencies: Latencies::default(), count: 0, lost: 0, frames: 0.0 };
    let (mut here, mut elsewhere) = (visits("the same node"), visits("another node"));
    for number in 0..*clients {
        progress.show(&format!("client {number} of {clients}"));
        let topic = format!("{}/{}/{number}", load.name, std::process::id());
        unfinished.set(Some(number));
        let guest = Guest {
            node: load.nodes[0].clone(),
            session_expiry: Some(SESSION_EXPIRY_S),
            // Keep the queue from draining: one message is in flight and is never acknowledged.
            receive_maximum: std::num::NonZeroU16::new(1),
            ..load.guest("takeover", number)
        };
        let first = Guest { filter: Some((topic.clone(), Qos::AtLeastOnce)), ..guest.clone() };
        let (client, _) = load.connect(&first).await.map_err(failure)?;
        client.disconnect().await.map_err(failure)?;
        arguments.fill(&topic).await.map_err(failure)?;
        arguments.visit(&guest, &mut here).await?;
        for node in load.nodes.iter().skip(1) {
            arguments.visit(&Guest { node: node.clone(), ..guest.clone() }, &mut elsewhere).await?;
        }
        arguments.end_session(number).await?;
        unfinished.set(None);
    }
    drop(progress);
    let has_frames = !arguments.http.is_empty();
    let visits = [here, elsewhere].into_iter().filter(|it| it.count > 0);
    if load.json {
        let visits: Vec<Value> = visits.map(|it| it.json(has_frames)).collect();
        return say_json(&json!({ "queued": arguments.queued, "connects": visits }));
    }
    let header =
        ["session on", "queued", "CONNECTs", "CONNACK p50", "p99", "max", "sessions lost", "frames each"];
    say_table(&header, visits.map(|it| it.row(arguments.queued, has_frames)))
}

fn failure(error: ClientError) -> Failure {
    Failure::new(error.to_string())
}

impl Arguments {
    async fn end_session(&self, number: u32) -> Result<(), Failure> {
        self.load.visit_all(vec![self.load.guest("takeover", number)], &mut Progress::new()).await
    }

    /// Publishes the messages to be queued.
    async fn fill(&self, topic: &str) -> Result<(), ClientError> {
        if self.queued == 0 {
            return Ok(());
        }
        let (client, _) = self.load.connect(&self.load.guest("filler", 0)).await?;
        let topics = Topics::One(topic.to_owned());
        let plan = Plan::batch(topics, self.queued.into(), PAYLOAD_BYTES, self.load.timeout);
        publish(client, plan, Arc::default(), Arc::default()).await?;
        Ok(())
    }

    async fn visit(&self, guest: &Guest, visits: &mut Visits) -> Result<(), Failure> {
        let guest = Guest { clean_start: false, ..guest.clone() };
        let before = self.frames().await?;
        let (client, took) = self.load.connect(&guest).await.map_err(failure)?;
        visits.latencies.add(took);
        visits.count += 1;
        visits.lost += u64::from(!client.is_session_present());
        client.disconnect().await.map_err(failure)?;
        visits.frames += self.frames().await? - before;
        Ok(())
    }

    /// Total session frames that the nodes have sent so far.
    async fn frames(&self) -> Result<f64, Failure> {
        let mut sum = 0.0;
        for address in &self.http {
            api::log_in_by_environment()?;
            let page = api::text(address, "/metrics").await?;
            let of_sessions = page.lines().filter(|line| line.starts_with(FRAMES));
            sum += of_sessions.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
        }
        Ok(sum)
    }
}

impl Visits {
    fn json(self, has_frames: bool) -> Value {
        let frames = has_frames.then(|| self.frames / self.count as f64);
        json!({
            "session_at": self.name, "connects": self.count, "sessions_lost": self.lost, "frames_each": frames,
            "connack": self.latencies.summary().json(),
        })
    }

    fn row(self, queued: u32, has_frames: bool) -> Vec<String> {
        let frames = self.frames / self.count as f64;
        let Summary { p50_ms, p99_ms, max_ms, .. } = self.latencies.summary();
        vec![
            self.name.to_owned(),
            queued.to_string(),
            self.count.to_string(),
            format!("{p50_ms:.2} ms"),
            format!("{p99_ms:.2} ms"),
            format!("{max_ms:.2} ms"),
            self.lost.to_string(),
            if has_frames { format!("{frames:.1}") } else { "-".to_owned() },
        ]
    }
}
