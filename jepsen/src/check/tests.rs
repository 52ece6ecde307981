//! Good and bad histories for every check.

use std::collections::BTreeMap;

use super::Terms;
use super::told::{TOPIC, Told, Who};
use crate::history::{MS, Message, Severity, What};

/// A publisher at n1 and a subscriber at n2.
fn two() -> (Told, Who, Who) {
    let mut told = Told::default();
    let publisher = told.connect(0, 0, 0, true);
    let subscriber = told.connect(0, 1, 1, true);
    told.subscribe(100, subscriber, TOPIC, 2);
    (told, publisher, subscriber)
}

#[test]
fn c1_an_acknowledged_message_arrives() {
    let (mut told, publisher, subscriber) = two();
    let message = told.publish(200, publisher, 1, 1);
    let lost = told.publish(300, publisher, 2, 1);
    let unknown = told.invoke(400, publisher, 3, 1);
    told.note(500, What::Unknown { message: unknown });
    told.deliver(510, subscriber, message, 1);
    told.drained(5_000);
    told.check("C1", 1);
    told.deliver(5_001, subscriber, lost, 1);
    told.check("C1", 0);
}

#[test]
fn a_late_reader_of_a_stream_is_owed_the_past_once_and_in_order() {
    let cases: [(&[usize], _); 4] = [(&[0, 1], ""), (&[1], "C1"), (&[0, 1, 1], "C3 C4"), (&[1, 0], "C4")];
    for (arrivals, failing) in cases {
        let mut told = Told::default();
        let publisher = told.connect(0, 0, 0, false);
        let messages = [1, 2].map(|number| told.publish(100, publisher, number, 2));
        let reader = told.connect(9_000, 1, 1, false);
        told.subscribe(9_000, reader, "$stream/all/t/+", 2);
        arrivals.iter().for_each(|place| told.deliver(9_100, reader, messages[*place], 2));
        told.drained(20_000);
        for check in ["C1", "C3", "C4", "C5"] {
            told.check(check, u64::from(failing.contains(check)));
        }
    }
}

#[test]
fn c1_excludes_qos_0_and_messages_outside_the_subscription() {
    let (mut told, publisher, subscriber) = two();
    let message = told.publish(200, publisher, 1, 1);
    told.deliver(210, subscriber, message, 1);
    told.invoke(220, publisher, 2, 0);
    told.unsubscribe(9_000, subscriber, TOPIC);
    told.publish(9_100, publisher, 3, 1);
    told.drained(20_000);
    told.check("C1", 0);
    let early = told.connect(20_000, 5, 0, true);
    let message = told.invoke(20_000, early, 1, 1);
    told.subscribe(20_001, subscriber, TOPIC, 1);
    told.ack(20_002, message);
    told.check("C1", 0);
}

#[test]
fn c1_excludes_messages_sent_just_before_the_subscriber_closed() {
    let lost_before_close = |closed| {
        let (mut told, publisher, subscriber) = two();
        let message = told.publish(150, publisher, 1, 1);
        told.deliver(160, subscriber, message, 1);
        told.publish(200, publisher, 2, 1);
        told.close(closed, subscriber);
        told.drained(20_000);
        told
    };
    assert_eq!(lost_before_close(400).judge_with("C1", Terms::default()).checked, 0);
    lost_before_close(4_000).check("C1", 1);
}

#[test]
fn c1_allows_loss_only_in_a_long_partition() {
    let cut = |length: u64, at: u64| {
        let (mut told, publisher, subscriber) = two();
        let message = told.publish(200, publisher, 1, 1);
        told.deliver(210, subscriber, message, 1);
        let fault = told.fault(5_000, Severity::Severed, &[(0, 1), (1, 0)], &[]);
        if at < 5_000 + length {
            told.publish(at, publisher, 2, 1);
        }
        told.heal(5_000 + length, fault);
        if at >= 5_000 + length {
            told.publish(at, publisher, 2, 1);
        }
        told.drained(60_000);
        told
    };
    cut(10_000, 8_000).check("C1", 0);
    cut(1_000, 5_500).check("C1", 1);
    cut(10_000, 20_000).check("C1", 1);
    let mut heard = Told::default();
    let publisher = heard.connect(0, 0, 0, true);
    let subscriber = heard.connect(0, 1, 1, true);
    heard.subscribe(100, subscriber, TOPIC, 1);
    let fault = heard.fault(5_000, Severity::Heard, &[(0, 1)], &[]);
    heard.publish(8_000, publisher, 1, 1);
    heard.heal(15_000, fault);
    heard.drained(60_000);
    heard.check("C1", 1);
}

