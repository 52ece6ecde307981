//! Registry lookups in simulated clusters with link failures and nodes that join and die.

use proptest::prelude::*;

use super::*;
use crate::rendezvous::first_nodes;
use crate::takeover::Claimed;
use crate::takeover::tests::world::{World, client, node};

/// A cluster of this size that uses the registry, with a session on node 2.
fn flock(nodes: u128) -> World {
    let mut world = World::with_registry(nodes, 3);
    world.hold(2);
    world.settled()
}

/// Counts the frames that one CONNECT causes.
fn frames_of_a_claim(mut world: World, at: u128) -> usize {
    world.connect(at, false);
    world.run();
    assert_eq!(world.site(at).told, [Claimed::Settled]);
    assert_eq!(world.site(at).fallbacks, []);
    // The last step finds nothing.
    world.steps - 1
}

/// A claim costs two lookups and two answers, plus the takeover and two record updates if a session exists,
/// regardless of cluster size.
#[test]
fn a_claim_costs_the_same_in_flocks_of_every_size() {
    for nodes in [3, 10, 50] {
        let registry_nodes = first_nodes(2, &client(), (1..=nodes).map(node));
        // A registry node needs no frame to query itself.
        let asker = (1..=nodes).find(|id| *id != 2 && !registry_nodes.contains(&node(*id)));
        let asker = asker.unwrap_or(1);
        let spared = if registry_nodes.contains(&node(asker)) { 2 } else { 0 };
        let unknown = frames_of_a_claim(World::with_registry(nodes, 3).settled(), asker);
        assert_eq!(unknown, 4 - spared, "of {nodes} nodes nobody knows the client");
        let owner_is_registry_node = usize::from(registry_nodes.contains(&node(2)));
        let known = frames_of_a_claim(flock(nodes), asker);
        // Request, session, done, tail, closed; and the old owner takes back its records.
        assert_eq!(
            known,
            4 - spared + 5 + 2 - owner_is_registry_node,
            "of {nodes} nodes one has the session"
        );
    }
}

#[test]
fn small_cluster_does_not_use_the_session_registry() {
    let mut world = World::with_registry(3, 4);
    world.hold(2);
    world.pass(SETTLE_PAUSE);
    assert!(!world.step(), "nothing is said");
    world.connect(1, false);
    world.run();
    assert_eq!(world.holders(), [(1, vec!["one", "two"])]);
    assert_eq!(world.site(1).fallbacks, []);
}

/// A claim asks all nodes at every stage of a view change, until the view is settled.
#[test]
fn claim_finds_the_session_before_the_registry_is_complete() {
    for step in 0..60 {
        let mut world = World::with_registry(4, 3);
        world.hold(2);
        world.pass(SETTLE_PAUSE);
        for _ in 0..step {
            world.step();
        }
        world.connect(1, false);
        world.settle();
        assert_eq!(world.holders(), [(1, vec!["one", "two"])], "after {step} steps");
    }
}

#[test]
fn a_claim_while_a_node_joins_or_dies_finds_the_session() {
    for step in 0..40 {
        for dies in [false, true] {
            let mut world = flock(5);
            world.connect(1, false);
            for _ in 0..step / 2 {
                world.step();
            }
            if dies {
                world.kill(4)
            } else {
                world.join(6)
            }
            for _ in 0..step / 2 {
                world.step();
            }
            world.pass(SETTLE_PAUSE);
            world.connect(3, false);
            world.settle();
            assert_eq!(world.holders(), [(3, vec!["one", "two"])], "{dies} after {step} steps");
        }
    }
}

/// A silent registry node uses up part of the claim's timeout, but no session is lost.
#[test]
fn registry_timeout_falls_back_to_asking_all_nodes() {
    let mut world = flock(5);
    let registry_nodes = first_nodes(2, &client(), (1..=5).map(node));
    let asker = (1..=5).find(|id| *id != 2 && !registry_nodes.contains(&node(*id))).unwrap();
    world.connect(asker, false);
    for registry_node in &registry_nodes {
        world.links.remove(&(node(asker), *registry_node));
    }
    world.run();
    assert_eq!(world.site(asker).told, []);
    world.pass(Duration::from_millis(500));
    world.run();
    assert_eq!(world.site(asker).fallbacks, [Fallback::Late]);
    assert_eq!(world.site(asker).told, [Claimed::Settled]);
    assert_eq!(world.holders(), [(asker, vec!["one", "two"])]);
}

#[test]
fn session_registry_keeps_no_stale_records() {
    let mut world = flock(4);
    assert!(world.sites.values().any(|site| site.registry.records() == 1));
    for at in [1, 3, 4, 2, 1] {
        world.connect(at, false);
        world.settle();
    }
    let records: usize = world.sites.values().map(|site| site.registry.records()).sum();
    assert_eq!(records, REGISTRY_NODES, "of one session");
    world.kill(1);
    world.settle();
    assert!(world.sites.values().all(|site| site.registry.records() == 0));
}

