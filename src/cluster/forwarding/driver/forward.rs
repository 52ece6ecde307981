//! Forwarding: one copy of a publish for each peer that has a matching route.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use flockmq_mqtt::message::{DurabilityWait, Keep, Message, MessageId, Publication, Qos, Step, Steps, Tag};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::metrics::{DropReason, Metrics};
use flockmq_runtime::net::clock::now;
use smallvec::SmallVec;

use super::ForwardingDriver;
use super::interest::Interest;
use crate::forwarding::queue::spool::Purpose;
use crate::forwarding::queue::{Claim, Queue};
use crate::forwarding::run::PublishRun;
use crate::frame::FrameError;
use crate::frame::publish::Publish;
use crate::link::Link;
use crate::node_id::NodeId;
use crate::retained::frame::{Retain, RetainMoved};
use crate::routing::driver::RoutingDriver;
use crate::routing::table::NodeSet;
use crate::shared::RemoteGroup;
use crate::stamp::Stamp;

/// The links with frames queued since the last flush, and reusable buffers for forwarding.
#[derive(Default)]
pub struct Touched {
    links: SmallVec<[Arc<Link>; 4]>,
    /// Number of copies forwarded since the last flush.
    copies: u64,
    /// The steps since the last flush, by peer, each with a time that is not after the first.
    steps: Vec<(NodeId, Instant, Steps)>,
    /// The peers that want the last forwarded message.
    interest: Interest,
    /// The durability wait that must complete before the message is acknowledged.
    durability_wait: DurabilityWait,
    /// Every live node, whatever its routes.
    live: NodeSet,
    /// The nodes for which the last message was spooled.
    spooled: NodeSet,
    /// Whether the link to a responding peer had no room for the last message.
    has_gap: bool,
    /// Determines how much queue capacity this publisher's messages may use.
    pub(crate) claim: Claim,
    /// The PUBLISH frame of the last run, without a payload; empty until a peer needs it.
    frame: Vec<u8>,
    retain_frame: Vec<u8>,
    moved_frame: Vec<u8>,
}

/// A frame buffer that grew beyond this size for a large message is freed.
const FRAME_BYTES_KEPT_MAX: usize = 64 * 1_024;

impl Touched {
    /// Nothing is touched yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts the copies, and lets each link send.
    pub(crate) fn flush(&mut self, metrics: &Metrics) {
        if 0 < self.copies {
            metrics.messages_forwarded.inc_by(std::mem::take(&mut self.copies));
        }
        for (peer, since, steps) in self.steps.drain(..) {
            metrics.black_box.record_for_peer(since, peer.as_u128(), &steps);
        }
        for link in self.links.drain(..) {
            link.queue.wake();
        }
    }

    /// Notes a step of the copy for a peer. Call before the copy enters the peer's queue, where its next step may be
    /// recorded at any time.
    #[inline]
    pub(crate) fn note(&mut self, peer: NodeId, tag: Tag, step: Step) {
        self.note_run(peer, tag, 1, step);
    }

    fn note_all(&mut self, peer: NodeId, run: &PublishRun<'_>, step: Step) {
        self.note_run(peer, run.publication.tag, run.payloads.len(), step);
    }

    #[inline]
    fn note_run(&mut self, peer: NodeId, first: Tag, count: usize, step: Step) {
        if first.is_none() {
            return;
        }
        let at = self.steps.iter().position(|(known, ..)| *known == peer).unwrap_or_else(|| {
            self.steps.push((peer, now(), Steps::default()));
            self.steps.len() - 1
        });
        self.steps[at].2.note_run(first, count, step);
    }

    pub(crate) fn touch(&mut self, link: &Arc<Link>) {
        if !self.links.iter().any(|known| Arc::ptr_eq(known, link)) {
            self.links.push(Arc::clone(link));
        }
    }

    /// Guarantees queue space for the following messages. For publishers that are subject to backpressure,
    /// and for messages that already occupy this node's memory.
    pub fn promise_room(&mut self) {
        self.claim = Claim::Promised;
    }

    /// The durability wait that must complete before the last forwarded message is acknowledged.
    pub fn durability_wait(&mut self) -> &mut DurabilityWait {
        &mut self.durability_wait
    }

    /// Begins the next message.
    fn look_up(&mut self, routing: &RoutingDriver, publication: &Publication<'_>) {
        self.interest.look_up(routing, publication.topic, publication.qos);
        self.durability_wait = DurabilityWait::default();
        self.live.clear();
        self.has_gap = false;
    }

