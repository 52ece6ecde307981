//! Backpressure and memory limits, with mock sockets of limited capacity and a manual clock.

use std::io;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use flockmq_auth::Authenticator;
use flockmq_cluster::NodeId;
use flockmq_mqtt::codec::{
    Connect, ConnectProperties, ProtocolVersion, Publish, PublishProperties, Qos, RetainHandling, Subscribe,
    SubscribeFilter, SubscribeOptions, UserProperties, peek,
};
use flockmq_mqtt::session;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use parking_lot::Mutex;

use super::super::*;

const V5: ProtocolVersion = ProtocolVersion::V5;
const OUTBOX_BYTES_MAX: usize = 4 << 10;

/// A mock socket with limited capacity that records its output.
#[derive(Default)]
struct Socket {
    room: AtomicUsize,
    written: Mutex<Vec<u8>>,
}

impl Wire for Socket {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let room = self.room.load(Ordering::Relaxed);
        if room == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let len = room.min(bytes.len());
        self.room.store(room - len, Ordering::Relaxed);
        self.written.lock().extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn wake(&self) {}
}

impl Socket {
    /// Counts the PUBLISH packets written.
    fn publishes(&self) -> usize {
        let written = self.written.lock();
        let (mut at, mut publishes) = (0, 0);
        while let Ok(Some(header)) = peek(&written[at..], u32::MAX) {
            publishes += usize::from(written[at] >> 4 == 3);
            at += header.total_len;
        }
        publishes
    }
}

struct Case {
    broker: Arc<Broker>,
    sessions: Arc<session::Settings>,
    now: Instant,
}

struct Peer {
    socket: Arc<Socket>,
    attached: Attached,
}

impl Case {
    fn new() -> Self {
        Self::with(Settings::default())
    }

    fn with(settings: Settings) -> Self {
        let sessions = session::Settings { outbox_bytes_max: OUTBOX_BYTES_MAX, ..Default::default() };
        let authenticator = Authenticator::with_credentials(true, None);
        let broker = Broker::new(settings, authenticator, Arc::new(Metrics::new()), None);
        Self { broker: Arc::new(broker), sessions: Arc::new(sessions), now: clock::now() }
    }

    fn connect(&self, name: &str, clean_start: bool, expiry: u32) -> Peer {
        let properties = ConnectProperties { session_expiry: Some(expiry), ..Default::default() };
        let connect = Connect { clean_start, properties, ..Connect::new(V5, name) };
        let negotiated = self.broker.gatekeeper().negotiate(&connect, &self.sessions, 1).unwrap();
        let socket = Arc::new(Socket { room: AtomicUsize::new(usize::MAX), ..Default::default() });
        let wire = Arc::clone(&socket) as Arc<dyn Wire>;
        let mut burst = Burst::default();
        let attached = self.broker.connector().connect(self.now, &negotiated, &wire, &mut burst).unwrap();
        self.broker.flush(&mut burst);
        Peer { socket, attached }
    }

    fn send(&self, peer: &Peer, packet: Packet<'_>) {
        let mut burst = Burst::default();
        let Attached { client, generation } = &peer.attached;
        self.broker.on_packet(self.now, client, *generation, packet, &mut burst).unwrap();
        self.broker.flush(&mut burst);
        client.flush();
    }

    fn subscribe(&self, peer: &Peer, filter: &str, qos: Qos) {
        let options = SubscribeOptions {
            qos,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::SendAlways,
        };
        let packet_id = flockmq_mqtt::codec::PacketId::new(1).unwrap();
        let filters = vec![SubscribeFilter { filter, options }];
        let user = UserProperties::default();
        self.send(peer, Packet::Subscribe(Subscribe { packet_id, subscription_id: None, user, filters }));
    }

    fn publish(&self, peer: &Peer, topic: &str, payload: &[u8], retain: bool) {
        let properties = PublishProperties::default();
        let (dup, qos, packet_id) = (false, Qos::AtMostOnce, None);
        self.send(peer, Packet::Publish(Publish { dup, qos, retain, topic, packet_id, properties, payload }));
    }

    /// Acts as the connection task until no work is left.
    fn settle(&self, peer: &Peer) {
        let Attached { client, generation } = &peer.attached;
        while client.duty(*generation) == Duty::AwaitRoom {
            self.broker.on_writable(self.now, client, *generation);
        }
    }

    fn close(&self, peer: Peer) {
        self.broker.lifecycle().on_closed(self.now, &peer.attached.client, peer.attached.generation);
    }
}

