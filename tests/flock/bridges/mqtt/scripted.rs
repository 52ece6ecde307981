//! The test plays the other broker, for the answers and moments that mosquitto cannot be made to choose.

use std::io::{ErrorKind, Write as _};
use std::net::{TcpListener, TcpStream};

use super::{
    UP_AND_DOWN, bridge, client, payloads, rejection, restart, site, subscriber, wait_connected, wait_count,
    wait_drained, wait_listed,
};
use crate::fixtures::terminal::assert_has;
use crate::support::flock::Flock;
use crate::support::inbox::Properties;
use crate::support::wire::{
    self, CONNACK, CONNECT, Fields, PINGREQ, PINGRESP, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, Packet,
    SUBACK, SUBSCRIBE,
};
use crate::support::{PATIENCE, wait_for};

const QOS_1: u8 = PUBLISH | 2;
const QOS_2: u8 = PUBLISH | 4;
const DUP: u8 = 8;

/// One connection of the bridge.
struct Peer(TcpStream, Vec<u8>);

impl Peer {
    /// Answers the CONNECT, and returns it too.
    fn accept(listener: &TcpListener, connack: &[u8]) -> (Self, Packet) {
        let (stream, _) = wait_for("the bridge connects", PATIENCE, || listener.accept().ok());
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut peer = Self(stream, Vec::new());
        let connect = peer.expect(CONNECT);
        peer.send(CONNACK, connack);
        (peer, connect)
    }

    /// Also grants a subscription of MQTT 3, and answers the first ping.
    fn working(listener: &TcpListener, connack: &[u8]) -> Self {
        let (mut peer, _) = Self::accept(listener, connack);
        while let Packet { first_byte: SUBSCRIBE, body } = peer.read() {
            peer.send(SUBACK, &[body[0], body[1], 2]);
        }
        peer.send(PINGRESP, &[]);
        peer
    }

    #[track_caller]
    fn read(&mut self) -> Packet {
        self.try_read().expect("the bridge has closed the connection")
    }

    /// Returns `None` if the bridge has closed the connection.
    #[track_caller]
    fn try_read(&mut self) -> Option<Packet> {
        match Packet::read(&mut self.0, &mut self.1) {
            Err(error) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
                None
            }
            packet => Some(packet.expect("the bridge sends a packet")),
        }
    }

    #[track_caller]
    fn expect(&mut self, first_byte: u8) -> Packet {
        let packet = self.read();
        assert_eq!(packet.first_byte, first_byte, "{packet:?}");
        packet
    }

    /// Returns the Packet Identifier of the next PUBLISH.
    #[track_caller]
    fn message(&mut self, first_byte: u8, payload: &str) -> [u8; 2] {
        let mut packet = self.read();
        // A short Keep Alive may be over before the message is sent.
        while packet.first_byte == PINGREQ {
            self.send(PINGRESP, &[]);
            packet = self.read();
        }
        assert_eq!(packet.first_byte, first_byte, "{packet:?}");
        assert!(packet.body.ends_with(payload.as_bytes()), "{payload} in {packet:?}");
        let mut fields = Fields(&packet.body);
        fields.string();
        fields.two_bytes().to_be_bytes()
    }

    fn send(&mut self, first_byte: u8, body: &[u8]) {
        self.0.write_all(&wire::packet(first_byte, body)).unwrap();
    }
}

fn start(lines: &str) -> (TcpListener, Flock) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let flock = site(bridge(listener.local_addr().unwrap(), lines));
    (listener, flock)
}

#[test]
fn receive_maximum_server_keep_alive_and_a_full_quota_are_obeyed() {
    let (listener, flock) = start("out = [{ source = '#' }]");
    client(flock.nodes[0].mqtt(), "sensor").publish_many("a", 3);
    let mut peer = Peer::working(&listener, &[0, 0, 6, 0x21, 0, 2, 0x13, 0, 1]);
    let ids = ["0", "1"].map(|payload| peer.message(QOS_1, payload));
    peer.expect(PINGREQ);
    drop(peer);
    let mut peer = Peer::working(&listener, &[1, 0, 0]);
    assert_eq!(peer.message(QOS_1 | DUP, "0"), ids[0]);
    peer.send(PUBACK, &[ids[0][0], ids[0][1], 0x97]);
    for (first_byte, payload) in [(QOS_1, "0"), (QOS_1 | DUP, "1"), (QOS_1, "2")] {
        let id = peer.message(first_byte, payload);
        peer.send(PUBACK, &id);
    }
    wait_drained(&flock.nodes[0]);
    wait_connected(&flock.nodes[0]);
}

#[test]
fn a_message_that_ends_five_working_connections_is_rejected() {
    let (listener, flock) =
        start("version = '3.1.1'\ndead_letter = 'dead'\nout = [{ source = '$aws/#', qos = 2 }]");
    let mut sensor = subscriber(flock.nodes[0].mqtt(), "dead");
    sensor.publish("$aws/forbidden", b"bad", 1);
    sensor.publish("$aws/things", b"good", 2);
    // Neither a connection with two messages nor one that never works counts.
    Peer::working(&listener, &[0, 0]).message(QOS_1, "bad");
    (0..5).for_each(|_| drop(Peer::accept(&listener, &[1, 0])));
    (0..5).for_each(|_| _ = Peer::working(&listener, &[1, 0]).message(QOS_1 | DUP, "bad"));
    assert_has(&rejection(&mut sensor), "caused 5 disconnects");
    (0..4).for_each(|_| _ = Peer::working(&listener, &[1, 0]).message(QOS_2 | DUP, "good"));
    let mut peer = Peer::working(&listener, &[1, 0]);
    let id = peer.message(QOS_1 | DUP, "good");
    peer.send(PUBACK, &id);
    wait_drained(&flock.nodes[0]);
}

