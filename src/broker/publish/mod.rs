//! The path of a client's PUBLISH: topic rules, authorization and limits, then fan-out or delay.

mod backpressure;
mod census;
mod delayed;
mod fan_out;
mod full_queues;
mod tap;

use std::sync::Arc;
use std::time::Instant;

pub use backpressure::Backpressure;
pub(super) use backpressure::Bottleneck;
pub(super) use census::{Excerpt, TopicCount, topic_hash};
pub(super) use delayed::{DelayedMessages, DueKey};
pub(super) use fan_out::{FanOut, Reached};
use flockmq_auth::Rights;
use flockmq_cluster::forwarding::driver::ForwardingDriver;
use flockmq_mqtt::codec::{ProtocolVersion, ReasonCode, Run, Sequel};
use flockmq_mqtt::message::{Publication, Qos, Step};
use flockmq_mqtt::session::{Incoming, Room};
use flockmq_runtime::incidents::Kind;
use flockmq_runtime::metrics::DropReason;
pub(super) use full_queues::FullQueues;
pub use tap::{Tap, TapQuery, Tapped, TooManyWatches};

use super::access::{Access, UNANSWERED};
use super::capture::Publisher;
use super::clients::{Burst, Client, Clients, Generation};
use super::context::Context;
use super::retained::Retained;
use super::subscriptions::{Sharing, Subscriptions, Target, Targets};
use super::topics::{Destination, TopicRules};

/// Payload size above which an incident is logged: clients built for other brokers may fail on such messages.
const LARGE_BYTES: usize = 2 << 20;
/// Room for the lengths, the identifiers and the expiry in a PUBLISH.
const PACKET_FRAMING_BYTES: usize = 64;

/// The connection that a PUBLISH came from.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) client: &'a Arc<Client>,
    pub(super) generation: Generation,
    pub(super) rights: Option<&'a Rights>,
}

/// Checks a client's PUBLISH, passes it on and acknowledges it.
pub(super) struct PublishHandler {
    context: Context,
    retained: Arc<Retained>,
    subscriptions: Arc<Subscriptions>,
    clients: Arc<Clients>,
    topics: Arc<TopicRules>,
    access: Arc<Access>,
    fan_out: Arc<FanOut>,
    delayed: Arc<DelayedMessages>,
    pub(super) full_queues: Arc<FullQueues>,
}

impl PublishHandler {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it calls")]
    pub(super) fn new(
        context: &Context,
        retained: &Arc<Retained>,
        subscriptions: &Arc<Subscriptions>,
        clients: &Arc<Clients>,
        topics: &Arc<TopicRules>,
        access: &Arc<Access>,
        fan_out: &Arc<FanOut>,
        delayed: &Arc<DelayedMessages>,
    ) -> Self {
        Self {
            context: context.clone(),
            retained: Arc::clone(retained),
            subscriptions: Arc::clone(subscriptions),
            clients: Arc::clone(clients),
            topics: Arc::clone(topics),
            access: Arc::clone(access),
            fan_out: Arc::clone(fan_out),
            delayed: Arc::clone(delayed),
            full_queues: Arc::new(FullQueues::new(context, clients, subscriptions)),
        }
    }