#[test]
fn c1_allows_a_partition_to_lose_messages_delayed_by_resets() {
    let lost_at = |at: u64| {
        let (mut told, publisher, subscriber) = two();
        let message = told.publish(200, publisher, 1, 1);
        told.deliver(210, subscriber, message, 1);
        if at < 2_000 {
            told.publish(at, publisher, 2, 1);
        }
        let resets = told.fault(2_000, Severity::Heard, &[(0, 1)], &[]);
        if at >= 2_000 {
            told.publish(at, publisher, 2, 1);
        }
        let cut = told.fault(5_000, Severity::Severed, &[(0, 1), (1, 0)], &[]);
        told.heal(6_000, resets);
        told.heal(10_000, cut);
        told.drained(60_000);
        told
    };
    lost_at(3_000).check("C1", 0);
    lost_at(1_000).check("C1", 1);
}

#[test]
fn c1_requires_messages_sent_before_a_graceful_shutdown() {
    let stopped = |from: u8, severity| {
        let mut told = Told::default();
        let publisher = told.connect(0, 0, from, true);
        let subscriber = told.connect(0, 1, 1 - from, true);
        told.subscribe(100, subscriber, TOPIC, 1);
        told.publish(5_000, publisher, 1, 1);
        let fault = told.fault(5_001, severity, &[(0, 1)], &[0]);
        told.note(5_500, What::Died { node: 0 });
        told.heal(9_000, fault);
        told.drained(60_000);
        told.judge_with("C1", Terms::default()).violations
    };
    assert_eq!(stopped(0, Severity::Left), 1);
    assert_eq!(stopped(0, Severity::Dead), 0);
    assert_eq!(stopped(1, Severity::Left), 0);
}

#[test]
fn c1_a_session_outlives_its_connections_and_its_node_only_if_promised() {
    let kill = |terms: Terms| {
        let mut told = Told::default();
        let publisher = told.connect(0, 0, 0, true);
        let subscriber = told.connect(0, 1, 0, false);
        told.subscribe(100, subscriber, TOPIC, 1);
        let message = told.publish(150, publisher, 1, 1);
        told.deliver(160, subscriber, message, 1);
        told.close(200, subscriber);
        told.publish(300, publisher, 2, 1);
        told.note(400, What::Died { node: 0 });
        told.drained(20_000);
        told.judge_with("C1", terms).violations
    };
    assert_eq!(kill(Terms::default()), 0);
    assert_eq!(kill(Terms { sessions_outlive_nodes: true, ..Terms::default() }), 1);
}

#[test]
fn c1_requires_spooled_messages_to_survive_a_partition() {
    let cut = |keeps: bool, is_persistent: bool| {
        let mut told = Told::default();
        let publisher = told.connect(0, 0, 0, true);
        let subscriber = told.connect(0, 1, 1, !is_persistent);
        told.subscribe(100, subscriber, TOPIC, 1);
        let fault = told.fault(5_000, Severity::Severed, &[(0, 1), (1, 0)], &[]);
        told.publish(8_000, publisher, 1, 1);
        told.heal(15_000, fault);
        told.drained(60_000);
        told.judge_with("C1", Terms { sessions_outlive_nodes: keeps, ..Terms::default() }).violations
    };
    assert_eq!([cut(false, true), cut(true, false), cut(true, true)], [0, 0, 1]);
}

/// After a session merge, the broker cannot know whether a QoS 2 message in flight reached the client.
#[test]
fn c1_allows_a_session_merge_to_drop_qos_2_in_flight() {
    let cases = [(2, false, true, 0), (2, true, true, 1), (1, false, true, 1), (2, false, false, 1)];
    for (qos, present, has_fault, violations) in cases {
        let (mut told, publisher, _) = two();
        let first = told.connect(100, 7, 0, false);
        told.subscribe(200, first, "t/#", 2);
        if has_fault {
            told.fault(300, Severity::Heard, &[], &[]);
        }
        told.publish(4_000, publisher, 1, qos);
        told.close(4_010, first);
        told.connect_slowly(4_020, 2_100, 7, 1, present);
        told.drained(12_000);
        let verdict = told.judge_with("C1", Terms::default());
        let of_client = verdict.told.iter().filter(|it| it.contains("client 7")).count();
        assert_eq!(of_client, violations, "{verdict:#?}");
    }
}

#[test]
fn c1_allows_a_merge_to_drop_older_qos_2_only_if_it_may_be_written_and_is_counted() {
    // The time of the publish, the time and number of the count, and the violations.
    let cases = [(4_000, 16_000, 1, 0), (4_000, 16_000, 0, 1), (4_000, 5_000, 1, 1), (10_000, 16_000, 1, 1)];
    for (published_at, counted_at, counted, violations) in cases {
        let (mut told, publisher, _) = two();
        let first = told.connect(100, 7, 0, false);
        told.subscribe(200, first, "t/#", 2);
        told.fault(300, Severity::Heard, &[], &[]);
        for at in (1_000..=16_000).step_by(1_000) {
            if at == published_at {
                told.publish(at, publisher, 1, 2);
            } else if at == counted_at {
                told.note(
                    at,
                    What::Dropped { node: 1, counts: [("session_ended".to_owned(), counted)].into() },
                );
            } else if at == 7_000 {
                told.close(at, first);
            } else if at == 15_000 {
                told.connect(at, 7, 1, false);
            }
        }
        told.drained(30_000);
        let verdict = told.judge_with("C1", Terms::default());
        let of_client = verdict.told.iter().filter(|it| it.contains("client 7")).count();
        assert_eq!(of_client, violations, "{published_at} {counted_at} {counted}: {verdict:#?}");
    }
}

