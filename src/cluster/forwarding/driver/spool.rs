//! Drives spooled messages for peers' persistent sessions: appends them to each peer's spool, sends them as
//! the link has room, and persists them locally if the peer does not store them in time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::ForwardingDriver;
use crate::cluster::forwarding::frame::{Entrust, EntrustShared, Kept};
use crate::cluster::forwarding::outbox::{Claim, Share};
use crate::cluster::forwarding::peer_queue::{PeerQueue, SpoolStore};
use crate::cluster::forwarding::spool::{Gone, Next, Purpose, Spool, SpooledMessage};
use crate::cluster::frame::publish::Publish;
use crate::cluster::link::Link;
use crate::cluster::node_id::NodeId;
use crate::log_position::LogPosition;
use crate::message::{DurabilityWait, Keep, Message, MessageId, Qos};
use crate::metrics::{Arrival, Departure, DropReason, PeerLabel};
use crate::net::clock::now;

/// Spooled messages have a reserved share of the link's buffer, so they neither delay other frames much nor
/// are starved by them.
const LASTING: Claim = Claim::Share(Share::Lasting);
/// Number of checks per forward timeout.
const LOOKS_PER_TIMEOUT: u32 = 5;
/// Minimum interval between checks.
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Time for which an interrupted route snapshot is kept for resumption.
const PART_KEPT: Duration = Duration::from_secs(60);
/// Interval for removing messages that are too old.
const SWEEP_PAUSE: Duration = Duration::from_secs(5);

impl ForwardingDriver {
    /// Whether messages must be durable before they are acknowledged.
    pub(in crate::cluster) fn awaits_disk(&self) -> bool {
        self.context.spool_store().is_some_and(|spool_store| spool_store.is_waited_for())
    }

    /// Appends a message to a peer's spool. With a disk, the message is either persisted in this transaction
    /// or added to the durability wait `durability_wait`, as the publisher's acknowledgement requires.
    /// `claim` is `None` for an offline peer. Returns false if the spool is full.
    pub(in crate::cluster) fn spool(
        &self,
        link: &Link,
        id: MessageId,
        purpose: Purpose,
        message: &Arc<Message>,
        claim: Option<Claim>,
        durability_wait: &mut DurabilityWait,
    ) -> bool {
        let (queue, spool_store) = (&link.queue, self.context.spool_store());
        let (is_down, keeps_any) = (claim.is_none(), 0 < self.context.settings.spool_bytes_max);
        let is_promised = claim == Some(Claim::Promised) && keeps_any && !queue.congestion.is_stuck();
        let gone = {
            let mut spool = queue.spool();
            // Take the time and number under the lock, so both increase along the spool.
            let (now, number) = (now(), self.spooled_seq.fetch_add(1, Ordering::Relaxed) + 1);
            let mark = LogPosition { incarnation: id.incarnation, seq: number };
            let until = now.checked_add(self.context.settings.spool_age_max).unwrap_or(now);
            let spooled = SpooledMessage { mark, seq: id.seq, purpose, until, message: Arc::clone(message) };
            if is_promised {
                spool.append_promised(now, spooled, is_down);
            } else if spool.append(now, spooled, is_down).is_err() {
                return false;
            }
            queue.on_added(&spool, Arrival::Published, 1);
            match spool_store {
                Some(spool_store)
                    if is_down || spool.has_stored() || is_for_own_disk(spool_store, message) =>
                {
                    self.store(spool_store, queue, &mut spool, now);
                }
                Some(spool_store) if spool_store.is_waited_for() && message.qos() != Qos::AtMostOnce => {
                    durability_wait.add(Arc::clone(&queue.durable) as Arc<dyn Keep>, number);
                }
                _ => {}
            }
            self.send_spooled(link, &mut spool, now);
            self.settle(queue, &mut spool)
        };
        self.see_off(queue, gone);
        true
    }

