//! `flockmq bench` against real nodes. Checks the message counts, not the speed.

use std::time::Duration;

use serde_json::Value;

use crate::fixtures::tls_node::{Door, TLS};
use crate::support::flock::Flock;
use crate::support::node::flockmq;
use crate::support::ports::free_port;
use crate::support::relay::Relay;
use crate::support::{PATIENCE, wait_until};

/// Runs a benchmark and returns its JSON output.
#[track_caller]
fn bench(arguments: &[&str]) -> Value {
    let output = flockmq(&[&["bench"], arguments, &["--json"]].concat());
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {complaint}");
    serde_json::from_slice(&output.stdout).expect("it prints JSON")
}

#[track_caller]
pub(crate) fn check_complete(arguments: &[&str], copies: u64) {
    let seen = bench(arguments);
    let sent = seen["sent"].as_u64().expect("a number");
    assert!(sent > 0, "{arguments:?}: {seen}");
    assert_eq!(seen["arrived"], sent * copies, "{arguments:?}: {seen}");
    for nothing in ["refused", "lost", "doubled", "strange"] {
        assert_eq!(seen[nothing], 0, "{nothing} of {arguments:?}: {seen}");
    }
    // [MQTT5-4.6.0-6] Only subscriptions that are not shared have an order.
    if arguments[0] != "share" {
        assert_eq!(seen["out_of_order"], 0, "{arguments:?}: {seen}");
    }
}

#[test]
fn every_bench_of_messages_accounts_for_each_of_them() {
    let flock = Flock::start(2);
    let [here, there] = [0, 1].map(|node| flock.nodes[node].mqtt().to_string());
    let both = format!("{here},{there}");
    let pid = flock.nodes[0].pid().to_string();
    let run = |scenario: &[&str], copies| {
        for (qos, version) in [("0", "5"), ("1", "3.1.1"), ("2", "5")] {
            let common = ["-q", qos, "-V", version, "--duration", "200ms", "--pid", &pid];
            check_complete(&[scenario, &common].concat(), copies);
        }
    };
    run(&["p2p", "--pairs", "3", "--nodes", &here, "--subscribers-at", &there], 1);
    run(&["p2p", "--pairs", "3", "--persistent", "--nodes", &here, "--subscribers-at", &there], 1);
    run(&["p2p", "--pairs", "2", "--rate", "100", "--nodes", &here], 1);
    run(&["p2p", "--pairs", "2", "--topics", "3", "--nodes", &here], 1);
    run(&["fanout", "--subscribers", "7", "--nodes", &both], 7);
    run(&["fanout", "--publishers", "2", "--subscribers", "3", "--persistent", "--nodes", &both], 3);
    run(&["fanin", "--publishers", "5", "--nodes", &both], 1);
    run(&["share", "--publishers", "3", "--members", "4", "--nodes", &both], 1);
    run(&["pub", "--publishers", "2", "--nodes", &here], 0);
    run(&["wildcard", "--subscriptions", "9000", "--pairs", "2", "--nodes", &both], 1);
}

#[test]
fn bench_of_connections_ends_its_persistent_sessions() {
    let flock = Flock::start(1);
    let node = &flock.nodes[0];
    bench(&["conn", "--clients", "30", "--persistent", "--nodes", &node.mqtt().to_string()]);
    assert!(30.0 <= node.metric("flockmq_storage_writes_total"));
    wait_until("no session is left", PATIENCE, || node.metric("flockmq_sessions"), |it| *it == 0.0);
}

#[test]
fn bench_sends_large_messages_over_tls() {
    let door = Door::new().start(&format!("[[listener]]\ntype = \"tls\"\nbind = \"ADDRESS0\"\n{TLS}"));
    let (node, cafile) = (format!("localhost:{}", door.at[0].port()), door.fill("DIR/a/ca.crt"));
    let load =
        ["p2p", "--pairs", "2", "-q", "1", "--size", "200000", "--window", "10", "--duration", "200ms"];
    check_complete(&[&load[..], &["--nodes", &node, "--cafile", &cafile]].concat(), 1);

    let plain = flockmq(&[&["bench"], &load[..], &["--nodes", &node]].concat());
    let complaint = String::from_utf8_lossy(&plain.stderr);
    assert!(!plain.status.success() && complaint.contains("add --cafile"), "{complaint}");
}

#[test]
fn bench_does_not_count_late_messages_as_lost() {
    let flock = Flock::start(1);
    let (node, port) = (flock.nodes[0].mqtt(), free_port());
    let _relay = Relay::start_distant(port, node, Duration::from_secs(8));
    let (near, far) = (node.to_string(), format!("127.0.0.1:{port}"));
    let load = ["p2p", "--pairs", "1", "-q", "1", "--rate", "50", "--duration", "200ms"];
    check_complete(&[&load[..], &["--nodes", &near, "--subscribers-at", &far]].concat(), 1);
}

#[test]
fn bench_reports_a_rate_that_is_not_reached() {
    let flock = Flock::start(1);
    let node = flock.nodes[0].mqtt().to_string();
    let load = ["p2p", "--pairs", "1", "--window", "1", "--rate", "10000000", "--duration", "200ms"];
    let seen = bench(&[&load[..], &["--nodes", &node]].concat());
    let [sent, unsent] = ["sent", "unsent"].map(|key| seen[key].as_u64().expect("a number"));
    assert!(sent < unsent, "{seen}");
    assert_eq!(sent + unsent, 2_000_000);
}

#[test]
fn benches_of_connections_sessions_and_retained_messages_leave_nothing_behind() {
    let flock = Flock::start(2);
    let [here, there] = [0, 1].map(|node| flock.nodes[node].mqtt().to_string());
    let both = format!("{here},{there}");

    let connected = bench(&["conn", "--clients", "20", "--nodes", &both]);
    assert_eq!(connected["clients"], 20, "{connected}");

    let retained = bench(&["retain", "--topics", "300", "--nodes", &here]);
    let phases = retained["phases"].as_array().expect("phases");
    let messages: Vec<_> = phases.iter().map(|phase| phase["messages"].as_u64()).collect();
    assert_eq!(messages, [Some(300); 3], "{retained}");

    for qos in ["1", "2"] {
        let drained = bench(&["drain", "--clients", "3", "--queued", "200", "-q", qos, "--nodes", &both]);
        for phase in drained["phases"].as_array().expect("phases") {
            assert_eq!((&phase["messages"], &phase["lost"]), (&600.into(), &0.into()), "{drained}");
        }
        let last = &drained["phases"][1];
        assert_eq!((&last["doubled"], &last["out_of_order"]), (&0.into(), &0.into()), "{drained}");
    }

    let http = [0, 1].map(|node| flock.nodes[node].http().to_string()).join(",");
    let moved = bench(&["takeover", "--clients", "3", "--queued", "10", "--nodes", &both, "--http", &http]);
    for visits in moved["connects"].as_array().expect("two kinds") {
        assert_eq!((&visits["connects"], &visits["sessions_lost"]), (&3.into(), &0.into()), "{moved}");
    }

    for node in &flock.nodes {
        for left in ["flockmq_connections", "flockmq_sessions", "flockmq_retained"] {
            let left_over = || node.metric(left);
            crate::support::wait_until(left, crate::support::PATIENCE, left_over, |count| *count == 0.0);
        }
    }
}
