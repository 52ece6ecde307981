//! A sequence of encoded packets. Small packets are copied into contiguous chunks; the payload of a large
//! PUBLISH is shared by all recipients.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use crate::codec::{self, PacketId};
use crate::message::Message;

/// Minimum size of a shared payload. Copying a smaller one costs no more than a separate chunk, and is
/// cheaper to write.
pub(in crate::session) const SHARED_BYTES_MIN: usize = 8 << 10;
/// Size at which a new chunk starts, so that a long backlog is never reallocated. A client that reads never
/// has more than half of this pending.
const PIECE_BYTES: usize = 128 << 10;
/// The most bytes that a failed write may have sent. TLS and WebSocket take up to 128 KiB into a buffer, and may pass a part
/// of it to the socket before they report an error.
const FAILED_WRITE_BYTES_MAX: usize = 192 << 10;
/// Maximum slices per vectored write.
const SLICES_MAX: usize = 64;

/// Bytes for one client's socket, in order.
#[derive(Debug, Default)]
pub struct Packets {
    /// The chunks before `end`, if any.
    front: Option<Box<Front>>,
    end: Vec<u8>,
}

#[derive(Debug, Default)]
struct Front {
    pieces: VecDeque<Piece>,
    /// Bytes of the first chunk that were already written.
    gone: usize,
    /// Bytes that are left of all pieces.
    len: usize,
}

#[derive(Debug)]
enum Piece {
    Packets(Vec<u8>),
    /// The end of a PUBLISH, with its Packet Identifier.
    Payload(Arc<Message>, Option<PacketId>),
}

impl Piece {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Packets(bytes) => bytes,
            Self::Payload(message, _) => message.payload(),
        }
    }
}

impl Front {
    fn push(&mut self, piece: Piece) {
        self.len += piece.bytes().len();
        self.pieces.push_back(piece);
    }

    fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let gone = std::iter::once(self.gone).chain(std::iter::repeat(0));
        self.pieces.iter().zip(gone).map(|(piece, gone)| &piece.bytes()[gone..])
    }
}

