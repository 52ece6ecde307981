//! The leader's choice of voters and learners.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use flockmq_mqtt::sorting::SortCold as _;

use super::command::RaftId;
use super::log::Member;
use super::table::NodeState;

/// Most voters of a flock that does not list them.
const VOTERS_MAX: usize = 5;

/// A member of the group, as the leader sees it.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) id: RaftId,
    pub(super) member: Member,
    pub(super) is_leader: bool,
    pub(super) is_voter: bool,
    /// A linked node has this Raft id.
    pub(super) is_present: bool,
    pub(super) is_caught_up: bool,
    /// `None` if the node has never joined.
    pub(super) state: Option<NodeState>,
    pub(super) preference: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    AddLearner(RaftId, Member),
    SetVoters(BTreeSet<RaftId>),
    RemoveLearners(BTreeSet<RaftId>),
}

/// The number of voters among so many nodes. An even number would survive no more deaths than the odd one below it.
pub(super) fn voter_count(nodes: usize, listed: &[String]) -> usize {
    let most = if listed.is_empty() { nodes.min(VOTERS_MAX) } else { nodes };
    most.saturating_sub(1 - most % 2)
}

/// Whether the operator allows a node to vote: by a command, or else by `cluster.raft.voters`.
pub(super) fn is_wanted(preference: Option<bool>, name: &str, listed: &[String]) -> bool {
    preference.unwrap_or(listed.is_empty() || listed.iter().any(|it| it == name))
}

/// Returns the next change, if one is due. `listed` are the names of `cluster.raft.voters`.
pub(super) fn next_change(members: &[Candidate], listed: &[String]) -> Option<Change> {
    // A node that has lost its log or its disk comes under a new Raft id.
    let is_replaced = |old: &Candidate| {
        let is_successor = |new: &Candidate| {
            let has_its_name = new.member.name == old.member.name && old.state != Some(NodeState::In);
            new.is_present && (new.member.node == old.member.node || has_its_name && !new.is_voter)
        };
        !old.is_present && (old.state == Some(NodeState::Forgotten) || members.iter().any(is_successor))
    };
    let is_eligible = |it: &&Candidate| {
        it.member.has_disk
            && is_wanted(it.preference, &it.member.name, listed)
            && (it.is_present || it.is_voter && !is_replaced(it))
    };
    let mut chosen: Vec<&Candidate> = members.iter().filter(is_eligible).collect();
    let count = voter_count(chosen.len(), listed);
    // A voter that is away keeps its vote unless the number of voters shrinks.
    chosen.sort_cold_by_key(|it| {
        (
            Reverse((it.preference == Some(true), it.is_leader, it.is_voter, it.is_present, it.is_caught_up)),
            it.id,
        )
    });
    chosen.truncate(count);
    let voters: BTreeSet<RaftId> = members.iter().filter(|it| it.is_voter).map(|it| it.id).collect();
    let wanted: BTreeSet<RaftId> = chosen.iter().map(|it| it.id).collect();
    let has_quorum = count < 2 * chosen.iter().filter(|it| it.is_present && it.is_caught_up).count();
    if wanted != voters && has_quorum && chosen.iter().all(|it| it.is_voter || it.is_caught_up) {
        return Some(Change::SetVoters(wanted));
    }
    let is_gone = |it: &&Candidate| {
        !it.is_voter && !it.is_present && (it.state != Some(NodeState::In) || is_replaced(it))
    };
    let gone: BTreeSet<RaftId> = members.iter().filter(is_gone).map(|it| it.id).collect();
    (!gone.is_empty()).then_some(Change::RemoveLearners(gone))
}
