//! The queue to one peer: all that this node sends on its data stream, in one order. Sans-io.
//!
//! ```text
//!        durable             received              sent                 last
//!  ---------|--------------------|-------------------|--------------------|
//!    gone     durable entries      in flight           waiting
//! ```
//!
//! Entries are numbered as they are appended, and sent in that order. A *volatile* entry is an encoded frame.
//! The *received* watermark removes it, and so does the peer's death. A *durable* entry is a message for
//! persistent sessions. Only the *durable* watermark removes it, so it is sent again to a peer that has lost
//! it. Each kind has its own memory and limit, so that either watermark removes from the front.

mod batch;
pub mod spool;

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use flockmq_mqtt::log_position::LogPosition;

pub(crate) use self::batch::NeverSent;
use self::batch::{Batch, Load, Window};
use self::spool::{Spool, SpooledMessage};
use super::frame::Kept;
use crate::frame::DATA_FRAME_LEN_MAX;
use crate::frame::publish::encode_from_head;

/// Memory overhead of a batch, in addition to its frames.
const BATCH_OVERHEAD_BYTES: usize = 64;
/// Bytes of durable entries in flight. A single frame may be larger.
const DURABLE_IN_FLIGHT_MAX: usize = 1_024 * 1_024;
/// Bytes reserved for [`Claim::Answers`]. A single frame may be larger.
const ANSWER_BYTES_MAX: usize = 512 * 1_024;
/// Maximum number of unanswered flush markers. The oldest is dropped first, and times out at the peer.
const FLUSH_MARKERS_MAX: usize = 1 << 17;

/// The capacity that an entry may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The remaining free space. An entry of any size fits while at most half of the limit is in use.
    #[default]
    Rest,
    /// Unlimited, because the publisher is subject to backpressure.
    Promised,
    /// A small share reserved for retained messages that the peer has asked for, whatever else is queued.
    Answers,
}

/// The entry did not fit into the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Full;

/// The messages that entered and left a queue since the last [`Queue::take_flow`], for the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) added: usize,
    pub(crate) received: usize,
    pub(crate) dropped: usize,
}

/// The state of the data connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Connection {
    /// The peer has not reported its watermarks.
    Closed,
    /// The frames in flight are being repeated. Sending then resumes behind this position of the spool.
    Resuming(LogPosition),
    Open,
    /// Frames in flight were dropped, so the peer's count of frames no longer matches.
    Cut,
}

/// The entries for one peer.
#[derive(Debug)]
pub(crate) struct Queue {
    /// The durable entries.
    pub(crate) spool: Spool,
    /// The volatile entries that wait. Each batch holds a run of consecutive numbers.
    waiting: VecDeque<Batch>,
    window: Window,
    /// The load of `waiting` and `window` together.
    load: Load,
    volatile_bytes_max: usize,
    /// The number of the last entry; the first one is 1.
    last: u64,
    /// The highest number that any connection has taken.
    sent: u64,
    /// The last position of the spool that the peer has stored.
    durable: LogPosition,
    /// The numbering of the link that sends this queue. Volatile entries are refused without a link.
    link: Option<u64>,
    connection: Connection,
    /// The peer's flush markers, each with the number of the last entry when it arrived.
    flush_markers: BTreeMap<u64, u64>,
    flow: Flow,
}

impl Queue {
    pub(crate) fn new(spool: Spool, volatile_bytes_max: usize) -> Self {
        Self {
            spool,
            waiting: VecDeque::new(),
            window: Window::default(),
            load: Load::default(),
            volatile_bytes_max,
            last: 0,
            sent: 0,
            durable: LogPosition::NONE,
            link: None,
            connection: Connection::Closed,
            flush_markers: BTreeMap::new(),
            flow: Flow::default(),
        }
    }

