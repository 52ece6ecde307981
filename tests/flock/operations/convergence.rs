//! Concurrent changes of the cluster configuration, during partitions and kills.

use serde_json::{Value, json};

use super::effective;
use crate::bridges::workers::{client, command, json};
use crate::fixtures::network::{Network, Traffic, on_loopback};
use crate::monitoring::alarms::wait_alarm;
use crate::support::chance::Chance;
use crate::support::flock::Flock;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_for, wait_until};

const KEYS: [&str; 3] = ["mqtt.max_inflight", "mqtt.max_message_rate", "mqtt.max_subscriptions"];

fn three_nodes() -> (Network, Flock) {
    let network = Network::new(3).expect("a network on loopback");
    let flock = Flock::start_with(3, |node, spec| network.place(node, spec));
    (network, flock)
}

/// Cuts one node off, and waits until both sides know.
fn isolate(network: &Network, flock: &Flock, node: usize) {
    let others: Vec<usize> = (0..3).filter(|it| *it != node).collect();
    network.cut(Traffic::All, &[node], &others);
    for other in others {
        flock.wait_state(node, &flock.nodes[other].spec.name, &["down"]);
        flock.wait_state(other, &flock.nodes[node].spec.name, &["down"]);
    }
}

/// Waits until all nodes have one export and run with the same values, and returns the export.
fn agreed(flock: &Flock) -> Value {
    let views = || {
        let view = |node| (json(node, "/api/v1/config/export"), KEYS.map(|key| effective(node, key)));
        flock.nodes.iter().map(view).collect::<Vec<_>>()
    };
    wait_until("all nodes agree", PATIENCE, views, |all| all.iter().all(|it| *it == all[0])).remove(0).0
}

#[test]
fn changes_on_both_sides_of_a_partition_merge_or_fall_back_to_one_revision() {
    on_loopback(|| {
        let (network, flock) = three_nodes();
        let set = |node: usize, key, value: &str| command(&flock.nodes[node], &["config", "set", key, value]);
        isolate(&network, &flock, 2);
        set(0, KEYS[0], "7");
        set(2, KEYS[1], "900");
        network.heal();
        flock.wait_converged(3);
        assert_eq!(agreed(&flock)["toml"], "[mqtt]\nmax_inflight = 7\nmax_message_rate = 900\n");

        isolate(&network, &flock, 2);
        let port = free_port();
        set(0, "webhook.app", &format!("{{ url = 'http://127.0.0.1:{port}', source = 't' }}"));
        let bridge = format!(
            "{{ type = 'mqtt', servers = ['mqtt://127.0.0.1:{port}'], client_id = 'c', out = [{{ source = 't' }}] }}"
        );
        set(2, "bridge.app", &bridge);
        network.heal();
        flock.wait_converged(3);
        assert_eq!(agreed(&flock)["entries"].as_array().unwrap().len(), 3);
        wait_alarm(&flock.nodes[1], "config_conflict", "critical", "both named");
        set(1, KEYS[0], "8");
        let has_alarm = || json(&flock.nodes[2], "/api/v1/alarms").to_string().contains("config_conflict");
        wait_for("the alarm ends", PATIENCE, || (!has_alarm()).then_some(()));
    });
}

#[test]
fn seeded_changes_during_kills_and_partitions_end_in_one_configuration() {
    on_loopback(|| {
        let seed = std::env::var("FLOCKMQ_SEED").ok().and_then(|it| it.parse().ok()).unwrap_or(64);
        let ((network, mut flock), mut chance, mut accepted) = (three_nodes(), Chance::new(seed), 0);
        for round in 0..4 {
            let victim = chance.below(3);
            if round % 2 == 0 {
                isolate(&network, &flock, victim);
            }
            let addresses: Vec<_> = flock.nodes.iter().map(|it| it.http()).collect();
            let mut order =
                || json!({ "key": KEYS[chance.below(3)], "value": (100 + chance.below(900)).to_string() });
            let orders: Vec<_> =
                addresses.iter().cycle().take(9).map(|at| (*at, order().to_string())).collect();
            accepted += std::thread::scope(|scope| {
                let post = |(at, body): &(_, String)| {
                    http::post(*at, "/api/v1/config/set", body).is_ok_and(|it| it.status == 200)
                };
                let mut posts: Vec<_> = orders.iter().map(|order| scope.spawn(move || post(order))).collect();
                let first = posts.remove(0).join().unwrap();
                flock.nodes[chance.below(3)].kill();
                posts.into_iter().map(|it| it.join().unwrap()).chain([first]).filter(|it| *it).count()
            });
            network.heal();
            for node in flock.nodes.iter_mut().filter(|it| http::get(it.http(), "/health/live").is_err()) {
                node.restart();
            }
            flock.wait_converged(3);
            flock.nodes.iter_mut().for_each(|it| it.wait_ready());
            agreed(&flock);
        }
        assert!(4 <= accepted, "seed {seed}: only {accepted} changes were accepted");
    });
}

#[test]
fn waiting_for_convergence_ends_while_routes_keep_changing() {
    let flock = Flock::start(3);
    let mut clients: Vec<_> = flock.nodes.iter().map(|node| client(node, &node.spec.name)).collect();
    let mut subscribe = |number: usize| clients[number % 3].subscribe(&format!("reply/{number}"), 0);
    (0..30).for_each(&mut subscribe);
    std::thread::scope(|scope| {
        let wait =
            scope.spawn(|| command(&flock.nodes[0], &["cluster", "wait", "--converged", "--nodes", "3"]));
        for number in (30..).take_while(|_| !wait.is_finished()) {
            subscribe(number);
            std::thread::sleep(std::time::Duration::from_millis(3));
        }
    });
    assert_eq!(flock.nodes[1].nodes_of_route("reply/29"), ["node3"]);
}
