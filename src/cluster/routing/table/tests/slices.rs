//! Incremental scans, loads and sweeps give consistent results under concurrent changes.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// Enough for a dozen slices.
const FILTERS: usize = 12_000;

fn numbered(n: usize) -> RouteKey {
    key(&match n % 3 {
        0 => format!("site/{n}/state"),
        1 => format!("site/{n}/+"),
        _ => format!("!g:site/{n}/#"),
    })
}

/// A's table with so many routes of B, at its position.
fn filled(count: usize, log_len_max: usize) -> Routes {
    let mut routes = Routes::new(A, 1, log_len_max);
    let changes: Vec<Change> = (0..count).map(|n| Change::Advertise(numbered(n))).collect();
    routes.on_delta(&Delta { owner: B, since: at(3, 0), changes });
    routes
}

fn change(routes: &mut Routes, n: usize) {
    let since = routes.position(B).unwrap();
    let key = numbered(n);
    let node = routes.index(B).unwrap();
    let change = if routes.contains(node, &key) { Change::Withdraw(key) } else { Change::Advertise(key) };
    assert!(matches!(routes.on_delta(&delta(B, since, &[change])), Applied::Advanced(_)));
}

/// In order, with the position.
fn sorted(snapshot: Option<Snapshot>) -> Option<Snapshot> {
    snapshot.map(|mut snapshot| {
        snapshot.keys.sort_unstable();
        snapshot
    })
}

/// Runs a scan to its end and returns the number of slices.
fn finish(routes: &Routes, scan: &mut Scan) -> usize {
    let mut slices = 1;
    while routes.scan(scan) == Scanned::More {
        slices += 1;
    }
    slices
}

/// The owner goes on changing its routes before its snapshot comes and while it is loaded.
#[test]
fn a_wrong_table_is_repaired_although_changes_come_all_the_time() {
    let mut owner = filled(500, 1_000);
    let mut routes = filled(500, 1_000);
    let node = routes.index(B).unwrap();
    routes.remove(node, &numbered(7));
    routes.insert(node, &key("not/there"));
    assert_ne!(routes.digest(B), owner.digest(B));
    let snapshot = owner.snapshot(B).unwrap();
    let change_both = |routes: &mut Routes, owner: &mut Routes, n| {
        change(routes, n);
        change(owner, n);
    };
    change_both(&mut routes, &mut owner, 600);
    assert!(
        routes.start_load(B, snapshot.digest()).is_err(),
        "an older one is of no use as long as nothing is wrong"
    );
    routes.mark_diverged(B);
    let Ok(mut load) = routes.start_load(B, snapshot.digest()) else { panic!("it repairs") };
    routes.load(&mut load, &snapshot.keys);
    change_both(&mut routes, &mut owner, 11);
    assert_eq!(routes.finish_load(load), Applied::Advanced(owner.position(B).unwrap()));
    assert_eq!(routes.digest(B), owner.digest(B));
    assert_eq!(sorted(routes.snapshot(B)), sorted(owner.snapshot(B)));
    assert!(routes.start_load(B, snapshot.digest()).is_err(), "it is right now");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_scan_gives_what_the_table_holds_at_its_end(
        steps in vec((0..FILTERS + 3_000, 0..3usize), 0..30),
    ) {
        let mut routes = filled(FILTERS, 1_000);
        let mut scan = routes.start_scan(B).unwrap();
        let mut scanned = Scanned::More;
        for (n, slices) in steps {
            change(&mut routes, n);
            for _ in 0..slices {
                if scanned == Scanned::More {
                    scanned = routes.scan(&mut scan);
                    if scanned == Scanned::All {
                        prop_assert_eq!(Some(scan.digest()), routes.digest(B));
                        let snapshot = scan.take_snapshot();
                        prop_assert!(sorted(Some(snapshot)) == sorted(routes.snapshot(B)));
                    }
                }
            }
        }
        if scanned == Scanned::More {
            finish(&routes, &mut scan);
            prop_assert!(sorted(Some(scan.take_snapshot())) == sorted(routes.snapshot(B)));
        }
    }

    /// During a load, the table shows the old routes with newer changes applied.
    #[test]
    fn snapshot_load_is_atomic(
        steps in vec((0..600usize, 1..300usize), 1..20),
        newer in 0..30u64,
    ) {
        let owner = filled(500, 1_000);
        let Some(Snapshot { keys, .. }) = owner.snapshot(B) else { panic!("B is known") };
        let mut routes = filled(300, 1_000);
        routes.set_live(B, true);
        let snapshot = Snapshot { owner: B, position: at(3, 300 + newer), keys };
        let Ok(mut load) = routes.start_load(B, snapshot.digest()) else { panic!("it is new") };
        prop_assert_eq!(
            routes.start_load(B, snapshot.digest()).map(|_| ()),
            Err(Applied::Duplicate(at(3, 300))),
            "another one beside it"
        );
        let mut rest = snapshot.keys.as_slice();
        let mut history = filled(300, 1_000);
        for &(n, slice) in &steps {
            let (now, later) = rest.split_at(slice.min(rest.len()));
            routes.load(&mut load, now);
            rest = later;
            change(&mut routes, n);
            change(&mut history, n);
            prop_assert_eq!(sorted(routes.snapshot(B)), sorted(history.snapshot(B)));
            prop_assert_eq!(routes.all_routes().count(), routes.len());
        }
        routes.load(&mut load, rest);
        let applied = routes.finish_load(load);
        let changes = steps.len() as u64;
        if newer < changes {
            prop_assert_eq!(applied, Applied::Duplicate(at(3, 300 + changes)));
            prop_assert_eq!(sorted(routes.snapshot(B)), sorted(history.snapshot(B)));
        } else {
            prop_assert_eq!(applied, Applied::Advanced(at(3, 300 + newer)));
            prop_assert_eq!(sorted(routes.snapshot(B)), sorted(Some(snapshot)));
        }
        prop_assert!(routes.is_live(B));
        sweep_all(&mut routes);
        prop_assert_eq!(routes.held().filters, routes.len());
        prop_assert_eq!(routes.digest(B), routes.snapshot(B).map(|snapshot| snapshot.digest()));
    }
}

