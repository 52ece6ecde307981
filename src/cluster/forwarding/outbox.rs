//! The publishes in flight to one peer: numbered, kept until acknowledged, bounded in bytes.
//!
//! Forwarding threads append frames under a short lock, and the link's writer takes them in chunks. The next
//! chunk fills during each write, so batches form naturally. Unacknowledged chunks are resent after a
//! reconnect.
//!
//! A frame of any size is accepted while the buffer is at most half full. Above that, publishers wait, and
//! the other half absorbs messages that were already under way.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::congestion::Congestion;
use crate::metrics::{Account, Arrival, Departure};

/// A chunk is closed at this size, so that an acknowledgement frees memory soon.
const CHUNK_BYTES: usize = 64 * 1_024;
/// Memory overhead of a chunk, in addition to its frames.
const CHUNK_OVERHEAD_BYTES: usize = 64;

/// The buffer capacity that a frame may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) enum Claim {
    /// The remaining free space.
    #[default]
    Rest,
    /// Unlimited, because the publisher is subject to backpressure. Falls back to [`Claim::Rest`] while the
    /// buffer is stalled.
    Promised,
    /// A share reserved for this class of frames, independent of other traffic.
    Share(Share),
}

/// A class of frames with a reserved share. These frames neither fill the buffer nor wait for it to drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Share {
    /// Spooled messages for persistent sessions.
    Lasting,
    /// Retained messages that the peer has asked for.
    Answers,
}

impl Share {
    const ALL: usize = 2;

    /// The size of the share; a single frame may exceed it. Kept small so that other frames find room and are
    /// not delayed long.
    const fn bytes_max(self) -> usize {
        match self {
            Self::Lasting => 1_024 * 1_024,
            Self::Answers => 512 * 1_024,
        }
    }
}

/// The frame did not fit into the buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Full;

/// The peer acknowledged a frame that it was never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("acknowledged a frame that was never sent")]
pub(in crate::cluster) struct NeverSent;

/// One peer's outbox: the buffer and the notification for its writer.
#[derive(Debug)]
pub(in crate::cluster) struct Outbox {
    buffer: Mutex<Buffer>,
    /// Whether publishers wait for room in it.
    pub(in crate::cluster) congestion: Congestion,
    wake: Arc<Notify>,
}

impl Outbox {
    /// Keeps about `bytes_max` bytes. `congested` counts the queues of this node that publishers wait for.
    pub(in crate::cluster) fn new(bytes_max: usize, account: Account, congested: &Arc<AtomicUsize>) -> Self {
        Self {
            buffer: Mutex::new(Buffer::new(bytes_max, account)),
            congestion: Congestion::new(bytes_max, Arc::clone(congested)),
            wake: Arc::default(),
        }
    }

    /// Appends a frame without waking the writer.
    pub(in crate::cluster) fn push(&self, frame: &[u8], claim: Claim) -> Result<(), Full> {
        self.append(frame, claim, |buffer| buffer.open_messages += 1)
    }

    /// Appends a frame that is not counted as a lost message if it is dropped.
    pub(in crate::cluster) fn push_filler(&self, frame: &[u8], claim: Claim) -> Result<(), Full> {
        self.push_numbered(frame, claim).map(|_| ())
    }

    /// Appends a frame that is not counted as a message, and returns its number.
    pub(in crate::cluster) fn push_numbered(&self, frame: &[u8], claim: Claim) -> Result<u64, Full> {
        self.append(frame, claim, |buffer| buffer.last)
    }

    fn append<T>(&self, frame: &[u8], claim: Claim, then: impl FnOnce(&mut Buffer) -> T) -> Result<T, Full> {
        let is_void = claim == Claim::Promised && self.congestion.is_stuck();
        let mut buffer = self.buffer.lock();
        buffer.append(frame, if is_void { Claim::Rest } else { claim })?;
        self.congestion.on_level(buffer.bytes);
        Ok(then(&mut buffer))
    }

    /// Wakes the writer.
    pub(in crate::cluster) fn wake(&self) {
        self.wake.notify_one();
    }

    /// A handle that wakes the writer and may outlive the link.
    pub(in crate::cluster) fn bell(&self) -> Arc<Notify> {
        Arc::clone(&self.wake)
    }

    /// Returns after a [`Outbox::wake`] since the last call.
    pub(in crate::cluster) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Runs a short operation on the buffer.
    pub(in crate::cluster) fn with<T>(&self, act: impl FnOnce(&mut Buffer) -> T) -> T {
        let mut buffer = self.buffer.lock();
        let result = act(&mut buffer);
        let held = buffer.messages;
        buffer.account.settle(held);
        self.congestion.on_level(buffer.bytes);
        result
    }
}

