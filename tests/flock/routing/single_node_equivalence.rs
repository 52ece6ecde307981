//! Runs a seeded script of pipelining clients against one node and against three, and compares the deliveries.
//!
//! In each round the clients first change their subscriptions, and wait for that. Then each sends its publishes in one write,
//! mixed with subscriptions to its own topics. So every publish is ordered against every subscription that it can match.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::support::PATIENCE;
use crate::support::chance::Chance;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::wire::{self, Fields};

const CLIENT_COUNT: usize = 6;
const ROUND_COUNT: usize = 12;
const PACKETS_PER_ROUND: usize = 30;
const TOPICS_PER_CLIENT: usize = 3;
const PUBREL: u8 = wire::PUBREL & 0xF0;

/// The messages of each subscriber, publisher and published QoS, in their order.
type Deliveries = BTreeMap<(usize, usize, u8), Vec<String>>;

struct Script {
    chance: Chance,
    clients: Vec<Client>,
    last_packet_id: u16,
    /// The SUBACKs, UNSUBACKs and messages on `end` that have not arrived yet.
    awaited: usize,
    deliveries: Deliveries,
}

#[test]
fn three_nodes_deliver_what_one_node_delivers() {
    let (one, three) = (Flock::start(1), Flock::start(3));
    for seed in 0..4 {
        let (expected, actual) = (Script::run(seed, &one), Script::run(seed, &three));
        assert!(1_000 < expected.values().map(Vec::len).sum::<usize>(), "seed {seed} delivers too little");
        for key in expected.keys().chain(actual.keys()) {
            assert_eq!(
                actual.get(key),
                expected.get(key),
                "seed {seed}: subscriber, publisher and QoS {key:?}"
            );
        }
    }
}

impl Script {
    fn run(seed: u64, flock: &Flock) -> Deliveries {
        let connect = |number: usize| {
            let options = Options::new(Version::V311, &format!("client {seed}/{number}"));
            let options = if number < CLIENT_COUNT / 2 { options } else { options.persistent() };
            let mut client = Client::connect(flock.nodes[number % flock.nodes.len()].mqtt(), &options);
            client.subscribe(&format!("{seed}/end"), 2);
            client
        };
        let clients = (0..CLIENT_COUNT).map(connect).collect();
        let mut script = Self {
            chance: Chance::new(seed),
            clients,
            last_packet_id: 0,
            awaited: 0,
            deliveries: Deliveries::new(),
        };
        for round in 0..ROUND_COUNT {
            (0..CLIENT_COUNT).for_each(|client| script.change_subscriptions(seed, client));
            script.wait();
            // The retained messages of the new subscriptions come before the end of this exchange.
            (0..CLIENT_COUNT).for_each(|client| script.send_ends(seed, client));
            script.wait();
            (0..CLIENT_COUNT).for_each(|client| script.publish(seed, round, client));
            script.wait();
        }
        script.deliveries
    }

    fn change_subscriptions(&mut self, seed: u64, client: usize) {
        let filter = match self.chance.below(4) {
            0 => format!("{seed}/shared/+/{}", self.chance.below(TOPICS_PER_CLIENT)),
            _ => format!("{seed}/shared/{}/#", self.chance.below(CLIENT_COUNT)),
        };
        let packet = self.subscription_packet(&filter);
        self.clients[client].send(&packet);
    }

    fn publish(&mut self, seed: u64, round: usize, client: usize) {
        let mut packets = Vec::new();
        for number in 0..PACKETS_PER_ROUND {
            let is_own = self.chance.below(3) == 0;
            let level = if is_own { "own" } else { "shared" };
            let topic = format!("{seed}/{level}/{client}/{}", self.chance.below(TOPICS_PER_CLIENT));
            if is_own && self.chance.below(3) == 0 {
                packets.extend(self.subscription_packet(&topic));
                continue;
            }
            let qos = self.chance.below(3) as u8;
            let retain = !is_own && self.chance.below(5) == 0;
            packets.extend(self.publish_packet(
                &topic,
                &format!("{client} {qos} {round}.{number}"),
                qos,
                retain,
            ));
        }
        self.clients[client].send(&packets);
        self.send_ends(seed, client);
    }

    /// Sends a message at each QoS to all clients. It follows the client's earlier messages of that QoS.
    fn send_ends(&mut self, seed: u64, client: usize) {
        for qos in 0..=2 {
            let packet = self.publish_packet(&format!("{seed}/end"), "", qos, false);
            self.clients[client].send(&packet);
            self.awaited += CLIENT_COUNT;
        }
    }

    /// A SUBSCRIBE, or now and then an UNSUBSCRIBE.
    fn subscription_packet(&mut self, filter: &str) -> Vec<u8> {
        self.awaited += 1;
        let packet_id = self.next_packet_id();
        if self.chance.below(4) == 0 {
            return wire::unsubscribe(Version::V311, packet_id, filter);
        }
        wire::subscribe(Version::V311, packet_id, filter, self.chance.below(3) as u8)
    }

    fn publish_packet(&mut self, topic: &str, payload: &str, qos: u8, retain: bool) -> Vec<u8> {
        let packet_id = if 0 < qos { self.next_packet_id() } else { 0 };
        wire::Publish::new(Version::V311, topic, payload.as_bytes())
            .qos(qos, packet_id)
            .retain(retain)
            .encode()
    }

    fn next_packet_id(&mut self) -> u16 {
        self.last_packet_id += 1;
        self.last_packet_id
    }

    fn wait(&mut self) {
        let deadline = Instant::now() + PATIENCE;
        while 0 < self.awaited {
            assert!(Instant::now() < deadline, "{} packets have not come", self.awaited);
            for client in 0..CLIENT_COUNT {
                while let Ok(packet) = self.clients[client].next_packet(Duration::from_millis(1)) {
                    self.on_packet(client, &packet);
                }
            }
        }
    }

    fn on_packet(&mut self, client: usize, packet: &wire::Packet) {
        match packet.kind() {
            wire::SUBACK | wire::UNSUBACK => self.awaited -= 1,
            wire::PUBREC => self.clients[client].send(&wire::packet(wire::PUBREL, &packet.body)),
            PUBREL => self.clients[client].send(&wire::packet(wire::PUBCOMP, &packet.body)),
            wire::PUBLISH => self.on_publish(client, packet),
            _ => {}
        }
    }

    fn on_publish(&mut self, client: usize, packet: &wire::Packet) {
        let mut fields = Fields(&packet.body);
        let topic = fields.string();
        let qos = packet.first_byte >> 1 & 3;
        if 0 < qos {
            let kind = if qos == 1 { wire::PUBACK } else { wire::PUBREC };
            self.clients[client].send(&wire::packet(kind, fields.bytes(2)));
        }
        let payload = String::from_utf8_lossy(fields.0);
        let [publisher, published_qos, number] = payload.split(' ').collect::<Vec<_>>()[..] else {
            self.awaited -= 1;
            return;
        };
        let key = (client, publisher.parse().unwrap(), published_qos.parse().unwrap());
        let delivery = format!("{topic} {number} at QoS {qos}, retained: {}", packet.first_byte & 1);
        self.deliveries.entry(key).or_default().push(delivery);
    }
}