/// Claims ask all nodes as long as any peer lacks registry support.
#[test]
fn peer_without_support_disables_the_session_registry() {
    let mut registry = SessionRegistry::new(node(1), 2, Duration::from_secs(1), 0);
    let mut out = Vec::new();
    let now = flockmq_runtime::net::clock::now();
    registry.on_open(now, node(2), true, &mut out);
    assert!(registry.is_used());
    registry.on_open(now, node(3), false, &mut out);
    assert!(!registry.is_used());
    assert_eq!(registry.begin_telling(now + SETTLE_PAUSE), None);
    let start = registry.ask(now, 1, &client(), Stamp { time: 1, node: node(1) }, &mut out);
    assert_eq!((start, out.as_slice()), (Start { asks_everybody: true, is_locating: false }, &[][..]));
}

#[derive(Clone, Debug)]
enum Event {
    Connect(u128),
    Steps(Vec<usize>),
    Flap(u128, u128),
    Pass(u64),
    Join,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (1..=4u128).prop_map(Event::Connect),
        6 => proptest::collection::vec(any::<usize>(), 1..40).prop_map(Event::Steps),
        1 => (1..=4u128, 1..=3u128).prop_map(|(one, by)| Event::Flap(one, (one + by - 1) % 4 + 1)),
        2 => (1..300u64).prop_map(Event::Pass),
        1 => Just(Event::Join),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// A claim that uses the registry asks every node that holds the client's session throughout the claim,
    /// under any interleaving of frames, link failures, joins and concurrent CONNECTs.
    #[test]
    fn registry_lookup_never_misses_a_session(events in proptest::collection::vec(event(), 1..60)) {
        let mut world = World::with_registry(4, 3);
        world.hold(2);
        let mut nodes = 4;
        for event in events {
            match event {
                // A second claim on a node joins the pending one. The takeover tests cover that.
                Event::Connect(at) if world.is_connecting(at) || world.continues_here(at) => {}
                Event::Connect(at) => world.connect(at, false),
                Event::Steps(choices) => choices.into_iter().for_each(|choice| _ = world.step_on(choice)),
                Event::Flap(one, other) => world.flap(one, other),
                Event::Pass(ms) => world.pass(Duration::from_millis(ms)),
                Event::Join if nodes < 6 => {
                    nodes += 1;
                    world.join(nodes);
                }
                Event::Join => {}
            }
        }
        world.settle();
        prop_assert!(world.missed.is_empty(), "{:?}", world.missed);
    }
}

#[test]
fn a_round_in_parts_is_complete_only_after_its_last_part() {
    let (now, mut out) = (flockmq_runtime::net::clock::now(), Vec::new());
    let [mut owner, mut peer] = [1, 2].map(|id| SessionRegistry::new(node(id), 2, SETTLE_PAUSE, 1));
    let mut deliver = |out: &mut Vec<Action>| {
        for action in out.drain(..) {
            let Action::Send { frame, .. } = action else { panic!("{action:?} could overtake a part") };
            peer.on_frame(node(1), frame, &mut Vec::new());
        }
        (peer.records(), peer.heard[&node(1)].told_number())
    };
    let [first, ended, last] =
        ["a", "b", "c"].map(|id| (ClientId::parse(id, 1).unwrap(), Stamp { time: 1, node: node(1) }));
    owner.on_open(now, node(2), true, &mut out);
    let number = owner.begin_telling(now + SETTLE_PAUSE).unwrap();
    owner.forget(&ended.0, ended.1, &mut out);
    owner.tell_part(number, vec![first, ended], &mut out);
    assert_eq!(deliver(&mut out), (1, None));
    owner.tell(number, [last], &mut out);
    assert_eq!(deliver(&mut out), (2, Some(number)));
}

#[test]
fn adopted_session_is_registered_after_a_later_epoch_has_ended_in_the_same_round() {
    let (now, mut out) = (flockmq_runtime::net::clock::now(), Vec::new());
    let mut adopter = SessionRegistry::new(node(1), 2, SETTLE_PAUSE, 1);
    adopter.on_open(now, node(2), true, &mut out);
    let number = adopter.begin_telling(now + SETTLE_PAUSE).unwrap();
    adopter.forget(&client(), Stamp { time: 9, node: node(1) }, &mut out);
    adopter.note(&client(), Stamp { time: 1, node: node(3) }, &mut out);
    adopter.tell(number, [], &mut out);
    assert_eq!(adopter.owners(&client(), node(2)), [node(1)]);
    adopter.on_frame(node(2), RegistryFrame::Seen { number }, &mut out);
    assert!(adopter.tombstones.is_empty());
}