/// The buffer behind the lock. Sans-io.
#[derive(Debug)]
pub(in crate::cluster) struct Buffer {
    bytes_max: usize,
    /// Bytes of `closed` and `open`, with the overhead of each closed chunk.
    bytes: usize,
    closed: VecDeque<Chunk>,
    /// Number of chunks in `closed` that the current connection has taken.
    taken: usize,
    open: Vec<u8>,
    /// Number of message frames in `open`. They enter the account when the chunk is closed.
    open_messages: usize,
    /// Number of message frames in `closed`.
    messages: usize,
    /// Bytes of `open` for each [`Share`].
    open_shares: [usize; Share::ALL],
    /// Bytes per share in `open` and `closed` together.
    shares: [usize; Share::ALL],
    account: Account,
    /// The number of the last frame that was pushed; the first one is 1.
    last: u64,
    /// Every frame up to this number was acknowledged or dropped.
    gone: u64,
    /// The highest number that any connection has taken.
    sent: u64,
    /// Frames were dropped, so the current connection's frame count no longer matches the buffer's.
    is_cut: bool,
}

#[derive(Debug)]
struct Chunk {
    /// The number of its last frame.
    last: u64,
    bytes: Bytes,
    /// Frames that are messages.
    messages: usize,
    /// Bytes for each [`Share`].
    shares: [usize; Share::ALL],
}

impl Chunk {
    fn cost(&self) -> usize {
        self.bytes.len() + CHUNK_OVERHEAD_BYTES
    }
}

