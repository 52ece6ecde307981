//! One client's MQTT protocol state. Sans-io: packets and time in, encoded packets and requests out.
//!
//! A session outlives its connections when its expiry says so; between them it only queues. It publishes
//! nothing and routes nothing itself: each packet leads to at most one [`Request`] to the driver, which
//! answers with `on_published`, `on_subscribed` or `on_unsubscribed`.

mod aliases;
mod authentication;
mod changes;
mod client_id;
mod closing;
mod connect;
mod copies;
mod history;
mod id_set;
mod inbound;
mod lazy;
mod mountpoint;
mod outbound;
mod outbox;
mod outlook;
mod overview;
mod request;
mod screening;
mod settings;
mod shared;
mod snapshot;
mod spilling;
mod staging;
mod subscriptions;
#[cfg(test)]
mod tests;
mod varint;
mod will;

use std::sync::Arc;
use std::time::{Duration, Instant};

use authentication::Authentication;
pub use changes::Change;
pub use client_id::{ClientId, ClientIdError};
pub use closing::{Closing, Farewell};
pub use connect::{Expiry, Negotiated};
pub use copies::Copies;
pub use history::History;
pub use inbound::Incoming;
use inbound::{Arrival, Inbound};
pub use lazy::{Blank, Lazy};
pub use mountpoint::{Mountpoint, MountpointError};
pub use outbound::{Delivery, Gate, Observation, QueueLog, queued_bytes};
use outbound::{LazyOutbound, Window};
pub use outbox::{Contents, Crowding, Outbox, Packets, QueueRoom, Slices, Tally, Traffic};
pub use outlook::{Ahead, Backlog, Outlook, Wait};
pub use overview::Overview;
pub use request::Request;
use request::{is_said_by_clients, on_unsubscribe};
pub use screening::BrokenRestriction;
pub use settings::Settings;
pub use shared::Returned;
pub use snapshot::{Anchor, Joined, Outstanding, Place, Queued, Remains, Snapshot, SnapshotError};
pub use spilling::{Absent, Page, ReadCopy};
pub use staging::{DiskState, QueueStore, StagedQueue};
use subscriptions::Subscriptions;
pub use will::Will;

use crate::codec::{
    Disconnect, Packet, PacketId, PacketType, ProtocolVersion, Publish, Qos, ReasonCode, Run, Sequel, SubAck,
    Subscribe, SubscribeOptions, UnsubAck, UserProperties,
};
use crate::message::Message;
pub use crate::message::Room;
use crate::topic::{SubscriptionFilter, SubscriptionKind, TopicName, TopicRef};

/// A subscription of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The Topic Filter, including any prefix.
    pub filter: SubscriptionFilter,
    /// QoS, No Local, Retain As Published, Retain Handling.
    pub options: SubscribeOptions,
    /// The Subscription Identifier.
    pub id: Option<u32>,
}

/// The state that belongs to the present connection only.
#[derive(Debug)]
struct Connected {
    version: ProtocolVersion,
    window: Window,
    problem_information: bool,
    /// Whether the client is a bridge. Its subscriptions get No Local and Retain As Published, so that
    /// messages do not loop or lose the RETAIN flag.
    is_bridge: bool,
    /// Set when the client's CONNECT named a method.
    authentication: Option<Box<Authentication>>,
    /// Whether a DISCONNECT was received or sent; afterwards nothing is processed or sent.
    said_goodbye: bool,
}

/// A session [MQTT5-4.1].
#[derive(Debug)]
pub struct Session {
    client_id: ClientId,
    user: Option<Arc<str>>,
    /// The settings of the client's current or last listener.
    settings: Arc<Settings>,
    connected: Option<Connected>,
    expiry: Expiry,
    will: Option<Box<Will>>,
    subscriptions: Subscriptions,
    inbound: Inbound,
    outbound: LazyOutbound,
}

