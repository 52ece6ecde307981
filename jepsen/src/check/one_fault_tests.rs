//! Good and bad histories for the checks of single faults.

use super::Terms;
use super::told::{TOPIC, Told};
use crate::history::{Message, Severity, What};

/// The violations of a check in a strict cell, without and with `one_fault`.
fn violations(told: &Told, check: &str) -> [u64; 2] {
    let strict = Terms { sessions_outlive_nodes: true, strict: true, ..Terms::default() };
    [false, true].map(|one_fault| told.judge_with(check, Terms { one_fault, ..strict.clone() }).violations)
}

#[test]
fn first_deliveries_keep_their_order_across_connections_and_retransmissions() {
    let cases: [(&[u64], _); 4] = [(&[1, 2, 3], 0), (&[1, 2, 3, 2], 0), (&[1, 3, 2], 1), (&[2, 3, 1], 1)];
    for (arrivals, expected) in cases {
        let mut told = Told::default();
        let subscriber = told.connect(0, 1, 1, false);
        let first = told.connect(0, 0, 0, false);
        told.publish(100, first, 1, 1);
        told.invoke(100, first, 2, 1);
        let second = told.connect_slowly(200, 10, 0, 2, true);
        told.publish(300, second, 2, 1);
        told.publish(300, second, 3, 1);
        arrivals.iter().for_each(|number| told.deliver(400, subscriber, Message::new(0, *number), 1));
        assert_eq!(violations(&told, "C4"), [0, expected], "{arrivals:?}");
    }
}

#[test]
fn a_retained_message_outlives_its_node_from_its_acknowledgement_on() {
    let mut told = Told::default();
    let writer = told.connect(0, 0, 0, false);
    told.retain(100, writer, 1, false);
    told.fault(101, Severity::Dead, &[(0, 1)], &[0]);
    told.kept(9_000, 1, None);
    assert_eq!(violations(&told, "C7"), [0, 1]);
}

#[test]
fn the_last_of_a_writers_overlapping_messages_is_retained() {
    for (kept, expected) in [(1, 1), (2, 0)] {
        let mut told = Told::default();
        let writer = told.connect(0, 0, 0, false);
        told.retain(100, writer, 1, false);
        told.retain(100, writer, 2, false);
        told.kept(9_000, 1, Some(Message::new(0, kept)));
        assert_eq!(violations(&told, "C7"), [0, expected]);
    }
}

#[test]
fn a_persistent_group_loses_nothing_and_repeats_only_qos_1_around_a_fault() {
    for (qos, takers, has_fault, expected) in
        [(2, 1, true, 0), (2, 0, true, 1), (2, 2, true, 1), (1, 2, true, 0), (1, 2, false, 1)]
    {
        let mut told = Told::default();
        let publisher = told.connect(0, 0, 0, false);
        let members = [1, 2].map(|client| told.connect(0, client, 1, false));
        members.iter().for_each(|member| told.subscribe(100, *member, "$share/g/t/#", 2));
        let message = told.publish(5_000, publisher, 1, qos);
        members[..takers].iter().for_each(|member| told.deliver(5_010, *member, message, qos));
        if has_fault {
            told.fault(5_011, Severity::Dead, &[(1, 0)], &[1]);
        }
        assert_eq!(violations(&told, "C17"), [expected; 2], "{qos} {takers} {has_fault}");
    }
}

#[test]
fn only_a_retransmission_at_qos_1_may_get_a_second_id_at_a_bridge() {
    for (qos, dup, expected) in [(1, true, 0), (1, false, 1), (2, true, 1)] {
        let mut told = Told::default();
        let (message, topic, bridge) = (Message(1), told.text(TOPIC), told.text("webhook"));
        told.note(0, What::Publish { connection: 1, message, topic, qos, retain: false, erases: false, dup });
        for id in ["a", "b"] {
            told.note(1, What::Bridged { bridge, message, id: id.to_owned() });
        }
        let terms = Terms { bridges: vec!["webhook".to_owned()], ..Terms::default() };
        assert_eq!(told.judge_with("C23", terms).violations, expected, "{qos} {dup}");
    }
}
