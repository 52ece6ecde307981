//! The promise to clients with clean sessions or QoS 0, and to those that wait for no acknowledgement.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::fixtures::tls_node::Door;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::{PATIENCE, wait_until, wire};

fn clean(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V311, name))
}

fn persistent(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V311, name).persistent())
}

fn payloads_before(subscriber: &mut Client, sentinel: &str) -> Vec<String> {
    let messages = subscriber.messages_before(sentinel);
    messages.into_iter().map(|message| String::from_utf8(message.payload).expect("text")).collect()
}

#[test]
fn request_does_not_overtake_the_subscription_for_its_response() {
    let flock = Flock::start_replicated(3, |_, _| {});
    let mut service = clean(&flock.nodes[1], "service");
    service.subscribe("request", 0);
    for mut requester in [clean(&flock.nodes[0], "clean"), persistent(&flock.nodes[0], "persistent")] {
        for round in 0..150 {
            let topic = format!("response/{round}");
            requester.begin_subscribe(std::slice::from_ref(&topic), 1);
            requester.publish("request", b"", 0);
            service.expect_message();
            service.publish(&topic, b"", 0);
            let kinds = [(); 2].map(|()| requester.next_packet(PATIENCE).expect("a packet").kind());
            assert!(kinds.contains(&wire::PUBLISH) && kinds.contains(&wire::SUBACK), "{round}: {kinds:?}");
            requester.unsubscribe(&topic);
        }
    }
}

#[test]
fn retained_messages_for_a_new_subscription_leave_room_for_live_ones() {
    const RETAINED_COUNT: usize = 3_000;
    let flock = Flock::start(1);
    let mut writer = clean(&flock.nodes[0], "writer");
    for number in 0..RETAINED_COUNT {
        let topic = format!("archive/{number}");
        writer.send(&wire::Publish::new(Version::V311, &topic, &[b'x'; 8 << 10]).retain(true).encode());
    }
    writer.ping();
    // The dashboard reads nothing while the live messages are published.
    let mut dashboard = clean(&flock.nodes[0], "dashboard");
    dashboard.subscribe("live", 0);
    dashboard.subscribe("archive/#", 0);
    (0..100).for_each(|_| writer.publish("live", &[b'x'; 8 << 10], 0));
    writer.ping();
    let live = (0..RETAINED_COUNT + 100).filter(|_| dashboard.expect_message().topic == "live");
    assert_eq!(live.count(), 100);
}

#[test]
fn node_that_was_declared_down_closes_the_subscribers_that_have_missed_messages() {
    let flock = Flock::start_replicated(3, |_, _| {});
    let [paused, second, third] = &flock.nodes[..] else { panic!("three nodes") };
    let mut missing =
        [clean(paused, "clean"), persistent(paused, "persistent at 0"), clean(paused, "only member")];
    let mut unaffected = [persistent(paused, "persistent at 1"), clean(third, "elsewhere")];
    missing[0].subscribe("door", 1);
    missing[1].subscribe("door", 0);
    missing[2].subscribe("$share/guards/door", 1);
    unaffected.iter_mut().for_each(|subscriber| subscriber.subscribe("door", 1));
    let mut idle = clean(paused, "idle");
    let mut door = clean(second, "door");

    paused.pause();
    flock.wait_state(1, &paused.spec.name, &["down"]);
    door.retain("door", b"open");
    paused.resume();
    flock.wait_state(1, &paused.spec.name, &["live"]);
    door.publish("door", b"closed", 1);
    // The persistent session may get the first message from a spool, but nobody gets only the second.
    for subscriber in &mut missing {
        assert!(subscriber.message(PATIENCE).is_none_or(|message| message.payload == b"open"));
        assert!(subscriber.wait_closed(PATIENCE));
    }
    for subscriber in &mut unaffected {
        assert_eq!(subscriber.expect_message().payload, b"open");
        assert_eq!(subscriber.expect_message().payload, b"closed");
        subscriber.ping();
    }
    idle.ping();
    door.ping();
    assert_eq!(paused.metric_of("flockmq_connections_closed_after_gap_total", "subscriber"), 3.0);
}

#[test]
fn resumed_node_does_not_read_a_clean_publisher_that_has_moved() {
    let flock = Flock::start_replicated(3, |_, _| {});
    let [paused, second, third] = &flock.nodes[..] else { panic!("three nodes") };
    let mut watcher = clean(third, "watcher");
    watcher.subscribe("valve/#", 0);
    let (mut old, mut staying) = (clean(paused, "valve"), clean(paused, "staying"));

    paused.pause();
    old.publish("valve/state", b"old", 0);
    flock.wait_state(1, &paused.spec.name, &["down"]);
    let mut new = clean(second, "valve");
    new.publish("valve/state", b"new", 0);
    paused.resume();
    assert!(old.wait_closed(PATIENCE));
    staying.publish("valve/end", b"", 0);
    assert_eq!(payloads_before(&mut watcher, "valve/end"), ["new"]);
}

