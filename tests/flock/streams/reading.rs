//! Offsets, filters, properties and refusals, and real clients that read while the stream is written.

use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use super::{
    END, HALL, WHOLE, expect, from_owner, number, numbers, publish, reader, stamp, stamps, start,
    start_on_disk, subscribe_from, topics, wait_stream,
};
use crate::bridges::workers::{alone, client};
use crate::support::PATIENCE;
use crate::support::clients::Family;
use crate::support::driver::Driver;
use crate::support::inbox::Properties;
use crate::support::mosquitto::Mosquitto;
use crate::support::mqtt::{Client, Options, Version};

#[test]
fn real_clients_read_at_another_node_while_the_stream_is_written() {
    let flock = start_on_disk(2, "");
    let [owner, other] = from_owner(&flock).map(|it| &flock.nodes[it]);
    let mut families: [Box<dyn Family>; 3] =
        [Box::new(Mosquitto::default()), Box::new(Driver::paho()), Box::new(Driver::mqttjs())];
    let name = |family: &dyn Family, version: Version| format!("{}-{}", family.name(), version.name());
    let mut written = 20;
    publish(owner, 0..written);
    for family in &mut families {
        for version in [Version::V311, Version::V5] {
            thread::scope(|scope| {
                scope.spawn(|| publish(owner, written..written + 20));
                let offset = (version == Version::V5).then_some(("stream-offset", "15m"));
                family.subscribe_with(&name(&**family, version), other.mqtt(), version, WHOLE, 2, offset);
            });
            written += 20;
        }
    }
    publish(owner, written..150);
    for family in &families {
        for version in [Version::V311, Version::V5] {
            let messages = family.received(&name(&**family, version), 150, PATIENCE);
            assert_eq!(numbers(&messages), Vec::from_iter(0..150), "{} {version:?}", family.name());
            assert_eq!(topics(&messages), [HALL; 150]);
            assert!(version != Version::V5 || messages.iter().all(|it| stamp(it)[0] == number(it) as u64));
        }
    }
}

#[test]
fn the_past_runs_into_the_present_in_each_publishers_order() {
    let flock = start(3, "");
    let messages = thread::scope(|scope| {
        for node in &flock.nodes {
            let name = &node.spec.name;
            scope.spawn(move || client(node, name).publish_many(&format!("sensors/{name}"), 1_000));
        }
        wait_stream(&flock.nodes[0], |it| it["messages"] != 0);
        let readers = [0, 1, 2].map(|node| reader(&flock.nodes[node], "earliest"));
        readers.map(|mut reader| (0..3_000).map(|_| reader.expect_message()).collect::<Vec<_>>())
    });
    assert!(messages[0] == messages[1] && messages[0] == messages[2], "all readers see one order");
    for node in &flock.nodes {
        let own = messages[0].iter().filter(|it| it.topic.ends_with(&node.spec.name));
        assert_eq!(own.map(number).collect::<Vec<_>>(), Vec::from_iter(0..1_000));
    }
    assert!(stamps(&messages[0]).is_sorted_by(|a, b| a[0] + 1 == b[0] && a[1] < b[1]));
}

#[test]
fn an_offset_chooses_the_first_message() {
    let flock = start(2, "");
    let [owner, other] = from_owner(&flock).map(|it| &flock.nodes[it]);
    publish(owner, 0..10);
    let [_, fifth] = stamp(&expect(&mut reader(other, "earliest"), 0..10)[5]);
    let date = humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(fifth)).to_string();
    let (exact, behind) = (fifth.to_string(), (fifth + 1).to_string());
    let offsets = [("0", 0), ("15m", 0), (&exact, 5), (&date, 5), (&behind, 6), ("latest", 10), ("0s", 10)];
    let readers = [owner, other].map(|node| offsets.map(|(offset, first)| (reader(node, offset), first)));
    let mut without_offset = client(other, "plain");
    without_offset.subscribe(WHOLE, 2);
    publish(owner, 10..12);
    expect(&mut without_offset, 10..12);
    for (mut reader, first) in readers.into_iter().flatten() {
        expect(&mut reader, first..12);
    }
}

