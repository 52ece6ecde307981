//! `node.zone`: the copies of a session are not lost together.

use serde_json::Value;

use crate::failover::standbys::{destroy, with_copies};
use crate::monitoring::alarms::wait_alarm;
use crate::raft::{sleeper, wake};
use crate::support::flock::Flock;
use crate::support::{PATIENCE, http, wait_until};

/// By the ring alone, only one of the three nodes in the first zone would have its standby in the second.
#[test]
fn sessions_outlive_the_loss_of_a_whole_zone() {
    let mut flock = start(&["a", "a", "a", "b"]);
    let elsewhere = flock.nodes[3].status().nodes[0].id.clone();
    for node in &flock.nodes[..3] {
        let standbys = || {
            let status: Value =
                serde_json::from_str(&http::get(node.http(), "/api/v1/cluster").unwrap().body).unwrap();
            status["copies"]["standbys"].clone()
        };
        wait_until("the only standby is in the other zone", PATIENCE, standbys, |it| {
            it[0]["id"] == elsewhere.as_str() && it[0]["state"] == "full" && it[1].is_null()
        });
        assert!(!node.status().nodes[0].alarm.contains("zone"));
    }
    let sleeper = sleeper(&flock.nodes[0]);
    (0..3).for_each(|node| destroy(&mut flock, node));
    wake(&flock.nodes[3], &sleeper);
}

#[test]
fn status_warns_of_copies_in_one_zone() {
    let machine = "m".repeat(253);
    let flock = start(&[&machine, &machine]);
    let alarm = || flock.nodes[0].status().nodes[0].alarm.clone();
    wait_until("an alarm", PATIENCE, alarm, |it| it.contains("share a zone"));
    wait_alarm(&flock.nodes[0], "copies_share_zone", "warning", "node2");
}

fn start(zones: &[&str]) -> Flock {
    Flock::start_with(zones.len(), |node, spec| {
        with_copies(spec, 2);
        spec.environment.push(("FLOCKMQ__NODE__ZONE".to_owned(), zones[node].to_owned()));
    })
}
