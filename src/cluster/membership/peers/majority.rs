//! Whether this node is on the larger side of a possible partition. Sans-io.
//!
//! With `cluster.minority_wait`, the agreed voters decide. Without them, as by default or beside an older release, the
//! members do: this node and all peers that have neither left nor been replaced. Only a response counts as hearing a peer: a
//! node that receives but cannot send would otherwise count itself in the majority.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde::Serialize;
use utoipa::ToSchema;

use super::voting::{Circumstances, Tally, Voting};
use super::{Peer, PeerEvent, PeerState, Peers};
use crate::membership::voters::{Vote, VoterRecord, is_majority};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The majority that `cluster.minority_wait` requires, and whether it depends on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct MajorityStatus {
    /// The number of members that have a vote, including those that are down.
    pub members: usize,
    /// Those of them that respond. This node counts as responding.
    pub reachable: usize,
    /// False if reachable peers would have no majority after this node's failure.
    pub survives_loss: bool,
    /// False if they would have none after it has stopped or drained, which ends its membership.
    pub survives_stop: bool,
}

/// The state for counting the members of a node that stops without a majority.
#[derive(Debug, Default)]
pub(super) struct Electorate {
    /// The peers of the last run that this one has not met. A restart must not turn a minority into a cluster of its own.
    unmet: BTreeSet<NodeId>,
    /// Whether this node serves, so that it knows the members.
    is_established: bool,
}

impl Electorate {
    /// Returns true if the node counts only from its first response.
    pub(super) fn on_met(&mut self, id: NodeId) -> bool {
        !self.unmet.remove(&id) && self.is_established
    }
}

impl Peers {
    /// Counts these nodes as members until they are met, or a majority is heard without them.
    pub(crate) fn expect_members(&mut self, mut unmet: BTreeSet<NodeId>) {
        unmet.retain(|id| *id != self.me && !self.peers.contains_key(id));
        self.electorate.get_or_insert_default().unmet = unmet;
    }

    /// Stops counting a member of the last run that an operator has given up. Its incarnation is unknown, so no other node
    /// is told, and it may return.
    pub(crate) fn forget_unmet(&mut self, id: NodeId, events: &mut Vec<PeerEvent>) {
        if self.stop_expecting(id) {
            events.push(PeerEvent::Forgotten { peer: id, floor: 0 });
        }
    }

    /// Stops counting a member of the last run. Returns false if it was not counted.
    pub(crate) fn stop_expecting(&mut self, id: NodeId) -> bool {
        self.electorate.as_mut().is_some_and(|electorate| electorate.unmet.remove(&id))
    }

    /// Finds the peers that have been replaced. Call at each round, if a majority is required.
    pub(crate) fn review_members(&mut self, now: Instant, own: (&str, u64), is_serving: bool) {
        let has_successor = |peer: &Peer| {
            let succeeds = |name: &str, address: &str, incarnation| {
                let is_same = |own: &str, other| !own.is_empty() && own == other;
                peer.incarnation < incarnation
                    && (is_same(&peer.name, name) || is_same(&peer.address, address))
            };
            // Nodes that have run side by side merely share a name.
            let mut later =
                self.peers.values().filter(|it| !it.is_newcomer && peer.responded_at < Some(it.known_since));
            peer.responded_at.is_none() && succeeds(own.0, &self.address, own.1)
                || later.any(|it| succeeds(&it.name, &it.address, it.incarnation))
        };
        let replaced: BTreeSet<NodeId> =
            self.iter().filter(|(_, it)| !it.link_up && has_successor(it)).map(|(id, _)| id).collect();
        self.peers.iter_mut().for_each(|(id, peer)| peer.has_successor |= replaced.contains(id));
        let may_shrink = self.may_shrink(now);
        let electorate = self.electorate.get_or_insert_default();
        electorate.is_established |= is_serving && may_shrink;
        if electorate.is_established {
            electorate.unmet.clear();
        }
    }

    /// Whether silent members may be removed, which a minority must not do to become a majority.
    pub(super) fn may_shrink(&self, now: Instant) -> bool {
        let since = now.checked_sub(self.dead_after).unwrap_or(now);
        !self.is_suspended && (self.electorate.is_none() || self.hears_majority(since))
    }