    /// Appends a volatile entry and returns its number. `is_message` says whether dropping it loses a message.
    pub(crate) fn push(&mut self, frame: &[u8], claim: Claim, is_message: bool) -> Result<u64, Full> {
        if !self.has_room(frame.len(), claim) {
            return Err(Full);
        }
        let load = Load {
            frames: 1,
            messages: is_message.into(),
            volatile_bytes: frame.len(),
            answer_bytes: if claim == Claim::Answers { frame.len() } else { 0 },
            durable_bytes: 0,
        };
        self.append(load, frame.len()).extend_from_slice(frame);
        Ok(self.last)
    }

    /// Appends the messages of a run as volatile entries, up to the first that finds no room or fits no frame. Returns
    /// their number. `head` is a PUBLISH frame of the run without a payload, and `seq` the first message's number.
    pub(crate) fn push_run(&mut self, head: &[u8], seq: u64, payloads: &[&[u8]], claim: Claim) -> usize {
        let mut bytes_left: usize = payloads.iter().map(|payload| head.len() + payload.len()).sum();
        for (index, payload) in payloads.iter().enumerate() {
            let len = head.len() + payload.len();
            if DATA_FRAME_LEN_MAX < len || !self.has_room(len, claim) {
                return index;
            }
            let load = Load { frames: 1, messages: 1, volatile_bytes: len, ..Load::default() };
            encode_from_head(head, seq + index as u64, payload, self.append(load, bytes_left));
            bytes_left -= len;
        }
        payloads.len()
    }

    /// Counts a volatile entry, and returns the buffer to which the caller must append its frame. `bytes_coming` is the
    /// size of this frame and those that follow at once.
    #[inline]
    fn append(&mut self, load: Load, bytes_coming: usize) -> &mut Vec<u8> {
        self.last += 1;
        self.load += load;
        self.flow.added += load.messages;
        let is_open = |it: &Batch| it.first + it.load.frames == self.last && it.fits(load.volatile_bytes);
        if !self.waiting.back().is_some_and(is_open) {
            self.waiting.push_back(Batch::new(self.last));
        }
        let newest = self.waiting.len() - 1;
        let batch = &mut self.waiting[newest];
        batch.load += load;
        batch.reserve(load.volatile_bytes, bytes_coming);
        &mut batch.bytes
    }

    /// Appends a durable entry. `claim` is `None` for an offline peer.
    pub(crate) fn push_durable(
        &mut self,
        now: Instant,
        message: SpooledMessage,
        claim: Option<Claim>,
    ) -> Result<(), Full> {
        self.spool.append(now, self.last + 1, message, claim)?;
        self.last += 1;
        Ok(())
    }

    /// Restores a durable entry of an earlier incarnation. Call in order, before anything is appended.
    pub(crate) fn recover(&mut self, now: Instant, message: SpooledMessage) {
        self.last += 1;
        self.spool.recover(now, self.last, message);
    }

    /// Like [`Queue::recover`], for an entry that stays on the disk.
    pub(crate) fn recover_overflow(&mut self, now: Instant, position: LogPosition, bytes: usize) {
        self.last += 1;
        self.spool.recover_overflow(now, self.last, position, bytes);
    }

    /// Whether a volatile entry of this size finds room.
    pub(crate) fn has_room(&self, frame_len: usize, claim: Claim) -> bool {
        let fits = match claim {
            Claim::Promised => true,
            Claim::Rest => {
                let (bytes, bytes_max) = (self.volatile_bytes(), self.volatile_bytes_max);
                bytes <= bytes_max / 2 || bytes + frame_len + BATCH_OVERHEAD_BYTES <= bytes_max
            }
            Claim::Answers => frame_len <= self.room_in_share(self.load.answer_bytes, ANSWER_BYTES_MAX),
        };
        fits && self.link.is_some()
    }

    /// The free bytes in a share of the link's buffer. An empty share takes a frame of any size.
    fn room_in_share(&self, used: usize, share: usize) -> usize {
        if used == 0 { usize::MAX } else { share.min(self.volatile_bytes_max / 2).saturating_sub(used) }
    }

