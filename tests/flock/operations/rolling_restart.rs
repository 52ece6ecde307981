//! Every node is drained and started again, one after the other, while clients of all of them are at work.
//!
//! `ROLLING_CLIENTS=1000 cargo test --test flock rolling_restart:: -- --nocapture` prints the figures of a larger run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::operations::drain::{drain, flock_with};
use crate::support::PATIENCE;
use crate::support::mqtt::{Options, Version};
use crate::support::signals::uninterrupted;
use crate::support::wire::{self, Fields, Packet};

const PUBLISHERS: usize = 12;
/// Pause between two messages of one publisher.
const PUBLISH_PAUSE: Duration = Duration::from_millis(4);
/// Pause between two connection attempts.
const CONNECT_PAUSE: Duration = Duration::from_millis(20);
const READ_MAX: Duration = Duration::from_millis(50);
const SERVER_REFERENCE: u8 = 0x1C;

/// A persistent client that always reconnects, to the Server Reference or else the next node, and resumes its
/// unfinished flows.
struct Rover<'a> {
    options: Options,
    nodes: &'a [SocketAddr],
    at: usize,
    /// The Server Reference from the last DISCONNECT.
    sent_to: Option<SocketAddr>,
    stream: Option<TcpStream>,
    received: Vec<u8>,
    has_session: bool,
    /// Received QoS 2 messages that await PUBREL [MQTT5-4.3.3-9].
    unreleased: BTreeSet<u16>,
    packet_id: u16,
    /// The unfinished outgoing flow: its Packet Identifier and the packet to retransmit.
    open: Option<(u16, Vec<u8>)>,
    /// QoS, topic and number of every received message.
    got: Vec<(u8, String, u32)>,
    interruptions: Vec<Duration>,
}

impl<'a> Rover<'a> {
    fn new(options: Options, nodes: &'a [SocketAddr], at: usize) -> Self {
        Self {
            options,
            nodes,
            at,
            sent_to: None,
            stream: None,
            received: Vec::new(),
            has_session: false,
            unreleased: BTreeSet::new(),
            packet_id: 0,
            open: None,
            got: Vec::new(),
            interruptions: Vec::new(),
        }
    }

    /// Reconnects if necessary and retransmits the unacknowledged packet.
    fn be_connected(&mut self) {
        let (began, is_back) = (Instant::now(), self.has_session);
        let was_connected = self.stream.is_some();
        while self.stream.is_none() {
            let next = self.nodes[self.at % self.nodes.len()];
            self.at += 1;
            let node = self.sent_to.take().unwrap_or(next);
            if self.connect(node).is_err() {
                assert!(began.elapsed() < PATIENCE, "{} is let in nowhere", self.options.client_id);
                thread::sleep(CONNECT_PAUSE);
                continue;
            }
            let again = self.open.as_ref().map(|(_, packet)| packet.clone());
            if let Some(mut packet) = again {
                if packet[0] & 0xF0 == wire::PUBLISH {
                    packet[0] |= 0x08; // DUP
                }
                self.say(&packet);
            }
        }
        if is_back && !was_connected {
            self.interruptions.push(began.elapsed());
        }
    }

