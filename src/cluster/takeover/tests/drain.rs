//! A draining node offers its session while, at every step, a client connects, a node dies or a link breaks.

use super::world::Transfer;
use super::*;

/// More steps than any of these moves has.
const STEPS: usize = 24;

/// Three nodes; the first is draining and offers its session to the second.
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
            self.post(node(from), node(to), Transfer::Frame(offer));
        }
    }
}

#[test]
fn drain_moves_the_session_with_messages_published_meanwhile() {
    for steps in 0..STEPS {
        let mut world = draining(steps);
        world.publish("three");
        world.settle();
        assert_eq!(world.holders(), [(2, vec!["one", "two", "three"])], "after {steps} steps");
        assert!(world.site(2).failures.is_empty());
    }
}

/// The client connects to the fetching node, or to an uninvolved one.
#[test]
fn client_connecting_during_drain_finds_its_session_on_any_node() {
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
fn clean_start_during_drain_leaves_nothing_behind() {
    for (at, steps) in (2..=3).flat_map(|at| (0..STEPS).map(move |steps| (at, steps))) {
        let mut world = draining(steps);
        world.connect(at, true);
        world.settle();
        let holders: Vec<u128> = world.holders().into_iter().map(|(id, _)| id).collect();
        assert_eq!(holders, [at], "after {steps} steps");
    }
}

/// A session that is offered again is not fetched twice.
#[test]
fn session_offered_twice_during_drain_ends_up_on_one_node() {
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
fn drain_keeps_the_session_if_its_target_dies_before_installing_it() {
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
fn link_failure_during_drain_loses_and_duplicates_nothing() {
    for steps in 0..STEPS {
        let mut world = draining(steps);
        world.cut(1, 2);
        world.settle();
        world.offer(1, 2);
        world.settle();
        assert_eq!(world.holders(), [(2, vec!["one", "two"])], "after {steps} steps");
    }
}
