//! Microbenchmarks of each step on a message's path, without a network.
//!
//! ```sh
//! cargo bench                     # times, which depend on the machine and its load
//! scripts/count-instructions      # instruction counts, for comparing two commits
//! ```
//!
//! Each step is a separate function that is not inlined, so that its instructions can be counted apart from
//! the setup.

use std::hint::black_box;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use divan::Bencher;
use flockmq::auth::Authenticator;
use flockmq::broker::{Admission, Attached, Broker, Burst, Settings, Wire};
use flockmq::cluster::forwarding::frame::ForwardData;
use flockmq::cluster::routing::table::{Change, Delta, RouteKey, Routes};
use flockmq::cluster::{Inbound as _, NodeId, PublishRun, frame};
use flockmq::codec::{
    self, Connect, Outgoing, Packet, PacketId, ProtocolVersion, PubAck, Publish, Qos, ReasonCode, Run,
    Subscribe, SubscribeFilter, SubscribeOptions,
};
use flockmq::log_position::LogPosition;
use flockmq::message::{MessageId, Publication, Tag};
use flockmq::metrics::Metrics;
use flockmq::net::clock;
use flockmq::session;
use flockmq::session_log::{self, Entry, Replica};
use flockmq::topic::{FilterIndex, TopicFilter, TopicRef};

const V5: ProtocolVersion = ProtocolVersion::V5;
const TOPIC: &str = "sensors/hall-3/machine-17/temperature";
const OTHER_TOPIC: &str = "sensors/hall-3/machine-18/temperature";
const PAYLOAD: [u8; 128] = [0x5a; 128];
const SUBSCRIBERS: u32 = 500;
const BURST: u16 = 50;
const FILTERS: u32 = 100_000;
const ROUTES: u32 = 1_000;

fn main() {
    divan::main();
}

fn publish(qos: Qos) -> Publish<'static> {
    let packet_id = (qos != Qos::AtMostOnce).then_some(PacketId::MAX);
    Publish { qos, packet_id, ..Publish::new(TOPIC, &PAYLOAD) }
}

fn encoded(packet: &Packet<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.encode(V5, &mut bytes).expect("a packet of ours");
    bytes
}

#[divan::bench]
fn decode(bencher: Bencher<'_, '_>) {
    let frame = encoded(&Packet::Publish(publish(Qos::AtLeastOnce)));
    bencher.bench_local(|| step_decode(black_box(&frame)));
}

#[inline(never)]
fn step_decode(frame: &[u8]) -> bool {
    codec::decode(V5, frame).is_ok()
}

#[divan::bench]
fn encode(bencher: Bencher<'_, '_>) {
    let outgoing = Outgoing {
        dup: false,
        qos: Qos::AtLeastOnce,
        retain: false,
        topic: TOPIC,
        packet_id: Some(PacketId::MAX),
        message_expiry: None,
        topic_alias: None,
        subscription_ids: &[],
        forwarded: &[],
        payload: &PAYLOAD,
    };
    let mut out = Vec::with_capacity(1 << 10);
    bencher.bench_local(|| step_encode(black_box(&outgoing), &mut out));
}

#[inline(never)]
fn step_encode(outgoing: &Outgoing<'_>, out: &mut Vec<u8>) -> bool {
    out.clear();
    outgoing.encode(V5, out).is_ok()
}

/// Matches a topic against 100,000 filters, half with a wildcard. One filter of each kind matches.
#[divan::bench]
fn match_topic(bencher: Bencher<'_, '_>) {
    let mut index = FilterIndex::new();
    for number in 0..FILTERS {
        let level = if number % 2 == 0 { "+" } else { "temperature" };
        let filter = format!("sensors/hall-{}/machine-{number}/{level}", number % 100);
        index.get_or_insert_with(&TopicFilter::parse(&filter).expect("a filter"), || number);
    }
    for filter in [TOPIC, "sensors/+/machine-17/#"] {
        index.get_or_insert_with(&TopicFilter::parse(filter).expect("a filter"), || 0);
    }
    bencher.bench_local(|| step_match_topic(&index, black_box(TOPIC)));
}

