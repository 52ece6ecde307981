//! A session that goes on under the limits of another listener.

use super::*;

impl Peer {
    /// Reconnects through a listener with these limits and returns the packets sent after the CONNACK.
    fn move_to(&mut self, settings: Settings) -> Vec<String> {
        self.session.on_closed(self.now, Closing::Ended);
        self.settings = Arc::new(settings);
        self.reconnect(&connect(V5, false, persistent()))
    }
}

/// Bytes of a message that [`Peer::deliver`] makes.
fn bytes_of_one() -> usize {
    let publication = Publication {
        topic: TopicRef::parse("a").unwrap(),
        payload: b"payload",
        qos: Qos::AtLeastOnce,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: crate::message::Tag::NONE,
    };
    Copies::new(publication, crate::test_clock::now(), 1).message().bytes()
}

/// Messages beyond a smaller queue limit are dropped by the new listener's policy, and counted.
#[test]
fn a_queue_is_cut_to_the_new_limits() {
    let narrow = Settings { inflight_max: 1, ..Settings::default() };
    let by_len = Settings { queue_len_max: 2, ..narrow.clone() };
    let by_bytes = Settings { queue_bytes_max: 3 * bytes_of_one() - 1, ..narrow.clone() };
    let nothing = Settings { queue_len_max: 0, ..narrow.clone() };
    let check = |settings: &Settings, drops_oldest, expected: &[&str]| {
        let mut peer = Peer::v5();
        peer.session.on_closed(peer.now, Closing::Ended);
        for topic in ["a", "b", "c", "d", "e", "f"] {
            peer.deliver(topic, Qos::AtLeastOnce);
        }
        let mut got = peer.move_to(Settings { queue_drops_oldest: drops_oldest, ..settings.clone() });
        let tally = peer.out.take_tally();
        assert_eq!((tally.delivered, tally.queue_full), (1, 6 - expected.len() as u32));
        assert_eq!(peer.session.pending(), expected.len());
        for number in 1..=6 {
            peer.send(puback(number)).unwrap();
        }
        got.extend(peer.sent());
        let topics: Vec<&str> = got.iter().filter_map(|line| line.split(' ').nth(1)).collect();
        assert_eq!(topics, expected, "{settings:?}");
    };
    check(&narrow, false, &["a", "b", "c", "d", "e", "f"]);
    check(&by_len, false, &["a", "b", "c"]);
    check(&by_len, true, &["a", "e", "f"]);
    check(&by_bytes, false, &["a", "b", "c"]);
    check(&by_bytes, true, &["a", "e", "f"]);
    check(&nothing, false, &["a"]);
}

/// An offline client keeps the queue limits of its last listener.
#[test]
fn offline_session_keeps_the_limits_of_its_last_listener() {
    let mut peer = Peer::v5();
    peer.move_to(Settings { queue_len_max: 1, ..Settings::default() });
    peer.session.on_closed(peer.now, Closing::Ended);
    peer.deliver("a", Qos::AtLeastOnce);
    peer.deliver("b", Qos::AtLeastOnce);
    assert_eq!(peer.out.take_tally().queue_full, 1);
    assert_eq!(peer.move_to(Settings::default()), ["PUBLISH a q1 #1"]);
}

/// [MQTT5-3.3.2-5]: expired messages are never delivered, so they must not block new ones.
#[test]
fn expired_messages_make_room_in_a_full_queue() {
    let mut peer = Peer::v5();
    peer.move_to(Settings { queue_len_max: 3, ..Settings::default() });
    peer.session.on_closed(peer.now, Closing::Ended);
    peer.deliver("kept", Qos::AtLeastOnce);
    for topic in ["late", "later"] {
        peer.deliver_with(topic, Qos::AtLeastOnce, Some(Duration::from_secs(1)), &[]);
    }
    peer.deliver("early", Qos::AtLeastOnce);
    peer.now += Duration::from_secs(2);
    peer.deliver("live", Qos::AtLeastOnce);
    let tally = peer.out.take_tally();
    assert_eq!((tally.queue_full, tally.expired), (1, 2));
    let got = peer.reconnect(&connect(V5, false, persistent()));
    assert_eq!(got, ["PUBLISH kept q1 #1", "PUBLISH live q1 #2"]);
}

/// Section 4.9: each connection starts a new send quota; [MQTT5-4.3.3-10]: duplicates are still detected.
#[test]
fn receive_maximum_ignores_packet_identifiers_of_earlier_connections() {
    let mut peer = Peer::v5();
    let publish = |number| Packet::Publish(publish("a", Qos::ExactlyOnce, Some(number)));
    let publish_new = |peer: &mut Peer, number| {
        assert_eq!(names(&peer.send(publish(number))), "publish");
        peer.session.on_published(id(number), Qos::ExactlyOnce, ReasonCode::Success, &mut peer.out);
    };
    (1..=3).for_each(|number| publish_new(&mut peer, number));
    peer.move_to(Settings { receive_maximum: 2, ..Settings::default() });
    (4..=5).for_each(|number| publish_new(&mut peer, number));
    peer.sent();
    assert!(matches!(peer.send(publish(1)), Ok(Request::None)));
    assert_eq!(peer.sent(), ["PUBREC #1 Success"]);
    // The PUBREL of an earlier connection's message frees no quota.
    peer.send(pubrel(1)).unwrap();
    assert_eq!(peer.sent(), ["PUBCOMP #1 Success"]);
    assert_eq!(peer.send(publish(6)).map(|_| ()), Err(ReasonCode::ReceiveMaximumExceeded));
}

/// Two nodes that continue one session use different Packet Identifiers, so that the client does not take a
/// message from one for a duplicate from the other.
#[test]
fn aborted_takeover_skips_packet_identifiers() {
    let mut peer = Peer::v5();
    peer.deliver("a", Qos::ExactlyOnce);
    assert_eq!(peer.sent(), ["PUBLISH a q2 #1"]);
    peer.session.on_closed(peer.now, Closing::Ended);
    peer.session.stay();
    let again = peer.reconnect(&connect(V5, false, persistent()));
    assert_eq!(again, ["PUBLISH a q2 #1 dup"]);
    peer.deliver("b", Qos::ExactlyOnce);
    assert_eq!(peer.sent(), ["PUBLISH b q2 #11113"]);
}
