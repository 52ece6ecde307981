//! Copies messages and events into the queues of the bridges that select them, on the node where they happen.
//!
//! A copy is an ordinary message for the persistent session of a worker, with the event as its payload. The folder
//! `workers` runs those sessions.

mod address;
mod configured;
pub(super) mod envelope;
mod queues;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

pub use address::WorkerAddress;
pub(super) use address::{ExactTopic, bridge_of};
use arc_swap::ArcSwap;
use configured::OVERHEAD_BYTES_MAX;
pub(super) use configured::{ConfiguredBridge, ConfiguredWorker};
use flockmq_mqtt::codec::{Qos, REMAINING_LENGTH_MAX};
use flockmq_mqtt::message::{MessageId, Publication, Step, Summary, Tag};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::budget;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{Event, EventKind, Selection};
pub(super) use queues::Captured;
use queues::WorkerQueues;

use super::clients::{Burst, Client, Clients};
use super::context::Context;
use super::events::content_of;
use super::shared::Dispatcher;
use super::subscribe::SubscribeHandler;
use super::subscriptions::Subscriptions;

/// The largest payload and properties whose copy is certain to fit an MQTT packet.
const MESSAGE_BYTES_MAX: usize = REMAINING_LENGTH_MAX as usize - OVERHEAD_BYTES_MAX;
/// The largest envelope that fits an MQTT packet with any topic.
const ENVELOPE_BYTES_MAX: usize = REMAINING_LENGTH_MAX as usize - (128 << 10);

/// The copies of a smaller message are not counted. Even hundreds of them fit.
const UNCOUNTED_BYTES_MAX: usize = 64 << 10;

/// The source of the facts that a message does not carry.
#[derive(Clone, Copy)]
pub(crate) enum Publisher<'a> {
    /// A client that is sending the message.
    Connected(&'a Client),
    /// The user of a Will or a delayed message, which is empty for an anonymous one. The node's own messages have none.
    Absent(Option<&'a Arc<str>>),
}

impl Publisher<'_> {
    /// The user, in the form of [`Publisher::Absent`].
    pub(crate) fn author(self) -> Option<Arc<str>> {
        match self {
            Self::Connected(client) => {
                Some(client.with_state(|state| state.session.user().cloned()).unwrap_or_default())
            }
            Self::Absent(author) => author.cloned(),
        }
    }
}

/// Gets events in their order, with no client locked. It must not block, and publishes only by `publish_event`.
pub(crate) type Observer = dyn Fn(Instant, &Event, &mut Burst) + Send + Sync;

/// The configured bridges, and the way into their queues.
pub(crate) struct Capture {
    context: Context,
    pub(crate) queues: WorkerQueues,
    bridges: ArcSwap<Vec<Arc<ConfiguredBridge>>>,
    observers: ArcSwap<Vec<(Vec<EventKind>, Arc<Observer>)>>,
    /// This node's name.
    node: OnceLock<String>,
    /// The bits of the next id for an event that has no tag from a message.
    next_id: AtomicU64,
}

/// An event on its way into the queues of one or more bridges.
struct Offer<'a> {
    event: Event,
    /// The message of `message_publish`.
    original: Option<&'a Publication<'a>>,
    tag: Tag,
    /// Made for the first bridge that selects the event, and again for another rule.
    envelope: Option<Vec<u8>>,
    /// Whether its copies would not fit into the memory.
    exceeds_memory: bool,
    captured: Captured,
}

