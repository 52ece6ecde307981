//! A session as a member of shared subscriptions.

use proptest::prelude::*;

use super::*;
use crate::codec::SubscribeOptions;
use crate::message::{DeliveryOutcome, Receipt, Settle};

fn share(text: &str) -> Arc<SubscriptionFilter> {
    Arc::new(SubscriptionFilter::parse(text).unwrap())
}

fn publication(topic: &str, qos: Qos) -> Publication<'_> {
    Publication {
        topic: TopicRef::parse(topic).unwrap(),
        payload: b"payload",
        qos,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: crate::message::Tag::NONE,
    }
}

impl Peer {
    fn offer(&mut self, topic: &str, qos: Qos, least: Room, of: &Arc<SubscriptionFilter>) -> bool {
        self.offer_with(topic, qos, least, of, None)
    }

    fn offer_with(
        &mut self,
        topic: &str,
        qos: Qos,
        least: Room,
        of: &Arc<SubscriptionFilter>,
        receipt: Option<&Arc<Receipt>>,
    ) -> bool {
        let mut copies = Copies::new(publication(topic, qos), self.now, 1);
        let (qos_max, subscription_ids) = (Qos::ExactlyOnce, &[][..]);
        let delivery = Delivery { qos_max, retain: false, subscription_ids, share: Some(of), receipt };
        self.session.offer(self.now, &mut copies, &delivery, least, &mut self.out)
    }

    fn rooms(&self) -> [Room; 2] {
        [Qos::AtMostOnce, Qos::AtLeastOnce].map(|qos| self.session.room(qos, 0, &self.out))
    }

    fn taken(&mut self) -> Vec<String> {
        let taken = self.session.take_shared();
        taken.iter().map(|it| format!("{} {}", it.share, it.message.topic().as_str())).collect()
    }
}

fn subscribe<'a>(filter: &'a str, options: SubscribeOptions) -> Packet<'a> {
    Packet::Subscribe(Subscribe {
        packet_id: id(1),
        subscription_id: None,
        user: UserProperties::default(),
        filters: vec![SubscribeFilter { filter, options }],
    })
}

/// [MQTT5-3.8.3-4]: No Local on a shared subscription is a protocol error, available or not.
#[test]
fn no_local_on_a_shared_subscription_is_a_protocol_error() {
    let no_local = SubscribeOptions { no_local: true, ..SubscribeOptions::with_qos(Qos::AtLeastOnce) };
    let check = |filter, options, shared_available, expected: Result<(), ReasonCode>| {
        let settings = Settings { shared_available, ..Settings::default() };
        let mut peer = Peer::connected(&connect(V5, true, persistent()), settings);
        let result = peer.send(subscribe(filter, options)).map(|_| ());
        assert_eq!(result, expected, "{filter} {options:?} {shared_available}");
    };
    for shared_available in [true, false] {
        check("$share/g/a", no_local, shared_available, Err(ReasonCode::ProtocolError));
        check("$queue/a", no_local, shared_available, Err(ReasonCode::ProtocolError));
        check("a", no_local, shared_available, Ok(()));
    }
    let refused = Err(ReasonCode::SharedSubscriptionsNotSupported);
    check("$share/g/a", SubscribeOptions::default(), false, refused);
    check("$share/g/a", SubscribeOptions::default(), true, Ok(()));
}

/// [MQTT5-3.2.2.3.13]: absent means available.
#[test]
fn the_connack_says_when_there_are_no_shared_subscriptions() {
    for (shared_available, expected) in [(true, None), (false, Some(false))] {
        let settings = Settings { shared_available, ..Settings::default() };
        let negotiated = Negotiated::new(&connect(V5, true, persistent()), &Arc::new(settings), 1).unwrap();
        let connack = negotiated.connack(false);
        assert_eq!(connack.properties.shared_subscription_available, expected);
    }
}