    fn connect(&mut self, node: SocketAddr) -> io::Result<()> {
        let stream = TcpStream::connect_timeout(&node, PATIENCE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        self.received.clear();
        self.stream = Some(stream);
        self.say(&self.options.connect_packet());
        let answer = self.read_packet();
        let Some(answer) = answer.filter(|it| it.first_byte == wire::CONNACK && it.body[1] == 0) else {
            self.stream = None;
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        let is_present = answer.body[0] == 1;
        assert_eq!(is_present, self.has_session, "session present for {}", self.options.client_id);
        self.has_session = true;
        if let Some(stream) = &self.stream {
            stream.set_read_timeout(Some(READ_MAX))?;
        }
        Ok(())
    }

    /// Sends bytes. Any error is treated as a closed connection.
    fn say(&mut self, bytes: &[u8]) {
        if self.stream.as_mut().is_some_and(|stream| stream.write_all(bytes).is_err()) {
            // The node may have sent a Server Reference before closing.
            while self.read_packet().is_some_and(|packet| !self.note_reference(&packet)) {}
            self.stream = None;
        }
    }

    /// `None` when nothing came in time, or the connection is over.
    fn read_packet(&mut self) -> Option<Packet> {
        loop {
            if let Some(packet) = Packet::take(&mut self.received) {
                return Some(packet);
            }
            let mut chunk = [0; 4 * 1024];
            let stream = self.stream.as_mut()?;
            match uninterrupted(|| stream.read(&mut chunk)) {
                Ok(read) if 0 < read => self.received.extend_from_slice(&chunk[..read]),
                Err(error) if crate::support::mqtt::is_timeout(&error) => return None,
                Ok(_) | Err(_) => self.stream = None,
            }
        }
    }

    fn note_reference(&mut self, packet: &Packet) -> bool {
        if packet.kind() != wire::DISCONNECT {
            return false;
        }
        let mut fields = Fields(&packet.body);
        if packet.body.len() > 2 && fields.byte() >= 0x80 {
            fields.variable_length();
            assert_eq!(fields.byte(), SERVER_REFERENCE, "{packet:?}");
            self.sent_to = fields.string().parse().ok();
        }
        true
    }

    /// Handles one incoming packet, waiting briefly for it. Returns true if the packet completed the client's
    /// outgoing flow.
    fn listen(&mut self) -> bool {
        self.be_connected();
        let Some(packet) = self.read_packet() else { return false };
        let id = packet.body.get(..2).map_or(0, |id| u16::from_be_bytes([id[0], id[1]]));
        let is_own = self.open.as_ref().is_some_and(|(own, _)| *own == id);
        match packet.kind() {
            wire::PUBLISH => self.take(&packet),
            0x60 => {
                self.unreleased.remove(&id);
                self.say(&wire::packet(wire::PUBCOMP, &id.to_be_bytes()));
            }
            wire::PUBREC if is_own => {
                let release = wire::packet(wire::PUBREL, &id.to_be_bytes());
                self.say(&release);
                self.open = Some((id, release));
            }
            wire::PUBACK | wire::PUBCOMP | wire::SUBACK if is_own => {
                self.open = None;
                return true;
            }
            wire::DISCONNECT => _ = self.note_reference(&packet),
            _ => {}
        }
        false
    }

    fn take(&mut self, packet: &Packet) {
        let mut fields = Fields(&packet.body);
        let (topic, qos) = (fields.string(), packet.first_byte >> 1 & 0x03);
        let id = fields.two_bytes();
        fields.publish_properties();
        let number = String::from_utf8_lossy(fields.0).parse().expect("a number");
        if qos == 1 || self.unreleased.insert(id) {
            self.got.push((qos, topic, number));
        }
        let answer = if qos == 1 { wire::PUBACK } else { wire::PUBREC };
        self.say(&wire::packet(answer, &id.to_be_bytes()));
    }

    /// Sends a packet and completes its flow, reconnecting and retransmitting as needed.
    fn exchange(&mut self, id: u16, packet: Vec<u8>) {
        self.be_connected();
        self.open = Some((id, packet.clone()));
        self.say(&packet);
        let began = Instant::now();
        while !self.listen() {
            assert!(began.elapsed() < 2 * PATIENCE, "{} is not answered", self.options.client_id);
        }
    }

    fn next_id(&mut self) -> u16 {
        self.packet_id = self.packet_id % u16::MAX + 1;
        self.packet_id
    }

    fn subscribe(&mut self, filter: &str) {
        let id = self.next_id();
        self.exchange(id, wire::subscribe(Version::V5, id, filter, 2));
    }

    fn publish(&mut self, topic: &str, number: u32, qos: u8) {
        let id = self.next_id();
        let payload = number.to_string();
        self.exchange(id, wire::Publish::new(Version::V5, topic, payload.as_bytes()).qos(qos, id).encode());
    }
}

/// Number of messages published per topic.
type Published = BTreeMap<String, u32>;

fn publish_all(
    mut rover: Rover<'_>,
    name: usize,
    clients: usize,
    stop: &AtomicBool,
    sent: &AtomicUsize,
) -> (Published, Vec<Duration>) {
    let mut published = Published::new();
    for turn in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let qos = 1 + (turn % 2) as u8;
        let topic = format!("roll/{}/{name}/{qos}", (turn / 2 * PUBLISHERS + name) % clients);
        let count = published.entry(topic.clone()).or_default();
        rover.publish(&topic, *count, qos);
        *count += 1;
        sent.fetch_add(1, Ordering::Relaxed);
        thread::sleep(PUBLISH_PAUSE);
    }
    (published, rover.interruptions)
}

/// Asserts that all messages arrived: at least once at QoS 1, exactly once and in order at QoS 2.
#[track_caller]
fn check(topic: &str, count: u32, mut got: Vec<u32>) {
    if topic.ends_with("/1") {
        got.sort_unstable();
        got.dedup();
    }
    assert_eq!(got, (0..count).collect::<Vec<_>>(), "{topic}");
}

/// [MQTT5-4.3.2-1], [MQTT5-4.3.3-1] for the flock as a whole.
#[test]
#[expect(clippy::print_stdout, reason = "the longest interruption is a figure, not a limit")]
fn a_rolling_restart_with_drain_loses_no_message_and_doubles_none() {
    let clients: usize =
        std::env::var("ROLLING_CLIENTS").ok().and_then(|count| count.parse().ok()).unwrap_or(300);
    let mut flock = flock_with(3, "");
    let nodes: Vec<SocketAddr> = flock.nodes.iter().map(|node| node.mqtt()).collect();
    let options = |name: String| Options::new(Version::V5, &name).persistent();
    let (stop, ready, sent) = (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
    let published: Mutex<Option<Published>> = Mutex::new(None);
    let (got, mut interruptions) = thread::scope(|scope| {
        let subscribers: Vec<_> = (0..clients)
            .map(|n| {
                let mut rover = Rover::new(options(format!("subscriber {n}")), &nodes, n);
                let (ready, published) = (&ready, &published);
                let work = move || {
                    rover.subscribe(&format!("roll/{n}/#"));
                    ready.fetch_add(1, Ordering::Relaxed);
                    let own = format!("roll/{n}/");
                    let mut ended = None;
                    loop {
                        rover.listen();
                        let Some(wanted) = published.lock().unwrap().as_ref().map(|published| {
                            let own = published.iter().filter(|(topic, _)| topic.starts_with(&own));
                            own.map(|(_, count)| *count as usize).sum::<usize>()
                        }) else {
                            continue;
                        };
                        let distinct: BTreeSet<_> = rover.got.iter().collect();
                        let ended = ended.get_or_insert_with(Instant::now);
                        if wanted <= distinct.len() || PATIENCE < ended.elapsed() {
                            return (rover.got, rover.interruptions);
                        }
                    }
                };
                thread::Builder::new().stack_size(128 << 10).spawn_scoped(scope, work).expect("a thread")
            })
            .collect();
        while ready.load(Ordering::Relaxed) < clients {
            thread::sleep(CONNECT_PAUSE);
        }
        let publishers: Vec<_> = (0..PUBLISHERS)
            .map(|name| {
                let mut rover = Rover::new(options(format!("publisher {name}")), &nodes, name);
                // A first CONNECT that is cut off leaves it open whether a session exists.
                rover.be_connected();
                let (stop, sent) = (&stop, &sent);
                scope.spawn(move || publish_all(rover, name, clients, stop, sent))
            })
            .collect();
        // On a slow machine the restarts go on until they have met enough messages.
        let turns = (0..12).take_while(|turn| *turn < 3 || sent.load(Ordering::Relaxed) <= 1_000);
        for n in turns.map(|turn| turn % 3) {
            let output = drain(&flock.nodes[n], "60");
            assert!(output.status.success(), "{output:?}");
            assert!(flock.nodes[n].wait_exit().success());
            flock.nodes[n].restart();
            flock.nodes[n].wait_ready();
            flock.wait_converged(3);
        }
        stop.store(true, Ordering::Relaxed);
        let (mut all, mut interruptions) = (Published::new(), Vec::new());
        for publisher in publishers {
            let (published, own) = publisher.join().expect("it publishes");
            all.extend(published);
            interruptions.extend(own);
        }
        *published.lock().unwrap() = Some(all);
        let mut got: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for subscriber in subscribers {
            let (own, times) = subscriber.join().expect("it listens");
            for (_, topic, number) in own {
                got.entry(topic).or_default().push(number);
            }
            interruptions.extend(times.into_iter().max());
        }
        (got, interruptions)
    });
    let published = published.into_inner().unwrap().expect("it was filled in");
    let messages: u32 = published.values().sum();
    assert!(1_000 < messages, "{messages} messages are no load");
    for (topic, count) in &published {
        check(topic, *count, got.get(topic).cloned().unwrap_or_default());
    }
    interruptions.sort_unstable();
    let at = |percent: usize| interruptions[(interruptions.len() - 1) * percent / 100];
    println!(
        "{clients} clients, {messages} messages; longest interruption of each client: p50 {:?}, p99 {:?}, longest {:?}",
        at(50),
        at(99),
        at(100)
    );
}

/// Receives messages until `is_complete` is set and none has arrived for two seconds.
fn listen_until(
    mut rover: Rover<'_>,
    listening: &AtomicUsize,
    is_complete: &AtomicBool,
) -> Vec<(u8, String, u32)> {
    rover.subscribe("roll/#");
    listening.fetch_add(1, Ordering::Relaxed);
    let (mut taken, mut quiet_since) = (0, Instant::now());
    while !is_complete.load(Ordering::Relaxed) || quiet_since.elapsed() < Duration::from_secs(2) {
        rover.listen();
        if taken < rover.got.len() {
            (taken, quiet_since) = (rover.got.len(), Instant::now());
        }
    }
    rover.got
}

/// All nodes are killed at once, repeatedly. Publishers resume their sessions at a node
/// that may have recorded a message whose copy for the other node was lost.
#[test]
fn acknowledged_messages_survive_a_crash_of_all_nodes() {
    const KILLS: u32 = 6;
    let mut flock = flock_with(2, "");
    let nodes: Vec<SocketAddr> = flock.nodes.iter().map(|node| node.mqtt()).collect();
    let options = |name: String| Options::new(Version::V5, &name).persistent();
    let (stop, is_complete, listening) =
        (AtomicBool::new(false), AtomicBool::new(false), AtomicUsize::new(0));
    let (published, got) = thread::scope(|scope| {
        let subscribers = [0, 1].map(|node| {
            let rover = Rover::new(options(format!("subscriber {node}")), &nodes[node..=node], 0);
            scope.spawn(|| listen_until(rover, &listening, &is_complete))
        });
        while listening.load(Ordering::Relaxed) < subscribers.len() {
            thread::sleep(CONNECT_PAUSE);
        }
        let publishers: Vec<_> = (0..PUBLISHERS)
            .map(|name| {
                let mut rover = Rover::new(options(format!("publisher {name}")), &nodes[..1], 0);
                // A first CONNECT that is cut off leaves it open whether a session exists.
                rover.be_connected();
                let stop = &stop;
                scope.spawn(move || publish_all(rover, name, 1, stop, &AtomicUsize::new(0)))
            })
            .collect();
        for kill in 0..KILLS {
            thread::sleep(Duration::from_millis(300 + 37 * u64::from(kill)));
            flock.nodes.iter_mut().for_each(|node| node.kill());
            flock.nodes.iter_mut().for_each(|node| node.restart());
            flock.nodes.iter_mut().for_each(|node| node.wait_ready());
        }
        stop.store(true, Ordering::Relaxed);
        let mut published = Published::new();
        for publisher in publishers {
            published.extend(publisher.join().expect("it publishes").0);
        }
        flock.wait_converged(2);
        is_complete.store(true, Ordering::Relaxed);
        (published, subscribers.map(|subscriber| subscriber.join().expect("it listens")))
    });
    for (topic, count) in &published {
        for got in &got {
            let own = got.iter().filter(|(_, of, _)| of == topic).map(|(.., number)| *number);
            check(topic, *count, own.collect());
        }
    }
}