#[test]
fn will_without_a_delay_precedes_a_quick_return_after_a_kill() {
    let mut flock = Flock::start_replicated(3, |_, _| {});
    let mut watcher = clean(&flock.nodes[1], "watcher");
    watcher.subscribe("state/#", 1);
    let options =
        |name: &str| Options::new(Version::V311, name).will(&format!("state/{name}"), b"offline", 1);
    let hosts = [options("clean"), options("persistent").persistent()];
    let _connections = hosts.each_ref().map(|host| Client::connect(flock.nodes[0].mqtt(), host));
    let held = || flock.nodes[1..].iter().map(|node| node.metric("flockmq_held_wills")).sum::<f64>();
    wait_until("the Wills are replicated", PATIENCE, held, |held| *held == 4.0);

    flock.nodes[0].kill();
    let mut returned = hosts.each_ref().map(|host| {
        let mut client = Client::connect(flock.nodes[2].mqtt(), host);
        client.publish(&format!("state/{}", host.client_id), b"online", 1);
        client
    });
    flock.wait_state(1, &flock.nodes[0].spec.name, &["down"]);
    returned[0].publish("state/end", b"", 1);
    let messages = watcher.messages_before("state/end");
    for topic in ["state/clean", "state/persistent"] {
        let states =
            messages.iter().filter(|message| message.topic == topic).map(|message| &message.payload[..]);
        assert_eq!(states.collect::<Vec<_>>(), [&b"offline"[..], b"online"], "{topic}");
    }
}

#[test]
fn new_member_gets_the_backlog_of_its_group_from_any_node() {
    const JOB_COUNT: u32 = 400;
    for node_of_new_member in [0, 1] {
        let flock = Flock::start_with(2, |_, spec| spec.auth_lines = "[mqtt]\nmax_inflight = 10".to_owned());
        let mut stuck = persistent(&flock.nodes[0], "stuck");
        stuck.subscribe("$share/workers/jobs", 1);
        clean(&flock.nodes[0], "office").publish_many("jobs", JOB_COUNT);

        let mut new = persistent(&flock.nodes[node_of_new_member], "new");
        new.subscribe("$share/workers/jobs", 1);
        let number = |member: &mut Client| {
            String::from_utf8(member.expect_message().payload).unwrap().parse().unwrap()
        };
        let mut jobs: Vec<u32> = (10..JOB_COUNT).map(|_| number(&mut new)).collect();
        // The jobs that were sent stay with their member.
        jobs.extend((0..10).map(|_| number(&mut stuck)));
        jobs.sort_unstable();
        assert_eq!(jobs, Vec::from_iter(0..JOB_COUNT));
    }
}

#[test]
fn new_member_gets_the_backlog_of_a_last_member_that_has_unsubscribed() {
    const JOB_COUNT: usize = 400;
    for node_of_new_member in [0, 1] {
        let flock = Flock::start_with(2, |_, spec| spec.auth_lines = "[mqtt]\nmax_inflight = 10".to_owned());
        let mut leaver = persistent(&flock.nodes[0], "leaver");
        leaver.subscribe("$share/workers/jobs", 1);
        clean(&flock.nodes[0], "office").publish_many("jobs", JOB_COUNT as u32);
        leaver.unsubscribe("$share/workers/jobs");

        let mut new = persistent(&flock.nodes[node_of_new_member], "new");
        new.subscribe("$share/workers/jobs", 1);
        // The leaver has been sent ten jobs, and ten more if it has acknowledged those while it waited for the UNSUBACK.
        let jobs: BTreeSet<Vec<u8>> = (20..JOB_COUNT).map(|_| new.expect_message().payload).collect();
        assert_eq!(jobs.len(), JOB_COUNT - 20);
    }
}

#[test]
fn a_paused_member_does_not_get_the_backlog_that_has_failed_over_to_another() {
    const JOB_COUNT: u32 = 400;
    let flock = Flock::start_with(3, |_, spec| spec.auth_lines = "[mqtt]\nmax_inflight = 10".to_owned());
    let mut paused = persistent(&flock.nodes[0], "paused");
    paused.subscribe("$share/workers/jobs", 1);
    clean(&flock.nodes[1], "office").publish_many("jobs", JOB_COUNT);
    flock.nodes[0].pause();
    let mut other = persistent(&flock.nodes[1], "other");
    other.subscribe("$share/workers/jobs", 1);
    for _ in 0..JOB_COUNT {
        other.expect_message();
    }
    flock.nodes[0].resume();

    let repeated = std::iter::from_fn(|| paused.message(Duration::from_secs(3))).count();
    assert!(repeated <= 20, "{repeated} jobs, of which only those in flight may come twice");
}

