//! Encoded packets on their way to one client, and the tally of what became of messages.

mod packets;

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

pub(super) use packets::SHARED_BYTES_MIN;
pub use packets::{Packets, Slices};

use super::lazy::Blank;
use crate::codec::{Packet, PacketId, PacketType, ProtocolVersion, Qos, ReasonCode, encode_acknowledgement};
use crate::message::{DurabilityWait, Message};

/// Counts of the copies sent and dropped since the tally was last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Copies sent to the client for the first time.
    pub delivered: u32,
    /// Copies whose Message Expiry Interval had passed.
    pub expired: u32,
    /// Copies larger than the client's Maximum Packet Size.
    pub too_large: u32,
    /// QoS 0 copies dropped because the client reads too slowly.
    pub outbox_full: u32,
    /// QoS 0 copies for an offline client.
    pub offline: u32,
    /// Copies that found the queue full.
    pub queue_full: u32,
    /// Copies that the client may not have any more.
    pub withheld: u32,
    /// Spilled copies that could not be read from disk.
    pub unreadable: u32,
}

impl Tally {
    /// Copies that were dropped for any of these reasons.
    #[must_use]
    pub fn dropped(&self) -> u32 {
        let Self { delivered: _, expired, too_large, outbox_full, offline, queue_full, withheld, unreadable } =
            self;
        expired + too_large + outbox_full + offline + queue_full + withheld + unreadable
    }

    /// Whether a copy was lost because of a full buffer, an offline client or a failed read.
    #[must_use]
    pub fn has_losses(&self) -> bool {
        self.outbox_full + self.offline + self.queue_full + self.unreadable > 0
    }
}

/// Counts of the copies that entered a session and that reached its client, since last taken. All other
/// copies are dropped and counted in the [`Tally`], or removed by the driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Copies of published messages that came.
    pub published: u32,
    /// Retained messages that came for a new subscription.
    pub replayed: u32,
    /// Copies that the client has acknowledged, or that were handed to its connection at QoS 0.
    pub done: u32,
}

/// Maximum capacity that an outbox reserves in advance.
const ROOM_MAX: usize = 32 << 10;

/// The first byte of a CONNACK, and a whole PINGRESP. Both are the same in all versions of MQTT.
const CONNACK: u8 = 0x20;
const PINGRESP: [u8; 2] = [0xD0, 0];

/// Counts of the packets appended since the counts were last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Packets of every type.
    pub packets: u32,
    /// Bytes of the payloads of PUBLISH packets among them.
    pub payload_bytes: u32,
}

/// The end offsets of the writable bytes and of each held range.
#[derive(Debug, Default)]
struct Held {
    free: usize,
    ends: VecDeque<End>,
}

/// The end of a held range, with the commit and peer copies that it waits for.
#[derive(Debug)]
struct End {
    at: usize,
    event: u64,
    durability_wait: DurabilityWait,
    /// The QoS 2 messages in the range.
    exactly_once: u16,
}

/// The room that all queues of the node together have left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueRoom {
    /// Each queue has its own limits only.
    #[default]
    Plenty,
    /// A queue that uses more than a small part of its limits may not grow.
    Little,
    /// No queue grows.
    Nothing,
}

/// The node-wide limits of which more than three eighths are used. The rest is kept for live and acknowledged messages.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Crowding {
    /// No more QoS 0 messages are queued for offline clients.
    pub queues: bool,
    /// Retained messages for new subscriptions are sent in small steps.
    pub outboxes: bool,
}

