//! A flock with `[cluster.tls]` and no secret. Its certificates are made by the commands of docs/encryption.md.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use tempfile::TempDir;

use crate::membership::secret_rotation::{Load, PATIENT, REJECTED, reload, wait_cut_off};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version, is_timeout};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::ports::free_port;
use crate::support::relay::Relay;
use crate::support::{PATIENCE, wait_until};

/// Authorities and nodes' files, each in a directory of its name.
pub(crate) struct Files(TempDir);

impl Files {
    pub(crate) fn with_authorities(names: &[&str]) -> Self {
        let files = Self(tempfile::tempdir().expect("a directory"));
        for name in names {
            run(&files.of(name), &commands().0);
        }
        files
    }

    pub(crate) fn of(&self, name: &str) -> PathBuf {
        let directory = self.0.path().join(name);
        fs::create_dir_all(&directory).expect("a directory");
        directory
    }

    /// Gives a node a new certificate and key.
    pub(crate) fn issue(&self, node: &str, authority: &str) {
        run(&self.of(authority), &commands().1);
        for file in ["node.crt", "node.key"] {
            fs::rename(self.of(authority).join(file), self.of(node).join(file)).expect("it can be moved");
        }
    }

    pub(crate) fn trust(&self, node: &str, authorities: &[&str]) {
        let read = |name: &&str| fs::read_to_string(self.of(name).join("ca.crt")).expect("it was made");
        let all: String = authorities.iter().map(read).collect();
        fs::write(self.of(node).join("ca.crt"), all).expect("it can be written");
    }

    /// Makes a node's files and its configuration. The first of `authorities` issues its certificate.
    pub(crate) fn equip(&self, spec: &mut Spec, authorities: &[&str]) {
        self.issue(&spec.name, authorities[0]);
        self.trust(&spec.name, authorities);
        let [cert, key, ca] = ["node.crt", "node.key", "ca.crt"].map(|file| self.of(&spec.name).join(file));
        spec.secret = None;
        spec.cluster_lines = format!("{PATIENT}[cluster.tls]\ncert = {cert:?}\nkey = {key:?}\nca = {ca:?}\n");
    }
}

/// The authorities of a node, as for [`Files::equip`]; `None` gives it a secret.
type Authorities = Option<&'static [&'static str]>;

/// The manual's commands for an authority, and those for a node.
fn commands() -> (String, String) {
    let page = include_str!("../../../docs/encryption.md");
    let (_, section) = page.split_once("\n## Mutual TLS between nodes\n").expect("the section");
    let block = section.split("\n\n").find(|block| block.starts_with("    openssl")).expect("its commands");
    let block = block.replace("\\\n", "");
    let (authority, node) = block.split_once('\n').expect("several commands");
    (authority.to_owned(), node.to_owned())
}

fn run(directory: &Path, script: &str) {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().expect("a shell");
    assert!(output.status.success(), "{script}: {output:?}");
}

#[track_caller]
fn wait_logged(node: &Node, text: &str, times: usize) {
    let what = format!("{} logs {text:?}", node.spec.name);
    wait_until(&what, PATIENCE, || node.log(), |log| times <= log.matches(text).count());
}

#[test]
fn the_authority_rotates_without_losing_a_link_and_a_node_of_the_old_one_is_cut_off() {
    let files = Files::with_authorities(&["old", "new"]);
    let flock = Flock::start_with(4, |_, spec| files.equip(spec, &["old"]));
    let nodes = &flock.nodes[..3];
    Load::during(nodes, |load| {
        // The first round is left to the watcher of the files.
        nodes.iter().for_each(|node| files.trust(&node.spec.name, &["old", "new"]));
        nodes.iter().for_each(|node| wait_logged(node, "TLS files reloaded", 1));

        // The third round cannot come before the second.
        files.trust("node1", &["new"]);
        let early = flockmq(&["reload", "--node", &nodes[0].http().to_string()]);
        let said = String::from_utf8_lossy(&early.stderr);
        assert!(
            !early.status.success() && said.contains("not issued by a CA in cluster.tls.ca"),
            "{early:?}"
        );
        files.trust("node1", &["old", "new"]);

        for node in nodes {
            files.issue(&node.spec.name, "new");
            reload(node);
            load.let_flow();
        }
        for node in nodes {
            assert_eq!(node.metric_of(REJECTED, "mesh_retired"), 0.0);
            files.trust(&node.spec.name, &["new"]);
            reload(node);
            load.let_flow();
        }
        wait_cut_off(nodes, "node4");
    });
    assert!(nodes.iter().all(|node| node.metric_of(REJECTED, "mesh_retired") == 4.0));

    files.issue("node4", "new");
    files.trust("node4", &["new"]);
    reload(&flock.nodes[3]);
    flock.wait_converged(4);
}

