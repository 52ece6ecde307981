//! Clients cannot reach the queue of a worker, and the rules for clients do not reach a worker.

use super::{Target, alone, client, code_of, command, dropped, json, publish, texts, wait_worker};
use crate::support::http;
use crate::support::mqtt::{Client, Options, Version};

const WORKER: &str = "$bridge/hook/0";

#[test]
fn no_client_can_read_or_fill_a_queue() {
    let target = Target::start();
    let lines =
        "[sys]\nclient_topics = true\n[[rewrite]]\nsource = 'via/#'\npattern = '^via/(.*)$'\ntarget = '$1'\n";
    let flock = alone(&(lines.to_owned() + &target.hook("hook", "source = 't/#'")));
    let node = &flock.nodes[0];
    assert_eq!(Client::refusal(node.mqtt(), &Options::new(Version::V5, WORKER)), Some(0x85));
    let mut stranger = client(node, "stranger");
    for filter in [
        WORKER,
        "$bridge/#",
        "$bridge/+/+",
        "$share/g/$bridge/#",
        "$exclusive/$bridge/hook/0",
        "via/$bridge/#",
    ] {
        assert!(0x80 <= stranger.try_subscribe(filter, 1), "{filter}");
    }
    for topic in [WORKER, "$bridge/hook/0/qos2", "$delayed/1/$bridge/hook/0", "via/$bridge/hook/0"] {
        assert!(0x80 <= code_of(&mut stranger, topic, "x"), "{topic}");
        let answer = http::post(node.http(), "/api/v1/publish", &format!(r#"{{"topic": "{topic}"}}"#));
        assert_eq!(answer.expect("an answer").status, 403, "{topic}");
    }
    // The next connection of this name waits for the Will.
    drop(Client::try_connect(node.mqtt(), &Options::new(Version::V5, "publisher").will(WORKER, b"x", 1)));
    stranger.subscribe("#", 1);
    publish(node, 0..1);
    assert_eq!(stranger.expect_message().topic, "t/1");
    target.expect_numbers(0..1);
    assert_eq!(dropped(node, "unreadable"), 0, "nothing but the envelope has reached the worker");
}

/// A dead letter is a message that the worker publishes.
#[test]
fn a_worker_publishes_past_all_rules_but_not_into_its_own_bridge() {
    let (target, letters) = (Target::start(), Target::start());
    let rules = "[[auto_subscribe]]\nfilter = 'auto'\n[[rewrite]]\nsource = 't/dead'\npattern = '.*'\ntarget = 'elsewhere'\n\
        [[auth.rule]]\npermission = 'deny'\ntopic = ['t/dead']\n[[auth.rule]]\npermission = 'allow'\ntopic = ['#']\n";
    let hooks = target.hook("hook", "source = 't/#'\ndead_letter = 't/dead'")
        + &letters.hook("letters", "source = 't/dead'");
    let flock = alone(&(rules.to_owned() + &hooks));
    let node = &flock.nodes[0];
    command(node, &["bans", "add", &format!("client:{WORKER}")]);
    command(node, &["reload"]);
    client(node, "publisher").publish("t/bad", b"bad", 1);
    assert_eq!(texts(&letters.events(1), "clientid"), [WORKER]);
    wait_worker(node, |it| it["queued"] == 0);
    assert_eq!(target.service.take_requests().len(), 1);
    assert_eq!(dropped(node, "bridge_rejected"), 1);
    let fate = &json(node, "/api/v1/messages?topic=t/bad")["messages"][0]["subscribers"][0];
    assert!(fate["client"] == WORKER && fate["reason"] == "bridge_rejected", "{fate}");
    assert_eq!(json(node, "/api/v1/ledger")["balances"], true);
    assert!(!command(node, &["subscriptions", WORKER]).contains("auto"));
    assert!(!node.log().contains("worker stopped"));
}