#[inline(never)]
fn step_match_topic(index: &FilterIndex<u32>, topic: &str) -> u32 {
    let mut matches = 0;
    if let Ok(topic) = TopicRef::parse(topic) {
        index.for_each_match(topic, |_| matches += 1);
    }
    matches
}

/// A socket that accepts and discards all bytes.
struct Sink;

impl Wire for Sink {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn wake(&self) {}
}

/// A broker without a network, with its publisher and subscribers.
struct Hall {
    broker: Arc<Broker>,
    now: Instant,
    publisher: Attached,
    subscribers: Vec<Attached>,
}

impl Hall {
    fn new(subscribers: u32, qos: Qos) -> Self {
        let authenticator = Authenticator::with_credentials(true, None);
        let metrics = Arc::new(Metrics::new());
        metrics.black_box.configure(&flockmq::black_box::Settings::default());
        assert!(metrics.black_box.is_on(), "the black box is on by default");
        let broker = Broker::new(Settings::default(), authenticator, metrics, None);
        let (broker, now) = (Arc::new(broker), clock::now());
        let publisher = connect(&broker, now, "publisher");
        let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
        let subscribers = (0..subscribers).map(|number| {
            let client = connect(&broker, now, &format!("subscriber-{number}"));
            let filters = vec![
                SubscribeFilter { filter: TOPIC, options },
                SubscribeFilter { filter: OTHER_TOPIC, options },
            ];
            let subscribe = Subscribe {
                packet_id: PacketId::MAX,
                subscription_id: None,
                user: Default::default(),
                filters,
            };
            send(&broker, now, &client, Packet::Subscribe(subscribe));
            client
        });
        let subscribers = subscribers.collect();
        Self { broker, now, publisher, subscribers }
    }
}

fn connect(broker: &Broker, now: Instant, name: &str) -> Attached {
    let settings = Arc::new(session::Settings::default());
    let admission = broker.gatekeeper().admit(&Connect::new(V5, name), &settings, 0, None);
    let Ok(Admission::Granted(negotiated)) = admission else { panic!("everybody may connect") };
    let (wire, mut burst): (Arc<dyn Wire>, _) = (Arc::new(Sink), Burst::default());
    let attached = broker.connector().connect(now, &negotiated, &wire, &mut burst).unwrap();
    broker.flush(&mut burst);
    attached
}

fn send(broker: &Arc<Broker>, now: Instant, from: &Attached, packet: Packet<'_>) {
    let mut burst = Burst::default();
    let taken = broker.on_packet(now, &from.client, from.generation, packet, &mut burst);
    assert!(taken.is_ok(), "the connection was closed");
    broker.flush(&mut burst);
    from.client.flush();
}

#[divan::bench]
fn publish_to_500(bencher: Bencher<'_, '_>) {
    let hall = Hall::new(SUBSCRIBERS, Qos::AtMostOnce);
    bencher.bench_local(|| step_publish_to_500(&hall));
}

#[inline(never)]
fn step_publish_to_500(hall: &Hall) {
    send(&hall.broker, hall.now, &hall.publisher, Packet::Publish(publish(Qos::AtMostOnce)));
}

/// Includes the subscriber's PUBACK.
#[divan::bench]
fn publish_qos_1(bencher: Bencher<'_, '_>) {
    let hall = Hall::new(1, Qos::AtLeastOnce);
    let mut last_id = 0;
    bencher.bench_local(|| step_publish_qos_1(&hall, &mut last_id));
}

