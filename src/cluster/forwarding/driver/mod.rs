//! Forwards publishes to the peers that want them, and makes publishers wait while the queues to those peers are too full.

pub(crate) mod forward;
mod interest;
mod overflow;
pub(crate) mod receive;
mod recipients;
mod spool;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flockmq_mqtt::message::Qos;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;

pub use self::overflow::Overflows;
pub use self::recipients::Recipients;
use super::congestion::REFUSING;
use super::frame::{ForwardData, Kept};
use super::peer_queue::PeerQueue;
use super::queue::spool::{Excess, Gone};
use super::queue::{Claim, Queue};
use crate::context::{Context, Wakeup};
use crate::feature::Feature;
use crate::frame::Kinds;
use crate::intake::Intake;
use crate::link::{Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;
use crate::routing::driver::RoutingDriver;

/// Minimum assumed throughput. A peer's timeout is extended by the time that a long frame takes at this rate,
/// because older releases send no sign of life while receiving one.
const BYTES_PER_SECOND_MIN: usize = 1 << 20;

/// Puts messages into the queues of peers.
pub struct ForwardingDriver {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    /// Sequence counter for spooled messages.
    spooled_seq: AtomicU64,
    /// Woken when a congested queue has room again.
    relieved: Wakeup,
}

impl ForwardingDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            spooled_seq: AtomicU64::default(),
            relieved: Wakeup::default(),
        })
    }

    /// Whether any queue to a peer is congested. A cheap check before [`Self::congested`].
    #[must_use]
    #[inline]
    pub fn is_congested(&self) -> bool {
        0 < self.context.queues.congested().load(Ordering::SeqCst)
    }

    /// Whether any spool is full and must not drop messages. A cheap check before [`Recipients::refuse`].
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn is_refusing(&self) -> bool {
        REFUSING <= self.context.queues.congested().load(Ordering::SeqCst)
    }

    /// Returns the first peer whose congested queue this message would enter. The publisher must then wait
    /// for [`crate::Inbound::on_relief`].
    #[must_use]
    pub fn congested(&self, topic: TopicRef<'_>, qos: Qos, retain: bool) -> Option<NodeId> {
        self.recipients(topic, qos).congested(retain)
    }

    /// Whether such a message must be persisted here for peers' persistent sessions.
    #[must_use]
    pub fn needs_disk(&self, topic: TopicRef<'_>, qos: Qos) -> bool {
        self.recipients(topic, qos).need_disk()
    }

    /// The peers that want such a message, for a caller with several questions about them.
    #[doc(hidden)]
    #[must_use]
    pub fn recipients(&self, topic: TopicRef<'_>, qos: Qos) -> Recipients<'_> {
        Recipients::look_up(self, topic, qos)
    }

    /// Whether publishers still wait for a queue to this peer.
    #[must_use]
    pub fn is_congested_to(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| link.queue.is_congested())
    }

    /// Whether the publishers of messages that are replicated wait for [`crate::Inbound::on_standby_relief`].
    #[doc(hidden)]
    #[must_use]
    pub fn is_standby_behind(&self) -> bool {
        self.context.log_congestion.is_on()
    }

    /// Waits until such a message would enter no congested queue.
    pub async fn decongested(&self, topic: TopicRef<'_>, qos: Qos, retain: bool) {
        self.relieved
            .come_true(|| !self.is_congested() || self.congested(topic, qos, retain).is_none())
            .await;
    }

    /// The next bytes for the link's data connection.
    pub(crate) fn take(&self, link: &Link) -> Result<Option<Bytes>, LinkError> {
        let is_held = |spooled: &_| self.is_held(&link.queue, spooled);
        let bytes = self.change_for(link, |queue| queue.take(now, is_held))?;
        self.context.links.answer_flush_markers(link);
        Ok(bytes)
    }

    /// Handles the peer's acknowledgement of the frames up to this sequence number.
    pub(crate) fn on_ack(&self, link: &Link, through: u64) -> Result<(), LinkError> {
        link.queue.volatile_congestion.on_sign();
        Ok(self.change_for(link, |queue| queue.on_ack(through))??)
    }

    /// Handles the peer's watermarks for durable entries.
    pub(crate) fn on_kept(&self, link: &Link, kept: Kept) -> Result<(), LinkError> {
        self.change_for(link, |queue| queue.on_kept(kept))
    }

    /// Changes a queue for a data connection, unless that connection has to end.
    fn change_for<T>(&self, link: &Link, act: impl FnOnce(&mut Queue) -> T) -> Result<T, LinkError> {
        let changed = self.change(&link.queue, |queue| (!queue.is_cut(link.numbering())).then(|| act(queue)));
        changed.ok_or(LinkError::Cut)
    }

    /// Runs an operation that may remove entries from a queue. Afterwards, without the lock, counts the losses,
    /// resumes publishers and ends the waits for both watermarks.
    pub(crate) fn change<T>(&self, queue: &PeerQueue, act: impl FnOnce(&mut Queue) -> T) -> T {
        let (result, gone, steps, received, durable, unread) = queue.with(|queue| {
            (
                act(queue),
                queue.spool.take_gone(),
                std::mem::take(&mut queue.spool.steps),
                queue.received(),
                queue.spool.gone_through(),
                queue.spool.begin_read(),
            )
        });
        for congestion in [&queue.volatile_congestion, &queue.durable_congestion] {
            if let Some(publishers_max) = congestion.relief()
                && let Some(inbound) = self.context.inbound()
            {
                inbound.on_relief(now(), queue.peer, publishers_max);
                self.relieved.wake();
            }
        }
        if !steps.is_empty() {
            self.context.metrics.black_box.record_for_peer(now(), queue.peer.as_u128(), &steps);
        }
        self.on_gone(queue.peer, gone);
        if let Some(positions) = unread {
            self.overflows().read(queue.peer, positions);
        }
        queue.on_received(received);
        queue.durable.reach(durable);
        result
    }

    /// The part of the spools that exceeds their memory.
    #[doc(hidden)]
    #[must_use]
    pub fn overflows(&self) -> Overflows<'_> {
        Overflows { context: &self.context, routing: &self.routing }
    }

    fn on_gone(&self, peer: NodeId, Gone { expired, too_old, too_large, unreadable, stored }: Gone) {
        let drops = [
            (DropReason::Expired, expired),
            (DropReason::SpoolTooOld, too_old),
            (DropReason::LinkFull, too_large),
            (DropReason::Unreadable, unreadable),
        ];
        for (reason, messages) in drops.into_iter().filter(|(_, messages)| 0 < *messages) {
            self.context.metrics.dropped(reason).inc_by(messages);
        }
        if 0 < too_old {
            warn!(
                peer = self.context.name_of(peer),
                messages = too_old,
                "messages for a peer have exceeded their maximum age"
            );
        }
        if !stored.is_empty()
            && let Some(spool_store) = self.context.spool_store()
        {
            spool_store.let_go(peer, &stored);
        }
    }

    /// Checks a queue for a stall and logs drops. Call every `pause`. Publishers wait at most
    /// `cluster.dead_after` for a peer that accepts nothing.
    fn look_at_congestion(&self, now: Instant, queue: &PeerQueue, pause: Duration) {
        queue.check_window(self.due(now), spool::LOOKS_PER_TIMEOUT);
        self.change(queue, |entries| {
            let looks = self.patience(entries.first_bytes()).as_millis() / pause.as_millis().max(1);
            let looks_max = u32::try_from(looks).unwrap_or(u32::MAX).max(1);
            queue.volatile_congestion.look(looks_max);
            // The disk takes what a stalled peer does not, so its publishers need not wait as long.
            let is_brief = entries.spool.excess == Excess::ToDisk;
            queue.durable_congestion.look(if is_brief {
                looks_max.min(spool::LOOKS_PER_TIMEOUT)
            } else {
                looks_max
            });
        });
        if let Some(messages) = queue.volatile_congestion.losses_to_tell(now) {
            let peer = self.context.name_of(queue.peer);
            warn!(%peer, messages, reason = "link_full", "messages dropped: the peer is not reading, and \
                 cluster.link_buffer is full");
        }
        if let Some(messages) = queue.durable_congestion.losses_to_tell(now) {
            let peer = self.context.name_of(queue.peer);
            warn!(%peer, messages, reason = "spool_full", "messages dropped: the peer is not storing them, and \
                 cluster.max_spool_bytes is reached");
        }
    }

    /// The acknowledgement timeout for a frame of this length.
    pub(crate) fn patience(&self, frame_len: usize) -> Duration {
        self.context.settings.dead_after + Duration::from_secs((frame_len / BYTES_PER_SECOND_MIN) as u64)
    }

    /// Messages to a peer that it has not acknowledged.
    pub(crate) fn unacked(&self, peer: NodeId) -> u64 {
        self.context.queues.get(peer).map_or(0, |queue| queue.read(Queue::unreceived))
    }

    /// Messages that live peers have not acknowledged, or that wait for the adopter of an absent peer.
    #[must_use]
    pub fn unacknowledged(&self) -> u64 {
        let mut awaited = self.context.awaited.lock().all();
        self.membership.with_peers(|peers| {
            awaited
                .extend(peers.iter().filter(|(_, peer)| peer.state() == PeerState::Live).map(|(id, _)| id));
        });
        let links = awaited.into_iter().filter_map(|id| self.context.links.get(id));
        links.map(|link| link.queue.read(Queue::unacknowledged)).sum()
    }

    /// Whether the peer's queue lacks room even for a volatile message of only `topic_len` bytes.
    pub(crate) fn is_link_full(&self, peer: NodeId, topic_len: usize) -> bool {
        self.context
            .links
            .get(peer)
            .is_some_and(|link| !link.queue.read(|queue| queue.has_room(topic_len, Claim::Rest)))
    }
}

impl Feature for ForwardingDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_data(&self, intake: &mut Intake<'_>, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        receive::take(intake, &ForwardData::decode(kind, body)?)
    }

    fn has_data(&self, link: &Link) -> bool {
        link.queue.read(Queue::has_work)
    }
}
