//! Route table tests: single calls here, properties of whole histories in the submodules.

mod history;
mod laws;
mod residue;
mod slices;

use flockmq_mqtt::topic::{ShareName, TopicFilter};

pub(crate) use self::residue::Held;
use super::*;

const A: NodeId = NodeId::new(0xa);
const B: NodeId = NodeId::new(0xb);
const C: NodeId = NodeId::new(0xc);

/// A durable route when it starts with `!`, a shared one when it is `group:filter`.
pub(super) fn key(text: &str) -> RouteKey {
    let (text, durable) = text.strip_prefix('!').map_or((text, false), |text| (text, true));
    let (share, filter) = text.split_once(':').map_or((None, text), |(share, filter)| (Some(share), filter));
    let share = share.map(|share| ShareName::parse(share).unwrap());
    RouteKey { filter: TopicFilter::parse(filter).unwrap(), share, durable }
}

fn adv(text: &str) -> Change {
    Change::Advertise(key(text))
}

fn wit(text: &str) -> Change {
    Change::Withdraw(key(text))
}

fn at(incarnation: u64, seq: u64) -> LogPosition {
    LogPosition { incarnation, seq }
}

fn delta(owner: NodeId, since: LogPosition, changes: &[Change]) -> Delta {
    Delta { owner, since, changes: changes.to_vec() }
}

fn snapshot(owner: NodeId, position: LogPosition, keys: &[&str]) -> Snapshot {
    Snapshot { owner, position, keys: keys.iter().map(|text| key(text)).collect() }
}

/// A's table with B's routes `a` and `b` at position 3:4 (`c` was added and withdrawn).
fn table() -> Routes {
    let mut routes = Routes::new(A, 1, 100);
    let changes = [adv("a"), adv("c"), wit("c")];
    assert_eq!(routes.on_delta(&delta(B, at(3, 0), &changes)), Applied::Advanced(at(3, 3)));
    assert_eq!(routes.on_delta(&delta(B, at(3, 3), &[adv("b")])), Applied::Advanced(at(3, 4)));
    routes
}

/// Filters of one owner's routes, sorted.
fn filters(routes: &Routes, owner: NodeId) -> Vec<String> {
    let mut filters: Vec<_> = routes
        .snapshot(owner)
        .map(|snapshot| snapshot.keys.iter().map(|key| key.filter.as_str().to_owned()).collect())
        .unwrap_or_default();
    filters.sort_unstable();
    filters
}

/// Sweeps out all orphaned routes.
fn sweep_all(routes: &mut Routes) {
    while routes.is_sweeping() {
        routes.sweep();
    }
    assert_eq!(routes.held().taken, 0);
}

#[track_caller]
fn check_delta(delta: &Delta, expected: Applied, filters_after: &[&str]) {
    let mut routes = table();
    let before = routes.digest(B);
    assert_eq!(routes.on_delta(delta), expected);
    assert_eq!(filters(&routes, B), filters_after);
    assert_eq!(routes.digest(B), routes.snapshot(B).map(|snapshot| snapshot.digest()));
    if !matches!(expected, Applied::Advanced(_)) {
        assert_eq!(routes.digest(B), before, "changed by what it refused");
    }
}

#[test]
fn a_delta_applies_from_where_it_is_new() {
    check_delta(&delta(B, at(3, 4), &[adv("d")]), Applied::Advanced(at(3, 5)), &["a", "b", "d"]);
    check_delta(&delta(B, at(3, 4), &[wit("a")]), Applied::Advanced(at(3, 5)), &["b"]);
    // The overlap is not applied again: `c` stays withdrawn.
    check_delta(
        &delta(B, at(3, 1), &[adv("c"), wit("c"), adv("b"), adv("d")]),
        Applied::Advanced(at(3, 5)),
        &["a", "b", "d"],
    );
    check_delta(
        &delta(B, at(3, 0), &[adv("a"), adv("c"), wit("c"), adv("b"), wit("b")]),
        Applied::Advanced(at(3, 5)),
        &["a"],
    );
}

