//! What one control stream has to say about sessions, where they are and their Wills: short frames in their order, lists,
//! and sessions in pieces, in turns.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::Mutex;

use super::LinkError;
use crate::cluster::frame::{Control, PIECE_BYTES_MAX, SessionFrame};
use crate::cluster::stamp::Stamp;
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
    /// The peer reads every record that a session may have.
    reads_all: bool,
    frames: VecDeque<Control>,
    parcels: VecDeque<Transfer>,
    /// Those whose next messages are being read, each by the number of its reading.
    incomplete: Vec<(u64, Transfer)>,
    /// The number of the last reading; it outlives connections, so that no answer is taken for another one.
    last_reading: u64,
    /// What is to be read for them.
    missing: Vec<Missing>,
    lists: VecDeque<Box<dyn Iterator<Item = Control> + Send>>,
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
    /// A connection is there, to a peer that reads every record of a session, or to an older one.
    pub(super) fn open(&self, reads_all: bool) {
        let mut bag = self.0.lock();
        *bag = SendQueue { is_open: true, reads_all, last_reading: bag.last_reading, ..SendQueue::default() };
    }

    /// It is gone, and what waited with it; it is said again when the next one comes.
    pub(super) fn close(&self) {
        let mut bag = self.0.lock();
        *bag = SendQueue { last_reading: bag.last_reading, ..SendQueue::default() };
    }

    pub(in crate::cluster) fn is_open(&self) -> bool {
        self.0.lock().is_open
    }

    /// False when it cannot be sent.
    pub(in crate::cluster) fn send(&self, frame: impl Into<Control>) -> bool {
        let mut bag = self.0.lock();
        let takes = bag.is_open && bag.frames.len() < FRAMES_MAX;
        if takes {
            bag.frames.push_back(frame.into());
        }
        takes
    }

    /// Sends a session, or, without its epoch, the tail of one.
    pub(in crate::cluster) fn send_session(
        &self,
        request: u64,
        epoch: Option<Stamp>,
        mut snapshot: Box<Snapshot>,
    ) {
        let mut bag = self.0.lock();
        if !bag.reads_all {
            snapshot.reduce();
        }
        // What is sent again, and the tail, take the place of what is being sent.
        bag.parcels.retain(|parcel| parcel.request != request);
        bag.incomplete.retain(|(_, parcel)| parcel.request != request);
        if bag.is_open {
            bag.parcels.push_back(Transfer { request, epoch, has_begun: false, snapshot });
        }
    }

    /// Sends a list that may be long.
    pub(in crate::cluster) fn send_list<F: Into<Control> + 'static>(
        &self,
        frames: impl Iterator<Item = F> + Send + 'static,
    ) {
        let mut bag = self.0.lock();
        if bag.is_open {
            bag.lists.push_back(Box::new(frames.map(Into::into)));
        }
    }

    /// Appends the next frames: short ones, then one piece of the session whose turn it is. Returns their number.
    pub(super) fn encode_next(&self, now: Instant, out: &mut Vec<u8>) -> Result<u64, LinkError> {
        let (frames, parcel, list) = {
            let mut bag = self.0.lock();
            let count = bag.frames.len().min(FRAMES_PER_TURN_MAX);
            let frames: Vec<Control> = bag.frames.drain(..count).collect();
            (frames, bag.parcels.pop_front(), bag.lists.pop_front())
        };
        let mut sent = 0;
        let mut put = |frame: Control| {
            sent += 1;
            frame.encode(out)
        };
        frames.into_iter().try_for_each(&mut put)?;
        if let Some(mut list) = list
            && let Some(frame) = list.next()
        {
            put(frame)?;
            self.0.lock().lists.push_back(list);
        }
        if let Some(mut parcel) = parcel {
            let request = parcel.request;
            let epoch = parcel.epoch;
            if !std::mem::replace(&mut parcel.has_begun, true) {
                put(SessionFrame::Begin { request, epoch }.into())?;
            }
            if let Some((session, places)) = parcel.snapshot.take_missing(READ_BYTES) {
                let mut bag = self.0.lock();
                if bag.is_open && !bag.has(request) {
                    bag.last_reading += 1;
                    let reading = bag.last_reading;
                    bag.missing.push(Missing { reading, session, places });
                    bag.incomplete.push((reading, parcel));
                }
                return Ok(sent);
            }
            // Encoded without the lock: it takes a while, and others send meanwhile.
            match parcel.snapshot.give_piece(now, PIECE_BYTES_MAX) {
                Some(bytes) => {
                    put(SessionFrame::Piece { request, bytes }.into())?;
                    self.give_back(parcel);
                }
                None => put(SessionFrame::End { request, is_last: epoch.is_none() }.into())?,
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
        let mut bag = self.0.lock();
        let at = bag.incomplete.iter().position(|(number, _)| *number == reading);
        if let Some((_, mut parcel)) = at.map(|at| bag.incomplete.swap_remove(at)) {
            parcel.snapshot.supply(read);
            bag.parcels.push_back(parcel);
        }
    }

    fn give_back(&self, parcel: Transfer) {
        let mut bag = self.0.lock();
        if bag.is_open && !bag.has(parcel.request) {
            bag.parcels.push_back(parcel);
        }
    }
}

impl SendQueue {
    fn has(&self, request: u64) -> bool {
        let incomplete = self.incomplete.iter().map(|(_, parcel)| parcel);
        self.parcels.iter().chain(incomplete).any(|parcel| parcel.request == request)
    }
}
