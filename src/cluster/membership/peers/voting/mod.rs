//! Decides when this node takes a record of voters, makes the first one, starts a ballot, or forces a change. Sans-io.

mod tally;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

pub(crate) use self::tally::Tally;
use super::Peers;
use crate::membership::voters::{Agreement, VOTERS_MAX, Vote, Voter, VoterRecord};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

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
pub(crate) struct Voting {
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

/// The inputs of a review that are not in the peer table.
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

impl Voting {
    /// `own` describes this node.
    pub(crate) fn new(me: NodeId, own: Voter, tie_zone: Option<String>) -> Self {
        let agreement = Agreement::new(me, Vote::default());
        Self { agreement, own, tie_zone, zones: BTreeMap::new(), outdated_since: None, ballot: None }
    }

    /// Takes this node's vote of the last run.
    pub(crate) fn restore(&mut self, me: NodeId, vote: Vote) {
        self.agreement = Agreement::new(me, vote);
    }

    pub(crate) fn vote(&self) -> &Vote {
        self.agreement.own()
    }

    /// Takes a peer's vote. A review must follow.
    pub(crate) fn on_vote(&mut self, peer: NodeId, zones: Zones, vote: Vote) {
        self.zones.insert(peer, zones);
        self.agreement.on_vote(peer, vote);
    }

    /// `None` while the members are counted without agreed voters.
    pub(super) fn tally<'a>(&'a self, peers: &'a Peers, since: Instant) -> Option<Tally<'a>> {
        Some(Tally { peers, voting: self, record: self.agreement.record()?, since })
    }

    /// Acts on the votes of the peers, and asks for a change if the voters are out of date. `origin` names a new record.
    pub(super) fn review(
        &mut self,
        now: Instant,
        peers: &Peers,
        circumstances: Circumstances,
        origin: impl FnOnce() -> Stamp,
    ) {
        let Circumstances { since, is_supported, has_replicas, .. } = circumstances;
        let is_known = |id: NodeId| peers.get(id).is_some();
        self.zones.retain(|id, _| is_known(*id));
        self.agreement.retain_peers(is_known);
        if !is_supported {
            // The record would fall behind while such a member is there, and later name nodes that are long gone.
            self.agreement.reset();
            return;
        }
        if let Some(later) = self.later_record(peers, since) {
            self.change_agreement(|agreement| agreement.install(later));
        }
        let Some(tally) = self.tally(peers, since) else {
            return self.make_first_record(now, peers, circumstances, origin);
        };
        // The change that was under way comes first, since it may be the one that is wanted.
        if self.agreement.ballot().is_some() {
            let wanted = tally.wanted_record(has_replicas);
            self.change_agreement(|agreement| agreement.advance(wanted.as_ref()));
        }
        self.start_change(now, peers, circumstances);
    }

    /// The latest record of a peer that this node takes.
    fn later_record(&self, peers: &Peers, since: Instant) -> Option<VoterRecord> {
        // When two clusters are joined, the nodes of one meet those of the other one by one. They keep their own voters
        // until they hear a majority of the others, so that their clients are not interrupted.
        let is_taken = |later: &VoterRecord| {
            self.tally(peers, since).is_none_or(|tally| {
                tally.record.has_same_origin(later)
                    || tally.hears_majority_of(later)
                    || !tally.hears_majority_of(tally.record)
            })
        };
        let later = self.agreement.later_records().map(|(_, record)| record);
        later.filter(|record| is_taken(record)).max().cloned()
    }

    /// Makes the members the first voters, in a new cluster or after its last older node has been upgraded.
    fn make_first_record(
        &mut self,
        now: Instant,
        peers: &Peers,
        circumstances: Circumstances,
        origin: impl FnOnce() -> Stamp,
    ) {
        let Circumstances { since, has_been_ready, is_stopping, .. } = circumstances;
        // A peer that has not sent its vote may have a record.
        let has_all_votes =
            peers.iter().all(|(id, _)| !peers.responds(id, since) || self.zones.contains_key(&id));
        let is_needed = has_been_ready && !is_stopping && has_all_votes && peers.hears_most_members(since);
        if self.is_own_turn(now, is_needed, nodes_ahead(peers, since).count()) {
            let members = peers.members().map(|(id, _)| id).take(VOTERS_MAX - 1).chain([peers.me]);
            let voters = members.filter_map(|id| Some((id, self.as_voter(peers, id)?))).collect();
            let tie_zone = self.tie_zone.clone().filter(|_| self.is_tie_zone_unanimous(peers, since));
            self.change_agreement(|agreement| {
                agreement.install(VoterRecord::first(origin(), voters, tie_zone))
            });
        }
    }