impl Packets {
    /// Returns the total number of bytes.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.front.as_ref().map_or(0, |front| front.len) + self.end.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.front.is_none() && self.end.is_empty()
    }

    pub(in crate::session) fn bytes(&self) -> impl Iterator<Item = u8> {
        self.front.iter().flat_map(|front| front.slices()).flatten().chain(&self.end).copied()
    }

    /// All bytes in one piece.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        match self.front {
            None => self.end,
            Some(front) => {
                let slices: Vec<&[u8]> = front.slices().chain([self.end.as_slice()]).collect();
                slices.concat()
            }
        }
    }

    /// Returns all bytes if they lie in one chunk, as they do unless there is a backlog or a large payload.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn as_one_chunk(&self) -> Option<&[u8]> {
        self.front.is_none().then_some(&self.end)
    }

    /// Returns the bytes after the first `skipped` as slices: all of them, or as many as one write takes.
    #[must_use]
    pub fn next_slices(&self, skipped: usize) -> Slices<'_> {
        let mut slices = Slices { slices: [IoSlice::new(&[]); SLICES_MAX], len: 0 };
        let mut left = skipped;
        let front = self.front.iter().flat_map(|front| front.slices());
        for bytes in front.chain([self.end.as_slice()]) {
            if bytes.len() <= left {
                left -= bytes.len();
            } else if slices.len < SLICES_MAX {
                slices.slices[slices.len] = IoSlice::new(&bytes[std::mem::take(&mut left)..]);
                slices.len += 1;
            } else {
                break;
            }
        }
        slices
    }

    /// Returns the buffer that encoders append to. A new chunk reserves `expected` bytes.
    #[inline]
    pub(super) fn end_mut(&mut self, expected: usize) -> &mut Vec<u8> {
        if PIECE_BYTES <= self.end.len() {
            self.end_piece();
        }
        if self.end.capacity() == 0 {
            self.end.reserve(expected);
        }
        &mut self.end
    }

    /// Appends the payload of this message. Its packet's head was appended before.
    pub(super) fn push_payload(&mut self, message: Arc<Message>, id: Option<PacketId>) {
        self.end_piece();
        self.front.get_or_insert_default().push(Piece::Payload(message, id));
    }

    /// The messages whose payloads are shared.
    pub(super) fn shared_messages(&self) -> impl Iterator<Item = &Arc<Message>> {
        self.front.iter().flat_map(|front| &front.pieces).filter_map(|piece| match piece {
            Piece::Payload(message, _) => Some(message),
            Piece::Packets(_) => None,
        })
    }

    /// The Packet Identifier of the first shared payload whose end the socket has certainly not got, if a write has taken
    /// the first `written` bytes and has then failed.
    pub(in crate::session) fn first_incomplete(&self, written: usize) -> Option<PacketId> {
        let front = self.front.as_ref()?;
        let mut end = 0;
        for (piece, bytes) in front.pieces.iter().zip(front.slices()) {
            end += bytes.len();
            if let Piece::Payload(_, Some(id)) = piece
                && written + FAILED_WRITE_BYTES_MAX < end
            {
                return Some(*id);
            }
        }
        None
    }

    fn end_piece(&mut self) {
        if !self.end.is_empty() {
            let mut bytes = std::mem::take(&mut self.end);
            bytes.shrink_to_fit();
            self.front.get_or_insert_default().push(Piece::Packets(bytes));
        }
    }

    /// Takes out the first `len` bytes, which end with a packet.
    pub(super) fn take_first(&mut self, len: usize) -> Self {
        let mut taken = Self::default();
        let mut left = len;
        while let Some(front) = self.front.as_mut().filter(|_| 0 < left) {
            let Some(first) = front.pieces.front_mut() else { break };
            let first_len = first.bytes().len() - front.gone;
            let (piece, gone) = match first {
                Piece::Packets(bytes) if left < first_len => {
                    let rest = bytes.split_off(front.gone + left);
                    (Piece::Packets(std::mem::replace(bytes, rest)), std::mem::take(&mut front.gone))
                }
                _ => {
                    let Some(first) = front.pieces.pop_front() else { break };
                    (first, std::mem::take(&mut front.gone))
                }
            };
            let piece_len = piece.bytes().len() - gone;
            let out = taken.front.get_or_insert_default();
            if out.pieces.is_empty() {
                out.gone = gone;
            }
            out.pieces.push_back(piece);
            out.len += piece_len;
            front.len -= piece_len;
            left = left.saturating_sub(piece_len);
            self.front.take_if(|front| front.pieces.is_empty());
        }
        if 0 < left {
            let rest = self.end.split_off(left.min(self.end.len()));
            taken.end = std::mem::replace(&mut self.end, rest);
        }
        taken
    }

    /// Returns the bytes from the offset `from` up to the end of the packet that it lies in; 0 at the start of a packet.
    /// A packet is known to start at the offset `first`.
    pub(super) fn rest_of_packet(&self, first: usize, from: usize) -> usize {
        let front = self.front.iter().flat_map(|front| front.slices());
        let mut slices = front.chain([self.end.as_slice()]);
        let mut slice: &[u8] = &[];
        let mut slice_start = 0;
        let mut start = first;
        while start < from {
            while slice_start + slice.len() <= start {
                slice_start += slice.len();
                let Some(next) = slices.next() else { return 0 };
                slice = next;
            }
            // No fixed header is split between two chunks.
            let Ok(Some(header)) = codec::peek(&slice[start - slice_start..], u32::MAX) else {
                return self.len() - from;
            };
            start += header.total_len;
        }
        start.min(self.len()) - from
    }

    /// Inserts a packet at an offset that lies between two packets.
    pub(super) fn insert(&mut self, at: usize, packet: &[u8]) {
        let mut before = self.take_first(at);
        before.end.extend_from_slice(packet);
        // Only the first chunk can have bytes that are gone, and this one is about to become a later one.
        if let Some(front) = &mut self.front
            && let Some(Piece::Packets(bytes)) = front.pieces.front_mut()
        {
            bytes.drain(..std::mem::take(&mut front.gone));
        }
        self.put_back(before, 0);
    }

    /// Prepends `packets`, without their first `gone` bytes.
    pub(super) fn put_back(&mut self, mut packets: Self, gone: usize) {
        if packets.len() <= gone {
            return;
        }
        packets.end_piece();
        let Some(mut before) = packets.front else { return };
        before.len -= gone;
        before.gone += gone;
        while let Some(first) = before.pieces.front()
            && first.bytes().len() <= before.gone
        {
            before.gone -= first.bytes().len();
            before.pieces.pop_front();
        }
        if let Some(mut after) = self.front.take() {
            before.len += after.len;
            before.pieces.append(&mut after.pieces);
        }
        self.front = Some(before);
    }
}

