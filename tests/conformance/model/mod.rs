//! Random histories of a few clients against a small reference model of the standard.
//!
//! The broker runs in this process with wires instead of sockets and a clock that the history moves. After each step
//! everything that it sent must be what the reference expects: which messages, to whom, in which order, with which
//! flags, identifiers, properties and codes. Only two things are left open: which free Packet Identifier a message
//! gets, and in which order retained messages are replayed.

mod history;
mod message;
#[path = "../../../fuzz/src/connection/pipe.rs"]
#[expect(dead_code, reason = "the fuzz targets use the rest")]
mod pipe;
mod possible;
mod reference;
mod served;
mod session;
mod subject;

use history::{ConnectOp, Op, PublishOp, SubscribeOp, WillOp};
use possible::Possible;
use proptest::prelude::*;
use proptest::test_runner::Config;
use served::Served;
use subject::Subject;

use crate::packets::{V5, V311, Version};

/// Clients of a history.
const CLIENTS: usize = 4;

fn run(history: &[Op]) {
    let mut reference = Possible::new();
    let mut subject = Subject::new();
    for (number, op) in history.iter().enumerate() {
        perform(&mut reference, &mut subject, op, &format!("step {number}, {op:?}"));
    }
    // Resume all remaining sessions and acknowledge everything. No message may be left afterwards.
    for client in 0..CLIENTS {
        let back = reference.any().comeback(client);
        for op in back.into_iter().chain([Op::Unstall { client }]) {
            perform(&mut reference, &mut subject, &op, "at the end");
        }
        while reference.any().has_unacknowledged(client) {
            perform(
                &mut reference,
                &mut subject,
                &Op::Acknowledge { client, which: 0, refused: false },
                "at the end",
            );
        }
        reference.each(|state| state.expect_drained(client));
    }
}

fn perform(reference: &mut Possible, subject: &mut Subject, op: &Op, at: &str) {
    let Some(input) = reference.step(op) else { return };
    subject.perform(&input);
    for client in 0..CLIENTS {
        for line in subject.lines_before_takeover(client) {
            reference.each(|state| state.observe_before_takeover(client, &line, at));
        }
        reference.observe(client, &subject.lines(client), at);
    }
    subject.check_ledger(at);
}

/// Runs a history with pipelining clients. The node processes input only when another client acts or the same
/// client connects for a second time.
fn run_without_waiting(history: &[Op]) {
    let (mut reference, mut node) = (Possible::new(), Served::new());
    let mut rest = history;
    while let Some(first) = rest.first() {
        let is_connect = |op: &Op| matches!(op, Op::Connect { .. });
        let mut connects = 0;
        let goes_on = |op: &&Op| {
            connects += usize::from(is_connect(op));
            op.client() == first.client() && connects < 2
        };
        let count = rest.iter().take_while(goes_on).count();
        let (ops, later) = rest.split_at(count);
        rest = later;
        let at = format!("{ops:?}");
        for op in ops {
            let Some(input) = reference.step(op) else { continue };
            node.send(&input);
            if let Op::Disconnect { client, .. } = op {
                node.leave(*client);
            }
        }
        node.settle();
        for client in 0..CLIENTS {
            reference.each(|state| state.forget_last_words(client));
            reference.observe(client, &node.lines(client), &at);
        }
        node.check_ledger(&at);
    }
}

/// Three tests share the histories of a gate run, so that they run side by side; PROPTEST_CASES asks for more.
fn config(cases: u32) -> Config {
    let asked = std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok());
    let cases = asked.unwrap_or(cases);
    Config { cases, failure_persistence: None, max_shrink_iters: 20_000, ..Config::default() }
}

/// A client reconnects while a retained message is still pending for it, and its own Will replaces that
/// message. The client receives the Will as a live message, and the old message either before the Will or
/// never. Both topics are tried because replay order is unspecified.
#[test]
fn a_will_at_a_takeover_may_replace_a_message_that_is_still_to_be_replayed() {
    for topic in ["a", "b"] {
        let connect = |window| Op::Connect {
            client: 0,
            connect: ConnectOp {
                version: V5,
                clean: false,
                expiry: u32::MAX,
                window,
                aliases: 0,
                will: Some(WillOp { topic, qos: 0, retain: true, delay: 0 }),
            },
        };
        let retain = |topic| Op::Publish {
            client: 0,
            publish: PublishOp { topic, qos: 1, retain: true, empty: false, expiry: None },
        };
        let options = SubscribeOp { qos: 1, no_local: false, as_published: false, handling: 0, id: None };
        let subscribe = Op::Subscribe { client: 0, filter: "#", options };
        run(&[connect(Some(1)), retain("a"), retain("b"), subscribe, connect(None)]);
    }
}

