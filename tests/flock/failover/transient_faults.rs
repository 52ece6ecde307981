//! Clients come back by themselves after a fault of a source, of the quorum or of a disk.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use crate::monitoring::alarms::wait_alarm;
use crate::raft;
use crate::support::flock::Flock;
use crate::support::heap_meter::HeapMeter;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, wait_for, wait_until};

const HELD: &str = "flockmq_connects_held_total";
const LONG_HOLD: &str = "connect_timeout = \"60s\"\n[listener.mqtt]\nmax_connect_hold = \"60s\"\n";

fn device(version: Version) -> Options {
    Options::new(version, "device").user("fin", "feather")
}

/// Sends a CONNECT, and returns the bytes that come before the node closes the connection.
fn answer_to(node: &Node, options: &Options) -> Vec<u8> {
    let (mut stream, mut answer) = (TcpStream::connect(node.mqtt()).unwrap(), Vec::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(&options.connect_packet()).unwrap();
    stream.read_to_end(&mut answer).unwrap();
    answer
}

fn with_source(service: &Service, listener_lines: &str) -> Flock {
    Flock::start_with(1, |_, spec| {
        spec.listener_lines += listener_lines;
        spec.auth_lines += &service.source("url = 'URL/login'");
    })
}

/// Connects while `node` has a fault, which `end` ends once the CONNECT is held.
fn connect_through(node: &Node, options: Options, end: impl FnOnce()) {
    let at = node.mqtt();
    let connecting = std::thread::spawn(move || Client::refusal(at, &options));
    wait_until("the CONNECT is held", PATIENCE, || node.metric(HELD), |held| *held == 1.0);
    end();
    assert_eq!(connecting.join().unwrap(), None);
}

#[test]
fn connect_is_held_through_an_outage_of_its_source() {
    let service = Service::start(|_| Reply::status(503));
    let flock = with_source(&service, LONG_HOLD);
    connect_through(&flock.nodes[0], device(Version::V5), || service.answer(|_| Reply::allow_if(true)));
}

#[test]
fn connect_is_held_until_the_quorum_is_back() {
    let flock = raft::start(3, |_, spec| spec.listener_lines += LONG_HOLD);
    flock.nodes[1..].iter().for_each(Node::pause);
    raft::wait_unready(&flock.nodes[0], "");
    connect_through(&flock.nodes[0], Options::new(Version::V5, "device"), || {
        flock.nodes[1..].iter().for_each(Node::resume)
    });
}

#[test]
fn close_replaces_the_connack_for_transient_causes_only() {
    let service = Service::start(|_| Reply::status(503));
    for (choice, is_answered) in [("refuse", true), ("close", false)] {
        service.answer(|_| Reply::status(503));
        let lines =
            format!("[listener.mqtt]\nmax_connect_hold = \"300ms\"\nwhen_unavailable = \"{choice}\"\n");
        let flock = with_source(&service, &lines);
        for (version, unavailable) in [(Version::V5, 0x88), (Version::V311, 3)] {
            assert_eq!(
                answer_to(&flock.nodes[0], &device(version)).get(3),
                is_answered.then_some(&unavailable)
            );
        }
        service.answer(|_| Reply::allow_if(false));
        let refusal = || answer_to(&flock.nodes[0], &device(Version::V5)).get(3).copied();
        wait_until("a wrong password is told", PATIENCE, refusal, |code| *code == Some(0x86));
    }
}

#[test]
fn draining_node_holds_no_connect_and_closes_without_a_connack() {
    let service = Service::start(|_| Reply::status(503));
    let flock = Flock::start_with(2, |_, spec| {
        spec.listener_lines += &format!("{LONG_HOLD}when_unavailable = \"close\"\n");
        spec.cluster_lines += "drain_rate = 1\n";
        spec.auth_lines += &service.source("url = 'URL/login'");
    });
    let node = &flock.nodes[0];
    service.answer(|request| {
        if request.field("username") == "fin" { Reply::status(503) } else { Reply::allow_if(true) }
    });
    let stay =
        |n| Client::connect(node.mqtt(), &Options::new(Version::V5, &format!("c{n}")).user("other", "x"));
    let _slow_to_drain: Vec<Client> = (0..100).map(stay).collect();
    std::thread::scope(|scope| {
        let held = scope.spawn(|| answer_to(node, &device(Version::V5)));
        wait_until("the CONNECT is held", PATIENCE, || node.metric(HELD), |held| *held == 1.0);
        assert!(crate::support::http::post(node.http(), "/api/v1/cluster/drain", "{}").unwrap().status < 300);
        assert_eq!(held.join().unwrap(), b"");
    });
}

/// Three nodes. The disk of the first hangs while the file `flag` exists.
fn with_hanging_disk(meter: &HeapMeter, flag: &Path) -> Flock {
    Flock::start_with(3, |node, spec| {
        if node == 0 {
            meter.attach(spec);
            spec.environment.push(("HANGING_DISK_FILE".to_owned(), flag.display().to_string()));
        }
    })
}

/// A QoS 2 message waits for its node's disk before it is forwarded, and its client's session waits for the message.
#[test]
fn publisher_leaves_a_node_whose_disk_hangs_and_its_message_arrives_once() {
    let (meter, directory) = (HeapMeter::with_hanging_disk(), tempfile::tempdir().unwrap());
    let flag = directory.path().join("hangs");
    let mut flock = with_hanging_disk(&meter, &flag);
    let mut office =
        Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "office").persistent());
    office.subscribe("till/#", 2);
    let options = Options::new(Version::V311, "till").persistent().will("till/status", b"offline", 1);
    let mut till = Client::connect(flock.nodes[0].mqtt(), &options);
    let sale = |first_byte: u8| [&[first_byte, 14, 0, 9][..], b"till/sale", &[0, 7, b'1']].concat();

    std::fs::write(&flag, "").unwrap();
    till.send(&sale(0x34));
    raft::wait_unready(&flock.nodes[0], "the disk does not respond");
    assert_eq!(office.expect_message().topic, "till/sale");
    assert_eq!(office.expect_message().topic, "till/status");

    let mut till = Client::connect(flock.nodes[2].mqtt(), &options);
    assert!(till.session_present);
    till.send(&sale(0x3c));
    till.next_packet(PATIENCE).expect("a PUBREC");
    till.publish("till/end", b"", 1);
    assert_eq!(office.messages_before("till/end").len(), 0);
    std::fs::remove_file(&flag).unwrap();
    flock.nodes[0].wait_ready();
    till.publish("till/end", b"", 1);
    assert_eq!(office.messages_before("till/end").len(), 0);
}

