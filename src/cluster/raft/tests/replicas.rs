//! The table, and the nodes' own claims.

use std::time::Instant;

use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock;
use proptest::prelude::*;

use super::{commit, join, key, node};
use crate::raft::claims::{Grant, Predecessor};
use crate::raft::command::{Batch, Command, Decision, Proposal};
use crate::raft::proposals::{Proposals, Ticket};
use crate::raft::replica::{Outcomes, Replica};
use crate::raft::table::{Mode, Table};

fn claim(client: u8, is_persistent: bool) -> Command {
    Command::Claim { client: key(client), stamp: 0, is_persistent }
}

fn decide(table: &mut Table, term: u64, decision: Decision) {
    let proposal = Proposal::Decisions { term, decisions: vec![decision] };
    table.apply(table.head.applied + 1, 1, Some(&proposal), &mut Vec::new());
}

fn joined(disks: &[bool]) -> Table {
    let mut table = Table::default();
    (1..).zip(disks).for_each(|(number, has_disk)| commit(&mut table, number, vec![join(*has_disk)]));
    table
}

#[test]
fn late_release_leaves_the_claim_of_another_connection() {
    let mut table = joined(&[true, true]);
    commit(&mut table, 1, vec![claim(9, false)]);
    let first = table.get(key(9)).unwrap();
    for by in [2, 1] {
        commit(&mut table, by, vec![claim(9, false)]);
        commit(&mut table, 1, vec![Command::Release { client: key(9), epoch: first.epoch }]);
        assert!(table.get(key(9)).is_some_and(|it| first.epoch < it.epoch));
    }
    let epoch = table.get(key(9)).unwrap().epoch;
    commit(&mut table, 1, vec![Command::Release { client: key(9), epoch }]);
    assert_eq!(table.get(key(9)), None);
}

#[test]
fn out_counts_only_in_its_term_and_for_its_join() {
    let mut table = joined(&[true]);
    for (term, since, is_in) in [(2, 1, true), (1, 0, true), (1, 1, false)] {
        decide(&mut table, term, Decision::Out { node: node(1), since });
        assert_eq!(table.head.is_in(node(1)), is_in, "term {term}, since {since}");
    }
    commit(&mut table, 1, vec![claim(9, false)]);
    assert_eq!(table.claim_count(), 0, "a node that is out gets no claim");
}

#[test]
fn sweep_keeps_the_sessions_that_return_with_a_disk() {
    let check = |has_disk, then: &[Command], expected: &[u8]| {
        let mut table = joined(&[has_disk, true]);
        commit(&mut table, 1, vec![claim(1, true), claim(2, false), Command::Leave]);
        commit(&mut table, 2, [claim(3, false)].into_iter().chain(then.to_vec()).collect());
        let through = table.head.changed_at;
        decide(&mut table, 1, Decision::Sweep { through: through - 1 });
        assert_eq!(table.claim_count(), 3, "the watermark has not passed the change");
        decide(&mut table, 1, Decision::Sweep { through });
        assert_eq!(table.claims().map(|(client, _)| client.0[0]).collect::<Vec<_>>(), expected);
    };
    let adopt = || Command::Adopt { node: node(1), life: 1, has_ended: false };
    let adopted = || Command::Adopted { node: node(1), life: 1 };
    check(true, &[], &[1, 3]);
    check(false, &[], &[3]);
    check(true, &[adopt()], &[1, 3]);
    check(true, &[adopted()], &[1, 3]);
    check(true, &[adopt(), adopted()], &[3]);
    check(true, &[Command::Forget { node: node(1) }], &[3]);
}

#[test]
fn first_adopter_of_a_node_that_is_out_counts() {
    let mut table = joined(&[true, true, true]);
    let adopt = |table: &mut Table, by| {
        commit(table, by, vec![Command::Adopt { node: node(1), life: 1, has_ended: false }]);
        table.head.nodes[&node(1)].adopter
    };
    assert_eq!(adopt(&mut table, 2), None);
    commit(&mut table, 1, vec![Command::Leave]);
    assert_eq!([adopt(&mut table, 3), adopt(&mut table, 2)], [Some(node(3)); 2]);
    commit(&mut table, 3, vec![Command::Leave]);
    assert_eq!(adopt(&mut table, 2), Some(node(2)));
}

#[test]
fn disabled_flock_does_not_become_strict_again() {
    let mut table = joined(&[true]);
    decide(&mut table, 1, Decision::Strict);
    assert_eq!(table.head.mode, Mode::Strict);
    commit(&mut table, 1, vec![Command::Disable]);
    decide(&mut table, 1, Decision::Strict);
    assert_eq!(table.head.mode, Mode::Disabled);
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        any::<bool>().prop_map(join),
        Just(Command::Leave),
        (0..4_u8, 0..50_u64, any::<bool>()).prop_map(|(it, stamp, is_persistent)| Command::Claim {
            client: key(it),
            stamp,
            is_persistent
        }),
        (0..4_u8, 0..50_u64).prop_map(|(it, stamp)| Command::Hold {
            client: key(it),
            stamp,
            is_persistent: true
        }),
        (0..4_u8, 0..50_u64).prop_map(|(it, epoch)| Command::Release { client: key(it), epoch }),
    ]
}