#[test]
fn stale_duplicate_and_gapped_deltas_change_nothing() {
    check_delta(&delta(B, at(3, 4), &[]), Applied::Duplicate(at(3, 4)), &["a", "b"]);
    check_delta(&delta(B, at(3, 0), &[adv("a"), adv("c")]), Applied::Duplicate(at(3, 4)), &["a", "b"]);
    check_delta(&delta(B, at(3, 3), &[adv("b")]), Applied::Duplicate(at(3, 4)), &["a", "b"]);
    check_delta(&delta(B, at(3, 5), &[adv("e")]), Applied::Gap { have: at(3, 4) }, &["a", "b"]);
    check_delta(&delta(B, at(4, 1), &[adv("e")]), Applied::Gap { have: at(3, 4) }, &["a", "b"]);
    check_delta(&delta(B, at(2, 4), &[adv("e")]), Applied::Stale, &["a", "b"]);
    check_delta(&delta(B, at(2, 0), &[adv("e")]), Applied::Stale, &["a", "b"]);
    check_delta(&delta(A, at(1, 0), &[adv("e")]), Applied::Own, &["a", "b"]);
    check_delta(&delta(A, at(9, 0), &[adv("e")]), Applied::Own, &["a", "b"]);
    check_delta(&delta(C, at(0, 0), &[adv("e")]), Applied::Stale, &["a", "b"]);
    check_delta(&delta(B, at(3, u64::MAX), &[adv("e")]), Applied::Gap { have: at(3, 4) }, &["a", "b"]);
}

#[test]
fn new_incarnation_replaces_routes_with_its_first_delta_even_if_empty() {
    check_delta(&delta(B, at(4, 0), &[adv("z")]), Applied::Advanced(at(4, 1)), &["z"]);
    check_delta(&delta(B, at(4, 0), &[]), Applied::Advanced(at(4, 0)), &[]);
}

#[test]
fn announced_incarnation_keeps_old_routes_but_refuses_old_updates() {
    let mut routes = table();
    routes.set_live(B, true);
    routes.on_incarnation(B, 4);
    assert_eq!((routes.position(B), routes.announced(B)), (Some(at(3, 4)), Some(4)));
    assert_eq!(matching(&routes, "a"), [B]);
    assert_eq!(routes.on_delta(&delta(B, at(3, 4), &[wit("a")])), Applied::Stale);
    assert_eq!(routes.on_snapshot(&snapshot(B, at(3, 9), &["x"])), Applied::Stale);
    routes.on_incarnation(B, 2);
    assert_eq!(routes.announced(B), Some(4));
    assert_eq!(routes.on_snapshot(&snapshot(B, at(4, 7), &["x"])), Applied::Advanced(at(4, 7)));
    assert_eq!(matching(&routes, "a"), []);
    assert_eq!(matching(&routes, "x"), [B]);
}

#[track_caller]
fn check_snapshot(snapshot: &Snapshot, expected: Applied, filters_after: &[&str]) {
    let mut routes = table();
    routes.advertise(&key("a"));
    assert_eq!(routes.on_snapshot(snapshot), expected);
    assert_eq!(filters(&routes, B), filters_after);
    assert_eq!(filters(&routes, A), ["a"], "the own routes stay");
    assert_eq!(routes.digest(B), routes.snapshot(B).map(|snapshot| snapshot.digest()));
}

#[test]
fn a_snapshot_replaces_everything_or_nothing() {
    check_snapshot(&snapshot(B, at(3, 9), &["b", "x"]), Applied::Advanced(at(3, 9)), &["b", "x"]);
    check_snapshot(&snapshot(B, at(4, 0), &[]), Applied::Advanced(at(4, 0)), &[]);
    check_snapshot(&snapshot(B, at(3, 3), &["x"]), Applied::Duplicate(at(3, 4)), &["a", "b"]);
    check_snapshot(&snapshot(B, at(3, 4), &["b", "a"]), Applied::Duplicate(at(3, 4)), &["a", "b"]);
    check_snapshot(&snapshot(B, at(2, 99), &["x"]), Applied::Stale, &["a", "b"]);
    check_snapshot(&snapshot(A, at(2, 99), &["x"]), Applied::Own, &["a", "b"]);
    // Different contents at an equal position repair a diverged replica.
    check_snapshot(&snapshot(B, at(3, 4), &["a", "x"]), Applied::Advanced(at(3, 4)), &["a", "x"]);
    // A key that comes twice counts once.
    check_snapshot(&snapshot(B, at(3, 5), &["x", "x"]), Applied::Advanced(at(3, 5)), &["x"]);
}