#[test]
fn shared_subscription_offer_fills_the_window_then_the_queue() {
    let settings = Settings { inflight_max: 1, queue_len_max: 1, ..Settings::default() };
    let mut peer = Peer::connected(&connect(V5, true, persistent()), settings.clone());
    let group = share("$share/g/a");
    assert_eq!(peer.rooms(), [Room::Now, Room::Now]);
    assert!(peer.offer("1", Qos::AtLeastOnce, Room::Now, &group));
    assert_eq!(peer.rooms(), [Room::Now, Room::Queue]);
    assert!(!peer.offer("2", Qos::AtLeastOnce, Room::Now, &group), "it would have to wait");
    assert!(peer.offer("2", Qos::AtLeastOnce, Room::Queue, &group));
    assert_eq!(peer.rooms(), [Room::Now, Room::Full]);
    assert!(!peer.offer("3", Qos::AtLeastOnce, Room::Away, &group), "the queue is full");
    assert!(peer.offer("0", Qos::AtMostOnce, Room::Now, &group));
    assert_eq!(peer.session.load(), 2);
    assert_eq!(peer.out.take_tally(), Tally { delivered: 2, ..Tally::default() }, "a refusal is no drop");
    assert_eq!(peer.sent(), ["PUBLISH 1 q1 #1", "PUBLISH 0 q0"]);
    peer.send(puback(1)).unwrap();
    assert_eq!(peer.rooms(), [Room::Now, Room::Queue]);
    peer.session.on_closed(peer.now, Closing::Ended);
    assert_eq!(peer.rooms(), [Room::Full, Room::Away]);
    // A session that ends with its connection takes nothing for later.
    let mut passing = Peer::connected(&connect(V5, true, ConnectProperties::default()), settings);
    passing.session.on_closed(passing.now, Closing::Ended);
    assert_eq!(passing.rooms(), [Room::Full, Room::Full]);
}

/// [MQTT5-3.1.2-25]: another member may take a message that is too large for this client.
#[test]
fn offer_above_maximum_packet_size_is_refused_and_not_dropped() {
    let properties = ConnectProperties { packet_size_max: NonZeroU32::new(30), ..persistent() };
    let settings = Settings { inflight_max: 1, ..Settings::default() };
    let mut peer = Peer::connected(&connect(V5, true, properties), settings);
    let group = share("$share/g/a");
    let long = "x".repeat(30);
    for least in [Room::Now, Room::Queue] {
        assert!(!peer.offer(&long, Qos::AtMostOnce, least, &group));
        assert!(!peer.offer(&long, Qos::AtLeastOnce, least, &group));
        assert!(peer.offer("a", Qos::AtLeastOnce, least, &group), "{least:?}");
    }
    assert_eq!(peer.out.take_tally(), Tally { delivered: 1, ..Tally::default() });
}

/// [MQTT5-4.8.2-5]: in-flight QoS 2 messages are not redispatched; unacknowledged QoS 1 and unsent messages
/// are. Messages of non-shared subscriptions stay.
#[test]
fn session_end_returns_shared_subscription_messages_for_redispatch() {
    let properties = ConnectProperties { receive_maximum: NonZeroU16::new(5), ..persistent() };
    let mut peer = Peer::connected(&connect(V5, true, properties), Settings::default());
    let (g, h) = (share("$share/g/+"), share("$queue/+"));
    assert!(peer.offer("acknowledged", Qos::AtLeastOnce, Room::Now, &g));
    assert!(peer.offer("one", Qos::AtLeastOnce, Room::Now, &g));
    assert!(peer.offer("two", Qos::ExactlyOnce, Room::Now, &g));
    assert!(peer.offer("released", Qos::ExactlyOnce, Room::Now, &g));
    peer.deliver("plain", Qos::AtLeastOnce);
    peer.send(puback(1)).unwrap();
    assert!(peer.offer("three", Qos::AtLeastOnce, Room::Now, &h));
    peer.send(pubrec(4, ReasonCode::Success)).unwrap();
    assert!(peer.offer("four", Qos::ExactlyOnce, Room::Queue, &h));
    peer.deliver("plain", Qos::AtLeastOnce);
    assert!(peer.offer("five", Qos::AtLeastOnce, Room::Queue, &g));
    peer.session.on_closed(peer.now, Closing::Ended);
    assert_eq!(
        peer.taken(),
        ["$share/g/+ one", "$queue/+ three", "$queue/+ four", "$share/g/+ five"],
        "the oldest first"
    );
    assert_eq!(peer.session.pending(), 3, "the QoS 2 message and the two plain ones");
    assert_eq!(peer.taken(), [""; 0]);
}

