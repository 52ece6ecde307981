//! The two alarms that only a bug raises, so that no test with real nodes can.

use std::sync::Arc;
use std::time::Duration;

use flockmq_api::monitor::Alarm;
use flockmq_broker::Broker;
use flockmq_cluster::NodeStatus;
use flockmq_runtime::metrics::{Account, Arrival, Metrics, Place};
use flockmq_runtime::net::clock;

use super::conditions::Conditions;
use crate::state::State;
use crate::tests::identity;

fn state() -> State {
    let metrics = Arc::new(Metrics::new());
    State::new(identity(), Broker::for_tests(Arc::clone(&metrics), None), None, metrics)
}

#[track_caller]
fn assert_alarm(alarms: &[Alarm], name: &str, words: &str) {
    assert!(matches!(alarms, [it] if it.name == name && it.text.contains(words)), "{alarms:?}");
}

#[tokio::test]
async fn a_vanished_message_raises_an_alarm() {
    let state = state();
    let look = || Conditions::default().look(clock::both(), &state, &state.cluster_status(), &[]).0;
    let mut account = Account::new(&state.metrics, Place::Sessions);
    account.add(Arrival::Published, 2);
    account.settle(2);
    assert_eq!(look(), []);
    account.settle(1);
    let alarms = look();
    assert_alarm(&alarms, "ledger_difference", "cannot account for 1 message.");
}

#[tokio::test]
async fn routes_that_differ_without_progress_raise_an_alarm() {
    let (state, mut conditions, start) = (state(), Conditions::default(), clock::now());
    let mut look = |seconds, digest: &str, digest_agrees| {
        let mut status = state.cluster_status();
        let (id, name, digest) = ("cd".repeat(16).parse().unwrap(), "node2".to_owned(), digest.to_owned());
        let peer = NodeStatus { id, name, is_self: false, digest, digest_agrees, ..status.nodes[0].clone() };
        status.nodes.push(peer);
        conditions.look((start + Duration::from_secs(seconds), 0), &state, &status, &[]).0
    };
    assert_eq!(look(0, "a", false), []);
    assert_eq!(look(15, "b", false), [], "the routes have changed");
    assert_eq!(look(29, "b", false), []);
    let alarms = look(30, "b", false);
    assert_alarm(&alarms, "routes_disagree", "node1 has an outdated replica of the routes of node2");
    assert_eq!(look(31, "b", true), []);
}
