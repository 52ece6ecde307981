//! The agreement on the next [`VoterRecord`]: one instance of single-decree Paxos for each change. Sans-io.
//!
//! The acceptors are the voters of the current record. There are no requests and responses. Each node sends its whole
//! [`Vote`] to every peer when that has changed and has been stored, and the phases of Paxos are read from those votes. A
//! vote that is lost, repeated or late therefore needs no handling.
//!
//! A record may differ from the one before in any number of voters, because of the rule in [`Agreement::records`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::record::{VOTERS_MAX, VoterRecord};
use crate::node_id::NodeId;

/// One node's part in the agreement. It must be stored before any peer sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Vote {
    /// The latest record that the node knows. The other fields concern the record after it.
    record: Option<VoterRecord>,
    /// The node accepts no proposal with a lower ballot.
    promised: Option<Ballot>,
    accepted: Option<Proposal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Ballot {
    round: u64,
    proposer: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Proposal {
    ballot: Ballot,
    record: VoterRecord,
}

impl Vote {
    fn for_record(record: VoterRecord) -> Self {
        Self { record: Some(record), promised: None, accepted: None }
    }

    pub(crate) fn record(&self) -> Option<&VoterRecord> {
        self.record.as_ref()
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        let proposed = self.accepted.iter().map(|proposal| &proposal.record);
        self.record.iter().chain(proposed).all(|record| record.voters.len() <= VOTERS_MAX)
    }

    /// The round and proposer of the ballot that the node has promised, and whether it has accepted its proposal.
    #[cfg(test)]
    pub(super) fn progress(&self) -> Option<((u64, NodeId), bool)> {
        let promised = self.promised?;
        let is_accepted = self.accepted.as_ref().is_some_and(|proposal| proposal.ballot == promised);
        Some(((promised.round, promised.proposer), is_accepted))
    }
}

/// This node's vote, and the last one of each peer.
#[derive(Debug)]
pub(crate) struct Agreement {
    me: NodeId,
    own: Vote,
    peers: BTreeMap<NodeId, Vote>,
}

impl Agreement {
    /// `own` is the stored vote of the last run.
    pub(crate) fn new(me: NodeId, own: Vote) -> Self {
        Self { me, own, peers: BTreeMap::new() }
    }

    pub(crate) fn own(&self) -> &Vote {
        &self.own
    }

    pub(crate) fn record(&self) -> Option<&VoterRecord> {
        self.own.record()
    }

    /// The records in each of which a node needs a majority to serve: the current one, and those proposed to follow it.
    ///
    /// The proposals count because one may have been chosen without this node knowing. A majority of the current record
    /// then includes a node that has accepted it. So no node serves on an old record alone.
    pub(crate) fn records(&self) -> impl Iterator<Item = &VoterRecord> {
        let proposed = self.votes().filter_map(|vote| Some(&vote.accepted.as_ref()?.record));
        self.record().into_iter().chain(proposed)
    }

    /// Whether a proposal has been made, and is not known to be chosen.
    pub(crate) fn has_open_proposal(&self) -> bool {
        self.votes().any(|vote| vote.accepted.is_some())
    }

    /// The round and proposer of the highest ballot on the next record, if any has begun.
    pub(crate) fn ballot(&self) -> Option<(u64, NodeId)> {
        self.highest_promise().map(|ballot| (ballot.round, ballot.proposer))
    }

    pub(crate) fn on_vote(&mut self, peer: NodeId, vote: Vote) {
        self.peers.insert(peer, vote);
    }

    pub(crate) fn retain_peers(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.peers.retain(|peer, _| is_known(*peer));
    }

    /// The records of peers that are later than this node's.
    pub(crate) fn later_records(&self) -> impl Iterator<Item = (NodeId, &VoterRecord)> {
        let records = self.peers.iter().filter_map(|(peer, vote)| Some((*peer, vote.record()?)));
        records.filter(|(_, record)| self.record() < Some(*record))
    }

    /// Takes a record without a vote on it: a later one of a peer, the first one, or a forced one.
    pub(crate) fn install(&mut self, record: VoterRecord) {
        if self.record() < Some(&record) {
            self.own = Vote::for_record(record);
        }
    }

    /// Drops the record, so that the members are counted without one.
    pub(crate) fn reset(&mut self) {
        self.own = Vote::default();
    }

    /// Starts a ballot of this node, which supersedes all that it knows. Does nothing unless this node is a voter.
    pub(crate) fn begin_ballot(&mut self) {
        if self.is_voter() {
            let last_round = self.highest_promise().map_or(0, |ballot| ballot.round);
            self.own.promised = Some(Ballot { round: last_round.saturating_add(1), proposer: self.me });
        }
    }

    /// Takes every step that the known votes allow. `wanted` is the record that this node proposes if it has the choice.
    pub(crate) fn advance(&mut self, wanted: Option<&VoterRecord>) {
        if self.is_voter() {
            self.accept();
            self.own.promised = self.highest_promise();
            self.propose(wanted);
        }
        if let Some(chosen) = self.chosen().cloned() {
            self.install(chosen);
        }
    }

    fn accept(&mut self) {
        let highest = self.votes().filter_map(|vote| vote.accepted.as_ref()).max();
        if let Some(proposal) = highest.filter(|proposal| self.own.promised <= Some(proposal.ballot)) {
            let proposal = proposal.clone();
            self.own.promised = Some(proposal.ballot);
            self.own.accepted = Some(proposal);
        }
    }

    /// Makes the proposal of this node's ballot, once a majority has promised it.
    fn propose(&mut self, wanted: Option<&VoterRecord>) {
        let Some(ballot) = self.own.promised.filter(|ballot| ballot.proposer == self.me) else { return };
        let has_promised = |vote: &Vote| vote.promised == Some(ballot);
        let has_proposed = self.own.accepted.as_ref().is_some_and(|proposal| proposal.ballot == ballot);
        if has_proposed || !self.is_majority(has_promised) {
            return;
        }
        // An earlier proposal may have been chosen already, and then only that record may be proposed again.
        let promises = self.votes().filter(|vote| has_promised(vote));
        let earlier = promises.filter_map(|vote| vote.accepted.as_ref()).max();
        if let Some(record) = earlier.map(|proposal| &proposal.record).or(wanted) {
            self.own.accepted = Some(Proposal { ballot, record: record.clone() });
        }
    }

    /// The record that a majority has accepted in one ballot.
    fn chosen(&self) -> Option<&VoterRecord> {
        let mut proposals = self.votes().filter_map(|vote| vote.accepted.as_ref());
        let chosen =
            proposals.find(|proposal| self.is_majority(|vote| vote.accepted.as_ref() == Some(*proposal)));
        chosen.map(|proposal| &proposal.record)
    }

    fn highest_promise(&self) -> Option<Ballot> {
        self.votes().filter_map(|vote| vote.promised).max()
    }

    fn is_voter(&self) -> bool {
        self.record().is_some_and(|record| record.voters.contains_key(&self.me))
    }

    /// Whether the votes of a majority satisfy the condition. Voters that have departed count as absent here.
    fn is_majority(&self, condition: impl Fn(&Vote) -> bool) -> bool {
        let is_counted = |id: NodeId| {
            let vote = if id == self.me { Some(&self.own) } else { self.peers.get(&id) };
            vote.is_some_and(|vote| condition(vote) && vote.record == self.own.record)
        };
        self.record().is_some_and(|record| record.has_majority(|id| is_counted(id).into()))
    }

    /// The votes on the successor of this node's record, including its own. Those of idle nodes are left out, which saves
    /// comparing their records.
    fn votes(&self) -> impl Iterator<Item = &Vote> {
        let all = self.peers.values().chain([&self.own]);
        all.filter(|vote| vote.promised.is_some() && vote.record == self.own.record)
    }
}
