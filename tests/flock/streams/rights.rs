//! No forbidden topic and no message of another tenant is replayed.

use std::net::SocketAddr;

use super::{CLIMATE, END, HALL, WHOLE, from_owner, numbers, start, start_with, subscribe_from, topics};
use crate::bridges::workers::{client, reconfigure};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;

const SECRET: &str = "sensors/secret";
const DENY_SECRET: &str = "[[auth.rule]]\npermission = 'deny'\naction = 'subscribe'\nclient_id = ['guest*']\n\
                           topic = ['sensors/secret']\n";
const ALLOW_SENSORS: &str = "[[auth.rule]]\npermission = 'allow'\ntopic = ['sensors/#']\n";

fn publish_round(publisher: &mut Client) {
    [SECRET, HALL, SECRET, END].iter().for_each(|topic| publisher.publish(topic, b"", 1));
}

/// An ordinary filter relies on `on_subscribe`.
fn subscribe_to_past(reader: &mut Client, filter: &str) {
    match filter.starts_with(WHOLE) {
        true => subscribe_from(reader, filter, 1, "earliest"),
        false => reader.subscribe(filter, 1),
    }
}

#[test]
fn rights_are_judged_for_each_messages_own_topic() {
    let lines = format!("subscribe = 'filter'\n{DENY_SECRET}{ALLOW_SENSORS}{CLIMATE}on_subscribe = true");
    let flock = start_with(2, |_, spec| spec.auth_lines.clone_from(&lines));
    let [owner, other] = from_owner(&flock).map(|it| &flock.nodes[it]);
    let mut publisher = client(owner, "publisher");
    publish_round(&mut publisher);
    let cases = [
        ("guest1", WHOLE, &[HALL][..]),
        ("guest2", "$stream/climate/sensors/+", &[HALL]),
        ("guest3", "sensors/#", &[HALL]),
        ("staff", WHOLE, &[SECRET, HALL, SECRET]),
    ];
    let readers = cases.map(|(name, filter, allowed)| {
        let mut reader = client(other, name);
        subscribe_to_past(&mut reader, filter);
        assert_eq!(topics(&reader.messages_before(END)), allowed, "{name}");
        (reader, allowed)
    });
    publish_round(&mut publisher);
    for (mut reader, allowed) in readers {
        assert_eq!(topics(&reader.messages_before(END)), allowed);
    }
    assert_eq!(client(other, "guest").try_subscribe("$stream/climate/sensors/secret", 1), 0x87);
}

#[test]
fn a_right_to_the_streams_name_gives_no_right_to_its_messages() {
    let flock = start(1, "[[auth.rule]]\npermission = 'allow'\ntopic = ['$stream/#']");
    assert_eq!(client(&flock.nodes[0], "guest").try_subscribe(WHOLE, 1), 0x87);
}

#[test]
fn new_rules_hold_for_a_reader_that_has_begun() {
    let lines = |rules: &str| format!("subscribe = 'filter'\n{rules}{ALLOW_SENSORS}{CLIMATE}");
    let flock = start_with(1, |_, spec| spec.auth_lines = lines(""));
    let [mut publisher, mut guest] = ["publisher", "guest"].map(|name| client(&flock.nodes[0], name));
    guest.subscribe(WHOLE, 1);
    publish_round(&mut publisher);
    assert_eq!(topics(&guest.messages_before(END)), [SECRET, HALL, SECRET]);
    reconfigure(&flock, 0, &lines(DENY_SECRET));
    publish_round(&mut publisher);
    assert_eq!(topics(&guest.messages_before(END)), [HALL]);
}

#[test]
fn a_tenant_reads_only_its_own_messages_without_the_mountpoint() {
    let tenants = ["a", "ab"].map(|name| (name, SocketAddr::from(([127, 0, 0, 1], free_port()))));
    let flock = start_with(1, |_, spec| {
        spec.auth_lines = CLIMATE.replace("sensors/#", "#") + "on_subscribe = true\n";
        for (name, at) in tenants {
            spec.auth_lines += &format!("[[listener]]\nbind = '{at}'\nmountpoint = '{name}/'\n");
        }
    });
    let connect = |at| Client::connect(at, &Options::new(Version::V5, ""));
    let addresses = [tenants[0].1, tenants[1].1, flock.nodes[0].mqtt()];
    for topic in [HALL, END] {
        for (number, at) in addresses.into_iter().enumerate() {
            connect(at).publish(topic, number.to_string().as_bytes(), 1);
        }
    }
    let read = |at, filter| {
        let mut reader = connect(at);
        subscribe_to_past(&mut reader, filter);
        reader.messages_before(END)
    };
    for (number, (_, at)) in tenants.into_iter().enumerate() {
        for filter in [WHOLE, "$stream/climate/#", "$stream/climate/sensors/+", "#"] {
            let messages = read(at, filter);
            assert_eq!((topics(&messages), numbers(&messages)), (vec![HALL], vec![number]), "{filter}");
        }
    }
    assert_eq!(topics(&read(addresses[2], WHOLE))[..3], ["a/sensors/hall", "ab/sensors/hall", HALL]);
}
