//! Forwards publishes to the peers that want them, and makes publishers wait while the queues to those peers are too full.

pub(in crate::cluster) mod forward;
mod receive;
mod spool;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tracing::warn;

use super::congestion::Congestion;
use super::frame::ForwardData;
use super::outbox::Claim;
use super::peer_queue::PeerQueue;
use crate::cluster::context::{Context, come_true};
use crate::cluster::feature::Feature;
use crate::cluster::frame::Kinds;
use crate::cluster::intake::Intake;
use crate::cluster::link::{Link, LinkError};
use crate::cluster::membership::driver::MembershipDriver;
use crate::cluster::membership::peers::PeerState;
use crate::cluster::node_id::NodeId;
use crate::cluster::routing::driver::RoutingDriver;
use crate::cluster::routing::table::{NodeIdx, NodeSet};
use crate::message::Qos;
use crate::net::clock::now;
use crate::topic::TopicRef;

/// Minimum assumed throughput. A peer's timeout is extended by the time that a long frame takes at this rate,
/// because older releases send no sign of life while receiving one.
const BYTES_PER_SECOND_MIN: usize = 1 << 20;

/// Puts messages into the outboxes and spools of peers.
pub struct ForwardingDriver {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    /// Sequence counter for spooled messages.
    spooled_seq: AtomicU64,
}

