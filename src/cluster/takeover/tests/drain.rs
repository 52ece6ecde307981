//! A node that is drained offers its session, and a client comes, a node dies or a link breaks at every step.

use super::world::Parcel;
use super::*;

/// More steps than any of these moves has.
const STEPS: usize = 24;

/// Of three nodes the first is drained and offers its session to the second.
fn draining(steps: usize) -> World {
    let mut world = World::new(3);
    world.hold(1);
    world.act(node(1), |takeover, _, _| takeover.on_draining());
    world.offer(1, 2);
    for _ in 0..steps {
        world.step();
    }
    world
}

impl World {
    fn offer(&mut self, from: u128, to: u128) {
        if let Some(epoch) = self.site(from).held.as_ref().and_then(|held| held.epoch) {
            let offer = SessionFrame::Offer(vec![(client(), epoch)]);
            self.post(node(from), node(to), Parcel::Frame(offer));
        }
    }
}

#[test]
fn an_offered_session_is_where_it_was_offered_with_all_that_came_meanwhile() {
    for steps in 0..STEPS {
        let mut world = draining(steps);
        world.publish("three");
        world.settle();
        assert_eq!(world.holders(), [(2, vec!["one", "two", "three"])], "after {steps} steps");
        assert!(world.site(2).failures.is_empty());
    }
}

/// At the node that fetches it, and at one that was told nothing.
#[test]
fn a_client_that_comes_meanwhile_finds_its_session_wherever_it_comes() {
    for (at, steps) in (2..=3).flat_map(|at| (0..STEPS).map(move |steps| (at, steps))) {
        let mut world = draining(steps);
        world.connect(at, false);
        world.publish("three");
        world.settle();
        let expected = [(at, vec!["one", "two", "three"])];
        assert_eq!(world.holders(), expected, "at {at} after {steps} steps");
        assert_eq!(world.site(at).told, [Claimed::Settled], "at {at} after {steps} steps");
        assert!(world.site(at).held.as_ref().unwrap().is_connected, "at {at} after {steps} steps");
    }
}

#[test]
fn a_clean_start_that_comes_meanwhile_leaves_nothing_behind() {
    for (at, steps) in (2..=3).flat_map(|at| (0..STEPS).map(move |steps| (at, steps))) {
        let mut world = draining(steps);
        world.connect(at, true);
        world.settle();
        let holders: Vec<u128> = world.holders().into_iter().map(|(id, _)| id).collect();
        assert_eq!(holders, [at], "after {steps} steps");
    }
}

/// What is offered again is not fetched twice.
#[test]
fn a_session_that_is_offered_to_two_is_at_one_of_them() {
    for (to, steps) in (2..=3).flat_map(|to| (0..STEPS).map(move |steps| (to, steps))) {
        let mut world = draining(steps);
        world.offer(1, to);
        world.publish("three");
        world.settle();
        let holders = world.holders();
        assert_eq!(holders.len(), 1, "{holders:?} after {steps} steps");
        assert_eq!(holders[0].1, ["one", "two", "three"], "after {steps} steps");
    }
}

#[test]
fn a_session_whose_taker_dies_stays_or_was_taken_whole() {
    for steps in 0..STEPS {
        let mut world = draining(steps);
        let was_taken = world.site(2).held.is_some();
        world.kill(2);
        world.settle();
        world.offer(1, 3);
        world.settle();
        let expected: &[(u128, Vec<&str>)] = &[(3, vec!["one", "two"])];
        assert!(world.holders() == expected || was_taken, "{:?} after {steps} steps", world.holders());
    }
}

#[test]
fn a_link_that_breaks_meanwhile_loses_and_doubles_nothing() {
    for steps in 0..STEPS {
        let mut world = draining(steps);
        world.cut(1, 2);
        world.settle();
        world.offer(1, 2);
        world.settle();
        assert_eq!(world.holders(), [(2, vec!["one", "two"])], "after {steps} steps");
    }
}
