//! Connects the peer table with the agreed voters: who holds each vote now, and which change this node asks for. Sans-io.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::{MajorityStatus, PeerState, Peers};
use crate::membership::voters::{Agreement, Presence, VOTERS_MAX, Vote, Voter, VoterRecord};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// A failed node keeps its vote unless this many others remain. With fewer, the next failure could end the majority either
/// way, and the node would no longer restore it by returning.
const VOTERS_MIN: usize = 3;
/// The head start that a node gives each node with a lower ID before it makes a change, so that ballots rarely compete.
const TURN: Duration = Duration::from_millis(500);
/// The time that the first ballot on a record gets before a node starts another. Each later round gets that much more, up to
/// a limit, because a ballot takes four syncs and some disks are slow.
const BALLOT_TIMEOUT: Duration = Duration::from_secs(1);
const BALLOT_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// The settings of a node that concern ties.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zones {
    /// `node.zone`.
    pub(crate) own: Option<String>,
    /// `cluster.tie_zone`.
    pub(crate) tie: Option<String>,
}

/// The state of a node that requires a majority.
#[derive(Debug)]
pub(super) struct Voting {
    agreement: Agreement,
    own: Voter,
    tie_zone: Option<String>,
    /// The peers that have sent a vote.
    zones: BTreeMap<NodeId, Zones>,
    /// The time since which the current record has needed a change.
    outdated_since: Option<Instant>,
    /// The round and proposer of the highest known ballot, and the end of the time that it gets.
    ballot: Option<((u64, NodeId), Instant)>,
}

impl Voting {
    /// Whether a ballot of any node has begun recently. Another one would only cancel it.
    fn is_ballot_running(&mut self, now: Instant) -> bool {
        let Some(highest @ (round, _)) = self.agreement.ballot() else { return false };
        if self.ballot.is_none_or(|(known, _)| known != highest) {
            let time = BALLOT_TIMEOUT.saturating_mul(u32::try_from(round).unwrap_or(u32::MAX));
            self.ballot = Some((highest, now + time.min(BALLOT_TIMEOUT_MAX)));
        }
        self.ballot.is_some_and(|(_, until)| now < until)
    }
}

/// What a review needs to know beside the peer table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Circumstances {
    /// Only responses after this time count.
    pub(crate) since: Instant,
    /// Every member takes part in the agreement.
    pub(crate) is_supported: bool,
    /// This node has been ready, so it knows the members.
    pub(crate) has_been_ready: bool,
    /// This node drains or leaves. If all nodes stop together, none may conclude that it is the last voter.
    pub(crate) is_stopping: bool,
    /// Sessions have replicas. Otherwise nothing fails over, and a node counts as failed when it is down.
    pub(crate) has_replicas: bool,
}

/// The node that casts each vote: the voter, or the node that has replaced it. Voters that have departed are missing.
type Holders = BTreeMap<NodeId, NodeId>;

impl Peers {
    /// Makes this node take part in the agreement on voters.
    pub(crate) fn enable_voting(&mut self, incarnation: u64, name: String, zones: Zones) {
        self.voting = Some(Voting {
            agreement: Agreement::new(self.me, Vote::default()),
            own: Voter { incarnation, name, address: self.address.clone(), zone: zones.own },
            tie_zone: zones.tie,
            zones: BTreeMap::new(),
            outdated_since: None,
            ballot: None,
        });
    }

    /// Takes this node's vote of the last run.
    pub(crate) fn restore_vote(&mut self, vote: &Vote) {
        if let Some(voting) = &mut self.voting {
            voting.agreement = Agreement::new(self.me, vote.clone());
        }
    }

    pub(crate) fn own_vote(&self) -> Option<&Vote> {
        Some(self.voting.as_ref()?.agreement.own())
    }

    /// The agreed voters; `None` while the members are counted without them.
    pub(crate) fn voter_record(&self) -> Option<&VoterRecord> {
        self.voting.as_ref()?.agreement.record()
    }

    /// Takes a peer's vote. Call [`Self::review_voters`] next.
    pub(crate) fn on_vote(&mut self, peer: NodeId, zones: Zones, vote: Vote) {
        if let Some(voting) = &mut self.voting {
            voting.zones.insert(peer, zones);
            voting.agreement.on_vote(peer, vote);
        }
    }

    /// Whether this node and the peers that have responded after `since` have the majority of the votes, without those that
    /// are `lost`. `None` if there are no agreed voters.
    pub(super) fn has_votes(&self, since: Instant, is_lost: impl Fn(NodeId) -> bool) -> Option<bool> {
        let presence = |holder| (self.responds(holder, since) && !is_lost(holder)).into();
        self.is_majority_in_all_records(since, presence)
    }

