//! Nodes die with their disks while persistent clients publish and receive.
//!
//! `FLOCKMQ_TEST_CLIENTS` and `FLOCKMQ_TEST_DEATHS` enlarge the run.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};

use crate::failover::standbys::{destroy, start};
use crate::support::flock::wait_copies;
use crate::support::mqtt::{Client, Options, Silence, Version};
use crate::support::wire::{self, Fields, Packet};
use crate::support::{PATIENCE, wait_until};

const PUBLISH_PAUSE: Duration = Duration::from_millis(250);
const DUPLICATE: u8 = 0x08;

/// The progress of one device, for the test's main thread.
#[derive(Default)]
struct Progress {
    acknowledged: AtomicU32,
    /// The number of messages that have arrived without a gap.
    received: AtomicU32,
}

/// The orders of the main thread.
#[derive(Default)]
struct Orders {
    is_publishing: AtomicBool,
    is_over: AtomicBool,
}

/// A client that publishes numbers to its successor, one at a time, and keeps its side of the session.
struct Device<'a> {
    number: usize,
    all: &'a [Progress],
    /// The PUBLISH or PUBREL that awaits its answer.
    pending: Option<Vec<u8>>,
    unreleased: BTreeSet<u16>,
    received: Vec<u32>,
    lost_sessions: u32,
    longest_outage: Duration,
}

/// Even devices publish at QoS 1, odd ones at QoS 2.
fn qos_of(device: usize) -> u8 {
    1 + (device % 2) as u8
}

impl Device<'_> {
    fn options(&self) -> Options {
        Options::new(Version::V311, &format!("device{}", self.number)).persistent()
    }

    fn run(&mut self, mut client: Client, nodes: &[SocketAddr], orders: &Orders) {
        let mut at = self.number;
        while self.serve(&mut client, orders).is_none() {
            let began = Instant::now();
            client = loop {
                at += 1 + self.number % 2;
                match Client::try_connect(nodes[at % nodes.len()], &self.options()) {
                    Ok(client) => break client,
                    Err(_) if orders.is_over.load(SeqCst) => return,
                    Err(_) => std::thread::sleep(Duration::from_millis(50)),
                }
            };
            self.longest_outage = self.longest_outage.max(began.elapsed());
            self.lost_sessions += u32::from(!client.session_present);
        }
    }

    /// Returns `None` when the connection is lost.
    fn serve(&mut self, client: &mut Client, orders: &Orders) -> Option<()> {
        if let Some(pending) = &mut self.pending {
            pending[0] |= if pending[0] == wire::PUBREL { 0 } else { DUPLICATE };
            client.try_send(pending).ok()?;
        }
        let mut due = Instant::now();
        while !orders.is_over.load(SeqCst) {
            if self.pending.is_none() && due <= Instant::now() && orders.is_publishing.load(SeqCst) {
                due = Instant::now() + PUBLISH_PAUSE;
                let publish = self.next_publish();
                client.try_send(self.pending.insert(publish)).ok()?;
            }
            match client.next_packet(PUBLISH_PAUSE) {
                Ok(packet) => client.try_send(&self.answer(&packet)).ok()?,
                Err(Silence::TimedOut) => {}
                Err(Silence::Closed) => return None,
            }
        }
        Some(())
    }

    fn next_publish(&self) -> Vec<u8> {
        let number = self.all[self.number].acknowledged.load(SeqCst);
        let topic = format!("to/{}", (self.number + 1) % self.all.len());
        let packet_id = 1 + (number % 60_000) as u16;
        wire::Publish::new(Version::V311, &topic, &number.to_be_bytes())
            .qos(qos_of(self.number), packet_id)
            .encode()
    }

    fn answer(&mut self, packet: &Packet) -> Vec<u8> {
        let reply = |kind: u8, id: u16| wire::packet(kind, &id.to_be_bytes());
        match packet.first_byte {
            wire::PUBREC => self.pending.insert(reply(wire::PUBREL, packet.packet_id())).clone(),
            wire::PUBACK | wire::PUBCOMP => {
                self.pending = None;
                self.all[self.number].acknowledged.fetch_add(1, SeqCst);
                Vec::new()
            }
            wire::PUBREL => {
                self.unreleased.remove(&packet.packet_id());
                reply(wire::PUBCOMP, packet.packet_id())
            }
            first_byte => {
                let mut fields = Fields(&packet.body);
                let (_topic, id, number) = (fields.string(), fields.two_bytes(), fields.four_bytes());
                let is_exactly_once = first_byte & 0x04 != 0;
                if !is_exactly_once || self.unreleased.insert(id) {
                    self.received.push(number);
                    let received = &self.all[self.number].received;
                    while self.received.iter().rev().any(|number| *number == received.load(SeqCst)) {
                        received.fetch_add(1, SeqCst);
                    }
                }
                reply(if is_exactly_once { wire::PUBREC } else { wire::PUBACK }, id)
            }
        }
    }
}

