//! Retained messages on topics that are bridged in both directions.

use super::{
    Hub, bridge, client, payloads, site, subscriber, wait_connected, wait_count, wait_drained, wait_listed,
};
use crate::bridges::workers::command;
use crate::raft::latency::SLOW_DISK;
use crate::support::flock::Flock;
use crate::support::node::Spec;
use crate::support::{PATIENCE, wait_until};

#[test]
fn a_reconnect_replaces_no_retained_value_with_an_older_one() {
    for keys in ["version = '3.1.1'\nclean_start = true", "version = '3.1'", "clean_start = true", ""] {
        let hub = Hub::running("");
        let rules = "out = [{ source = 's/#' }]\nin = [{ source = 's/#' }]";
        let flock = site(bridge(hub.at, &format!("{keys}\n{rules}")));
        let node = &flock.nodes[0];
        wait_listed(node, "connected");
        let (mut here, mut there) = (client(node.mqtt(), "here"), client(hub.at, "there"));
        ["s/here", "s/there"].iter().for_each(|topic| here.retain(topic, b"old"));
        wait_count(node, "sent", 2);

        command(node, &["bridges", "pause", "hub"]);
        wait_listed(node, "paused");
        here.retain("s/here", b"new");
        there.retain("s/there", b"new");
        command(node, &["bridges", "resume", "hub"]);
        wait_count(node, "received", 1);
        // A new remote session gets the value that was published here again.
        wait_count(node, "sent", if keys.is_empty() { 3 } else { 4 });
        wait_drained(node);
        let local = || {
            let mut reader = client(node.mqtt(), "reader");
            reader.subscribe("s/#", 0);
            let values = [reader.expect_message().payload, reader.expect_message().payload];
            reader.unsubscribe("s/#");
            values
        };
        wait_until(keys, PATIENCE, local, |values| *values == [b"new", b"new"]);
        assert_eq!(hub.sub("-t 's/#' -C 2"), ["new", "new"], "{keys}");
    }
}

#[test]
fn the_local_value_wins_if_both_sides_have_changed_it() {
    for keys in ["", "version = '3.1.1'"] {
        let hub = Hub::running("");
        let flock =
            site(bridge(hub.at, &format!("{keys}\nout = [{{ source = 's' }}]\nin = [{{ source = 's' }}]")));
        let node = &flock.nodes[0];
        wait_connected(node);
        command(node, &["bridges", "pause", "hub"]);
        wait_listed(node, "paused");
        client(node.mqtt(), "here").retain("s", b"local");
        let mut watcher = subscriber(node.mqtt(), "s");
        client(hub.at, "there").retain("s", b"remote");
        command(node, &["bridges", "resume", "hub"]);
        assert_eq!(payloads(&mut watcher, 2), ["local", "remote"], "{keys}");
        wait_count(node, "sent", 2);
        let mut reader = client(node.mqtt(), "reader");
        reader.subscribe("s", 0);
        assert_eq!([payloads(&mut reader, 1), hub.sub("-t s -C 1")], [["local"]; 2], "{keys}");
    }
}

#[test]
fn a_value_that_waits_for_the_disk_is_not_replaced_by_an_older_one() {
    let (hub, mut flock) = (Hub::running(""), Flock::empty());
    let auth_lines = bridge(hub.at, "version = '3.1'\nout = [{ source = 's' }]\nin = [{ source = 's' }]");
    flock.spawn_ready(Spec { auth_lines, wrapper: SLOW_DISK, ..Spec::standalone("site") });
    let node = &flock.nodes[0];
    wait_listed(node, "connected");
    let mut here = client(node.mqtt(), "here");
    here.retain("s", b"old");
    wait_count(node, "sent", 1);
    command(node, &["bridges", "pause", "hub"]);
    wait_listed(node, "paused");
    here.retain("s", b"new");
    command(node, &["bridges", "resume", "hub"]);
    // The third is the replay for a new remote session, which leaves out a value that has come from there.
    wait_count(node, "sent", 3);
    here.subscribe("s", 0);
    assert_eq!([payloads(&mut here, 1), hub.sub("-t s -C 1")], [["new"]; 2]);
}
