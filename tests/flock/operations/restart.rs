//! `flockmq cluster restart`, and an invitation for a service.

use std::process::{Command, Stdio};

use super::{append, assert_has, effective, refusal, write};
use crate::bridges::workers::{client, command, json};
use crate::fixtures::process::Process;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, PROGRAM, Spec, flockmq};
use crate::support::{PATIENCE, wait_for};

fn incarnations(node: &Node) -> Vec<u64> {
    node.status().nodes.iter().filter(|it| it.state == "live").map(|it| it.incarnation).collect()
}

#[test]
fn nodes_without_disks_restart_in_their_processes_and_keep_sessions_and_charts() {
    let mut flock = Flock::start_with(2, |_, spec| spec.in_memory = true);
    let options = Options::new(Version::V5, "device").persistent();
    let mut device = Client::connect(flock.nodes[0].mqtt(), &options);
    device.subscribe("t", 1);
    device.disconnect();
    client(&flock.nodes[1], "publisher").publish("t", b"kept", 1);
    wait_copies(&flock, 0..2, 2);
    let received = |node: &Node| {
        let history = json(node, "/api/v1/history");
        let columns =
            history["nodes"].as_array().unwrap().iter().map(|it| it["received"].as_array().unwrap());
        columns.flatten().filter_map(|it| it.as_u64()).sum::<u64>()
    };
    wait_for("the chart has the message", PATIENCE, || (received(&flock.nodes[0]) == 1).then_some(()));
    flock.nodes.iter().for_each(|node| append(node, "[sessions]\ncopies = 2\nmax_copy_bytes = '77MiB'"));
    let before = incarnations(&flock.nodes[0]);
    assert_has(&command(&flock.nodes[0], &["cluster", "restart", "--dry-run"]), &["node2 can be restarted"]);
    assert_eq!(incarnations(&flock.nodes[0]), before);

    assert_has(&command(&flock.nodes[0], &["cluster", "restart"]), &["node1 is ready", "balanced"]);
    assert!(incarnations(&flock.nodes[0]).iter().all(|it| !before.contains(it)));
    for node in &mut flock.nodes {
        node.assert_alive();
        assert_has(&effective(node, "sessions.max_copy_bytes"), &["77"]);
        wait_for("the chart is back", PATIENCE, || (received(node) == 1).then_some(()));
        assert_has(&json(node, "/api/v1/history")["events"].to_string(), &["node2 has started draining"]);
    }
    assert_eq!(Client::connect(flock.nodes[1].mqtt(), &options).expect_message().payload, b"kept");
}

#[test]
fn nothing_is_restarted_if_a_configuration_is_broken_or_data_would_be_lost() {
    let flock = Flock::start_replicated(2, |_, _| {});
    let before = incarnations(&flock.nodes[0]);
    append(&flock.nodes[0], "[mqtt]\nmax_qos = 7");
    assert_has(
        &refusal(&flock.nodes[0], &["cluster", "restart"]),
        &["node1: ", "would not start", "max_qos"],
    );
    assert_eq!(incarnations(&flock.nodes[0]), before);

    let single = Flock::start_with(1, |_, spec| spec.in_memory = true);
    assert_has(&refusal(&single.nodes[0], &["cluster", "restart"]), &["only replica"]);

    let raft = Flock::start_with(2, |_, spec| spec.cluster_lines = "consistency = 'raft'".to_owned());
    wait_copies(&raft, 0..2, 2);
    assert_has(&refusal(&raft.nodes[0], &["cluster", "restart"]), &["would lose its quorum"]);
}

#[test]
fn the_binary_behind_the_nodes_own_path_is_checked_and_run() {
    let (flock, spec) = (Flock::empty(), Spec::standalone("linked"));
    let file = write(&flock, "linked.toml", &spec.config(&flock.directory().join("linked")));
    let link = flock.directory().join("flockmq");
    let install = |target: &str| {
        _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(target, &link).unwrap();
    };
    install(PROGRAM);
    let node = Command::new(&link).args(["serve", "--config", &file]).stdout(Stdio::null()).spawn().unwrap();
    let (mut node, address) = (Process(node), format!("127.0.0.1:{}", spec.http_port));
    let run = |words: &[&str]| flockmq(&[&["cluster"], words, &["--node", &address]].concat());
    assert!(run(&["wait", "--ready"]).status.success());
    install("/bin/true");
    assert_has(&String::from_utf8_lossy(&run(&["restart"]).stderr), &["is not FlockMQ"]);

    let upgrade = write(&flock, "upgrade", &format!("#!/bin/sh\nexec {PROGRAM} \"$@\" --name upgraded\n"));
    std::fs::set_permissions(&upgrade, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    install(&upgrade);
    let restart = run(&["restart"]);
    assert!(restart.status.success(), "{restart:?}");
    assert_has(&String::from_utf8_lossy(&run(&["status"]).stdout), &["upgraded is a standalone node"]);
    assert!(node.0.try_wait().unwrap().is_none(), "the process is the same");
}

#[test]
fn a_file_with_an_invitation_lets_a_service_join_and_restart() {
    let mut flock = Flock::start(1);
    let file = command(&flock.nodes[0], &["invite", "--service"]);
    let file = file.replace("/var/lib/flockmq", &flock.directory().join("service").display().to_string());
    let mut spec = Spec::new("service");
    let ports = [
        ("LISTENER__0__BIND", spec.mqtt_port),
        ("HTTP__BIND", spec.http_port),
        ("CLUSTER__LISTEN", spec.mesh_port),
    ];
    spec.environment =
        ports.map(|(key, port)| (format!("FLOCKMQ__{key}"), format!("127.0.0.1:{port}"))).into();
    flock.nodes.push(Node::spawn_with(spec, flock.directory(), &file));
    flock.nodes[1].wait_ready();
    flock.wait_converged(2);
    let path = flock.nodes[1].config_path().display().to_string();
    assert!(flockmq(&["check-config", &path]).status.success());
    wait_copies(&flock, 0..2, 2);
    command(&flock.nodes[0], &["cluster", "restart", "--no-rebalance"]);

    append(&flock.nodes[1], "mqtt.max_qos = 1");
    assert_has(&refusal(&flock.nodes[1], &["reload"]), &["invited/flockmq.toml"]);
}
