//! A wrong clock changes neither the order of rules nor the effect of a revocation.

use serde_json::{Value, json};

use crate::access_control::managed_access::{ask, ask_as, change, may_subscribe};
use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::node::Node;

const BOTH: &[&str] = &["node1", "node2"];

#[test]
fn rules_and_revocations_from_a_wrong_clock_hold_on_all_nodes() {
    let clock = Clock::new();
    let mut flock = Flock::start_with(2, |at, spec| {
        if at == 0 {
            spec.environment = clock.environment();
        }
    });
    let mut ids = Vec::new();
    let mut add = |node: &Node, permission: &str, nodes: &[&str]| {
        let rule = json!({ "permission": permission, "topic": ["safe"] });
        ids.push(change(node, "POST /api/v1/rules", &rule, nodes)["rule"].clone());
    };
    let restart = |node: &mut Node, offset: &str| {
        node.kill();
        clock.set(offset);
        node.restart();
        node.wait_ready();
    };
    add(&flock.nodes[0], "deny", BOTH);
    let key = change(&flock.nodes[0], "POST /api/v1/keys", &json!({ "name": "a", "role": "viewer" }), BOTH);

    flock.nodes[1].kill();
    restart(&mut flock.nodes[0], "+2y");
    (0..8).for_each(|_| add(&flock.nodes[0], "allow", &BOTH[..1]));
    change(&flock.nodes[0], "DELETE /api/v1/keys?name=a", &Value::Null, &BOTH[..1]);

    flock.nodes[0].kill();
    flock.nodes[1].restart();
    restart(&mut flock.nodes[0], "+0");
    flock.nodes[1].wait_ready();
    flock.wait_converged(2);
    flock.nodes.iter().for_each(|node| add(node, "allow", BOTH));
    let removal = format!("DELETE /api/v1/rules?id={}", ids.remove(3).as_str().unwrap());
    change(&flock.nodes[1], &removal, &Value::Null, BOTH);
    for node in &flock.nodes {
        let listed = ask(node, "GET /api/v1/rules", &Value::Null);
        assert_eq!(
            Vec::from_iter(listed["rules"].as_array().unwrap().iter().map(|it| it["id"].clone())),
            ids
        );
        assert!(!may_subscribe(node, "safe"));
        assert_eq!(ask_as(key["token"].as_str().unwrap(), node, "GET /api/v1/keys", &Value::Null).0, 401);
    }
}