/// [MQTT5-4.8.2-4]: a QoS 2 message is completed with the client that it was sent to.
#[test]
fn shared_subscription_messages_in_flight_are_resent_on_reconnect() {
    let mut peer = Peer::v5();
    let group = share("$share/g/+");
    assert!(peer.offer("one", Qos::AtLeastOnce, Room::Now, &group));
    assert!(peer.offer("two", Qos::ExactlyOnce, Room::Now, &group));
    peer.session.on_closed(peer.now, Closing::Ended);
    assert!(peer.offer("three", Qos::ExactlyOnce, Room::Away, &group));
    peer.sent();
    let waiting = peer.session.take_waiting(&group, usize::MAX);
    assert_eq!(waiting.len(), 1, "only what was never sent");
    assert_eq!(peer.session.take_waiting(&share("$share/h/+"), usize::MAX).len(), 0);
    let sent = peer.reconnect(&connect(V5, false, persistent()));
    assert_eq!(sent, ["PUBLISH one q1 #1 dup", "PUBLISH two q2 #2 dup"]);
}

/// [MQTT5-4.8.2-6]: a message that a client refuses goes to no other member.
#[test]
fn refused_shared_subscription_message_is_not_redispatched() {
    let mut peer = Peer::v5();
    let group = share("$share/g/+");
    assert!(peer.offer("one", Qos::AtLeastOnce, Room::Now, &group));
    assert!(peer.offer("two", Qos::ExactlyOnce, Room::Now, &group));
    let refused = PubAck {
        packet_id: id(1),
        reason: ReasonCode::ImplementationSpecificError,
        reason_string: None,
        user: UserProperties::default(),
    };
    peer.send(Packet::PubAck(refused)).unwrap();
    peer.send(pubrec(2, ReasonCode::ImplementationSpecificError)).unwrap();
    assert_eq!(peer.taken(), [""; 0]);
}

/// A receipt is held exactly until the client has the copy or its offline session owns it.
#[test]
fn receipt_is_held_until_the_delivery_has_an_outcome() {
    struct Nobody;
    impl Settle for Nobody {
        fn settle(&self, _: u64, _: DeliveryOutcome) {}
    }
    let group = share("$share/g/+");
    let receipt = || Receipt::new(Arc::new(Nobody), 1);
    let is_held = |receipt: &Arc<Receipt>| Arc::strong_count(receipt) > 1;
    let mut peer = Peer::v5();
    let receipts = [receipt(), receipt(), receipt()];
    for (qos, receipt) in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce].into_iter().zip(&receipts) {
        assert!(peer.offer_with("one", qos, Room::Now, &group, Some(receipt)));
    }
    assert_eq!(receipts.each_ref().map(is_held), [false, true, false], "sent at QoS 0, 1 and 2");
    peer.send(puback(1)).unwrap();
    assert!(!is_held(&receipts[1]), "acknowledged");

    let (sent, away) = (receipt(), receipt());
    assert!(peer.offer_with("two", Qos::AtLeastOnce, Room::Now, &group, Some(&sent)));
    assert!(is_held(&sent));
    peer.session.on_closed(peer.now, Closing::Ended);
    assert!(!is_held(&sent), "its session sees to it");
    assert!(peer.offer_with("three", Qos::AtLeastOnce, Room::Away, &group, Some(&away)));
    assert!(!is_held(&away), "as of what comes while it is away");

    let mut passing = Peer::connected(&connect(V5, true, ConnectProperties::default()), Settings::default());
    let sent = receipt();
    assert!(passing.offer_with("four", Qos::AtLeastOnce, Room::Now, &group, Some(&sent)));
    passing.session.on_closed(passing.now, Closing::Ended);
    assert!(is_held(&sent), "the session ends, and another member is to get it");
    drop(passing.session.take_shared());
    assert!(!is_held(&sent));
}

#[derive(Clone, Debug)]
enum Step {
    Offer { qos: u8, plain: bool },
    Acknowledge,
    Reconnect,
    TakeWaiting,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0..=2_u8, any::<bool>()).prop_map(|(qos, plain)| Step::Offer { qos, plain }),
        3 => Just(Step::Acknowledge),
        1 => Just(Step::Reconnect),
        1 => Just(Step::TakeWaiting),
    ];
    proptest::collection::vec(step, 0..60)
}

