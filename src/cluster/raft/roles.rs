//! The leader's choice of voters and learners.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::command::RaftId;
use super::log::Member;
use super::table::NodeState;
use crate::node_id::NodeId;

/// Most voters of a flock that does not list them.
const VOTERS_MAX: usize = 5;
/// Most voters among which a leader and its successor are a quorum. The other voters refuse to vote while they hear the
/// leader, so a handover among more takes about as long as a lease.
const HANDOVER_VOTERS_MAX: usize = 3;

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
    /// The node is being drained, and wants no vote.
    pub(super) has_resigned: bool,
    /// `None` if the node has never joined.
    pub(super) state: Option<NodeState>,
    pub(super) preference: Option<bool>,
    /// An unknown zone is shared with no other member.
    pub(super) zone: Option<Arc<str>>,
}

impl Candidate {
    fn is_up(&self) -> bool {
        self.is_present && self.is_caught_up
    }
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

/// The voter to which a leader that has resigned gives way. A leader that removed its own vote and stopped could leave
/// the longest log with a node that cannot be elected.
pub(super) fn next_leader(members: &[Candidate]) -> Option<NodeId> {
    let voters = || members.iter().filter(|it| it.is_voter);
    let is_due =
        voters().any(|it| it.is_leader && it.has_resigned) && voters().count() <= HANDOVER_VOTERS_MAX;
    voters().find(|it| is_due && it.is_up() && !it.has_resigned).map(|it| it.member.node)
}

/// Returns the next change, if one is due. `listed` are the names of `cluster.raft.voters`.
pub(super) fn next_change(members: &[Candidate], listed: &[String]) -> Option<Change> {
    let voters: BTreeSet<RaftId> = members.iter().filter(|it| it.is_voter).map(|it| it.id).collect();
    if let Some(wanted) = wanted_voters(members, listed).filter(|wanted| *wanted != voters) {
        return Some(Change::SetVoters(wanted));
    }
    let is_gone = |it: &&Candidate| {
        !it.is_voter && !it.is_present && (it.state != Some(NodeState::In) || is_replaced(it, members))
    };
    let gone: BTreeSet<RaftId> = members.iter().filter(is_gone).map(|it| it.id).collect();
    (!gone.is_empty()).then_some(Change::RemoveLearners(gone))
}

fn wanted_voters(members: &[Candidate], listed: &[String]) -> Option<BTreeSet<RaftId>> {
    let able = || members.iter().filter(|it| it.member.has_disk && !it.has_resigned);
    let allowed = || able().filter(|it| is_wanted(it.preference, &it.member.name, listed));
    let usual =
        choose(allowed().filter(|it| it.is_present || it.is_voter && !is_replaced(it, members)), listed);
    if !members.iter().any(|it| it.is_voter && it.has_resigned) {
        return usual;
    }
    // The quorum must outlast the drain: without the voters that are away if need be, and at last with unlisted nodes.
    let wanted = usual
        .or_else(|| choose(allowed().filter(|it| it.is_up()), listed))
        .or_else(|| choose(able().filter(|it| it.is_up() && it.preference != Some(false)), &[]))?;
    let Some(leader) = members.iter().find(|it| it.is_leader && it.has_resigned) else { return Some(wanted) };
    let successors = members.iter().filter(|it| it.is_up() && wanted.contains(&it.id));
    Some(successors.take(HANDOVER_VOTERS_MAX - 1).chain([leader]).map(|it| it.id).collect())
}

/// Chooses an odd number of voters, spread over the zones. `None` if they would have no quorum, or a new one has not caught up.
fn choose<'a>(eligible: impl Iterator<Item = &'a Candidate>, listed: &[String]) -> Option<BTreeSet<RaftId>> {
    let mut rest: Vec<&Candidate> = eligible.collect();
    let count = voter_count(rest.len(), listed);
    let mut chosen: Vec<&Candidate> = Vec::with_capacity(count);
    // A voter that is away keeps its vote, unless the number of voters shrinks or another zone has fewer.
    let rank = |it: &Candidate, chosen: &[&Candidate]| {
        let in_zone = chosen.iter().filter(|other| it.zone.is_some() && other.zone == it.zone).count();
        let is_fixed = (it.preference == Some(true), it.is_leader, it.is_voter || it.is_up());
        (Reverse(is_fixed), in_zone, Reverse((it.is_voter, it.is_present, it.is_caught_up)), it.id)
    };
    while let Some(best) =
        (0..rest.len()).min_by_key(|at| rank(rest[*at], &chosen)).filter(|_| chosen.len() < count)
    {
        chosen.push(rest.swap_remove(best));
    }
    let has_quorum = count < 2 * chosen.iter().filter(|it| it.is_up()).count();
    (has_quorum && chosen.iter().all(|it| it.is_voter || it.is_caught_up))
        .then(|| chosen.iter().map(|it| it.id).collect())
}

/// The zone whose loss would end the quorum of these voters, if there is one.
pub(super) fn majority_zone(voters: &[Option<Arc<str>>]) -> Option<&Arc<str>> {
    let has_majority =
        |zone: &&Option<Arc<str>>| voters.len() < 2 * voters.iter().filter(|it| it == zone).count();
    voters.iter().find(has_majority)?.as_ref()
}

/// Whether a member will not return. A node that has lost its log or its disk comes under a new Raft id.
fn is_replaced(old: &Candidate, members: &[Candidate]) -> bool {
    let is_successor = |new: &Candidate| {
        let has_its_name = new.member.name == old.member.name && old.state != Some(NodeState::In);
        new.is_present && (new.member.node == old.member.node || has_its_name && !new.is_voter)
    };
    !old.is_present && (old.state == Some(NodeState::Forgotten) || members.iter().any(is_successor))
}
