//! A client that reconnects faster than its session moves, without any fault.

use super::world::{World, node};
use crate::hash::mix;
use crate::stamp::Stamp;
use crate::takeover::Claimed;

const SEEDS: u64 = 8_000;

/// Connects 24 times to random nodes, with a few random deliveries in between. No time passes, so no timeout helps.
fn storm(mut world: World, seed: u64, has_session: bool) {
    let (nodes, mut state) = (world.sites.len() as u64, seed << 32);
    let mut random = |below: u64| {
        state += 1;
        mix(state) % below
    };
    let messages = if has_session { vec!["one", "two"] } else { Vec::new() };
    let check = |world: &World| {
        let held = world.sites.values().filter_map(|site| site.held.as_ref());
        assert!(held.clone().all(|it| it.messages == messages), "seed {seed}: {:?}", world.holders());
        assert!(held.filter(|it| it.is_connected).count() <= 1, "seed {seed}: two connections");
    };
    for _ in 0..24 {
        let at = 1 + u128::from(random(nodes.min(4)));
        // A connection waits for its predecessor at the same node, which the client gives up.
        if let Some(ticket) = world.site(at).tickets.pop() {
            world.act(node(at), |takeover, now, out| takeover.finish(now, ticket, out));
        }
        world.site(at).is_hasty = random(4) < seed % 5;
        if world.is_connecting(at) || !world.continues_here(at) {
            world.connect(at, false);
        }
        for _ in 0..random(2 + seed % 23) {
            world.step_on(random(64) as usize);
            check(&world);
        }
    }
    while world.step_on(random(64) as usize) {
        assert!(world.steps < 10_000, "seed {seed}: the claims do not end");
        check(&world);
    }
    for site in world.sites.values() {
        assert!(site.takeover.is_idle() && site.failures.is_empty(), "seed {seed}: {:?}", site.takeover);
    }
    if !world.continues_here(1) {
        world.connect(1, false);
        world.run();
        assert_eq!(world.site(1).told.last(), Some(&Claimed::Settled), "seed {seed}");
    }
    assert_eq!(world.holders(), [(1, messages)], "seed {seed}");
}

#[test]
fn rapid_reconnects_never_start_a_second_session_or_need_a_timeout() {
    for seed in 0..SEEDS {
        let (nodes, has_session, has_registry) = (2 + u128::from(seed % 4), seed % 7 != 0, seed % 3 == 0);
        let mut world = if has_registry { World::with_registry(nodes, 2) } else { World::new(nodes) };
        if has_session {
            world.hold(2);
        }
        storm(if has_registry { world.settled() } else { world }, seed, has_session);
    }
}

#[test]
fn node_of_an_older_release_answers_a_stale_request_with_its_epoch_alone() {
    let mut world = World::new(2);
    world.site(1).takeover.set_numbers_answers(node(2), false);
    world.site(2).takeover.set_numbers_answers(node(1), false);
    world.hold(2);
    world.site(2).held.as_mut().unwrap().epoch = Some(Stamp { time: 1_000, node: node(2) });
    world.connect(1, false);
    world.step();
    assert_eq!(world.links[&(node(2), node(1))].len(), 1);
    world.run();
    assert_eq!(world.holders(), [(1, vec!["one", "two"])]);
}
