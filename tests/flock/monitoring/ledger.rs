//! Every node accounts for every message copy, through failures of nodes and clients.

use std::time::Duration;

use serde_json::Value;

use crate::support::flock::Flock;
use crate::support::inbox::Properties;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, wait_until};

/// Maximum queue length per client.
const QUEUE: usize = 50;

fn ledger(node: &Node) -> Value {
    let output = flockmq(&["ledger", "--json", "--node", &node.http().to_string()]);
    let answer = String::from_utf8(output.stdout).expect("text");
    assert!(output.status.success(), "{}: {answer}", node.spec.name);
    serde_json::from_str(&answer).expect("JSON")
}

fn sum(counts: &Value) -> i64 {
    counts.as_object().expect("counts by way").values().filter_map(Value::as_i64).sum()
}

/// Whether every ledger account holds exactly its inflow minus its outflow.
fn balances(ledger: &Value) -> bool {
    let places = ledger["places"].as_array().expect("places");
    places.iter().all(|it| Some(sum(&it["came"]) - sum(&it["left"])) == it["held"].as_i64())
}

#[test]
fn every_copy_is_accounted_for_after_kills_moves_expiry_and_full_queues() {
    let mut flock = Flock::start_with(3, |_, spec| {
        spec.listener_lines = format!("[listener.mqtt]\nmax_queue = {QUEUE}\n");
    });
    let mqtt = |flock: &Flock, at: usize| flock.nodes[at].mqtt();
    let options = |name: &str| Options::new(Version::V5, name);
    let [away, mover] = ["away", "mover"].map(|name| options(name).persistent());
    let subscribe = |at: usize, options: &Options| {
        let mut client = Client::connect(mqtt(&flock, at), options);
        client.subscribe("l/#", 2);
        client
    };
    subscribe(0, &away).die();
    // This client never reads, so it acknowledges nothing.
    let slow = subscribe(0, &options("slow"));
    let mut roamer = subscribe(1, &mover);
    let _gone = subscribe(2, &options("gone"));
    let mut publisher = Client::connect(mqtt(&flock, 1), &options("publisher"));
    let brief = Properties { message_expiry: Some(1), ..Properties::default() };
    let publish = |publisher: &mut Client, from: u32| {
        for number in from..from + 100 {
            let properties = if number % 5 == 0 { brief.clone() } else { Properties::default() };
            let topic = format!("l/{}", number % 7);
            publisher.publish_with(&topic, number.to_string().as_bytes(), (number % 3) as u8, &properties);
        }
    };
    publish(&mut publisher, 0);
    flock.nodes[2].kill();
    publish(&mut publisher, 100);
    roamer = roamer.move_to(mqtt(&flock, 0), &mover);
    publish(&mut publisher, 200);
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    flock.wait_converged(3);
    publish(&mut publisher, 300);
    roamer = roamer.move_to(mqtt(&flock, 2), &mover);
    slow.die();
    std::thread::sleep(Duration::from_secs(1)); // Until the brief ones have expired.
    let mut away = Client::connect(mqtt(&flock, 1), &away);
    for client in [&mut roamer, &mut away] {
        // An end marker could be dropped by the full queue, so read until no more messages arrive.
        while client.message(Duration::from_millis(300)).is_some() {}
        client.ping();
    }
    for node in &flock.nodes {
        let what = format!("the ledger of {} balances", node.spec.name);
        let at_rest = wait_until(&what, PATIENCE, || ledger(node), balances);
        assert_eq!((&at_rest["balances"], &at_rest["difference"]), (&true.into(), &0.into()), "{at_rest:#}");
    }
    let first = ledger(&flock.nodes[0]);
    assert_ne!(first["dropped"]["queue_full"], 0, "{first:#}");
    assert_ne!(first["places"][0]["left"]["moved"], 0, "{first:#}");
}