#[test]
fn c2_losses_before_a_peer_is_declared_down_are_counted() {
    let lost = |counted| {
        let (mut told, publisher, _) = two();
        let fault = told.fault(5_000, Severity::Severed, &[(0, 1), (1, 0)], &[]);
        told.publish(6_000, publisher, 1, 1);
        told.publish(6_100, publisher, 2, 1);
        told.view(7_600, 0, 1, "down");
        told.publish(9_000, publisher, 3, 1);
        let counts = BTreeMap::from([("peer_down".to_owned(), counted)]);
        told.note(9_500, What::Dropped { node: 0, counts });
        told.heal(15_000, fault);
        told.view(15_500, 0, 1, "live");
        told.drained(60_000);
        told
    };
    lost(2).check("C2", 0);
    lost(1).check("C2", 1);
}

#[test]
fn c3_a_message_of_qos_2_comes_once() {
    let (mut told, publisher, subscriber) = two();
    let message = told.publish(200, publisher, 1, 2);
    told.deliver(210, subscriber, message, 2);
    told.check("C3", 0);
    told.deliver(220, subscriber, message, 2);
    told.check("C3", 1);
}

#[test]
fn c3_allows_duplicates_after_a_crash_only_for_volatile_sessions() {
    let kill = |sessions_outlive_nodes: bool| {
        let (mut told, publisher, subscriber) = two();
        let message = told.publish(200, publisher, 1, 2);
        told.deliver(210, subscriber, message, 2);
        let fault = told.fault(300, Severity::Dead, &[(0, 1)], &[0]);
        told.note(310, What::Died { node: 0 });
        told.heal(900, fault);
        told.deliver(1_000, subscriber, message, 2);
        told.judge_with("C3", Terms { sessions_outlive_nodes, ..Terms::default() }).violations
    };
    assert_eq!([kill(false), kill(true)], [0, 1]);
}

#[test]
fn c3_forbids_duplicates_after_a_takeover() {
    let mut told = Told::default();
    let publisher = told.connect(0, 0, 0, true);
    let here = told.connect(0, 1, 1, false);
    told.subscribe(100, here, TOPIC, 2);
    let message = told.publish(200, publisher, 1, 2);
    told.deliver(210, here, message, 2);
    let there = told.connect(300, 1, 2, false);
    told.deliver(310, there, message, 2);
    told.check("C3", 1);
}

#[test]
fn c4_messages_of_a_topic_come_in_their_order() {
    let (mut told, publisher, subscriber) = two();
    let messages: Vec<Message> = (1..=3).map(|it| told.publish(200, publisher, it, 1)).collect();
    told.deliver(300, subscriber, messages[0], 1);
    told.deliver(300, subscriber, messages[2], 1);
    told.check("C4", 0);
    told.deliver(300, subscriber, messages[1], 1);
    told.check("C4", 1);
}

#[test]
fn c4_allows_late_messages_after_a_slow_takeover() {
    for (took_ms, violations) in [(300, 1), (1_500, 0)] {
        let (mut told, publisher, _) = two();
        let first = told.connect(100, 7, 0, false);
        told.subscribe(200, first, "t/#", 1);
        let late = told.publish(4_000, publisher, 1, 1);
        let newer = told.publish(4_001, publisher, 2, 1);
        told.close(4_010, first);
        let second = told.connect_slowly(4_020, took_ms, 7, 1, true);
        told.deliver(6_000, second, newer, 1);
        told.deliver(6_100, second, late, 1);
        told.check("C4", violations);
    }
}

#[test]
fn c4_duplicate_in_one_connection_needs_the_dup_flag() {
    let (mut told, publisher, subscriber) = two();
    let message = told.publish(200, publisher, 1, 1);
    told.deliver(300, subscriber, message, 1);
    told.deliver(310, subscriber, message, 1);
    told.check("C4", 1);
}

