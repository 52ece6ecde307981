//! The server's DISCONNECT is always written, and is the last packet.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use flockmq_mqtt::codec::{Packet, Publish, Qos, peek};
use flockmq_mqtt::session::Negotiated;
use parking_lot::Mutex;

use super::super::{Attached, Duty, NotYet};
use super::*;

/// A socket that runs a callback during its next write, to simulate another thread.
#[derive(Default)]
struct Interrupted {
    written: Mutex<Vec<u8>>,
    interruption: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    has_attentive_owner: bool,
    has_lost_lease: AtomicBool,
}

impl Wire for Interrupted {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let interruption = self.interruption.lock().take();
        if let Some(interrupt) = interruption {
            interrupt();
        }
        self.written.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn wake(&self) {}

    fn is_forbidden(&self) -> bool {
        self.has_lost_lease.load(Ordering::Relaxed)
    }

    fn takes_last_packets(&self) -> bool {
        self.has_attentive_owner
    }
}

fn admit(node: &Node) -> Box<Negotiated> {
    let connect = Connect::new(V5, "reader");
    match node.broker.gatekeeper().admit(&connect, &node.sessions, 1, None) {
        Ok(Admission::Granted(negotiated)) => negotiated,
        _ => panic!("the CONNECT is accepted"),
    }
}

impl Interrupted {
    fn attach(self: &Arc<Self>, node: &Node) -> Attached {
        let negotiated = admit(node);
        let wire: Arc<dyn Wire> = Arc::clone(self) as Arc<dyn Wire>;
        let mut burst = Burst::default();
        let attached =
            node.broker.connector().connect(node.clock.now(), &negotiated, &wire, &mut burst).unwrap();
        node.broker.flush(&mut burst);
        attached.client.flush();
        attached
    }

    /// The first bytes of all packets that were written.
    fn packets(&self) -> Vec<u8> {
        let written = self.written.lock();
        let (mut at, mut packets) = (0, Vec::new());
        while let Ok(Some(header)) = peek(&written[at..], u32::MAX) {
            packets.push(written[at]);
            at += header.total_len;
        }
        packets
    }
}

const CONNACK: u8 = 0x20;
const PINGRESP: u8 = 0xD0;
const DISCONNECT: u8 = 0xE0;

/// [MQTT5-3.14.4-1]
#[test]
fn no_packet_follows_the_servers_disconnect() {
    let node = Node::new();
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
        for filter in ["t", "$share/g/t"] {
            let (reader, publisher) = (node.durable("reader"), node.client("publisher"));
            reader.subscribe(filter, qos);
            reader.stop_reading();
            publisher.publish("t", "before", qos);
            node.broker.clients().refuse(
                reader.client(),
                reader.client().generation(),
                ReasonCode::MalformedPacket,
            );
            publisher.publish("t", "after", qos);
            reader.let_through();
            let (client, generation) = (reader.client(), reader.client().generation());
            node.broker.on_writable(node.clock.now(), client, generation);
            let received = reader.received();
            assert_eq!(received.len(), 2, "{received:?}");
            assert!(received[0].starts_with("PUBLISH t:before"), "{received:?}");
            assert!(received[1].starts_with("DISCONNECT"), "{received:?}");
            reader.lose_connection();
            let back = node.durable("reader");
            let kept = back.received();
            let has_after = kept.iter().any(|line| line.starts_with("PUBLISH t:after"));
            assert_eq!(has_after, qos == Qos::AtLeastOnce, "{kept:?}");
            drop(node.client("reader"));
        }
    }
}

#[test]
fn connection_is_closed_once_its_disconnect_is_written() {
    let node = Node::new();
    let reader = node.client("reader");
    let (client, generation) = (reader.client(), reader.client().generation());
    reader.subscribe("t", Qos::AtMostOnce);
    reader.stop_reading();
    node.client("publisher").publish("t", "1", Qos::AtMostOnce);
    assert_eq!(client.duty(generation), Duty::AwaitRoom);
    node.broker.clients().refuse(client, generation, ReasonCode::MalformedPacket);
    assert_eq!(client.duty(generation), Duty::Part { room: true });
    reader.let_through();
    node.broker.on_writable(node.clock.now(), client, generation);
    assert_eq!(client.duty(generation), Duty::Close);
    reader.break_line();
}

#[test]
fn a_connection_that_fails_is_not_waited_for() {
    let node = Node::new();
    let reader = node.client("reader");
    reader.break_line();
    node.broker.clients().refuse(reader.client(), reader.client().generation(), ReasonCode::MalformedPacket);
    assert!(reader.is_closed());
}

/// A thread that is writing when the DISCONNECT is appended sends it too, and the connection task waits for
/// that.
#[test]
fn disconnect_appended_during_a_write_is_sent() {
    type Act = fn(&Node, &Attached);
    let check = |act: Act| {
        let node = Node::new();
        let wire = Arc::new(Interrupted::default());
        let attached = wire.attach(&node);
        let (client, generation) = (Arc::clone(&attached.client), attached.generation);
        let now = node.clock.now();
        let (broker, metrics) = (Arc::clone(&node.broker), Arc::clone(&node.metrics));
        let sessions = Arc::clone(&node.sessions);
        *wire.interruption.lock() = Some(Box::new(move || {
            let clock = Clock(Rc::new(Cell::new(now)));
            let _auditor = Auditor(Arc::clone(&metrics));
            let node = Node { _auditor, broker, metrics, sessions, clock };
            let attached = Attached { client: Arc::clone(&client), generation };
            act(&node, &attached);
            assert_eq!(client.duty(generation), Duty::Part { room: false });
        }));
        let mut burst = Burst::default();
        let ping = flockmq_mqtt::codec::Packet::PingReq;
        let sent = node.broker.on_packet(now, &attached.client, generation, ping, &mut burst);
        assert_eq!(sent, Ok(()));
        attached.client.flush();
        assert_eq!(wire.packets(), [CONNACK, PINGRESP, DISCONNECT]);
        assert_eq!(attached.client.duty(generation), Duty::Close);
    };
    check(|node, it| node.broker.clients().refuse(&it.client, it.generation, ReasonCode::MalformedPacket));
    check(|node, _| drop(node.durable("reader"))); // Takes over.
    check(|node, _| drop(node.broker.shutdown(node.clock.now())));
    check(|_, it| it.client.close_isolated());
}