#[test]
fn advertising_and_withdrawing_again_change_nothing() {
    let mut routes = Routes::new(A, 7, 100);
    assert_eq!(routes.digest(A), Some(Digest { position: at(7, 0), count: 0, hash: 0 }));
    assert_eq!(routes.advertise(&key("a")), at(7, 1));
    assert_eq!(routes.advertise(&key("a")), at(7, 1));
    assert_eq!(routes.advertise(&key("!a")), at(7, 2), "another class is another route");
    assert_eq!(routes.advertise(&key("g:a")), at(7, 3), "a share group, too");
    assert_eq!(routes.withdraw(&key("!g:a")), at(7, 3));
    assert_eq!(routes.withdraw(&key("a")), at(7, 4));
    assert_eq!(routes.withdraw(&key("a")), at(7, 4));
    assert_eq!(routes.routes_of(A), 2);
    assert_eq!(routes.digest(A), routes.snapshot(A).map(|snapshot| snapshot.digest()));
    routes.withdraw(&key("!a"));
    routes.withdraw(&key("g:a"));
    assert_eq!(routes.digest(A), Some(Digest { position: at(7, 6), count: 0, hash: 0 }));
    assert!(routes.index.is_empty(), "no empty leaf stays");
}

#[track_caller]
fn check_tail(owner: NodeId, since: LogPosition, changes_max: usize, expected: Tail) {
    // The log of three keeps changes 2, 3 and 4 of B.
    let mut routes = Routes::new(A, 1, 3);
    routes.on_delta(&delta(B, at(3, 0), &[adv("a"), adv("c"), wit("c"), adv("b")]));
    routes.advertise(&key("own"));
    assert_eq!(routes.tail(owner, since, changes_max), expected);
}

#[test]
fn a_tail_is_the_next_piece_of_the_log_or_a_snapshot() {
    let three = [adv("c"), wit("c"), adv("b")];
    check_tail(B, at(3, 1), 9, Tail::Delta(delta(B, at(3, 1), &three)));
    check_tail(B, at(3, 1), 2, Tail::Delta(delta(B, at(3, 1), &three[..2])));
    check_tail(B, at(3, 1), 0, Tail::Delta(delta(B, at(3, 1), &three[..1])));
    check_tail(B, at(3, 3), 9, Tail::Delta(delta(B, at(3, 3), &three[2..])));
    check_tail(B, at(3, 4), 9, Tail::UpToDate);
    check_tail(B, at(3, 5), 9, Tail::UpToDate);
    check_tail(B, at(4, 0), 9, Tail::UpToDate);
    check_tail(B, at(3, 0), 9, Tail::SnapshotNeeded);
    check_tail(B, at(2, 3), 9, Tail::SnapshotNeeded);
    check_tail(B, LogPosition::NONE, 9, Tail::SnapshotNeeded);
    check_tail(C, LogPosition::NONE, 9, Tail::UpToDate);
    check_tail(A, LogPosition::NONE, 9, Tail::Delta(delta(A, at(1, 0), &[adv("own")])));
}

#[test]
fn new_incarnation_is_sent_as_one_delta_or_a_snapshot() {
    let mut routes = Routes::new(A, 5, 100);
    assert_eq!(routes.tail(A, at(4, 9), 9), Tail::Delta(delta(A, at(5, 0), &[])));
    for n in 0..3 {
        routes.advertise(&key(&format!("t/{n}")));
    }
    assert_eq!(routes.tail(A, at(4, 9), 2), Tail::SnapshotNeeded);
    assert!(matches!(routes.tail(A, at(4, 9), 3), Tail::Delta(_)));
    assert!(matches!(routes.tail(A, at(5, 0), 2), Tail::Delta(_)), "not a swap: pieces are fine");
}

