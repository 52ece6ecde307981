//! Good and bad histories for the checks of the applications. Times are in milliseconds.

use crate::check::Terms;
use crate::check::told::{Told, Who};
use crate::history::{Client, Message, Node, Severity, What};
use crate::workload::apps::{DASHBOARD_FILTER, REQUEST};

const FLOW: &str = "app/flow/1";
const STATE: &str = "app/state/1/0";
const WILL: &str = "app/will/1";
const RESPONSE: &str = "rpc/response/1/1";
const SOURCE: Client = 1;

/// The faults of these histories. Each lasts from 10 s to 15 s.
#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    Pause(Node),
    Kill(Node),
    CutOff(Node),
    Stall(Node, Node),
}

/// A history with a dashboard at each of three nodes. Its events may be added in any order.
struct Run {
    told: Told,
    events: Vec<(u64, What)>,
    terms: Terms,
    connections: u32,
    dashboards: Vec<Who>,
}

impl Run {
    fn new(fault: Fault) -> Self {
        let mut run = Self {
            told: Told::default(),
            events: vec![(60_000, What::Drained)],
            terms: Terms::default(),
            connections: 0,
            dashboards: Vec::new(),
        };
        run.dashboards = (0..3).map(|node| run.dashboard(0, 10 + Client::from(node), node)).collect();
        run.inject(fault);
        run
    }

    fn inject(&mut self, fault: Fault) {
        let (kind, severity, pairs, nodes) = match fault {
            Fault::None => return,
            Fault::Pause(node) => ("stop", Severity::Severed, Vec::new(), vec![node]),
            Fault::Kill(node) => ("kill", Severity::Dead, Vec::new(), vec![node]),
            Fault::CutOff(node) => {
                let peers = (0..3).filter(|peer| *peer != node);
                ("partition", Severity::Severed, peers.map(|peer| (peer, node)).collect(), Vec::new())
            }
            Fault::Stall(from, to) => ("partition", Severity::Heard, vec![(from, to)], Vec::new()),
        };
        let kind = kind.to_owned();
        self.events
            .push((10_000, What::Fault { id: 1, kind, detail: String::new(), severity, pairs, nodes }));
        if let Fault::Kill(node) = fault {
            self.events.push((10_000, What::Died { node }));
        }
        self.events.push((15_000, What::Healed { id: 1 }));
    }

    fn note(&mut self, at: u64, what: What) {
        self.events.push((at, What::App { event: Box::new(what) }));
    }

    fn connect(&mut self, at: u64, client: Client, node: Node) -> Who {
        self.connections += 1;
        let connection = self.connections;
        self.note(at, What::Connecting { client, connection, node, clean: true });
        self.note(at, What::Connected { client, connection, present: false });
        Who { client, connection }
    }

    fn dashboard(&mut self, at: u64, client: Client, node: Node) -> Who {
        let who = self.connect(at, client, node);
        self.subscribe(at, who, DASHBOARD_FILTER, 0);
        who
    }

    fn subscribe(&mut self, at: u64, Who { client, connection }: Who, filter: &str, granted: u8) {
        let filter = self.told.text(filter);
        self.note(at, What::Subscribe { client, connection, filter, qos: 0 });
        self.note(at, What::Subscribed { client, connection, filter, granted, reached: false });
    }

    /// Connects the source with a Will, whose number is 0.
    fn connect_with_will(&mut self, at: u64, node: Node) -> Who {
        let who = self.connect(at, SOURCE, node);
        let topic = self.told.text(WILL);
        self.note(at, What::Will { connection: who.connection, message: Message::new(SOURCE, 0), topic });
        who
    }

    fn publish(&mut self, at: u64, who: Who, topic: &str, number: u64) {
        self.write(at, who, topic, number, false);
    }

    fn write(&mut self, at: u64, Who { connection, .. }: Who, topic: &str, number: u64, erases: bool) {
        let message = Message::new(SOURCE, number);
        let retain = topic == STATE;
        let topic = self.told.text(topic);
        self.note(at, What::Publish { connection, message, topic, qos: 0, retain, erases, dup: false });
    }

