//! Drives the durable entries of the peers' queues: appends them, and persists them on this node if the peer
//! does not store them in time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{DurabilityWait, Keep, Message, MessageId, Qos};
use flockmq_runtime::metrics::{DropReason, PeerLabel};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{info, warn};

use super::ForwardingDriver;
use crate::forwarding::peer_queue::PeerQueue;
use crate::forwarding::queue::Claim;
use crate::forwarding::queue::spool::{Excess, Purpose, Spool, SpooledMessage};
use crate::forwarding::spool_store::SpoolStore;
use crate::link::Link;
use crate::node_id::NodeId;

/// Number of checks per forward timeout.
pub(super) const LOOKS_PER_TIMEOUT: u32 = 5;
/// Minimum interval between checks.
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Time for which an interrupted route snapshot is kept for resumption.
const PART_KEPT: Duration = Duration::from_secs(60);
/// Interval for removing messages that are too old.
const SWEEP_PAUSE: Duration = Duration::from_secs(5);

impl ForwardingDriver {
    /// Whether messages must be durable before they are acknowledged.
    pub(crate) fn awaits_disk(&self) -> bool {
        self.context.spool_store().is_some_and(|spool_store| spool_store.is_waited_for())
    }

    /// Appends a message to a peer's spool. With a disk, the message is either persisted in this transaction
    /// or added to the durability wait `durability_wait`, as the publisher's acknowledgement requires.
    /// `claim` is `None` for an offline peer. Returns false if the spool is full.
    pub(crate) fn spool(
        &self,
        link: &Link,
        id: MessageId,
        purpose: Purpose,
        message: &Arc<Message>,
        claim: Option<Claim>,
        durability_wait: &mut DurabilityWait,
    ) -> bool {
        0 < self.spool_run(link, id, &purpose, std::slice::from_ref(message), claim, durability_wait)
    }

    /// Like [`Self::spool`] for the messages of a run, up to the first that finds no room. Returns their number.
    pub(super) fn spool_run(
        &self,
        link: &Link,
        first: MessageId,
        purpose: &Purpose,
        messages: &[Arc<Message>],
        claim: Option<Claim>,
        durability_wait: &mut DurabilityWait,
    ) -> usize {
        let (queue, spool_store) = (&link.queue, self.context.spool_store());
        queue.with(|entries| {
            // A spool that refuses its publishers keeps the promise to those that came before.
            let may_drop = entries.spool.excess == Excess::Dropped;
            let claim =
                claim.map(|claim| if may_drop { queue.durable_congestion.grant(claim) } else { claim });
            // Take the time and number under the lock, so both increase along the spool.
            let (now, before) = (now(), self.spooled_seq.fetch_add(messages.len() as u64, Ordering::Relaxed));
            let until = now.checked_add(self.context.settings.spool_age_max).unwrap_or(now);
            let mut count = 0;
            for message in messages {
                let position = LogPosition { incarnation: first.incarnation, seq: before + count + 1 };
                let (seq, purpose, message) = (first.seq + count, purpose.clone(), Arc::clone(message));
                if entries
                    .push_durable(now, SpooledMessage { position, seq, purpose, until, message }, claim)
                    .is_err()
                {
                    break;
                }
                count += 1;
            }
            if let Some(spool_store) = spool_store.filter(|_| 0 < count) {
                if claim.is_none()
                    || entries.spool.writes_through(|| self.due(now))
                    || is_for_own_disk(spool_store, &messages[0])
                {
                    self.store(spool_store, queue, &mut entries.spool, now);
                } else if spool_store.is_waited_for() {
                    durability_wait.add(Arc::clone(&queue.durable) as Arc<dyn Keep>, before + count);
                }
            }
            count as usize
        })
    }

    /// A peer that keeps up has stored the messages that were spooled until this time.
    pub(super) fn due(&self, now: Instant) -> Instant {
        now.checked_sub(self.context.settings.forward_timeout / 2).unwrap_or(now)
    }

    /// Whether a durable entry must wait for this node's disk before it is sent.
    pub(super) fn is_held(&self, queue: &PeerQueue, spooled: &SpooledMessage) -> bool {
        spooled.position.incarnation == self.context.identity.incarnation
            && !queue.durable.has_kept(spooled.position.seq)
            && self.context.spool_store().is_some_and(|store| is_for_own_disk(store, &spooled.message))
    }

    /// Whether a spool has a message that neither its target nor this node's store has confirmed.
    pub(crate) fn has_unconfirmed_spooled(&self) -> bool {
        self.context.queues.all().iter().any(|queue| {
            queue.read(|it| it.spool.newest_number()).is_some_and(|number| !queue.durable.has_kept(number))
        })
    }

    /// Whether the peer has stored all messages that were spooled for it.
    pub(crate) fn is_spool_empty(&self, peer: NodeId) -> bool {
        self.context.queues.get(peer).is_none_or(|queue| queue.read(|it| it.spool.size().0 == 0))
    }

    /// Persists a peer's spool in the current transaction.
    pub(crate) fn store_now(&self, queue: &Arc<PeerQueue>) {
        if let Some(spool_store) = self.context.spool_store() {
            queue.with(|entries| self.store(spool_store, queue, &mut entries.spool, now()));
        }
    }