    /// Like [`Self::has_votes`], if all voters responded.
    pub(super) fn could_have_votes(&self, since: Instant, is_lost: impl Fn(NodeId) -> bool) -> Option<bool> {
        self.is_majority_in_all_records(since, |holder| (!is_lost(holder)).into())
    }

    pub(super) fn voter_status(&self, since: Instant) -> Option<MajorityStatus> {
        let holders = self.holders(self.voter_record()?, since);
        let reachable = holders.values().filter(|holder| self.responds(**holder, since)).count();
        let is_alone = !self.peers.keys().any(|peer| self.responds(*peer, since));
        let after_stop = |holder| match holder == self.me {
            true => Presence::Departed,
            false => self.responds(holder, since).into(),
        };
        Some(MajorityStatus {
            members: holders.len(),
            reachable,
            survives_loss: is_alone || self.has_votes(since, |holder| holder == self.me)?,
            survives_stop: is_alone || self.is_majority_in_all_records(since, after_stop)?,
        })
    }

    /// The names of the voters that do not respond; `None` if there are no agreed voters.
    pub(crate) fn silent_voters(&self, since: Instant) -> Option<Vec<String>> {
        let record = self.voter_record()?;
        let mut holders = self.holders(record, since);
        holders.retain(|_, holder| !self.responds(*holder, since));
        let silent = record.voters.iter().filter(|(id, _)| holders.contains_key(id));
        Some(silent.map(|(_, voter)| voter.name.clone()).collect())
    }

    /// Whether this node has a vote, or needs none.
    pub(crate) fn has_own_vote(&self, since: Instant) -> bool {
        let has_vote = |record| self.holders(record, since).values().any(|holder| *holder == self.me);
        self.voter_record().is_none_or(has_vote)
    }

    /// Whether this node and all live peers that stay are voters, or need not be.
    pub(crate) fn are_all_admitted(&self) -> bool {
        let staying = self.iter().filter(|(_, peer)| peer.state() == PeerState::Live && !peer.draining);
        let mut nodes = staying.map(|(id, _)| id).chain([self.me]);
        self.voter_record().is_none_or(|record| nodes.all(|id| record.voters.contains_key(&id)))
    }

    /// Acts on the votes of the peers, and asks for a change if the voters are out of date. `origin` names a new record.
    pub(crate) fn review_voters(
        &mut self,
        now: Instant,
        circumstances: Circumstances,
        origin: impl FnOnce() -> Stamp,
    ) {
        let Some(voting) = &mut self.voting else { return };
        let is_known = |id: NodeId| self.peers.contains_key(&id);
        voting.zones.retain(|id, _| is_known(*id));
        voting.agreement.retain_peers(is_known);
        if !circumstances.is_supported {
            // The record would fall behind while such a member is there, and later name nodes that are long gone.
            voting.agreement.reset();
            return;
        }
        if let Some(later) = self.later_record(circumstances.since) {
            self.change_agreement(|agreement| agreement.install(later));
        }
        if self.voter_record().is_none() {
            self.make_first_record(now, circumstances, origin);
            return;
        }
        // The change that was under way comes first, since it may be the one that is wanted.
        let wanted = self.wanted_record(circumstances);
        self.change_agreement(|agreement| agreement.advance(wanted.as_ref()));
        self.start_change(now, circumstances);
    }

    /// The latest record of a peer that this node takes.
    fn later_record(&self, since: Instant) -> Option<VoterRecord> {
        let agreement = &self.voting.as_ref()?.agreement;
        let is_heard = |record| self.is_majority(record, since, |holder| self.responds(holder, since).into());
        // When two clusters are joined, the nodes of one meet those of the other one by one. They keep their own voters
        // until they hear a majority of the others, so that their clients are not interrupted.
        let is_taken = |record| {
            agreement
                .record()
                .is_none_or(|own| own.has_same_origin(record) || is_heard(record) || !is_heard(own))
        };
        agreement.later_records().map(|(_, record)| record).filter(|record| is_taken(record)).max().cloned()
    }