    /// Handles a PUBLISH. If it is accepted, so are its sequels in the run, for which every check would end the same way.
    pub(super) fn on_publish(
        &self,
        now: Instant,
        sender: Sender<'_>,
        incoming: &Incoming<'_>,
        run: &mut Run<'_>,
        burst: &mut Burst,
    ) {
        let Sender { client, generation, rights } = sender;
        let mut publication = incoming.publication(client.id().as_str());
        burst.on_received(1, publication.payload.len());
        if incoming.is_too_large {
            return self.refuse_too_large(now, client, generation, incoming);
        }
        if LARGE_BYTES < publication.payload.len() {
            let detail = format_args!("{} bytes to {}", publication.payload.len(), publication.topic);
            client.tell(Kind::LargeMessage, "large_message", &detail);
        }
        let rewritten = self.topics.rewrite_topic(client, publication.topic);
        if let Ok(Some(topic)) = &rewritten {
            publication.topic = topic.as_ref();
        }
        let destination = match &rewritten {
            Ok(_) => self.topics.destination(publication.topic),
            Err(reason) => Err(*reason),
        };
        let destination =
            destination.and_then(|it| self.access.authorize_publish(client, rights, it, &publication));
        let is_delayed = matches!(destination, Ok(Destination::Later(_)));
        let lacks_disk = destination.is_ok() && self.lacks_disk(Some(client), &publication, is_delayed);
        if lacks_disk {
            self.context.metrics.dropped(DropReason::StorageFailing).inc();
            self.context.record(now, None, Step::StorageFailing, &publication);
            let detail =
                "the data directory accepts no writes, and this version of MQTT has no reason code for that";
            if close_unacknowledged(client, generation, incoming, ReasonCode::QuotaExceeded, detail) {
                return;
            }
        }
        let mut sequels = Vec::new();
        let reason = match destination {
            Ok(_) if lacks_disk => ReasonCode::QuotaExceeded,
            Ok(it) if self.lacks_room(now, &it, &publication, Publisher::Connected(client)) => {
                let detail = "a queue has no room, and this version of MQTT has no reason code for that";
                if close_unacknowledged(client, generation, incoming, ReasonCode::QuotaExceeded, detail) {
                    return;
                }
                ReasonCode::QuotaExceeded
            }
            Ok(Destination::Now) if self.refuses_to_retain(now, client, generation, &publication) => {
                self.context.record(now, None, Step::RetainedFull, &publication);
                ReasonCode::QuotaExceeded
            }
            Ok(destination) => {
                burst.links().promise_room(); // See `Backpressure::must_wait`.
                let reason = if is_delayed || self.fan_out.goes_alone(&publication) {
                    self.publish(now, &destination, &publication, Publisher::Connected(client), burst)
                } else {
                    let targets = self.fan_out.look_up(&publication);
                    if run.has_sequel() {
                        sequels = self.take_sequels(sender, incoming, &targets, run, burst);
                    }
                    self.fan_out.publish_run(now, &publication, &sequels, &targets, burst).reason()
                };
                self.clients.note_publish(client, burst);
                reason
            }
            Err(UNANSWERED) => {
                self.context.record(now, None, Step::AuthUnavailable, &publication);
                let detail = "the source of its permissions gives no answer, and this version of MQTT has no reason code for that";
                if close_unacknowledged(client, generation, incoming, UNANSWERED, detail) {
                    return;
                }
                UNANSWERED
            }
            Err(reason) => {
                let step = match self.topics.look_up_destination(publication.topic) {
                    _ if rewritten.is_err() => Step::RewriteRefused,
                    Err(_) => Step::TopicRefused,
                    Ok(_) => Step::NotAuthorized,
                };
                self.context.record(now, None, step, &publication);
                reason
            }
        };
        if reason.is_error() {
            let is_nodes_own =
                reason == ReasonCode::NotAuthorized && self.topics.is_closed(publication.topic);
            let word = match reason {
                _ if is_nodes_own => "topic_refused",
                UNANSWERED => "auth_unavailable",
                _ => reason.name(),
            };
            client.tell(Kind::MessageRefused, word, &publication.topic);
        } else if publication.retain && publication.topic.as_str().chars().any(char::is_control) {
            client.tell(Kind::OddTopic, "control_characters", &publication.topic);
        }
        if let Some(id) = incoming.packet_id {
            let (ticket, durability_wait) = (self.context.ticket(), burst.links().take_durability_wait());
            // Append and hold under one lock, so that no thread sends the acknowledgement in between.
            if let Some(mut state) = client.lock_connected(generation) {
                let (session, out) = state.session_and_outbox();
                session.on_published(id, incoming.qos, reason, out);
                for id in sequels.iter().filter_map(|sequel| sequel.packet_id) {
                    session.on_published(id, incoming.qos, reason, out);
                }
                if !reason.is_error() {
                    state.note_input(ticket);
                    client.hold(&mut state, ticket, durability_wait);
                }
                client.keep_inbound(&mut state);
            }
        }
    }

