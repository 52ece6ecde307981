//! `flockmq bench drain`: queues messages for offline sessions, then reconnects the clients to receive them.

use flockmq_mqtt::codec::{ProtocolVersion, Qos};
use serde_json::json;

use super::load::{Guest, Load};
use super::mark::Mark;
use super::phase::{say, store, take};
use super::publisher::{Plan, Topics};
use crate::cli::console::{Failure, Progress};
use crate::cli::publish::parse_qos;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bench drain --clients 1000 --queued 100 --pid $(pidof flockmq)
  flockmq bench drain --clients 1 --queued 50000 -q 2

Each client subscribes and disconnects. Then the messages are published, and all clients reconnect to the same \
nodes. Messages may be lost if they exceed the broker's queue limit for a session.")]
pub(super) struct Arguments {
    /// Number of clients
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    clients: u32,
    /// Messages queued for each client
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    queued: u32,
    /// Quality of Service of messages and subscriptions; QoS 0 messages are not queued
    #[arg(short, long, value_name = "1|2", default_value = "1", value_parser = parse_waiting_qos)]
    qos: Qos,
    /// Payload size in bytes; the first 20 identify the message
    #[arg(long, value_name = "BYTES", default_value_t = 64, value_parser = clap::value_parser!(u32).range(Mark::BYTES as i64..=16 << 20))]
    size: u32,
    #[command(flatten)]
    load: Load,
}

/// Longer than the bench takes.
const SESSION_EXPIRY_S: u32 = 3_600;
/// An in-flight window for QoS 2 that every broker accepts. Before MQTT 5 a broker cannot announce its limit.
const MQTT3_WINDOW: u64 = 20;

fn parse_waiting_qos(text: &str) -> Result<Qos, String> {
    match parse_qos(text)? {
        Qos::AtMostOnce => Err("QoS 0 messages are not queued: use 1 or 2".to_owned()),
        qos => Ok(qos),
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    arguments.load.run_and_clean_up(arguments.measure(), arguments.end_sessions())
}

impl Arguments {
    async fn measure(&self) -> Result<(), Failure> {
        let Self { clients, queued, load, .. } = self;
        let mut progress = Progress::new();
        let root = format!("{}/{}", load.name, std::process::id());
        let guests = (0..*clients).map(|number| Guest {
            clean_start: false,
            session_expiry: Some(SESSION_EXPIRY_S),
            ..load.guest("drain", number)
        });
        let subscribing = guests
            .clone()
            .zip(0_u32..)
            .map(|(guest, number)| Guest { filter: Some((format!("{root}/{number}"), self.qos)), ..guest });
        load.visit_all(subscribing.collect(), &mut progress).await?;
        let count = u64::from(*clients) * u64::from(*queued);
        let topics = Topics::Apart(root, (*clients).into());
        let plan = Plan::batch(topics, count, self.size as usize, load.timeout);
        let says_how_many = self.qos != Qos::ExactlyOnce || load.mqtt_version == ProtocolVersion::V5;
        let window = if says_how_many { plan.window } else { MQTT3_WINDOW };
        let plan = Plan { qos: self.qos, window, ..plan };
        let stored = store(load, "store", plan, &mut progress).await?;
        let drained = take(load, "drain", guests.collect(), (count, self.qos), true, &mut progress).await?;
        drop(progress);
        say(json!({ "clients": clients, "queued": queued }), &[stored, drained], load.json)
    }

    async fn end_sessions(&self) -> Result<(), Failure> {
        let guests = (0..self.clients).map(|number| self.load.guest("drain", number));
        self.load.visit_all(guests.collect(), &mut Progress::new()).await
    }
}
