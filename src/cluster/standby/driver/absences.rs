//! Keeps the table of awaited peers: notes which are heard, and finds out when an absent one has nothing left to give.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::{debug, warn};
use tokio::sync::Notify;

use super::questions::Questions;
use super::replicas::Life;
use super::waits;
use crate::context::Context;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;
use crate::settings::Consistency;
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::frame::{Answer, FEATURE_ABSENT, Question};
use crate::takeover::driver::TakeoverDriver;

/// The driver of the awaited peers.
pub(super) struct Absences {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    pub(super) questions: Arc<Questions>,
    /// Signals that an awaited peer is gone.
    pub(super) gone: Notify,
}

impl Absences {
    pub(super) fn on_tick(&self, now: Instant) {
        if self.takeover.is_fetching_sessions() {
            self.context.awaited.lock().on_fetching(now);
        }
        if seeded_bugs::has(Bug::AbsentPeerSkipped) {
            return;
        }
        let linked = self.context.links.peers_with_sessions();
        let mut heard = self.membership.heard_peers(now);
        heard.retain(|(peer, _)| linked.contains(peer));
        let overdue = self.context.awaited.lock().on_tick(now, &heard);
        for peer in overdue {
            warn!(
                peer = self.context.name_of(peer),
                "a peer is unresponsive and has not failed over: clients move without waiting for it, and its \
                 messages may arrive late"
            );
            self.takeover.on_peer_released(peer, false);
        }
        let absent = self.context.awaited.lock().absent();
        if absent.into_iter().any(|owner| self.is_gone(owner)) {
            self.gone.notify_one();
        }
    }

    /// Releases the peers that are gone and of which no reachable node has a replica. Runs until it is dropped.
    pub(super) async fn run(&self) {
        loop {
            self.gone.notified().await;
            let absent = self.context.awaited.lock().absent();
            for owner in absent {
                if self.is_gone(owner) && self.is_nowhere(owner).await && self.is_gone(owner) {
                    self.release(owner, self.state(owner) != Some(PeerState::Down));
                }
            }
            waits::timer(&self.context, FailoverTimer::Retry).await;
        }
    }

    /// Stops waiting for an incarnation. With `is_over`, none of its messages is on its way.
    pub(super) fn release(&self, owner: Life, is_over: bool) {
        let was_awaited = self.context.awaited.lock().release(owner);
        if was_awaited {
            debug!(
                peer = self.context.name_of(owner.0),
                is_over, "no longer waiting for an unresponsive peer"
            );
            self.takeover.on_peer_released(owner.0, is_over);
        }
    }

    /// Whether the silent peers may have all remaining copies of a session. One is enough after a node's death,
    /// and that node's standby may be too busy with the adoption to be heard.
    pub(super) fn may_hide_a_session(&self, heard: &[NodeId]) -> bool {
        let is_any_silent = match self.context.settings.consistency {
            // A peer that is down stays awaited while another node hears it.
            Consistency::Gossip => self.context.awaited.lock().all().iter().any(|it| !heard.contains(it)),
            // A minority adopts nobody, so it would await the peers that are down for the whole limit.
            Consistency::Raft => 0 < self.count_silent(heard),
        };
        is_any_silent
            && self.context.settings.copies.max(2) <= self.context.awaited.lock().copies_beyond(heard)
    }

    /// Whether, for each running peer that is not among these nodes, one of them has a full replica without the client's
    /// session. A slow owner may have lost its standby, and a replica that is still being filled proves nothing.
    pub(super) async fn rule_out_session(&self, client: &ClientId, asked: &[NodeId]) -> bool {
        let mut unasked = self.context.awaited.lock().incarnations();
        unasked.retain(|owner| !asked.contains(&owner.0) && !self.is_gone(*owner));
        // An earlier release would reject the question, and may have no standby, so the denials are taken as they are.
        let is_older =
            |node: NodeId| self.context.links.get(node).is_some_and(|link| !link.has(FEATURE_ABSENT));
        if asked.iter().copied().chain(unasked.iter().map(|owner| owner.0)).any(is_older) {
            return true;
        }
        for (owner, life) in unasked {
            let question = Question::Absent { client: client.as_str().to_owned(), owner, life };
            let answers = self.questions.ask(asked, &question, self.context.settings.forward_timeout).await;
            if answers.iter().all(|(_, answer)| *answer != Some(Answer::Done)) {
                return false;
            }
        }
        true
    }

    /// The number of awaited peers that are neither gone nor among these nodes.
    fn count_silent(&self, heard: &[NodeId]) -> usize {
        let running = self.membership.running_peers().into_iter();
        running.filter(|peer| !heard.contains(peer) && self.context.awaited.lock().contains(*peer)).count()
    }

    fn state(&self, (owner, _): Life) -> Option<PeerState> {
        self.membership.with_peers(|peers| peers.get(owner).map(|it| it.state()))
    }

    /// A node that is starting again is not gone: it is about to send the spools on its disk.
    fn is_gone(&self, owner: Life) -> bool {
        self.state(owner).is_none_or(PeerState::is_gone)
    }

    async fn is_nowhere(&self, (owner, life): Life) -> bool {
        let (nodes, patience) = (self.questions.audience(), self.context.settings.forward_timeout);
        let answers = self.questions.ask(&nodes, &Question::Standing(owner, life), patience).await;
        self.count_silent(&nodes) == 0
            && answers.iter().all(|(_, answer)| matches!(answer, Some(Answer::No | Answer::Adopted(_))))
    }
}