#[test]
fn nodes_with_a_foreign_certificate_or_a_secret_are_refused_with_a_reason() {
    let files = Files::with_authorities(&["ours", "foreign"]);
    let began = Instant::now();
    // Each case has a node of its own on either side, because one warning holds back the next.
    let cases: [(Authorities, Authorities, &str, &str); 4] = [
        (Some(&["ours"]), Some(&["foreign", "ours"]), "mesh_tls", "is not issued by a CA in cluster.tls.ca"),
        (Some(&["ours"]), Some(&["foreign"]), "mesh_tls", "refuses this node's certificate"),
        (Some(&["ours"]), None, "gossip_no_tls", "this node has [cluster.tls], and accepts no secret"),
        (None, Some(&["ours"]), "mesh_tls", "this node has no [cluster.tls]"),
    ];
    let mut flock = Flock::empty();
    for (n, (of_member, of_stranger, ..)) in cases.into_iter().enumerate() {
        let mut seeds = Vec::new();
        for (name, authorities) in [("member", of_member), ("stranger", of_stranger)] {
            let mut spec = Spec { seeds: seeds.clone(), in_memory: true, ..Spec::new(&format!("{name}{n}")) };
            if let Some(authorities) = authorities {
                files.equip(&mut spec, authorities);
            }
            seeds.push(spec.mesh_address());
            flock.spawn(spec);
        }
    }
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    for (pair, (_, of_stranger, reason, text)) in flock.nodes.chunks(2).zip(cases) {
        let (member, stranger) = (&pair[0], &pair[1]);
        wait_until(text, PATIENCE, || member.metric_of(REJECTED, reason), |count| 3.0 <= *count);
        let lines = member.log().matches(text).count() as u64;
        assert!((1..=1 + began.elapsed().as_secs() / 10).contains(&lines), "{}", member.log());
        if of_stranger.is_some() {
            wait_logged(stranger, "no gossip connection", 1);
        }
        assert!(pair.iter().all(|node| node.status().nodes.len() == 1));
    }
}

#[test]
fn nothing_travels_in_clear_text_and_a_restarted_node_gets_past_silent_strangers() {
    let files = Files::with_authorities(&["ours"]);
    let mut relays = Vec::new();
    let mut flock = Flock::start_with(2, |_, spec| {
        files.equip(spec, &["ours"]);
        let relay = Relay::start(free_port(), SocketAddr::from((Ipv4Addr::LOCALHOST, spec.mesh_port)));
        spec.advertise = Some(relay.address.to_string());
        relays.push(relay);
    });
    // More than the port admits: half say nothing, and half stop within the first TLS record.
    let connect = |n: usize| {
        let mut stream = TcpStream::connect(flock.nodes[0].mesh()).expect("the port accepts");
        _ = stream.write_all(&[22, 3, 1, 2, 0, 1][..n % 2 * 6]);
        stream
    };
    let silent: Vec<TcpStream> = (0..300).map(connect).collect();
    flock.nodes[1].kill();
    flock.nodes[1].restart();
    flock.nodes[1].wait_ready();
    flock.wait_converged(2);

    let mut subscriber = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "subscriber"));
    subscriber.subscribe("private/filter", 1);
    let mut publisher = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "publisher"));
    // Longer than TLS and TCP buffer, so that its end must be flushed.
    let payload = b"private payload ".repeat(100_000);
    publisher.publish("private/filter", &payload, 1);
    assert!(subscriber.expect_message().payload == payload);

    for mut stream in silent {
        stream.set_read_timeout(Some(PATIENCE)).expect("the time is not zero");
        let ended = stream.read_to_end(&mut Vec::new());
        assert!(!ended.is_err_and(|error| is_timeout(&error)), "a silent stranger stays");
    }
    let evicted = || ["mesh_busy", "mesh_timeout"].map(|it| flock.nodes[0].metric_of(REJECTED, it));
    wait_until("each stranger is counted", PATIENCE, evicted, |[busy, slow]| 300.0 <= busy + slow);
    for relay in &relays {
        assert!(relay.datagrams().is_empty(), "gossip went over UDP");
        let streams: Vec<Vec<u8>> = relay.streams().into_iter().filter(|it| !it.is_empty()).collect();
        assert!(3 <= streams.len() && streams.iter().all(|stream| stream.starts_with(&[22, 3])));
        for clear in [&b"private"[..], b"FLKM\x01\x01"] {
            assert!(streams.iter().all(|stream| !stream.windows(clear.len()).any(|it| it == clear)));
        }
    }
}
