//! Raft mode between nodes that are far apart or have slow disks.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::raft::{start, status, succeed, wait_group};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;
use crate::support::relay::Relay;
use crate::support::{PATIENCE, wait_for};

const ROUND_TRIP: Duration = Duration::from_millis(300);
/// Makes each sync of a log take 200 ms, which is more than a heartbeat.
pub(crate) const SLOW_DISK: &str =
    "strace -D -f --seccomp-bpf -qqq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_enter=200000";

#[test]
fn raft_group_serves_and_replaces_its_leader_over_slow_links() {
    let mut relays = Vec::new();
    let mut flock = start(3, |_, spec| {
        let relay = Relay::start_distant(free_port(), spec.mesh_address().parse().unwrap(), ROUND_TRIP);
        spec.advertise = Some(relay.address.to_string());
        relays.push(relay);
    });
    let leader = wait_leader(&flock);
    flock.nodes[leader].kill();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    wait_group(&flock, others, 2);
    check_takeover(&flock, others);
}

#[test]
fn raft_group_serves_on_slow_disks() {
    Command::new("strace").arg("-V").output().expect("scripts/setup-tests installs strace");
    check_takeover(&start(3, |_, spec| spec.wrapper = SLOW_DISK), [0, 1]);
}

/// A successor that lacks the leader's last entry, or its vote, loses the election and needs another term.
#[test]
fn busy_raft_leader_that_stops_hands_over_in_one_election() {
    Command::new("strace").arg("-V").output().expect("scripts/setup-tests installs strace");
    let mut flock = start(3, |_, spec| {
        spec.wrapper = SLOW_DISK;
        spec.cluster_lines.push_str("dead_after = \"12s\"\nraft.election_tick = 40\n");
    });
    let (leader, term) = (wait_leader(&flock), status(&flock.nodes[0])["term"].as_u64().unwrap());
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let (connects, is_over) = (&AtomicUsize::new(0), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        for node in others {
            let (mqtt, options) =
                (flock.nodes[node].mqtt(), Options::new(Version::V5, &format!("busy{node}")));
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) && connects.fetch_add(1, Ordering::Relaxed) < 100 {
                    _ = Client::try_connect(mqtt, &options);
                }
            });
        }
        // These take longer than an election timeout, during which a new leader votes for no other node.
        wait_for("many writes", 2 * PATIENCE, || (16 < connects.load(Ordering::Relaxed)).then_some(()));
        flock.nodes[leader].terminate();
        assert!(flock.nodes[leader].wait_exit().success());
        is_over.store(true, Ordering::Relaxed);
    });
    wait_group(&flock, others, 2);
    assert_eq!(status(&flock.nodes[others[0]])["term"], term + 1);
}

/// Of five voters, the successor needs one that still waits for the old leader's heartbeat.
#[test]
fn raft_leadership_is_transferred_among_five_voters_in_one_election() {
    let flock = start(5, |_, spec| {
        spec.cluster_lines.push_str("dead_after = \"12s\"\nraft.election_tick = 30\n");
    });
    for _ in 0..2 {
        let successor = &flock.nodes[(wait_leader(&flock) + 1) % 5];
        let term = status(&flock.nodes[0])["term"].as_u64().unwrap();
        succeed(&flock.nodes[0], &["transfer", &successor.spec.name]);
        assert_eq!(status(&flock.nodes[0])["term"], term + 1);
    }
}

fn wait_leader(flock: &Flock) -> usize {
    wait_for("a leader", PATIENCE, || {
        let status = status(&flock.nodes[0]);
        (0..flock.nodes.len()).find(|node: &usize| status["nodes"][*node]["id"] == status["leader"])
    })
}

fn check_takeover(flock: &Flock, [from, to]: [usize; 2]) {
    let options = Options::new(Version::V5, "traveller").persistent();
    let connect = |node: usize| {
        wait_for("the client is accepted", PATIENCE, || {
            Client::try_connect(flock.nodes[node].mqtt(), &options).ok()
        })
    };
    let mut first = connect(from);
    assert!(connect(to).session_present);
    assert!(first.wait_closed(PATIENCE));
}
