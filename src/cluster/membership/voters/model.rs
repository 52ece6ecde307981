//! A model check of the [`Agreement`]: a search through every state that three to five nodes can reach.
//!
//! The network is the set of all votes that were ever sent. A node may act on any of them, in any order, or on none, which
//! covers lost, repeated and late frames. Each step builds the node anew from its stored vote, so it may have crashed before
//! any step. A crash before a vote is stored leaves the state as it was, because no peer has seen that vote.
//!
//! The search is bounded by the number of ballots. They may compete for one record, or choose several in a row.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{Agreement, Vote, Voter, VoterRecord};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The index of a vote in [`Model::votes`].
type VoteId = u16;
/// A node's index, and a vote that it has sent.
type Sent = (u8, VoteId);

/// Stands for the sender of a vote that has only a record, where it does not matter who has sent it.
const ANY_NODE: u8 = u8::MAX;

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    stored: Vec<VoteId>,
    sent: BTreeSet<Sent>,
    ballots_left: u8,
}

struct Model {
    nodes: u8,
    /// The nodes that start ballots, each with the nodes whose votes it wants to add or remove.
    proposers: Vec<(u8, Vec<u8>)>,
    /// A node that takes no step, and so keeps the first record.
    stopped: Option<u8>,
    votes: Vec<Vote>,
    vote_ids: BTreeMap<Vote, VoteId>,
    /// The result of each step that was taken, by the node, its stored vote and the votes that it has received.
    steps: HashMap<(Sent, Vec<Sent>), VoteId>,
}

fn id(node: u8) -> NodeId {
    NodeId::new(u128::from(node) + 1)
}

impl Model {
    fn intern(&mut self, vote: &Vote) -> VoteId {
        *self.vote_ids.entry(vote.clone()).or_insert_with(|| {
            self.votes.push(vote.clone());
            VoteId::try_from(self.votes.len() - 1).unwrap()
        })
    }

    fn vote(&self, vote: VoteId) -> &Vote {
        &self.votes[usize::from(vote)]
    }

    /// A node that has restarted, received these votes, and acted on them.
    fn run(&self, (node, stored): Sent, received: &[Sent]) -> Agreement {
        let mut agreement = Agreement::new(id(node), self.vote(stored).clone());
        for (peer, vote) in received.iter().filter(|(peer, _)| *peer != node) {
            agreement.on_vote(id(*peer), self.vote(*vote).clone());
        }
        if let Some(latest) = agreement.later_records().map(|(_, record)| record).max().cloned() {
            agreement.install(latest);
        }
        let wanted = self.wanted(node, agreement.record().unwrap());
        agreement.advance(wanted.as_ref());
        agreement
    }

    fn wanted(&self, node: u8, record: &VoterRecord) -> Option<VoterRecord> {
        let (_, targets) = self.proposers.iter().find(|(proposer, _)| *proposer == node)?;
        let mut voters = record.voters.clone();
        for target in targets {
            if voters.remove(&id(*target)).is_none() {
                voters.insert(id(*target), Voter::default());
            }
        }
        Some(record.next(voters, None))
    }

    /// The sets of votes that can make a difference to a node: each single one, each set of promises for a ballot, and all
    /// acceptances of a ballot.
    fn deliveries(&self, state: &State) -> Vec<Vec<Sent>> {
        let mut deliveries: Vec<Vec<Sent>> = state.sent.iter().map(|sent| vec![*sent]).collect();
        let mut phases: BTreeMap<_, Vec<Sent>> = BTreeMap::new();
        for sent in &state.sent {
            let vote = self.vote(sent.1);
            if let Some((ballot, is_accepted)) = vote.progress() {
                phases.entry((vote.record(), ballot, is_accepted)).or_default().push(*sent);
            }
        }
        for ((_, _, is_accepted), votes) in phases {
            if is_accepted {
                deliveries.push(votes);
            } else {
                deliveries.extend(subsets(&votes).filter(|subset| 1 < subset.len()));
            }
        }
        deliveries
    }

    fn successors(&mut self, state: &State) -> Vec<State> {
        let mut successors = Vec::new();
        let mut push = |model: &Self, node: u8, vote: VoteId, ballots: u8| {
            if state.stored[usize::from(node)] != vote {
                let mut next = state.clone();
                next.stored[usize::from(node)] = vote;
                let sender = if model.vote(vote).progress().is_some() { node } else { ANY_NODE };
                next.sent.insert((sender, vote));
                next.ballots_left -= ballots;
                successors.push(next);
            }
        };
        let stopped = self.stopped;
        for received in self.deliveries(state) {
            for node in (0..self.nodes).filter(|node| Some(*node) != stopped) {
                let step = ((node, state.stored[usize::from(node)]), received.clone());
                let vote = self.steps.get(&step).copied().unwrap_or_else(|| {
                    let agreement = self.run(step.0, &step.1);
                    let vote = self.intern(agreement.own());
                    self.steps.insert(step, vote);
                    vote
                });
                push(self, node, vote, 0);
            }
        }
        if 0 < state.ballots_left {
            for (node, _) in self.proposers.clone() {
                let stored = self.vote(state.stored[usize::from(node)]).clone();
                let mut agreement = Agreement::new(id(node), stored);
                agreement.begin_ballot();
                let vote = self.intern(agreement.own());
                push(self, node, vote, 1);
            }
        }
        successors
    }

