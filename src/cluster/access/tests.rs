//! The laws of the merge, and the exchange between replicas over connections that break.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::AccessEntry;
use super::frame::AccessFrame;
use super::peer::{Peer, Sending};
use super::table::Table;
use crate::frame::ControlFrame;
use crate::node_id::NodeId;
use crate::stamp::Stamp;

fn stamp(time: u64, node: usize) -> Stamp {
    Stamp { time, node: NodeId::new(node as u128) }
}

/// Entries with few keys and times, so that they collide in every field.
fn entries() -> impl Strategy<Value = Vec<AccessEntry>> {
    let entry = ("(user|rule):[ab]", 0..3_u64, 0..3_u64, 0..2_usize, proptest::option::of("[xy]")).prop_map(
        |(key, since, later, node, value)| AccessEntry {
            key,
            since: stamp(since, node),
            stamp: stamp(since + later, node),
            value,
        },
    );
    proptest::collection::vec(entry, 0..12)
}

fn merged(parts: &[&[AccessEntry]]) -> Table {
    let mut table = Table::default();
    parts.concat().into_iter().for_each(|entry| table.merge(entry).unwrap());
    table
}

fn content(table: &Table) -> Vec<AccessEntry> {
    table.after("").map(|entry| (**entry).clone()).collect()
}

proptest! {
    #[test]
    fn the_merge_is_commutative_associative_and_idempotent(a in entries(), b in entries(), c in entries()) {
        let all = merged(&[&a, &b, &c]);
        let grouped = content(&merged(&[&b, &c]));
        for other in [merged(&[&c, &b, &a]), merged(&[&a, &grouped]), merged(&[&a, &b, &a, &c, &c, &b])] {
            prop_assert_eq!(content(&other), content(&all));
            prop_assert_eq!(other.digests(), all.digests());
        }
    }

    #[test]
    fn counts_and_the_order_of_changes_follow_the_content(all in entries()) {
        let (table, mut again) = (merged(&[&all]), Table::default());
        let users = content(&table).iter().filter(|it| it.kind() == "user" && it.value.is_some()).count();
        prop_assert_eq!(table.count("user"), users);
        table.since(0).for_each(|(_, entry)| again.merge((**entry).clone()).unwrap());
        prop_assert_eq!(content(&again), content(&table));
        prop_assert_eq!(again.last(), table.len() as u64);
        prop_assert_eq!(AccessEntry::decode_all(&AccessEntry::encode_all(&all).unwrap()), Some(all));
    }

    /// A confirmed change is at the peer, and all replicas agree once their connections hold.
    #[test]
    fn replicas_converge_and_confirm_only_what_they_have(
        steps in proptest::collection::vec((0..6_u8, 0..3_usize, 1..3_usize, "user:[a-d]", any::<bool>()), 0..80),
    ) {
        let mut flock = Flock::new(3);
        let mut written = Vec::new();
        for (time, (step, from, offset, key, removes)) in (1..).zip(steps) {
            let to = (from + offset) % 3;
            match step {
                0 => {
                    let table = &mut flock.tables[from];
                    table.write(&key, (!removes).then(|| time.to_string()), stamp(time, from)).unwrap();
                    written.extend(table.since(table.last() - 1).map(|(number, it)| (from, number, it.clone())));
                }
                1 => flock.reconnect(from, to),
                2 | 3 => _ = flock.send(from, to),
                _ => flock.deliver(from, to),
            }
            for (_, _, entry) in written.iter().filter(|it| it.0 == from && it.1 <= flock.confirmed(from, to)) {
                let held = content(&flock.tables[to]);
                prop_assert!(held.iter().any(|it| it.key == entry.key && entry.rank() <= it.rank()));
            }
        }
        flock.settle();
        for (from, to) in flock.pairs() {
            prop_assert_eq!(content(&flock.tables[from]), content(&flock.tables[to]));
            prop_assert_eq!(flock.confirmed(from, to), flock.tables[from].last());
        }
    }
}

#[test]
fn a_removal_wins_over_a_later_change_that_did_not_know_of_it() {
    let mut flock = Flock::new(2);
    let write = |flock: &mut Flock, node: usize, value: Option<&str>, time| {
        flock.tables[node].write("user:fin", value.map(str::to_owned), stamp(time, node)).unwrap();
    };
    write(&mut flock, 0, Some("first"), 1);
    flock.settle();
    write(&mut flock, 0, None, 2);
    write(&mut flock, 1, Some("second"), 3);
    flock.settle();
    assert!(flock.tables.iter().all(|table| table.get("user:fin").is_none()));
    write(&mut flock, 1, Some("added again"), 4);
    flock.settle();
    assert!(flock.tables.iter().all(|table| table.get("user:fin").is_some()));
}