    fn start_change(&mut self, now: Instant, peers: &Peers, circumstances: Circumstances) {
        let Circumstances { since, has_been_ready, is_stopping, has_replicas, .. } = circumstances;
        let is_ballot_running = self.is_ballot_running(now);
        let Some(tally) = self.tally(peers, since) else { return };
        let wanted = tally.wanted_record(has_replicas);
        let is_behind = self.agreement.later_records().any(|(peer, _)| peers.responds(peer, since));
        let is_needed = wanted.is_some() && !is_stopping && !is_behind;

        if tally.can_agree() {
            let ahead = nodes_ahead(peers, since).filter(|id| tally.record.voters.contains_key(id)).count();
            if self.is_own_turn(now, is_needed && !is_ballot_running, ahead) {
                self.change_agreement(|agreement| {
                    agreement.begin_ballot();
                    agreement.advance(wanted.as_ref());
                });
            }
            return;
        }
        // Too few voters are left to agree on anything. If the others have left, were replaced or were forgotten, none of
        // them can be serving elsewhere, and the remaining nodes go on without them.
        let may_force = has_been_ready && tally.hears_majority_of(tally.record);
        if self.is_own_turn(now, is_needed && may_force, nodes_ahead(peers, since).count())
            && let Some(wanted) = wanted
        {
            self.change_agreement(|agreement| agreement.install(wanted.forced()));
        }
    }

    /// Whether a ballot of any node has begun recently. Another one would only cancel it.
    fn is_ballot_running(&mut self, now: Instant) -> bool {
        let Some(highest @ (round, _)) = self.agreement.ballot() else { return false };
        if self.ballot.is_none_or(|(known, _)| known != highest) {
            let time = BALLOT_TIMEOUT.saturating_mul(u32::try_from(round).unwrap_or(u32::MAX));
            self.ballot = Some((highest, now + time.min(BALLOT_TIMEOUT_MAX)));
        }
        self.ballot.is_some_and(|(_, until)| now < until)
    }

    /// Whether a change is needed, and the nodes that are `ahead` of this one have had their time to make it.
    fn is_own_turn(&mut self, now: Instant, is_needed: bool, ahead: usize) -> bool {
        self.outdated_since = is_needed.then(|| self.outdated_since.unwrap_or(now));
        self.outdated_since.is_some_and(|outdated_since| outdated_since + TURN * ahead as u32 <= now)
    }

    fn change_agreement(&mut self, change: impl FnOnce(&mut Agreement)) {
        let before = self.agreement.record().map(VoterRecord::rank);
        change(&mut self.agreement);
        if self.agreement.record().map(VoterRecord::rank) != before {
            self.outdated_since = None;
            self.ballot = None;
        }
    }

    /// Whether all responding nodes have the same `cluster.tie_zone`. During a rolling change they do not.
    fn is_tie_zone_unanimous(&self, peers: &Peers, since: Instant) -> bool {
        let mut responding = self.zones.iter().filter(|(id, _)| peers.responds(**id, since));
        responding.all(|(_, zones)| zones.tie == self.tie_zone)
    }

    fn as_voter(&self, peers: &Peers, id: NodeId) -> Option<Voter> {
        if id == peers.me {
            return Some(self.own.clone());
        }
        let peer = peers.get(id)?;
        let zone = self.zones.get(&id).and_then(|zones| zones.own.clone());
        Some(Voter {
            incarnation: peer.incarnation,
            name: peer.name.clone(),
            address: peer.address.clone(),
            zone,
        })
    }
}

/// The peers that would make a change before this node does.
fn nodes_ahead(peers: &Peers, since: Instant) -> impl Iterator<Item = NodeId> {
    let lower = peers.iter().take_while(|(id, _)| *id < peers.me);
    lower.filter(move |(_, peer)| !peer.draining && peer.has_responded_after(since)).map(|(id, _)| id)
}