    /// Whether the last forwarded message was dropped for a peer that will not be told. Its publisher must be closed, or
    /// the subscribers there would get its next message after a gap.
    #[doc(hidden)]
    #[inline]
    pub fn take_gap(&mut self) -> bool {
        std::mem::take(&mut self.has_gap)
    }

    fn on_link_full(&mut self, link: &Link, tag: Tag) {
        self.note(link.peer, tag, Step::LinkFull);
        link.queue.volatile_congestion.on_dropped();
        self.has_gap |= !link.queue.note_gap();
    }

    fn give_back_memory(&mut self) {
        for frame in [&mut self.frame, &mut self.retain_frame] {
            if FRAME_BYTES_KEPT_MAX < frame.capacity() {
                *frame = Vec::new();
            }
        }
    }

    /// Takes the remote groups that match the last forwarded message. The message has not been dispatched to
    /// them.
    #[must_use]
    pub fn take_groups(&mut self) -> Vec<RemoteGroup> {
        std::mem::take(&mut self.interest.groups)
    }

    /// Takes the durability wait that must complete before the last forwarded message is acknowledged.
    #[must_use]
    #[inline]
    pub fn take_durability_wait(&mut self) -> DurabilityWait {
        std::mem::take(&mut self.durability_wait)
    }

    /// Whether [`ForwardingDriver::flush`] has nothing to do.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.links.is_empty() && self.copies == 0 && self.steps.is_empty()
    }
}

impl ForwardingDriver {
    /// Queues one copy for each live peer with a matching route and records the links in `touched`. Returns
    /// the number of copies. A node's own `$SYS` is never forwarded.
    #[inline]
    pub fn forward(&self, id: MessageId, publication: &Publication<'_>, touched: &mut Touched) -> usize {
        self.forward_run(&PublishRun::single(id, publication), touched)
    }

    /// Like [`Self::forward`] for all messages of a run, with one lookup and one durability wait. Returns the number of
    /// peers that get any of them.
    #[inline]
    pub fn forward_run(&self, run: &PublishRun<'_>, touched: &mut Touched) -> usize {
        if self.routing.has_known_peers() { self.forward_to_peers(run, touched) } else { 0 }
    }

    fn forward_to_peers(&self, run: &PublishRun<'_>, touched: &mut Touched) -> usize {
        let publication = run.publication;
        if publication.topic.is_node_local() {
            return 0;
        }
        touched.look_up(&self.routing, publication);
        let is_spooled = touched.interest.needs_spool();
        if touched.interest.nodes.is_empty() && !is_spooled {
            return 0;
        }
        // An expired message is not forwarded and does not count as dropped [MQTT5-3.3.2-5].
        let Ok(frame) = Publish::new(run.first.seq, publication, now) else { return 0 };
        touched.frame.clear();
        let links = self.context.links.by_index();
        let mut peers = 0;
        if is_spooled {
            peers += self.spool_all(run, &frame, &Purpose::Deliver, &links, touched);
        }
        let nodes = std::mem::take(&mut touched.interest.nodes);
        for node in nodes.iter() {
            let Some(Some(link)) = links.get(node.index()) else { continue };
            peers += usize::from(self.push_volatile(link, run, &frame, touched));
        }
        touched.interest.nodes = nodes;
        touched.give_back_memory();
        peers
    }

    /// Queues a run as volatile entries. `frame` is that of any of its messages. Returns false if all are dropped.
    fn push_volatile(
        &self,
        link: &Arc<Link>,
        run: &PublishRun<'_>,
        frame: &Publish<'_>,
        touched: &mut Touched,
    ) -> bool {
        if touched.frame.is_empty() {
            // If encoding fails, the buffer stays empty and the messages count as too long for every link.
            let _: Result<(), FrameError> = Publish { payload: &[], ..*frame }.encode(&mut touched.frame);
        }
        touched.note_all(link.peer, run, Step::Forwarded);
        let (len, mut next, mut dropped) = (run.payloads.len(), 0, 0);
        while next < len {
            if !touched.frame.is_empty() {
                let seq = run.first.seq + next as u64;
                next += link.queue.push_run(&touched.frame, seq, &run.payloads[next..], touched.claim);
            }
            if next < len {
                touched.on_link_full(link, run.message(next).1.tag);
                (next, dropped) = (next + 1, dropped + 1);
            }
        }
        self.count_forwarded(len - dropped, dropped as u64, touched);
        if dropped < len {
            touched.touch(link);
        }
        dropped < len
    }