    fn deliver(&mut self, at: u64, Who { client, connection }: Who, topic: &str, number: u64) {
        let message = Message::new(SOURCE, number);
        let topic = self.told.text(topic);
        let delivery = What::Delivered {
            client,
            connection,
            message,
            topic,
            qos: 0,
            dup: false,
            retained: false,
            sound: true,
        };
        self.note(at, delivery);
    }

    /// Delivers a message to the dashboards of these nodes.
    fn show(&mut self, at: u64, nodes: &[usize], topic: &str, number: u64) {
        for node in nodes {
            self.deliver(at, self.dashboards[*node], topic, number);
        }
    }

    fn close(&mut self, at: u64, Who { client, connection }: Who, reason: Option<u8>) {
        self.note(at, What::Closed { client, connection, reason, by_client: false });
    }

    fn leave(&mut self, at: u64, Who { client, connection }: Who) {
        self.note(at, What::Closed { client, connection, reason: None, by_client: true });
    }

    fn violations(mut self, check: &str) -> u64 {
        self.events.sort_by_key(|(at, _)| *at);
        for (at, what) in self.events {
            self.told.note(at, what);
        }
        self.told.judge_with(check, self.terms).violations
    }
}

#[test]
fn a_gap_needs_a_fault_and_the_timely_end_of_one_of_the_two_connections() {
    let cases = [
        // The fault, the close of the source at node 0, that of the dashboard at node 1, and the violations.
        (Fault::None, None, None, 1),
        (Fault::None, Some(16_000), Some(16_000), 1),
        (Fault::Pause(1), None, None, 1),
        (Fault::Pause(1), None, Some(16_000), 0),
        (Fault::Pause(1), None, Some(26_000), 1),
        (Fault::Pause(1), Some(16_000), None, 1),
        (Fault::CutOff(0), Some(16_000), None, 0),
        (Fault::CutOff(0), Some(26_000), None, 1),
        (Fault::Stall(0, 1), None, None, 1),
    ];
    for (fault, source_closed, dashboard_closed, expected) in cases {
        let mut run = Run::new(fault);
        let source = run.connect(1_000, SOURCE, 0);
        for (at, number, nodes) in [(5_000, 1, &[0, 1, 2][..]), (12_000, 2, &[0, 2])] {
            run.publish(at, source, FLOW, number);
            run.show(at, nodes, FLOW, number);
        }
        for (at, who) in [(source_closed, source), (dashboard_closed, run.dashboards[1])] {
            if let Some(at) = at {
                run.close(at, who, None);
            }
        }
        assert_eq!(run.violations("C25"), expected, "{fault:?} {source_closed:?} {dashboard_closed:?}");
    }
}

#[test]
fn a_close_does_not_excuse_a_message_from_behind_the_gap() {
    for (reaches, expected) in [(&[0, 2][..], 0), (&[0, 1, 2], 1)] {
        let mut run = Run::new(Fault::CutOff(0));
        let source = run.connect(1_000, SOURCE, 0);
        for (at, number, nodes) in [(5_000, 1, &[0, 1, 2][..]), (12_000, 2, &[0, 2]), (15_500, 3, reaches)] {
            run.publish(at, source, FLOW, number);
            run.show(at, nodes, FLOW, number);
        }
        run.close(16_000, source, None);
        assert_eq!(run.violations("C25"), expected, "{reaches:?}");
    }
}

#[test]
fn messages_are_owed_from_the_suback_or_during_a_fault_from_the_first_arrival() {
    let cases: [(_, _, &[u64], _); 5] = [
        (Fault::None, 12_500, &[2, 3], 0),
        (Fault::None, 11_000, &[2, 3], 1),
        (Fault::Stall(0, 1), 11_000, &[2, 3], 0),
        (Fault::Stall(0, 1), 11_000, &[1, 3], 1),
        (Fault::Stall(0, 1), 11_000, &[], 1),
    ];
    for (fault, subscribed, arrivals, expected) in cases {
        let mut run = Run::new(fault);
        let source = run.connect(1_000, SOURCE, 0);
        let dashboard = run.dashboard(subscribed, 20, 1);
        for (at, number) in [(12_000, 1), (13_000, 2), (30_000, 3)] {
            run.publish(at, source, FLOW, number);
            run.show(at, &[0, 1, 2], FLOW, number);
            if arrivals.contains(&number) {
                run.deliver(at, dashboard, FLOW, number);
            }
        }
        assert_eq!(run.violations("C25"), expected, "{fault:?} {subscribed} {arrivals:?}");
    }
}