#[test]
fn retained_replay_continues_after_filling_only_the_outbox() {
    let case = Case::new();
    let publisher = case.connect("publisher", true, 0);
    for n in 0..50 {
        case.publish(&publisher, &format!("kept/{n}"), &[0; 1_000], true);
    }
    let subscriber = case.connect("subscriber", true, 0);
    case.subscribe(&subscriber, "kept/#", Qos::AtMostOnce);
    case.settle(&subscriber);
    assert_eq!(subscriber.socket.publishes(), 50);
}

#[test]
fn backpressure_pauses_a_client_that_sends_without_reading() {
    let case = Case::new();
    let client = case.connect("client", true, 0);
    let Attached { client: state, generation } = &client.attached;
    client.socket.room.store(0, Ordering::Relaxed);
    for answers in 1..=OUTBOX_BYTES_MAX {
        case.send(&client, Packet::PingReq);
        let expected = if answers < OUTBOX_BYTES_MAX { Duty::AwaitRoom } else { Duty::AwaitRoomOnly };
        assert_eq!(state.duty(*generation), expected, "{answers} answers of two bytes");
    }
    client.socket.room.store(usize::MAX, Ordering::Relaxed);
    case.broker.on_writable(case.now, state, *generation);
    case.settle(&client);
    assert_eq!(state.duty(*generation), Duty::Wait);
}

/// The outbox may exceed its limit by one message, so that a message larger than the limit can be sent.
#[test]
fn slow_consumer_is_bounded_by_its_outbox_limit() {
    for payload in [10, 500, 100_000] {
        let case = Case::new();
        let [publisher, client] = ["publisher", "client"].map(|name| case.connect(name, true, 0));
        case.subscribe(&client, "t", Qos::AtMostOnce);
        // Bytes being written count too.
        for room in [0, 100, 0, 5_000, 0] {
            client.socket.room.store(room, Ordering::Relaxed);
            let Attached { client: state, generation } = &client.attached;
            case.broker.on_writable(case.now, state, *generation);
            for _ in 0..2 * OUTBOX_BYTES_MAX / payload + 2 {
                case.publish(&publisher, "t", &vec![0; payload], false);
                let waiting = state.with_state(|state| state.outbox.len());
                assert!(waiting < OUTBOX_BYTES_MAX + payload + 10, "{waiting} bytes, {payload} each");
            }
        }
    }
}

#[test]
fn slow_consumers_share_a_memory_limit_that_spares_other_clients() {
    const ALL_MAX: usize = 5 * OUTBOX_BYTES_MAX;
    const MESSAGES: usize = 100;
    let sessions = SessionsSettings { outbox_memory_max: ALL_MAX, ..SessionsSettings::default() };
    let case = Case::with(Settings { sessions, ..Settings::default() });
    let [publisher, reader] = ["publisher", "reader"].map(|name| case.connect(name, true, 0));
    case.subscribe(&reader, "t", Qos::AtMostOnce);
    let stalled: Vec<Peer> = (0..20).map(|n| case.connect(&format!("stalled{n}"), true, 0)).collect();
    for client in &stalled {
        case.subscribe(client, "t", Qos::AtMostOnce);
        client.socket.room.store(0, Ordering::Relaxed);
    }
    for _ in 0..MESSAGES {
        case.publish(&publisher, "t", &[0; 100], false);
        let waiting = case.broker.context.metrics.outbox_bytes.get() as usize;
        assert!(waiting < ALL_MAX + 20 * 110, "{waiting} bytes wait");
    }
    assert!(ALL_MAX <= case.broker.context.metrics.outbox_bytes.get() as usize);
    assert_eq!(reader.socket.publishes(), MESSAGES);
    for client in &stalled {
        client.socket.room.store(usize::MAX, Ordering::Relaxed);
        case.settle(client);
    }
    assert_eq!(case.broker.context.metrics.outbox_bytes.get(), 0);
    let before: Vec<usize> = stalled.iter().map(|client| client.socket.publishes()).collect();
    case.publish(&publisher, "t", &[0; 100], false);
    for (client, before) in stalled.iter().zip(before) {
        assert_eq!(client.socket.publishes(), before + 1, "whoever reads again gets everything again");
    }
}