    /// Moves spooled messages into the outbox as far as there is room. Returns true on progress.
    fn send_spooled(&self, link: &Link, spool: &mut Spool, now: Instant) -> bool {
        let mut frame = Vec::new();
        let mut has_sent = false;
        while let Some(Next { message, before, is_late }) = spool.next(now) {
            let SpooledMessage { mark, seq, purpose, message, .. } = message;
            let is_new = mark.incarnation == self.context.identity.incarnation;
            let is_awaited = |spool_store| is_for_own_disk(spool_store, message);
            if is_new
                && !link.queue.durable.has_kept(mark.seq)
                && self.context.spool_store().is_some_and(is_awaited)
            {
                break;
            }
            let publication = message.publication();
            // Cannot fail: the spool skips expired messages.
            let Ok(publish) = Publish::new(*seq, &publication, || now) else { break };
            let mark = *mark;
            if !link.outbox.with(|buffer| buffer.has_room(publish.encoded_len(), LASTING)) {
                break; // The link's writer resumes when the peer acknowledges.
            }
            frame.clear();
            let is_encoded = match purpose {
                Purpose::Share(share) => share.share().is_some_and(|name| {
                    let (share, filter) = (name.clone(), share.filter.clone());
                    EntrustShared { mark, before, share, filter, publish }.encode(&mut frame).is_ok()
                }),

                Purpose::Deliver | Purpose::Retain(_) => {
                    let stamp = purpose.stamp();
                    Entrust { mark, before, is_late, stamp, publish }.encode(&mut frame).is_ok()
                }
            };
            match is_encoded && link.outbox.push_filler(&frame, LASTING).is_ok() {
                true => spool.on_sent(),
                false if is_encoded => break,
                // The message cannot be encoded in a frame that the peer understands.
                false => {
                    spool.skip();
                    link.queue.on_removed(spool, Departure::Dropped, 1);
                    self.context.metrics.dropped(DropReason::LinkFull).inc();
                }
            }

            has_sent = true;
        }
        has_sent
    }

    /// Sends more of a peer's spool and answers the flush markers that are due. Returns true on progress.
    pub(super) fn resume_spool(&self, link: &Link) -> bool {
        if !link.queue.is_behind() {
            self.context.links.answer_flush_markers(link);
            return false;
        }
        let (has_sent, gone) = {
            let mut spool = link.queue.spool();
            let has_sent = self.send_spooled(link, &mut spool, now());
            (has_sent, self.settle(&link.queue, &mut spool))
        };
        self.see_off(&link.queue, gone);
        self.context.links.answer_flush_markers(link);
        has_sent
    }

    /// Handles the peer's watermarks. `is_first` marks the first report on a connection.
    pub(in crate::cluster) fn on_kept(&self, link: &Link, kept: Kept, is_first: bool) {
        let gone = {
            let mut spool = link.queue.spool();
            if is_first {
                spool.open(kept.taken);
            }
            let kept = spool.on_kept(kept.kept);
            link.queue.on_removed(&spool, Departure::Delivered, kept);
            self.settle(&link.queue, &mut spool)
        };
        self.see_off(&link.queue, gone);
        if is_first {
            self.context.links.answer_flush_markers(link);
            link.outbox.wake();
        }
    }

    /// The connection to the peer has ended.
    pub(in crate::cluster) fn close_spool(&self, link: &Link) {
        let mut spool = link.queue.spool();
        spool.close();
        link.queue.note_standing(&spool);
    }

    /// Handles the loss of the frames in flight to the peer.
    pub(in crate::cluster) fn on_spooled_lost(&self, link: &Link) {
        let mut spool = link.queue.spool();
        spool.on_lost();
        link.queue.note_standing(&spool);
    }

    /// Persists the messages spooled up to `since` that are not stored yet. Messages that wait for the commit
    /// are sent afterwards.
    fn store(&self, spool_store: &dyn SpoolStore, queue: &Arc<PeerQueue>, spool: &mut Spool, since: Instant) {
        // Write under the spool's lock, so a message's deletion cannot precede its write.
        let lasting = spool.store(since).filter(|spooled| spooled.message.qos() != Qos::AtMostOnce);
        let ticket = lasting.map(|spooled| spool_store.keep(queue.peer, spooled)).max();
        let (Some(ticket), Some(inbound)) = (ticket, self.context.inbound()) else { return };
        let (through, queue, link) =
            (spool.stored_through(), Arc::clone(queue), self.context.links.get(queue.peer));
        let written = move || {
            queue.durable.reach(through);
            link.iter().for_each(|link| link.outbox.wake());
        };
        inbound.when_written(ticket, Box::new(written));
    }

    /// Updates the accounting. Call after every change to a spool, before releasing its lock.
    pub(in crate::cluster) fn settle(&self, queue: &PeerQueue, spool: &mut Spool) -> (Gone, u64) {
        let gone = spool.take_gone();
        queue.on_removed(spool, Departure::Dropped, (gone.expired + gone.too_old) as usize);
        queue.note_standing(spool);
        (gone, spool.gone_through())
    }