    /// Makes the members the first voters, in a new cluster or after its last older node has been upgraded.
    fn make_first_record(
        &mut self,
        now: Instant,
        circumstances: Circumstances,
        origin: impl FnOnce() -> Stamp,
    ) {
        let Circumstances { since, has_been_ready, is_stopping, .. } = circumstances;
        // A peer that has not sent its vote may have a record.
        let has_all_votes =
            self.peers.keys().all(|id| !self.responds(*id, since) || self.zones_of(*id).is_some());
        let is_needed = has_been_ready && !is_stopping && has_all_votes && self.hears_majority(since);
        if self.is_own_turn(now, is_needed, since, |_| true) {
            let members = self.members().map(|(id, _)| id).take(VOTERS_MAX - 1).chain([self.me]);
            let voters = members.filter_map(|id| Some((id, self.as_voter(id)?))).collect();
            let record = VoterRecord::first(origin(), voters, self.wanted_tie_zone(since).flatten());
            self.change_agreement(|agreement| agreement.install(record));
        }
    }

    fn start_change(&mut self, now: Instant, circumstances: Circumstances) {
        let Circumstances { since, has_been_ready, is_stopping, .. } = circumstances;
        let may_begin = self.voting.as_mut().is_some_and(|voting| !voting.is_ballot_running(now));
        let Some(Voting { agreement, .. }) = &self.voting else { return };
        let Some(record) = agreement.record() else { return };
        let wanted = self.wanted_record(circumstances);
        let is_behind = agreement.later_records().any(|(peer, _)| self.responds(peer, since));
        let is_needed = wanted.is_some() && !is_stopping && !is_behind;

        if record.has_majority(|id| self.responds(id, since).into()) {
            let voters: BTreeSet<NodeId> = record.voters.keys().copied().collect();
            if self.is_own_turn(now, is_needed && may_begin, since, |id| voters.contains(&id)) {
                self.change_agreement(|agreement| {
                    agreement.begin_ballot();
                    agreement.advance(wanted.as_ref());
                });
            }
            return;
        }
        // Too few voters are left to agree on anything. If the others have left, were replaced or were forgotten, none of
        // them can be serving elsewhere, and the remaining nodes go on without them.
        let is_rest_gone = self.is_majority(record, since, |holder| self.responds(holder, since).into());
        if self.is_own_turn(now, is_needed && is_rest_gone && has_been_ready, since, |_| true)
            && let Some(wanted) = wanted
        {
            self.change_agreement(|agreement| agreement.install(wanted.forced()));
        }
    }

    /// Whether a change is needed, and the responding nodes with lower IDs that `may_act` have had their time to make it.
    fn is_own_turn(
        &mut self,
        now: Instant,
        is_needed: bool,
        since: Instant,
        may_act: impl Fn(NodeId) -> bool,
    ) -> bool {
        let lower = self.peers.range(..self.me).filter(|(_, peer)| !peer.draining);
        let ahead = lower.filter(|(id, _)| may_act(**id) && self.responds(**id, since)).count();
        let Some(voting) = &mut self.voting else { return false };
        voting.outdated_since = is_needed.then(|| voting.outdated_since.unwrap_or(now));
        voting.outdated_since.is_some_and(|outdated_since| outdated_since + TURN * ahead as u32 <= now)
    }

    fn change_agreement(&mut self, change: impl FnOnce(&mut Agreement)) {
        let Some(voting) = &mut self.voting else { return };
        let before = voting.agreement.record().map(VoterRecord::rank);
        change(&mut voting.agreement);
        if voting.agreement.record().map(VoterRecord::rank) != before {
            voting.outdated_since = None;
            voting.ballot = None;
        }
    }

    /// The record that should follow the current one; `None` if that is up to date and no proposal is open.
    fn wanted_record(&self, circumstances: Circumstances) -> Option<VoterRecord> {
        let Circumstances { since, has_replicas, .. } = circumstances;
        let agreement = &self.voting.as_ref()?.agreement;
        let record = agreement.record()?;
        let holders = self.holders(record, since);
        let mut voters = record.voters.clone();
        voters.retain(|id, _| holders.get(id) == Some(id));

        // A peer gets a vote once it is in sync, so that one which cannot join does not raise the majority.
        let is_wanted = |id: NodeId| {
            let is_joined = self.get(id).is_none_or(|peer| peer.state() == PeerState::Live && !peer.draining);
            self.responds(id, since) && (is_joined || holders.values().any(|holder| *holder == id))
        };
        let known = self.peers.keys().copied().filter(|id| self.zones_of(*id).is_some()).chain([self.me]);
        for id in known.filter(|id| is_wanted(*id)) {
            if let Some(voter) = self.as_voter(id).filter(|voter| !voter.address.is_empty())
                && (voters.len() < VOTERS_MAX || voters.contains_key(&id))
            {
                voters.insert(id, voter);
            }
        }

        let failed_over = self.failed_over();
        let has_failed = |id: NodeId| {
            let is_down = self.get(id).is_none_or(|peer| peer.state() == PeerState::Down);
            !self.responds(id, since) && if has_replicas { failed_over.contains(&id) } else { is_down }
        };
        let spare = voters.len().saturating_sub(VOTERS_MIN);
        let failed: Vec<NodeId> = voters.keys().copied().filter(|id| has_failed(*id)).take(spare).collect();
        voters.retain(|id, _| !failed.contains(id));

        let tie_zone = self.wanted_tie_zone(since).unwrap_or_else(|| record.tie_zone.clone());
        let is_changed = voters != record.voters || tie_zone != record.tie_zone;
        let next = record.next(voters, tie_zone);
        // A change must not cost the nodes that make it their majority.
        if is_changed && !next.voters.is_empty() && next.has_majority(|id| self.responds(id, since).into()) {
            return Some(next);
        }
        // An open proposal binds all nodes until some record is chosen, even if that changes nothing.
        agreement.has_open_proposal().then(|| record.next(record.voters.clone(), record.tie_zone.clone()))
    }