#[test]
fn a_filter_selects_messages_which_keep_their_topic_qos_and_properties() {
    let flock = start(1, "");
    let (node, properties) = (&flock.nodes[0], Properties::one_of_each("a"));
    let mut publisher = client(node, "publisher");
    for (topic, qos) in [("sensors/a", 0), ("lights/a", 1), ("sensors/b/deep", 1), ("sensors/c", 2), (END, 1)]
    {
        publisher.publish_with(topic, b"21", qos, &properties);
    }
    for version in Version::ALL {
        let mut reader = Client::connect(node.mqtt(), &Options::new(version, version.name()));
        subscribe_from(&mut reader, "$stream/climate/+/+", 1, "earliest");
        let mut messages = reader.messages_before(END);
        assert_eq!(topics(&messages), ["sensors/a", "sensors/c"]);
        assert_eq!([messages[0].qos, messages[1].qos], [0, 1]);
        if version == Version::V5 {
            assert_eq!(stamp(&messages[1])[0], 2);
            messages[1].properties.user.retain(|(key, _)| !key.starts_with("stream-"));
            assert!(properties.arrived_as(&messages[1].properties), "{messages:?}");
        }
    }
}

#[test]
fn a_repeated_subscribe_keeps_the_position_and_an_unsubscribe_ends_it() {
    let flock = start(1, "");
    let node = &flock.nodes[0];
    publish(node, 0..3);
    let mut reader = reader(node, "earliest");
    expect(&mut reader, 0..3);
    subscribe_from(&mut reader, WHOLE, 2, "earliest");
    publish(node, 3..4);
    expect(&mut reader, 3..4);
    reader.unsubscribe(WHOLE);
    wait_stream(node, |it| it["readers"] == 0);
    publish(node, 4..5);
    subscribe_from(&mut reader, WHOLE, 2, "earliest");
    expect(&mut reader, 0..5);
}

#[test]
fn an_unknown_stream_or_a_bad_offset_is_refused_with_the_cause() {
    let flock = start(1, "");
    let node = &flock.nodes[0];
    let mut reader = client(node, "reader");
    for (filter, offset, code, cause) in [
        ("$stream/weather", "earliest", 0x8F, "stream"),
        ("$stream/#", "earliest", 0x8F, "stream"),
        ("$share/g/$stream/climate", "earliest", 0x8F, "share"),
        (WHOLE, "yesterday", 0x83, "offset"),
        (WHOLE, "", 0x83, "offset"),
        (WHOLE, "-5m", 0x83, "offset"),
        (WHOLE, "99999999999999999999999", 0x83, "offset"),
        (WHOLE, "2026-13-01T00:00:00Z", 0x83, "offset"),
    ] {
        let answer = reader.subscribe_with(filter, 1, &[("stream-offset", offset)]).body;
        let text = String::from_utf8_lossy(&answer);
        assert!(answer.ends_with(&[code]) && text.contains(cause), "{filter} {offset:?}: {text} {answer:?}");
    }
    let mut old = Client::connect(node.mqtt(), &Options::new(Version::V311, "old"));
    assert_eq!(old.try_subscribe("$stream/weather", 1), 0x80);
    assert_eq!(wait_stream(node, |_| true)["readers"], 0);
}

#[test]
fn without_a_stream_its_prefix_and_the_offset_mean_nothing() {
    let flock = alone("");
    let mut subscriber = reader(&flock.nodes[0], "no offset at all");
    publish(&flock.nodes[0], 0..1);
    subscribe_from(&mut subscriber, HALL, 2, "earliest");
    publish(&flock.nodes[0], 1..2);
    assert_eq!(expect(&mut subscriber, 1..2)[0].properties, Properties::default());
}
