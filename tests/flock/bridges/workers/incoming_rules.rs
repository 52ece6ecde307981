//! A worker that moves to a node which lacks one of its rules `in`.

use std::collections::BTreeSet;

use super::{alone, client, command, flock_with, json, reconfigure, wait_worker};
use crate::fixtures::network::{Network, Traffic};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::{PATIENCE, wait_until};

const OLD: &str = "[[bridge.in]]\nsource = 'commands/#'\n";
const ORDERS: &str = "[[bridge.in]]\nsource = 'orders/#'\n";

/// Two nodes with a bridge to a hub. Only the node of the worker has a new rule.
struct Site {
    hub: Flock,
    flock: Flock,
    changed: usize,
    other: usize,
}

impl Site {
    fn start(old_rules: &str, new_rule: &str) -> Self {
        let hub = alone("");
        let flock = flock_with(2, &bridge(&hub, old_rules));
        let changed = wait_worker(&flock.nodes[0], |worker| worker["state"] == "connected");
        let site = Self { hub, flock, changed, other: 1 - changed };
        site.configure(changed, &[old_rules, new_rule].concat());
        let mut reader = client(&site.flock.nodes[site.other], "prober");
        reader.subscribe("orders/#", 1);
        let probe = || {
            client(&site.hub.nodes[0], "office").publish("orders/probe", b"", 0);
            reader.message(PATIENCE / 100)
        };
        wait_until("the new rule works", PATIENCE, probe, Option::is_some);
        site
    }

    fn configure(&self, node: usize, rules: &str) {
        reconfigure(&self.flock, node, &bridge(&self.hub, rules));
    }

    fn other(&self) -> &Node {
        &self.flock.nodes[self.other]
    }

    fn stop_changed_node(&mut self) {
        self.flock.nodes[self.changed].terminate();
        self.flock.nodes[self.changed].wait_exit();
        self.wait_worker_on_other_node();
    }

    fn wait_worker_on_other_node(&self) {
        let name = &self.other().spec.name;
        wait_worker(self.other(), |worker| worker["node"] == *name && worker["state"] == "connected");
    }

    /// A command shows that the worker has restarted with its new rules.
    fn wait_rules_reloaded(&self) {
        let mut reader = client(self.other(), "reader");
        reader.subscribe("commands/#", 1);
        client(&self.hub.nodes[0], "office").publish("commands/on", b"", 1);
        reader.expect_message();
    }

    fn order(&self, count: u32) {
        client(&self.hub.nodes[0], "office").publish_many("orders/7", count);
    }

    #[track_caller]
    fn wait_dead_letters(&self, count: u32) {
        let total = || json(self.other(), "/api/v1/bridges/hook/failed")["total"].as_u64();
        wait_until("the messages are kept", PATIENCE, total, |total| *total == Some(count.into()));
    }

    #[track_caller]
    fn wait_skipped(&self, count: u32) {
        let skipped = || self.other().metric_of("flockmq_bridge_skip_reasons_total", "no_rule");
        wait_until("the messages are skipped", PATIENCE, skipped, |skipped| *skipped == f64::from(count));
    }
}

fn bridge(hub: &Flock, rules: &str) -> String {
    format!(
        "[[bridge]]\nname = 'hook'\ntype = 'mqtt'\nclient_id = 'site'\nservers = ['mqtt://{}']\n\
         start_delay = '0s'\nmax_retry_delay = '100ms'\n{rules}",
        hub.nodes[0].mqtt()
    )
}

#[test]
fn the_messages_of_a_rule_on_a_stopped_node_wait_for_that_rule() {
    let same_source = "[[bridge.in]]\nsource = 'orders/#'\nwhen = 'retain'\n";
    for old_rules in [OLD, same_source] {
        let mut site = Site::start(old_rules, ORDERS);
        let mut reader =
            Client::connect(site.other().mqtt(), &Options::new(Version::V5, "reader").persistent());
        reader.subscribe("orders/7", 1);
        site.stop_changed_node();
        site.order(10);
        site.wait_dead_letters(10);
        site.configure(site.other, &[old_rules, ORDERS].concat());
        for number in 0..10 {
            assert_eq!(reader.expect_message().payload, number.to_string().as_bytes());
        }
    }
}