#[test]
fn c5_detects_phantom_unsolicited_and_corrupt_messages() {
    let good = || {
        let (mut told, publisher, subscriber) = two();
        let message = told.publish(200, publisher, 1, 1);
        told.deliver(300, subscriber, message, 1);
        (told, publisher, subscriber)
    };
    good().0.check("C5", 0);

    let (mut told, _, subscriber) = good();
    told.deliver(400, subscriber, Message::new(0, 77), 1);
    told.check("C5", 1);

    let (mut told, publisher, _) = good();
    let stranger = told.connect(400, 9, 0, true);
    let message = told.publish(400, publisher, 2, 1);
    told.deliver(410, stranger, message, 1);
    told.check("C5", 1);

    let (mut told, publisher, Who { client, connection }) = good();
    let (message, topic) = (told.publish(400, publisher, 2, 1), told.text(TOPIC));
    let damaged = What::Delivered {
        client,
        connection,
        message,
        topic,
        qos: 1,
        dup: false,
        retained: false,
        sound: false,
    };
    told.note(500, damaged);
    told.check("C5", 1);
}

#[test]
fn c5_what_is_sent_long_after_an_unsuback_does_not_come() {
    let sent = |at| {
        let (mut told, publisher, subscriber) = two();
        told.unsubscribe(1_000, subscriber, TOPIC);
        let message = told.publish(at, publisher, 1, 1);
        told.deliver(at, subscriber, message, 1);
        told
    };
    sent(1_500).check("C5", 0);
    sent(2_500).check("C5", 1);
}

#[test]
fn c6_publish_after_suback_arrives_in_time() {
    let came = |at: Option<u64>| {
        let (mut told, publisher, subscriber) = two();
        let message = told.publish(101, publisher, 1, 1);
        if let Some(at) = at {
            told.deliver(at, subscriber, message, 1);
        }
        told.drained(20_000);
        told
    };
    came(Some(105)).check("C6", 0);
    came(Some(4_000)).check("C6", 1);
    came(None).check("C6", 1);
    let mut left_out = came(Some(105));
    for event in &mut left_out.log.events {
        if let What::Subscribed { reached, .. } = &mut event.what {
            *reached = false;
        }
    }
    assert_eq!(left_out.judge_with("C6", Terms::default()).violations, 0);
    assert_eq!(left_out.judge_with("C6", Terms { always_reached: true, ..Terms::default() }).violations, 1);
}

#[test]
fn c7_retained_messages_converge_to_the_last_write() {
    let kept = |values: [Option<u64>; 2]| {
        let mut told = Told::default();
        let (one, other) = (told.connect(0, 0, 0, true), told.connect(0, 1, 1, true));
        told.retain(100, one, 1, false);
        told.retain(200, other, 2, false);
        told.retain(300, one, 3, true);
        told.retain(400, other, 4, false);
        for (node, value) in (0..).zip(values) {
            let client = u16::from(value.is_some_and(|number| number % 2 == 0));
            told.kept(9_000, node, value.map(|number| Message::new(client, number)));
        }
        told
    };
    kept([Some(4), Some(4)]).check("C7", 0);
    // The nodes differ, and one has a stale value.
    kept([Some(4), Some(2)]).check("C7", 2);
    kept([Some(2), Some(2)]).check("C7", 2);
    // Removed, and then written again.
    kept([None, None]).check("C7", 2);
    // A value that no client wrote.
    kept([Some(8), Some(8)]).check("C7", 2);
}

#[test]
fn c7_removed_retained_message_does_not_return() {
    let kept = |value: Option<Message>| {
        let mut told = Told::default();
        let one = told.connect(0, 0, 0, true);
        told.retain(100, one, 1, false);
        told.retain(300, one, 2, true);
        told.kept(9_000, 0, value);
        told
    };
    kept(None).check("C7", 0);
    kept(Some(Message::new(0, 1))).check("C7", 1);
}

#[test]
fn c8_takeover_closes_the_older_connection_in_time() {
    let closed = |at, cut: bool| {
        let mut told = Told::default();
        let first = told.connect(0, 1, 0, false);
        let fault = cut.then(|| told.fault(500, Severity::Severed, &[(0, 1), (1, 0)], &[]));
        told.connect(1_000, 1, 1, false);
        if let Some(fault) = fault {
            told.heal(5_000, fault);
        }
        told.close(at, first);
        told.drained(60_000);
        told
    };
    closed(1_200, false).check("C8", 0);
    closed(9_000, false).check("C8", 1);
    closed(7_000, true).check("C8", 0);
    closed(9_000, true).check("C8", 1);
    assert_eq!(
        closed(7_000, true).judge_with("C8", Terms { one_owner: true, ..Terms::default() }).violations,
        1
    );
}