#[test]
fn node_wide_queue_limit_leaves_each_session_a_share() {
    let sessions = SessionsSettings { queued_max: 100, ..SessionsSettings::default() };
    let mut case = Case::with(Settings { sessions, ..Settings::default() });
    case.sessions = Arc::new(session::Settings { queue_len_max: 160, ..Default::default() });
    for name in ["first", "second"] {
        let client = case.connect(name, false, 3_600);
        case.subscribe(&client, &format!("{name}/#"), Qos::AtLeastOnce);
        case.close(client);
    }
    let publisher = case.connect("publisher", true, 0);
    let publish = |topic: &str| {
        let (qos, packet_id) = (Qos::AtLeastOnce, flockmq_mqtt::codec::PacketId::new(1));
        case.send(&publisher, Packet::Publish(Publish { qos, packet_id, ..Publish::new(topic, b"x") }));
        case.broker.context.metrics.queued.get()
    };
    // Above three quarters of the node's limit, a queue beyond its share stops growing, while others can
    // still use theirs.
    assert_eq!((0..200).fold(0, |_, _| publish("first/t")), 75);
    assert_eq!((0..200).fold(0, |_, _| publish("second/t")), 75 + 10);
}

#[test]
fn backpressure_resumes_publishers_in_order() {
    let mut case = Case::new();
    let (near, far) = (Bottleneck::Peer(NodeId::new(1)), Bottleneck::Peer(NodeId::new(2)));
    let publishers: Vec<Peer> = (0..4).map(|n| case.connect(&format!("publisher{n}"), true, 0)).collect();
    for (publisher, bottleneck) in publishers.iter().zip([near, far, near, near]) {
        let Attached { client, generation } = &publisher.attached;
        assert!(case.broker.backpressure().pause(case.now, client, *generation, bottleneck));
    }
    // A client that reconnects while paused blocks nobody, and its new connection is not paused.
    let again = case.connect("publisher2", true, 0);
    let check = |expected: [Duty; 4]| {
        let duty = |peer: &Peer| peer.attached.client.duty(peer.attached.generation);
        assert_eq!([&publishers[0], &publishers[1], &again, &publishers[3]].map(duty), expected);
    };
    check([Duty::AwaitWakeUp, Duty::AwaitWakeUp, Duty::Wait, Duty::AwaitWakeUp]);
    case.now += Duration::from_secs(2);
    case.broker.backpressure().resume(case.now, near, 1);
    check([Duty::Wait, Duty::AwaitWakeUp, Duty::Wait, Duty::AwaitWakeUp]);
    case.broker.backpressure().resume(case.now, near, usize::MAX);
    check([Duty::Wait, Duty::AwaitWakeUp, Duty::Wait, Duty::Wait]);
    case.broker.backpressure().resume(case.now, far, usize::MAX);
    check([Duty::Wait; 4]);
    assert_eq!(case.broker.context.metrics.throttled_seconds.get(), 8.0);
}

#[test]
fn session_expiry_timer_does_not_keep_an_ended_session_in_memory() {
    let case = Case::new();
    let first = case.connect("client", true, u32::MAX - 1);
    let ended = Arc::downgrade(&first.attached.client);
    case.close(first);
    assert!(ended.upgrade().is_some(), "the session waits for its client");
    let _second = case.connect("client", true, 0);
    assert!(ended.upgrade().is_none());
}

#[test]
fn a_walk_meets_each_lasting_session_once_while_others_come() {
    let case = Case::new();
    let add = |name: String| case.close(case.connect(&name, false, 3_600));
    (0..6_000).for_each(|number| add(format!("old{number}")));
    let walk = case.broker.clients.walk(|client| Some(client.id().as_str().to_owned()));
    (0..1_000).for_each(|number| add(format!("new{number}")));
    let (mut old, new): (Vec<String>, Vec<String>) = walk.partition(|name| name.starts_with("old"));
    assert!((1..1_000).contains(&new.len()), "only the later slice has new sessions");
    assert_eq!(old.len(), 6_000);
    old.sort_unstable();
    old.dedup();
    assert_eq!(old.len(), 6_000);
}

#[test]
fn reconnections_do_not_pile_up_timers() {
    let mut case = Case::new();
    for _ in 0..10_000 {
        let client = case.connect("client", false, 3_600);
        case.close(client);
        case.now += Duration::from_millis(1);
    }
    assert!(case.broker.clients.timer_count() < 2_000);
    assert_eq!(case.broker.clients.all().len(), 1);
    while case.broker.on_tick(case.now + Duration::from_secs(3_600)) {}
    assert_eq!(case.broker.clients.all().len(), 0, "the timer of the last connection is still there");
}
