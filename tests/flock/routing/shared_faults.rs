//! A shared subscription whose members have persistent sessions loses nothing with one node, and repeats no QoS 2
//! message.

use std::time::Duration;

use crate::failover::standbys::{destroy, start};
use crate::failover::unreachable_sessions::admitted;
use crate::fixtures::network::{Network, Traffic};
use crate::raft;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::{PATIENCE, wait_until, wire};

const JOBS: u8 = 12;

fn worker(node: usize) -> Options {
    Options::new(Version::V5, &format!("worker{node}")).persistent()
}

fn join(flock: &Flock, node: usize, qos: u8) -> Client {
    let mut member = admitted(&flock.nodes[node], &worker(node));
    member.subscribe("$share/g/jobs", qos);
    member
}

/// Each node has a worker. The third hangs while jobs are published, `end_hang` follows, and its worker moves.
fn check_each_job_comes_once(mut flock: Flock, end_hang: impl FnOnce(&mut Flock)) {
    let [first, second, third] = [0, 1, 2].map(|node| join(&flock, node, 2));
    flock.wait_route("jobs", &["node1", "node2", "node3"]);
    let mut publisher = admitted(&flock.nodes[0], &Options::new(Version::V5, "publisher"));
    wait_copies(&flock, 0..3, 2);
    flock.nodes[2].pause();
    (0..JOBS).for_each(|job| publisher.publish("jobs", &[job], 2));
    third.die();
    end_hang(&mut flock);
    let mut workers = [first, second, admitted(&flock.nodes[1], &worker(2))];
    let mut jobs = Vec::new();
    let take = || {
        let spooled: f64 =
            flock.nodes[..2].iter().map(|it| it.metric("flockmq_cluster_spool_messages")).sum();
        for worker in &mut workers {
            worker.ping();
            jobs.extend(
                std::iter::from_fn(|| worker.message(Duration::from_millis(5))).map(|it| it.payload[0]),
            );
        }
        (jobs.clone(), spooled)
    };
    wait_until("all jobs have come", PATIENCE, take, |(jobs, spooled)| {
        usize::from(JOBS) <= jobs.len() && *spooled == 0.0
    });
    jobs.sort_unstable();
    assert_eq!(jobs, Vec::from_iter(0..JOBS));
}

#[test]
fn group_gets_each_job_once_if_a_hung_node_restarts() {
    check_each_job_comes_once(start(3, 2, false), |flock| {
        flock.nodes[2].kill();
        flock.nodes[2].restart();
        flock.nodes[2].wait_ready();
    });
}

#[test]
fn group_gets_each_job_once_if_a_hung_node_goes_on_after_its_adoption() {
    check_each_job_comes_once(start(3, 2, false), |flock| {
        let adoptions =
            || flock.nodes[..2].iter().map(|it| it.metric("flockmq_adoptions_total")).sum::<f64>();
        wait_until("the node is adopted", PATIENCE, adoptions, |count| 1.0 <= *count);
        flock.nodes[2].resume();
        flock.wait_converged(3);
    });
}

#[test]
fn group_gets_each_job_once_if_a_hung_node_is_lost_in_raft_mode() {
    // The loss of the leader could end the leases of the other nodes, and with them the workers' connections.
    let mut flock = raft::start(3, |_, _| {});
    let status = raft::status(&flock.nodes[0]);
    if status["nodes"]
        .as_array()
        .expect("a list")
        .iter()
        .any(|it| it["id"] == status["leader"] && it["name"] == "node3")
    {
        flock.nodes.swap(0, 2);
    }
    check_each_job_comes_once(flock, |flock| destroy(flock, 2));
}

#[test]
fn unacknowledged_job_of_an_adopted_member_goes_to_a_connected_one() {
    let mut flock = start(3, 2, false);
    let mut silent = join(&flock, 2, 1);
    flock.wait_route("jobs", &["node3"]);
    admitted(&flock.nodes[2], &Options::new(Version::V5, "publisher")).publish("jobs", b"held", 1);
    assert_eq!(silent.next_packet(PATIENCE).ok().map(|it| it.kind()), Some(wire::PUBLISH));
    let mut steady = join(&flock, 1, 1);
    flock.wait_route("jobs", &["node2", "node3"]);
    wait_copies(&flock, 0..3, 2);
    destroy(&mut flock, 2);
    assert_eq!(steady.message(PATIENCE).expect("the job").payload, b"held");
}

#[test]
fn cut_off_node_returns_a_job_whose_new_member_it_cannot_know() {
    let Some(network) = Network::new(3) else { return };
    let flock = Flock::start_with(3, |node, spec| {
        network.place(node, spec);
        spec.cluster_lines += "dead_after = \"10s\"\n";
    });
    let wait_route = |node: usize, expected: &[&str]| {
        wait_until(
            "the route is known",
            PATIENCE,
            || flock.nodes[node].nodes_of_route("jobs"),
            |it| it == expected,
        );
    };
    let mut old = join(&flock, 2, 2);
    let mut new = admitted(&flock.nodes[1], &worker(1));
    let mut publisher = admitted(&flock.nodes[0], &Options::new(Version::V5, "publisher"));
    flock.wait_route("jobs", &["node3"]);
    wait_copies(&flock, 0..3, 2);

    // The sender's cut is short, so that the third node is not adopted.
    network.cut(Traffic::Tcp, &[2], &[1]);
    flock.wait_state(2, "node2", &["suspect"]);
    network.cut(Traffic::All, &[2], &[0, 1]);
    // The acknowledgements of these packets may wait for the end of the cut.
    publisher.send(&wire::packet(0x34, b"\x00\x04jobs\x00\x07\x00job"));
    let spooled = || flock.nodes[0].metric("flockmq_cluster_spool_messages");
    wait_until("the job is spooled", PATIENCE, spooled, |count| *count == 1.0);
    old.send(&wire::packet(0xa2, b"\x00\x07\x00\x00\x0d$share/g/jobs"));
    wait_route(2, &[]);
    new.send(&wire::packet(0x82, b"\x00\x07\x00\x00\x0d$share/g/jobs\x02"));
    wait_route(0, &["node2", "node3"]);

    network.cut(Traffic::Udp, &[2], &[0, 1]);
    network.heal_cuts_of(Traffic::All);
    wait_route(0, &["node2"]);
    wait_until("the job has left the spool", PATIENCE, spooled, |count| *count == 0.0);
    network.heal();
    let mut packets = std::iter::from_fn(|| new.next_packet(PATIENCE).ok());
    assert!(packets.any(|it| it.kind() == wire::PUBLISH && it.body.ends_with(b"job")));
}
