//! Settles the messages of shared subscriptions that were spooled for a node which has returned before they were
//! redirected. Only the adopter's watermark shows whether a member has them, so they go there and not to that node.

use std::sync::Arc;

use flockmq_mqtt::session_log::Entry;
use flockmq_runtime::{debug, warn};
use tokio::time::timeout;

use super::comeback::contact;
use super::questions::Questions;
use super::relay::{BATCH_BYTES, Relay};
use super::replicas::Life;
use super::spooled_entry;
use super::waits;
use crate::context::Context;
use crate::forwarding::driver::ForwardingDriver;
use crate::frame::feature_bits::{FEATURE_COPIED, FEATURE_GROUPS_COPIED};
use crate::link::Link;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::frame::{Answer, FEATURE_STANDBY, Question};

/// The sender's driver for messages in doubt.
pub(super) struct Doubts {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) forwarding: Arc<ForwardingDriver>,
    pub(super) questions: Arc<Questions>,
    pub(super) relay: Arc<Relay>,
}

impl Doubts {
    /// Handles a peer's new incarnation. Returns true if the frames in flight must not reach it.
    pub(super) fn on_restarted(&self, link: &Link, life: u64) -> bool {
        let had_incarnation = contact(link).on_restarted(life);
        had_incarnation && link.has(FEATURE_COPIED) && link.queue.with(|queue| queue.spool.doubt_sent())
    }

    /// Starts a task for each peer with messages in doubt that no redirect takes.
    pub(super) fn on_tick(self: &Arc<Self>) {
        for link in self.context.links.all() {
            if self.is_open(&link) && !std::mem::replace(&mut contact(&link).is_resolving_doubts, true) {
                let this = Arc::clone(self);
                self.context.tasks.spawn("mesh-doubts", async move {
                    this.context.stop.run_until_cancelled(this.run(&link)).await;
                    contact(&link).is_resolving_doubts = false;
                });
            }
        }
    }

    fn is_open(&self, link: &Link) -> bool {
        link.queue.read(|queue| queue.spool.doubted(0).next().is_some())
            && self.relay.adoption_of(link.peer).is_none()
    }

    async fn run(&self, link: &Link) {
        if timeout(self.context.wait_max(), self.settle(link)).await.is_err() {
            warn!(
                peer = self.context.name_of(link.peer),
                "the new owner of a node's sessions does not respond: messages of shared subscriptions may reach a \
                 second member"
            );
        }
        if self.is_open(link) {
            link.queue.with(|queue| queue.spool.end_doubt());
        }
        link.queue.wake();
    }

    async fn settle(&self, link: &Link) {
        let (current, previous) = contact(link).incarnations();
        let adopter = match self.relay.former_adopter((link.peer, current)) {
            Some(adopter) => Some(adopter),
            None => self.find_adopter((link.peer, previous)).await,
        };
        debug!(
            peer = self.context.name_of(link.peer),
            ?adopter,
            "messages of shared subscriptions are in doubt"
        );
        let Some(adopter) = adopter else { return };
        while self.witnesses(link.peer).contains(&adopter) {
            let messages: Vec<_> =
                link.queue.read(|queue| queue.spool.doubted(BATCH_BYTES).cloned().collect());
            let Some(through) = messages.last().map(|last| last.position) else { return };
            let entries: Vec<Entry> =
                messages.iter().map(|message| spooled_entry(link.peer, message)).collect();
            match self.relay.send(adopter, self.context.me(), link.peer, &entries).await {
                Some(Answer::Done) => {
                    self.forwarding.change(&link.queue, |queue| queue.spool.on_doubted_stored(through));
                }
                Some(Answer::No) => return,
                _ => waits::timer(&self.context, FailoverTimer::Retry).await,
            }
        }
    }

    /// Waits until an ended incarnation has an adopter, or no node has its replica.
    async fn find_adopter(&self, (owner, life): Life) -> Option<NodeId> {
        let (question, patience) = (Question::Standing(owner, life), self.context.settings.dead_after);
        loop {
            let answers = self.questions.ask(&self.witnesses(owner), &question, patience).await;
            let adopters = answers.iter().filter_map(|(node, answer)| match answer {
                Some(Answer::Adopting(through) | Answer::Adopted(through)) => Some((*through, *node)),
                _ => None,
            });
            let adopter = adopters.max().map(|(_, node)| node);
            if adopter.is_some() || answers.iter().all(|(_, answer)| *answer == Some(Answer::No)) {
                return adopter;
            }
            waits::timer(&self.context, FailoverTimer::Retry).await;
        }
    }

    /// The running nodes that can have adopted the owner, this one included.
    fn witnesses(&self, owner: NodeId) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.membership.with_peers(|peers| peers.present().collect());
        nodes.retain(|node| {
            *node != owner
                && self
                    .context
                    .links
                    .get(*node)
                    .is_some_and(|it| it.has(FEATURE_STANDBY) && it.has(FEATURE_GROUPS_COPIED))
        });
        nodes.push(self.context.me());
        nodes
    }
}