    /// All records that any node has ever had must form one line, in which each was proposed to follow the one before.
    fn check_one_history(&self, state: &State) -> usize {
        let records: BTreeSet<&VoterRecord> =
            state.sent.iter().filter_map(|(_, vote)| self.vote(*vote).record()).collect();
        for (earlier, later) in records.iter().zip(records.iter().skip(1)) {
            assert_eq!(**later, earlier.next(later.voters.clone(), None), "two records were chosen");
        }
        records.len()
    }

    /// However the nodes are split in two, at most one side may serve once its nodes have exchanged their votes.
    fn check_one_majority(&self, stored: &[VoteId]) {
        let all: Vec<Sent> = (0..self.nodes).zip(stored.iter().copied()).collect();
        let serves = |side: &[Sent]| {
            let is_inside = |voter: NodeId| side.iter().any(|(node, _)| id(*node) == voter);
            side.iter().any(|node| {
                let agreement = self.run(*node, side);
                agreement.records().all(|record| record.has_majority(|voter| is_inside(voter).into()))
            })
        };
        for side in subsets(&all[1..]) {
            let other: Vec<Sent> = all.iter().copied().filter(|node| !side.contains(node)).collect();
            assert!(!(serves(&side) && serves(&other)), "both {side:?} and {other:?} have a majority");
        }
    }
}

fn subsets(items: &[Sent]) -> impl Iterator<Item = Vec<Sent>> {
    (0..1_usize << items.len()).map(|mask| {
        let chosen = items.iter().enumerate().filter(|(index, _)| mask >> index & 1 == 1);
        chosen.map(|(_, item)| *item).collect()
    })
}

/// Checks every state of `nodes` nodes, of which the first `voters` begin as voters. Returns the largest number of changes
/// that any run has agreed on.
fn check(nodes: u8, voters: u8, proposers: &[(u8, &[u8])], ballots: u8, stopped: Option<u8>) -> usize {
    let proposers = proposers.iter().map(|(node, targets)| (*node, targets.to_vec())).collect();
    let mut model = Model {
        nodes,
        proposers,
        stopped,
        votes: Vec::new(),
        vote_ids: BTreeMap::new(),
        steps: HashMap::new(),
    };
    let mut first = Agreement::new(id(0), Vote::default());
    let voters = (0..voters).map(|node| (id(node), Voter::default())).collect();
    first.install(VoterRecord::first(Stamp { time: 1, node: id(0) }, voters, None));
    let first = model.intern(first.own());
    let start = State {
        stored: vec![first; usize::from(nodes)],
        sent: BTreeSet::from([(ANY_NODE, first)]),
        ballots_left: ballots,
    };

    let mut seen = HashSet::from([start.clone()]);
    let mut checked_splits = HashSet::new();
    let mut unvisited = vec![start];
    let mut changes_max = 0;
    while let Some(state) = unvisited.pop() {
        changes_max = changes_max.max(model.check_one_history(&state) - 1);
        if checked_splits.insert(state.stored.clone()) {
            model.check_one_majority(&state.stored);
        }
        unvisited.extend(model.successors(&state).into_iter().filter(|next| seen.insert(next.clone())));
    }
    changes_max
}

#[test]
fn three_voters_that_remove_each_other_agree() {
    assert_eq!(check(3, 3, &[(0, &[2]), (2, &[0])], 3, None), 3);
}

#[test]
fn four_voters_that_remove_the_tie_breaker_agree() {
    assert_eq!(check(4, 4, &[(0, &[3]), (3, &[0])], 2, None), 2);
}

#[test]
fn three_voters_that_replace_different_nodes_agree() {
    assert_eq!(check(5, 3, &[(0, &[2, 3]), (2, &[0, 1, 3, 4])], 2, None), 2);
}

#[test]
fn five_voters_that_each_remove_two_others_agree() {
    let proposers: &[(u8, &[u8])] = &[(0, &[3, 4]), (4, &[0, 1])];
    assert_eq!(check(5, 5, proposers, 1, None), 1);
    // Two ballots among five running voters have too many states for a unit test.
    assert_eq!(check(5, 5, proposers, 2, Some(2)), 2);
}
