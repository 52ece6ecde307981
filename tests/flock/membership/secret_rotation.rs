//! The cluster secret is replaced node by node, as docs/encryption.md describes, while messages flow.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, SECRET as OLD, Spec, flockmq};
use crate::support::{PATIENCE, wait_until};

const NEW: &str = "the secret that follows the first one";
pub(crate) const REJECTED: &str = "flockmq_cluster_rejected_total";
/// Keeps a busy machine from ending links or hurrying a SUBACK, so that any loss is the rotation's fault.
pub(crate) const PATIENT: &str = "dead_after = \"30s\"\nsuback_timeout = \"30s\"\n";

/// QoS 1 messages from every node to every node, each expected once and in order.
#[derive(Default)]
pub(crate) struct Load {
    rounds: AtomicU64,
    is_over: AtomicBool,
}

/// Guard that ends the load, also when the test fails.
struct Ending<'a>(&'a Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::SeqCst);
    }
}

impl Load {
    /// Runs `work` under load, and checks that no message and no link between `nodes` is lost meanwhile.
    pub(crate) fn during(nodes: &[Node], work: impl FnOnce(&Self)) {
        let addresses: Vec<SocketAddr> = nodes.iter().map(Node::mqtt).collect();
        let load = Self::default();
        thread::scope(|scope| {
            let _ending = Ending(&load);
            scope.spawn(|| load.run(&addresses));
            load.let_flow();
            let logged: Vec<usize> = nodes.iter().map(|node| node.log().len()).collect();
            work(&load);
            load.let_flow();
            for (node, logged) in nodes.iter().zip(logged) {
                let log = node.log();
                let names_one =
                    |line: &&str| nodes.iter().any(|peer| line.contains(&peer.spec.mesh_address()));
                let lost: Vec<&str> =
                    log[logged..].lines().filter(|line| line.contains("no link")).filter(names_one).collect();
                assert!(lost.is_empty(), "{} lost a link: {lost:#?}", node.spec.name);
            }
        });
    }

    /// Waits until some more messages have crossed every link.
    pub(crate) fn let_flow(&self) {
        let rounds = || self.rounds.load(Ordering::SeqCst);
        let goal = rounds() + 5;
        wait_until("messages flow", PATIENCE, rounds, |rounds| goal <= *rounds);
    }

    fn run(&self, nodes: &[SocketAddr]) {
        let connect = |(n, at): (usize, &SocketAddr)| {
            let mut client = Client::connect(*at, &Options::new(Version::V5, &format!("load{n}")));
            client.subscribe("load/+", 1);
            client
        };
        let mut clients: Vec<Client> = nodes.iter().enumerate().map(connect).collect();
        while !self.is_over.load(Ordering::SeqCst) {
            let expected = self.rounds.load(Ordering::SeqCst).to_string().into_bytes();
            for (n, client) in clients.iter_mut().enumerate() {
                client.publish(&format!("load/{n}"), &expected, 1);
            }
            for client in &mut clients {
                let mut got: Vec<_> =
                    nodes.iter().map(|_| client.expect_message()).map(|it| (it.topic, it.payload)).collect();
                got.sort();
                let all: Vec<_> = (0..nodes.len()).map(|n| (format!("load/{n}"), expected.clone())).collect();
                assert_eq!(got, all);
            }
            self.rounds.fetch_add(1, Ordering::SeqCst);
            thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Runs `flockmq reload` and returns its output.
#[track_caller]
pub(crate) fn reload(node: &Node) -> String {
    let output = flockmq(&["reload", "--node", &node.http().to_string()]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until each of `nodes` has closed its four connections with the node `name`, and no others.
#[track_caller]
pub(crate) fn wait_cut_off(nodes: &[Node], name: &str) {
    for node in nodes {
        let retired = || node.metric_of(REJECTED, "mesh_retired");
        wait_until("the connections of a retired credential end", PATIENCE, retired, |count| 4.0 <= *count);
        let status = node.status();
        assert_ne!(status.node(name).expect("it was a peer").link, "up", "{status:#?}");
    }
}

fn reload_with(flock: &Flock, node: &Node, secret: Option<&str>, lines: &str) -> String {
    let (secret, cluster_lines) = (secret.map(str::to_owned), format!("{PATIENT}{lines}\n"));
    let spec = Spec { secret, cluster_lines, ..node.spec.clone() };
    let config = spec.config(&flock.directory().join(&spec.name));
    fs::write(flock.directory().join(format!("{}.toml", spec.name)), config).expect("it can be written");
    reload(node)
}

#[test]
fn the_secret_rotates_without_losing_a_link_and_a_node_with_the_old_one_is_cut_off() {
    let flock = Flock::start_with(4, |_, spec| spec.cluster_lines = PATIENT.to_owned());
    let nodes = &flock.nodes[..3];
    Load::during(nodes, |load| {
        for (secret, lines, applied) in [
            (OLD, format!("accepted_secret = {NEW:?}"), "cluster.accepted_secret\n"),
            (NEW, format!("accepted_secret = {OLD:?}"), "cluster.accepted_secret, cluster.secret\n"),
            (NEW, String::new(), "cluster.accepted_secret\n"),
        ] {
            for node in nodes {
                let refused =
                    ["gossip_unsealed", "mesh_proof"].map(|reason| node.metric_of(REJECTED, reason));
                assert_eq!(refused, [0.0; 2], "nothing is refused before the old secret is removed");
                let said = reload_with(&flock, node, Some(secret), &lines);
                assert!(said.ends_with(&format!("applied: {applied}")), "{said}");
                load.let_flow();
            }
        }
        wait_cut_off(nodes, "node4");
    });
    for node in nodes {
        assert_eq!(node.metric_of(REJECTED, "mesh_retired"), 4.0);
        assert!(0.0 < node.metric_of(REJECTED, "gossip_unsealed"), "gossip under the old secret is refused");
        assert!(!node.log().contains(NEW) && !node.log().contains(OLD));
    }

    // The node that was left out returns with a reload, here from a file.
    let file = flock.directory().join("secret");
    fs::write(&file, format!("{NEW}\n")).expect("it can be written");
    let said = reload_with(&flock, &flock.nodes[3], None, &format!("secret_file = {file:?}"));
    assert!(said.ends_with("applied: cluster.secret, cluster.secret_file\n"), "{said}");
    flock.wait_converged(4);

    // A forgotten node starts again within its process, and must not fall back to the secret of its first start.
    let incarnation = || flock.nodes[0].status().node("node3").map(|node| node.incarnation);
    let before = incarnation();
    let forgotten =
        flockmq(&["cluster", "forget", "node3", "--force", "--node", &nodes[0].http().to_string()]);
    assert!(forgotten.status.success(), "{forgotten:?}");
    wait_until("node3 returns", PATIENCE, incarnation, |now| before < *now);
}

#[test]
fn a_first_secret_needs_a_restart() {
    let flock =
        Flock::start_with(1, |_, spec| (spec.secret, spec.cluster_lines) = (None, PATIENT.to_owned()));
    let said = reload_with(&flock, &flock.nodes[0], Some(NEW), "");
    assert!(said.ends_with("needs a restart: cluster.secret\n") && !said.contains("applied"), "{said}");
}