#[test]
fn only_a_stall_or_a_cut_reorders_and_only_between_connections() {
    // The Will 0 and the messages 1 and 2 are from one connection, and 3 is from the next.
    let cases: [(_, &[u64], _); 8] = [
        (Fault::None, &[1, 2, 0, 3], 0),
        (Fault::Stall(0, 1), &[2, 1, 0, 3], 1),
        (Fault::Stall(0, 1), &[1, 1, 2, 0, 3], 1),
        (Fault::None, &[1, 2, 3, 0], 1),
        (Fault::None, &[1, 3, 2], 1),
        (Fault::Pause(0), &[1, 3, 2], 1),
        (Fault::Stall(0, 1), &[1, 3, 2, 0], 0),
        (Fault::CutOff(0), &[1, 3, 2, 0], 0),
    ];
    for (fault, arrivals, expected) in cases {
        let mut run = Run::new(fault);
        let old = run.connect_with_will(1_000, 0);
        run.publish(11_000, old, FLOW, 1);
        run.publish(11_000, old, FLOW, 2);
        run.leave(12_000, old);
        let new = run.connect(12_000, SOURCE, 2);
        run.publish(12_000, new, FLOW, 3);
        for number in arrivals {
            run.show(16_000, &[1], if *number == 0 { WILL } else { FLOW }, *number);
        }
        assert_eq!(run.violations("C26"), expected, "{fault:?} {arrivals:?}");
    }
}

#[test]
fn message_that_a_node_has_accepted_before_its_crash_may_be_overtaken() {
    for (sent_at, expected) in [(10_200, 0), (10_600, 1)] {
        // On a busy machine, the process ends well after the fault is recorded.
        let mut run = Run::new(Fault::Kill(0));
        run.events.retain(|(_, what)| !matches!(what, What::Died { .. }));
        run.events.push((10_500, What::Died { node: 0 }));
        let old = run.connect(1_000, SOURCE, 0);
        run.publish(sent_at, old, FLOW, 1);
        run.leave(11_000, old);
        let new = run.connect(12_000, SOURCE, 2);
        run.publish(12_000, new, FLOW, 2);
        run.show(12_000, &[1], FLOW, 2);
        run.show(13_000, &[1], FLOW, 1);
        assert_eq!(run.violations("C26"), expected, "sent at {sent_at}");
    }
}

#[test]
fn all_dashboards_end_with_the_last_value_unless_it_died_with_its_node() {
    let cases: [(_, &[usize], _); 5] = [
        // The fault, the nodes whose dashboards get the second value, and the violations.
        (Fault::None, &[0, 1, 2], 0),
        (Fault::None, &[0, 1], 1),
        (Fault::Kill(1), &[], 3),
        (Fault::Kill(0), &[], 0),
        (Fault::Kill(0), &[0, 1], 1),
    ];
    for (fault, nodes, expected) in cases {
        let mut run = Run::new(fault);
        let source = run.connect(1_000, SOURCE, 0);
        run.publish(2_000, source, STATE, 1);
        run.show(2_000, &[0, 1, 2], STATE, 1);
        run.publish(9_990, source, STATE, 2);
        run.show(9_995, nodes, STATE, 2);
        run.close(10_000, source, None);
        assert_eq!(run.violations("C27"), expected, "{fault:?} {nodes:?}");
    }
}

#[test]
fn a_deleted_value_is_shown_by_no_dashboard() {
    let mut run = Run::new(Fault::None);
    let source = run.connect(1_000, SOURCE, 0);
    run.publish(2_000, source, STATE, 1);
    run.show(2_000, &[0, 1, 2], STATE, 1);
    run.write(3_000, source, STATE, 2, true);
    let topic = run.told.text(STATE);
    for node in [0, 1] {
        run.note(3_000, What::Erased { connection: run.dashboards[node].connection, topic });
    }
    assert_eq!(run.violations("C27"), 1);
}

