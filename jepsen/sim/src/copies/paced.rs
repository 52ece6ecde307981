//! Counts the work of three nodes for pairs of clients that exchange one QoS 1 message a second.
//!
//! Under simulated time, the counts do not depend on the machine or its load.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Connect, ConnectProperties, Packet, PacketId, PubAck, Publish, Qos, ReasonCode};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use turmoil::{Protocol, Segment};

use super::machine::{Machine, Setup};
use super::{Mode, World};
use crate::entropy;
use crate::line::{V5, each_packet, subscribe_packet};
use crate::stream::Stream;

const NODES: usize = 3;
const PAIRS: usize = 3_000;
const PAYLOAD: [u8; 128] = [0; 128];
/// The length of a step, and the latency of the network. Each step therefore sees each write once.
const STEP: Duration = Duration::from_millis(1);
const STEPS_PER_SECOND: usize = 1_000;
/// A count fails if it exceeds the stored one by this factor.
const GROWTH_MAX: f64 = 1.05;

type Counts = BTreeMap<String, f64>;

/// Prints the counts, and compares them with those in `file` or stores them there.
///
/// # Errors
///
/// A count has grown, a message is missing, or the file is unusable.
pub fn run(file: &Path, stores: bool) -> Result<(), String> {
    entropy::seed(0);
    let mut counts = Counts::new();
    for (name, is_durable) in [("clean", false), ("durable", true)] {
        let measured = Fleet::start(is_durable)?.measure()?.into_iter();
        counts.extend(measured.map(|(unit, count)| (format!("{name}: {unit}"), (count * 1e3).round() / 1e3)));
    }
    let text = format!("{:#}\n", serde_json::json!(counts));
    print!("{text}");
    let unusable = |error: std::io::Error| format!("{}: {error}", file.display());
    if stores {
        return std::fs::write(file, text).map_err(unusable);
    }
    let stored = std::fs::read(file).and_then(|bytes| Ok(serde_json::from_slice::<Counts>(&bytes)?));
    let stored = stored.map_err(unusable)?;
    counts.into_iter().try_for_each(|(name, count)| match stored.get(&name) {
        Some(before) if count <= before * GROWTH_MAX => Ok(()),
        Some(before) => Err(format!("{name}: grown from {before} to {count}")),
        None => Err(format!("{name}: no count is stored")),
    })
}

struct Pair {
    topic: String,
    publisher: Arc<Stream>,
    subscriber: Arc<Stream>,
    /// The step of each second in which it publishes.
    phase: usize,
    /// The packets that the nodes owe it.
    awaited: i32,
}

struct Fleet {
    world: World,
    pairs: Vec<Pair>,
    link_writes: u64,
}

impl Fleet {
    fn start(has_disks: bool) -> Result<Self, String> {
        let setup = Setup { has_disks, ..Setup::new(Mode::Copies, NODES) };
        let mut world = World::with(0, SmallRng::seed_from_u64(0), setup, STEP);
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            world.sim.set_link_latency(crate::world::name(one), crate::world::name(other), STEP);
        }
        world.wait("the start", World::has_all_copies)?;
        Ok(Self { world, pairs: Vec::new(), link_writes: 0 })
    }

    fn measure(mut self) -> Result<[(&'static str, f64); 5], String> {
        self.pass(5, |_, _| {})?;
        let [_, idle_polls, ..] = self.pass(2, |_, _| {})?;
        self.pass(PAIRS / STEPS_PER_SECOND, |fleet, _| fleet.add_pair())?;
        self.pass(1, |_, _| {})?;
        self.pass(1, Self::publish)?;
        let [writes, polls, store, log] = self.pass(2, Self::publish)?.map(|it| it / PAIRS as f64);
        self.pass(1, |_, _| {})?;
        if let Some(pair) = self.pairs.iter().find(|it| it.awaited != 0) {
            return Err(format!("{} lacks {} packets", pair.topic, pair.awaited));
        }
        Ok([
            ("link writes per message", writes),
            ("task polls per message", polls),
            ("store bytes per message", store),
            ("replicated bytes per message", log),
            ("task polls per second of an idle node", idle_polls / NODES as f64),
        ])
    }

    /// Calls `act` before each step, with its phase. Returns the growth of [`Self::totals`] per second.
    fn pass(&mut self, seconds: usize, act: impl Fn(&mut Self, usize)) -> Result<[f64; 4], String> {
        let before = self.totals();
        for step in 0..seconds * STEPS_PER_SECOND {
            act(self, step % STEPS_PER_SECOND);
            self.world.sim.step().map_err(|error| error.to_string())?;
            self.world.sim.links(|links| {
                let writes =
                    links.flatten().filter(|it| matches!(it.protocol(), Protocol::Tcp(Segment::Data(..))));
                self.link_writes += writes.count() as u64;
            });
            self.pairs.iter_mut().filter(|it| 0 < it.awaited).try_for_each(Pair::read)?;
        }
        let after = self.totals();
        Ok(std::array::from_fn(|at| (after[at] - before[at]) as f64 / seconds as f64))
    }

    fn totals(&self) -> [u64; 4] {
        let sum = |count: fn(&Machine) -> u64| self.world.machines.iter().map(|it| count(it)).sum();
        [self.link_writes, sum(Machine::polls), sum(Machine::store_bytes), sum(Machine::log_bytes)]
    }

    fn add_pair(&mut self) {
        let (number, is_persistent) = (self.pairs.len(), self.world.setup.has_disks);
        let [publisher, subscriber] = [0, 1].map(|side| {
            let (stream, name) = (Arc::default(), format!("client-{number}-{side}"));
            self.world.machines[(number + side) % NODES].connect(&stream);
            let session_expiry = is_persistent.then_some(u32::MAX);
            let properties = ConnectProperties { session_expiry, ..ConnectProperties::default() };
            send(&stream, &Packet::Connect(Connect { keep_alive: 0, properties, ..Connect::new(V5, &name) }));
            stream
        });
        let topic = format!("pair/{number}");
        let packet_id = PacketId::new(1).expect("not zero");
        send(&subscriber, &subscribe_packet(packet_id, &[&topic], Qos::AtLeastOnce));
        let phase = self.world.rng.random_range(0..STEPS_PER_SECOND);
        self.pairs.push(Pair { topic, publisher, subscriber, phase, awaited: 3 });
    }

    fn publish(&mut self, phase: usize) {
        for pair in self.pairs.iter_mut().filter(|it| it.phase == phase) {
            let (packet_id, qos) = (PacketId::new(1), Qos::AtLeastOnce);
            send(
                &pair.publisher,
                &Packet::Publish(Publish { packet_id, qos, ..Publish::new(&pair.topic, &PAYLOAD) }),
            );
            pair.awaited += 2;
        }
    }
}

impl Pair {
    fn read(&mut self) -> Result<(), String> {
        each_packet(&[self.publisher.take(), self.subscriber.take()].concat(), |packet| {
            self.awaited -= 1;
            if let Packet::Publish(Publish { packet_id: Some(id), .. }) = packet {
                send(&self.subscriber, &Packet::PubAck(PubAck::new(*id, ReasonCode::Success)));
            }
        })
    }
}

fn send(stream: &Stream, packet: &Packet<'_>) {
    stream.send_packet(packet, Duration::ZERO);
    stream.advance(Duration::ZERO);
}