    pub(in crate::cluster) fn see_off(&self, queue: &PeerQueue, (gone, through): (Gone, u64)) {
        self.relieve_queue(queue);
        let Gone { expired, too_old, stored } = gone;
        if 0 < expired {
            self.context.metrics.dropped(DropReason::Expired).inc_by(expired);
        }
        if 0 < too_old {
            warn!(peer = %queue.peer.short(), messages = too_old, "messages have waited too long for a peer");
            self.context.metrics.dropped(DropReason::SpoolTooOld).inc_by(too_old);
        }
        if let Some(spool_store) = self.context.spool_store()
            && !stored.is_empty()
        {
            spool_store.let_go(queue.peer, &stored);
        }
        queue.durable.reach(through);
    }

    /// Drops the spool of a peer that is no longer expected.
    pub(in crate::cluster) fn forget_queue(&self, peer: NodeId) {
        let queue = self.context.queues.retire(peer);
        queue.inspect(|queue| self.empty_queue(queue, DropReason::PeerForgotten));
    }

    /// Drops the spool when a peer without a disk stops, since its persistent sessions are gone. A spool
    /// recovered for a peer not met yet is kept, as its sessions may return.
    pub(in crate::cluster) fn on_life_over(&self, link: &Link) {
        let may_return = link.version().is_none() && self.context.spool_store().is_some();
        if !link.keeps_sessions() && !may_return {
            self.empty_queue(&link.queue, DropReason::PeerDown);
        }
    }

    /// The peer is down.
    pub(in crate::cluster) fn on_peer_down(&self, link: &Link) {
        let (dropped, gone) = {
            let mut spool = link.queue.spool();
            let dropped = spool.on_down();
            link.queue.on_removed(&spool, Departure::Dropped, dropped as usize);
            (dropped, self.settle(&link.queue, &mut spool))
        };
        self.see_off(&link.queue, gone);
        self.context.metrics.dropped(DropReason::PeerDown).inc_by(dropped);
    }

    /// Handles this incarnation being forgotten by the cluster. The next incarnation sends the persisted
    /// spool; without a disk the spool is dropped.
    pub(in crate::cluster) fn on_parted(&self, peer: NodeId) {
        if self.context.spool_store().is_none() {
            self.empty_queue(&self.context.queues.get_or_create(peer), DropReason::PeerDown);
        }
    }

    /// Drops all messages spooled for a peer.
    fn empty_queue(&self, queue: &PeerQueue, reason: DropReason) {
        let (dropped, gone) = {
            let mut spool = queue.spool();
            let dropped = spool.clear();
            queue.on_removed(&spool, Departure::Dropped, dropped as usize);
            (dropped, self.settle(queue, &mut spool))
        };
        self.see_off(queue, gone);
        if 0 < dropped {
            warn!(peer = %queue.peer.short(), messages = dropped, "messages spooled for a peer were dropped");
            self.context.metrics.dropped(reason).inc_by(dropped);
        }
    }

    /// Persists messages that peers do not store in time, until the cluster stops.
    ///
    /// Calls `give_up` with each offline peer that this node has waited for long enough.
    pub(in crate::cluster) async fn run_queues(&self, give_up: impl Fn(NodeId)) {
        let timeout = self.context.settings.forward_timeout;
        let pause = (timeout / LOOKS_PER_TIMEOUT).max(LOOK_PAUSE_MIN);
        // Subtract one check, since a frame queued just after a check is first seen by the next.
        let looks_max = (timeout.as_millis() / pause.as_millis()).saturating_sub(1) as usize;
        let looks_per_part = (PART_KEPT.as_millis() / pause.as_millis()) as u32;
        let mut swept_at = now();
        loop {
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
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
            queues.iter().for_each(|queue| self.look_at_queue_congestion(now, queue, pause));
            let links: Vec<Arc<Link>> = self.context.links.all();
            for link in links {
                link.end_waits(looks_max);
                self.look_at_congestion(now, &link, pause);
                self.routing.age_tables(&link, looks_per_part);
            }
        }
    }