#[test]
fn c9_session_merge_delivers_the_messages_of_both_sessions() {
    let divided = |came: &[u64], died: bool| {
        let mut told = Told::default();
        let (one, other) = (told.connect(0, 0, 0, true), told.connect(0, 2, 1, true));
        let here = told.connect(0, 1, 0, false);
        told.subscribe(100, here, TOPIC, 1);
        let fault = told.fault(5_000, Severity::Severed, &[(0, 1), (1, 0)], &[]);
        let messages = [told.publish(6_000, one, 1, 1), told.publish(6_000, other, 1, 1)];
        told.close(9_000, here);
        let there = told.connect(9_500, 1, 1, false);
        told.subscribe(9_600, there, TOPIC, 1);
        let messages = [messages[0], messages[1], told.publish(10_000, other, 2, 1)];
        told.heal(15_000, fault);
        if died {
            told.fault(15_000, Severity::Dead, &[(0, 1)], &[0]);
        }
        for place in came {
            told.deliver(16_000, there, messages[*place as usize], 1);
        }
        told.drained(60_000);
        told.judge_with("C9", Terms::default())
    };
    // The second message was published beyond the partition, so it is not checked.
    assert_eq!(divided(&[0, 2], false).checked, 2);
    assert_eq!(divided(&[0, 2], false).violations, 0);
    assert_eq!(divided(&[2], false).violations, 1);
    assert_eq!(divided(&[0], false).violations, 1);
    assert_eq!(divided(&[2], true).violations, 0);
}

#[test]
fn c11_nodes_converge_soon_after_a_fault() {
    let agreed = |at: Option<u64>| {
        let mut told = Told::default();
        told.agrees(0, &[0, 1], true);
        let fault = told.fault(1_000, Severity::Severed, &[(0, 1), (1, 0)], &[]);
        told.agrees(3_500, &[0, 1], false);
        told.heal(9_000, fault);
        if let Some(at) = at {
            told.agrees(at, &[0], true);
            told.agrees(at, &[1], true);
        }
        told.drained(60_000);
        told
    };
    agreed(Some(10_000)).check("C11", 0);
    agreed(Some(15_000)).check("C11", 1);
    // Two violations: at the end of the fault and at the end of the run.
    agreed(None).check("C11", 2);
}

#[test]
fn c11_route_digest_mismatch_is_a_violation() {
    let mut told = Told::default();
    told.agrees(0, &[0, 1], true);
    told.note(100, What::Alarm { node: 0, count: 1 });
    told.drained(60_000);
    told.check("C11", 1);
}

#[test]
fn c12_a_will_comes_once_when_its_client_vanishes() {
    let came = |politely: bool, times: usize| {
        let (mut told, ..) = two();
        let mortal = told.connect(9_000, 7, 0, true);
        let (message, topic, connection) = (Message::new(7, 1), told.text(TOPIC), mortal.connection);
        told.note(9_000, What::Will { connection, message, topic });
        told.note(9_500, What::Leaves { connection, politely });
        told.close(9_500, mortal);
        for _ in 0..times {
            told.deliver(9_600, Who { client: 1, connection: 2 }, message, 1);
        }
        told.drained(20_000);
        told
    };
    came(false, 1).check("C12", 0);
    came(false, 0).check("C12", 1);
    came(false, 2).check("C12", 1);
    came(true, 0).check("C12", 0);
    came(true, 1).check("C12", 1);
}

#[test]
fn c12_a_will_comes_when_its_client_dies_with_its_node() {
    let died = |connected: u64, back: u64, times: usize| {
        let (mut told, ..) = two();
        let mortal = told.connect(connected, 7, 0, true);
        let (message, topic, connection) = (Message::new(7, 1), told.text(TOPIC), mortal.connection);
        told.note(connected, What::Will { connection, message, topic });
        let fault = told.fault(12_000, Severity::Dead, &[(0, 1)], &[0]);
        told.note(12_000, What::Died { node: 0 });
        told.note(12_001, What::Closed { client: 7, connection, reason: None, by_client: false });
        for _ in 0..times {
            told.deliver(15_000, Who { client: 1, connection: 2 }, message, 1);
        }
        told.heal(back, fault);
        told.drained(40_000);
        told
    };
    died(9_000, 17_000, 1).check("C12", 0);
    died(9_000, 17_000, 0).check("C12", 1);
    died(9_000, 17_000, 2).check("C12", 1);
    // The peers may not have the Will replica yet, or may not have detected the failure.
    died(11_500, 17_000, 0).check("C12", 0);
    died(9_000, 15_000, 0).check("C12", 0);
}

/// A history in which a device connects at `times`, first to n1 and then to n3, with a subscriber at n2.
/// Numbers alternate: message 1, Will 2, message 3 and so on. With `politely` each connection ends with
/// DISCONNECT.
fn device(times: &[u64], politely: bool) -> (Told, Who, Vec<Message>) {
    let (mut told, _, subscriber) = two();
    let mut numbers = Vec::new();
    for (at, number) in times.iter().zip((1..).step_by(2)) {
        let device = told.connect(*at, 7, if number == 1 { 0 } else { 2 }, true);
        let (connection, topic) = (device.connection, told.text(TOPIC));
        let will = Message::new(7, number + 1);
        told.note(*at, What::Will { connection, message: will, topic });
        numbers.extend([told.invoke(*at, device, number, 0), will]);
        told.note(*at + 10, What::Leaves { connection, politely });
        told.close(*at + 10, device);
    }
    (told, subscriber, numbers)
}