#[test]
fn logs_and_deltas_are_bounded_in_bytes() {
    let mut routes = Routes::new(A, 1, 1_000);
    let long = "x".repeat(60_000);
    for n in 0..100 {
        routes.advertise(&key(&format!("{long}/{n}")));
    }
    let Tail::Delta(piece) = routes.tail(A, at(1, 99), 1_000) else {
        panic!("the newest change is in the log")
    };
    assert_eq!(piece.changes.len(), 1);
    let oldest = (0..100).find(|&seq| routes.tail(A, at(1, seq), 1_000) != Tail::SnapshotNeeded).unwrap();
    let kept_bytes = (100 - oldest as usize) * 60_000;
    assert!(kept_bytes <= LOG_BYTES_MAX && LOG_BYTES_MAX < kept_bytes + 2 * 60_003);
    let Tail::Delta(piece) = routes.tail(A, at(1, oldest), 1_000) else { panic!("found just now") };
    assert_eq!(piece.changes.len(), DELTA_BYTES_MAX / 60_000);
}

fn matching(routes: &Routes, topic: &str) -> Vec<NodeId> {
    let mut nodes = NodeSet::new();
    routes.nodes(TopicRef::parse(topic).unwrap(), &mut nodes, &mut NodeSet::new());
    nodes.iter().map(|node| routes.node(node).unwrap()).collect()
}

/// The matching groups in order, each with the nodes that have members, in brackets those where they have persistent sessions.
fn groups(routes: &Routes, topic: &str) -> Vec<String> {
    let name = |node: &NodeId| if *node == B { "B" } else { "C" };
    let shared = routes.shared(TopicRef::parse(topic).unwrap());
    let text = |Shared { share, holders }: &Shared| {
        let own = holders.has_own.then(|| "own".to_owned());
        let live = holders.live.iter().map(|node| name(node).to_owned());
        let durable = holders.durable.iter().map(|node| format!("({})", name(node)));
        let all: Vec<String> = own.into_iter().chain(live).chain(durable).collect();
        format!("{share} {}", all.join(" "))
    };
    let mut groups: Vec<String> = shared.iter().map(text).collect();
    groups.sort();
    groups
}

#[test]
fn a_lookup_gives_each_live_remote_node_once() {
    let mut routes = Routes::new(A, 1, 100);
    routes.advertise(&key("t/1"));
    let overlapping = [adv("t/1"), adv("t/+"), adv("#"), adv("!t/1"), adv("g:t/1")];
    routes.on_delta(&delta(B, at(1, 0), &overlapping));
    routes.on_delta(&delta(C, at(1, 0), &[adv("g:t/#"), adv("h:t/#")]));
    assert_eq!(matching(&routes, "t/1"), [], "nobody is live yet");
    routes.set_live(A, true);
    routes.set_live(B, true);
    routes.set_live(C, true);
    assert_eq!(matching(&routes, "t/1"), [B], "C has members of groups only");
    assert_eq!(matching(&routes, "u"), [B]);
    routes.set_live(B, false);
    assert_eq!(matching(&routes, "t/1"), []);
    assert_eq!(routes.routes_of(B), 5, "a mask deletes nothing");

    let mut seen = Vec::new();
    routes.for_each_match(TopicRef::parse("t/1").unwrap(), |_, node, info| {
        let share = info.share.map_or("", ShareName::as_str).to_owned();
        seen.push((routes.node(node).unwrap(), share, info.durable, info.live));
    });
    seen.sort_unstable();
    let plain = |durable| (B, String::new(), durable, false);
    let shared = |node, share: &str| (node, share.to_owned(), false, node == C);
    let expected = [plain(false), plain(false), plain(false), plain(true), shared(B, "g")];
    assert_eq!(seen, [&expected[..], &[shared(C, "g"), shared(C, "h")]].concat());
}

