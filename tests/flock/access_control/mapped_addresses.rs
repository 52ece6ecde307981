//! An address with the prefix `::ffff:` means the IPv4 address, in rules and in bans.

use flockmq_runtime::net::clock;
use flockmq_storage::{Ban, Moment, Stamp, Write, seed};
use serde_json::{Value, json};

use crate::access_control::managed_access::{ask, may_subscribe};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};

fn is_banned(node: &Node) -> bool {
    Client::refusal(node.mqtt(), &Options::new(Version::V5, "lamp")) == Some(0x8A)
}

#[test]
fn rules_and_bans_match_the_ipv4_client() {
    for (address, matches) in
        [("::ffff:127.0.0.1", true), ("::ffff:127.0.0.0/120", true), ("::ffff:127.0.1.0/120", false)]
    {
        let flock = Flock::start_standalone("alone", |spec| {
            spec.auth_lines =
                format!("no_match = 'allow'\n[[auth.rule]]\npermission = 'deny'\naddress = ['{address}']");
        });
        let node = &flock.nodes[0];
        assert_eq!(may_subscribe(node, "valve"), !matches, "{address}");
        ask(node, "POST /api/v1/bans", &json!({ "who": format!("address:{address}") }));
        assert_eq!(is_banned(node), matches, "{address}");
    }
}

#[test]
fn a_stored_ban_matches_stays_lifted_and_lifts_no_other() {
    let stored = [
        (1, "::ffff:127.0.0.0/120", false),
        (2, "::ffff:127.1.0.0/112", false),
        (3, "127.2.0.0/16", false),
        (4, "::ffff:127.2.0.0/112", true),
    ];
    let writes = stored.map(|(time, network, is_lifted)| {
        let (who, stamp) = (format!("address:{network}"), Stamp { time, node: 1 });
        Write::Banned(Ban { who, stamp, until: None, reason: String::new(), is_lifted })
    });
    let mut flock = Flock::empty();
    seed(&flock.directory().join("alone"), Moment { now: clock::now(), unix_ms: clock::unix_ms() }, &writes)
        .unwrap();
    flock.spawn(Spec::standalone("alone"));
    let node = &mut flock.nodes[0];
    node.wait_ready();
    assert!(is_banned(node));
    ask(node, "DELETE /api/v1/bans?who=address:::ffff:127.0.0.0/120", &Value::Null);
    node.terminate();
    node.wait_exit();
    node.restart();
    node.wait_ready();
    let listed = ask(node, "GET /api/v1/bans", &Value::Null);
    let targets = Vec::from_iter(listed["bans"].as_array().unwrap().iter().map(|ban| &ban["who"]));
    assert_eq!(targets, ["address:127.1.0.0/16", "address:127.2.0.0/16"]);
}