#[test]
fn a_dashboard_is_subscribed_again_in_the_end() {
    for (returns, expected) in [(true, 0), (false, 1)] {
        let mut run = Run::new(Fault::Kill(0));
        run.close(10_000, run.dashboards[0], None);
        if returns {
            run.dashboard(15_000, run.dashboards[0].client, 0);
        }
        assert_eq!(run.violations("C27"), expected, "{returns}");
    }
}

#[test]
fn a_due_will_comes_once() {
    let cases = [
        // The fault, the times of the CONNECT at node 0 and of the close, the client's next node, the arrivals at one
        // dashboard, and the violations.
        (Fault::None, 1_000, Some(10_000), 1, 1, 0),
        (Fault::None, 1_000, Some(10_000), 1, 0, 1),
        (Fault::None, 1_000, Some(10_000), 1, 2, 1),
        (Fault::None, 1_000, None, 1, 1, 3),
        (Fault::Kill(0), 1_000, Some(10_000), 1, 0, 1),
        (Fault::Kill(0), 9_900, Some(10_000), 1, 0, 0),
        (Fault::Kill(0), 1_000, Some(10_000), 0, 0, 0),
        (Fault::Kill(0), 1_000, Some(10_000), 0, 2, 1),
        (Fault::Pause(0), 1_000, Some(15_000), 0, 0, 1),
        (Fault::CutOff(0), 1_000, Some(12_000), 1, 0, 1),
        (Fault::CutOff(0), 1_000, Some(12_000), 1, 2, 1),
        (Fault::CutOff(0), 11_000, Some(12_000), 1, 0, 0),
        (Fault::CutOff(2), 1_000, Some(12_000), 1, 2, 1),
    ];
    for case @ (fault, connected, closed, next_node, times, expected) in cases {
        let mut run = Run::new(fault);
        let source = run.connect_with_will(connected, 0);
        if let Some(closed) = closed {
            run.close(closed, source, None);
            run.connect(16_000, SOURCE, next_node);
        }
        run.show(15_500, &[0, 2], WILL, 0);
        run.show(15_500, &vec![1; times], WILL, 0);
        assert_eq!(run.violations("C28"), expected, "{case:?}");
    }
}

#[test]
fn a_response_arrives_unless_raft_mode_refuses_the_subscription() {
    let cases = [
        // Raft mode, the code in the SUBACK, whether the response arrives, and the violations.
        (false, 0, true, 0),
        (false, 0, false, 1),
        (true, 0, false, 1),
        (true, 0x80, false, 0),
        (false, 0x80, false, 1),
    ];
    for case @ (is_raft, granted, arrives, expected) in cases {
        let mut run = Run::new(Fault::None);
        run.terms.is_raft = is_raft;
        let requester = run.connect(0, SOURCE, 0);
        let service = run.connect(0, 2, 1);
        run.publish(1_000, requester, REQUEST, 1);
        run.publish(1_001, service, RESPONSE, 1);
        run.subscribe(1_002, requester, RESPONSE, granted);
        if arrives {
            run.deliver(1_003, requester, RESPONSE, 1);
        }
        assert_eq!(run.violations("C29"), expected, "{case:?}");
    }
}

#[test]
fn a_fault_closes_no_client_of_another_node() {
    let cases = [
        // The fault, the time and reason code of a close at node 0, `closes_without_lease`, and the violations.
        (Fault::Pause(0), 16_000, None, false, 0),
        (Fault::Pause(0), 26_000, None, false, 1),
        (Fault::Pause(1), 16_000, None, false, 1),
        (Fault::Pause(1), 16_000, Some(0x8e), false, 0),
        (Fault::CutOff(0), 16_000, Some(0x83), false, 0),
        (Fault::CutOff(1), 16_000, Some(0x83), false, 1),
        (Fault::Stall(0, 1), 12_000, None, false, 1),
        (Fault::Stall(0, 1), 12_000, None, true, 0),
        (Fault::Stall(1, 2), 12_000, None, true, 1),
        (Fault::None, 12_000, None, false, 1),
    ];
    for case @ (fault, at, reason, closes_without_lease, expected) in cases {
        let mut run = Run::new(fault);
        run.terms.closes_without_lease = closes_without_lease;
        run.close(at, run.dashboards[0], reason);
        assert_eq!(run.violations("C30"), expected, "{case:?}");
    }
}