#[test]
fn subscriptions_go_in_eights_and_a_refused_one_is_repeated() {
    let rules: String = (1..=9).map(|number| format!("[[bridge.in]]\nsource = '{number}'\n")).collect();
    let (listener, flock) = start(&format!("version = '3.1.1'\n{rules}"));
    assert_eq!(Peer::accept(&listener, &[0, 1]).1.body[6], 0x84);
    let (mut peer, connect) = Peer::accept(&listener, &[0, 0]);
    assert_eq!(connect.body[6], 4, "try_private is given up");
    let answer = |peer: &mut Peer, codes: &[u8]| {
        let body = peer.expect(SUBSCRIBE).body;
        assert_eq!(body.len(), 2 + 4 * codes.len());
        peer.send(SUBACK, &[&body[..2], codes].concat());
    };
    answer(&mut peer, &[1; 8]);
    answer(&mut peer, &[0x80]);
    peer.expect(PINGREQ);
    peer.send(PINGRESP, &[]);
    wait_listed(&flock.nodes[0], "refused the subscription to 9");
    answer(&mut peer, &[1]);
    wait_connected(&flock.nodes[0]);
}

#[test]
fn each_step_of_qos_2_resumes_under_its_identifier() {
    let (listener, mut flock) = start(&format!("version = '3.1.1'\n{UP_AND_DOWN}"));
    let node = &mut flock.nodes[0];
    subscriber(node.mqtt(), "down/#").disconnect();
    client(node.mqtt(), "sensor").publish("up/a", b"out", 2);
    let send_in = |peer: &mut Peer, flags: u8, payload: &str| {
        peer.send(QOS_2 | flags, format!("\0\x04down\0\x07{payload}").as_bytes());
        assert_eq!(peer.expect(PUBREC).packet_id(), 7);
    };
    let mut peer = Peer::working(&listener, &[1, 0]);
    // The resumed session may hold the identifier from an earlier queue.
    let id = peer.expect(PUBREL).packet_id().to_be_bytes();
    peer.send(PUBCOMP, &id);
    assert_eq!(peer.message(QOS_2, "out"), id);
    send_in(&mut peer, 0, "first");
    restart(node);
    peer = Peer::working(&listener, &[1, 0]);
    assert_eq!(peer.message(QOS_2 | DUP, "out"), id);
    send_in(&mut peer, DUP, "first");
    peer.send(PUBREC, &id);
    peer.expect(PUBREL);
    restart(node);
    // The other broker has lost its session, and uses the unreleased identifier again.
    peer = Peer::working(&listener, &[0, 0]);
    assert_eq!(peer.expect(PUBREL).body, id);
    peer.send(PUBCOMP, &id);
    send_in(&mut peer, 0, "second");
    peer.send(PUBREL, &[0, 7]);
    peer.expect(PUBCOMP);
    assert_eq!(payloads(&mut client(node.mqtt(), "subscriber"), 2), ["first", "second"]);
    wait_drained(node);
}

#[test]
fn messages_that_may_not_wait_are_dropped() {
    let (listener, flock) = start("queue_qos0 = false\nmax_message_rate = 1\nout = [{ source = '#' }]");
    let node = &flock.nodes[0];
    drop(Peer::accept(&listener, &[0, 0x88, 0]));
    wait_count(node, "retries", 1);
    let mut sensor = client(node.mqtt(), "sensor");
    sensor.publish("a", b"volatile", 0);
    sensor.publish("a", b"first", 1);
    // The rate limit holds this one back for all of its time.
    sensor.publish_with("a", b"brief", 1, &Properties { message_expiry: Some(1), ..Properties::default() });
    let mut peer = Peer::working(&listener, &[0, 0, 0]);
    let id = peer.message(QOS_1, "first");
    peer.send(PUBACK, &id);
    wait_drained(node);
    assert_eq!(
        ["offline", "expired"].map(|it| node.metric_of("flockmq_messages_dropped_total", it)),
        [1.0; 2]
    );
}

#[test]
fn a_discarded_message_is_sent_again_although_later_ones_are_acknowledged() {
    let (listener, flock) = start("version = '3.1.1'\ntimeout = '2s'\nout = [{ source = '#' }]");
    let mut sensor = client(flock.nodes[0].mqtt(), "sensor");
    let mut peer = Peer::working(&listener, &[0, 0]);
    sensor.publish("a", b"alarm", 1);
    let discarded = peer.message(QOS_1, "alarm");
    wait_for("the bridge gives up the connection", PATIENCE, || {
        sensor.publish("a", b"reading", 1);
        let Some(packet) = peer.try_read() else { return Some(()) };
        let mut fields = Fields(&packet.body);
        fields.string();
        // The bridge may have closed the connection by now.
        _ = peer.0.write_all(&wire::packet(PUBACK, &fields.two_bytes().to_be_bytes()));
        None
    });
    assert_eq!(Peer::working(&listener, &[1, 0]).message(QOS_1 | DUP, "alarm"), discarded);
}
