//! The session sender: queues the takeover, registry and Will frames of one control stream. Interleaves short
//! frames (in order), long lists and session chunks.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use flockmq_mqtt::session::Snapshot;
use parking_lot::Mutex;

use super::LinkError;
use super::transfer_budget::TransferBudget;
use crate::frame::{ControlFrame, PIECE_BYTES_MAX};
use crate::stamp::Stamp;
use crate::takeover::frame::SessionFrame;

/// Maximum number of queued short frames. A peer with such a backlog is effectively down.
const FRAMES_MAX: usize = 1 << 17;
/// Maximum number of short frames sent before lists and sessions get a turn.
const FRAMES_PER_TURN_MAX: usize = 256;

/// Bytes of a spilled session queue to read from disk at a time.
const READ_BYTES: usize = 1 << 20;
/// The least pause between two empty pieces of a waiting session. The link's heartbeat bounds the longest.
const REMINDER_PAUSE: Duration = Duration::from_millis(100);

/// The session sender of a link. Refuses everything unless connected to a peer that supports session frames.
#[derive(Default)]
pub(crate) struct SessionSender(Mutex<SendQueue>);

#[derive(Default)]
struct SendQueue {
    is_open: bool,

    frames: VecDeque<Box<dyn ControlFrame>>,
    transfers: VecDeque<Transfer>,
    /// Large sessions that wait for the budget, oldest first, with their sizes.
    waiting: VecDeque<(usize, Transfer)>,
    budget: TransferBudget,
    reminded_at: Option<Instant>,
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
        queue.waiting.retain(|(_, transfer)| transfer.request != request);
        queue.budget.release(request);
        if !queue.is_open {
            return;
        }
        let bytes = snapshot.message_bytes() + snapshot.spilled_bytes();
        let transfer = Transfer { request, epoch, has_begun: false, snapshot };
        if epoch.is_some() && TransferBudget::concerns(bytes) {
            queue.waiting.push_back((bytes, transfer));
        } else {
            queue.transfers.push_back(transfer);
        }
    }

    /// Forgets a session that the peer has refused, unless it is on its way.
    pub(crate) fn on_refused(&self, request: u64) {
        self.0.lock().waiting.retain(|(_, transfer)| transfer.request != request);
    }

    /// The requests of the sessions that wait for the budget, if their empty pieces went out at this time.
    pub(crate) fn reminded(&self, now: Instant) -> Vec<u64> {
        let queue = self.0.lock();
        let waiting = queue.waiting.iter().take_while(|_| queue.reminded_at == Some(now));
        waiting.map(|(_, transfer)| transfer.request).collect()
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
        let (frames, reminders, mut transfer, list) = {
            let mut queue = self.0.lock();
            queue.admit_waiting(now);
            let count = queue.frames.len().min(FRAMES_PER_TURN_MAX);
            let frames: Vec<Box<dyn ControlFrame>> = queue.frames.drain(..count).collect();
            (frames, queue.take_reminders(now), queue.transfers.pop_front(), queue.lists.pop_front())
        };
        let mut sent = 0;
        let mut put = |frame: &dyn ControlFrame| {
            sent += u64::from(!frame.is_query());
            frame.encode(out)
        };
        frames.into_iter().try_for_each(|frame| put(&*frame))?;
        reminders.iter().try_for_each(|frame| put(frame))?;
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
                self.0.lock().budget.on_sent(now, request);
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
        let waiting = self.waiting.iter().map(|(_, transfer)| transfer);
        self.transfers.iter().chain(incomplete).chain(waiting).any(|transfer| transfer.request == request)
    }

    fn admit_waiting(&mut self, now: Instant) {
        if self.waiting.is_empty() {
            return;
        }
        self.budget.expire(now);
        while let Some((_, transfer)) =
            self.waiting.pop_front_if(|(bytes, transfer)| self.budget.admit(transfer.request, *bytes))
        {
            self.transfers.push_back(transfer);
        }
    }

    /// Returns a frame for each waiting session: its beginning, and later empty pieces. The peer gives up a claim that gets
    /// none.
    fn take_reminders(&mut self, now: Instant) -> Vec<SessionFrame> {
        if self.waiting.is_empty() || self.reminded_at.is_some_and(|at| now < at + REMINDER_PAUSE) {
            return Vec::new();
        }
        self.reminded_at = Some(now);
        let remind = |(_, transfer): &mut (usize, Transfer)| {
            let Transfer { request, epoch, .. } = *transfer;
            match std::mem::replace(&mut transfer.has_begun, true) {
                false => SessionFrame::Begin { request, epoch },
                true => SessionFrame::Piece { request, bytes: Vec::new() },
            }
        };
        self.waiting.iter_mut().map(remind).collect()
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::message::{Publication, Qos, Tag};
    use flockmq_mqtt::topic::TopicRef;
    use flockmq_runtime::net::clock::now;

    use super::*;
    use crate::node_id::NodeId;

    /// A session with one message of this size.
    fn session(bytes: usize) -> Box<Snapshot> {
        let publication = Publication {
            topic: TopicRef::parse("a").unwrap(),
            payload: &vec![0; bytes],
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        Box::new(Snapshot::of_session([publication.to_message()]))
    }

    /// Writes until nothing is due. Returns the number of whole megabytes, and that of the frames in the last write.
    fn write_all(sender: &SessionSender, now: Instant) -> (usize, u64) {
        let mut out = Vec::new();
        let frames = std::iter::repeat_with(|| sender.encode_next(now, &mut out).unwrap());
        let last = frames.take_while(|frames| 0 < *frames).last();
        (out.len() / 1_000_000, last.unwrap_or(0))
    }

    #[test]
    fn large_sessions_wait_for_the_budget_and_keep_their_claims_alive() {
        let sender = SessionSender::default();
        sender.open();
        sender.0.lock().budget = TransferBudget::new(2_500_000);
        let epoch = Some(Stamp { time: 1, node: NodeId::new(1) });
        (1..=6).for_each(|request| sender.send_session(request, epoch, session(1_000_000)));
        let start = now();
        assert_eq!(write_all(&sender, start).0, 2);
        assert_eq!(write_all(&sender, start + REMINDER_PAUSE), (0, 4));
        assert_eq!(sender.reminded(start + REMINDER_PAUSE), [3, 4, 5, 6]);

        sender.send_session(1, None, Box::default());
        assert_eq!(write_all(&sender, start + REMINDER_PAUSE).0, 1, "a tail makes room");
        sender.on_refused(4);
        assert_eq!(write_all(&sender, start + Duration::from_secs(3)).0, 2, "and so does time");
        assert!(sender.0.lock().waiting.is_empty());
    }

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