proptest! {
    /// The predicted room matches the actual outcome, and every accepted QoS 1 or 2 message is exactly one of
    /// acknowledged, returned or pending.
    #[test]
    fn shared_subscription_member_neither_loses_nor_duplicates_messages(steps in steps(), window in 1..4_u16, queue in 0..4_usize) {
        let settings = Settings { queue_len_max: queue, inflight_max: window, ..Settings::default() };
        let mut peer = Peer::connected(&connect(V5, true, persistent()), settings);
        let group = share("$share/g/+");
        let (mut accepted, mut acknowledged, mut returned) = (0, 0, 0);
        let mut unacknowledged: Vec<String> = Vec::new();
        for (number, step) in steps.iter().enumerate() {
            match step {
                Step::Offer { qos: 0, .. } => {
                    let expected = peer.rooms()[0] == Room::Now;
                    prop_assert_eq!(peer.offer("zero", Qos::AtMostOnce, Room::Away, &group), expected);
                }
                Step::Offer { qos, plain } => {
                    let qos = if *qos == 1 { Qos::AtLeastOnce } else { Qos::ExactlyOnce };
                    let topic = number.to_string();
                    let room = peer.rooms()[1];
                    let before = peer.session.load();
                    if *plain {
                        peer.deliver(&topic, qos);
                    } else {
                        prop_assert_eq!(peer.offer(&topic, qos, Room::Away, &group), room != Room::Full);
                    }
                    prop_assert_eq!(peer.session.load() - before, usize::from(room != Room::Full));
                    accepted += usize::from(room != Room::Full);
                }
                Step::Acknowledge => {}
                Step::Reconnect => {
                    peer.session.on_closed(peer.now, Closing::Ended);
                    unacknowledged.clear();
                    unacknowledged.extend(peer.reconnect(&connect(V5, false, persistent())));
                }
                Step::TakeWaiting => returned += peer.session.take_waiting(&group, usize::MAX).len(),
            }
            unacknowledged.extend(peer.sent());
            unacknowledged.retain(|line| line.contains('#'));
            if matches!(step, Step::Acknowledge) && !unacknowledged.is_empty() {
                let line = unacknowledged.remove(0);
                let number = line.split('#').nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
                let number: u16 = number.parse().unwrap();
                let answer = match () {
                    () if line.starts_with("PUBREL") => pubcomp(number),
                    () if line.contains("q2") => pubrec(number, ReasonCode::Success),
                    () => puback(number),
                };
                acknowledged += usize::from(!line.contains("q2"));
                peer.send(answer).unwrap();
                unacknowledged.extend(peer.sent());
            }
            prop_assert_eq!(accepted, acknowledged + returned + peer.session.load());
        }
        peer.session.on_closed(peer.now, Closing::Ended);
        returned += peer.session.take_shared().len();
        prop_assert_eq!(accepted, acknowledged + returned + peer.session.load());
    }
}

/// Queues one message for each filter and gives that of the first to another member. Returns the session's queue length
/// after an older copy has been merged into it, and that of the copy after the reverse merge.
fn queued_after_merges(filters: &[&str]) -> [usize; 2] {
    let offline_member = || {
        let mut peer = Peer::v5();
        peer.session.on_closed(peer.now, Closing::Ended);
        let id = crate::message::MessageId { node: 1, incarnation: 1, seq: 1 };
        for group in filters.iter().map(|it| share(it)) {
            let (qos_max, filter) = (Qos::ExactlyOnce, (*group).clone());
            peer.session.on_granted(&Subscription {
                filter,
                options: SubscribeOptions::with_qos(qos_max),
                id: None,
            });
            let mut copies = Copies::new(publication("job", qos_max), peer.now, 1).named(Some(id));
            let delivery = Delivery {
                qos_max,
                retain: false,
                subscription_ids: &[],
                share: Some(&group),
                receipt: None,
            };
            assert!(peer.session.offer(peer.now, &mut copies, &delivery, Room::Away, &mut peer.out));
        }
        peer
    };
    let (older, mut newer) = (offline_member(), offline_member());
    assert_eq!(newer.session.take_waiting(&share(filters[0]), usize::MAX).len(), 1);
    let [of_older, of_newer] = [&older, &newer].map(|it| it.session.snapshot_to_join(None));
    [(newer, of_older), (older, of_newer)].map(|(mut peer, other)| {
        peer.session.join(other, 0, Place::Before, &mut peer.out);
        peer.session.queued().0
    })
}

#[test]
fn merge_does_not_bring_back_a_message_that_went_to_another_member() {
    assert_eq!(queued_after_merges(&["$share/g/job"]), [0, 0]);
}

#[test]
fn merge_keeps_the_copy_for_an_overlapping_subscription() {
    assert!(!queued_after_merges(&["$share/g/job", "$share/h/+"]).contains(&0));
}
