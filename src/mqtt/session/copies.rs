//! One message on its way to many clients: its owned form and its few encodings, made once and only when needed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::aliases::Alias;
use super::outbox::{Outbox, SHARED_BYTES_MIN};
use crate::codec::{Outgoing, PacketId, ProtocolVersion, Qos};
use crate::message::{Expired, Message, MessageId, Publication};

/// The number of recipients from which a cached encoding pays for its allocations.
const CACHED_FROM: usize = 6;

/// The copies of one publication made during one fan-out at time `now`.
pub struct Copies<'a> {
    publication: Publication<'a>,
    id: Option<MessageId>,
    now: Instant,
    expected: usize,
    message: Option<Arc<Message>>,
    cache: Option<Box<Cache>>,
}

/// The forms that most messages do not need.
#[derive(Default)]
struct Cache {
    /// The owned message with the expiry that a queue has given it.
    expiring: Option<Arc<Message>>,
    /// Encoded PUBLISH packets, by [`frame_index`].
    frames: [Option<Frame>; 4],
}

/// An encoded PUBLISH whose first byte and Packet Identifier are set for each client.
struct Frame {
    bytes: Vec<u8>,
    packet_id_at: usize,
}

/// The parts of a copy that differ from client to client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Address<'a> {
    pub(super) version: ProtocolVersion,
    pub(super) qos: Qos,
    pub(super) retain: bool,
    pub(super) packet_id: Option<PacketId>,
    pub(super) subscription_ids: &'a [u32],
    pub(super) alias: Option<Alias>,
    /// Bytes of the mountpoint, which the client does not see of the Topic Name.
    pub(super) hidden_len: usize,
}

impl<'a> Copies<'a> {
    /// `expected` is the number of recipients; for a few no encoding is cached.
    #[inline]
    #[must_use]
    pub fn new(publication: Publication<'a>, now: Instant, expected: usize) -> Self {
        Self { publication, id: None, now, expected, message: None, cache: None }
    }

    /// Prepares one copy of an already owned message.
    #[must_use]
    pub fn of(message: &'a Arc<Message>, now: Instant) -> Self {
        let copies = Self::new(message.publication(), now, 1);
        Self { message: Some(Arc::clone(message)), ..copies }
    }

    /// Sets the message's cluster-wide id.
    #[inline]
    #[must_use]
    pub fn named(self, id: Option<MessageId>) -> Self {
        Self { id, ..self }
    }

    /// Returns the message's cluster-wide id, if it has one.
    #[must_use]
    pub fn id(&self) -> Option<MessageId> {
        self.id
    }

    /// Returns the time of the fan-out.
    pub(super) fn now(&self) -> Instant {
        self.now
    }

    /// The message that is being copied.
    #[must_use]
    pub fn publication(&self) -> &Publication<'a> {
        &self.publication
    }

    /// The owned message, shared by everyone who must keep it.
    #[inline]
    pub fn message(&mut self) -> Arc<Message> {
        Arc::clone(self.message.get_or_insert_with(|| self.publication.to_message()))
    }

    /// The owned message for a queue whose messages expire after `expiry`, unless they have an expiry of their own.
    #[inline]
    pub(super) fn message_for_queue(&mut self, expiry: Option<Duration>) -> Arc<Message> {
        match expiry {
            Some(expiry) if self.publication.expires_at.is_none() => self.expiring_after(expiry),
            _ => self.message(),
        }
    }

    #[cold]
    fn expiring_after(&mut self, expiry: Duration) -> Arc<Message> {
        let expires_at = self.now.checked_add(expiry);
        let expiring = &mut self.cache.get_or_insert_default().expiring;
        let shared = expiring.take().filter(|message| message.expires_at() == expires_at);
        let message = shared.unwrap_or_else(|| Publication { expires_at, ..self.publication }.to_message());
        Arc::clone(expiring.insert(message))
    }

    /// Makes the owned messages of a run, which share one copy of their Topic Name and publisher.
    #[doc(hidden)]
    #[inline]
    pub fn own_all(run: &mut [Self]) {
        let [first, sequels @ ..] = run else { return };
        let first = first.message.get_or_insert_with(|| first.publication.to_message());
        for sequel in sequels {
            sequel.message.get_or_insert_with(|| sequel.publication.to_sibling_of(first));
        }
    }

    /// The size of the PUBLISH packet for this client.
    pub(super) fn encoded_len(&self, address: &Address<'_>) -> usize {
        outgoing(&self.publication, self.now, address, false).encoded_len(address.version)
    }

    /// Appends the PUBLISH packet for this client.
    #[inline]
    pub(super) fn encode(&mut self, address: &Address<'_>, out: &mut Outbox) {
        if SHARED_BYTES_MIN <= self.publication.payload.len() {
            let message = self.message();
            append_shared(&message, self.now, address, false, out);
            return;
        }
        let out = out.bytes_mut();
        let is_plain =
            address.subscription_ids.is_empty() && address.alias.is_none() && address.hidden_len == 0;
        let shareable = CACHED_FROM <= self.expected && is_plain;
        if !shareable {
            append(&outgoing(&self.publication, self.now, address, false), address.version, out);
            return;
        }
        let (publication, now) = (&self.publication, self.now);
        let frame = self.cache.get_or_insert_default().frames[frame_index(address)]
            .get_or_insert_with(|| Frame::new(publication, now, address));
        let start = out.len();
        out.extend_from_slice(&frame.bytes);
        out[start] = first_byte(address);
        if let Some(id) = address.packet_id {
            let at = start + frame.packet_id_at;
            out[at..at + 2].copy_from_slice(&id.get().to_be_bytes());
        }
    }
}