#[test]
fn c18_pipelined_messages_arrive_after_the_client_has_closed() {
    let came = |count: usize, fault: Option<Severity>| {
        let (mut told, subscriber, numbers) = device(&[9_000, 9_100], true);
        for message in numbers.iter().step_by(2).take(count) {
            told.deliver(9_200, subscriber, *message, 0);
        }
        if let Some(severity) = fault {
            told.fault(9_500, severity, &[(2, 1), (1, 2)], &[2]);
        }
        told.drained(40_000);
        told
    };
    came(2, None).check("C18", 0);
    came(1, None).check("C18", 1);
    came(1, Some(Severity::Dead)).check("C18", 0);
}

#[test]
fn c18_a_connect_is_answered_though_its_client_is_gone() {
    let asked = |fault: bool| {
        let (mut told, ..) = two();
        if fault {
            told.fault(8_000, Severity::Heard, &[], &[0]);
        }
        told.note(9_000, What::Connecting { client: 7, connection: 9, node: 0, clean: true });
        told.note(9_000, What::Leaves { connection: 9, politely: true });
        told.note(9_100, What::Closed { client: 7, connection: 9, reason: None, by_client: false });
        told.drained(40_000);
        told
    };
    asked(false).check("C18", 1);
    asked(true).check("C18", 0);
}

#[test]
fn c18_exempts_a_stale_or_unanswered_connect_only_at_a_node_that_was_slow() {
    // The node, start and duration of another client's CONNECT, and the violations.
    let cases = [(0, 8_200, 300, 0), (0, 8_200, 100, 1), (2, 8_200, 300, 1), (0, 7_000, 300, 1)];
    let closed_early = ((0, 8_200, 300, 1), false, 9_600);
    for ((node, at, took_ms, violations), is_answered, closed_at) in
        cases.into_iter().flat_map(|it| [(it, false, 19_100), (it, true, 9_600)]).chain([closed_early])
    {
        let (mut told, ..) = two();
        told.connect_slowly(at, took_ms, 8, node, false);
        let device = Who { client: 7, connection: 9 };
        told.note(9_000, What::Connecting { client: 7, connection: 9, node: 0, clean: true });
        told.invoke(9_000, device, 1, 1);
        told.note(9_000, What::Leaves { connection: 9, politely: true });
        if is_answered {
            told.note(9_100, What::Connected { client: 7, connection: 9, present: false });
        }
        told.close(closed_at, device);
        told.drained(40_000);
        told.check("C18", violations);
    }
}

#[test]
fn c19_messages_and_wills_keep_their_order_across_connections() {
    let came = |places: &[usize], fault: bool| {
        let (mut told, subscriber, numbers) = device(&[9_000, 9_100], false);
        for place in places {
            told.deliver(9_200, subscriber, numbers[*place], 0);
        }
        if fault {
            told.fault(9_500, Severity::Severed, &[(0, 1)], &[]);
        }
        told.drained(40_000);
        told
    };
    came(&[0, 1, 2, 3], false).check("C19", 0);
    came(&[0, 2, 3], false).check("C19", 0);
    came(&[0, 2, 1, 3], false).check("C19", 1);
    came(&[1, 0, 2], false).check("C19", 1);
    came(&[0, 2, 1, 3], true).check("C19", 0);
}

#[test]
fn c19_last_message_of_a_device_is_retained() {
    let kept = |number: Option<u64>| {
        let (mut told, ..) = two();
        let device = told.connect(9_000, 7, 0, true);
        let (connection, topic) = (device.connection, told.text(TOPIC));
        told.note(9_000, What::Will { connection, message: Message::new(7, 3), topic });
        told.retain(9_000, device, 1, false);
        told.retain(9_100, device, 2, false);
        told.drained(20_000);
        told.kept(21_000, 1, number.map(|number| Message::new(7, number)));
        told
    };
    kept(Some(2)).check("C19", 0);
    kept(Some(1)).check("C19", 1);
    kept(Some(3)).check("C19", 1);
    kept(None).check("C19", 1);
}

#[test]
fn c13_a_node_without_a_fault_answers_all_the_time() {
    let gap = |nodes: &[u8]| {
        let (mut told, publisher, _) = two();
        told.publish(200, publisher, 1, 1);
        told.publish(300, publisher, 2, 1);
        let fault = told.fault(500, Severity::Severed, &[(0, 1), (1, 0)], nodes);
        told.publish(6_000, publisher, 3, 1);
        told.heal(7_000, fault);
        told.drained(60_000);
        told
    };
    gap(&[]).check("C13", 1);
    gap(&[1]).check("C13", 1);
    gap(&[0]).check("C13", 0);
}