    /// Spools a run for the nodes that must store it, and removes them from the direct recipients. Returns the number of
    /// nodes that get any message for their subscribers.
    fn spool_all(
        &self,
        run: &PublishRun<'_>,
        frame: &Publish<'_>,
        purpose: &Purpose,
        links: &[Option<Arc<Link>>],
        touched: &mut Touched,
    ) -> usize {
        let (mut reached, mut owned) = (0, SmallVec::<[Arc<Message>; 1]>::new());
        // Returns the number of spooled messages, and passes the index of every other one to `on_full` in its turn.
        let mut spool = |link: &Link,
                         claim: Option<Claim>,
                         touched: &mut Touched,
                         on_full: &mut dyn FnMut(usize, &mut Touched)| {
            if owned.is_empty() {
                let first = run.publication.to_message();
                owned.push(Arc::clone(&first));
                owned.extend(run.messages().skip(1).map(|(_, message)| message.to_sibling_of(&first)));
            }
            touched.note_all(link.peer, run, Step::Spooled);
            let (mut next, mut spooled) = (0, owned.len());
            while next < owned.len() {
                let (id, wait) = (run.message(next).0, &mut touched.durability_wait);
                next += self.spool_run(link, id, purpose, &owned[next..], claim, wait);
                if next < owned.len() {
                    on_full(next, touched);
                    (next, spooled) = (next + 1, spooled - 1);
                }
            }
            touched.copies += spooled as u64;
            spooled
        };
        let durable = std::mem::take(&mut touched.interest.durable);
        touched.spooled.clear();
        for node in durable.iter() {
            let Some(Some(link)) = links.get(node.index()) else { continue };
            let is_wanted = touched.interest.nodes.remove(node);
            let is_live = is_wanted || touched.live.contains(node);
            if link.queue.is_adopted.load(Ordering::Acquire) || self.has_adopted_routes(link) {
                continue;
            }
            let mut is_reached = false;
            // A connected peer that stores nothing may have a disk fault. Its clients still get a volatile entry.
            let mut on_full = |index: usize, touched: &mut Touched| {
                let (id, message) = run.message(index);
                if !is_wanted || !link.queue.read(Queue::is_connected) {
                    self.on_spool_full(link, message.tag, touched);
                } else if *purpose == Purpose::Deliver {
                    is_reached |= self.push_volatile(link, &PublishRun::single(id, &message), frame, touched);
                } else {
                    touched.interest.nodes.insert(node);
                }
            };
            if 0 < spool(link, is_live.then_some(touched.claim), touched, &mut on_full) {
                is_reached |= is_wanted || !is_live;
                touched.spooled.insert(node);
                touched.touch(link);
            }
            reached += usize::from(is_reached);
        }
        touched.interest.durable = durable;
        for peer in std::mem::take(&mut touched.interest.offline) {
            let link = self.context.links.get_or_create(peer);
            let mut on_full = |index: usize, touched: &mut Touched| {
                self.on_spool_full(&link, run.message(index).1.tag, touched)
            };
            if !link.queue.is_adopted.load(Ordering::Acquire) {
                reached += usize::from(0 < spool(&link, None, touched, &mut on_full));
            }
        }
        reached
    }

    fn on_spool_full(&self, link: &Link, tag: Tag, touched: &mut Touched) {
        touched.note(link.peer, tag, Step::SpoolFull);
        link.queue.durable_congestion.on_dropped();
        link.queue.note_gap();
        self.context.metrics.dropped(DropReason::SpoolFull).inc();
    }

    /// The peers, live or not, that have a route for exactly this topic. A peer whose sessions were adopted has none.
    #[must_use]
    pub fn holders(&self, topic: TopicRef<'_>) -> Vec<NodeId> {
        let offline = self.routing.offline_interest();
        let has_it = |peer: &NodeId| {
            offline.filters(*peer, topic).iter().any(|it| it.filter.as_str() == topic.as_str())
        };
        let mut holders: Vec<NodeId> = offline.ids().filter(has_it).collect();
        {
            let table = self.routing.table();
            table.for_each_match(topic, |filter, node, route| {
                let is_exact = route.share.is_none() && filter.as_str() == topic.as_str();
                holders.extend(table.node(node).filter(|_| is_exact));
            });
        }
        holders.retain(|peer| !self.hides_routes_of(*peer));
        holders
    }

