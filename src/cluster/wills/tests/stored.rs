//! Wills that a standby has read from its disk.

use super::*;
use crate::wills::frame::HOLDERS_MAX;
use crate::wills::held::{handover, stored};

const STANDBY: u128 = 2;
const OTHER: u128 = 3;

fn epoch() -> Stamp {
    Stamp { time: 5, node: node(OWNER) }
}

fn key() -> (ClientId, NodeId) {
    (client(), node(OWNER))
}

/// A cluster of three whose owner is gone, and in which no node holds its Will.
fn without_owner() -> World {
    let mut world = World::new(3);
    world.kill(OWNER);
    world
}

fn fail_over(world: &mut World, standby: u128, epoch: Stamp) {
    let replica = WillReplica { epoch, wait: NO_DELAY, is_away: false, bytes: b"gone".to_vec() };
    let ended_by = Stamp { time: epoch.time + 1, node: node(standby) };
    world.act(node(standby), |wills, now, out| stored::hold(wills, now, key(), replica, ended_by, out));
    world.settle();
}

#[test]
fn the_standby_publishes_a_stored_will_once() {
    let mut world = without_owner();
    fail_over(&mut world, STANDBY, epoch());
    assert_eq!(world.published, [STANDBY]);
    fail_over(&mut world, STANDBY, epoch());
    assert_eq!(world.published, [STANDBY]);
}

#[test]
fn a_node_to_which_the_client_has_connected_since_vetoes_a_stored_will() {
    let mut world = without_owner();
    world.act(node(OTHER), |wills, _, out| stored::on_reconnected(wills, &key(), epoch(), out));
    fail_over(&mut world, STANDBY, epoch());
    assert_eq!(world.published, []);
    assert_eq!(world.site(STANDBY).wills.held(), (0, 0));
}

#[test]
fn a_stored_will_that_a_holder_has_published_is_not_repeated() {
    let mut world = World::armed(4, NO_DELAY, 99);
    let epoch = world.site(OWNER).replica.as_ref().unwrap().epoch;
    world.kill(OWNER);
    world.miss(OWNER);
    world.settle();
    assert_eq!(world.published.len(), 1);

    let standby = (2..=4).find(|id| !World::holders(4).contains(id)).unwrap();
    fail_over(&mut world, standby, epoch);
    assert_eq!(world.published.len(), 1);
}

#[test]
fn the_handover_of_a_stored_will_fits_into_a_frame_in_a_large_cluster() {
    let now = without_owner().now;
    let mut wills = Wills::new(node(STANDBY), usize::MAX, 1);
    for peer in OTHER..OTHER + 20 {
        wills.on_open(now, node(peer), &mut Vec::new());
    }
    let replica = WillReplica { epoch: epoch(), wait: NO_DELAY, is_away: false, bytes: b"gone".to_vec() };
    let claim = Stamp { time: 9, node: node(OTHER) };
    stored::hold(&mut wills, now, key(), replica, claim, &mut Vec::new());
    let handovers = handover::give(&mut wills, now, &client(), claim, node(OTHER), None);
    assert_eq!(handovers.len(), 1);
    assert_eq!(handovers[0].holders.len(), HOLDERS_MAX);
}