/// Two subscriptions still have the same retained message to get, and one of them may skip it, having had it
/// live. The two copies look alike until `then` shows which was which.
fn replay_twice(id: Option<u32>, then: &[Op]) {
    let publish = |topic, qos, retain| Op::Publish {
        client: 1,
        publish: PublishOp { topic, qos, retain, empty: false, expiry: None },
    };
    let subscribe = |filter, id| Op::Subscribe {
        client: 0,
        filter,
        options: SubscribeOp { qos: 1, no_local: false, as_published: false, handling: 0, id },
    };
    let begin = [
        resume(0, V5, Some(1)),
        resume(1, V5, None),
        publish("a", 1, true),
        publish("a/b", 1, true),
        subscribe("#", id),
        publish("a/b", 1, true),
        // After this loss the broker no longer skips what it delivered live.
        Op::Drop { client: 0 },
        publish("a", 0, false),
        resume(0, V5, Some(1)),
        subscribe("+/b", None),
    ];
    run(&[&begin, then].concat());
}

fn resume(client: usize, version: Version, window: Option<u16>) -> Op {
    let connect = ConnectOp { version, clean: false, expiry: u32::MAX, window, aliases: 0, will: None };
    Op::Connect { client, connect }
}

#[test]
fn retransmission_with_mqtt_5_shows_which_subscription_a_replay_was_for() {
    replay_twice(Some(3), &[resume(0, V311, None), resume(0, V5, None)]);
}

#[test]
fn unsubscribing_shows_which_subscription_a_replay_was_for() {
    let acknowledge = || Op::AcknowledgeAll { client: 0 };
    let unsubscribe = Op::Unsubscribe { client: 0, filter: "#" };
    replay_twice(None, &[acknowledge(), acknowledge(), unsubscribe, acknowledge()]);
}

proptest! {
    #![proptest_config(config(10_000))]

    /// [MQTT5-3.1.2-5] [MQTT5-3.1.2-8] [MQTT5-3.3.4-2] [MQTT5-3.3.4-9] [MQTT5-4.3.3-10] [MQTT5-4.4.0-1] [MQTT5-4.5.0-1]
    /// [MQTT5-4.6.0-5] [MQTT311-3.1.2-4] [MQTT311-4.4.0-1] [MQTT311-4.5.0-1] [MQTT311-4.6.0-6]
    #[test]
    fn histories_of_few_topics_go_as_the_standard_says(history in history::of_any_ops(40)) {
        run(&history);
    }

    /// Histories with retained messages, replayed through small in-flight windows. [MQTT5-3.3.1-5]
    /// [MQTT5-3.3.1-6] [MQTT5-3.3.1-9] [MQTT5-3.3.1-10] [MQTT5-3.3.1-11] [MQTT5-3.10.4-2]
    #[test]
    fn histories_of_retained_messages_go_as_the_standard_says(history in history::of_retained_messages(40)) {
        run(&history);
    }

    /// Histories in which connections often drop and sessions are resumed.
    #[test]
    fn histories_of_resumed_sessions_go_as_the_standard_says(history in history::of_torn_sessions(40)) {
        run(&history);
    }
}

proptest! {
    // These histories go through the server and its tasks, and take longer.
    #![proptest_config(config(2_000))]

    /// Clients do not wait for answers, close, and come back at once.
    /// [MQTT5-3.1.2-10] [MQTT5-3.1.4-5] [MQTT5-3.14.4-3] [MQTT311-3.1.2-10] [MQTT311-3.1.4-4] [MQTT311-3.14.4-3]
    #[test]
    fn histories_of_clients_that_do_not_wait_go_as_the_standard_says(history in history::of_devices(40)) {
        run_without_waiting(&history);
    }
}
