//! Leak tests: churn of routes and owners leaves no growing state.

use super::*;
use crate::frame::ControlFrame;
use crate::routing::frame::RouteFrame;

/// The sizes of a table's internal state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) owners: usize,
    pub(crate) places: usize,
    pub(crate) floors: usize,
    /// Indexes reserved for loads and sweeps.
    pub(crate) taken: usize,
    pub(crate) routes: usize,
    pub(crate) filters: usize,
    /// Heap size of the index, excluding filter text.
    pub(crate) index_bytes: usize,
    /// Total length and capacity of all logs.
    pub(crate) log_len: usize,
    pub(crate) log_room: usize,
    /// Whether a peer is still being sent a snapshot, or the changes since.
    pub(crate) is_log_held: bool,
}

impl Routes {
    /// Counts everything that could grow.
    pub(crate) fn held(&self) -> Held {
        let logs = self.owners.iter().flatten().map(Owner::log_held);
        let (log_len, log_room) = logs.fold((0, 0), |(len, room), log| (len + log.0, room + log.1));
        Held {
            owners: self.by_id.len(),
            places: self.owners.len(),
            floors: self.floors.len(),
            taken: self.taken.len() + self.loading.len() + self.sweeping.len(),
            routes: self.len(),
            filters: self.index.len(),
            index_bytes: self.index.heap_bytes(),
            log_len,
            log_room,
            is_log_held: self.own().is_log_held(),
        }
    }
}

const LOG_LEN_MAX: usize = 1_000;

/// A filter that no other number gives, with and without wildcards, in tries of different depth.
fn numbered(n: usize) -> RouteKey {
    key(&match n % 4 {
        0 => format!("site/{}/{n}/state", n % 7),
        1 => format!("site/{}/{n}/+", n % 7),
        2 => format!("+/{n}/#"),
        _ => format!("!site/{n}/+/deep/down/+/#"),
    })
}

/// Applies what the owner has and the peer has not, through the bytes of frames.
fn tell(owner: &Routes, peer: &mut Routes) {
    loop {
        let since = peer.position(owner.me()).unwrap_or(LogPosition::NONE);
        let Tail::Delta(delta) = owner.tail(owner.me(), since, 512) else { return };
        let mut frame = Vec::new();
        RouteFrame::Delta(delta).encode(&mut frame).unwrap();
        let Ok(RouteFrame::Delta(delta)) = RouteFrame::from_bytes(&frame) else { panic!("not a delta") };
        assert!(matches!(peer.on_delta(&delta), Applied::Advanced(_)));
    }
}

fn check_pairs(pairs: usize) {
    // Number of routes that exist at the same time.
    const WIDTH: usize = 64;
    let (mut owner, mut peer) = (Routes::new(A, 1, LOG_LEN_MAX), Routes::new(B, 1, LOG_LEN_MAX));
    for n in 0..pairs + WIDTH {
        if n < pairs {
            owner.advertise(&numbered(n));
        }
        if let Some(old) = n.checked_sub(WIDTH) {
            owner.withdraw(&numbered(old));
        }
        if n % 256 == 0 {
            tell(&owner, &mut peer);
        }
        if n % 20_000 == 0 {
            for table in [&owner, &peer] {
                let held = table.held();
                assert!(held.filters <= WIDTH && held.log_len <= LOG_LEN_MAX, "after {n} pairs: {held:?}");
                assert!(held.index_bytes < 64 * 1_024, "after {n} pairs: {held:?}");
            }
        }
    }
    tell(&owner, &mut peer);
    assert_eq!(owner.own_position(), at(1, 2 * pairs as u64));
    let nothing = Digest { position: at(1, 2 * pairs as u64), count: 0, hash: 0 };
    assert_eq!((owner.digest(A), peer.digest(A)), (Some(nothing), Some(nothing)));
    for (table, owners) in [(&owner, 1), (&peer, 2)] {
        let held = table.held();
        assert_eq!((held.owners, held.floors, held.routes, held.filters), (owners, 0, 0, 0), "{held:?}");
        assert_eq!((held.log_len, held.places), (LOG_LEN_MAX, owners), "{held:?}");
        assert!(held.log_room <= 2 * (LOG_LEN_MAX + 1), "{held:?}");
        assert!(held.index_bytes < 32 * 1_024, "{held:?}");
    }
}

#[test]
fn a_million_pairs_of_advertise_and_withdraw_leave_no_residue() {
    check_pairs(1_000_000);
}

/// Nodes that come and go leave a floor at the most, and their number is bounded.
#[test]
fn owners_that_come_and_go_leave_no_more_than_their_floors() {
    let mut routes = Routes::new(A, 1, LOG_LEN_MAX);
    for life in 1..=2_000 {
        for (owner, changes) in [(B, [adv("a"), adv("b")]), (NodeId::new(life + 100), [adv("c"), adv("a")])] {
            routes.set_live(owner, true);
            let since = LogPosition::start_of(u64::try_from(life).unwrap());
            assert!(matches!(routes.on_delta(&delta(owner, since, &changes)), Applied::Advanced(_)));
            routes.forget(owner);
            sweep_all(&mut routes);
        }
    }
    sweep_all(&mut routes);
    let held = routes.held();
    assert_eq!((held.routes, held.filters, held.log_len, held.taken), (0, 0, 0, 0), "{held:?}");
    assert_eq!((held.floors, held.places), (2_001, 2), "{held:?}");
}

#[test]
fn the_logs_of_many_peers_share_one_limit() {
    let mut routes = Routes::new(A, 1, 20_000);
    let changes: Vec<Change> = (0..6_000).map(|n| Change::Advertise(numbered(n))).collect();
    let owners = || (100..108).map(NodeId::new);
    owners().for_each(|owner| {
        routes.set_live(owner, true);
    });
    for owner in owners() {
        assert_eq!(routes.on_delta(&delta(owner, at(1, 0), &changes)), Applied::Advanced(at(1, 6_000)));
        assert_eq!(routes.tail(owner, at(1, 999), 1), Tail::SnapshotNeeded);
    }
    assert_eq!(routes.held().log_len, 40_000);
}