impl Buffer {
    fn new(bytes_max: usize, account: Account) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            closed: VecDeque::new(),
            taken: 0,
            open: Vec::new(),
            open_messages: 0,
            messages: 0,
            open_shares: [0; Share::ALL],
            shares: [0; Share::ALL],
            account,
            last: 0,
            gone: 0,
            sent: 0,
            is_cut: false,
        }
    }

    fn append(&mut self, frame: &[u8], claim: Claim) -> Result<(), Full> {
        if !self.has_room(frame.len(), claim) {
            return Err(Full);
        }
        if !self.open.is_empty() && self.open.len() + frame.len() > CHUNK_BYTES {
            self.close_chunk();
        }
        self.open.extend_from_slice(frame);
        if let Claim::Share(share) = claim {
            self.open_shares[share as usize] += frame.len();
            self.shares[share as usize] += frame.len();
        }
        self.bytes += frame.len();
        self.last += 1;
        Ok(())
    }

    fn close_chunk(&mut self) {
        let bytes = Bytes::from(std::mem::take(&mut self.open));
        let messages = std::mem::take(&mut self.open_messages);
        self.account.add(Arrival::Published, messages);
        self.messages += messages;
        let shares = std::mem::take(&mut self.open_shares);
        let chunk = Chunk { last: self.last, bytes, messages, shares };
        self.bytes += CHUNK_OVERHEAD_BYTES;
        self.closed.push_back(chunk);
    }

    /// The next bytes to write on the present connection.
    pub(in crate::cluster) fn take(&mut self) -> Option<Bytes> {
        if self.is_cut {
            return None;
        }
        if self.taken == self.closed.len() && !self.open.is_empty() {
            self.close_chunk();
        }
        let chunk = self.closed.get(self.taken)?;
        self.taken += 1;
        self.sent = self.sent.max(chunk.last);
        Some(chunk.bytes.clone())
    }

    /// Frees what the peer has applied: every chunk whose last frame is at most `through`.
    ///
    /// # Errors
    /// `through` was never sent, which is the peer's fault.
    pub(in crate::cluster) fn on_ack(&mut self, through: u64) -> Result<(), NeverSent> {
        if self.is_cut {
            return Ok(());
        }
        let sent = self.taken.checked_sub(1).map_or(self.gone, |at| self.closed[at].last);
        if through > sent {
            return Err(NeverSent);
        }
        while let Some(chunk) = self.closed.front()
            && chunk.last <= through
        {
            self.gone = chunk.last;
            self.bytes -= chunk.cost();
            self.messages -= chunk.messages;
            self.shares.iter_mut().zip(chunk.shares).for_each(|(all, its)| *all -= its);
            self.account.remove(Departure::Delivered, chunk.messages);
            self.closed.pop_front();
            self.taken = self.taken.saturating_sub(1);
        }
        Ok(())
    }

    /// A new connection starts. Returns the number of the first frame that [`Buffer::take`] gives on it; the
    /// peer skips those that it has.
    pub(in crate::cluster) fn rewind(&mut self) -> u64 {
        self.is_cut = false;
        self.taken = 0;
        self.gone + 1
    }

    /// Drops all frames and returns the number of messages among them. The current connection is unusable
    /// afterwards.
    pub(in crate::cluster) fn clear(&mut self) -> u64 {
        if !self.open.is_empty() {
            self.close_chunk();
        }
        let dropped = self.last - self.gone;
        self.closed.clear();
        (self.taken, self.bytes, self.shares) = (0, 0, [0; Share::ALL]);
        self.gone = self.last;
        self.is_cut |= 0 < dropped;
        std::mem::take(&mut self.messages) as u64
    }

    /// Drops all frames for a peer that is not expected back soon, and updates the account. The caller counts
    /// the drops under their reason.
    pub(in crate::cluster) fn give_up(&mut self) -> u64 {
        let dropped = self.clear();
        self.account.remove(Departure::Dropped, dropped as usize);
        dropped
    }

    /// Closes the buffer because the link is gone. Later pushes fail as if it were full.
    pub(in crate::cluster) fn close(&mut self) {
        self.bytes_max = 0;
    }

    /// Whether a frame of this size finds room.
    pub(in crate::cluster) fn has_room(&self, frame_len: usize, claim: Claim) -> bool {
        if self.bytes_max == 0 {
            return false; // The buffer is closed.
        }
        match claim {
            Claim::Promised => true,
            Claim::Rest => {
                let is_half_empty = self.bytes <= self.bytes_max / 2;
                is_half_empty || self.bytes + frame_len + CHUNK_OVERHEAD_BYTES <= self.bytes_max
            }
            Claim::Share(share) => {
                let taken = self.shares[share as usize];
                taken == 0 || taken + frame_len <= share.bytes_max().min(self.bytes_max / 2)
            }
        }
    }

    /// Size of the oldest unacknowledged chunk.
    pub(in crate::cluster) fn first_bytes(&self) -> usize {
        self.closed.front().map_or(0, |chunk| chunk.bytes.len())
    }

    /// Frames that are unsent or unacknowledged.
    pub(in crate::cluster) fn unacked(&self) -> u64 {
        self.last - self.gone
    }

    /// Whether frames were taken and are not acknowledged.
    pub(in crate::cluster) fn awaits_ack(&self) -> bool {
        self.taken > 0
    }

    /// The number of the last frame, sent or not.
    pub(in crate::cluster) fn last(&self) -> u64 {
        self.last
    }

    /// Frames up to this number may have reached the peer; later ones have not.
    pub(in crate::cluster) fn sent(&self) -> u64 {
        self.sent
    }

    /// Every frame up to this number was acknowledged or dropped.
    pub(in crate::cluster) fn gone(&self) -> u64 {
        self.gone
    }

    /// Whether the present connection has to end because frames were dropped under it.
    pub(in crate::cluster) fn is_cut(&self) -> bool {
        self.is_cut
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Place;

    const FRAME: [u8; 10] = [0; 10];

    fn account() -> Account {
        Account::new(&Arc::default(), Place::Links)
    }

    fn filled(frames: usize) -> Buffer {
        let mut buffer = Buffer::new(10_000, account());
        for _ in 0..frames {
            buffer.append(&FRAME, Claim::Rest).unwrap();
        }
        buffer
    }

    #[test]
    fn unacknowledged_frames_are_resent_after_reconnect() {
        let mut buffer = filled(3);
        assert_eq!(buffer.take().unwrap().len(), 30);
        buffer.append(&FRAME, Claim::Rest).unwrap();
        assert_eq!(buffer.take().unwrap().len(), 10);
        assert_eq!(buffer.take(), None);
        assert_eq!(buffer.unacked(), 4);

        // The acknowledgement covers only part of the first chunk, so the whole chunk is resent.
        buffer.on_ack(2).unwrap();
        assert_eq!(buffer.rewind(), 1);
        assert_eq!(buffer.take().unwrap().len(), 30);
        buffer.on_ack(3).unwrap();
        assert_eq!(buffer.take().unwrap().len(), 10);
        assert_eq!(buffer.rewind(), 4);
        assert_eq!(buffer.take().unwrap().len(), 10);
        buffer.on_ack(4).unwrap();
        assert_eq!((buffer.unacked(), buffer.bytes), (0, 0));
        assert_eq!(buffer.rewind(), 5);
        assert_eq!(buffer.take(), None);
    }

    #[test]
    fn an_acknowledgement_of_what_was_never_sent_is_refused() {
        let mut buffer = filled(3);
        assert_eq!(buffer.on_ack(1), Err(NeverSent));
        buffer.take();
        buffer.append(&FRAME, Claim::Rest).unwrap();
        assert_eq!(buffer.on_ack(4), Err(NeverSent));
        assert_eq!(buffer.on_ack(3), Ok(()));
        assert_eq!(buffer.on_ack(3), Ok(()), "again");
    }

    #[test]
    fn outbox_limit_includes_chunk_overhead() {
        let mut buffer = Buffer::new(10_000, account());
        let mut kept = 0u64;
        while buffer.append(&FRAME, Claim::Rest).is_ok() {
            buffer.open_messages += 1;
            kept += 1;
            buffer.take();
        }
        assert!(
            kept <= 10_000 / (FRAME.len() + CHUNK_OVERHEAD_BYTES) as u64,
            "{kept} frames, each its own chunk"
        );
        assert_eq!(buffer.append(&FRAME, Claim::Rest), Err(Full));
        assert_eq!(buffer.clear(), kept);
        assert_eq!(buffer.append(&FRAME, Claim::Rest), Ok(()));
        assert_eq!(buffer.take(), None, "not on the connection that lost frames");
        assert_eq!(buffer.rewind(), kept + 1, "what was dropped counts as gone");
        assert_eq!(buffer.take().unwrap().len(), 10);
        assert_eq!(buffer.on_ack(kept + 1), Ok(()));
        assert_eq!(buffer.unacked(), 0);
    }

    #[test]
    fn clearing_the_outbox_counts_only_messages_as_dropped() {
        let outbox = Outbox::new(10_000, account(), &Arc::default());
        for _ in 0..3 {
            outbox.push(&FRAME, Claim::Rest).unwrap();
            outbox.push_filler(&FRAME, Claim::Rest).unwrap();
            outbox.push_filler(&FRAME, Claim::Rest).unwrap();
            outbox.with(|buffer| buffer.take());
        }
        outbox.push_filler(&FRAME, Claim::Rest).unwrap();
        outbox.with(|buffer| {
            buffer.on_ack(3).unwrap();
            assert_eq!((buffer.unacked(), buffer.clear(), buffer.clear()), (7, 2, 0));
        });
    }

    #[test]
    fn a_large_backlog_is_given_in_pieces() {
        let mut buffer = Buffer::new(1_000_000, account());
        for _ in 0..1_000 {
            buffer.append(&[0; 500], Claim::Rest).unwrap();
        }
        let mut sizes = Vec::new();
        while let Some(chunk) = buffer.take() {
            sizes.push(chunk.len());
        }
        assert_eq!(sizes.iter().sum::<usize>(), 500_000);
        assert!(sizes.iter().all(|size| *size <= CHUNK_BYTES), "{sizes:?}");
    }

    /// The buffer's size does not limit the size of a message.
    #[test]
    fn a_frame_of_any_size_is_taken_when_the_buffer_is_less_than_half_full() {
        let long = vec![0; 50_000];
        for (before, is_taken) in [(0, true), (5_000, true), (5_001, false)] {
            let mut buffer = Buffer::new(10_000, account());
            buffer.append(&vec![0; before], Claim::Rest).unwrap();
            assert_eq!(buffer.append(&long, Claim::Rest).is_ok(), is_taken, "behind {before} bytes");
            assert_eq!(
                buffer.append(&long, Claim::Promised),
                Ok(()),
                "its publisher had to wait for the others"
            );
        }
    }

    #[test]
    fn promised_room_is_granted_unless_the_outbox_is_stalled() {
        let outbox = Outbox::new(10_000, account(), &Arc::default());
        while outbox.push(&FRAME, Claim::Rest).is_ok() {}
        outbox.push(&FRAME, Claim::Promised).unwrap();
        outbox.congestion.look(0);
        assert_eq!(outbox.push(&FRAME, Claim::Promised), Err(Full));
        outbox.with(|buffer| {
            buffer.take();
            buffer.on_ack(buffer.last()).unwrap();
        });
        outbox.push(&FRAME, Claim::Promised).unwrap();
        outbox.with(|buffer| buffer.close());
        assert_eq!(outbox.push(&FRAME, Claim::Promised), Err(Full), "the link is gone");
    }

    #[test]
    fn reserved_share_is_bounded_and_independent_of_other_frames() {
        let (lasting, answers) = (Claim::Share(Share::Lasting), Claim::Share(Share::Answers));
        let mut buffer = Buffer::new(10_000, account());
        while buffer.append(&FRAME, Claim::Rest).is_ok() {}
        assert_eq!(buffer.append(&[0; 50_000], lasting), Ok(()), "the first may have any size");
        assert_eq!(buffer.append(&FRAME, lasting), Err(Full));
        assert_eq!(
            (0..).take_while(|_| buffer.append(&[0; 1_000], answers).is_ok()).count(),
            5,
            "half of 10,000 bytes"
        );
        while buffer.take().is_some() {}
        buffer.on_ack(buffer.last()).unwrap();
        assert_eq!((buffer.bytes, buffer.shares), (0, [0, 0]));
        buffer.append(&FRAME, lasting).unwrap();
        buffer.clear();
        assert_eq!(buffer.shares, [0, 0]);
    }
}