#[test]
fn the_messages_of_a_rule_wait_for_a_node_that_is_late_after_a_power_cut() {
    let mut site = Site::start(OLD, ORDERS);
    site.flock.nodes.iter().for_each(Node::pause);
    site.flock.nodes.iter_mut().for_each(Node::kill);
    site.flock.nodes[site.other].restart();
    wait_until(
        "it stops waiting",
        2 * PATIENCE,
        || site.other().log(),
        |log| log.contains("no longer waiting"),
    );
    site.flock.nodes[site.other].wait_ready();
    site.wait_worker_on_other_node();
    site.order(10);
    site.wait_dead_letters(10);
}

#[test]
fn the_messages_of_a_rule_that_was_removed_are_skipped() {
    let mut site = Site::start(OLD, ORDERS);
    site.configure(site.changed, OLD);
    site.wait_rules_reloaded();
    site.stop_changed_node();
    site.order(3);
    site.wait_skipped(3);
}

#[test]
fn purging_the_dead_letters_gives_up_the_rule_of_a_node_that_never_returns() {
    let mut site = Site::start(OLD, ORDERS);
    site.stop_changed_node();
    site.order(2);
    site.wait_dead_letters(2);
    command(site.other(), &["bridges", "purge", "hook", "--failed"]);
    site.order(3);
    site.wait_skipped(3);
}

/// The rule was removed everywhere, but the worker cannot know that of a node which is down.
fn site_with_a_removed_rule_and_a_dead_node() -> Site {
    let mut site = Site::start(OLD, ORDERS);
    site.configure(site.changed, OLD);
    site.wait_rules_reloaded();
    site.flock.nodes[site.changed].kill();
    site.wait_worker_on_other_node();
    site.order(2);
    site.wait_dead_letters(2);
    site
}

#[test]
fn messages_that_were_kept_for_a_dead_node_are_skipped_when_it_returns_without_a_rule() {
    let mut site = site_with_a_removed_rule_and_a_dead_node();
    site.flock.nodes[site.changed].restart();
    site.wait_dead_letters(0);
    site.wait_skipped(2);
}

#[test]
fn purging_the_dead_letters_gives_up_the_rules_of_a_dead_node() {
    let site = site_with_a_removed_rule_and_a_dead_node();
    // The command reports that the dead node may have more dead letters, and fails for that reason.
    flockmq(&["bridges", "purge", "hook", "--failed", "--node", &site.other().http().to_string()]);
    site.wait_dead_letters(0);
    site.order(3);
    site.wait_skipped(3);
}

/// The hub gives its session to the two sides of a partition in turn. Only one side has the rule that was added meanwhile,
/// and the other restarts, so that it lists no peer at all.
#[test]
fn a_node_that_restarts_during_a_partition_loses_no_message_of_a_new_rule() {
    const ORDER_COUNT: u32 = 20;
    let Some(network) = Network::new(3) else { return };
    let mut hub = Flock::empty();
    let mut spec = Spec::standalone("hub");
    network.place(2, &mut spec);
    hub.spawn_ready(spec);
    let flock = Flock::start_with(2, |node, spec| {
        network.place(node, spec);
        spec.http_lines = "allow_changes = true".to_owned();
        spec.auth_lines = bridge(&hub, OLD);
    });
    let changed = wait_worker(&flock.nodes[0], |worker| worker["state"] == "connected");
    let mut site = Site { hub, flock, changed, other: 1 - changed };
    let options = Options::new(Version::V5, "reader").persistent();
    let mut reader = Client::connect(site.flock.nodes[changed].mqtt(), &options);
    reader.subscribe("orders/#", 1);

    network.cut(Traffic::All, &[site.other], &[changed, 2]);
    site.flock.wait_state(site.other, &site.flock.nodes[changed].spec.name, &["down"]);
    site.configure(changed, &[OLD, ORDERS].concat());
    let probe = || {
        client(&site.hub.nodes[0], "office").publish("orders/probe", b"", 0);
        reader.message(PATIENCE / 100)
    };
    wait_until("the new rule works", PATIENCE, probe, Option::is_some);
    site.flock.nodes[site.other].terminate();
    site.flock.nodes[site.other].wait_exit();
    network.heal();
    network.cut(Traffic::All, &[changed], &[site.other, 2]);
    site.flock.nodes[site.other].restart();
    site.flock.nodes[site.other].wait_ready();
    site.wait_worker_on_other_node();
    site.order(ORDER_COUNT);
    site.wait_dead_letters(ORDER_COUNT);

    // The worker that has the rule keeps running, and gets the dead letters after the heal.
    reconfigure(&site.flock, site.other, "");
    network.heal();
    let mut orders = BTreeSet::new();
    while orders.len() < ORDER_COUNT as usize {
        let message = reader.expect_message();
        orders.extend((message.topic == "orders/7").then_some(message.payload));
    }
}