impl Session {
    /// A new session for an accepted CONNECT; [`Session::on_connected`] starts it.
    #[must_use]
    pub fn new(negotiated: &Negotiated) -> Self {
        Self {
            client_id: negotiated.client_id.clone(),
            user: negotiated.user.clone(),
            settings: Arc::clone(&negotiated.settings),
            connected: None,
            expiry: negotiated.expiry,
            will: None,
            subscriptions: Subscriptions::new(),
            inbound: Inbound::default(),
            outbound: LazyOutbound::default(),
        }
    }

    /// Starts or resumes the session on a new connection: sends CONNACK, then retransmits unacknowledged
    /// messages. The limits of the new listener apply from now on. Existing subscriptions and in-flight
    /// messages stay; queued messages beyond the new limits are dropped by the new listener's policy,
    /// unless they were accepted by a queue that never drops.
    pub fn on_connected(&mut self, now: Instant, negotiated: &Negotiated, present: bool, out: &mut Outbox) {
        let version = negotiated.version;
        out.push(version, &Packet::ConnAck(negotiated.connack(present)));
        let may_drop = !self.settings.queue_never_drops;
        self.settings = Arc::clone(&negotiated.settings);
        self.user.clone_from(&negotiated.user);
        self.expiry = negotiated.expiry;
        let is_persistent = self.is_persistent();
        if let Some(outbound) = self.outbound.if_needed(is_persistent) {
            outbound.keep_names(is_persistent);
        }
        self.will.clone_from(&negotiated.will);
        self.connected = Some(Connected {
            version,
            window: Window {
                version,
                inflight_max: self.settings.inflight_max.min(negotiated.client_receive_maximum),
                packet_size_max: negotiated.client_packet_size_max,
                mountpoint: self.settings.mountpoint.clone(),
            },
            problem_information: negotiated.problem_information,
            is_bridge: negotiated.is_bridge,
            authentication: negotiated.method().map(|method| Box::new(Authentication::new(method))),
            said_goodbye: false,
        });
        self.inbound.on_connected();
        let aliases_max = self.settings.topic_aliases_made_max.min(negotiated.client_topic_alias_maximum);
        if let Some(outbound) = self.outbound.if_needed(0 < aliases_max) {
            outbound.on_connected(aliases_max);
            self.pump(now, out);
            if may_drop {
                self.outbound.shrink_queue(&self.settings, out);
            }
        }
    }

    /// The Client Identifier.
    #[must_use]
    pub fn client_id(&self) -> &ClientId {
        &self.client_id
    }

    /// Bytes of packets that may wait for the client's socket.
    #[must_use]
    pub fn outbox_bytes_max(&self) -> usize {
        self.settings.outbox_bytes_max
    }

    /// Returns the authenticated user of the current or last connection; `None` for an anonymous client.
    #[must_use]
    pub fn user(&self) -> Option<&Arc<str>> {
        self.user.as_ref()
    }

    /// The limits of the client's listener.
    #[must_use]
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// The version of the present connection.
    #[must_use]
    pub fn version(&self) -> Option<ProtocolVersion> {
        self.connected.as_ref().map(|connected| connected.version)
    }

    /// Whether the session outlives its connection.
    #[must_use]
    pub fn is_persistent(&self) -> bool {
        self.expiry.is_persistent()
    }

    /// The Topic Name that a PUBLISH of the client has, or has an alias for. Changes nothing.
    #[must_use]
    pub fn topic_of(&self, publish: &Publish<'_>) -> Option<TopicName> {
        self.inbound.topic_of(publish, &self.settings)
    }

    /// All subscriptions, by filter.
    pub fn subscriptions(&self) -> impl Iterator<Item = Subscription> {
        self.subscriptions.iter().map(|(filter, (options, id))| Subscription { filter, options, id })
    }

    /// Messages that wait for the client or for its acknowledgement.
    #[inline]
    #[must_use]
    pub fn pending(&self) -> usize {
        self.outbound.pending()
    }

    /// Messages that wait and were not sent yet, and their bytes.
    #[inline]
    #[must_use]
    pub fn queued(&self) -> (usize, usize) {
        self.outbound.queued()
    }

    /// Counts the expired messages on this topic in the in-memory queue.
    #[must_use]
    pub fn expired(&self, now: Instant, topic: TopicRef<'_>) -> usize {
        self.outbound.expired(now, topic)
    }