impl Capture {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        subscriptions: &Arc<Subscriptions>,
        dispatcher: &Arc<Dispatcher>,
        subscribe: &Arc<SubscribeHandler>,
    ) -> Self {
        let node =
            context.cluster.as_ref().map_or_else(rand::random, |cluster| cluster.identity().id.as_u128());
        Self {
            context: context.clone(),
            queues: WorkerQueues::new(context, clients, subscriptions, dispatcher, subscribe),
            bridges: ArcSwap::default(),
            observers: ArcSwap::default(),
            node: OnceLock::new(),
            next_id: AtomicU64::new(Tag::of(node, clock::unix_us(), 0).bits()),
        }
    }

    pub(crate) fn set_node(&self, name: &str) {
        self.node.get_or_init(|| name.to_owned());
    }

    pub(crate) fn node(&self) -> &str {
        self.node.get().map_or("", String::as_str)
    }

    pub(crate) fn bridges(&self) -> Arc<Vec<Arc<ConfiguredBridge>>> {
        self.bridges.load_full()
    }

    pub(crate) fn set_bridges(&self, bridges: Vec<Arc<ConfiguredBridge>>) {
        let listeners = bridges.iter().map(|it| Arc::clone(&it.bridge)).collect();
        self.bridges.store(Arc::new(bridges));
        self.context.events.set_bridges(listeners);
    }

    /// Adds an observer of these kinds, before the node runs.
    pub(crate) fn observe(&self, kinds: &[EventKind], observer: Arc<Observer>) {
        let mut all = Vec::clone(&self.observers.load());
        all.push((kinds.to_vec(), observer));
        self.observers.store(Arc::new(all));
        self.context.events.observe(kinds);
    }

    fn show(&self, now: Instant, event: &Event, burst: &mut Burst) {
        for (_, observer) in self.observers.load().iter().filter(|(kinds, _)| kinds.contains(&event.kind)) {
            observer(now, event, burst);
        }
    }

    /// Whether a bridge or an observer takes published messages.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.context.events.wants(EventKind::MessagePublish)
    }

    /// Gives a message a tag even without a black box, if there are streams. A new subscription knows by it that a stored
    /// message and a live one are the same.
    pub(crate) fn tagged<'a>(&self, id: Option<MessageId>, publication: &Publication<'a>) -> Publication<'a> {
        if !publication.tag.is_none() || !self.bridges.load().iter().any(|it| it.is_stream()) {
            return *publication;
        }
        let next = || Tag::from_bits(self.next_id.fetch_add(1, Ordering::Relaxed));
        Publication { tag: id.map_or_else(next, MessageId::tag), ..*publication }
    }

    /// Copies an accepted message for the bridges that select it, in the caller's transaction.
    pub(crate) fn on_published(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        burst: &mut Burst,
    ) -> Captured {
        // The publisher's earlier events go first.
        self.queue_events(now, burst);
        // Like a subscriber of `#`, an observer does not get the node's own statistics.
        if self.context.events.is_observed(EventKind::MessagePublish)
            && !publication.topic.as_str().starts_with("$SYS/")
        {
            self.show(now, &self.offer_of(now, publication, publisher).event, burst);
        }
        self.copy_message(now, &self.bridges.load(), publication, publisher, burst)
    }

    /// Copies a message for those of these bridges that select it.
    pub(crate) fn copy_message(
        &self,
        now: Instant,
        bridges: &[Arc<ConfiguredBridge>],
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        burst: &mut Burst,
    ) -> Captured {
        let mut offer = None;
        for bridge in interested(bridges, publication.topic, publication.publisher) {
            let offer = offer.get_or_insert_with(|| {
                // At a higher QoS such a message has been refused.
                let exceeds_memory = publication.qos == Qos::AtMostOnce
                    && self.exceeds_memory(now, bridges, publication, publisher);
                Offer { exceeds_memory, ..self.offer_of(now, publication, publisher) }
            });
            self.queue(now, bridge, offer, burst);
        }
        offer.map(|offer| offer.captured).unwrap_or_default()
    }

    /// Moves the emitted events into the queues of the bridges. No client may be locked.
    pub(crate) fn queue_events(&self, now: Instant, burst: &mut Burst) {
        let _transaction = self.context.transaction();
        let dropped = self.context.events.drain(|event| {
            self.show(now, &event, burst);
            let bridges = self.bridges.load();
            if !bridges.is_empty() {
                self.copy_event(now, &bridges, event, burst);
            }
        });
        if 0 < dropped {
            self.context.metrics.dropped(DropReason::QueueFull).inc_by(dropped);
        }
    }

    /// Copies an event for those of these bridges that select it.
    pub(crate) fn copy_event(
        &self,
        now: Instant,
        bridges: &[Arc<ConfiguredBridge>],
        event: Event,
        burst: &mut Burst,
    ) {
        // The events of refused clients would fill the queues ahead of their restored contents.
        if self.context.backup_watch.awaits_restore() {
            self.context.metrics.dropped(DropReason::Offline).inc();
            return;
        }
        burst.links().promise_room(); // No publisher can be paused, and the event is already in memory.
        let mut offer = self.offer(event, None);
        for bridge in bridges {
            let Event { kind, message, publisher, .. } = &offer.event;
            if bridge.may_select(*kind, message.as_ref().map(|it| it.topic.as_str()), publisher.as_deref()) {
                self.queue(now, bridge, &mut offer, burst);
            }
        }
    }

    fn offer_of<'a>(
        &self,
        now: Instant,
        publication: &'a Publication<'a>,
        publisher: Publisher<'_>,
    ) -> Offer<'a> {
        let (user, address) = match publisher {
            Publisher::Connected(client) => {
                let state = client.state.lock();
                (state.session.user().cloned(), state.address())
            }
            Publisher::Absent(author) => (author.filter(|it| !it.is_empty()).cloned(), None),
        };
        let event = Event {
            kind: EventKind::MessagePublish,
            unix_ns: self.context.events.next_ns(),
            client_id: publication.publisher.map(str::to_owned),
            user: user.map(|user| user.to_string()),
            address,
            message: Some(content_of(now, publication)),
            ..Event::default()
        };
        self.offer(event, Some(publication))
    }

    /// Gives an event its node, and an id that `flockmq why` knows.
    fn offer<'a>(&self, mut event: Event, original: Option<&'a Publication<'a>>) -> Offer<'a> {
        let known = original.map(|it| it.tag).filter(|tag| !tag.is_none());
        let tag = known.unwrap_or_else(|| Tag::from_bits(self.next_id.fetch_add(1, Ordering::Relaxed)));
        event.id = tag.to_string();
        if event.node.is_empty() {
            self.node().clone_into(&mut event.node);
        }
        Offer { event, original, tag, envelope: None, exceeds_memory: false, captured: Captured::default() }
    }

    fn queue(&self, now: Instant, bridge: &ConfiguredBridge, offer: &mut Offer<'_>, burst: &mut Burst) {
        let (selection, rule) = bridge.bridge.selects(&offer.event);
        if selection == Selection::Skip {
            return;
        }
        if selection == Selection::Undecided {
            let worker = bridge.worker_for(offer.event.client_id.as_deref());
            let steps = std::iter::once((offer.tag, Step::BridgeCondition));
            let known = steps.filter(|_| offer.original.is_some_and(|it| !it.tag.is_none())).collect();
            return self
                .context
                .metrics
                .black_box
                .record_for_client(worker.address.client_id().as_str(), &known);
        }
        let mut next = Some((selection, rule));
        while let Some((selection, rule)) = next {
            self.queue_copy(now, bridge, (selection, rule), offer, burst);
            let again = rule.and_then(|rule| bridge.bridge.selects_again(&offer.event, rule));
            next = again.map(|(selection, rule)| (selection, Some(rule)));
        }
    }

    /// Queues the copy for one rule.
    fn queue_copy(
        &self,
        now: Instant,
        bridge: &ConfiguredBridge,
        (selection, rule): (Selection, Option<u64>),
        offer: &mut Offer<'_>,
        burst: &mut Burst,
    ) {
        let worker = bridge.worker_for(offer.event.client_id.as_deref());
        let is_first = offer.envelope.is_none();
        if std::mem::replace(&mut offer.event.rule, rule) != rule {
            offer.envelope = None;
        }
        let envelope = offer.envelope.get_or_insert_with(|| envelope::encode(&offer.event));
        let mut copy = worker.address.copy(envelope, selection == Selection::ExactlyOnce);
        if is_first && offer.original.is_none_or(|it| it.tag.is_none()) {
            let summary = Summary { payload: offer.event.kind.name().as_bytes(), ..copy.summary() };
            offer.tag = self.context.metrics.black_box.record(now, offer.tag, Step::Accepted, &summary);
        }
        let qos = offer.original.map_or(Qos::AtMostOnce, |it| it.qos);
        // At QoS 2, a copy for a peer is stored together with the publisher's Packet Identifier. The worker's
        // subscription lowers the QoS again.
        copy.qos = copy.qos.max(qos);
        (copy.tag, copy.expires_at) = (offer.tag, offer.original.and_then(|it| it.expires_at));
        // Messages of a higher QoS are refused in these two cases, before they are accepted.
        let is_unpromised = qos == Qos::AtMostOnce;
        let reason = match selection {
            Selection::Loop => DropReason::BridgeLoop,
            _ if ENVELOPE_BYTES_MAX < copy.payload.len() || offer.exceeds_memory => {
                DropReason::PacketTooLarge
            }
            _ if copy.expires_at.is_some_and(|at| at <= now) => DropReason::Expired,
            _ if is_unpromised && self.is_refusing(bridge, worker) => DropReason::QueueFull,
            _ if is_unpromised && self.lacks_disk(&worker.address) => DropReason::StorageFailing,
            _ => return self.queues.send(now, &worker.address, copy, &mut offer.captured, burst),
        };
        self.context.drop_copies(worker.address.client_id().as_str(), [copy.tag], reason);
    }

    /// Refuses a message at QoS 1 or 2 that a bridge could not keep.
    #[inline(never)]
    pub(crate) fn check_room(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
    ) -> Result<(), DropReason> {
        if self.exceeds_memory(now, &self.bridges.load(), publication, publisher) {
            return Err(DropReason::PacketTooLarge);
        }
        let is_too_large = MESSAGE_BYTES_MAX < publication.payload.len() + publication.properties.len();
        let is_refused = interested(&self.bridges.load(), publication.topic, publication.publisher)
            .filter(|bridge| {
                is_too_large || self.is_refusing(bridge, bridge.worker_for(publication.publisher))
            })
            .any(|bridge| self.wants(now, bridge, publication, publisher));
        match (is_refused, is_too_large) {
            (false, _) => Ok(()),
            (true, true) => Err(DropReason::PacketTooLarge),
            (true, false) => Err(DropReason::QueueFull),
        }
    }

    /// Whether the bridges would make more copies of a message than this node has memory for. One copy is always made.
    fn exceeds_memory(
        &self,
        now: Instant,
        bridges: &[Arc<ConfiguredBridge>],
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
    ) -> bool {
        let size = publication.payload.len() + publication.properties.len();
        if size <= UNCOUNTED_BYTES_MAX {
            return false;
        }
        let copies_max = (budget::copies_bytes_max() / size).max(1);
        let candidates = || interested(bridges, publication.topic, publication.publisher);
        // The conditions can be expensive, so they are evaluated only if the number of rules leaves a doubt.
        if candidates().map(|bridge| bridge.bridge.rules().len().max(1)).sum::<usize>() <= copies_max {
            return false;
        }
        let event = self.offer_of(now, publication, publisher).event;
        let count_copies = |bridge: &Arc<ConfiguredBridge>| match bridge.bridge.selects(&event) {
            (Selection::AtLeastOnce | Selection::ExactlyOnce, Some(rule)) => {
                let next = |rule: &u64| Some(bridge.bridge.selects_again(&event, *rule)?.1);
                std::iter::successors(Some(rule), next).count()
            }
            (Selection::AtLeastOnce | Selection::ExactlyOnce, None) => 1,
            _ => 0,
        };
        copies_max < candidates().map(count_copies).sum()
    }

    fn wants(
        &self,
        now: Instant,
        bridge: &ConfiguredBridge,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
    ) -> bool {
        let (selection, _) = bridge.bridge.selects(&self.offer_of(now, publication, publisher).event);
        matches!(selection, Selection::AtLeastOnce | Selection::ExactlyOnce)
    }

    /// Whether a bridge or a stream would queue this message.
    pub(crate) fn would_queue(&self, now: Instant, publication: &Publication<'_>) -> bool {
        interested(&self.bridges.load(), publication.topic, publication.publisher)
            .any(|bridge| self.wants(now, bridge, publication, Publisher::Absent(None)))
    }

    fn is_refusing(&self, bridge: &ConfiguredBridge, worker: &ConfiguredWorker) -> bool {
        bridge.never_drops()
            && match self.queues.find(&worker.address) {
                Some(client) => bridge.is_refusing(&client.state.lock().session),
                None => worker.is_full.load(Ordering::Relaxed),
            }
    }

    /// The workers that may get a copy of such a message.
    pub(crate) fn candidates(&self, topic: TopicRef<'_>, publisher: Option<&str>) -> Vec<WorkerAddress> {
        if !self.is_on() {
            return Vec::new();
        }
        interested(&self.bridges.load(), topic, publisher)
            .map(|it| it.worker_for(publisher).address.clone())
            .collect()
    }

    /// Whether this node may have to store a copy of the message for a bridge.
    pub(crate) fn needs_disk(&self, publication: &Publication<'_>) -> bool {
        let workers = self.candidates(publication.topic, publication.publisher);
        workers.iter().any(|worker| self.is_stored_here(worker, publication.qos))
    }

    fn lacks_disk(&self, worker: &WorkerAddress) -> bool {
        self.context.store.as_ref().is_some_and(|store| !store.takes_messages())
            && self.is_stored_here(worker, Qos::AtLeastOnce)
    }

    fn is_stored_here(&self, worker: &WorkerAddress, qos: Qos) -> bool {
        self.queues.is_subscribed(&worker.queue)
            || self.queues.holders(&worker.queue).is_empty()
            || self.context.cluster.as_ref().is_some_and(|it| it.forwarding().needs_disk(worker.topic(), qos))
    }
}

/// The bridges that may select such a message.
fn interested<'a>(
    bridges: &'a [Arc<ConfiguredBridge>],
    topic: TopicRef<'a>,
    publisher: Option<&'a str>,
) -> impl Iterator<Item = &'a Arc<ConfiguredBridge>> {
    bridges.iter().filter(move |it| it.may_select(EventKind::MessagePublish, Some(topic.as_str()), publisher))
}
