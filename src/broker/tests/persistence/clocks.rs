//! A node whose wall clock is wrong when it starts, and is set right some seconds later.

use std::cell::Cell;

use flockmq_mqtt::codec::{PublishProperties, Will, WillProperties};

use super::*;

thread_local! {
    /// By how much the wall clock of this test's nodes is ahead.
    pub(super) static WRONG_BY_MS: Cell<i64> = const { Cell::new(0) };
}

const HOUR_MS: i64 = 3_600_000;
/// The tick interval.
const TICK: Duration = Duration::from_millis(100);

/// Checks the wall clock and runs one tick, as the node does. `start` pairs the test clock with the wall
/// clock.
fn tick(disk_node: &DiskNode, start: (Instant, u64)) {
    let now = disk_node.node.clock.now();
    let unix_ms = start.1 + now.saturating_duration_since(start.0).as_millis() as u64;
    disk_node.node.broker.recovery().on_wall_clock(now, unix_ms.saturating_add_signed(WRONG_BY_MS.get()));
    disk_node.node.advance(TICK);
}

/// Stores one of each kind of deadline: a delayed message at 12 s, a Will at 14 s, and the expiry of a
/// retained message at 16 s, a session at 18 s and a ban at 20 s.
fn fill(disk_node: &mut DiskNode) {
    let properties = WillProperties { delay: Some(14), ..WillProperties::default() };
    let will = Will { topic: "will", payload: b"gone", qos: Qos::AtLeastOnce, retain: false, properties };
    let peer = disk_node.node.connect(&Connect { will: Some(will), ..resuming("away", 18) });
    peer.send(&Packet::Publish(Publish {
        qos: Qos::AtLeastOnce,
        packet_id: PacketId::new(1),
        ..Publish::new("$delayed/12/later", b"x")
    }));
    peer.send(&Packet::Publish(Publish {
        qos: Qos::AtLeastOnce,
        packet_id: PacketId::new(2),
        retain: true,
        properties: PublishProperties { message_expiry: Some(16), ..PublishProperties::default() },
        ..Publish::new("kept", b"x")
    }));
    peer.lose_connection();
    disk_node
        .node
        .broker
        .bans()
        .ban(disk_node.node.clock.now(), "client:x".parse().unwrap(), Some(secs(20)), "")
        .unwrap();
    disk_node.writer.write();
}

/// Returns when each deadline fires, in tenths of a second, if the clock is corrected at `right_at`.
fn times(disk_node: &DiskNode, start: (Instant, u64), right_at: usize) -> [usize; 5] {
    let watcher = disk_node.node.client("watcher");
    ["will", "later"].into_iter().for_each(|topic| _ = watcher.subscribe(topic, Qos::AtMostOnce));
    let mut times = [0; 5];
    for tenth in 1..250 {
        if tenth == right_at {
            WRONG_BY_MS.set(0);
        }
        tick(disk_node, start);
        let came = watcher.received();
        let came = |topic: &str| came.iter().any(|line| line.contains(topic));
        let Node { metrics, broker, clock, .. } = &disk_node.node;
        let is_over = [
            came("later"),
            came("will"),
            crate::BrokerMetrics::new(metrics).retained.get() == 0,
            metrics.sessions.get() == 1,
            broker.bans().list(clock.now()).is_empty(),
        ];
        for (time, _) in times.iter_mut().zip(is_over).filter(|(time, is_over)| **time == 0 && *is_over) {
            *time = tenth;
        }
    }
    times
}

/// Two tenths of a second are allowed, and one for what the test itself took.
#[track_caller]
fn check_in_time(times: [usize; 5], what: &str) {
    let is_right = |(time, seconds): (&usize, usize)| (10 * seconds - 1..=10 * seconds + 3).contains(time);
    assert!(times.iter().zip([12, 14, 16, 18, 20]).all(is_right), "{what}: {times:?}");
}

/// Machines without a battery clock are behind, and those whose clock has the local time are ahead.
#[test]
fn recovered_deadlines_fire_on_time_despite_a_wrong_clock_at_startup() {
    for wrong_by_ms in [0, -HOUR_MS, HOUR_MS, -7_000, 7_000, 24 * 365 * HOUR_MS] {
        // With a slightly fast clock, the first deadline would fire before 9 s.
        let right_at_max = if wrong_by_ms == 7_000 { 40 } else { 90 };
        for right_at in [1, 20, right_at_max] {
            let memory = Memory::default();
            let mut disk_node = DiskNode::start(memory.clone());
            fill(&mut disk_node);
            drop(disk_node);
            WRONG_BY_MS.set(wrong_by_ms);
            let start = (clock::now(), clock::unix_ms());
            let disk_node = DiskNode::start(memory);
            let times = times(&disk_node, start, right_at);
            check_in_time(times, &format!("wrong by {wrong_by_ms} ms until {right_at}"));
        }
    }
}

/// The node is killed again when its clock is right.
#[test]
fn deadlines_stored_with_a_wrong_clock_are_correct_after_a_restart() {
    for wrong_by_ms in [-HOUR_MS, HOUR_MS] {
        let memory = Memory::default();
        WRONG_BY_MS.set(wrong_by_ms);
        let mut disk_node = DiskNode::start(memory.clone());
        fill(&mut disk_node);
        WRONG_BY_MS.set(0);
        disk_node.writer.write();
        drop(disk_node);
        let start = (clock::now(), clock::unix_ms());
        let disk_node = DiskNode::start(memory);
        check_in_time(times(&disk_node, start, 0), &format!("wrong by {wrong_by_ms} ms"));
    }
}

/// A message that waits for a session has its expiry in the record of that copy.
#[test]
fn message_expiry_stored_with_a_wrong_clock_is_correct_after_a_restart() {
    for wrong_by_ms in [-HOUR_MS, HOUR_MS] {
        let memory = Memory::default();
        WRONG_BY_MS.set(wrong_by_ms);
        let mut disk_node = DiskNode::start(memory.clone());
        let away = disk_node.connect("away");
        away.send_subscribe("q/#", SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
        disk_node.writer.write();
        away.lose_connection();
        for (id, expiry) in [(1, 600), (2, 3_000)] {
            let properties =
                PublishProperties { message_expiry: Some(expiry), ..PublishProperties::default() };
            let (qos, packet_id, payload) = (Qos::AtLeastOnce, PacketId::new(id), expiry.to_string());
            let publish = Publish { qos, packet_id, properties, ..Publish::new("q/a", payload.as_bytes()) };
            disk_node.node.client("sender").send(&Packet::Publish(publish));
        }
        disk_node.writer.write();
        WRONG_BY_MS.set(0);
        disk_node.writer.write();
        drop(disk_node);
        let mut disk_node = DiskNode::start(memory);
        disk_node.node.advance(secs(601));
        assert_eq!(disk_node.connect("away").consume(), ["q/a:3000"], "wrong by {wrong_by_ms} ms");
    }
}

/// A session that seems expired by a fast clock is resumed if its client reconnects before the clock is
/// corrected.
#[test]
fn session_expiry_tolerates_a_fast_clock_at_startup() {
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    disk_node.connect("away").lose_connection();
    disk_node.writer.write();
    drop(disk_node);
    WRONG_BY_MS.set(24 * 365 * HOUR_MS);
    let mut disk_node = DiskNode::start(memory);
    disk_node.node.advance(secs(5));
    assert_eq!(disk_node.connect("away").take("CONNACK"), "Success present");
}