    /// Drops the messages that the client may not have any more, before it is connected again.
    pub fn withhold(&mut self, is_allowed: impl Fn(&Message) -> bool, out: &mut Outbox) {
        out.tally.withheld += u32::try_from(self.outbound.withhold(is_allowed)).unwrap_or(u32::MAX);
    }

    /// Takes one packet of the client.
    ///
    /// # Errors
    /// The reason code with which the connection must be closed; nothing of the packet was done then.
    pub fn on_packet<'a>(
        &mut self,
        now: Instant,
        packet: Packet<'a>,
        out: &mut Outbox,
    ) -> Result<Request<'a>, ReasonCode> {
        self.take_packet(now, &packet, out)
    }

    /// Like [`Session::on_packet`], without moving the packet, which is several hundred bytes.
    #[doc(hidden)]
    pub fn take_packet<'a>(
        &mut self,
        now: Instant,
        packet: &Packet<'a>,
        out: &mut Outbox,
    ) -> Result<Request<'a>, ReasonCode> {
        let Some(connected) = &mut self.connected else { return Ok(Request::None) };
        if connected.said_goodbye {
            return Ok(Request::None);
        }
        match packet {
            Packet::Publish(publish) => {
                match self.inbound.on_publish(now, connected.version, publish, &self.settings)? {
                    Arrival::New(incoming) => {
                        if let Some(id) = incoming.packet_id.filter(|_| incoming.qos == Qos::ExactlyOnce) {
                            self.note(|| Change::Taken(id));
                        }
                        return Ok(Request::Publish(incoming));
                    }
                    Arrival::Again(id) => {
                        self.bind();
                        self.acknowledge(PacketType::PubRec, id, ReasonCode::Success, out);
                    }
                    Arrival::Refused(id, qos, reason) => self.acknowledge(answer_to(qos), id, reason, out),
                }
            }
            Packet::PubAck(ack) => {
                self.outbound.on_puback(ack.packet_id, ack.reason, out);
                self.pump(now, out);
            }
            Packet::PubRec(ack) => {
                self.on_pubrec(ack.packet_id, ack.reason, out);
                self.pump(now, out);
            }
            Packet::PubRel(ack) => self.on_pubrel(ack.packet_id, out),
            Packet::PubComp(ack) => {
                self.outbound.on_pubcomp(ack.packet_id);
                self.pump(now, out);
            }
            Packet::Subscribe(subscribe) => return self.on_subscribe(subscribe),
            Packet::Unsubscribe(unsubscribe) => return Ok(on_unsubscribe(unsubscribe, &self.settings)),
            Packet::PingReq => out.push_ping_response(),
            Packet::Disconnect(disconnect) => return self.on_disconnect(disconnect),
            Packet::Auth(auth) => match &mut connected.authentication {
                Some(authentication) => return authentication.on_auth(auth),
                None => return Err(ReasonCode::ProtocolError), // [MQTT5-4.12.0-7]
            },
            // A second CONNECT [MQTT5-3.1.0-2], or a packet that only a server may send.
            Packet::Connect(_)
            | Packet::ConnAck(_)
            | Packet::SubAck(_)
            | Packet::UnsubAck(_)
            | Packet::PingResp => return Err(ReasonCode::ProtocolError),
        }
        Ok(Request::None)
    }

    /// Takes the acknowledgements that come next in a run, and refills the window once.
    #[doc(hidden)]
    pub fn take_acknowledgements(&mut self, now: Instant, run: &mut Run<'_>, out: &mut Outbox) {
        while let Some((kind, id)) = open(&self.connected).and_then(|_| run.take_acknowledgement()) {
            match kind {
                PacketType::PubAck => _ = self.outbound.on_puback(id, ReasonCode::Success, out),
                PacketType::PubRec => self.on_pubrec(id, ReasonCode::Success, out),
                PacketType::PubRel => self.on_pubrel(id, out),
                _ => _ = self.outbound.on_pubcomp(id),
            }
        }
        self.pump(now, out);
    }

    /// Takes up to `max` new and valid sequels of a [`Request::Publish`]. Each is to be published and answered like it.
    #[doc(hidden)]
    pub fn take_sequels<'a>(&mut self, of: &Incoming<'_>, run: &mut Run<'a>, max: usize) -> Vec<Sequel<'a>> {
        let Some(&Connected { version, .. }) = open(&self.connected) else { return Vec::new() };
        let sequels = run.take_sequels(max, |it| self.inbound.on_sequel(version, of, it, &self.settings));
        if of.qos == Qos::ExactlyOnce {
            sequels.iter().filter_map(|it| it.packet_id).for_each(|id| self.note(|| Change::Taken(id)));
        }
        sequels
    }

    /// The outcome of a [`Request::Publish`]. An error is told to MQTT 5 clients only; to older ones it is an
    /// acknowledgement all the same, since theirs have no code.
    #[inline]
    pub fn on_published(&mut self, packet_id: PacketId, qos: Qos, reason: ReasonCode, out: &mut Outbox) {
        if reason.is_error() {
            self.on_unpublished(packet_id, qos);
        } else {
            self.inbound.on_published(packet_id, qos, false);
        }
        self.acknowledge(answer_to(qos), packet_id, reason, out);
    }

    /// Forgets a [`Request::Publish`] that is not published, so that its retransmission counts as new.
    pub fn on_unpublished(&mut self, packet_id: PacketId, qos: Qos) {
        self.inbound.on_published(packet_id, qos, true);
        if qos == Qos::ExactlyOnce {
            self.note(|| Change::Finished(packet_id));
        }
    }

    /// Records a subscription that the node has made. True when the filter is new to the session.
    pub fn on_granted(&mut self, subscription: &Subscription) -> bool {
        self.note(|| Change::Subscribed(subscription.clone()));
        let value = (subscription.options, subscription.id);
        self.subscriptions.insert(subscription.filter.clone(), value).is_none()
    }

    /// Whether the session has a subscription for this very filter.
    #[must_use]
    pub fn has_subscription(&self, filter: &SubscriptionFilter) -> bool {
        self.subscriptions.get(filter).is_some()
    }

    /// The subscription for this very filter.
    #[must_use]
    pub fn subscription(&self, filter: &SubscriptionFilter) -> Option<Subscription> {
        let (options, id) = self.subscriptions.get(filter)?;
        Some(Subscription { filter: filter.clone(), options: *options, id: *id })
    }

    /// Builds an automatic subscription. An existing subscription to the filter keeps its options, except
    /// Retain Handling.
    ///
    /// # Errors
    /// The reason code that a SUBSCRIBE with this filter would get.
    pub fn may_have(
        &self,
        filter: SubscriptionFilter,
        options: SubscribeOptions,
    ) -> Result<Subscription, ReasonCode> {
        self.check_size(&filter, filter.filter.as_str())?;
        let filter = self.settings.mount_filter(filter)?;
        if let Some(reason) = self.unavailable(&filter) {
            return Err(reason);
        }
        let known = self.subscriptions.get(&filter).copied();
        let new = SubscribeOptions { qos: options.qos.min(self.settings.qos_max), ..options };
        let (kept, id) = known.unwrap_or((new, None));
        let options = SubscribeOptions { retain_handling: options.retain_handling, ..kept };
        Ok(Subscription { filter, options, id })
    }

    /// Whether one more subscription fits the limit.
    #[must_use]
    pub fn may_subscribe(&self, filter: &SubscriptionFilter) -> bool {
        self.subscriptions.len() < self.settings.subscriptions_max || self.has_subscription(filter)
    }

    /// Forgets a subscription: the options it had, or `None` when there was none.
    pub fn on_removed(&mut self, filter: &SubscriptionFilter) -> Option<SubscribeOptions> {
        let (options, _) = self.subscriptions.remove(filter)?;
        self.note(|| Change::Unsubscribed(filter.clone()));
        Some(options)
    }

    /// Sends the outcome of a [`Request::Subscribe`]; `note` is shown to MQTT 5 clients as a user property.
    ///
    /// # Errors
    /// 0x95 if the SUBACK exceeds the client's Maximum Packet Size: the connection must be closed
    /// [MQTT5-3.1.2-24].
    pub fn on_subscribed(
        &mut self,
        packet_id: PacketId,
        codes: &[ReasonCode],
        note: Option<(&str, &str)>,
        out: &mut Outbox,
    ) -> Result<(), ReasonCode> {
        self.on_subscribed_because(packet_id, codes, note, None, out)
    }

    /// Sends the SUBACK of [`Session::on_subscribed`] with the `cause` of a refusal as its Reason String.
    ///
    /// # Errors
    /// 0x95 as in [`Session::on_subscribed`].
    pub fn on_subscribed_because(
        &mut self,
        packet_id: PacketId,
        codes: &[ReasonCode],
        note: Option<(&str, &str)>,
        cause: Option<&str>,
        out: &mut Outbox,
    ) -> Result<(), ReasonCode> {
        let reason_string = cause.filter(|_| self.shows_problems());
        let notes = note.map(|note| [note]);
        let notes: &[(&str, &str)] = match &notes {
            Some(notes) if self.shows_problems() => notes,
            _ => &[],
        };
        let with_note =
            SubAck { packet_id, reason_string, user: UserProperties::from(notes), codes: codes.into() };
        let plain = SubAck { reason_string: None, user: UserProperties::default(), ..with_note.clone() };
        // [MQTT5-3.9.2-2]
        self.push_if_it_fits(out, &Packet::SubAck(with_note))
            .or_else(|_| self.push_if_it_fits(out, &Packet::SubAck(plain)))
    }

    /// The outcome of a [`Request::Unsubscribe`].
    ///
    /// # Errors
    /// 0x95 as in [`Session::on_subscribed`].
    pub fn on_unsubscribed(
        &mut self,
        packet_id: PacketId,
        codes: &[ReasonCode],
        out: &mut Outbox,
    ) -> Result<(), ReasonCode> {
        let user = UserProperties::default();
        let unsuback = UnsubAck { packet_id, reason_string: None, user, codes: codes.into() };
        self.push_if_it_fits(out, &Packet::UnsubAck(unsuback))
    }

    /// The outcome of a [`Request::Authenticate`] that was not denied: the client has proven itself again, or the
    /// exchange goes on with this data.
    ///
    /// # Errors
    /// The answer is larger than the client's Maximum Packet Size, so the connection must be closed.
    pub fn on_authentication(
        &mut self,
        is_done: bool,
        data: &[u8],
        out: &mut Outbox,
    ) -> Result<(), ReasonCode> {
        let Some(connected) = &mut self.connected else { return Ok(()) };
        let Some(authentication) = &mut connected.authentication else { return Ok(()) };
        let answer = authentication.answer(is_done, data);
        if answer
            .encoded_len(connected.version)
            .is_ok_and(|len| len > connected.window.packet_size_max as usize)
        {
            return Err(ReasonCode::PacketTooLarge);
        }
        out.push(connected.version, &Packet::Auth(answer));
        Ok(())
    }

    /// Takes one copy of a message for this client.
    #[inline]
    pub fn deliver(
        &mut self,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
        out: &mut Outbox,
    ) {
        let window = open(&self.connected).map(|connected| &connected.window);
        self.outbound.deliver(now, copies, delivery, window, &self.settings, out);
    }

    /// Takes a retained message for one of the client's new subscriptions. False when there is no room for it
    /// now: offer it again after the next acknowledgement, or when the outbox has been written.
    pub fn deliver_retained(
        &mut self,
        now: Instant,
        message: &Arc<Message>,
        qos_max: Qos,
        subscription_ids: &[u32],
        out: &mut Outbox,
    ) -> bool {
        let Some(connected) = open(&self.connected) else { return false };
        // The flag is set whatever the subscription says: this is a retained message
        // (section 3.3.1.3) [MQTT311-3.3.1-8].
        let delivery = Delivery { qos_max, retain: true, subscription_ids, share: None, receipt: None };
        self.outbound.deliver_retained(now, message, &delivery, &connected.window, &self.settings, out)
    }

    /// Whether [`Session::deliver_retained`] has room for a message that goes out at this QoS.
    #[must_use]
    pub fn takes_retained(&self, qos: Qos, out: &Outbox) -> bool {
        self.connected.as_ref().is_some_and(|connected| {
            self.outbound.takes_retained(qos, &connected.window, &self.settings, out)
        })
    }

    /// Sends the queued messages that waited for room in the outbox.
    pub fn on_drained(&mut self, now: Instant, out: &mut Outbox) {
        self.pump(now, out);
    }

    /// Queues QoS 1 and 2 messages instead of sending them. Returns false and does nothing for a clean session.
    pub fn hold_queue(&mut self) -> bool {
        let is_persistent = self.is_persistent();
        if is_persistent {
            self.outbound.is_held = true;
        }
        is_persistent
    }

    /// Ends [`Session::hold_queue`].
    pub fn release_queue(&mut self, now: Instant, out: &mut Outbox) {
        self.outbound.is_held = false;
        self.pump(now, out);
    }

    /// Appends the DISCONNECT with which this node closes the connection; older clients get none
    /// [MQTT5-4.13.2-1]. The client then counts as offline and no packet follows [MQTT5-3.14.4-1].
    pub fn say_goodbye(&mut self, reason: ReasonCode, out: &mut Outbox) {
        self.say_where_to_go(reason, None, out);
    }

    /// Appends the final DISCONNECT with an optional Server Reference.
    pub fn say_where_to_go(&mut self, reason: ReasonCode, server_reference: Option<&str>, out: &mut Outbox) {
        let Some(connected) = &mut self.connected else { return };
        let was_said = std::mem::replace(&mut connected.said_goodbye, true);
        if connected.version != ProtocolVersion::V5 || was_said {
            return;
        }
        // Some codes belong to CONNACK only; a second CONNECT can call for one.
        let is_sayable = reason.is_allowed_in(PacketType::Disconnect);
        let reason = if is_sayable { reason } else { ReasonCode::ProtocolError };
        let packet_size_max = connected.window.packet_size_max as usize;
        let disconnect = |server_reference| {
            let (session_expiry, reason_string, user) = (None, None, UserProperties::default());
            Packet::Disconnect(Disconnect { reason, session_expiry, reason_string, server_reference, user })
        };
        // Omit the Server Reference if it would exceed the client's Maximum Packet Size [MQTT5-3.1.2-24].
        let mut whole = Vec::new();
        let fits = disconnect(server_reference).encode(ProtocolVersion::V5, &mut whole).is_ok()
            && whole.len() <= packet_size_max;
        self.push(out, &disconnect(server_reference.filter(|_| fits)));
    }

    /// Handles the end of the connection. Returns the remaining work; `None` if it had already ended.
    pub fn on_closed(&mut self, now: Instant, closing: Closing) -> Option<Farewell> {
        self.connected.take()?;
        if self.is_persistent() {
            // The session now owns its shared subscription messages, so their senders may forget them.
            self.outbound.if_used().into_iter().for_each(|outbound| outbound.give_up_receipts());
        }
        let ends_at = match self.expiry {
            Expiry::AtClose => Some(now),
            Expiry::After(time) => now.checked_add(time),
            Expiry::Never => None,
        };
        let will = self.will.take().and_then(|will| {
            let at = now.checked_add(will.delay())?;
            let at = match closing {
                // [MQTT5-3.1.4-3]: a delayed Will is not published when the session goes on.
                Closing::TakenOver { continues: true } if !will.delay().is_zero() => return None,
                Closing::TakenOver { .. } => now,
                // The delay or the end of the session, whichever comes first [MQTT5-3.1.3-9].
                Closing::Ended => ends_at.map_or(at, |ends_at| at.min(ends_at)),
            };
            Some((will, at))
        });
        Some(Farewell { will, ends_at })
    }

    /// Returns the Will that an abnormal disconnect would publish now, and its effective delay.
    #[must_use]
    pub fn armed_will(&self) -> Option<(&Will, Duration)> {
        let will = self.will.as_deref().filter(|_| self.connected.is_some())?;
        // The delay or the end of the session, whichever comes first [MQTT5-3.1.3-9].
        let wait = match self.expiry {
            Expiry::AtClose => Duration::ZERO,
            Expiry::After(time) => will.delay().min(time),
            Expiry::Never => will.delay(),
        };
        Some((will, wait))
    }

    /// The Will was published elsewhere.
    pub fn disarm_will(&mut self) {
        self.will = None;
    }

    fn on_pubrec(&mut self, id: PacketId, reason: ReasonCode, out: &mut Outbox) {
        let known = self.outbound.on_pubrec(id, reason, out);
        if !reason.is_error() {
            let reason = if known { ReasonCode::Success } else { ReasonCode::PacketIdentifierNotFound };
            self.acknowledge(PacketType::PubRel, id, reason, out);
        }
    }

    fn on_pubrel(&mut self, packet_id: PacketId, out: &mut Outbox) {
        let known = self.inbound.on_release(packet_id);
        if known {
            self.note(|| Change::Finished(packet_id));
        }
        self.bind(); // The client may use the identifier for another message then.
        let reason = if known { ReasonCode::Success } else { ReasonCode::PacketIdentifierNotFound };
        self.acknowledge(PacketType::PubComp, packet_id, reason, out);
    }

    /// Reads a SUBSCRIBE as [`Session::on_packet`] does. Changes nothing.
    ///
    /// # Errors
    /// The reason code with which the connection must be closed.
    pub fn on_subscribe<'a>(&self, subscribe: &Subscribe<'_>) -> Result<Request<'a>, ReasonCode> {
        let id = subscribe.subscription_id;
        if id.is_some() && !self.settings.subscription_ids_available {
            return Err(ReasonCode::SubscriptionIdentifiersNotSupported);
        }
        let mut filters = Vec::with_capacity(subscribe.filters.len());
        for entry in &subscribe.filters {
            let filter = self.filter(entry.filter);
            let is_shared = filter.as_ref().is_ok_and(|filter| filter.share().is_some());
            if is_shared && entry.options.no_local {
                // [MQTT5-3.8.3-4]
                return Err(ReasonCode::ProtocolError);
            }
            let filter = filter.and_then(|filter| match self.unavailable(&filter) {
                Some(reason) => Err(reason),
                None => Ok(filter),
            });
            // The CONNACK told MQTT 5 clients that these are unavailable, so this is a protocol error
            // (sections 3.2.2.3.11 and 3.2.2.3.13). Older clients get a failure code per filter
            // [MQTT311-3.8.3-2].
            if let Err(
                reason @ (ReasonCode::WildcardSubscriptionsNotSupported
                | ReasonCode::SharedSubscriptionsNotSupported),
            ) = filter
                && self.version() == Some(ProtocolVersion::V5)
            {
                return Err(reason);
            }
            let mut options =
                SubscribeOptions { qos: entry.options.qos.min(self.settings.qos_max), ..entry.options };
            if self.connected.as_ref().is_some_and(|connected| connected.is_bridge) {
                options.no_local = !is_shared;
                options.retain_as_published = true;
            }
            filters.push(filter.map(|filter| Subscription { filter, options, id }));
        }
        Ok(Request::Subscribe { packet_id: subscribe.packet_id, filters })
    }

    /// Returns the reason code for a filter that uses a disabled feature.
    fn unavailable(&self, filter: &SubscriptionFilter) -> Option<ReasonCode> {
        match filter.kind {
            SubscriptionKind::Shared(_) if !self.settings.shared_available => {
                return Some(ReasonCode::SharedSubscriptionsNotSupported);
            }
            // Exclusive subscriptions are non-standard, so they have no reason code or CONNACK property.
            SubscriptionKind::Exclusive if !self.settings.exclusive_available => {
                return Some(ReasonCode::TopicFilterInvalid);
            }
            SubscriptionKind::Plain | SubscriptionKind::Exclusive | SubscriptionKind::Shared(_) => {}
        }
        let is_refused = filter.filter.has_wildcards() && !self.settings.wildcard_available;
        is_refused.then_some(ReasonCode::WildcardSubscriptionsNotSupported)
    }

    fn filter(&self, text: &str) -> Result<SubscriptionFilter, ReasonCode> {
        let filter = SubscriptionFilter::parse(text).map_err(|_| ReasonCode::TopicFilterInvalid)?;
        self.check_size(&filter, text)?;
        self.settings.mount_filter(filter)
    }

    /// `text` is the whole filter, including any prefix.
    fn check_size(&self, filter: &SubscriptionFilter, text: &str) -> Result<(), ReasonCode> {
        let levels = filter.filter.as_str().split('/').count();
        if self.settings.takes_topic(text, levels) { Ok(()) } else { Err(ReasonCode::TopicFilterInvalid) }
    }

    fn on_disconnect<'a>(&mut self, disconnect: &Disconnect<'_>) -> Result<Request<'a>, ReasonCode> {
        if !is_said_by_clients(disconnect.reason) || disconnect.server_reference.is_some() {
            return Err(ReasonCode::ProtocolError);
        }
        if let Some(seconds) = disconnect.session_expiry {
            let expiry = self.expiry.changed_to(seconds, self.settings.session_expiry_max);
            self.expiry = expiry.ok_or(ReasonCode::ProtocolError)?;
        }
        // With any other code the Will is published [MQTT5-3.14.4-3].
        if disconnect.reason == ReasonCode::NormalDisconnection {
            self.will = None;
        }
        if let Some(connected) = &mut self.connected {
            connected.said_goodbye = true;
        }
        Ok(Request::Disconnect)
    }

    fn pump(&mut self, now: Instant, out: &mut Outbox) {
        if let Some(connected) = open(&self.connected)
            && let Some(outbound) = self.outbound.if_used()
        {
            outbound.pump(now, &connected.window, &self.settings, out);
        }
    }

    /// Records a change if the session is persisted.
    fn note(&mut self, change: impl FnOnce() -> Change) {
        if let Some(outbound) = self.outbound.if_used() {
            outbound.journal.note(change);
        }
    }

    /// Holds the next response until all changes so far are on disk, if the session is persisted.
    fn bind(&mut self) {
        if let Some(outbound) = self.outbound.if_used() {
            outbound.journal.bind();
        }
    }

    /// Appends a packet unless it exceeds the client's Maximum Packet Size.
    fn push_if_it_fits(&self, out: &mut Outbox, packet: &Packet<'_>) -> Result<(), ReasonCode> {
        let Some(Connected { version, window, .. }) = &self.connected else { return Ok(()) };
        let fits = packet.encoded_len(*version).is_ok_and(|len| len <= window.packet_size_max as usize);
        if !fits {
            return Err(ReasonCode::PacketTooLarge);
        }
        out.push(*version, packet);
        Ok(())
    }

    /// Appends a packet in the version of the present connection, none when there is no connection.
    fn push(&self, out: &mut Outbox, packet: &Packet<'_>) {
        if let Some(connected) = &self.connected {
            out.push(connected.version, packet);
        }
    }

    #[inline]
    fn acknowledge(&self, kind: PacketType, id: PacketId, reason: ReasonCode, out: &mut Outbox) {
        if let Some(connected) = &self.connected {
            out.acknowledge(connected.version, kind, id, reason);
        }
    }

    fn shows_problems(&self) -> bool {
        self.connected.as_ref().is_some_and(|connected| connected.problem_information)
    }
}

/// The connection, if messages may still be sent on it.
#[inline]
fn open(connected: &Option<Connected>) -> Option<&Connected> {
    connected.as_ref().filter(|connected| !connected.said_goodbye)
}

/// The packet that answers a QoS 1 or 2 PUBLISH.
fn answer_to(qos: Qos) -> PacketType {
    if qos == Qos::ExactlyOnce { PacketType::PubRec } else { PacketType::PubAck }
}