#[test]
fn node_whose_disk_hangs_is_unready_and_sheds_its_persistent_clients() {
    let (meter, directory) = (HeapMeter::with_hanging_disk(), tempfile::tempdir().unwrap());
    let flag = directory.path().join("hangs");
    let flock = with_hanging_disk(&meter, &flag);
    let options = Options::new(Version::V5, "meter").persistent();
    let mut persistent = Client::connect(flock.nodes[0].mqtt(), &options);
    persistent.subscribe("commands", 1);
    let mut clean = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "display"));
    let mut office = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "office"));

    std::fs::write(&flag, "").unwrap();
    office.publish("commands", b"first", 1);
    raft::wait_unready(&flock.nodes[0], "the disk does not respond");
    assert!(persistent.wait_closed(PATIENCE));
    assert_eq!(Client::refusal(flock.nodes[0].mqtt(), &options), Some(0x88));
    clean.ping();

    office.publish("commands", b"second", 1);
    let mut moved =
        wait_for("the session moves", PATIENCE, || Client::try_connect(flock.nodes[2].mqtt(), &options).ok());
    assert!(moved.session_present);
    let got: Vec<_> =
        std::iter::from_fn(|| moved.message(Duration::from_secs(3))).map(|it| it.payload).collect();
    assert_eq!(got.last().map(Vec::as_slice), Some(&b"second"[..]), "{got:?}");
    std::fs::remove_file(&flag).unwrap();
}

#[test]
fn raft_voters_are_spread_over_the_zones() {
    let zone = |spec: &mut crate::support::node::Spec, zone: &str| {
        spec.environment.push(("FLOCKMQ__NODE__ZONE".to_owned(), zone.to_owned()));
    };
    let mut flock = raft::start(3, |node, spec| zone(spec, ["a", "a", "b"][node]));
    wait_alarm(&flock.nodes[0], "voters_share_zone", "warning", "zone `a`");

    let mut fourth = crate::support::node::Spec::new("node4");
    raft::in_raft_mode(&mut fourth);
    zone(&mut fourth, "c");
    fourth.seeds = vec![flock.nodes[0].mesh().to_string()];
    flock.spawn(fourth);
    let learners = || raft::with_role(&raft::status(&flock.nodes[2]), "learner");
    wait_until("a node of zone a gives up its vote", PATIENCE, learners, |it| {
        it == &["node1"] || it == &["node2"]
    });
    raft::wait_group(&flock, 0..4, 3);
    flock.nodes[..2].iter_mut().for_each(Node::kill);
    wait_for("a client is accepted", PATIENCE, || {
        Client::try_connect(flock.nodes[3].mqtt(), &Options::new(Version::V5, "device")).ok()
    });
}

#[test]
fn clean_group_below_qos_2_loses_no_message_with_a_node() {
    let mut flock = Flock::start(2);
    let mut workers = [0, 1].map(|at| {
        Client::connect(flock.nodes[at].mqtt(), &Options::new(Version::V5, &format!("worker{at}")))
    });
    let mut office = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "office"));
    // The node hangs right after its SUBACK, before it has sampled the load of its members.
    workers.iter_mut().rev().for_each(|worker| worker.subscribe("$share/workers/jobs", 1));
    flock.nodes[0].pause();
    (0..4).for_each(|job| office.publish("jobs", &[job], 2));
    flock.nodes[0].kill();
    let mut jobs: Vec<u8> = (0..4).map(|_| workers[1].message(PATIENCE).expect("a job").payload[0]).collect();
    jobs.sort_unstable();
    assert_eq!(jobs, [0, 1, 2, 3]);
}