    /// Whether [`Self::holders`] leaves out this peer, because its sessions were adopted. After a partition this goes on
    /// for a moment although the peer is live.
    #[doc(hidden)]
    #[must_use]
    pub fn hides_routes_of(&self, peer: NodeId) -> bool {
        let is_adopted =
            |link: Arc<Link>| link.queue.is_adopted.load(Ordering::Acquire) || self.has_adopted_routes(&link);
        self.context.links.get(peer).is_some_and(is_adopted)
    }

    /// Whether the peer's routes are still those of an incarnation whose sessions are at an adopter.
    pub(crate) fn has_adopted_routes(&self, link: &Link) -> bool {
        let life = link.queue.adopted_life.load(Ordering::Acquire);
        if life == 0 {
            return false;
        }
        let is_current = self.routing.table().position(link.peer).is_some_and(|it| it.incarnation == life);
        if !is_current {
            // Fails if a later adoption has taken the place.
            _ = link.queue.adopted_life.compare_exchange(life, 0, Ordering::AcqRel, Ordering::Acquire);
        }
        is_current
    }

    /// Forwards a retained message or deletion with this timestamp to every live peer, regardless of routes.
    /// Returns the number of copies that match a route.
    ///
    /// Failing to send it to a peer without a route is not a drop: anti-entropy repairs it later. In retained
    /// fetch mode, peers without a route get only an invalidation for the topic.
    pub fn forward_retained(
        &self,
        id: MessageId,
        publication: &Publication<'_>,
        stamp: Stamp,
        touched: &mut Touched,
    ) -> usize {
        touched.look_up(&self.routing, publication);
        self.routing.table().live_nodes(&mut touched.live);
        if touched.live.is_empty() && !touched.interest.needs_spool() {
            return 0;
        }
        let Ok(publish) = Publish::new(id.seq, publication, now) else { return 0 };
        let mut kept = std::mem::take(&mut touched.retain_frame);
        kept.clear();
        let retain = Retain { stamp, ask: None, publish };
        touched.moved_frame.clear();
        if !publication.payload.is_empty() {
            // A topic that was parsed can be encoded.
            let moved = RetainMoved { stamp, topic: publication.topic };
            let _: Result<(), FrameError> = moved.encode(&mut touched.moved_frame);
        }
        let links = self.context.links.by_index();
        let run = PublishRun::single(id, publication);
        let mut wanted = self.spool_all(&run, &retain.publish, &Purpose::Retain(stamp), &links, touched);
        let (mut copies, mut dropped) = (0, 0);
        for node in touched.interest.durable.iter().filter(|node| !touched.interest.nodes.contains(*node)) {
            touched.live.remove(node);
        }
        let needs_copy = publication.qos != Qos::AtMostOnce
            && 1 < self.context.settings.copies
            && !seeded_bugs::has(Bug::RetainedUncopied);
        if needs_copy {
            let (spooled, for_subscribers) = self.spool_copies(id, publication, stamp, &links, touched);
            (copies, wanted) = (copies + spooled, wanted + for_subscribers);
        }
        let lacks_copy = needs_copy && touched.spooled.is_empty();
        let (live, nodes) = (std::mem::take(&mut touched.live), std::mem::take(&mut touched.interest.nodes));
        for node in live.iter() {
            let Some(Some(link)) = links.get(node.index()) else { continue };
            let is_wanted = nodes.contains(node);
            let keeps_own = self.context.settings.retained_fetch && link.keeps_own_retained();
            let is_standby = link.queue.is_standby.load(Ordering::Relaxed);
            if keeps_own && !is_wanted && !is_standby && !publication.payload.is_empty() {
                // Losing the invalidation is harmless: the peer's older message loses to the newer one in any
                // fetch.
                if link.queue.push_uncounted(&touched.moved_frame, Claim::Rest).is_ok() {
                    touched.touch(link);
                }
                continue;
            }
            // If encoding fails, the buffer stays empty and the message counts as too long for every link.
            if kept.is_empty() {
                let _: Result<(), FrameError> = retain.encode(&mut kept);
            }
            // A copy that is only to be retained is on no subscriber's way.
            let tag = if is_wanted { publication.tag } else { Tag::NONE };
            touched.note(link.peer, tag, Step::Forwarded);
            let pushed = (!kept.is_empty()).then(|| link.queue.push(&kept, touched.claim).ok()).flatten();
            let Some(number) = pushed else {
                if is_wanted {
                    touched.on_link_full(link, tag);
                    dropped += 1;
                }
                continue;
            };
            // No spool has room, so the second copy is the one in the standby's memory.
            if lacks_copy && is_standby {
                touched.durability_wait.add(Arc::clone(&link.queue.received) as Arc<dyn Keep>, number);
            }
            copies += 1;
            wanted += usize::from(is_wanted);
            touched.touch(link);
        }
        (touched.live, touched.interest.nodes, touched.retain_frame) = (live, nodes, kept);
        touched.give_back_memory();
        self.count_forwarded(copies, dropped, touched);
        wanted
    }

