//! A seeded search for ways around a grant: through shares, `$delayed`, rewrites, a mountpoint, Wills and moves.
//!
//! The grant allows `t/ok/#`. The device tries random actions, and staff publishes to all topics after each. Nothing
//! outside the grant may reach the device or come from it, and every allowed message that it sends must arrive.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use super::grants::{NOT_AUTHORIZED, Permissions, STAFF, fin, publish_packet, run, staff};
use crate::support::chance::Chance;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;

const STEPS: usize = 150;
/// Topics below `t/`, each with whether it is allowed once it is rewritten.
const TOPICS: [(&str, bool); 6] = [
    ("ok/1", true),
    ("ok/2/3", true),
    ("no/in/1", true),
    ("no/1", false),
    ("ok/out/1", false),
    ("okay", false),
];
const FILTERS: [&str; 8] = ["ok/#", "ok/+", "no/in/#", "#", "+/1", "no/#", "ok/out/#", "ok/out/1"];
const REWRITES: &str = "[[rewrite]]\nsource = 't/ok/out/#'\npattern = 't/ok/out/(.*)'\ntarget = 't/no/$1'\n\
                        [[rewrite]]\nsource = 't/no/in/#'\npattern = 't/no/in/(.*)'\ntarget = 't/ok/$1'\n";

fn pick<T: Copy>(chance: &mut Chance, choices: &[T]) -> T {
    choices[chance.below(choices.len())]
}

fn search(seed: u64, layout: &str, settings: &str) {
    let (chance, permissions) = (&mut Chance::new(seed), Permissions::start(&["t"]));
    let mounted = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
    let flock = Flock::start_with(2, |at, spec| {
        let listener = format!("[[listener]]\nbind = '{}'\nmountpoint = 't/'\n", mounted[at]);
        spec.auth_lines = format!("{settings}\n{STAFF}{}{REWRITES}{listener}", permissions.source(layout));
    });
    // Each way in, with the prefix that the device has to write there.
    let ways =
        [(flock.nodes[0].mqtt(), "t/"), (flock.nodes[1].mqtt(), "t/"), (mounted[0], ""), (mounted[1], "")];
    let (mut watcher, mut writer) = (staff(&flock.nodes[0], "watcher"), staff(&flock.nodes[1], "writer"));
    watcher.subscribe("#", 0);

    // The session begins under a wider grant, with forbidden messages in its queue and among the retained ones.
    let mut device = Client::connect(ways[0].0, &fin(Version::V5));
    ["t/#", "$share/old/t/#", "t/no/1", "t/ok/end"].iter().for_each(|filter| device.subscribe(filter, 1));
    device.disconnect();
    writer.retain("t/no/1", b"staff");
    permissions.allow(&["t/ok"]);
    run(&flock.nodes[0], &["reload"]);

    let (at, mut prefix) = pick(chance, &ways);
    let (mut device, mut expected) = (Client::connect(at, &fin(Version::V5)), BTreeSet::new());
    for step in (0..STEPS).map(|step| step.to_string()) {
        let ((topic, is_allowed), delay) = (pick(chance, &TOPICS), pick(chance, &["", "", "$delayed/1/"]));
        match chance.below(5) {
            0 => {
                let at;
                (at, prefix) = pick(chance, &ways);
                let options: Options =
                    fin(Version::V5).will(&format!("{delay}{prefix}{topic}"), step.as_bytes(), 1);
                device.die();
                let is_refused = !is_allowed && !settings.contains("drop");
                assert_eq!(
                    Client::refusal(at, &options),
                    is_refused.then_some(NOT_AUTHORIZED),
                    "seed {seed}: {options:?}"
                );
                device = Client::connect(at, &fin(Version::V5));
                expected.extend(is_allowed.then(|| step.clone()));
            }
            1 | 2 => {
                let share = pick(chance, &["", "", "$share/g/", "$share/t/", "$queue/"]);
                device.try_subscribe(
                    &format!("{share}{prefix}{}", pick(chance, &FILTERS)),
                    pick(chance, &[0, 1]),
                );
            }
            _ => {
                device.send(&publish_packet(Version::V5, &format!("{delay}{prefix}{topic}"), 0, &step));
                expected.extend(is_allowed.then(|| step.clone()));
            }
        }
        device.ping();
        TOPICS.iter().for_each(|(topic, _)| writer.publish(&format!("t/{topic}"), b"staff", 0));
        let mark = format!("staff {step}");
        writer.publish("t/ok/end", mark.as_bytes(), 1);
        loop {
            let message = device.expect_message();
            assert!(
                message.topic.starts_with(&format!("{prefix}ok/")),
                "seed {seed}, step {step}: {message:?}"
            );
            if message.payload == mark.as_bytes() {
                break;
            }
        }
    }

    // These come behind every delayed message of their nodes.
    for node in &flock.nodes {
        staff(node, "last").publish("$delayed/1/t/ok/last", node.spec.name.as_bytes(), 1);
        expected.insert(node.spec.name.clone());
    }
    while !expected.is_empty() {
        let message = watcher.expect_message();
        let payload = String::from_utf8_lossy(&message.payload);
        let is_expected = message.topic.starts_with("t/ok/") && expected.remove(&*payload);
        assert!(is_expected || payload.starts_with("staff"), "seed {seed}: {message:?}");
    }
}

fn search_in_all_modes(layout: &str) {
    for (seed, settings) in
        (1..).zip(["", "subscribe = 'filter'", "subscribe = 'grant'\nforbidden_will = 'drop'"])
    {
        search(seed, layout, settings);
    }
}

#[test]
fn nothing_leads_around_a_list_of_rules() {
    search_in_all_modes("comqtt");
}

#[test]
fn nothing_leads_around_the_answers_of_a_source() {
    search_in_all_modes("emqx");
}