#[inline(never)]
fn step_publish_qos_1(hall: &Hall, last_id: &mut u16) {
    // Mirror the broker's sequence of Packet Identifiers.
    *last_id = last_id.checked_add(1).unwrap_or(1);
    send(&hall.broker, hall.now, &hall.publisher, Packet::Publish(publish(Qos::AtLeastOnce)));
    if let Some(id) = PacketId::new(*last_id) {
        send(
            &hall.broker,
            hall.now,
            &hall.subscribers[0],
            Packet::PubAck(PubAck::new(id, ReasonCode::Success)),
        );
    }
}

/// Handles the bytes of one read, as a connection does.
fn send_bytes(hall: &Hall, from: &Attached, mut bytes: &[u8]) {
    let mut burst = Burst::default();
    while let Ok(Some(header)) = codec::peek(bytes, u32::MAX) {
        let (frame, rest) = bytes.split_at(header.total_len);
        let packet = codec::decode(V5, frame).expect("a packet of ours");
        let mut run = Run::new(V5, u32::MAX, frame, rest);
        let taken =
            hall.broker.on_run(hall.now, &from.client, from.generation, &packet, &mut run, &mut burst);
        assert!(taken.is_ok(), "the connection was closed");
        bytes = &rest[run.taken().1..];
    }
    hall.broker.flush(&mut burst);
    from.client.flush();
}

/// Measures one read of 50 publishes that go to the topics in turn, and one with the subscriber's PUBACKs at QoS 1.
fn bench_burst(bencher: Bencher<'_, '_>, qos: Qos, topics: &[&'static str], step: fn(&Hall, &[u8], &[u8])) {
    let (hall, has_ids) = (Hall::new(1, qos), qos != Qos::AtMostOnce);
    let publishes = (1..=BURST).zip(topics.iter().cycle()).flat_map(|(id, &topic)| {
        let packet_id = PacketId::new(id).filter(|_| has_ids);
        encoded(&Packet::Publish(Publish { topic, packet_id, ..publish(qos) }))
    });
    let publishes: Vec<u8> = publishes.collect();
    let mut ids = (1..=u16::MAX).cycle().filter_map(PacketId::new);
    let acknowledgements = || -> Vec<u8> {
        let ids = ids.by_ref().take(if has_ids { usize::from(BURST) } else { 0 });
        ids.flat_map(|id| encoded(&Packet::PubAck(PubAck::new(id, ReasonCode::Success)))).collect()
    };
    bencher.with_inputs(acknowledgements).bench_local_refs(|answers| step(&hall, &publishes, answers));
}

#[divan::bench]
fn burst_qos_0(bencher: Bencher<'_, '_>) {
    bench_burst(bencher, Qos::AtMostOnce, &[TOPIC], step_burst_qos_0);
}

#[inline(never)]
fn step_burst_qos_0(hall: &Hall, publishes: &[u8], _: &[u8]) {
    send_bytes(hall, &hall.publisher, publishes);
}

#[divan::bench]
fn burst_qos_1(bencher: Bencher<'_, '_>) {
    bench_burst(bencher, Qos::AtLeastOnce, &[TOPIC], step_burst_qos_1);
}

#[inline(never)]
fn step_burst_qos_1(hall: &Hall, publishes: &[u8], acknowledgements: &[u8]) {
    send_bytes(hall, &hall.publisher, publishes);
    send_bytes(hall, &hall.subscribers[0], acknowledgements);
}

#[divan::bench]
fn mixed_burst_qos_1(bencher: Bencher<'_, '_>) {
    bench_burst(bencher, Qos::AtLeastOnce, &[TOPIC, OTHER_TOPIC], step_mixed_burst_qos_1);
}

#[inline(never)]
fn step_mixed_burst_qos_1(hall: &Hall, publishes: &[u8], acknowledgements: &[u8]) {
    // Without `black_box`, the compiler would merge this function with the equal one above.
    send_bytes(hall, &hall.publisher, black_box(publishes));
    send_bytes(hall, &hall.subscribers[0], acknowledgements);
}

/// A peer's next 1,000 routes.
#[divan::bench]
fn merge_routes(bencher: Bencher<'_, '_>) {
    let (me, peer) = (NodeId::new(1), NodeId::new(2));
    let key = |number| {
        let filter = format!("sensors/hall-{number}/+");
        RouteKey { filter: TopicFilter::parse(&filter).expect("a filter"), share: None, durable: false }
    };
    let changes = (0..ROUTES).map(|number| Change::Advertise(key(number))).collect();
    let delta = Delta { owner: peer, since: LogPosition { incarnation: 1, seq: 0 }, changes };
    let empty = || Routes::new(me, 1, 1 << 16);
    bencher.with_inputs(empty).bench_local_refs(|routes| step_merge_routes(routes, &delta));
}

#[inline(never)]
fn step_merge_routes(routes: &mut Routes, delta: &Delta) {
    routes.on_delta(delta);
}

const FIRST_ID: MessageId = MessageId { node: u128::MAX / 3, incarnation: 1 << 40, seq: 1 << 20 };

fn publication(qos: Qos) -> Publication<'static> {
    Publication {
        topic: TopicRef::parse(TOPIC).expect("a topic"),
        payload: &PAYLOAD,
        qos,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: Some("publisher"),
        tag: Tag::NONE,
    }
}

