//! The session sender: queues the takeover, registry and Will frames of one control stream. Interleaves short
//! frames (in order), long lists and session chunks.

use std::collections::VecDeque;
use std::time::Instant;

use flockmq_mqtt::session::Snapshot;
use parking_lot::Mutex;

use super::LinkError;
use crate::frame::{ControlFrame, PIECE_BYTES_MAX};
use crate::stamp::Stamp;
use crate::takeover::frame::SessionFrame;

/// Maximum number of queued short frames. A peer with such a backlog is effectively down.
const FRAMES_MAX: usize = 1 << 17;
/// Maximum number of short frames sent before lists and sessions get a turn.
const FRAMES_PER_TURN_MAX: usize = 256;

/// Bytes of a spilled session queue to read from disk at a time.
const READ_BYTES: usize = 1 << 20;

/// The session sender of a link. Refuses everything unless connected to a peer that supports session frames.
#[derive(Default)]
pub(crate) struct SessionSender(Mutex<SendQueue>);

#[derive(Default)]
struct SendQueue {
    is_open: bool,

    frames: VecDeque<Box<dyn ControlFrame>>,
    transfers: VecDeque<Transfer>,
    /// Transfers waiting for a disk read, each with the number of that read.
    incomplete: Vec<(u64, Transfer)>,
    /// The number of the last disk read. Kept across connections, so a late result cannot match another read.
    last_reading: u64,
    /// Disk reads to start for the waiting transfers.
    missing: Vec<Missing>,
    lists: VecDeque<Box<dyn Iterator<Item = Box<dyn ControlFrame>> + Send>>,
}

/// Spilled messages that a session transfer needs from the disk.
pub(crate) struct Missing {
    /// For [`SessionSender::supply`].
    pub(crate) reading: u64,
    /// The peer's request for the session.
    pub(crate) request: u64,
    /// The session's number in the store.
    pub(crate) session: u64,
    pub(crate) places: Vec<u64>,
}

struct Transfer {
    request: u64,
    /// The session's epoch; `None` for a tail.
    epoch: Option<Stamp>,
    has_begun: bool,
    snapshot: Box<Snapshot>,
}

impl SessionSender {
    /// A connection is there.
    pub(crate) fn open(&self) {
        let mut queue = self.0.lock();
        *queue = SendQueue { is_open: true, last_reading: queue.last_reading, ..SendQueue::default() };
    }

    /// Closes the sender and discards its queue. Callers resend on the next connection.
    pub(crate) fn close(&self) {
        let mut queue = self.0.lock();
        *queue = SendQueue { last_reading: queue.last_reading, ..SendQueue::default() };
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.lock().is_open
    }

    /// Queues a short frame. Returns false if the sender is closed or full.
    pub(crate) fn send(&self, frame: impl ControlFrame) -> bool {
        let mut queue = self.0.lock();
        let takes = queue.is_open && queue.frames.len() < FRAMES_MAX;
        if takes {
            queue.frames.push_back(Box::new(frame));
        }
        takes
    }

    /// Queues a session, or a session's tail if `epoch` is `None`.
    pub(crate) fn send_session(&self, request: u64, epoch: Option<Stamp>, snapshot: Box<Snapshot>) {
        let mut queue = self.0.lock();

        // A resend or a tail replaces the transfer in progress for the same request.
        queue.transfers.retain(|transfer| transfer.request != request);
        queue.incomplete.retain(|(_, transfer)| transfer.request != request);
        if queue.is_open {
            queue.transfers.push_back(Transfer { request, epoch, has_begun: false, snapshot });
        }
    }

    /// Sends a list that may be long.
    pub(crate) fn send_list<F: ControlFrame>(&self, frames: impl Iterator<Item = F> + Send + 'static) {
        let mut queue = self.0.lock();
        if queue.is_open {
            queue.lists.push_back(Box::new(frames.map(|frame| Box::new(frame) as Box<dyn ControlFrame>)));
        }
    }

    /// Appends the next frames: short ones, then one piece of the session whose turn it is. Returns their number,
    /// without those of remote queries.
    pub(crate) fn encode_next(&self, now: Instant, out: &mut Vec<u8>) -> Result<u64, LinkError> {
        let (frames, transfer, list) = {
            let mut queue = self.0.lock();
            let count = queue.frames.len().min(FRAMES_PER_TURN_MAX);
            let frames: Vec<Box<dyn ControlFrame>> = queue.frames.drain(..count).collect();
            (frames, queue.transfers.pop_front(), queue.lists.pop_front())
        };
        let mut sent = 0;
        let mut put = |frame: &dyn ControlFrame| {
            sent += u64::from(!frame.is_query());
            frame.encode(out)
        };
        frames.into_iter().try_for_each(|frame| put(&*frame))?;
        if let Some(mut list) = list
            && let Some(frame) = list.next()
        {
            put(&*frame)?;
            self.0.lock().lists.push_back(list);
        }
        if let Some(mut transfer) = transfer {
            let request = transfer.request;
            let epoch = transfer.epoch;
            if !std::mem::replace(&mut transfer.has_begun, true) {
                put(&SessionFrame::Begin { request, epoch })?;
            }
            if let Some((session, places)) = transfer.snapshot.take_missing(READ_BYTES) {
                let mut queue = self.0.lock();
                if queue.is_open && !queue.has(request) {
                    queue.last_reading += 1;
                    let reading = queue.last_reading;
                    queue.missing.push(Missing { reading, request, session, places });
                    queue.incomplete.push((reading, transfer));
                }
                return Ok(sent);
            }
            // Encode without the lock, because it is slow and other threads queue frames meanwhile.
            match transfer.snapshot.give_piece(now, PIECE_BYTES_MAX) {
                Some(bytes) => {
                    put(&SessionFrame::Piece { request, bytes })?;
                    self.give_back(transfer);
                }
                None => put(&SessionFrame::End { request, is_last: epoch.is_none() })?,
            }
        }
        Ok(sent)
    }

    /// Takes the disk reads that transfers are waiting for.
    pub(crate) fn take_missing(&self) -> Vec<Missing> {
        std::mem::take(&mut self.0.lock().missing)
    }

    /// Supplies the result of a disk read and resumes its transfer.
    pub(crate) fn supply(&self, reading: u64, read: Snapshot) {
        let mut queue = self.0.lock();
        let at = queue.incomplete.iter().position(|(number, _)| *number == reading);
        if let Some((_, mut transfer)) = at.map(|at| queue.incomplete.swap_remove(at)) {
            transfer.snapshot.supply(read);
            queue.transfers.push_back(transfer);
        }
    }

    fn give_back(&self, transfer: Transfer) {
        let mut queue = self.0.lock();
        if queue.is_open && !queue.has(transfer.request) {
            queue.transfers.push_back(transfer);
        }
    }
}

impl SendQueue {
    fn has(&self, request: u64) -> bool {
        let incomplete = self.incomplete.iter().map(|(_, transfer)| transfer);
        self.transfers.iter().chain(incomplete).any(|transfer| transfer.request == request)
    }
}
