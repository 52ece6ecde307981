//! A session that gives memory back forgets nothing.

use super::*;

fn clean() -> Peer {
    Peer::connected(&connect(V5, true, ConnectProperties::default()), Settings::default())
}

#[test]
fn qos_0_messages_leave_no_state() {
    let mut peer = clean();
    peer.deliver("a", Qos::AtMostOnce);
    assert!(peer.session.outbound.if_used().is_some() && !peer.out.is_blank());
    peer.session.shrink();
    assert!(peer.session.outbound.if_used().is_none());
    assert_eq!(peer.sent(), ["PUBLISH a q0"]);
    assert!(!peer.out.is_blank(), "the copy is not counted yet");
    _ = (peer.out.take_tally(), peer.out.take_traffic(), peer.out.take_contents());
    assert_eq!(peer.out.take_publishes(), [1, 0, 0]);
    assert!(peer.out.is_blank());
}

#[test]
fn shrinking_keeps_messages_in_flight_and_packet_identifiers() {
    let mut peer = clean();
    peer.deliver("a", Qos::AtLeastOnce);
    peer.session.shrink();
    assert_eq!(peer.session.pending(), 1);
    peer.send(puback(1)).unwrap();
    peer.session.shrink();
    peer.deliver("b", Qos::AtLeastOnce);
    assert_eq!(peer.sent(), ["PUBLISH a q1 #1", "PUBLISH b q1 #2"]);
}

#[test]
fn shrinking_keeps_a_message_that_waits_for_its_release() {
    let mut peer = clean();
    peer.send(Packet::Publish(publish("a", Qos::ExactlyOnce, Some(7)))).unwrap();
    peer.session.shrink();
    peer.send(pubrel(7)).unwrap();
    assert_eq!(peer.sent(), ["PUBCOMP #7 Success"]);
}
