//! A ban added at one node applies at all nodes until it ends.

use std::time::Duration;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::{PATIENCE, wait_until};

#[track_caller]
fn bans(node: &Node, arguments: &[&str]) -> String {
    let http = node.http().to_string();
    let output = flockmq(&[&["bans", "--node", &http], arguments].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn may_connect(node: &Node, name: &str) -> bool {
    Client::try_connect(node.mqtt(), &Options::new(Version::V5, name)).is_ok()
}

#[test]
fn a_ban_holds_at_every_node_and_outlives_them() {
    let mut flock = Flock::start(3);
    let mut bad = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "bad"));
    let said = bans(&flock.nodes[0], &["add", "client:bad", "--for", "1h", "--reason", "floods the line"]);
    assert_eq!(said, "client:bad is banned\n");
    assert!(bad.wait_closed(PATIENCE), "it is sent away from the other node");
    for node in &flock.nodes {
        wait_until("every node refuses it", PATIENCE, || may_connect(node, "bad"), |may| !may);
        assert!(may_connect(node, "good"));
        assert!(bans(node, &[]).contains("floods the line"));
    }

    // A restarted node remembers earlier bans and learns those added while it was down.
    flock.nodes[2].kill();
    bans(&flock.nodes[0], &["add", "user:gone"]);
    flock.nodes[2].restart();
    flock.nodes[2].wait_ready();
    assert!(!may_connect(&flock.nodes[2], "bad"));
    wait_until(
        "it hears of the other one",
        PATIENCE,
        || bans(&flock.nodes[2], &[]),
        |it| it.contains("user:gone"),
    );

    bans(&flock.nodes[2], &["remove", "client:bad"]);
    for node in &flock.nodes {
        wait_until("every node lets it in", PATIENCE, || may_connect(node, "bad"), |may| *may);
    }

    let mut near = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V311, "near"));
    // So short a ban may be over before a stalled node hears of it.
    let ban = || {
        bans(&flock.nodes[1], &["add", "address:127.0.0.0/8", "--for", "1s"]);
        near.wait_closed(Duration::from_secs(2))
    };
    wait_until("the ban closes the connection", PATIENCE, ban, |is_closed| *is_closed);
    std::thread::sleep(Duration::from_secs(1));
    wait_until("its time is over", PATIENCE, || may_connect(&flock.nodes[0], "near"), |may| *may);
}