#[test]
fn a_returning_node_gets_only_the_buckets_that_differ() {
    const USERS: u64 = 10_000;
    let mut flock = Flock::new(2);
    for user in 0..USERS {
        flock.tables[0].write(&format!("user:{user}"), Some("hash".to_owned()), stamp(user, 0)).unwrap();
    }
    flock.settle();
    let mut restarted = Flock { tables: flock.tables, ..Flock::new(2) };
    restarted.tables[0].write("user:7", None, stamp(USERS, 0)).unwrap();
    restarted.settle();
    assert_eq!(restarted.tables[1].count("user"), USERS as usize - 1);
    assert!(restarted.entries_sent < 200, "{}", restarted.entries_sent);
}

#[test]
fn a_node_confirms_nothing_that_it_has_refused_or_not_settled() {
    let table =
        merged(&[&[AccessEntry { key: "a".into(), since: stamp(1, 0), stamp: stamp(1, 0), value: None }]]);
    let confirms = |has_taken_all, settled| {
        let mut peer = Peer::new(1);
        peer.on_entries(&table, Some(9), has_taken_all);
        Sending::default().next(&table, Some(&mut peer), settled).contains(&AccessFrame::Confirmed(9))
    };
    assert_eq!([confirms(true, 1), confirms(false, 1), confirms(true, 0)], [true, false, false]);
}

/// The sender's progress, and the frames in transit.
type Connection = (Sending, VecDeque<Vec<u8>>);

/// Replicas with one connection in each direction, indexed by sender and receiver.
struct Flock {
    tables: Vec<Table>,
    peers: Vec<Vec<Option<Peer>>>,
    connections: Vec<Vec<Connection>>,
    entries_sent: usize,
}

impl Flock {
    fn new(count: usize) -> Self {
        fn many<T: Default>(count: usize) -> Vec<T> {
            std::iter::repeat_with(T::default).take(count).collect()
        }
        Self {
            tables: many(count),
            peers: (0..count).map(|_| many(count)).collect(),
            connections: (0..count).map(|_| many(count)).collect(),
            entries_sent: 0,
        }
    }

    fn pairs(&self) -> Vec<(usize, usize)> {
        let all = 0..self.tables.len();
        all.clone().flat_map(|from| all.clone().map(move |to| (from, to))).filter(|(a, b)| a != b).collect()
    }

    fn confirmed(&self, from: usize, to: usize) -> u64 {
        self.peers[from][to].as_ref().map_or(0, |peer| peer.confirmed)
    }

    /// Loses the frames in transit.
    fn reconnect(&mut self, from: usize, to: usize) {
        self.connections[from][to] = Default::default();
    }

    /// Returns whether frames are in transit.
    fn send(&mut self, from: usize, to: usize) -> bool {
        let (table, (sending, frames)) = (&self.tables[from], &mut self.connections[from][to]);
        for frame in sending.next(table, self.peers[from][to].as_mut(), table.last()) {
            let mut bytes = Vec::new();
            frame.encode(&mut bytes).unwrap();
            frames.push_back(bytes);
        }
        !frames.is_empty()
    }

    fn deliver(&mut self, from: usize, to: usize) {
        let Some(bytes) = self.connections[from][to].1.pop_front() else { return };
        let (table, peer) = (&mut self.tables[to], self.peers[to][from].get_or_insert_with(|| Peer::new(1)));
        match AccessFrame::from_bytes(&bytes).unwrap() {
            AccessFrame::Digests(digests) => peer.on_digests(table, &digests),
            AccessFrame::Confirmed(number) => peer.on_confirmed(table, number),
            AccessFrame::Entries { entries, complete } => {
                self.entries_sent += entries.len();
                entries.into_iter().for_each(|entry| table.merge(entry).unwrap());
                peer.on_entries(table, complete, true);
            }
        }
    }

    /// Runs until no node has anything to say.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            let busy: Vec<_> = self.pairs().into_iter().filter(|(from, to)| self.send(*from, *to)).collect();
            if busy.is_empty() {
                return;
            }
            busy.into_iter().for_each(|(from, to)| self.deliver(from, to));
        }
        panic!("the nodes do not stop talking");
    }
}
