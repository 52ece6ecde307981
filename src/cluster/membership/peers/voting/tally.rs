//! Counts the agreed voters by the peer table: who holds each vote now, and which record should come next. Sans-io.

use std::collections::BTreeMap;
use std::time::Instant;

use flockmq_mqtt::seeded_bugs::{self, Bug};

use super::Voting;
use crate::membership::peers::{MajorityStatus, PeerState, Peers};
use crate::membership::voters::{Presence, VOTERS_MAX, Voter, VoterRecord};
use crate::node_id::NodeId;

/// A failed node keeps its vote unless this many others remain. With fewer, the next failure could end the majority either
/// way, and the node would no longer restore it by returning.
const VOTERS_MIN: usize = 3;

/// The node that casts each vote: the voter, or the node that has replaced it. Voters that have departed are missing.
type Holders = BTreeMap<NodeId, NodeId>;

/// One look at the voters.
pub(crate) struct Tally<'a> {
    pub(super) peers: &'a Peers,
    pub(super) voting: &'a Voting,
    pub(super) record: &'a VoterRecord,
    /// Only responses after this time count.
    pub(super) since: Instant,
}

impl Tally<'_> {
    /// Whether this node and the peers that respond have the majority of the votes.
    pub(crate) fn hears_majority(&self) -> bool {
        self.is_majority_in_all_records(|holder| self.responds(holder).into())
    }

    /// Whether the other voters would be a majority without those that are lost, if all of them responded.
    pub(crate) fn keeps_majority_without(&self, is_lost: impl Fn(NodeId) -> bool) -> bool {
        self.is_majority_in_all_records(|holder| (!is_lost(holder)).into())
    }

    pub(crate) fn status(&self) -> MajorityStatus {
        let holders = self.holders(self.record);
        let is_alone = !self.peers.iter().any(|(peer, _)| self.responds(peer));
        let survives_as = |own: Presence| {
            let presence = |holder| if holder == self.peers.me { own } else { self.responds(holder).into() };
            is_alone || self.is_majority_in_all_records(presence)
        };
        MajorityStatus {
            members: holders.len(),
            reachable: holders.values().filter(|holder| self.responds(**holder)).count(),
            survives_loss: survives_as(Presence::Absent),
            survives_stop: survives_as(Presence::Departed),
        }
    }

    /// The names of the voters that do not respond.
    pub(crate) fn silent_voters(&self) -> Vec<String> {
        let mut holders = self.holders(self.record);
        holders.retain(|_, holder| !self.responds(*holder));
        let silent = self.record.voters.iter().filter(|(id, _)| holders.contains_key(id));
        silent.map(|(_, voter)| voter.name.clone()).collect()
    }

    pub(crate) fn has_own_vote(&self) -> bool {
        self.holders(self.record).values().any(|holder| *holder == self.peers.me)
    }

    /// Whether this node and all live peers that stay are voters.
    pub(crate) fn are_all_admitted(&self) -> bool {
        let staying = self.peers.iter().filter(|(_, peer)| peer.state() == PeerState::Live && !peer.draining);
        staying.map(|(id, _)| id).chain([self.peers.me]).all(|id| self.record.voters.contains_key(&id))
    }

    /// Whether enough of the voters themselves respond to agree on a change.
    pub(super) fn can_agree(&self) -> bool {
        self.record.has_majority(|id| self.responds(id).into())
    }

    /// Whether the holders that respond are a majority in one record.
    pub(super) fn hears_majority_of(&self, record: &VoterRecord) -> bool {
        self.is_majority(record, |holder| self.responds(holder).into())
    }

    /// The record that should follow the current one; `None` if that is up to date and no proposal is open.
    pub(super) fn wanted_record(&self, has_replicas: bool) -> Option<VoterRecord> {
        let Self { peers, voting, record, since } = *self;
        let mut voters = self.running_voters();
        let failed_over = peers.failed_over();
        let has_failed = |id: NodeId| {
            let is_down = peers.get(id).is_none_or(|peer| peer.state() == PeerState::Down);
            !self.responds(id) && if has_replicas { failed_over.contains(&id) } else { is_down }
        };
        let spare = voters.len().saturating_sub(VOTERS_MIN);
        let failed: Vec<NodeId> = voters.keys().copied().filter(|id| has_failed(*id)).take(spare).collect();
        voters.retain(|id, _| !failed.contains(id) || seeded_bugs::has(Bug::FailedVoterKept));

        let tie_zone = match voting.is_tie_zone_unanimous(peers, since) {
            true => voting.tie_zone.clone(),
            false => record.tie_zone.clone(),
        };
        let is_changed = voters != record.voters || tie_zone != record.tie_zone;
        let next = record.next(voters, tie_zone);
        // A change must not cost the nodes that make it their majority.
        if is_changed && !next.voters.is_empty() && next.has_majority(|id| self.responds(id).into()) {
            return Some(next);
        }
        // An open proposal binds all nodes until some record is chosen, even if that changes nothing.
        let unchanged = || record.next(record.voters.clone(), record.tie_zone.clone());
        voting.agreement.has_open_proposal().then(unchanged)
    }

    /// The voters without those that have departed or were replaced, and with the nodes that have joined.
    fn running_voters(&self) -> BTreeMap<NodeId, Voter> {
        let Self { peers, voting, record, .. } = *self;
        let holders = self.holders(record);
        let mut voters = record.voters.clone();
        voters.retain(|id, _| holders.get(id) == Some(id));

        // A peer gets a vote once it is in sync, so that one which cannot join does not raise the majority.
        let is_wanted = |id: NodeId| {
            let is_joined =
                peers.get(id).is_none_or(|peer| peer.state() == PeerState::Live && !peer.draining);
            self.responds(id) && (is_joined || holders.values().any(|holder| *holder == id))
        };
        let taking_part = voting.zones.keys().copied().chain([peers.me]);
        for id in taking_part.filter(|id| is_wanted(*id)) {
            if let Some(voter) = voting.as_voter(peers, id).filter(|voter| !voter.address.is_empty())
                && (voters.len() < VOTERS_MAX || voters.contains_key(&id))
            {
                voters.insert(id, voter);
            }
        }
        voters
    }

    fn is_majority_in_all_records(&self, presence: impl Fn(NodeId) -> Presence) -> bool {
        self.voting.agreement.records().all(|record| self.is_majority(record, &presence))
    }

    /// Counts each vote by the `presence` of the node that holds it.
    fn is_majority(&self, record: &VoterRecord, presence: impl Fn(NodeId) -> Presence) -> bool {
        let holders = self.holders(record);
        record
            .has_majority(|voter| holders.get(&voter).map_or(Presence::Departed, |holder| presence(*holder)))
    }

    fn holders(&self, record: &VoterRecord) -> Holders {
        let mut holders = Holders::new();
        for (id, voter) in &record.voters {
            let successor = self.successor(record, *id, voter, &holders);
            if let Some(holder) = successor.or((!self.has_departed(*id, voter)).then_some(*id)) {
                holders.insert(*id, holder);
            }
        }
        holders
    }

    /// The node without a vote that has taken the address or name of a silent voter, as after a replaced disk.
    fn successor(
        &self,
        record: &VoterRecord,
        id: NodeId,
        voter: &Voter,
        holders: &Holders,
    ) -> Option<NodeId> {
        let Self { peers, voting, since, .. } = *self;
        let shows_signs =
            peers.get(id).is_some_and(|peer| peer.link_up || peer.was_heard && since < peer.last_sign);
        if id == peers.me || shows_signs {
            return None;
        }
        // Nodes that have run side by side merely share a name.
        let is_name_unique = record.voters.values().filter(|other| other.name == voter.name).count() == 1;
        let is_same = |own: &str, other: &str| !own.is_empty() && own == other;
        let others = peers.iter().map(|(id, peer)| (id, &peer.name, &peer.address));
        let all = others.chain([(peers.me, &voting.own.name, &voting.own.address)]);
        let mut candidates = all.filter(|(candidate, ..)| {
            !record.voters.contains_key(candidate)
                && !holders.values().any(|holder| holder == candidate)
                && self.responds(*candidate)
        });
        let found = candidates.find(|(_, name, address)| {
            is_same(&voter.address, address) || is_name_unique && is_same(&voter.name, name)
        });
        found.map(|(candidate, ..)| candidate)
    }

    /// Whether a voter has left, or was forgotten, replaced or removed by autoclean.
    fn has_departed(&self, id: NodeId, voter: &Voter) -> bool {
        match self.peers.get(id) {
            Some(peer) => peer.has_left && voter.incarnation <= peer.incarnation,
            None => self.peers.gone.contains_key(&id) || self.peers.forgotten.refuses(id, voter.incarnation),
        }
    }

    fn responds(&self, id: NodeId) -> bool {
        self.peers.responds(id, self.since)
    }
}