proptest! {
    /// One table gets each batch once. The other gets some again, and is restored from snapshots on the way.
    #[test]
    fn repeated_batches_and_snapshots_change_nothing_and_epochs_only_rise(
        steps in prop::collection::vec((1..4_u8, prop::collection::vec(command(), 0..4), any::<(bool, usize)>()), 0..40),
    ) {
        let (mut plain, mut troubled, mut sent, mut highest) = (Table::default(), Table::default(), Vec::new(), [0; 4]);
        for (index, (from, commands, (is_restored, again))) in (1..).zip(steps) {
            let batch = Batch { node: node(from), life: 1, number: index, commands };
            sent.push(batch.clone());
            let repeated = vec![batch.clone(), sent[again % sent.len()].clone()];
            plain.apply(index, 1, Some(&Proposal::Batches(vec![batch])), &mut Vec::new());
            troubled.apply(index, 1, Some(&Proposal::Batches(repeated)), &mut Vec::new());
            if is_restored {
                troubled = Table::decode(&troubled.encode()).unwrap();
            }
            prop_assert_eq!(&plain, &troubled);
            for (client, ownership) in plain.claims() {
                let before = std::mem::replace(&mut highest[usize::from(client.0[0])], ownership.epoch);
                prop_assert!(before <= ownership.epoch);
            }
        }
    }
}

/// Nodes that apply every entry at once.
struct Flock {
    now: Instant,
    nodes: Vec<Replica>,
}

impl Flock {
    fn new(count: u8) -> Self {
        let replica = |number| Replica::new(node(number), Proposals::new(node(number), 1, 0, 16));
        let mut flock = Self { now: clock::now(), nodes: (0..count).map(replica).collect() };
        for at in 0..flock.nodes.len() {
            flock.nodes[at].proposals.add(join(true));
            flock.commit(at);
        }
        flock
    }

    fn commit(&mut self, at: usize) -> Outcomes {
        self.nodes[at].proposals.hurry();
        let entry = Proposal::Batches(self.nodes[at].proposals.batch().cloned().into_iter().collect());
        let (index, mut outcomes) = (self.nodes[at].table.head.applied + 1, Outcomes::new());
        self.nodes.iter_mut().for_each(|node| node.apply(self.now, (index, 1), Some(&entry), &mut outcomes));
        outcomes
    }

    fn claim(&mut self, at: usize) -> (Ticket, Grant) {
        self.nodes[at].claim(key(9), &ClientId::parse("c", 9).unwrap(), 0, true).unwrap();
        let [(ticket, Some(grant))] = self.commit(at)[..] else { panic!("no grant") };
        (ticket, grant)
    }

    /// Compares the node's claims with a session that it has or lacks, and commits the result.
    fn audit(&mut self, at: usize, session: Option<bool>) {
        for audit in self.nodes[at].audits(16) {
            self.nodes[at].on_audit(self.now, &audit, session, 0);
        }
        self.commit(at);
    }

    fn owner(&self) -> Option<u32> {
        self.nodes[0].table.get(key(9)).map(|ownership| ownership.seat - 1)
    }
}

#[test]
fn later_claim_waits_for_the_earlier_one_and_inherits_its_predecessor() {
    let mut flock = Flock::new(3);
    let (first, _) = flock.claim(0);
    flock.nodes[0].finish(first);
    let ((second, earlier), (_, later)) = (flock.claim(1), flock.claim(2));
    assert_eq!(flock.nodes[1].fence(key(9), later.index, later.epoch), None);
    flock.nodes[1].abandon(second, None);
    assert_eq!(flock.nodes[1].fence(key(9), later.index, later.epoch), Some(earlier.before));
    assert_eq!(flock.nodes[0].fence(key(9), later.index, later.epoch), Some(Predecessor::None));
    assert_eq!(flock.nodes[0].fence(key(9), later.index + 1, later.epoch), None, "the claim is not applied");
    flock.commit(1);
    assert_eq!(flock.owner(), Some(2), "the claim does not go back past a later one");
}

#[test]
fn displaced_connection_holds_the_watermark_until_its_claim_comes_back() {
    let mut flock = Flock::new(2);
    let (first, _) = flock.claim(0);
    flock.nodes[0].finish(first);
    let (second, grant) = flock.claim(1);
    assert_eq!(flock.nodes[0].claims.progress(99), grant.index - 1);
    flock.nodes[1].abandon(second, None);
    flock.commit(1);
    assert_eq!((flock.owner(), flock.nodes[0].claims.progress(99)), (Some(0), 99));
}

#[test]
fn return_of_a_waiting_claim_leaves_an_older_connection_displaced() {
    let mut flock = Flock::new(3);
    let (connected, _) = flock.claim(0);
    flock.nodes[0].finish(connected);
    let ((_, rival), (own, _), (refused, _)) = (flock.claim(1), flock.claim(0), flock.claim(2));
    flock.nodes[2].abandon(refused, None);
    flock.commit(2);
    assert_eq!((flock.owner(), flock.nodes[0].claims.progress(99)), (Some(0), rival.index - 1));
    let (refused, _) = flock.claim(2);
    flock.nodes[0].finish(own);
    flock.nodes[2].abandon(refused, None);
    flock.commit(2);
    assert_eq!((flock.owner(), flock.nodes[0].claims.progress(99)), (Some(0), 99));
}

#[test]
fn claim_follows_its_session() {
    let mut flock = Flock::new(2);
    let (ticket, _) = flock.claim(0);
    flock.audit(0, None);
    assert_eq!(flock.owner(), Some(0), "the client is still connecting");
    flock.nodes[0].finish(ticket);
    flock.nodes[1].on_session(key(9), &ClientId::parse("c", 9).unwrap());
    flock.audit(1, Some(true));
    assert_eq!(flock.owner(), Some(0), "a session alone takes no claim away");
    flock.audit(0, None);
    assert_eq!(flock.owner(), None);
    flock.audit(1, Some(true));
    assert_eq!(flock.owner(), Some(1));
}
