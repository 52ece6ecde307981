//! One node and a real mosquitto.

use super::{
    Hub, UP_AND_DOWN, bridge, client, numbers, payloads, rejection, restart, site, subscriber,
    unused_address, wait_connected, wait_count, wait_drained, wait_listed,
};
use crate::fixtures::terminal::assert_has;
use crate::support::inbox::Properties;
use crate::support::{PATIENCE, wait_until};

#[test]
fn each_version_carries_one_topic_both_ways_without_an_echo() {
    for version in ["5", "3.1.1", "3.1"] {
        let hub = Hub::running("");
        hub.watch("both/#");
        let servers = format!("servers = ['{}', '{}']", unused_address(), hub.at);
        let rules = "out = [{ source = 'both/#' }]\nin = [{ source = 'both/+' }, { source = 'both/#' }]";
        let flock = site(bridge(hub.at, &format!("{servers}\nversion = '{version}'\n{rules}")));
        let node = &flock.nodes[0];
        wait_connected(node);
        let (mut here, mut there) = (subscriber(node.mqtt(), "both/#"), client(hub.at, "there"));
        for number in 0..6 {
            let publisher = if number % 2 == 0 { &mut here } else { &mut there };
            publisher.publish("both/a", number.to_string().as_bytes(), 1);
            assert_eq!(payloads(&mut here, 1), [number.to_string()], "{version}");
            wait_drained(node);
        }
        assert_eq!(hub.read(6, "%p"), numbers(6), "{version}");
    }
}

#[test]
fn properties_travel_both_ways() {
    let hub = Hub::running("");
    let flock = site(bridge(hub.at, UP_AND_DOWN));
    let (here, sent) = (flock.nodes[0].mqtt(), Properties::one_of_each("x"));
    wait_connected(&flock.nodes[0]);
    for (from, to, topic) in [(here, hub.at, "up/a"), (hub.at, here, "down/a")] {
        let mut receiver = subscriber(to, topic);
        client(from, "sender").publish_with(topic, b"1", 2, &sent);
        let mut seen = receiver.expect_message();
        assert_eq!((seen.qos, seen.properties.user.last().unwrap().0.as_str()), (2, "flockmq-via"));
        seen.properties.user.retain(|(name, _)| !name.starts_with("flockmq-"));
        assert!(sent.arrived_as(&seen.properties), "{seen:?}");
    }
}

#[test]
fn a_full_queue_outlives_an_outage_a_crash_and_a_clean_start() {
    let mut hub = Hub::running("");
    hub.watch("up/#");
    hub.stop();
    let mut flock = site(bridge(
        hub.at,
        &format!("clean_start = true\nmax_queue = 200\nmax_inflight = 10\n{UP_AND_DOWN}"),
    ));
    let node = &mut flock.nodes[0];
    client(node.mqtt(), "sensor").publish_many("up/a", 300);
    let kept = 300 - node.metric_of("flockmq_messages_dropped_total", "queue_full") as u32;
    assert!((200..=210).contains(&kept), "{kept}");
    restart(node);
    wait_count(node, "retries", 6);
    hub.start();
    wait_drained(node);
    client(node.mqtt(), "sensor").publish("up/a", kept.to_string().as_bytes(), 1);
    assert_eq!(hub.read(kept + 1, "%p"), numbers(kept + 1));
}

#[test]
fn a_silent_broker_is_noticed_and_loses_nothing() {
    let hub = Hub::running("");
    hub.watch("up/#");
    let flock = site(bridge(hub.at, &format!("timeout = '300ms'\nmax_inflight = 5\n{UP_AND_DOWN}")));
    let node = &flock.nodes[0];
    wait_connected(node);
    hub.signal("STOP");
    client(node.mqtt(), "sensor").publish_many("up/a", 50);
    wait_listed(node, "no response within");
    wait_listed(node, "retrying");
    hub.signal("CONT");
    wait_count(node, "sent", 50);
    let mut seen = hub.read(hub.log().matches("Received PUBLISH from site").count() as u32, "%p %P");
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), 50, "each repeat has the id of its original: {seen:?}");
}

#[test]
fn qos_2_is_exactly_once_through_crashes() {
    const COUNT: u32 = 150;
    for version in ["5", "3.1.1"] {
        let hub = Hub::running("");
        hub.watch("up/#");
        let mut flock = site(bridge(hub.at, &format!("version = '{version}'\n{UP_AND_DOWN}")));
        let node = &mut flock.nodes[0];
        subscriber(node.mqtt(), "down/#").disconnect();
        for round in numbers(COUNT).chunks(50) {
            wait_connected(node);
            // Each broker gets its messages while the other one stands still, so the crash meets full windows.
            let (mut here, mut there) = (client(node.mqtt(), "sender"), client(hub.at, "sender"));
            hub.signal("STOP");
            round.iter().for_each(|number| here.publish("up/a", number.as_bytes(), 2));
            node.pause();
            hub.signal("CONT");
            round.iter().for_each(|number| there.publish("down/a", number.as_bytes(), 2));
            hub.signal("STOP");
            node.resume();
            here.publish("other", b"", 2);
            node.kill();
            hub.signal("CONT");
            node.restart();
            node.wait_ready();
        }
        client(node.mqtt(), "sender").publish("up/a", COUNT.to_string().as_bytes(), 2);
        client(hub.at, "sender").publish("down/a", COUNT.to_string().as_bytes(), 2);
        assert_eq!(hub.read(COUNT + 1, "%p"), numbers(COUNT + 1), "{version}");
        assert_eq!(
            payloads(&mut client(node.mqtt(), "subscriber"), COUNT + 1),
            numbers(COUNT + 1),
            "{version}"
        );
    }
}

