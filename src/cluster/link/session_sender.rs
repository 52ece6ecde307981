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

    /// Appends the next frames: short ones, then about one piece of the sessions whose turn it is. Returns their number,
    /// without those of remote queries.
    pub(crate) fn encode_next(&self, now: Instant, out: &mut Vec<u8>) -> Result<u64, LinkError> {
        let (frames, mut transfer, list) = {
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
        let until = out.len() + PIECE_BYTES_MAX;
        while let Some(turn) = transfer {
            sent += self.encode_transfer(now, turn, until, out)?;
            // A short frame that has come meanwhile may be older than the next session.
            let mut queue = self.0.lock();
            let has_room = out.len() < until && queue.frames.is_empty();
            transfer = queue.transfers.pop_front_if(|_| has_room);
        }
        Ok(sent)
    }

    /// Appends a session's frames until it ends or `out` has this length. Returns their number. Runs without the lock,
    /// because it is slow and other threads queue frames meanwhile.
    fn encode_transfer(
        &self,
        now: Instant,
        mut transfer: Transfer,
        until: usize,
        out: &mut Vec<u8>,
    ) -> Result<u64, LinkError> {
        let (request, epoch, mut sent) = (transfer.request, transfer.epoch, 0);
        if !std::mem::replace(&mut transfer.has_begun, true) {
            SessionFrame::Begin { request, epoch }.encode(out)?;
            sent += 1;
        }
        while out.len() < until {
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
            sent += 1;
            let Some(bytes) = transfer.snapshot.give_piece(now, PIECE_BYTES_MAX) else {
                SessionFrame::End { request, is_last: epoch.is_none() }.encode(out)?;
                return Ok(sent);
            };
            SessionFrame::Piece { request, bytes }.encode(out)?;
        }
        self.give_back(transfer);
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

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock::now;

    use super::*;

    #[test]
    fn many_small_sessions_share_a_write() {
        const SESSIONS: u64 = 20_000;
        let (sender, mut writes, mut frames) = (SessionSender::default(), 0, 0);
        sender.open();
        for request in 0..SESSIONS {
            let snapshot = Box::default();
            sender.0.lock().transfers.push_back(Transfer {
                request,
                epoch: None,
                has_begun: false,
                snapshot,
            });
        }
        while !sender.0.lock().transfers.is_empty() {
            let mut out = Vec::new();
            frames += sender.encode_next(now(), &mut out).unwrap();
            assert!(out.len() < 2 * PIECE_BYTES_MAX);
            writes += 1;
        }
        assert!(2 * SESSIONS <= frames && (2..SESSIONS / 100).contains(&writes), "{frames} in {writes}");
    }
}