#[test]
fn lookup_gives_each_shared_subscription_once_with_its_nodes() {
    let mut routes = Routes::new(A, 1, 100);
    routes.on_delta(&delta(B, at(1, 0), &[adv("t/1"), adv("g:t/1")]));
    routes.on_delta(&delta(C, at(1, 0), &[adv("g:t/#"), adv("h:t/#"), adv("g:t/1"), adv("!g:t/1")]));
    assert_eq!(groups(&routes, "t/1"), ["$share/g/t/1 (C)"], "nobody is live yet");
    routes.set_live(B, true);
    routes.set_live(C, true);
    assert_eq!(groups(&routes, "t/1"), ["$share/g/t/# C", "$share/g/t/1 B C (C)", "$share/h/t/# C"]);
    assert_eq!(groups(&routes, "u"), [""; 0]);
    let holders = |routes: &Routes, share| {
        let share = SubscriptionFilter::parse(share).unwrap();
        routes.holders(&share).live.to_vec()
    };
    assert_eq!(holders(&routes, "$share/g/t/1"), [B, C]);
    assert_eq!(holders(&routes, "$share/h/t/#"), [C]);
    assert_eq!(holders(&routes, "$share/h/t/1"), []);
    assert_eq!(holders(&routes, "t/1"), []);
    routes.set_live(B, false);
    assert_eq!(groups(&routes, "t/1"), ["$share/g/t/# C", "$share/g/t/1 C (C)", "$share/h/t/# C"]);
    assert_eq!(holders(&routes, "$share/g/t/1"), [C]);
    routes.set_live(C, false);
    assert_eq!(groups(&routes, "t/1"), ["$share/g/t/1 (C)"], "the others do not come back");
    routes.advertise(&key("g:t/1"));
    assert_eq!(groups(&routes, "t/1"), ["$share/g/t/1 own (C)"]);
}

#[test]
fn a_forgotten_owner_comes_back_only_by_itself() {
    let mut routes = table();
    routes.set_live(B, true);
    assert_eq!(routes.forget(A), 0, "a node never forgets itself");
    assert_eq!(routes.forget(C), 0);
    assert_eq!(routes.forget(B), 2);
    assert_eq!((routes.len(), routes.position(B), routes.announced(B)), (0, None, Some(3)));
    // Third parties cannot bring it back.
    let whole = delta(B, at(3, 0), &[adv("a")]);
    assert_eq!(routes.on_delta(&whole), Applied::Forgotten);
    assert_eq!(routes.on_snapshot(&snapshot(B, at(3, 4), &["a"])), Applied::Forgotten);
    routes.on_incarnation(B, 3);
    assert!(routes.is_forgotten(B));
    // Its place may be given to another node meanwhile, once its routes are swept out.
    sweep_all(&mut routes);
    routes.set_live(C, true);
    assert_eq!(routes.index(C).map(NodeIdx::index), Some(1));
    // The next incarnation is accepted; older ones stay refused.
    let mut next = routes.clone();
    assert_eq!(next.on_delta(&delta(B, at(4, 0), &[adv("n")])), Applied::Advanced(at(4, 1)));
    assert_eq!(next.on_delta(&whole), Applied::Stale);
    assert!(!next.is_forgotten(B) && !next.is_live(B));
    // The owner is readmitted when it returns in the same incarnation.
    routes.set_live(B, true);
    assert_eq!(routes.on_delta(&delta(B, at(2, 0), &[adv("o")])), Applied::Stale);
    assert_eq!(routes.on_delta(&delta(B, at(3, 4), &[adv("o")])), Applied::Gap { have: LogPosition::NONE });
    assert_eq!(routes.on_snapshot(&snapshot(B, at(3, 4), &["a", "b"])), Applied::Advanced(at(3, 4)));
    assert_eq!(matching(&routes, "a"), [B]);
}