impl Frame {
    fn new(publication: &Publication<'_>, now: Instant, address: &Address<'_>) -> Self {
        let mut bytes = Vec::new();
        append(&outgoing(publication, now, address, false), address.version, &mut bytes);
        // Fixed header: one byte and the variable-length size; then the topic with its two length bytes.
        let size_len = bytes.iter().skip(1).take_while(|byte| **byte & 0x80 != 0).count() + 1;
        let packet_id_at = 1 + size_len + 2 + publication.topic.as_str().len();
        Self { bytes, packet_id_at }
    }
}

/// One frame for each form of body: with or without properties, with or without a Packet Identifier.
fn frame_index(address: &Address<'_>) -> usize {
    let has_properties = address.version == ProtocolVersion::V5;
    usize::from(has_properties) << 1 | usize::from(address.packet_id.is_some())
}

/// The first byte of a PUBLISH that is sent for the first time [MQTT5-3.3.1].
fn first_byte(address: &Address<'_>) -> u8 {
    0x30 | (address.qos as u8) << 1 | u8::from(address.retain)
}

/// Appends a stored message, as a first delivery or a retransmission. Returns false if it expired before the
/// first; a message sent once is always retransmitted [MQTT5-4.4.0-1] [MQTT5-4.3.3-7].
pub(super) fn encode_message(
    message: &Arc<Message>,
    now: Instant,
    address: &Address<'_>,
    dup: bool,
    out: &mut Outbox,
) -> bool {
    let publication = message.publication();
    if !dup && is_expired(&publication, now) {
        return false;
    }
    if SHARED_BYTES_MIN <= publication.payload.len() {
        append_shared(message, now, address, dup, out);
    } else {
        append(&outgoing(&publication, now, address, dup), address.version, out.bytes_mut());
    }
    true
}

/// Appends a PUBLISH that references its payload instead of copying it.
fn append_shared(message: &Arc<Message>, now: Instant, address: &Address<'_>, dup: bool, out: &mut Outbox) {
    let publication = message.publication();
    let encoded = outgoing(&publication, now, address, dup).encode_head(address.version, out.bytes_mut());
    debug_assert!(encoded.is_ok(), "a received message does not encode: {encoded:?}");
    if encoded.is_ok() {
        out.push_payload(Arc::clone(message), address.packet_id);
    }
}

/// The size of the PUBLISH packet that [`encode_message`] would append.
pub(super) fn message_len(message: &Message, now: Instant, address: &Address<'_>) -> usize {
    outgoing(&message.publication(), now, address, false).encoded_len(address.version)
}

#[inline]
pub(super) fn is_expired(publication: &Publication<'_>, now: Instant) -> bool {
    matches!(publication.remaining_expiry(now), Some(Err(Expired)))
}

#[inline]
fn outgoing<'a>(
    publication: &Publication<'a>,
    now: Instant,
    address: &Address<'a>,
    dup: bool,
) -> Outgoing<'a> {
    let is_known = address.alias.is_some_and(|alias| alias.is_known);
    Outgoing {
        dup,
        qos: address.qos,
        retain: address.retain,
        topic: if is_known { "" } else { &publication.topic.as_str()[address.hidden_len..] },
        packet_id: address.packet_id,
        // The remaining interval [MQTT5-3.3.2-6], rounded up to whole seconds.
        message_expiry: publication.remaining_expiry(now).map(|left| left.unwrap_or(0)),
        topic_alias: address.alias.map(|alias| alias.number),
        subscription_ids: address.subscription_ids,
        forwarded: publication.properties,
        payload: publication.payload,
    }
}

fn append(outgoing: &Outgoing<'_>, version: ProtocolVersion, out: &mut Vec<u8>) {
    let encoded = outgoing.encode(version, out);
    // The size was checked against the client's limit, which the protocol's own limit bounds.
    debug_assert!(encoded.is_ok(), "a received message does not encode: {encoded:?}");
}
