//! Drives the agreement on voters: reviews it at each round and each vote, and stores this node's vote before it is sent.

use flockmq_runtime::info;
use flockmq_runtime::net::clock::now;

use super::MembershipDriver;
use crate::context::Context;
use crate::frame::feature_bits::FEATURE_VOTERS;
use crate::membership::frame::MemberFrame;
use crate::membership::peers::{Circumstances, Peers, Voting, Zones};
use crate::membership::voters::{Vote, Voter, VoterRecord};
use crate::node_id::NodeId;
use crate::settings::Settings;

fn own_zones(settings: &Settings) -> Zones {
    Zones { own: settings.zone.clone(), tie: settings.tie_zone.clone() }
}

/// The state of a node with `cluster.minority_wait`, before it has met any peer.
pub(super) fn new_voting(context: &Context, address: String) -> Voting {
    let Zones { own: zone, tie } = own_zones(&context.settings);
    let identity = &context.identity;
    let own = Voter { incarnation: identity.incarnation, name: identity.name.clone(), address, zone };
    Voting::new(identity.id, own, tie)
}

/// The part of the membership that concerns voters.
#[doc(hidden)]
pub struct VoterDriver<'a> {
    pub(super) membership: &'a MembershipDriver,
}

impl VoterDriver<'_> {
    pub(super) fn on_vote(&self, peer: NodeId, zones: Zones, vote: Vote) {
        if let Some(voting) = &mut self.membership.state.lock().peers.voting {
            voting.on_vote(peer, zones, vote);
        }
        self.review();
    }

    pub(super) fn review(&self) {
        let settings = &self.membership.context.settings;
        if settings.minority_wait.is_zero() || self.membership.is_forgotten() {
            return;
        }
        let now = now();
        let unsupporting = self.membership.context.links.peers_where(|link| !link.may_have(FEATURE_VOTERS));
        let mut state = self.membership.state.lock();
        let circumstances = Circumstances {
            since: self.membership.responses_count_from(now),
            is_supported: !state.peers.members().any(|(id, _)| unsupporting.contains(&id)),
            has_been_ready: self.membership.has_been_ready(),
            is_stopping: self.membership.is_draining() || self.membership.is_leaving(),
            has_replicas: 1 < settings.copies,
        };
        state.peers.review_voters(now, circumstances, || self.membership.context.stamp());
        if state.peers.own_vote() != state.stored_vote.as_ref() {
            self.membership.vote_changed.notify_one();
        }
    }

    /// Runs until the task is dropped. `store` writes the roster, and returns false if the node stops first.
    pub(crate) async fn run<F: Future<Output = bool>>(&self, store: impl Fn() -> F) {
        loop {
            self.membership.vote_changed.notified().await;
            let vote = self.membership.with_peers(|peers| peers.own_vote().cloned());
            if vote == self.membership.state.lock().stored_vote {
                continue;
            }
            // The roster may get an even later vote, which keeps all promises of this one.
            if !store().await {
                return;
            }
            let voters = vote.as_ref().and_then(Vote::record).map(describe);
            let mut state = self.membership.state.lock();
            let before = std::mem::replace(&mut state.stored_vote, vote);
            state.vote_version += 1;
            drop(state);
            self.membership.context.links.wake_control();
            if voters != before.as_ref().and_then(Vote::record).map(describe) {
                let (voters, tie_zone) = voters.unwrap_or_default();
                info!(voters, tie_zone, "the voters of the cluster have changed");
            }
        }
    }

    /// The frame with this node's stored vote, unless `sent_version` says that the connection has had it.
    pub(super) fn unsent_vote(&self, sent_version: &mut u64) -> Option<MemberFrame> {
        let state = self.membership.state.lock();
        if std::mem::replace(sent_version, state.vote_version) == state.vote_version {
            return None;
        }
        let vote = state.stored_vote.clone()?;
        Some(MemberFrame::Vote { zones: own_zones(&self.membership.context.settings), vote: Box::new(vote) })
    }

    /// Whether all running nodes have their votes, or need none.
    pub(crate) fn are_all_admitted(&self) -> bool {
        let since = self.membership.responses_count_from(now());
        let are_admitted = |peers: &Peers| peers.tally(since).is_none_or(|tally| tally.are_all_admitted());
        self.membership.is_draining() || self.membership.with_peers(are_admitted)
    }

    /// The configured `cluster.tie_zone`, if it has no effect because no voter is in it or the nodes disagree on it.
    #[must_use]
    pub fn ineffective_tie_zone(&self) -> Option<String> {
        let configured = &self.membership.context.settings.tie_zone;
        let is_effective = |record: &VoterRecord| {
            record.tie_zone == *configured && record.voters.values().any(|voter| voter.zone == *configured)
        };
        configured
            .clone()
            .filter(|_| !self.membership.with_peers(|peers| peers.voter_record().is_some_and(is_effective)))
    }
}

/// The names of the voters and the tie zone, for the log.
fn describe(record: &VoterRecord) -> (String, String) {
    let mut names: Vec<&str> = record.voters.values().map(|voter| voter.name.as_str()).collect();
    names.sort_unstable();
    (names.join(" "), record.tie_zone.clone().unwrap_or_default())
}