/// Bytes to be written to one client's socket, in order, and the tally that goes with them.
#[derive(Debug, Default)]
pub struct Outbox {
    packets: Packets,
    /// Size of the previous batch, reserved up front for the next one, which is usually similar.
    taken: u32,
    /// Number of bytes being written.
    writing: u32,
    /// The first bytes, which belong to a packet that the socket has taken in part.
    rest_of_packet: u32,
    /// Whether the socket is full, and no PINGRESP has gone to the front since it last took bytes.
    may_overtake: bool,
    /// Whether new messages are refused: the client is not reading and the node-wide limit on pending output
    /// is reached.
    is_closed: bool,
    queue_room: QueueRoom,
    crowding: Crowding,
    is_overflow_full: bool,
    holds_back_large: bool,
    /// The QoS 2 messages that have never been taken and are in no held range.
    exactly_once: u16,
    contents: Contents,
    /// The PUBLISH packets of each QoS since [`Outbox::take_publishes`].
    publishes: [u32; 3],
    /// The ranges that may not be sent yet.
    held: Option<Box<Held>>,
    /// Copies sent and dropped since [`Outbox::take_tally`].
    pub(super) tally: Tally,
    /// Copies accepted and completed since [`Outbox::take_traffic`].
    pub(super) traffic: Traffic,
}

impl Blank for Outbox {
    fn blank() -> &'static Self {
        static BLANK: LazyLock<Outbox> = LazyLock::new(Outbox::default);
        &BLANK
    }
}