    /// Persists the messages spooled up to `since` that are not stored yet. Messages that wait for the commit
    /// are sent afterwards.
    fn store(&self, spool_store: &dyn SpoolStore, queue: &Arc<PeerQueue>, spool: &mut Spool, since: Instant) {
        // Write under the spool's lock, so a message's deletion cannot precede its write.
        let overflowed = spool.take_overflowed();
        let messages = spool.store(since).chain(&overflowed);
        let ticket = messages.map(|spooled| spool_store.keep(queue.peer, spooled)).max();
        let (Some(ticket), Some(inbound)) = (ticket, self.context.inbound()) else { return };
        let (through, queue) = (spool.stored_through(), Arc::clone(queue));
        let written = move || {
            queue.durable.reach(through);
            queue.wake();
        };
        inbound.when_written(ticket, Box::new(written));
    }

    /// The first messages for an adopted peer's sessions that may be sent: about `bytes_max`.
    pub(crate) fn spooled_for_sessions(&self, peer: NodeId, bytes_max: usize) -> Vec<SpooledMessage> {
        let Some(queue) = self.context.queues.get(peer) else { return Vec::new() };
        queue.with(|it| it.spool.offer_to_adopter(bytes_max, |spooled| self.is_held(&queue, spooled)))
    }

    /// Whether [`Self::spooled_for_sessions`] has any message.
    pub(crate) fn has_spooled_for_sessions(&self, peer: NodeId) -> bool {
        let Some(queue) = self.context.queues.get(peer) else { return false };
        queue.read(|it| it.spool.first_for_adopter().is_some_and(|first| !self.is_held(&queue, first)))
    }

    /// Removes the messages of [`Self::spooled_for_sessions`] that the adopter has stored.
    pub(crate) fn on_adopter_stored(&self, peer: NodeId, through: LogPosition) {
        if let Some(queue) = self.context.queues.get(peer) {
            self.change(&queue, |entries| entries.spool.on_adopter_stored(through));
        }
    }

    /// Whether the spools outlive this process on its disk.
    fn has_disk(&self) -> bool {
        self.context.spool_store().is_some_and(|spool_store| spool_store.has_disk())
    }

    /// Drops the spool of a peer that is no longer expected.
    pub(crate) fn forget_queue(&self, peer: NodeId) {
        let queue = self.context.queues.retire(peer);
        queue.inspect(|queue| self.empty_queue(queue, DropReason::PeerForgotten));
    }

    /// Drops the spool when a peer without a disk stops, since its persistent sessions are gone. A spool
    /// recovered for a peer not met yet is kept, as its sessions may return.
    pub(crate) fn on_life_over(&self, link: &Link) {
        let may_return = link.version().is_none() && self.has_disk();
        if !link.keeps_sessions() && !may_return {
            self.empty_queue(&link.queue, DropReason::PeerDown);
        }
    }

    /// Handles this incarnation being forgotten by the cluster. The next incarnation sends the persisted
    /// spool; without a disk the spool is dropped.
    pub(crate) fn on_parted(&self, peer: NodeId) {
        if !self.has_disk() {
            self.empty_queue(&self.context.queues.get_or_create(peer), DropReason::PeerDown);
        }
    }

    /// Empties the queues of a stopped node in memory, and leaves the disk as it is.
    pub(crate) fn free(&self) {
        for queue in self.context.queues.all() {
            queue.with(|queue| {
                _ = (queue.drop_volatile(), queue.spool.clear(DropReason::NodeStopped.step()));
                _ = (queue.spool.take_gone(), std::mem::take(&mut queue.spool.steps));
            });
        }
    }

    /// Drops all messages spooled for a peer.
    fn empty_queue(&self, queue: &PeerQueue, reason: DropReason) {
        let dropped = self.change(queue, |queue| queue.spool.clear(reason.step()));
        if 0 < dropped {
            warn!(
                peer = self.context.name_of(queue.peer),
                messages = dropped,
                "messages spooled for a peer were dropped"
            );
            self.context.metrics.dropped(reason).inc_by(dropped);
        }
    }

    /// Persists messages that peers do not store in time, until the cluster stops.
    ///
    /// Calls `give_up` with each offline peer that this node has waited for long enough.
    pub(crate) async fn run_queues(&self, give_up: impl Fn(NodeId)) {
        let timeout = self.context.settings.forward_timeout;
        let pause = (timeout / LOOKS_PER_TIMEOUT).max(LOOK_PAUSE_MIN);
        // Subtract one check, since a frame queued just after a check is first seen by the next.
        let looks_max = (timeout.as_millis() / pause.as_millis()).saturating_sub(1) as usize;
        let looks_per_part = (PART_KEPT.as_millis() / pause.as_millis()) as u32;
        let mut swept_at = now();
        loop {
            tokio::select! {
                _ = self.context.ticker.tick(pause) => {}
                () = self.context.stop.cancelled() => return,
            }
            let now = now();
            let is_time = swept_at + SWEEP_PAUSE <= now;
            if is_time {
                swept_at = now;
                self.routing.give_up_offline_peers(&give_up);
            }
            self.look_after_queues(now, now.checked_sub(timeout), is_time);
            // Includes peers without a link.
            let queues: Vec<Arc<PeerQueue>> = self.context.queues.all();
            self.overflows().review();
            for queue in queues {
                queue.end_waits(looks_max);
                self.look_at_congestion(now, &queue, pause);
            }
            let links: Vec<Arc<Link>> = self.context.links.all();
            for link in links {
                self.context.links.answer_flush_markers(&link);
                self.routing.age_tables(&link, looks_per_part);
            }
        }
    }