    /// Takes and counts as many sequels as the session accepts and the burst has time for.
    fn take_sequels<'a>(
        &self,
        sender: Sender<'_>,
        first: &Incoming<'_>,
        targets: &Targets,
        run: &mut Run<'a>,
        burst: &mut Burst,
    ) -> Vec<Sequel<'a>> {
        let max = burst.messages_left(targets.looked_at + targets.named.len());
        let Some(mut state) = sender.client.lock_connected(sender.generation) else { return Vec::new() };
        let sequels = state.session.take_sequels(first, run, max);
        let payload_bytes = sequels.iter().map(|sequel| sequel.payload.len()).sum();
        state.queue_metrics.on_received(sequels.len(), payload_bytes);
        burst.on_received(sequels.len(), payload_bytes);
        sender.client.keep_inbound(&mut state);
        burst.on_run(run.taken());
        sequels
    }

    /// Drops a message whose payload exceeds `mqtt.max_payload_size`. The client stays connected.
    #[cold]
    fn refuse_too_large(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        incoming: &Incoming<'_>,
    ) {
        let publication = incoming.publication(client.id().as_str());
        self.context.metrics.dropped(DropReason::PacketTooLarge).inc();
        self.context.record(now, None, Step::PacketTooLarge, &publication);
        let detail = format_args!("{} bytes to {}", publication.payload.len(), publication.topic);
        client.tell(Kind::MessageRefused, "payload_too_large", &detail);
        if let Some(id) = incoming.packet_id {
            // The standard does not allow Packet Too Large in an acknowledgement.
            client.with_connection(generation, |session, out| {
                session.on_published(id, incoming.qos, ReasonCode::QuotaExceeded, out);
            });
        }
    }

    /// Publishes a message of one of this node's clients, or keeps it for later with its user. Returns the code to
    /// acknowledge it with.
    pub(super) fn publish(
        &self,
        now: Instant,
        destination: &Destination<'_>,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        burst: &mut Burst,
    ) -> ReasonCode {
        match destination {
            Destination::Now => self.fan_out.publish_now(now, publication, publisher, burst).reason(),
            Destination::Later(delay) => self.delayed.delay(now, delay, publication, publisher.author()),
        }
    }

    /// Whether to refuse a message that does not fit the retained limits. An MQTT 5 publisher gets a reason
    /// code and the message is not published. With older versions or QoS 0, the message is delivered but not
    /// retained.
    fn refuses_to_retain(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        publication: &Publication<'_>,
    ) -> bool {
        let wants_room =
            publication.retain && !publication.payload.is_empty() && publication.qos != Qos::AtMostOnce;
        if !wants_room || !self.retained.is_full_for(publication) {
            return false;
        }
        let version = client.with_connection(generation, |session, _| session.version());
        let is_refused = version.flatten() == Some(ProtocolVersion::V5);
        if is_refused {
            self.retained.tell_full(now, publication);
        }
        is_refused
    }

    /// Whether the message needs a bridge, a spool or a queue that is full and must not drop it. Counts the refusal.
    #[inline]
    pub(super) fn lacks_room(
        &self,
        now: Instant,
        destination: &Destination<'_>,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
    ) -> bool {
        let is_congested = || self.context.cluster.as_ref().is_some_and(|it| it.forwarding().is_congested());
        publication.qos != Qos::AtMostOnce
            && (self.full_queues.has_any() || is_congested())
            && matches!(destination, Destination::Now)
            && self.needs_full_queue(now, publication)
            || self.fan_out.capture.refuses(now, destination, publication, publisher)
    }

    #[cold]
    fn needs_full_queue(&self, now: Instant, publication: &Publication<'_>) -> bool {
        let forwarding =
            self.context.cluster.as_ref().map(|it| it.forwarding()).filter(|it| it.is_congested());
        let needs_full_spool = |forwarding: &ForwardingDriver| {
            let workers = self.fan_out.capture.candidates(publication.topic, publication.publisher);
            forwarding.overflows().refuses(publication.topic, publication.qos)
                || workers.iter().any(|it| forwarding.overflows().refuses(it.topic(), publication.qos))
        };
        let reason = if forwarding.is_some_and(needs_full_spool) {
            DropReason::SpoolFull
        } else if self.full_queues.refuses(publication) {
            DropReason::QueueFull
        } else {
            return false;
        };
        self.context.metrics.dropped(reason).inc();
        self.context.record(now, None, reason.step(), publication);
        true
    }

    /// Whether the message must be persisted before it is acknowledged, but the store cannot accept it.
    pub(super) fn lacks_disk(
        &self,
        client: Option<&Client>,
        publication: &Publication<'_>,
        is_delayed: bool,
    ) -> bool {
        publication.qos != Qos::AtMostOnce
            && self.context.store.as_ref().is_some_and(|store| !store.takes_messages())
            && self.needs_disk(client, publication, is_delayed)
    }

    /// Whether a persistent session of this node has room for the message, and would get it at QoS 1 or 2.
    pub(crate) fn has_persistent_subscriber(&self, publication: &Publication<'_>) -> bool {
        let targets = self.subscriptions.targets(publication, Sharing::Named);
        let bytes =
            publication.topic.as_str().len() + publication.properties.len() + publication.payload.len();
        let keeps = |target: &Target| {
            target.options.qos != Qos::AtMostOnce
                && target.client.with_state(|state| {
                    let is_allowed = |it: &Arc<Rights>| it.to_receive(publication.topic).is_allowed;
                    let may_have = state.rights.as_ref().is_none_or(is_allowed);
                    let (session, out) = state.session_and_outbox();
                    may_have
                        && session.is_persistent()
                        && session.takes_packet(bytes + PACKET_FRAMING_BYTES)
                        && session.room(Qos::AtLeastOnce, publication.payload.len(), out) != Room::Full
                })
        };
        let is_kept_by = |members: Vec<Target>| !members.is_empty() && members.iter().all(keeps);
        targets.plain.iter().any(keeps)
            || targets.named.iter().any(|share| is_kept_by(self.subscriptions.members(share)))
    }

    /// Whether the message must be persisted. QoS 0 is treated like QoS 1.
    fn needs_disk(&self, client: Option<&Client>, publication: &Publication<'_>, is_delayed: bool) -> bool {
        let is_noted =
            publication.qos == Qos::ExactlyOnce && client.is_some_and(|client| self.clients.is_kept(client));
        if publication.retain || is_delayed || is_noted || self.fan_out.capture.needs_disk(publication) {
            return true;
        }
        if self
            .context
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.forwarding().needs_disk(publication.topic, publication.qos))
        {
            return true;
        }
        let targets = self.subscriptions.targets(publication, Sharing::Here);
        let shared = targets.shared.iter().map(|chosen| &chosen.target);
        targets.plain.iter().chain(shared).any(|target| self.clients.is_kept(&target.client))
    }
}

/// Closes the connection of an MQTT 3 client, for which any acknowledgement means success, so that it sends the message
/// again. Returns false for MQTT 5 and for QoS 0.
#[cold]
fn close_unacknowledged(
    client: &Client,
    generation: Generation,
    incoming: &Incoming<'_>,
    reason: ReasonCode,
    detail: &str,
) -> bool {
    let version = client.with_connection(generation, |session, _| session.version()).flatten();
    let Some(id) = incoming.packet_id.filter(|_| version != Some(ProtocolVersion::V5)) else { return false };
    client.with_state(|state| state.session.on_unpublished(id, incoming.qos));
    client.close_because(generation, reason, &detail);
    true
}