#[test]
fn c13_no_peer_is_declared_down_without_a_fault() {
    let (mut told, publisher, _) = two();
    told.publish(200, publisher, 1, 1);
    told.publish(300, publisher, 2, 1);
    told.view(400, 0, 1, "down");
    told.check("C13", 1);
}

#[test]
fn c14_descriptors_are_given_back() {
    let held = |last| {
        let mut told = Told::default();
        for (at, descriptors) in [(100, 20), (600, 80), (900, last)] {
            let (resident_bytes, threads) = (50 << 20, 4);
            told.note(at, What::Resources { node: 0, resident_bytes, descriptors, threads });
            if at == 100 {
                told.fault(500, Severity::Heard, &[], &[0]);
            }
        }
        told
    };
    held(24).check("C14", 0);
    held(80).check("C14", 1);
}

#[test]
fn c15_a_damaged_store_says_what_it_has_lost() {
    let damaged = |lost_at: u64, told_of: Option<&str>| {
        let mut told = Told::default();
        let publisher = told.connect(0, 0, 0, true);
        let subscriber = told.connect(0, 1, 0, false);
        told.subscribe(100, subscriber, TOPIC, 1);
        let message = told.publish(150, publisher, 1, 1);
        told.deliver(160, subscriber, message, 1);
        if lost_at < 1_000 {
            told.publish(lost_at, publisher, 2, 1);
        }
        told.note(1_000, What::Died { node: 0 });
        told.note(1_000, What::Damaged { node: 0, detail: String::new() });
        match told_of {
            Some("refused") => told.note(2_000, What::ToldDamage { node: 0, why: String::new() }),
            Some(reason) => {
                let counts = BTreeMap::from([(reason.to_owned(), 1)]);
                told.note(2_000, What::Dropped { node: 0, counts });
            }
            None => {}
        }
        if lost_at > 1_000 {
            told.publish(lost_at, publisher, 2, 1);
        }
        told.drained(20_000);
        told.judge_with("C15", Terms { sessions_outlive_nodes: true, ..Terms::default() }).violations
    };
    assert_eq!(damaged(500, Some("refused")), 0);
    assert_eq!(damaged(500, Some("unreadable")), 0);
    assert_eq!(damaged(500, Some("offline")), 1);
    assert_eq!(damaged(500, None), 1);
    assert_eq!(damaged(5_000, Some("refused")), 1);
}

#[test]
fn c15_new_session_after_store_damage_gets_later_messages() {
    let mut told = Told::default();
    let publisher = told.connect(0, 0, 0, true);
    let before = told.connect(0, 1, 0, false);
    told.subscribe(100, before, TOPIC, 1);
    told.note(1_000, What::Damaged { node: 0, detail: String::new() });
    told.note(2_000, What::ToldDamage { node: 0, why: String::new() });
    told.publish(3_000, publisher, 1, 1);
    let after = told.connect(4_000, 1, 0, false);
    told.subscribe(4_100, after, TOPIC, 1);
    let message = told.publish(5_000, publisher, 2, 1);
    told.deliver(5_010, after, message, 1);
    told.publish(6_000, publisher, 3, 1);
    told.drained(20_000);
    let terms = Terms { sessions_outlive_nodes: true, ..Terms::default() };
    assert_eq!(told.judge_with("C15", terms).violations, 1);
}

#[test]
fn c16_crowd_connects_and_reconnects_in_time() {
    let crowd = |first: u64, back: Option<u64>| {
        let mut told = Told::default();
        told.note(100, What::Crowd { connected: 0, wanted: 9 });
        told.note(first, What::Crowd { connected: 9, wanted: 9 });
        let fault = told.fault(20_000, Severity::Dead, &[], &[0]);
        told.note(20_100, What::Crowd { connected: 6, wanted: 9 });
        told.heal(25_000, fault);
        if let Some(back) = back {
            told.note(back, What::Crowd { connected: 9, wanted: 9 });
        }
        told.drained(200_000);
        told
    };
    crowd(9_000, Some(70_000)).check("C16", 0);
    crowd(11_000, Some(70_000)).check("C16", 1);
    crowd(9_000, Some(90_000)).check("C16", 1);
    crowd(9_000, None).check("C16", 1);
}

#[test]
fn c17_shared_subscription_delivers_to_one_member() {
    let shared = |takers: &[usize], goes: bool| {
        let mut told = Told::default();
        let publisher = told.connect(0, 0, 0, true);
        let members = [told.connect(0, 1, 0, true), told.connect(0, 2, 1, true)];
        for member in members {
            told.subscribe(100, member, "$share/g/t/#", 1);
        }
        let message = told.publish(5_000, publisher, 1, 1);
        for taker in takers {
            told.deliver(5_010, members[*taker], message, 1);
        }
        if goes {
            told.close(5_020, members[0]);
        }
        told.drained(20_000);
        told
    };
    shared(&[0], false).check("C17", 0);
    shared(&[], false).check("C17", 1);
    shared(&[0, 1], false).check("C17", 1);
    shared(&[0, 1], true).check("C17", 0);
    // C1 does not check shared subscriptions.
    assert_eq!(shared(&[0], false).judge_with("C1", Terms::default()).checked, 0);
}