    pub(crate) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
    }

    /// Records the peer's response to a heartbeat of this node.
    pub(crate) fn on_response(&mut self, now: Instant, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            (peer.responded_at, peer.is_newcomer, peer.has_successor) = (Some(now), false, false);
        }
    }

    /// Whether this node and the peers that have responded after `since` are a majority.
    pub(crate) fn hears_majority(&self, since: Instant) -> bool {
        self.tally(since).map_or_else(|| self.hears_most_members(since), |tally| tally.hears_majority())
    }

    /// Like [`Self::hears_majority`], without the agreed voters.
    pub(super) fn hears_most_members(&self, since: Instant) -> bool {
        is_majority(self.responses(since).chain([(self.me, true)]))
    }

    /// Whether the node is this one, or has responded after `since`.
    pub(super) fn responds(&self, id: NodeId, since: Instant) -> bool {
        id == self.me || self.get(id).is_some_and(|peer| peer.has_responded_after(since))
    }

    /// The count of the agreed voters; `None` while there are none.
    pub(crate) fn tally(&self, since: Instant) -> Option<Tally<'_>> {
        self.voting.as_ref()?.tally(self, since)
    }

    pub(crate) fn own_vote(&self) -> Option<&Vote> {
        self.voting.as_ref().map(Voting::vote)
    }

    pub(crate) fn voter_record(&self) -> Option<&VoterRecord> {
        self.own_vote()?.record()
    }

    /// See [`Voting::review`].
    pub(crate) fn review_voters(
        &mut self,
        now: Instant,
        circumstances: Circumstances,
        origin: impl FnOnce() -> Stamp,
    ) {
        if let Some(mut voting) = self.voting.take() {
            voting.review(now, self, circumstances, origin);
            self.voting = Some(voting);
        }
    }

    /// Whether this node and the peers that have responded after `since` are less than half of the members. Members that
    /// were gone before the peer `lost` fell silent do not count. Nor do new ones before their first response: this node has
    /// learnt of them since, so they are not on the other side.
    pub(crate) fn is_minority_without(&self, lost: NodeId, since: Instant) -> bool {
        let lost_at = self.get(lost).map(|peer| peer.last_sign);
        let mut members = 1;
        let mut heard = 1;
        for (id, peer) in self.members() {
            let was_gone = id != lost && peer.gone_since.is_some() && peer.gone_since < lost_at;
            let is_new = id != lost && peer.responded_at.is_none() && lost_at < Some(peer.known_since);
            members += usize::from(!was_gone && !is_new);
            heard += usize::from(id != lost && peer.has_responded_after(since));
        }
        2 * heard < members
    }

    /// Predicts whether the peers would keep a majority without this node. Only responses after `since` count.
    pub(crate) fn majority_status(&self, since: Instant) -> MajorityStatus {
        if let Some(tally) = self.tally(since) {
            return tally.status();
        }
        let heard_peers = self.responses(since).filter(|(_, has_responded)| *has_responded).count();
        MajorityStatus {
            members: 1 + self.responses(since).count(),
            reachable: 1 + heard_peers,
            survives_loss: heard_peers == 0 || is_majority(self.responses(since).chain([(self.me, false)])),
            survives_stop: heard_peers == 0 || is_majority(self.responses(since)),
        }
    }

    /// Whether the other members would be a majority without those that are `lost`, if all of them responded.
    pub(crate) fn keeps_majority_without(&self, since: Instant, is_lost: impl Fn(NodeId) -> bool) -> bool {
        if let Some(tally) = self.tally(since) {
            return tally.keeps_majority_without(is_lost);
        }
        let members = self.members().map(|(id, _)| id).chain(self.unmet()).chain([self.me]);
        is_majority(members.map(|id| (id, !is_lost(id))))
    }

    /// Each other member, and whether it has responded after `since`.
    fn responses(&self, since: Instant) -> impl Iterator<Item = (NodeId, bool)> {
        self.members()
            .map(move |(id, peer)| (id, peer.has_responded_after(since)))
            .chain(self.unmet().map(|id| (id, false)))
    }

    /// Whether more than half of the members may be serving without this node. Their ports do not refuse connections,
    /// and they were lost `within` this time of each other. Peers that are lost one by one have failed.
    pub(crate) fn may_be_cut_off(&self, within: Duration) -> bool {
        let lost = || {
            let peers = self.members().map(|(_, peer)| peer);
            let unreachable = peers.filter(|peer| peer.state() != PeerState::Live && !peer.has_ended());
            unreachable.filter_map(|peer| peer.responded_at)
        };
        let Some(last) = lost().max() else { return false };
        1 + self.members().count() < 2 * lost().filter(|at| last < *at + within).count()
    }

    /// Whether a member has not responded after `since`, so that its clients may have done what this node cannot see.
    pub(crate) fn misses_member(&self, since: Instant) -> bool {
        self.members().any(|(_, peer)| !peer.has_ended() && peer.responded_at <= Some(since))
    }

    /// The members whose last response is this old. Those that have never responded count from when they became known.
    pub(crate) fn members_silent_for(&self, now: Instant, time: &Range<Duration>) -> Vec<NodeId> {
        let silence =
            |peer: &Peer| now.saturating_duration_since(peer.responded_at.unwrap_or(peer.known_since));
        self.members().filter(|(_, peer)| time.contains(&silence(peer))).map(|(id, _)| id).collect()
    }

    /// The peers that are members, in the order of their ids.
    pub(crate) fn members(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.iter().filter(|(_, peer)| {
            // Only the routes of such a node are left, so no successor could be recognised.
            let is_nameless = self.electorate.is_some() && peer.name.is_empty();
            !(peer.has_left || peer.is_address_taken || peer.has_successor || peer.is_newcomer || is_nameless)
        })
    }

    /// The members of the last run that are no peers yet.
    pub(crate) fn unmet(&self) -> impl Iterator<Item = NodeId> {
        self.electorate.iter().flat_map(|it| &it.unmet).copied()
    }
}
