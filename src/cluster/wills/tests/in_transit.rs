//! Wills whose message or whose client is between two nodes when the owner fails.

use super::*;
use crate::wills::frame::Handover;
use crate::wills::held::handover;
use crate::wills::in_transit::{QueueProgress, ROUND_TIME_MAX};

impl World {
    /// A cluster of three whose owner has published the Will as entry 5 of its queues. No peer has received that.
    fn with_published_will() -> (Self, WillId) {
        let mut world = Self::armed(3, NO_DELAY, 99);
        let replica = world.site(OWNER).replica.clone().unwrap();
        let id = WillId::new(node(OWNER), &client(), replica.epoch);
        world.act(node(OWNER), |wills, _, _| wills.on_published(&client(), replica));
        world.report_progress(5, &[(2, 4), (3, 4)]);
        world.leave_behind(OWNER, None);
        world.run();
        (world, id)
    }

    /// Tells the owner the last entry of its queues, and what each of these peers has received.
    fn report_progress(&mut self, last: u64, peers: &[(u128, u64)]) {
        let queues =
            peers.iter().map(|&(peer, received)| (node(peer), QueueProgress { last, received })).collect();
        self.act(node(OWNER), |wills, now, out| wills.revoke_received(now, &queues, out));
        self.run();
    }

    fn replicas(&self) -> usize {
        self.sites.values().map(|site| site.wills.held().0).sum()
    }
}

#[test]
fn a_published_will_is_revoked_when_every_peer_has_received_it() {
    let (mut world, _) = World::with_published_will();
    world.report_progress(9, &[(2, 9), (3, 4)]);
    assert_eq!(world.replicas(), 2);
    world.report_progress(9, &[(2, 9), (3, 5)]);
    assert_eq!(world.replicas(), 0, "later messages do not count");
    assert!(world.site(OWNER).wills.in_transit.is_empty());
}

#[test]
fn the_revocation_does_not_wait_for_a_peer_that_is_down_or_stuck() {
    let (mut world, _) = World::with_published_will();
    world.report_progress(5, &[(2, 5)]);
    assert_eq!(world.replicas(), 0);

    let (mut world, _) = World::with_published_will();
    world.pass(ROUND_TIME_MAX);
    world.report_progress(5, &[(2, 5), (3, 4)]);
    assert_eq!(world.replicas(), 0);
}

#[test]
fn a_holder_repeats_a_will_in_transit_under_the_same_id() {
    for renews_links in [false, true] {
        let (mut world, id) = World::with_published_will();
        if renews_links {
            world.heal(OWNER);
            world.pass(SETTLE_PAUSE);
            world.run();
        }
        world.kill(OWNER);
        world.miss(OWNER);
        world.settle();
        assert_eq!(world.ids, [id], "links renewed: {renews_links}");
    }
}

#[test]
fn the_deferred_revocation_spares_the_next_will_of_the_client() {
    let (mut world, _) = World::with_published_will();
    world.connect(OWNER, Some(NO_DELAY));
    world.report_progress(5, &[(2, 5), (3, 5)]);
    assert_eq!(world.replicas(), 2);
}

#[test]
fn a_handed_over_will_outlasts_signs_of_life_and_sweeps_of_its_owner() {
    let start = clock::now();
    let mut claimant = Wills::new(node(4), 1 << 20, 0);
    let mut out = Vec::new();
    let will = Handover {
        owner: node(OWNER),
        client: client(),
        epoch: Stamp { time: 1, node: node(OWNER) },
        holders: vec![node(2), node(3)],
        is_orphan: false,
        bytes: b"will".to_vec(),
    };
    let fresh = Stamp { time: 2, node: node(4) };
    handover::receive(&mut claimant, start, fresh, will, false, &mut out);
    let review_after = |claimant: &mut Wills, seconds| {
        handover::review(claimant, |_, since| since <= start + Duration::from_secs(seconds));
        claimant.held().0
    };
    claimant.on_frame(start, node(OWNER), WillFrame::Sweep { number: 7 }, &mut out);
    assert_eq!(review_after(&mut claimant, 10), 1, "a starved owner may not have got to the claim");
    assert_eq!(review_after(&mut claimant, 30), 0);
}
