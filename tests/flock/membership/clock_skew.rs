//! A node whose clock is wrong by years does not corrupt the state of other nodes.

use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_until};

#[test]
fn clock_skew_of_years_wins_no_conflict_and_raises_an_alarm() {
    let clock = Clock::new();
    clock.set("+2y");
    let mut flock = Flock::start_with(3, |at, spec| {
        if at == 2 {
            spec.environment = clock.environment();
        }
    });
    let [first, second, ahead] = [0, 1, 2].map(|n| flock.nodes[n].mqtt());
    let connect = |at, name: &str| Client::connect(at, &Options::new(Version::V5, name));
    connect(ahead, "publisher").retain("t", b"wrong");
    let alarm = || flock.nodes[0].status().node("node3").map(|node| node.alarm.clone()).unwrap_or_default();
    wait_until("the node is named", PATIENCE, alarm, |alarm| alarm.contains("more than a year ahead"));
    connect(first, "publisher").retain("t", b"right");
    let check_retained = |at| {
        let mut late = connect(at, "late");
        late.subscribe("t", 1);
        assert_eq!(late.expect_message().payload, b"right");
    };
    check_retained(first);
    wait_until(
        "the second node has it",
        PATIENCE,
        || {
            let mut late = connect(second, "late");
            late.subscribe("t", 1);
            late.message(std::time::Duration::from_millis(200)).map(|it| it.payload)
        },
        |payload| payload.as_deref() == Some(b"right"),
    );
    // Sessions move between the others.
    let options = Options::new(Version::V5, "lamp").persistent();
    Client::connect(first, &options).disconnect();
    let lamp = Client::connect(second, &options);
    assert!(lamp.session_present);
    lamp.disconnect();
    // With its clock corrected the node works normally, despite the timestamps in its data directory.
    flock.nodes[2].kill();
    clock.set("+0");
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    check_retained(ahead);
    assert!(Client::connect(ahead, &options).session_present);
    let alarm = || flock.nodes[0].status().node("node3").map(|node| node.alarm.clone());
    wait_until("the alarm ends", PATIENCE, alarm, |alarm| alarm.as_deref() == Some(""));
}