#[test]
fn slow_subscriber_may_lose_messages_counted_as_queue_full() {
    let missed = |counted| {
        let (mut told, publisher, subscriber) = two();
        let message = told.publish(200, publisher, 1, 1);
        told.deliver(210, subscriber, message, 1);
        let Who { client, connection } = subscriber;
        told.note(300, What::Lagging { client, connection });
        told.publish(400, publisher, 2, 1);
        let counts = BTreeMap::from([("queue_full".to_owned(), counted)]);
        told.note(500, What::Dropped { node: 1, counts });
        told.drained(20_000);
        told
    };
    missed(1).check("C1", 0);
    missed(1).check("C2", 0);
    missed(0).check("C2", 1);
}

#[test]
fn a_run_that_broke_is_red_whatever_its_checks_say() {
    let mut told = Told::default();
    told.note(0, What::Broken { why: "n1 ended by itself".into() });
    let verdicts = super::judge(&told.log, &Terms::default());
    assert_eq!(verdicts.iter().map(|it| it.violations).sum::<u64>(), 1);
}

#[test]
fn c20_a_stranger_gets_nothing_and_is_refused_where_the_session_can_be_reached() {
    let trespass = |reason, present, came, fault: bool| {
        let mut told = Told::default();
        told.connect(0, 3, 0, false);
        if fault {
            told.fault(8_000, Severity::Severed, &[(0, 1)], &[]);
        }
        told.note(
            9_000,
            What::Trespass { client: 3, node: 1, asked: 8_900 * MS, reason, present, came, closed: false },
        );
        told.drained(40_000);
        told
    };
    trespass(0x87, false, 0, false).check("C20", 0);
    trespass(0, false, 0, false).check("C20", 1);
    trespass(0, false, 0, true).check("C20", 0);
    trespass(0, true, 0, true).check("C20", 1);
    trespass(0, false, 2, true).check("C20", 1);
}

#[test]
fn c20_a_stranger_who_loses_to_a_simultaneous_connect_is_not_let_in() {
    let race = |closed, rival_ms| {
        let mut told = Told::default();
        told.connect(0, 3, 0, false);
        let trespass = |node, ms, reason| What::Trespass {
            client: 3,
            node,
            asked: ms * MS,
            reason,
            present: false,
            came: 0,
            closed,
        };
        told.note(9_000, trespass(1, 8_900, 0));
        told.note(9_500, trespass(2, rival_ms, 0x87));
        told.drained(40_000);
        told
    };
    race(true, 8_950).check("C20", 0);
    race(false, 8_950).check("C20", 1);
    race(true, 9_100).check("C20", 1);
}

fn strict() -> Terms {
    Terms { sessions_outlive_nodes: true, strict: true, ..Terms::default() }
}

#[test]
fn c21_a_persistent_session_is_found_again() {
    let mut told = Told::default();
    told.connect(0, 0, 0, false);
    told.connect(0, 1, 0, true);
    told.connect_slowly(100, 10, 0, 1, true);
    told.connect(200, 1, 1, true);
    told.check("C21", 0);
    told.connect_slowly(300, 10, 0, 2, false);
    told.check("C21", 1);
}

#[test]
fn strict_c1_exempts_no_loss_around_a_restart() {
    let mut told = Told::default();
    let subscriber = told.connect(0, 1, 1, false);
    told.subscribe(100, subscriber, TOPIC, 1);
    let fault = told.fault(1_000, Severity::Dead, &[(0, 1)], &[0]);
    told.note(2_000, What::Started { node: 0 });
    told.heal(2_100, fault);
    let publisher = told.connect(2_200, 0, 0, false);
    told.publish(2_300, publisher, 1, 1);
    told.drained(9_000);
    assert_eq!(told.judge_with("C1", Terms { strict: false, ..strict() }).violations, 0);
    assert_eq!(told.judge_with("C1", strict()).violations, 1);
    assert_eq!(super::lost(&told.log, &strict()), 1);
}

#[test]
fn strict_c4_exempts_no_disorder_after_a_slow_connect() {
    let mut told = Told::default();
    let publisher = told.connect(0, 0, 0, false);
    let (older, newer) = (told.publish(100, publisher, 1, 1), told.publish(200, publisher, 2, 1));
    let subscriber = told.connect_slowly(300, 2_500, 1, 1, true);
    told.deliver(2_900, subscriber, newer, 1);
    told.deliver(3_000, subscriber, older, 1);
    told.check("C4", 0);
    let verdict = told.judge_with("C4", strict());
    assert_eq!((verdict.violations, verdict.figures["disordered"]), (1, 1.0));
}
