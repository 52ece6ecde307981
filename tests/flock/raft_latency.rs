//! Raft mode with its default times, between nodes that are far apart or have slow disks.

use std::process::Command;
use std::time::Duration;

use crate::raft::{start, status, wait_group};
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;
use crate::support::relay::Relay;
use crate::support::{PATIENCE, wait_for};

const ROUND_TRIP: Duration = Duration::from_millis(300);
/// Makes each sync of a log take 200 ms, which is more than a heartbeat.
const SLOW_DISK: &str =
    "strace -D -f --seccomp-bpf -qqq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_enter=200000";

#[test]
fn raft_group_serves_and_replaces_its_leader_over_slow_links() {
    let mut relays = Vec::new();
    let mut flock = start(3, |_, spec| {
        let relay = Relay::start_distant(free_port(), spec.mesh_address().parse().unwrap(), ROUND_TRIP);
        spec.advertise = Some(relay.address.to_string());
        relays.push(relay);
    });
    let leader = wait_for("a leader", PATIENCE, || {
        let status = status(&flock.nodes[0]);
        (0..3).find(|node: &usize| status["nodes"][*node]["id"] == status["leader"])
    });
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