#[test]
fn scan_finishes_although_changes_overflow_the_log() {
    let mut routes = filled(FILTERS, 10);
    let mut scan = routes.start_scan(B).unwrap();
    let mut slices = 0;
    loop {
        (0..20).for_each(|n| change(&mut routes, n));
        slices += 1;
        if routes.scan(&mut scan) == Scanned::All {
            break;
        }
    }
    assert!((20..60).contains(&slices), "{slices} slices");
    assert!(sorted(Some(scan.take_snapshot())) == sorted(routes.snapshot(B)));
}

#[test]
fn scan_does_not_restart_if_the_log_covers_the_changes_between_two_slices() {
    let mut routes = filled(FILTERS, 10);
    let undisturbed = finish(&routes, &mut routes.start_scan(B).unwrap());
    let (mut scan, mut slices) = (routes.start_scan(B).unwrap(), 1);
    while routes.scan(&mut scan) == Scanned::More {
        (0..10).for_each(|n| change(&mut routes, slices * 10 + n));
        slices += 1;
    }
    assert!(slices <= undisturbed + 1, "{slices} slices instead of {undisturbed}");
    assert!(sorted(Some(scan.take_snapshot())) == sorted(routes.snapshot(B)));
}

#[test]
fn a_held_log_keeps_more_changes_until_the_hold_ends() {
    let mut routes = Routes::new(A, 1, 10);
    let hold = routes.hold_own_log();
    (0..100).for_each(|n| _ = routes.advertise(&numbered(n)));
    assert!(matches!(routes.tail(A, at(1, 0), 1), Tail::Delta(_)));
    (100..1_000).for_each(|n| _ = routes.advertise(&numbered(n)));
    assert_eq!(routes.held().log_len, 160);
    routes.release_own_log(hold);
    assert_eq!((routes.held().log_len, routes.held().log_room), (10, 11));
}

#[test]
fn an_own_route_shares_the_text_of_its_filter() {
    let mut routes = Routes::new(A, 1, 10);
    let keys = [key("a/#"), key("b")];
    keys.iter().for_each(|key| _ = routes.advertise(key));
    let text = |key: &RouteKey| key.filter.as_str().as_ptr();
    assert!(routes.all_routes().map(|(key, _)| text(&key)).eq(keys.iter().map(text)));
}

#[test]
fn scan_ends_with_its_owner_and_restarts_on_a_new_incarnation() {
    let mut routes = filled(FILTERS, 100);
    let mut scan = routes.start_scan(B).unwrap();
    assert_eq!(routes.scan(&mut scan), Scanned::More);
    routes.on_delta(&delta(B, at(4, 0), &[adv("new")]));
    finish(&routes, &mut scan);
    assert_eq!(scan.take_snapshot(), snapshot(B, at(4, 1), &["new"]));

    let mut scan = routes.start_scan(B).unwrap();
    assert_eq!(routes.scan(&mut scan), Scanned::More);
    routes.forget(B);
    assert_eq!(routes.scan(&mut scan), Scanned::Gone);
}

#[test]
fn snapshot_of_an_owner_forgotten_during_load_is_swept_out() {
    let mut routes = filled(100, 100);
    let newer = snapshot(B, at(3, 200), &["x", "y"]);
    let Ok(mut load) = routes.start_load(B, newer.digest()) else { panic!("it is new") };
    routes.load(&mut load, &newer.keys);
    assert_eq!(routes.forget(B), 100);
    assert_eq!(routes.finish_load(load), Applied::Forgotten);
    sweep_all(&mut routes);
    assert_eq!((routes.held().filters, routes.len()), (0, 0));
}

/// An index in use is not given to a second owner, and one that is swept out is.
#[test]
fn node_index_is_not_reused_until_it_is_swept_out() {
    let mut routes = filled(FILTERS, 100);
    let before = routes.index(B).unwrap();
    routes.on_delta(&delta(B, at(4, 0), &[adv("site/0/state")]));
    assert_ne!(routes.index(B), Some(before));
    routes.set_live(C, true);
    assert_ne!(routes.index(C), Some(before));
    assert_eq!(filters(&routes, B), ["site/0/state"]);
    let mut free = None;
    while routes.is_sweeping() {
        assert_eq!(free, None);
        free = routes.sweep();
    }
    assert_eq!(free, Some(before));
    routes.set_live(NodeId::new(0xd), true);
    assert_eq!(routes.index(NodeId::new(0xd)), Some(before));
    assert_eq!(routes.held().filters, 1);
}
