//! Whether the disk, the queues and the retained messages have room for a message that must not be lost.

use std::sync::Arc;
use std::time::Instant;

use flockmq_auth::Rights;
use flockmq_cluster::forwarding::driver::{ForwardingDriver, Recipients};
use flockmq_mqtt::codec::ProtocolVersion;
use flockmq_mqtt::message::{Publication, Qos};
use flockmq_mqtt::session::Room;
use flockmq_runtime::metrics::DropReason;

use super::FullQueues;
use super::admission::Refusal;
use crate::capture::{Capture, Publisher};
use crate::clients::{Client, Clients};
use crate::context::Context;
use crate::retained::Retained;
use crate::subscriptions::{Sharing, Subscriptions, Target};
use crate::topics::Destination;

/// Room for the lengths, the identifiers and the expiry in a PUBLISH.
const PACKET_FRAMING_BYTES: usize = 64;

/// The last step of the [admission](super::admission).
pub(crate) struct Capacity {
    context: Context,
    pub(super) retained: Arc<Retained>,
    subscriptions: Arc<Subscriptions>,
    clients: Arc<Clients>,
    pub(crate) capture: Arc<Capture>,
    pub(crate) full_queues: FullQueues,
}

impl Capacity {
    pub(crate) fn new(
        context: &Context,
        retained: &Arc<Retained>,
        subscriptions: &Arc<Subscriptions>,
        clients: &Arc<Clients>,
        capture: &Arc<Capture>,
    ) -> Self {
        Self {
            context: context.clone(),
            retained: Arc::clone(retained),
            subscriptions: Arc::clone(subscriptions),
            clients: Arc::clone(clients),
            capture: Arc::clone(capture),
            full_queues: FullQueues::new(context, clients, subscriptions),
        }
    }

    /// A publisher that `is_answered` at every QoS is promised that a retained or delayed message is kept.
    #[inline]
    pub(super) fn check(
        &self,
        now: Instant,
        publisher: Publisher<'_>,
        is_answered: bool,
        destination: Destination<'_>,
        publication: &Publication<'_>,
    ) -> Result<(), Refusal> {
        let (is_delayed, has_qos) = (destination.is_delayed(), publication.qos != Qos::AtMostOnce);
        if !has_qos && !(is_answered && (publication.retain || is_delayed)) {
            return Ok(());
        }
        let client = if let Publisher::Connected(client) = publisher { Some(client) } else { None };
        if self.context.store.as_ref().is_some_and(|store| !store.takes_messages())
            && self.needs_disk(client, publication, is_delayed, self.recipients(publication).as_ref())
        {
            return Err(Refusal::Disk);
        }
        if has_qos && !is_delayed && (self.full_queues.has_any() || self.refusing_spools().is_some()) {
            self.check_queues(publication)?;
        }
        if has_qos && self.capture.is_on() {
            let due = Publication { topic: destination.final_topic(publication.topic), ..*publication };
            self.capture.check_room(now, &due, publisher).map_err(Refusal::Full)?;
        }
        if publication.retain && !is_delayed {
            self.check_retained(client, publication)?;
        }
        Ok(())
    }

    /// The queues to the peers, if a spool among them refuses messages.
    #[inline]
    fn refusing_spools(&self) -> Option<&ForwardingDriver> {
        self.context.cluster.as_ref().map(|it| it.forwarding()).filter(|it| it.is_refusing())
    }

    /// Refuses a message that needs a spool or a queue that is full and must not drop it.
    #[cold]
    fn check_queues(&self, publication: &Publication<'_>) -> Result<(), Refusal> {
        let needs_full_spool = |forwarding: &ForwardingDriver| {
            let workers = self.capture.candidates(publication.topic, publication.publisher);
            let refuses = |topic| forwarding.recipients(topic, publication.qos).refuse();
            refuses(publication.topic) || workers.iter().any(|it| refuses(it.topic()))
        };
        if self.refusing_spools().is_some_and(needs_full_spool) {
            return Err(Refusal::Full(DropReason::SpoolFull));
        }
        if self.full_queues.refuses(publication) { Err(Refusal::Full(DropReason::QueueFull)) } else { Ok(()) }
    }

    /// MQTT 3 has no reason code, so its messages are delivered without being retained.
    fn check_retained(&self, client: Option<&Client>, publication: &Publication<'_>) -> Result<(), Refusal> {
        let can_be_told =
            |client: &Client| client.with_state(|it| it.session.version()) == Some(ProtocolVersion::V5);
        let is_refused = !publication.payload.is_empty()
            && self.retained.is_full_for(publication)
            && client.is_none_or(can_be_told);
        if is_refused { Err(Refusal::Full(DropReason::RetainedFull)) } else { Ok(()) }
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

    /// The peers that want the message; `None` on a standalone node.
    pub(super) fn recipients(&self, publication: &Publication<'_>) -> Option<Recipients<'_>> {
        Some(self.context.cluster.as_ref()?.forwarding().recipients(publication.topic, publication.qos))
    }

    /// Whether the message must be persisted. For this node's sessions, QoS 0 is treated like QoS 1.
    pub(super) fn needs_disk(
        &self,
        client: Option<&Client>,
        publication: &Publication<'_>,
        is_delayed: bool,
        peers: Option<&Recipients<'_>>,
    ) -> bool {
        let is_noted =
            publication.qos == Qos::ExactlyOnce && client.is_some_and(|client| self.clients.is_kept(client));
        if publication.retain || is_delayed || is_noted || self.capture.needs_disk(publication) {
            return true;
        }
        if peers.is_some_and(Recipients::need_disk) {
            return true;
        }
        let targets = self.subscriptions.targets(publication, Sharing::Here);
        let shared = targets.shared.iter().map(|chosen| &chosen.target);
        targets.plain.iter().chain(shared).any(|target| self.clients.is_kept(&target.client))
    }
}