/// Ends the devices even if the main thread fails.
struct Ending<'a>(&'a Orders);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
#[expect(clippy::print_stderr, reason = "the figures of a run by hand")]
fn nodes_die_with_their_disks_under_load_and_nothing_acknowledged_is_lost() {
    let (count, deaths) = (setting("FLOCKMQ_TEST_CLIENTS", 40), setting("FLOCKMQ_TEST_DEATHS", 3));
    let mut flock = start(3, 2, false);
    let nodes: Vec<SocketAddr> = flock.nodes.iter().map(|node| node.mqtt()).collect();
    let (all, orders) = (Vec::from_iter((0..count).map(|_| Progress::default())), Orders::default());
    let acknowledged = || Vec::from_iter(all.iter().map(|it| it.acknowledged.load(SeqCst)));
    let devices: Vec<Device<'_>> = std::thread::scope(|scope| {
        let ending = Ending(&orders);
        let spawn = |number| {
            let mut device = Device {
                number,
                all: &all,
                pending: None,
                unreleased: BTreeSet::new(),
                received: Vec::new(),
                lost_sessions: 0,
                longest_outage: Duration::ZERO,
            };
            let mut client = Client::connect(nodes[number % nodes.len()], &device.options());
            client.subscribe(&format!("to/{number}"), 2);
            let (nodes, orders) = (&nodes, &orders);
            scope.spawn(move || {
                device.run(client, nodes, orders);
                device
            })
        };
        let threads = Vec::from_iter((0..count).map(spawn));
        orders.is_publishing.store(true, SeqCst);
        for death in 0..=deaths {
            wait_copies(&flock, 0..3, 2);
            let before = acknowledged();
            let stuck =
                || acknowledged().iter().zip(&before).filter(|(now, then)| **now < **then + 2).count();
            wait_until("every device publishes", PATIENCE, stuck, |stuck| *stuck == 0);
            if death < deaths {
                let node = death % nodes.len();
                destroy(&mut flock, node);
                let others = || (0..3).filter(|other| *other != node);
                others()
                    .for_each(|other| _ = flock.wait_state(other, &format!("node{}", node + 1), &["down"]));
                wait_copies(&flock, others(), 2);
                flock.nodes[node].restart();
                flock.nodes[node].wait_ready();
            }
        }
        orders.is_publishing.store(false, SeqCst);
        let is_behind = |from: &usize| {
            all[(from + 1) % count].received.load(SeqCst) < all[*from].acknowledged.load(SeqCst)
        };
        let behind = || Vec::from_iter((0..count).filter(is_behind));
        wait_until("the messages of these devices arrive", PATIENCE, behind, Vec::is_empty);
        drop(ending);
        threads.into_iter().map(|thread| thread.join().expect("a device")).collect()
    });
    for Device { number, received, lost_sessions, .. } in &devices {
        assert_eq!(*lost_sessions, 0, "sessions that device {number} has lost");
        let mut seen = BTreeSet::new();
        let first_copies = Vec::from_iter(received.iter().copied().filter(|number| seen.insert(*number)));
        assert!(first_copies.is_sorted(), "device {number} got {received:?}");
        if qos_of((number + count - 1) % count) == 2 {
            assert_eq!(*received, first_copies, "device {number} got a message twice at QoS 2");
        }
    }
    let outage = devices.iter().map(|device| device.longest_outage).max();
    eprintln!(
        "{} messages; longest time without a connection: {outage:?}",
        acknowledged().iter().sum::<u32>()
    );
}