    /// The value of `cluster.tie_zone` on all responding nodes; `None` while they differ, as during a rolling change.
    fn wanted_tie_zone(&self, since: Instant) -> Option<Option<String>> {
        let voting = self.voting.as_ref()?;
        let mut responding = voting.zones.iter().filter(|(id, _)| self.responds(**id, since));
        responding.all(|(_, zones)| zones.tie == voting.tie_zone).then(|| voting.tie_zone.clone())
    }

    fn is_majority_in_all_records(
        &self,
        since: Instant,
        presence: impl Fn(NodeId) -> Presence,
    ) -> Option<bool> {
        let agreement = &self.voting.as_ref()?.agreement;
        agreement.record()?;
        Some(agreement.records().all(|record| self.is_majority(record, since, &presence)))
    }

    /// Counts each vote by the `presence` of the node that holds it.
    fn is_majority(
        &self,
        record: &VoterRecord,
        since: Instant,
        presence: impl Fn(NodeId) -> Presence,
    ) -> bool {
        let holders = self.holders(record, since);
        record
            .has_majority(|voter| holders.get(&voter).map_or(Presence::Departed, |holder| presence(*holder)))
    }

    fn holders(&self, record: &VoterRecord, since: Instant) -> Holders {
        let mut holders = Holders::new();
        for (id, voter) in &record.voters {
            let successor = self.successor(record, *id, voter, since, &holders);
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
        since: Instant,
        holders: &Holders,
    ) -> Option<NodeId> {
        let shows_signs =
            self.get(id).is_some_and(|peer| peer.link_up || peer.was_heard && since < peer.last_sign);
        if id == self.me || shows_signs {
            return None;
        }
        // Nodes that have run side by side merely share a name.
        let is_name_unique = record.voters.values().filter(|other| other.name == voter.name).count() == 1;
        let is_same = |own: &str, other: &str| !own.is_empty() && own == other;
        let own = &self.voting.as_ref()?.own;
        let peers = self.iter().map(|(id, peer)| (id, &peer.name, &peer.address));
        let mut candidates = peers.chain([(self.me, &own.name, &own.address)]).filter(|(candidate, ..)| {
            !record.voters.contains_key(candidate)
                && !holders.values().any(|holder| holder == candidate)
                && self.responds(*candidate, since)
        });
        let found = candidates.find(|(_, name, address)| {
            is_same(&voter.address, address) || is_name_unique && is_same(&voter.name, name)
        });
        found.map(|(candidate, ..)| candidate)
    }

    /// Whether a voter has left, or was forgotten, replaced or removed by autoclean.
    fn has_departed(&self, id: NodeId, voter: &Voter) -> bool {
        match self.get(id) {
            Some(peer) => peer.has_left && voter.incarnation <= peer.incarnation,
            None => self.gone.contains_key(&id) || self.forgotten.refuses(id, voter.incarnation),
        }
    }

    /// Whether the node is this one, or has responded after `since`.
    fn responds(&self, id: NodeId, since: Instant) -> bool {
        id == self.me || self.get(id).is_some_and(|peer| peer.has_responded_after(since))
    }

    fn zones_of(&self, peer: NodeId) -> Option<&Zones> {
        self.voting.as_ref()?.zones.get(&peer)
    }

    fn as_voter(&self, id: NodeId) -> Option<Voter> {
        if id == self.me {
            return Some(self.voting.as_ref()?.own.clone());
        }
        let peer = self.get(id)?;
        let zone = self.zones_of(id).and_then(|zones| zones.own.clone());
        Some(Voter {
            incarnation: peer.incarnation,
            name: peer.name.clone(),
            address: peer.address.clone(),
            zone,
        })
    }
}