impl Outbox {
    /// Whether a new outbox would do the same.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        let Self {
            packets,
            taken: _,
            writing: 0,
            rest_of_packet: 0,
            may_overtake: false,
            is_closed: false,
            queue_room: QueueRoom::Plenty,
            crowding: _,
            is_overflow_full: false,
            holds_back_large: false,
            exactly_once: 0,
            contents,
            publishes: [0, 0, 0],
            held: None,
            tally,
            traffic,
        } = self
        else {
            return false;
        };
        packets.is_empty() && (*contents, *tally, *traffic) == Default::default()
    }

    /// Bytes that wait, and those that are being written.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.packets.len() + self.writing as usize
    }

    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    /// Whether another message may be appended under a limit of `bytes_max`.
    #[inline]
    pub(super) fn has_room(&self, bytes_max: usize) -> bool {
        !self.is_closed && self.len() < bytes_max
    }

    /// Stops or resumes accepting messages.
    pub fn set_closed(&mut self, is_closed: bool) {
        self.is_closed = is_closed;
    }

    /// Whether the CONNACK has not been taken yet. Meaningless after a partial write.
    #[doc(hidden)]
    #[must_use]
    pub fn starts_with_connack(&self) -> bool {
        self.packets.bytes().next() == Some(CONNACK)
    }

    /// Whether the first packet is a CONNACK without Session Present.
    pub(super) fn announces_new_session(&self) -> bool {
        // The flags follow the Remaining Length, whose last byte is the first without the high bit.
        let flags = self.packets.bytes().skip(1).skip_while(|byte| byte & 0x80 != 0).nth(1);
        self.starts_with_connack() && flags == Some(0)
    }

    /// Returns the room left under the node-wide queue limits.
    pub(super) fn queue_room(&self) -> QueueRoom {
        self.queue_room
    }

    /// Sets the room left under the node-wide queue limits.
    pub fn set_queue_room(&mut self, room: QueueRoom) {
        self.queue_room = room;
    }

    pub(super) fn crowding(&self) -> Crowding {
        self.crowding
    }

    /// Says which of the node's limits are crowded.
    #[doc(hidden)]
    pub fn set_crowding(&mut self, crowding: Crowding) {
        self.crowding = crowding;
    }

    pub(super) fn is_overflow_full(&self) -> bool {
        self.is_overflow_full
    }

    /// Says whether the disk's share for queues beyond their automatic limits is used up.
    #[doc(hidden)]
    pub fn set_overflow_full(&mut self, is_full: bool) {
        self.is_overflow_full = is_full;
    }

    /// Whether large QoS 1 and 2 messages go to the queue, because the node has too many in flight.
    #[doc(hidden)]
    #[must_use]
    pub fn holds_back_large(&self) -> bool {
        self.holds_back_large
    }

    /// Sets [`Self::holds_back_large`].
    #[doc(hidden)]
    pub fn set_holds_back_large(&mut self, holds_back: bool) {
        self.holds_back_large = holds_back;
    }

    /// Takes all bytes and leaves an empty outbox without memory of its own.
    pub fn take(&mut self) -> Vec<u8> {
        (self.rest_of_packet, self.may_overtake) = (0, false);
        self.take_all().into_bytes()
    }

    fn take_all(&mut self) -> Packets {
        (self.held, self.exactly_once) = (None, 0);
        self.taken = self.packets.len().min(ROOM_MAX) as u32;
        std::mem::take(&mut self.packets)
    }

    /// Returns the counts of packets appended since the last call. Restored bytes are not counted again.
    pub fn take_contents(&mut self) -> Contents {
        std::mem::take(&mut self.contents)
    }

    /// Holds all current bytes until the `is_over` passed to [`Outbox::take_free`] accepts `event` and the
    /// copies of `durability_wait` are durable. Events complete in order.
    pub fn hold(&mut self, event: u64, durability_wait: DurabilityWait) {
        if self.packets.is_empty() {
            return;
        }
        let (at, exactly_once) = (self.packets.len(), std::mem::take(&mut self.exactly_once));
        let ends = &mut self.held.get_or_insert_default().ends;
        let event = ends.back().map_or(event, |last| event.max(last.event));
        let is_same = |last: &&mut End| {
            last.event == event && last.durability_wait.is_empty() && durability_wait.is_empty()
        };
        match ends.back_mut().filter(is_same) {
            Some(last) => (last.at, last.exactly_once) = (at, last.exactly_once.saturating_add(exactly_once)),
            None => ends.push_back(End { at, event, durability_wait, exactly_once }),
        }
    }

    /// Returns the event and peer copies that the first held range waits for.
    #[must_use]
    pub fn first_held(&self) -> Option<(u64, &DurabilityWait)> {
        self.held.as_ref()?.ends.front().map(|first| (first.event, &first.durability_wait))
    }

    /// Whether any bytes were still held at the last check.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Takes all bytes that may be written. They count until [`Outbox::on_written`] or [`Outbox::restore`].
    pub fn take_free(&mut self, is_over: impl Fn(u64) -> bool) -> Packets {
        let free = self.take_all_free(is_over);
        // Saturating is harmless: no socket accepts that much in one write.
        self.writing = u32::try_from(free.len()).unwrap_or(u32::MAX);
        free
    }

    fn take_all_free(&mut self, is_over: impl Fn(u64) -> bool) -> Packets {
        let Some(held) = &mut self.held else { return self.take_all() };
        while let Some(first) =
            held.ends.pop_front_if(|first| is_over(first.event) && first.durability_wait.is_kept())
        {
            held.free = first.at;
        }
        if held.ends.is_empty() {
            return self.take_all();
        }
        let free = std::mem::take(&mut held.free);
        held.ends.iter_mut().for_each(|end| end.at -= free);
        self.packets.take_first(free)
    }

    /// Records that the bytes taken last have been written.
    pub fn on_written(&mut self) {
        (self.writing, self.rest_of_packet, self.may_overtake) = (0, 0, false);
    }

    /// Puts unwritten bytes back, ahead of those appended meanwhile.
    pub fn restore(&mut self, unwritten: impl Into<Packets>, written: usize) {
        let unwritten = unwritten.into();
        if let Some(held) = &mut self.held {
            let more = unwritten.len() - written;
            held.free += more;
            held.ends.iter_mut().for_each(|end| end.at += more);
        }
        let rest = unwritten.rest_of_packet(self.rest_of_packet as usize, written);
        // No packet is longer than 256 MiB.
        (self.writing, self.rest_of_packet) = (0, u32::try_from(rest).unwrap_or(u32::MAX));
        self.packets.put_back(unwritten, written);
        // Nothing may precede the CONNACK [MQTT5-3.2.0-1].
        self.may_overtake = !self.packets.is_empty() && (0 < rest || !self.starts_with_connack());
    }

    /// Adds a PINGRESP. If the socket is full, it overtakes the whole packets that wait, because a client on a slow line
    /// would otherwise take its connection for dead. Only one does so for each write, which bounds the cost of a flood.
    pub(super) fn push_ping_response(&mut self) {
        self.contents.packets += 1;
        if self.writing != 0 || !std::mem::take(&mut self.may_overtake) {
            return self.bytes_mut().extend_from_slice(&PINGRESP);
        }
        let at = self.rest_of_packet as usize;
        self.packets.insert(at, &PINGRESP);
        if let Some(held) = &mut self.held {
            held.free += if at <= held.free { PINGRESP.len() } else { 0 };
            held.ends.iter_mut().for_each(|end| end.at += PINGRESP.len());
        }
    }

    /// The number of QoS 2 messages at the end of the output, of which no byte has been taken.
    pub(super) fn untaken_exactly_once(&self) -> usize {
        let held = self.held.iter().flat_map(|held| &held.ends).map(|end| end.exactly_once);
        held.chain([self.exactly_once]).map(usize::from).sum()
    }

    /// Forgets all bytes: their connection is gone.
    pub fn clear(&mut self) {
        (self.held, self.exactly_once) = (None, 0);
        self.on_written();
        self.packets = Packets::default();
        self.contents = Contents::default();
    }

    /// Whether no copy was dropped since the tally was last taken.
    #[must_use]
    #[inline]
    pub fn has_sent_all(&self) -> bool {
        self.tally.dropped() == 0
    }

    /// The tally since it was last taken.
    pub fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.tally)
    }

    /// The copies that came and went since this was last called.
    pub fn take_traffic(&mut self) -> Traffic {
        std::mem::take(&mut self.traffic)
    }

    /// Appends a packet that this node made. A packet that cannot be encoded is left out, which only its own
    /// overlong text could cause; nothing of it is written then.
    pub(super) fn push(&mut self, version: ProtocolVersion, packet: &Packet<'_>) {
        let encoded = packet.encode(version, self.bytes_mut());
        debug_assert!(encoded.is_ok(), "own packet does not encode: {encoded:?}");
        self.contents.packets += 1;
    }

    /// Appends a PUBACK, PUBREC, PUBREL or PUBCOMP.
    #[inline]
    pub(super) fn acknowledge(
        &mut self,
        version: ProtocolVersion,
        kind: PacketType,
        id: PacketId,
        reason: ReasonCode,
    ) {
        encode_acknowledgement(kind, id, reason, version, self.bytes_mut());
        self.contents.packets += 1;
    }

    /// A PUBLISH packet with so many bytes of payload was appended by its encoder.
    #[inline]
    pub(super) fn on_publish(&mut self, qos: Qos, payload_len: usize) {
        self.exactly_once = self.exactly_once.saturating_add(u16::from(qos == Qos::ExactlyOnce));
        self.contents.packets += 1;
        self.publishes[qos as usize] = self.publishes[qos as usize].wrapping_add(1);
        // An outbox never gets large enough to overflow this.
        self.contents.payload_bytes = self.contents.payload_bytes.saturating_add(payload_len as u32);
    }

    /// Returns the number of PUBLISH packets of each QoS that were appended since the last call.
    #[inline]
    pub fn take_publishes(&mut self) -> [u32; 3] {
        let publishes = self.publishes;
        self.publishes = [0; 3];
        publishes
    }

    /// Returns the buffer that encoders append to.
    #[inline]
    pub(super) fn bytes_mut(&mut self) -> &mut Vec<u8> {
        self.packets.end_mut(self.taken as usize)
    }

    /// Appends the payload of a PUBLISH packet whose head was appended just now.
    pub(super) fn push_payload(&mut self, message: Arc<Message>, id: Option<PacketId>) {
        self.packets.push_payload(message, id);
    }

    /// The large messages that wait. Other clients may share them.
    #[doc(hidden)]
    pub fn shared_messages(&self) -> impl Iterator<Item = &Arc<Message>> {
        self.packets.shared_messages()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwritten_bytes_go_before_newer_ones() {
        let mut outbox = Outbox::default();
        outbox.bytes_mut().extend_from_slice(b"abcdef");
        let taken = outbox.take();
        outbox.bytes_mut().extend_from_slice(b"gh");
        outbox.restore(taken, 4);
        assert_eq!(outbox.take(), b"efgh");
        assert!(outbox.is_empty());
    }

    #[test]
    fn outbox_counts_packets_once_and_not_after_clear() {
        let mut outbox = Outbox::default();
        outbox.push(ProtocolVersion::V5, &Packet::PingResp);
        outbox.on_publish(Qos::AtMostOnce, 7);
        assert_eq!(outbox.take_contents(), Contents { packets: 2, payload_bytes: 7 });
        let taken = outbox.take();
        outbox.restore(taken, 1);
        assert_eq!(outbox.take_contents(), Contents::default());
        outbox.on_publish(Qos::AtMostOnce, 7);
        outbox.clear();
        assert_eq!(outbox.take_contents(), Contents::default());
    }

    /// The socket takes the bytes in pieces of every size, and a PINGREQ arrives after each piece.
    #[test]
    fn a_ping_response_overtakes_whole_packets_and_splits_none() {
        let packet = |first: u8, len: u8| [vec![first, len], vec![0xD0; len.into()]].concat();
        let packets = [packet(CONNACK, 2), packet(0x30, 9), packet(0x30, 3), packet(0x30, 20)];
        for piece in 1..packets.concat().len() {
            let (mut outbox, mut line) = (Outbox::default(), Vec::new());
            outbox.bytes_mut().extend(packets.concat());
            let mut pings_at = Vec::new();
            for written in [0, piece, piece, usize::MAX] {
                let taken = outbox.take_free(|_| true);
                let written = written.min(taken.len());
                let slices = taken.next_slices(0);
                line.extend(slices.as_slice().iter().flat_map(|it| it.iter()).take(written));
                if written == taken.len() {
                    outbox.on_written();
                    break;
                }
                outbox.restore(taken, written);
                outbox.push_ping_response();
                pings_at.push(line.len());
            }
            let (mut rest, mut arrived) = (line.as_slice(), Vec::new());
            while let [_, len, ..] = rest {
                let (packet, later) = rest.split_at(2 + usize::from(*len));
                arrived.push((line.len() - rest.len(), packet.to_vec()));
                rest = later;
            }
            let (pings, others): (Vec<_>, Vec<_>) = arrived.iter().partition(|(_, it)| *it == PINGRESP);
            assert_eq!(Vec::from_iter(others.iter().map(|(_, it)| it.clone())), packets);
            assert_eq!((others[0].0, pings.len()), (0, pings_at.len()));
            let next_packet = arrived.iter().find(|(start, _)| pings_at[1] <= *start);
            assert_eq!(next_packet.map(|(_, it)| it.as_slice()), Some(&PINGRESP[..]), "pieces of {piece}");
        }
    }

    #[test]
    fn held_output_blocks_all_later_bytes() {
        let mut outbox = Outbox::default();
        outbox.bytes_mut().extend_from_slice(b"abc");
        outbox.hold(1, DurabilityWait::default());
        outbox.bytes_mut().extend_from_slice(b"de");
        outbox.hold(2, DurabilityWait::default());
        outbox.hold(1, DurabilityWait::default()); // A later hold cannot end earlier.
        outbox.bytes_mut().extend_from_slice(b"f");
        assert_eq!(outbox.take_free(|_| false).into_bytes(), b"");
        let taken = outbox.take_free(|event| event <= 1).into_bytes();
        assert_eq!(taken, b"abc");
        outbox.restore(taken, 1);
        outbox.bytes_mut().extend_from_slice(b"g");
        assert_eq!(outbox.take_free(|event| event <= 1).into_bytes(), b"bc");
        assert!(outbox.is_held());
        assert_eq!(outbox.take_free(|_| true).into_bytes(), b"defg");
        assert!(!outbox.is_held() && outbox.is_empty());
    }
}