/// Encodes a message for a peer, and decodes it.
#[divan::bench]
fn peer_frame(bencher: Bencher<'_, '_>) {
    let (publication, mut out) = (publication(Qos::AtMostOnce), Vec::with_capacity(1 << 10));
    bencher.bench_local(|| step_peer_frame(black_box(&publication), &mut out));
}

#[inline(never)]
fn step_peer_frame(publication: &Publication<'_>, out: &mut Vec<u8>) {
    out.clear();
    let publish = frame::publish::Publish::new(1, publication, clock::now).expect("no expiry");
    publish.encode(out).expect("a short message");
    assert!(ForwardData::decode(out[frame::HEADER_LEN - 1], &out[frame::HEADER_LEN..]).is_ok());
}

/// Delivers a run of 50 messages from a peer.
#[divan::bench]
fn peer_run(bencher: Bencher<'_, '_>) {
    let (hall, publication) = (Hall::new(1, Qos::AtMostOnce), publication(Qos::AtMostOnce));
    let payloads = [publication.payload; BURST as usize];
    let run = PublishRun { first: FIRST_ID, publication: &publication, payloads: &payloads };
    bencher.bench_local(|| step_peer_run(&hall, &run));
}

#[inline(never)]
fn step_peer_run(hall: &Hall, run: &PublishRun<'_>) {
    hall.broker.burst().on_run(hall.now, NodeId::new(run.first.node), None, run);
}

/// Encodes the log of 50 deliveries and their ends, and applies it to a standby's replica.
#[divan::bench]
fn replicate(bencher: Bencher<'_, '_>) {
    let (now, mut replica, qos) = (clock::now(), Replica::default(), Qos::AtLeastOnce);
    replica.apply(now, &session_log::encode(&[Entry::Begun(1)], now)).expect("a batch of ours");
    let kept = (1..=BURST).map(|number| {
        let (place, message) = (u64::from(number), publication(qos).to_message());
        let id = Some(MessageId { seq: FIRST_ID.seq + place, ..FIRST_ID });
        let copy = session::Queued {
            message,
            qos,
            retain: false,
            subscription_ids: Box::default(),
            share: None,
            id,
        };
        session::Change::Kept { place, copy, id: PacketId::new(number) }
    });
    let gone = (1..=BURST).map(|number| session::Change::Gone { place: number.into(), message: None });
    let entries = [Entry::Changes(1, kept.collect()), Entry::Changes(1, gone.collect())];
    bencher.bench_local(|| step_replicate(now, &entries, &mut replica));
}

#[inline(never)]
fn step_replicate(now: Instant, entries: &[Entry], replica: &mut Replica) {
    assert!(replica.apply(now, &session_log::encode(entries, now)).is_ok());
}