/// A redirected client's last packets are processed first.
#[test]
fn last_packets_are_processed_before_a_redirect() {
    let node = Node::new();
    let watcher = node.connect(&Connect::new(V5, "watcher"));
    watcher.subscribe("#", Qos::AtMostOnce);
    let line = Arc::new(Interrupted { has_attentive_owner: true, ..Interrupted::default() });
    let Attached { client, generation } = line.attach(&node);
    client.give_notice(ReasonCode::UseAnotherServer, None);
    assert_eq!(client.duty(generation), Duty::TakeLastPackets);
    let newcomers = client.take_newcomers(generation);
    let mut burst = Burst::default();
    let publish = Packet::Publish(Publish::new("last", b""));
    node.broker.on_packet(node.clock.now(), &client, generation, publish, &mut burst).unwrap();
    node.broker.flush(&mut burst);
    client.let_in(generation, newcomers);
    assert_eq!(client.duty(generation), Duty::Close);
    assert_eq!(line.packets(), [CONNACK, DISCONNECT]);
    assert_eq!(watcher.received(), ["CONNACK Success", "PUBLISH last: q0"]);
}

/// Two connections race: one attaches after the other has checked for last packets.
#[test]
fn shutdown_refuses_a_client_that_was_waiting_for_its_session() {
    let node = Node::new();
    let negotiated = admit(&node);
    node.broker.shutdown(node.clock.now());
    let wire: Arc<dyn Wire> = Arc::new(Interrupted::default());
    let attached =
        node.broker.connector().connect(node.clock.now(), &negotiated, &wire, &mut Burst::default());
    assert_eq!(attached.map(drop), Err(ReasonCode::ServerUnavailable));
    assert_eq!(node.metrics.sessions.get(), 0);
}

#[test]
fn takeover_asks_for_the_last_packets_of_a_connection_that_was_faster() {
    let node = Node::new();
    let attentive = || Arc::new(Interrupted { has_attentive_owner: true, ..Interrupted::default() });
    let negotiated = admit(&node);
    assert!(node.broker.clients().last_packets(&negotiated.client_id, None).is_none(), "nobody is there");
    let faster = attentive().attach(&node);
    let wire: Arc<dyn Wire> = attentive();
    let connect = |heard| {
        let mut burst = Burst::default();
        node.broker
            .connector()
            .connect_behind(node.clock.now(), &negotiated, &wire, heard, &mut burst)
            .map(|it| it.generation)
    };
    assert_eq!(connect(None), Err(NotYet::Unheard));
    assert_eq!(faster.client.duty(faster.generation), Duty::Wait, "it is still in");
    let last = node
        .broker
        .clients()
        .last_packets(&negotiated.client_id, None)
        .expect("it may have something to say");
    assert_eq!(faster.client.duty(faster.generation), Duty::TakeLastPackets);
    assert!(connect(Some(&last)).is_ok(), "it was heard, or had its time");
}

/// A node that resumes from a pause may learn that its client has moved before it notices the end of its lease.
#[test]
fn node_without_a_lease_writes_only_a_disconnect_whatever_closes_the_connection() {
    let acts: [fn(&Node, &Attached); 3] = [
        |_, attached| attached.client.flush(),
        |_, attached| attached.client.close(attached.generation, ReasonCode::SessionTakenOver),
        |node, _| drop(node.client("reader")),
    ];
    for act in acts {
        let node = Node::new();
        let wire = Arc::new(Interrupted::default());
        let attached = wire.attach(&node);
        let Attached { client, generation } = &attached;
        let mut burst = Burst::default();
        node.broker.on_packet(node.clock.now(), client, *generation, Packet::PingReq, &mut burst).unwrap();
        wire.has_lost_lease.store(true, Ordering::Relaxed);
        act(&node, &attached);
        node.broker.flush(&mut burst);
        assert_eq!(wire.packets(), [CONNACK, DISCONNECT]);
        let written = wire.written.lock();
        let disconnect = &written[peek(&written, u32::MAX).unwrap().unwrap().total_len..];
        assert_eq!(disconnect[2], ReasonCode::UseAnotherServer as u8);
    }
}

/// Otherwise the client would take the empty session for its expired one.
#[test]
fn new_session_ends_if_the_node_discards_its_connack() {
    let node = Node::new();
    let lose_connack = |name| {
        let connect = resuming(name, 3_600);
        let Ok(Admission::Granted(negotiated)) =
            node.broker.gatekeeper().admit(&connect, &node.sessions, 1, None)
        else {
            panic!("the CONNECT is accepted")
        };
        let wire: Arc<dyn Wire> = Arc::new(Interrupted::default());
        let mut burst = Burst::default();
        let Attached { client, generation } =
            node.broker.connector().connect(node.clock.now(), &negotiated, &wire, &mut burst).unwrap();
        client.close_isolated();
        node.broker.flush(&mut burst);
        node.broker.lifecycle().on_closed(node.clock.now(), &client, generation);
        node.connect(&connect).take("CONNACK")
    };
    node.durable("known").disconnect();
    assert_eq!(lose_connack("known"), "Success present");
    assert_eq!(lose_connack("new"), "Success");
}