    fn look_after_queues(&self, now: Instant, since: Option<Instant>, sweeps: bool) {
        let queues: Vec<Arc<PeerQueue>> = self.context.queues.all();
        for queue in queues {
            let gone = {
                let mut spool = queue.spool();
                if sweeps {
                    spool.sweep(now);
                }
                if let Some((spool_store, since)) = self.context.spool_store().zip(since) {
                    self.store(spool_store, &queue, &mut spool, since);
                }
                self.settle(&queue, &mut spool)
            };
            self.see_off(&queue, gone);
            // The awaited commit may end without a notification, for example when the disk fails.
            if queue.is_behind()
                && let Some(link) = self.context.links.get(queue.peer)
            {
                link.outbox.wake();
            }
        }
    }

    /// At shutdown, persists the messages that peers have not stored yet. Without a disk they are lost.
    pub(in crate::cluster) fn leave_queues(&self) {
        let now = now();
        self.look_after_queues(now, Some(now), true);
        if self.context.spool_store().is_some() {
            return;
        }
        let queues = self.context.queues.all();
        let lost: usize = queues.iter().map(|queue| queue.spool().size().0).sum();
        if 0 < lost {
            warn!(messages = lost, "messages for peers that are away are lost: there is no data directory");
            self.context.metrics.dropped(DropReason::NodeStopped).inc_by(lost as u64);
        }
    }

    /// Restores the spooled messages of an earlier incarnation, in order. Call before
    /// [`crate::cluster::Cluster::start`].
    pub fn recover_spool(&self, messages: Vec<(NodeId, SpooledMessage)>) {
        let now = now();
        if !messages.is_empty() {
            info!(messages = messages.len(), "messages wait for peers");
        }
        for (peer, message) in messages {
            let queue = self.context.queues.get_or_create(peer);
            let mut spool = queue.spool();
            spool.recover(now, message);
            queue.on_added(&spool, Arrival::Recovered, 1);
            queue.note_standing(&spool);
        }
    }

    /// Recomputes the deadlines and expiry times of recovered spooled messages after a wall clock jump.
    pub fn plan_spool_anew(
        &self,
        plan: &dyn Fn(Instant) -> Instant,
        redate: &dyn Fn(&Arc<Message>) -> Arc<Message>,
    ) {
        let queues: Vec<Arc<PeerQueue>> = self.context.queues.all();
        queues.iter().for_each(|queue| queue.spool().plan_anew(plan, redate));
    }

    /// Restores the position up to which a peer's spooled messages had been received. Call before
    /// [`crate::cluster::Cluster::start`].
    pub fn recover_taken(&self, peer: NodeId, taken: LogPosition) {
        self.context.queues.get_or_create(peer).recover(taken);
    }

    /// Number of unsent messages in a peer's spool.
    pub(super) fn unsent(&self, peer: NodeId) -> u64 {
        let queue = self.context.queues.get(peer);
        queue.map_or(0, |queue| queue.spool().unsent() as u64)
    }

    /// The number of messages in a peer's spool, and their size in bytes.
    pub(in crate::cluster) fn spool_size(&self, peer: NodeId) -> (usize, usize) {
        let queue = self.context.queues.get(peer);
        queue.map_or((0, 0), |queue| queue.spool().size())
    }

    /// Whether a peer's spool lacks room for a message with a topic of this length.
    pub(in crate::cluster) fn is_spool_full(&self, peer: NodeId, topic_len: usize) -> bool {
        let queue = self.context.queues.get(peer);
        queue.is_some_and(|queue| queue.spool().is_full_for(topic_len))
    }

    pub(in crate::cluster) fn show_queues(&self) {
        let queues: Vec<Arc<PeerQueue>> = self.context.queues.all();
        for queue in queues {
            let (label, (messages, bytes)) = (PeerLabel { peer: queue.peer.short() }, queue.spool().size());
            if messages == 0 && self.context.links.get(queue.peer).is_none() {
                self.context.metrics.cluster_spool_messages.remove(&label);
                self.context.metrics.cluster_spool_bytes.remove(&label);
                continue;
            }
            self.context.metrics.cluster_spool_messages.get_or_create(&label).set(messages as i64);
            self.context.metrics.cluster_spool_bytes.get_or_create(&label).set(bytes as i64);
        }
    }
}

/// Whether the message must be on this node's disk before it is forwarded. Once a QoS 2 Packet Identifier is
/// persisted, retransmissions are ignored, so the message must be persisted with it. The message must not be
/// forwarded earlier, because a crash before the commit makes the client publish it again. Nothing is held
/// back while the disk is failing.
fn is_for_own_disk(spool_store: &dyn SpoolStore, message: &Message) -> bool {
    message.qos() == Qos::ExactlyOnce && spool_store.is_waited_for() && !spool_store.is_failing()
}