    /// The next bytes to write on the current connection. A durable entry that `is_held` waits, with all
    /// entries behind it.
    pub(crate) fn take(
        &mut self,
        now: impl Fn() -> Instant,
        is_held: impl Fn(&SpooledMessage) -> bool,
    ) -> Option<Bytes> {
        if self.connection == Connection::Open {
            let now = (0 < self.spool.unsent()).then(now);
            let mut batch = Batch::new(self.first_waiting()?);
            while self.extend(&mut batch, now, &is_held).is_some() {}
            if 0 < batch.load.frames {
                self.window.push(batch);
            }
            // The peer reports no new watermark for a repeated message.
            self.spool.on_kept(self.durable);
        }
        self.window.take()
    }

    /// Moves the next waiting entries into the batch; `None` if there are none, or they have to wait. `now` is
    /// needed only for durable entries.
    fn extend(
        &mut self,
        batch: &mut Batch,
        now: Option<Instant>,
        is_held: &impl Fn(&SpooledMessage) -> bool,
    ) -> Option<()> {
        now.inspect(|now| self.spool.skip_expired(*now));
        let number = self.first_waiting()?;
        if self.spool.first_unsent() != Some(number) {
            let run = self.waiting.pop_front_if(|run| batch.fits(run.bytes.len()))?;
            self.sent = run.first + run.load.frames - 1;
            batch.append(run);
            return Some(());
        }
        let room = self.room_in_share(self.load.durable_bytes, DURABLE_IN_FLIGHT_MAX);
        let next = self.spool.next(now?).filter(|next| !is_held(next.message))?;
        let (size, before) = (next.message.message.bytes(), batch.bytes.len());
        if room < size || !batch.fits(size) {
            return None;
        }
        if next.encode(now?, &mut batch.bytes).is_none() {
            self.spool.skip();
            return Some(());
        }
        let load = Load { frames: 1, durable_bytes: batch.bytes.len() - before, ..Load::default() };
        batch.load += load;
        self.load += load;
        self.sent = self.sent.max(number);
        self.spool.on_sent();
        Some(())
    }

    /// Advances the received watermark: the peer has every frame up to this sequence number.
    ///
    /// # Errors
    /// `through` was never sent, which is the peer's fault.
    pub(crate) fn on_ack(&mut self, through: u64) -> Result<(), NeverSent> {
        if self.connection != Connection::Cut {
            let freed = self.window.on_ack(through)?;
            self.load -= freed;
            self.flow.received += freed.messages;
            self.resume();
        }
        Ok(())
    }

    /// Advances the durable watermark. The first report on a connection also says where sending resumes.
    pub(crate) fn on_kept(&mut self, Kept { taken, kept }: Kept) {
        self.durable = kept;
        if let Connection::Closed | Connection::Resuming(_) = self.connection {
            self.connection = Connection::Resuming(taken);
        }
        self.resume();
    }

    /// Goes back to the first durable entry that the peer lacks. The window must be empty by then: if it held
    /// an entry twice, the peer's next incarnation could take the second copy behind newer entries.
    fn resume(&mut self) {
        if let Connection::Resuming(taken) = self.connection
            && self.window.is_empty()
        {
            self.connection = Connection::Open;
            self.spool.open(taken);
        }
        self.spool.on_kept(self.durable);
    }

    /// Starts a new connection. Returns the sequence number of its first frame; the peer skips those that it has.
    pub(crate) fn rewind(&mut self) -> u64 {
        self.on_closed();
        self.window.rewind()
    }

    /// The connection has ended.
    pub(crate) fn on_closed(&mut self) {
        self.connection = Connection::Closed;
        self.spool.close();
    }