impl From<Vec<u8>> for Packets {
    fn from(end: Vec<u8>) -> Self {
        Self { front: None, end }
    }
}

/// The slices of one vectored write.
#[derive(Debug)]
pub struct Slices<'a> {
    slices: [IoSlice<'a>; SLICES_MAX],
    len: usize,
}

impl<'a> Slices<'a> {
    /// The most slices of one write. A write with fewer reaches the end of the packets.
    pub const MAX: usize = SLICES_MAX;

    /// Returns the slices.
    #[must_use]
    pub fn as_slice(&self) -> &[IoSlice<'a>] {
        &self.slices[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::message::{Publication, Qos, Tag};
    use crate::topic::TopicRef;

    fn payload(byte: u8, len: usize) -> Arc<Message> {
        let publication = Publication {
            topic: TopicRef::parse("t").unwrap(),
            payload: &vec![byte; len],
            qos: Qos::AtMostOnce,
            retain: false,
            properties: &[1, 1],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        publication.to_message()
    }

    fn written(packets: &Packets, at_once: usize) -> Vec<u8> {
        let mut out = Vec::new();
        while out.len() < packets.len() {
            let (before, slices) = (out.len(), packets.next_slices(out.len()));
            for slice in slices.as_slice() {
                let left = before + at_once - out.len();
                out.extend_from_slice(&slice[..slice.len().min(left)]);
            }
            assert!(before < out.len());
        }
        out
    }

    #[derive(Clone, Debug)]
    enum Step {
        Append(u8, usize),
        Share(u8, usize),
        /// Takes a percentage of the bytes, writes a percentage of those and puts back the rest.
        Write(usize, usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (any::<u8>(), 1..100_usize).prop_map(|(byte, len)| Step::Append(byte, len)),
            (any::<u8>(), 1..30_usize).prop_map(|(byte, len)| Step::Append(byte, len * 5_000)),
            (any::<u8>(), 1..50_usize).prop_map(|(byte, len)| Step::Share(byte, len)),
            (0..=100_usize, 0..=100_usize).prop_map(|(taken, gone)| Step::Write(taken, gone)),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// For any mix of shared payloads and partial writes, the bytes equal those of one contiguous buffer.
        #[test]
        fn chunks_behave_like_one_contiguous_buffer(steps in prop::collection::vec(step(), 0..40)) {
            let (mut packets, mut row) = (Packets::default(), Vec::new());
            for step in steps {
                match step {
                    Step::Append(byte, len) => {
                        packets.end_mut(0).extend(std::iter::repeat_n(byte, len));
                        row.extend(std::iter::repeat_n(byte, len));
                    }
                    Step::Share(byte, len) => {
                        packets.push_payload(payload(byte, len), None);
                        row.extend(std::iter::repeat_n(byte, len));
                    }
                    Step::Write(taken, gone) => {
                        let taken_len = row.len() * taken / 100;
                        let taken = packets.take_first(taken_len);
                        // A payload goes as a whole.
                        prop_assert!(taken_len <= taken.len());
                        prop_assert_eq!(&written(&taken, 50_000), &row[..taken.len()]);
                        let gone = taken.len() * gone / 100;
                        packets.put_back(taken, gone);
                        row.drain(..gone);
                    }
                }
                prop_assert_eq!(packets.len(), row.len());
                prop_assert_eq!(packets.is_empty(), row.is_empty());
            }
            prop_assert_eq!(written(&packets, 1 << 30), packets.into_bytes());
        }
    }

    #[test]
    fn large_payload_is_shared_and_a_long_backlog_wastes_no_memory() {
        let message = payload(7, 1 << 20);
        let mut packets = [Packets::default(), Packets::default()];
        packets.iter_mut().for_each(|it| it.push_payload(Arc::clone(&message), None));
        assert_eq!((Arc::strong_count(&message), packets[1].len()), (3, 1 << 20));

        let mut long = Packets::default();
        for _ in 0..10_000 {
            long.end_mut(0).extend([0; 400]);
        }
        let pieces = &long.front.as_ref().unwrap().pieces;
        let memory = |piece: &Piece| match piece {
            Piece::Packets(bytes) => bytes.capacity(),
            Piece::Payload(..) => 0,
        };
        let memory = pieces.iter().map(memory).sum::<usize>() + long.end.capacity();
        assert!(memory < long.len() * 11 / 10, "{memory} bytes for {}", long.len());
    }
}
