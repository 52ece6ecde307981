//! EndpointSlices from a scripted API server.

use serde_json::{Value, json};

use super::{check_serves_despite, get, move_third, start, three, wait_all_listed, wait_error};
use crate::access_control::external_auth::service::{Reply, Service};
use crate::support::flock::Flock;
use crate::support::node::{Spec, flockmq};
use crate::support::{PATIENCE, wait_until};

/// A list with a slice of one unready endpoint for each port, and an empty one.
fn slices(address: &str, ports: impl IntoIterator<Item = u16>) -> Reply {
    let endpoints = json!([{ "addresses": [address], "conditions": { "ready": false } }]);
    let slice = |port| json!({ "addressType": "IPv4", "endpoints": endpoints, "ports": [{ "name": "cluster", "port": port }] });
    let empty = json!({ "addressType": "IPv4", "endpoints": null, "ports": null });
    let items: Vec<Value> = ports.into_iter().map(slice).chain([empty]).collect();
    Reply::body(json!({ "kind": "EndpointSliceList", "items": items }))
}

fn answer(server: &Service, reply: Reply) {
    server.answer(move |_| reply.clone());
}

fn specs(server: &Service, lines: &str) -> [Spec; 3] {
    three("k8s:iot/nodes", &format!("k8s.server = 'http://{}'\n{lines}", server.address))
}

#[test]
fn nodes_find_each_other_with_a_token_that_rotates() {
    let token = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&token, "first\n").expect("a writable file");
    let server = Service::start(|_| Reply::Hang);
    let specs = specs(&server, &format!("k8s.token_file = {:?}", token.path()));
    answer(&server, slices("127.0.0.1", specs.iter().map(|spec| spec.mesh_port)));
    let mut flock = start(specs);
    wait_all_listed(&flock);
    let request = server.take_requests().remove(0);
    assert_eq!(request.path, "/apis/discovery.k8s.io/v1/namespaces/iot/endpointslices");
    assert_eq!(request.field("labelSelector"), "kubernetes.io/service-name=nodes");
    assert_eq!(request.headers["authorization"], "Bearer first");

    answer(&server, Reply::Close);
    check_serves_despite(&flock, "no complete HTTP response");
    std::fs::write(&token, "\u{feff}second\r\n").expect("a writable file");
    move_third(&mut flock, |spec| spec.seeds.clear());
    let moved = slices("127.0.0.1", flock.nodes.iter().map(|node| node.spec.mesh_port));
    server.answer(move |request| match request.headers["authorization"].as_str() {
        "Bearer second" => moved.clone(),
        _ => Reply::status(401),
    });
    wait_all_listed(&flock);
}

#[test]
fn nonsense_is_named_raises_an_alarm_and_founds_no_raft_group() {
    let server = Service::start(|_| Reply::status(500));
    let [spec, ..] = specs(&server, "consistency = 'raft'\njoin_grace = '0s'");
    let (mut flock, port) = (Flock::empty(), spec.mesh_port);
    flock.spawn(spec);
    let node = &flock.nodes[0];
    let forbidden = json!({ "message": "no\nrole" }).to_string();
    for (reply, error) in [
        (Reply::body("<html>"), "not the expected JSON"),
        (Reply::body(" ".repeat(5 << 20)), "more than 4194304 bytes"),
        (slices("127.0.0.1", [port; 3_000]), "more than 2048 nodes"),
        (slices("no address", [port]), "not the host:port"),
        (Reply::body(json!({ "items": [] })), "no EndpointSlice"),
        (Reply::Answer(403, String::new(), forbidden), r"403 Forbidden: no\nrole"),
    ] {
        answer(&server, reply);
        assert!(wait_error(node, error).addresses.is_empty());
    }
    let table = flockmq(&["cluster", "seeds", "--node", &node.http().to_string()]).stdout;
    let table = String::from_utf8_lossy(&table);
    assert!(table.contains("k8s:iot/nodes") && table.contains("403"), "{table}");
    let alarms = || get(node, "/api/v1/alarms").body;
    wait_until("the alarm is raised", PATIENCE, alarms, |it| it.contains("seed_source_down"));
    let readiness = get(node, "/health/ready");
    assert!(readiness.status == 503 && readiness.body.contains("k8s:iot/nodes"), "{readiness:?}");

    answer(&server, slices("127.0.0.1", [port]));
    wait_until("the alarm ends", PATIENCE, alarms, |it| !it.contains("seed_source_down"));
    flock.nodes[0].wait_ready();
}