    fn look_after_queues(&self, now: Instant, since: Option<Instant>, sweeps: bool) {
        let queues: Vec<Arc<PeerQueue>> = self.context.queues.all();
        for queue in queues {
            let has_work = self.change(&queue, |entries| {
                if sweeps {
                    entries.spool.sweep(now);
                }
                if let Some((spool_store, since)) = self.context.spool_store().zip(since) {
                    self.store(spool_store, &queue, &mut entries.spool, since);
                }
                entries.has_work()
            });
            // The awaited commit may end without a notification, for example when the disk fails.
            if has_work {
                queue.wake();
            }
        }
    }

    /// Persists all messages that peers have not stored yet.
    pub(crate) fn store_spools(&self) {
        let now = now();
        self.look_after_queues(now, Some(now), true);
    }

    /// Persists the spools at shutdown. Without a disk or a standby they are lost.
    pub(crate) fn leave_queues(&self, has_standby: bool) {
        self.store_spools();
        if self.has_disk() || has_standby {
            return;
        }
        let queues = self.context.queues.all();
        let lost: usize = queues.iter().map(|queue| queue.read(|queue| queue.spool.size()).0).sum();
        if 0 < lost {
            warn!(messages = lost, "messages for unreachable peers are lost: there is no data directory");
            self.context.metrics.dropped(DropReason::NodeStopped).inc_by(lost as u64);
        }
    }

    /// Restores the spooled messages of an earlier incarnation, in order. Call before
    /// [`crate::Cluster::start`].
    pub fn recover_spool(&self, messages: Vec<(NodeId, SpooledMessage)>) {
        let now = now();
        if !messages.is_empty() {
            info!(messages = messages.len(), "messages are spooled for peers");
        }
        for (peer, message) in messages {
            self.context.queues.get_or_create(peer).with(|queue| queue.recover(now, message));
        }
    }

    /// Recomputes the deadlines and expiry times of recovered spooled messages after a wall clock jump.
    pub fn plan_spool_anew(
        &self,
        plan: &dyn Fn(Instant) -> Instant,
        redate: &dyn Fn(&Arc<Message>) -> Arc<Message>,
    ) {
        let queues: Vec<Arc<PeerQueue>> = self.context.queues.all();
        queues.iter().for_each(|queue| queue.with(|queue| queue.spool.plan_anew(plan, redate)));
    }

    /// Restores the position up to which a peer's spooled messages had been received. Call before
    /// [`crate::Cluster::start`].
    pub fn recover_taken(&self, peer: NodeId, taken: LogPosition) {
        self.context.queues.get_or_create(peer).incoming.recover(taken);
    }

    /// Does nothing: a node whose sessions have been adopted starts without positions.
    #[deprecated(note = "the adopter's watermark detects the repetitions")]
    pub fn recover_taken_by_adopted(&self, _peer: NodeId, _taken: LogPosition) {}

    /// Whether a peer's spool lacks room for a message with a topic of this length.
    pub(crate) fn is_spool_full(&self, peer: NodeId, topic_len: usize) -> bool {
        let queue = self.context.queues.get(peer);
        queue.is_some_and(|queue| queue.read(|queue| queue.spool.is_full_for(topic_len)))
    }

    pub(crate) fn show_queues(&self) {
        let queues: Vec<Arc<PeerQueue>> = self.context.queues.all();
        for queue in queues {
            let (label, (messages, bytes)) =
                (PeerLabel { peer: queue.peer.short() }, queue.read(|queue| queue.spool.size()));
            if messages == 0 && self.context.links.get(queue.peer).is_none() {
                self.context.counters.cluster_spool_messages.remove(&label);
                self.context.counters.cluster_spool_bytes.remove(&label);
                continue;
            }
            self.context.counters.cluster_spool_messages.get_or_create(&label).set(messages as i64);
            self.context.counters.cluster_spool_bytes.get_or_create(&label).set(bytes as i64);
        }
    }
}

/// Whether the message must be on this node's disk before it is forwarded. Once a QoS 2 Packet Identifier is
/// persisted, retransmissions are ignored, so the message must be persisted with it. The message must not be
/// forwarded earlier, because a crash before the commit makes the client publish it again. While the disk is
/// failing or hangs, only the standbys are waited for.
fn is_for_own_disk(spool_store: &dyn SpoolStore, message: &Message) -> bool {
    message.qos() == Qos::ExactlyOnce && spool_store.is_waited_for() && !spool_store.is_failing_but_copied()
}