#[test]
fn forgetting_incarnations_up_to_a_floor_keeps_later_ones() {
    let mut routes = table();
    routes.forget_lives(B, 2);
    routes.forget_lives(A, 9);
    assert_eq!(
        (filters(&routes, B), routes.is_forgotten(B), routes.own_position()),
        (vec!["a".to_owned(), "b".to_owned()], false, at(1, 0))
    );
    routes.forget_lives(B, 5);
    assert!(routes.is_empty());
    assert_eq!(
        routes.on_snapshot(&snapshot(B, at(5, 1), &["a"])),
        Applied::Forgotten,
        "more than was known here"
    );
    routes.forget_lives(B, 4);
    assert_eq!(
        routes.on_snapshot(&snapshot(B, at(5, 1), &["a"])),
        Applied::Forgotten,
        "the higher floor counts"
    );
    assert_eq!(routes.on_snapshot(&snapshot(B, at(6, 1), &["a"])), Applied::Advanced(at(6, 1)));
    // An unknown node can be forgotten too.
    routes.forget_lives(C, 7);
    assert_eq!(routes.on_delta(&delta(C, at(7, 0), &[adv("a")])), Applied::Forgotten);
}

#[test]
fn node_index_keeps_nothing_of_its_former_owner() {
    let mut routes = table();
    routes.set_live(B, true);
    routes.forget(B);
    routes.on_delta(&delta(C, at(1, 0), &[adv("c")]));
    assert!(!routes.is_live(C));
    assert_eq!((routes.routes_of(C), filters(&routes, C)), (1, vec!["c".to_owned()]));
    assert_eq!(matching(&routes, "c"), []);
}

#[test]
fn the_table_takes_no_more_owners_than_it_has_room_for() {
    let mut routes = Routes::new(A, 1, 100);
    let owner = |n: usize| NodeId::new(1_000 + n as u128);
    for n in 1..NODES_MAX {
        routes.set_live(owner(n), true);
    }
    assert_eq!(routes.on_delta(&delta(B, at(1, 0), &[adv("a")])), Applied::Full);
    routes.forget(owner(5));
    assert_eq!(routes.on_delta(&delta(B, at(1, 0), &[adv("a")])), Applied::Advanced(at(1, 1)));
}

#[test]
fn the_listing_is_in_order_and_names_every_owner() {
    let mut routes = table();
    routes.advertise(&key("b"));
    routes.advertise(&key("!b"));
    routes.advertise(&key("g:b"));
    let listing: Vec<_> = routes.all_routes().collect();
    let expected = [("a", vec![B]), ("b", vec![A, B]), ("!b", vec![A]), ("g:b", vec![A])];
    assert_eq!(listing, expected.map(|(text, owners)| (key(text), owners)));
    assert_eq!(routes.len(), 5);
}

/// The hash is part of the protocol: a node of another version must come to the same digest.
#[test]
fn hashes_are_those_of_the_protocol() {
    for (text, hash) in [
        ("a", 0x60de_25db_fdce_3954),
        ("!a", 0x30cc_dd7f_603d_5594),
        ("g:a", 0x6089_506a_d8e5_397c),
        ("sensors/+/temperature/#", 0xae16_34ad_78b1_7e2f),
    ] {
        assert_eq!(key(text).hash64(), hash, "{text}: {:#018x}", key(text).hash64());
    }
}

/// The budget is 145 bytes per filter. Strings are counted at their allocated size.
#[test]
fn a_route_costs_little_memory() {
    const ROUTES: usize = 50_000;
    let mut routes = Routes::new(A, 1, 1_000);
    let mut text_bytes = 0;
    for n in 0..ROUTES {
        let change = adv(&format!("building/{}/room/{n}/temp", n % 50));
        text_bytes += (16 + change.key().filter.as_str().len()).next_multiple_of(16);
        for owner in [B, C] {
            routes.on_delta(&delta(owner, at(1, n as u64), std::slice::from_ref(&change)));
        }
    }
    let each = (routes.index.heap_bytes() + text_bytes) / ROUTES;
    assert!(each <= 145, "{each} bytes for a filter that two nodes have");
}

impl Routes {
    /// Every route with its owners, own and masked ones included, in order.
    fn all_routes(&self) -> impl Iterator<Item = (RouteKey, Vec<NodeId>)> {
        let (mut walk, mut listing) = (Walk::default(), BTreeMap::new());
        while self.list(&mut walk, |key, owners| _ = listing.insert(key, owners)) {}
        listing.into_iter()
    }
}