impl ForwardingDriver {
    pub(in crate::cluster) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            spooled_seq: AtomicU64::default(),
        })
    }

    /// Whether any queue to a peer is congested. A cheap check before [`Self::congested`].
    #[must_use]
    pub fn is_congested(&self) -> bool {
        0 < self.context.queues.congested().load(Ordering::SeqCst)
    }

    /// Returns the first peer whose congested queue this message would enter. The publisher must then wait
    /// for [`crate::cluster::Inbound::on_relief`].
    ///
    /// A shared subscription counts only if all its nodes are congested, since otherwise another node gets
    /// the message.
    #[must_use]
    pub fn congested(&self, topic: TopicRef<'_>, qos: Qos, retain: bool) -> Option<NodeId> {
        let (mut live, mut durable) = (NodeSet::new(), NodeSet::new());
        let is_shared = {
            let routes = self.routing.table();
            let is_shared = routes.nodes(topic, &mut live, &mut durable);
            if retain && !self.context.settings.retained_fetch {
                routes.live_nodes(&mut live);
            }
            is_shared
        };
        let links = self.context.links.by_index();
        let is_full = |node: NodeIdx| {
            let link = links.get(node.index())?.as_ref()?;
            let is_kept = qos != Qos::AtMostOnce && durable.contains(node) || link.queue.is_behind();
            let congestion = if is_kept { &link.queue.congestion } else { &link.outbox.congestion };
            congestion.is_on().then_some(link.peer)
        };
        if let Some(peer) = live.iter().find_map(is_full) {
            return Some(peer);
        }
        if !is_shared {
            return None;
        }
        let is_full = |peer: &NodeId| {
            let link = self.context.links.get(*peer);
            link.is_some_and(|it| it.outbox.congestion.is_on() || it.queue.congestion.is_on())
        };
        let groups = self.routing.remote_groups(topic, qos).into_iter();
        groups
            .filter(|group| {
                group.nodes.iter().all(is_full) && !self.routing.table().holders(&group.share).has_own
            })
            .find_map(|group| group.nodes.first().copied())
    }

    /// Whether publishers still wait for a queue to this peer.
    #[must_use]
    pub fn is_congested_to(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| link.is_congested())
    }

    /// Waits until such a message would enter no congested queue.
    pub async fn decongested(&self, topic: TopicRef<'_>, qos: Qos, retain: bool) {
        come_true(|| !self.is_congested() || self.congested(topic, qos, retain).is_none()).await;
    }

    /// Resumes publishers that wait for a queue to this peer, as far as there is room. Call without any lock
    /// after removing entries from a queue.
    pub(in crate::cluster) fn relieve(&self, link: &Link) {
        self.relieve_from(&link.outbox.congestion, link.peer);
        self.relieve_queue(&link.queue);
    }

    /// Resumes publishers that wait for the peer's spool.
    fn relieve_queue(&self, queue: &PeerQueue) {
        self.relieve_from(&queue.congestion, queue.peer);
    }

    fn relieve_from(&self, congestion: &Congestion, peer: NodeId) {
        if let Some(publishers_max) = congestion.relief()
            && let Some(inbound) = self.context.inbound()
        {
            inbound.on_relief(now(), peer, publishers_max);
        }
    }

    /// Checks the outbox for a stall and logs drops. Call every `pause`. Publishers wait at most
    /// `cluster.dead_after` for a peer that accepts nothing.
    fn look_at_congestion(&self, now: Instant, link: &Link, pause: Duration) {
        let looks_max = self.looks_max(link, pause);
        link.outbox.with(|_| link.outbox.congestion.look(looks_max));
        self.relieve(link);
        if let Some(messages) = link.outbox.congestion.losses_to_tell(now) {
            let peer = link.peer.short();
            warn!(%peer, messages, reason = "link_full", "messages dropped: the peer accepts none, and cluster.link_buffer is full");
        }
    }

    /// Checks a peer's spool for a stall and logs drops, whether or not the peer has a link.
    fn look_at_queue_congestion(&self, now: Instant, queue: &PeerQueue, pause: Duration) {
        let looks_max = self.context.links.get(queue.peer).map_or(1, |link| self.looks_max(&link, pause));
        {
            let _spool = queue.spool();
            queue.congestion.look(looks_max);
        }
        self.relieve_queue(queue);
        if let Some(messages) = queue.congestion.losses_to_tell(now) {
            let peer = queue.peer.short();
            warn!(%peer, messages, reason = "spool_full", "messages dropped: the peer stores none, and cluster.max_spool_bytes is reached");
        }
    }

    /// Number of checks without progress after which a queue counts as stalled.
    fn looks_max(&self, link: &Link, pause: Duration) -> u32 {
        let patience = self.patience(link.outbox.with(|buffer| buffer.first_bytes()));
        u32::try_from(patience.as_millis() / pause.as_millis().max(1)).unwrap_or(u32::MAX).max(1)
    }

    /// The acknowledgement timeout for a frame of this length.
    pub(in crate::cluster) fn patience(&self, frame_len: usize) -> Duration {
        self.context.settings.dead_after + Duration::from_secs((frame_len / BYTES_PER_SECOND_MIN) as u64)
    }

    /// Messages to a peer that it has not acknowledged.
    pub(in crate::cluster) fn unacked(&self, peer: NodeId) -> u64 {
        let sent = self.context.links.get(peer).map_or(0, |link| link.outbox.with(|buffer| buffer.unacked()));
        sent + self.unsent(peer)
    }

    /// Messages that live peers were sent and have not acknowledged.
    #[must_use]
    pub fn unacknowledged(&self) -> u64 {
        let live: Vec<NodeId> = self.membership.with_peers(|peers| {
            peers.iter().filter(|(_, peer)| peer.state() == PeerState::Live).map(|(id, _)| id).collect()
        });
        let links: Vec<Arc<Link>> = live.into_iter().filter_map(|id| self.context.links.get(id)).collect();
        let unacked = |link: &Arc<Link>| {
            link.outbox.with(|buffer| buffer.unacked()) + self.spool_size(link.peer).0 as u64
        };
        links.iter().map(unacked).sum()
    }

    /// Whether the peer's outbox lacks room even for a message of only `topic_len` bytes.
    pub(in crate::cluster) fn is_outbox_full(&self, peer: NodeId, topic_len: usize) -> bool {
        self.context
            .links
            .get(peer)
            .is_some_and(|link| !link.outbox.with(|buffer| buffer.has_room(topic_len, Claim::Rest)))
    }
}

impl Feature for ForwardingDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_data(&self, intake: &mut Intake<'_>, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        match ForwardData::decode(kind, body)? {
            ForwardData::Publish(publish) => receive::take(intake, &publish),
            ForwardData::Entrust(entrust) => receive::take_spooled(intake, &entrust),
            ForwardData::EntrustShared(entrust) => receive::take_spooled_for_group(intake, &entrust),
            ForwardData::Ack(_) | ForwardData::Kept(_) => {
                return Err(LinkError::Misplaced("acknowledgement"));
            }
        }
        Ok(())
    }

    fn write_data(&self, link: &Link) -> bool {
        self.resume_spool(link)
    }

    fn has_data(&self, link: &Link) -> bool {
        link.queue.is_behind()
    }
}
