//! Two sessions of one client meet and merge.

use super::*;

/// Both sides of a partition had a session of the client: after it the higher epoch has one, with all messages.
#[test]
fn duplicate_sessions_merge_after_a_partition() {
    for (older, newer) in [(1, 2), (2, 1)] {
        let mut world = World::new(2);
        world.hold(older);
        world.hold(newer);
        world.cut(1, 2);
        world.settle();
        assert_eq!(world.holders(), [(newer, vec!["one", "two", "one", "two"])]);
    }
}

/// The client connects to the node of the older session while that session is being merged into the newer
/// one. One session must survive.
#[test]
fn takeover_during_a_session_merge_keeps_one_session() {
    for (step, choice) in (0..30).flat_map(|step| (0..4).map(move |choice| (step, choice))) {
        let mut world = World::new(3);
        world.hold(1);
        world.hold(2);
        world.cut(1, 2);
        for number in 0..step {
            world.step_on(choice >> (number % 2));
        }
        if !world.continues_here(1) {
            world.connect(1, false);
        }
        while world.step_on(choice) {}
        world.settle();
        let holders = world.holders();
        assert_eq!(holders.len(), 1, "after {step} steps, {choice}: {holders:?}");
        assert_eq!(holders[0].0, 1, "after {step} steps, {choice}");
        assert!(["one", "two"].iter().all(|text| holders[0].1.contains(text)), "{holders:?}");
    }
}

/// The older session has been merged, but its node does not know yet. Its copy must not become the client's session,
/// because only the newer one has the Packet Identifiers of the messages in flight.
#[test]
fn takeover_by_the_node_of_a_merged_session_waits_until_that_copy_is_withdrawn() {
    let mut world = World::new(2);
    world.hold(1);
    world.hold(2);
    world.site(2).installing = Some(Vec::new());
    world.cut(1, 2);
    world.run();
    world.connect(1, false);
    world.run();
    assert_eq!(world.site(1).told, []);
    for request in world.site(2).installing.take().unwrap() {
        world.act(node(2), |takeover, now, out| takeover.on_installed(now, request, false, out));
    }
    world.run();
    assert_eq!(world.site(1).told, [Claimed::Settled]);
    assert_eq!(world.holders(), [(1, vec!["one", "two", "one", "two"])]);
    world.settle();
}

/// [MQTT5-3.1.2-4]: what was there before a Clean Start does not come back after a partition.
#[test]
fn session_ended_by_clean_start_is_not_merged() {
    for (older, newer) in [(1, 2), (2, 1)] {
        let mut world = World::new(2);
        world.hold(older);
        world.hold(newer);
        world.site(newer).held.as_mut().unwrap().is_clean = true;
        world.cut(1, 2);
        world.settle();
        assert_eq!(world.holders(), [(newer, vec!["one", "two"])]);
    }
}
