//! What one control stream has to say about sessions, where they are and their Wills: short frames in their order, lists,
//! and sessions in pieces, in turns.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::Mutex;

use super::LinkError;
use crate::cluster::frame::{ControlFrame, PIECE_BYTES_MAX};
use crate::cluster::stamp::Stamp;
use crate::cluster::takeover::frame::SessionFrame;
use crate::session::Snapshot;

/// Short frames that may wait. A peer that lets so many wait is as good as gone.
const FRAMES_MAX: usize = 1 << 17;
/// Short frames that are sent before it is another's turn.
const FRAMES_PER_TURN_MAX: usize = 256;

/// What is read at once of a session whose queue is on the disk, in bytes.
const READ_BYTES: usize = 1 << 20;

/// Closed while there is no connection to a peer that understands it; then everything is refused.
#[derive(Default)]
pub(in crate::cluster) struct SessionSender(Mutex<SendQueue>);

#[derive(Default)]
struct SendQueue {
    is_open: bool,

    frames: VecDeque<Box<dyn ControlFrame>>,
    transfers: VecDeque<Transfer>,
    /// Those whose next messages are being read, each by the number of its reading.
    incomplete: Vec<(u64, Transfer)>,
    /// The number of the last reading; it outlives connections, so that no answer is taken for another one.
    last_reading: u64,
    /// What is to be read for them.
    missing: Vec<Missing>,
    lists: VecDeque<Box<dyn Iterator<Item = Box<dyn ControlFrame>> + Send>>,
}

/// Messages that a session needs on its way and that are only on the disk.
pub(in crate::cluster) struct Missing {
    /// For [`SessionSender::supply`].
    pub(in crate::cluster) reading: u64,
    /// The session's number there.
    pub(in crate::cluster) session: u64,
    pub(in crate::cluster) places: Vec<u64>,
}

struct Transfer {
    request: u64,
    /// The session's; `None` for a tail.
    epoch: Option<Stamp>,
    has_begun: bool,
    snapshot: Box<Snapshot>,
}

impl SessionSender {
    /// A connection is there.
    pub(in crate::cluster) fn open(&self) {
        let mut queue = self.0.lock();
        *queue = SendQueue { is_open: true, last_reading: queue.last_reading, ..SendQueue::default() };
    }

    /// It is gone, and what waited with it; it is said again when the next one comes.
    pub(in crate::cluster) fn close(&self) {
        let mut queue = self.0.lock();
        *queue = SendQueue { last_reading: queue.last_reading, ..SendQueue::default() };
    }

    pub(in crate::cluster) fn is_open(&self) -> bool {
        self.0.lock().is_open
    }

    /// False when it cannot be sent.
    pub(in crate::cluster) fn send(&self, frame: impl ControlFrame) -> bool {
        let mut queue = self.0.lock();
        let takes = queue.is_open && queue.frames.len() < FRAMES_MAX;
        if takes {
            queue.frames.push_back(Box::new(frame));
        }
        takes
    }

    /// Sends a session, or, without its epoch, the tail of one.
    pub(in crate::cluster) fn send_session(
        &self,
        request: u64,
        epoch: Option<Stamp>,
        snapshot: Box<Snapshot>,
    ) {
        let mut queue = self.0.lock();

        // What is sent again, and the tail, take the place of what is being sent.
        queue.transfers.retain(|transfer| transfer.request != request);
        queue.incomplete.retain(|(_, transfer)| transfer.request != request);
        if queue.is_open {
            queue.transfers.push_back(Transfer { request, epoch, has_begun: false, snapshot });
        }
    }

    /// Sends a list that may be long.
    pub(in crate::cluster) fn send_list<F: ControlFrame>(
        &self,
        frames: impl Iterator<Item = F> + Send + 'static,
    ) {
        let mut queue = self.0.lock();
        if queue.is_open {
            queue.lists.push_back(Box::new(frames.map(|frame| Box::new(frame) as Box<dyn ControlFrame>)));
        }
    }

    /// Appends the next frames: short ones, then one piece of the session whose turn it is. Returns their number.
    pub(in crate::cluster) fn encode_next(&self, now: Instant, out: &mut Vec<u8>) -> Result<u64, LinkError> {
        let (frames, transfer, list) = {
            let mut queue = self.0.lock();
            let count = queue.frames.len().min(FRAMES_PER_TURN_MAX);
            let frames: Vec<Box<dyn ControlFrame>> = queue.frames.drain(..count).collect();
            (frames, queue.transfers.pop_front(), queue.lists.pop_front())
        };
        let mut sent = 0;
        let mut put = |frame: &dyn ControlFrame| {
            sent += 1;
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
                    queue.missing.push(Missing { reading, session, places });
                    queue.incomplete.push((reading, transfer));
                }
                return Ok(sent);
            }
            // Encoded without the lock: it takes a while, and others send meanwhile.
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

    /// What has to be read before a session can go on.
    pub(in crate::cluster) fn take_missing(&self) -> Vec<Missing> {
        std::mem::take(&mut self.0.lock().missing)
    }

    /// It was read.
    pub(in crate::cluster) fn supply(&self, reading: u64, read: Snapshot) {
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