    /// Drops the volatile entries and all frames in flight. Returns the number of lost messages, or `None` if
    /// there was no frame.
    pub(crate) fn drop_volatile(&mut self) -> Option<usize> {
        if !self.window.is_empty() {
            self.window.clear();
            self.spool.on_lost();
            self.connection = Connection::Cut;
        }
        self.waiting = VecDeque::new();
        let dropped = std::mem::take(&mut self.load);
        self.flow.dropped += dropped.messages;
        (0 < dropped.frames).then_some(dropped.messages)
    }

    /// Hands the queue to the link with this numbering, or to none.
    pub(crate) fn set_link(&mut self, numbering: Option<u64>) {
        self.link = numbering;
        self.on_closed();
    }

    /// Whether a connection of the link with this numbering has to end.
    pub(crate) fn is_cut(&self, numbering: u64) -> bool {
        self.connection == Connection::Cut || self.link != Some(numbering)
    }

    /// Whether the peer has answered on the current connection.
    pub(crate) fn is_connected(&self) -> bool {
        matches!(self.connection, Connection::Resuming(_) | Connection::Open)
    }

    /// Registers a flush marker: the peer wants an answer once all that is queued now has been sent.
    pub(crate) fn add_flush_marker(&mut self, marker: u64) {
        self.flush_markers.insert(marker, self.last);
        if FLUSH_MARKERS_MAX < self.flush_markers.len() {
            self.flush_markers.pop_first();
        }
    }

    /// Takes the flush markers that can be answered, with the sequence number of the last frame sent. Later
    /// entries do not delay a marker, since the queue may never be empty.
    pub(crate) fn take_flush_markers(&mut self) -> (Vec<u64>, u64) {
        let first = self.first_waiting().unwrap_or(u64::MAX);
        let due = self.flush_markers.extract_if(.., |_, last| *last < first);
        (due.map(|(marker, _)| marker).collect(), self.window.last_seq())
    }

    /// Whether the link's writer has entries to send or flush markers to answer.
    pub(crate) fn has_work(&self) -> bool {
        self.first_waiting().is_some() || !self.flush_markers.is_empty()
    }

    /// The number of the next entry to send. Without a connection any durable entry may have to be sent again.
    fn first_waiting(&self) -> Option<u64> {
        self.waiting.front().map(|run| run.first).into_iter().chain(self.spool.first_unsent()).min()
    }

    /// The number of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Entries up to this number may have reached the peer; later ones have not.
    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    /// The received watermark: every entry up to this number has reached the peer or was dropped.
    pub(crate) fn received(&self) -> u64 {
        self.window.first().into_iter().chain(self.first_waiting()).min().map_or(self.last, |first| first - 1)
    }

    /// Number of entries that wait or are in flight.
    pub(crate) fn unreceived(&self) -> u64 {
        self.load.frames + self.spool.unsent() as u64
    }

    /// Number of acknowledgements that the peer owes: one for each frame, and one for each durable entry.
    pub(crate) fn unacknowledged(&self) -> u64 {
        self.load.frames + self.spool.size().0 as u64
    }

    /// The sequence number of the oldest unacknowledged frame of the current connection.
    pub(crate) fn awaited(&self) -> Option<u64> {
        self.window.awaited()
    }

    /// Size of the oldest batch in flight.
    pub(crate) fn first_bytes(&self) -> usize {
        self.window.first_bytes()
    }

    /// The memory of the volatile entries. The batch that is being filled counts without its overhead.
    pub(crate) fn volatile_bytes(&self) -> usize {
        let batches = self.window.len() + self.waiting.len().saturating_sub(1);
        self.load.volatile_bytes + batches * BATCH_OVERHEAD_BYTES
    }

    /// Takes the flow of volatile messages since the last call, with the number that the queue holds.
    pub(crate) fn take_flow(&mut self) -> (Flow, usize) {
        (std::mem::take(&mut self.flow), self.load.messages)
    }
}

#[cfg(test)]
mod tests;
