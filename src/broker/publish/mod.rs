//! The path of a client's PUBLISH: admission, then fan-out or delay.

mod admission;
mod backpressure;
mod capacity;
mod census;
mod delayed;
mod delivered_wills;
mod fan_out;
mod full_queues;
mod session_kinds;
mod tap;
mod will_messages;

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

pub(super) use admission::{Origin, PublishAdmission, Refusal, heading};
pub use backpressure::Backpressure;
pub(super) use backpressure::Bottleneck;
pub(super) use capacity::Capacity;
pub(super) use census::{Excerpt, TopicCount, topic_hash};
pub(super) use delayed::{DelayedMessages, DueKey};
pub(super) use fan_out::{FanOut, Reached, Retention};
use flockmq_auth::Rights;
use flockmq_mqtt::codec::{ProtocolVersion, ReasonCode, Run, Sequel};
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::session::Incoming;
use flockmq_runtime::incidents::Kind;
use flockmq_runtime::metrics::DropReason;
use full_queues::FullQueues;
pub(super) use session_kinds::SessionKinds;
pub use tap::{Tap, TapQuery, Tapped, TooManyWatches};
pub(super) use will_messages::{WILL_MESSAGES_MAX, WillMessages};

use super::access::UNANSWERED;
use super::capture::Publisher;
use super::clients::{Burst, Client, Clients, Generation};
use super::context::Context;
use super::subscriptions::Targets;
use super::topics::Destination;

/// Payload size above which an incident is logged: clients built for other brokers may fail on such messages.
const LARGE_BYTES: usize = 2 << 20;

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
    clients: Arc<Clients>,
    pub(super) admission: Arc<PublishAdmission>,
    fan_out: Arc<FanOut>,
    delayed: Arc<DelayedMessages>,
}

impl PublishHandler {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        admission: &Arc<PublishAdmission>,
        fan_out: &Arc<FanOut>,
        delayed: &Arc<DelayedMessages>,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            admission: Arc::clone(admission),
            fan_out: Arc::clone(fan_out),
            delayed: Arc::clone(delayed),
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
        let mut rewritten = None;
        let mut publication = incoming.publication(client.id().as_str());
        burst.on_received(incoming.qos, 1, publication.payload.len());
        if incoming.is_too_large {
            return self.refuse(now, sender, incoming, &publication, &Refusal::TooLarge);
        }
        if LARGE_BYTES < publication.payload.len() {
            let detail = format_args!("{} bytes to {}", publication.payload.len(), publication.topic);
            client.tell(Kind::LargeMessage, "large_message", &detail);
        }
        let destination = match self.admission.decide(
            now,
            Origin::Client(client, rights),
            &mut publication,
            &mut rewritten,
        ) {
            Ok(destination) => destination,
            Err(refusal) => return self.refuse(now, sender, incoming, &publication, &refusal),
        };
        burst.links().promise_room(); // See `Backpressure::must_wait`.
        let mut sequels = Vec::new();
        let reason = if destination.is_delayed() || self.fan_out.goes_alone(&publication) {
            self.publish(now, &destination, &publication, Publisher::Connected(client), burst)
        } else {
            let targets = self.fan_out.look_up(&publication);
            if run.has_sequel() {
                sequels = self.take_sequels(sender, incoming, &targets, run, burst);
            }
            self.fan_out.publish_run(now, &publication, &sequels, &targets, burst).reason()
        };
        self.clients.note_publish(client, incoming.qos, burst);
        if reason.is_error() {
            client.tell(Kind::MessageRefused, reason.name(), &publication.topic);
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
        if burst.links().take_gap() {
            self.close_after_gap(sender);
        }
    }

    /// Closes a publisher whose message has found no room on a link, so that no later one follows the gap. A bridge would
    /// only send the same messages again.
    #[cold]
    fn close_after_gap(&self, Sender { client, generation, .. }: Sender<'_>) {
        if !client.is_worker() {
            self.context.counters.count_close_after_gap("link_full");
            let detail = "the link to another node had no room for its message";
            client.close_because(generation, ReasonCode::ServerBusy, &detail);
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
        burst.on_received(first.qos, sequels.len(), payload_bytes);
        sender.client.keep_inbound(&mut state);
        burst.on_run(run.taken());
        sequels
    }

    /// Reports a refusal to the operator and to the client.
    #[cold]
    fn refuse(
        &self,
        now: Instant,
        Sender { client, generation, rights }: Sender<'_>,
        incoming: &Incoming<'_>,
        publication: &Publication<'_>,
        refusal: &Refusal,
    ) {
        self.admission.report(now, publication, refusal);
        let (code, topic) = (refusal.code(), publication.topic);
        let close = |detail: &dyn fmt::Display| {
            // Without an acknowledgement, the client sends the message again.
            incoming
                .packet_id
                .inspect(|id| client.with_state(|it| it.session.on_unpublished(*id, incoming.qos)));
            client.close_because(generation, code, detail);
        };
        // In MQTT 3 any acknowledgement means success.
        let passing_cause = match refusal {
            Refusal::Disk => Some("the data directory is not writable"),
            Refusal::Full(_) => Some("a queue is full"),
            _ => (code == UNANSWERED).then_some("its auth source does not respond"),
        };
        let version = client.with_connection(generation, |session, _| session.version()).flatten();
        if let Some(cause) =
            passing_cause.filter(|_| incoming.packet_id.is_some() && version != Some(ProtocolVersion::V5))
        {
            return close(&format_args!("{cause}, and this version of MQTT has no reason code for that"));
        }
        match refusal {
            Refusal::TooLarge => {
                let detail = format_args!("{} bytes to {topic}", publication.payload.len());
                client.tell(Kind::MessageRefused, "payload_too_large", &detail);
            }
            Refusal::Closed => client.tell(Kind::MessageRefused, "topic_refused", &topic),
            _ if code == UNANSWERED => client.tell(Kind::MessageRefused, "auth_unavailable", &topic),
            _ => client.tell(Kind::MessageRefused, code.name(), &topic),
        }
        if refusal.reason() == DropReason::NotAuthorized && rights.is_some_and(Rights::disconnects_on_denial)
        {
            return close(&format_args!(
                "it may not publish to {topic}, and `auth.deny_action` is \"disconnect\""
            ));
        }
        if let Some((id, mut state)) = incoming.packet_id.zip(client.lock_connected(generation)) {
            let (session, out) = state.session_and_outbox();
            session.on_published(id, incoming.qos, code, out);
            client.keep_inbound(&mut state);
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
}