#[test]
fn the_messages_of_a_downtime_stay_unacknowledged_during_the_start_delay() {
    let hub = Hub::running("");
    let mut flock = site(bridge(hub.at, &format!("start_delay = '1h'\n{UP_AND_DOWN}")));
    let node = &mut flock.nodes[0];
    wait_connected(node);
    subscriber(node.mqtt(), "down/#").disconnect();
    node.terminate();
    node.wait_exit();
    client(hub.at, "sender").publish_many("down/a", 30);
    node.restart();
    node.wait_ready();
    client(node.mqtt(), "sensor").publish("up/a", b"goes out meanwhile", 1);
    wait_count(node, "sent", 1);
    assert_has(&hub.log(), "Sending PUBLISH to site");
    assert!(!hub.log().contains("PUBACK from site") && !hub.log().contains("UNSUBSCRIBE"));
    node.spec.environment.push(("FLOCKMQ__BRIDGE__0__START_DELAY".to_owned(), "0s".to_owned()));
    restart(node);
    assert_eq!(payloads(&mut client(node.mqtt(), "subscriber"), 30), numbers(30));
}

#[test]
fn the_connack_is_obeyed_and_refused_messages_become_dead_letters() {
    let mut hub = Hub::new("max_qos 1\nretain_available false\nmax_packet_size 400\nacl_file acl");
    hub.terminal.save("acl", "topic readwrite up/a\n");
    hub.start();
    hub.watch("up/#");
    let flock = site(bridge(hub.at, &format!("dead_letter = 'dead'\n{UP_AND_DOWN}")));
    wait_connected(&flock.nodes[0]);
    let mut sensor = subscriber(flock.nodes[0].mqtt(), "dead");
    sensor.publish("up/a", &[b'x'; 400], 1);
    assert_has(&rejection(&mut sensor), "limit is 400");
    sensor.publish("up/forbidden", b"x", 1);
    assert_has(&rejection(&mut sensor), "NotAuthorized");
    sensor.publish("up/a", b"0", 2);
    sensor.retain("up/a", b"1");
    assert_eq!(hub.read(2, "%p"), numbers(2));
    wait_drained(&flock.nodes[0]);
    assert_eq!(hub.log().matches("CONNACK to site").count(), 1);
}

#[test]
fn retained_messages_are_replayed_only_to_a_new_session() {
    for version in ["5", "3.1.1"] {
        let mut hub = Hub::running("");
        client(hub.at, "sender").retain("down/kept", b"1");
        let flock = site(bridge(hub.at, &format!("version = '{version}'\n{UP_AND_DOWN}")));
        let node = &flock.nodes[0];
        wait_count(node, "received", 1);
        let mut sensor = subscriber(node.mqtt(), "down/#");
        assert!(sensor.expect_message().retain);
        sensor.retain("up/kept", b"2");
        wait_drained(node);
        hub.stop();
        wait_listed(node, "retrying");
        hub.start();
        wait_connected(node);
        client(hub.at, "sender").publish("down/end", b"", 1);
        assert_eq!(sensor.messages_before("down/end"), [], "{version}");
        wait_drained(node);
        assert!(!hub.log().contains("up/kept"), "{version}");
        hub.stop();
        hub.terminal.run("rm mosquitto.db");
        hub.start();
        assert_eq!(hub.sub("-t up/kept -C 1"), ["2"]);
    }
}

#[test]
fn the_state_is_on_both_brokers() {
    let mut hub = Hub::new("");
    let mut flock = site(bridge(hub.at, &format!("state_topic = 'down/state'\n{UP_AND_DOWN}")));
    let node = &mut flock.nodes[0];
    let mut watcher = subscriber(node.mqtt(), "down/state");
    let wait_remote = |hub: &Hub, state| {
        wait_until("the state", PATIENCE, || hub.sub("-t down/state -C 1"), |it| it[0] == state)
    };
    assert_eq!(payloads(&mut watcher, 1), ["0"]);
    hub.start();
    assert_eq!(payloads(&mut watcher, 1), ["1"]);
    hub.stop();
    hub.start();
    assert_eq!(payloads(&mut watcher, 2), ["0", "1"]);
    wait_remote(&hub, "1");
    node.kill();
    wait_remote(&hub, "0");
    node.restart();
    wait_remote(&hub, "1");
    node.terminate();
    node.wait_exit();
    wait_remote(&hub, "0");
}

#[test]
fn a_crash_leaves_the_will() {
    let hub = Hub::running("");
    let will = "will = { topic = 'gone', payload = 'site', qos = 1, retain = true }";
    let mut flock = site(bridge(hub.at, &format!("{will}\n{UP_AND_DOWN}")));
    wait_connected(&flock.nodes[0]);
    flock.nodes[0].kill();
    assert_eq!(hub.sub("-t gone -C 1"), ["site"]);
}