#[test]
fn qos_0_is_queued_for_an_offline_session_and_moves_with_it() {
    let flock = Flock::start_with(2, |_, spec| spec.auth_lines = "[mqtt]\nqueue_qos0 = true".to_owned());
    let mut display = persistent(&flock.nodes[0], "display");
    display.subscribe("news/#", 0);
    display.disconnect();
    let mut office = clean(&flock.nodes[1], "office");
    for (payload, qos) in [("a", 0), ("b", 0), ("c", 1)] {
        office.publish("news/today", payload.as_bytes(), qos);
    }
    let mut display = persistent(&flock.nodes[1], "display");
    let messages = [(); 3].map(|()| display.expect_message());
    assert_eq!(messages.map(|message| (message.payload[0], message.qos)), [(b'a', 0), (b'b', 0), (b'c', 0)]);
}

#[test]
fn queued_qos_0_leaves_the_nodes_room_to_acknowledged_messages() {
    let limits = "[mqtt]\nqueue_qos0 = true\nmax_queue = 1000\n[sessions]\nmax_queued = 1000";
    let flock = Flock::start_with(1, |_, spec| spec.auth_lines = limits.to_owned());
    let node = &flock.nodes[0];
    for (name, filter) in [("first", "chatter"), ("second", "chatter"), ("meter", "orders")] {
        let mut client = persistent(node, name);
        client.subscribe(filter, 1);
        client.disconnect();
    }
    let mut office = clean(node, "office");
    (0..450).for_each(|_| office.publish("chatter", b"", 0));
    (0..300).for_each(|_| office.publish("orders", b"", 1));
    assert!(0.0 < node.metric_of("flockmq_messages_dropped_total", "queue_full"));
    let mut meter = persistent(node, "meter");
    assert!((0..300).all(|_| meter.expect_message().topic == "orders"));
}

#[test]
fn queue_qos0_of_a_listener_applies_at_a_reload_and_after_a_restart() {
    let mut door =
        Door::new().start("[[listener]]\nbind = \"ADDRESS0\"\n[listener.mqtt]\nqueue_qos0 = false\n");
    let options = Options::new(Version::V311, "display").persistent();
    let mut display = Client::connect(door.at[0], &options);
    display.subscribe("news/#", 1);
    display.disconnect();
    assert!(door.reload(&[("queue_qos0 = false", "queue_qos0 = true")]).0);

    let mut office = clean(door.node(), "office");
    office.publish("news/today", b"reloaded", 0);
    office.ping();
    let node = &mut door.flock.nodes[0];
    node.terminate();
    node.wait_exit();
    node.restart();
    node.wait_ready();
    let mut office = clean(node, "office");
    office.publish("news/today", b"restarted", 0);
    office.publish("news/end", b"", 1);
    assert_eq!(
        payloads_before(&mut Client::connect(door.at[0], &options), "news/end"),
        ["reloaded", "restarted"]
    );
}

#[test]
fn many_retained_replays_at_once_leave_room_for_live_messages() {
    const RETAINED_COUNT: usize = 2_000;
    const LIVE_COUNT: usize = 20;
    let limit = "[sessions]\nmax_outbox_memory = 2097152";
    let flock = Flock::start_with(1, |_, spec| spec.auth_lines = limit.to_owned());
    let mut writer = clean(&flock.nodes[0], "writer");
    for number in 0..RETAINED_COUNT {
        let topic = format!("archive/{number}");
        writer.send(&wire::Publish::new(Version::V311, &topic, &[b'x'; 1 << 10]).retain(true).encode());
    }
    writer.ping();
    // The dashboards read nothing while the live messages are published.
    let subscribe = |number| {
        let mut dashboard = clean(&flock.nodes[0], &format!("dashboard{number}"));
        dashboard.subscribe("live", 0);
        dashboard.subscribe("archive/#", 0);
        dashboard
    };
    let dashboards: Vec<Client> = (0..20).map(subscribe).collect();
    (0..LIVE_COUNT).for_each(|_| writer.publish("live", b"", 0));
    writer.ping();
    assert_eq!(flock.nodes[0].metric_of("flockmq_messages_dropped_total", "outbox_full"), 0.0);
    for mut dashboard in dashboards {
        let live = (0..RETAINED_COUNT + LIVE_COUNT).filter(|_| dashboard.expect_message().topic == "live");
        assert_eq!(live.count(), LIVE_COUNT);
    }
}
