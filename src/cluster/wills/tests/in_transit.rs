//! Wills whose message or whose client is between two nodes when the owner fails.

use super::*;
use crate::wills::frame::Handover;
use crate::wills::held::handover::{self, Reach};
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
    handover::receive(&mut claimant, start, fresh, node(2), will, false, &mut out);
    let review_after = |claimant: &mut Wills, seconds| {
        handover::review(claimant, |_, since| since <= start + Duration::from_secs(seconds));
        claimant.held().0
    };
    claimant.on_frame(start, node(OWNER), WillFrame::Sweep { number: 7 }, &mut out);
    assert_eq!(review_after(&mut claimant, 10), 1, "a starved owner may not have got to the claim");
    assert_eq!(review_after(&mut claimant, 30), 0);
}

/// The owner publishes the Will into a cut, and declares both peers down. They hear from it again before they publish.
#[test]
fn a_holder_publishes_the_will_that_it_has_missed_in_a_short_cut() {
    for client_returns in [false, true] {
        let (mut world, id) = World::with_published_will();
        world.cut_off(OWNER);
        if client_returns {
            world.connect(OWNER, Some(NO_DELAY));
        }
        for peer in [2, 3] {
            world.act(node(OWNER), |wills, now, _| wills.on_cut_off_from(now, node(peer)));
        }
        world.report_progress(5, &[]);
        world.heal(OWNER);
        world.act(node(OWNER), |wills, now, out| wills.ask_for_missed(now, node(2), 3, out));
        world.run();
        world.act(node(OWNER), |wills, now, out| wills.ask_for_missed(now, node(3), 3, out));
        world.settle();
        assert_eq!(world.ids, [id], "the client returns: {client_returns}");
    }
}

#[test]
fn missed_wills_are_forgotten_some_time_after_the_last_peer_is_back() {
    let (mut world, _) = World::with_published_will();
    let start = world.now;
    let owner = &mut world.site(OWNER).wills;
    owner.on_cut_off_from(start, node(2));
    let hour = Duration::from_secs(3_600);
    owner.missed.expire(start + hour);
    assert_eq!(owner.missed.on_open(start + hour, node(2)).len(), 1);
    assert_eq!(owner.missed.on_open(start + hour, node(3)), [], "it was never down");
    owner.missed.expire(start + 2 * hour);
    assert_eq!(owner.missed.on_open(start + 2 * hour, node(2)), []);
}

/// The claimant's own replica proves nothing while the link is broken, because a revocation would not have arrived.
#[test]
fn the_will_of_an_owner_without_a_link_is_published_if_another_holder_has_handed_it_over() {
    for (from, expected) in [(4, false), (2, true)] {
        let now = clock::now();
        let mut claimant = Wills::new(node(4), 1 << 20, 0);
        let mut out = Vec::new();
        let will = Handover {
            owner: node(OWNER),
            client: client(),
            epoch: Stamp { time: 1, node: node(OWNER) },
            holders: vec![node(2), node(4)],
            is_orphan: false,
            bytes: b"will".to_vec(),
        };
        let fresh = Stamp { time: 2, node: node(4) };
        handover::receive(&mut claimant, now, fresh, node(from), will, false, &mut out);
        handover::before_connect(&mut claimant, now, &client(), None, |_| Reach::Unlinked, &mut out);
        let is_published = out.iter().any(|action| matches!(action, Action::Publish { .. }));
        assert_eq!(is_published, expected, "handed over by node {from}");
    }
}

#[test]
fn a_will_in_transit_stays_in_the_replica_of_the_next_connection_until_the_peers_have_it() {
    for is_received in [false, true] {
        let (mut world, first_id) = World::with_published_will();
        world.site(OWNER).wills.sends_earlier = true;
        world.connect(OWNER, Some(NO_DELAY));
        world.run();
        let second_id =
            WillId::new(node(OWNER), &client(), world.site(OWNER).replica.as_ref().unwrap().epoch);
        if is_received {
            world.report_progress(5, &[(2, 5), (3, 5)]);
            assert!(world.site(OWNER).wills.in_transit.is_empty());
        }
        world.kill(OWNER);
        world.miss(OWNER);
        world.settle();
        assert_eq!(world.ids, if is_received { vec![second_id] } else { vec![first_id, second_id] });
    }
}

#[test]
fn a_will_in_transit_outlasts_the_disconnect_of_the_next_connection() {
    for is_received in [false, true] {
        let (mut world, first_id) = World::with_published_will();
        world.site(OWNER).wills.sends_earlier = true;
        world.connect(OWNER, Some(NO_DELAY));
        world.run();
        world.leave_behind(OWNER, None);
        world.run();
        if is_received {
            world.report_progress(5, &[(2, 5), (3, 5)]);
            assert!(world.site(OWNER).wills.in_transit.is_empty());
            assert_eq!(world.replicas(), 0);
        }
        world.kill(OWNER);
        world.miss(OWNER);
        world.settle();
        assert_eq!(world.ids, if is_received { vec![] } else { vec![first_id] });
    }
}

/// A cluster in which the client has disconnected, and node 3 has missed the revocation of its Will.
fn with_missed_revocation() -> World {
    let mut world = World::armed(3, NO_DELAY, 99);
    let mut actions = Vec::new();
    world.site(OWNER).wills.replicate(&client(), None, &mut actions);
    for action in actions {
        if let Action::Send { to, frame } = action
            && to == node(2)
        {
            world.act(to, |wills, now, out| wills.on_frame(now, node(OWNER), frame, out));
        }
    }
    assert_eq!(world.replicas(), 1);
    world
}

#[test]
fn a_holder_that_has_missed_the_revocation_is_vetoed() {
    let mut world = with_missed_revocation();
    world.kill(OWNER);
    world.miss(OWNER);
    world.settle();
    assert_eq!(world.published, []);
    assert_eq!(world.replicas(), 0);
}

#[test]
fn a_claimant_that_has_missed_the_revocation_learns_of_it_from_the_other_holder() {
    for (from, expected) in [(2, vec![]), (4, vec![3])] {
        let mut world = with_missed_revocation();
        let retractions = handover::retractions_for(&world.site(2).wills, &client(), node(3));
        let fresh = Stamp { time: 99, node: node(3) };
        world.act(node(3), |wills, now, out| {
            for retraction in retractions {
                handover::receive(wills, now, fresh, node(from), retraction, false, out);
            }
            handover::before_connect(wills, now, &client(), None, |_| Reach::Lost, out);
        });
        assert_eq!(world.published, expected, "passed on by node {from}");
    }
}