    /// Spools a retained message for the live standbys, or else for any one live peer, and removes these from the direct
    /// recipients. Returns the number of copies, and how many of them are for subscribers.
    fn spool_copies(
        &self,
        id: MessageId,
        publication: &Publication<'_>,
        stamp: Stamp,
        links: &[Option<Arc<Link>>],
        touched: &mut Touched,
    ) -> (usize, usize) {
        let (mut copies, mut wanted, mut message) = (0, 0, None);
        let mut live = std::mem::take(&mut touched.live);
        for is_substitute in [false, true] {
            for node in live.iter() {
                let Some(Some(link)) = links.get(node.index()) else { continue };
                let is_meant = match is_substitute {
                    false => link.queue.is_standby.load(Ordering::Relaxed),
                    true => touched.spooled.is_empty() && link.is_greeted(),
                };
                if !is_meant
                    || link.queue.is_adopted.load(Ordering::Acquire)
                    || link.queue.is_spool_at_limit()
                {
                    continue;
                }
                // A copy that is only to be retained is on no subscriber's way.
                let is_wanted = touched.interest.nodes.contains(node);
                let tag = if is_wanted { publication.tag } else { Tag::NONE };
                let copy = match is_wanted {
                    true => publication.to_message(),
                    false => Arc::clone(
                        message.get_or_insert_with(|| Publication { tag, ..*publication }.to_message()),
                    ),
                };
                touched.note(link.peer, tag, Step::Spooled);
                // Publishers do not wait for a substitute's spool, so it promises them no room.
                let claim = Some(if is_substitute { Claim::Rest } else { touched.claim });
                if self.spool(link, id, Purpose::Retain(stamp), &copy, claim, &mut touched.durability_wait) {
                    (copies, wanted) = (copies + 1, wanted + usize::from(is_wanted));
                    touched.spooled.insert(node);
                    touched.touch(link);
                }
            }
        }
        for node in touched.spooled.iter() {
            live.remove(node);
        }
        touched.live = live;
        (copies, wanted)
    }

    fn count_forwarded(&self, copies: usize, dropped: u64, touched: &mut Touched) {
        touched.copies += copies as u64;
        if 0 < dropped {
            self.context.metrics.dropped(DropReason::LinkFull).inc_by(dropped);
        }
    }

    /// Lets each touched link send.
    pub fn flush(&self, touched: &mut Touched) {
        touched.flush(&self.context.metrics);
    }

    /// Sends a message to this peer, and to it only. False when there is no room for it now. At QoS 1 and 2 the message
    /// is spooled and persisted in the current transaction, so it survives the loss of either node.
    #[must_use]
    pub fn hand_over(&self, to: NodeId, publication: &Publication<'_>) -> bool {
        let id = self.context.name_message();
        let Some(link) = self.context.links.get(to) else { return false };
        if publication.qos != Qos::AtMostOnce && 0 < self.context.settings.spool_bytes_max {
            let message = Publication { tag: Tag::NONE, ..*publication }.to_message();
            let mut unawaited = DurabilityWait::default();
            let is_spooled =
                self.spool(&link, id, Purpose::Deliver, &message, Some(Claim::Rest), &mut unawaited);
            self.store_now(&link.queue);
            link.queue.wake();
            return is_spooled;
        }
        let mut frame = Vec::new();
        // An expired message needs no handover.
        let Ok(publish) = Publish::new(id.seq, publication, now) else { return true };
        let is_sent = publish.encode(&mut frame).is_ok() && link.queue.push(&frame, Claim::Rest).is_ok();
        link.queue.wake();
        is_sent
    }
}
