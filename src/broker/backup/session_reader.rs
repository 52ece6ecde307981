//! Encodes sessions for a backup while their clients go on. A long queue is read in pages.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use flockmq_mqtt::session::{Absent, Change, Page, Queued, ReadCopy, Snapshot};
use flockmq_storage::Moment;

use super::parts::{Parts, await_store};
use super::record::{BackupRecord, Blob, SavedCopy, SavedSession, unix_ms};
use super::step::MessageCut;
use crate::capture::envelope;
use crate::clients::{Client, ClientState};

/// Bytes of the messages that are read at a time.
pub(super) const READ_BYTES: usize = 1 << 20;
/// Longest queue in memory that is taken in one piece, so that its client may move on at once.
const AT_ONCE_MAX: usize = 10_000;

/// The cost of advancing a reading, or its end.
pub(super) enum Effort {
    Memory,
    Store,
    /// The store has not answered in time. The next call asks again.
    Stalled,
    Finished,
}

/// Reads the sessions of some clients, one after the other.
pub(super) struct SessionReader {
    clients: Vec<String>,
    cuts: Vec<MessageCut>,
    /// The rest of the current session.
    queue: Option<QueueReader>,
}

struct QueueReader {
    client: Arc<Client>,
    /// The messages that are to be encoded next. They share their bodies with the session.
    ready: VecDeque<Queued>,
    /// The session's number in the store.
    number: u64,
    /// The last position that has been read, and the last one that the queue had at the start.
    through: u64,
    last: u64,
    stream: Option<StreamPasses>,
    /// The positions that were saved as in flight. A message from a stream may have overtaken queued ones.
    inflight: BTreeSet<u64>,
}

/// The reading of a running stream, of which only segments are saved. A message moves to the end of the queue when it is
/// sealed, and again when its segment is joined, so two further passes find all that the queue had at the start.
#[derive(Clone, Copy)]
struct StreamPasses {
    left: u8,
    /// The end of the first pass, which waits for its messages to be sealed.
    first_end: u64,
}

impl SessionReader {
    pub(super) fn new(clients: Vec<String>, cuts: Vec<MessageCut>) -> Self {
        Self { clients, cuts, queue: None }
    }

    /// Appends the next record, or reads the next page.
    pub(super) fn advance(&mut self, parts: &Parts, at: Moment, out: &mut Vec<u8>) -> Result<Effort, String> {
        let Some(queue) = &mut self.queue else {
            let Some(id) = self.clients.pop() else { return Ok(Effort::Finished) };
            if let Some(client) = parts.clients.get(&id) {
                self.begin(parts, at, &client, out)?;
            }
            return Ok(Effort::Memory);
        };
        if let Some(copy) = queue.ready.pop_front() {
            if !is_later(&self.cuts, &copy) {
                BackupRecord::Queued(SavedCopy::of(at, &copy)).encode(out)?;
            }
            return Ok(Effort::Memory);
        }
        let end = if queue.last <= queue.through {
            BackupRecord::SessionEnd
        } else if let Some(effort) = queue.read_page(parts)? {
            return Ok(effort);
        } else {
            BackupRecord::SessionLeft
        };
        self.queue = None;
        end.encode(out).map(|()| Effort::Memory)
    }

    fn begin(
        &mut self,
        parts: &Parts,
        at: Moment,
        client: &Arc<Client>,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        let taken = client.with_state(|state| {
            (state.is_here() && state.session.is_persistent()).then(|| {
                // A merge is noted under this lock too, so a new note means that the positions have changed.
                parts.context.backup_watch.with_notes(|notes| notes.arrived.remove(client.id()));
                let (changes, places) = state.session.restate();
                (
                    head(state),
                    changes,
                    [state.rare.ends_at, state.will_at()],
                    QueueReader::new(client, state, &places),
                )
            })
        });
        let Some((mut head, changes, deadlines, mut queue)) = taken else { return Ok(()) };
        let mut inflight = Vec::new();
        for change in changes {
            match change {
                Change::Subscribed(subscription) => head.subscriptions.push(subscription),
                Change::Taken(id) => head.add_unreleased(id.get()).map_err(|error| error.to_string())?,
                Change::Kept { place, copy, id: Some(id) } if !is_later(&self.cuts, &copy) => {
                    queue.inflight.insert(place);
                    inflight.push((id.get(), Some(SavedCopy::of(at, &copy))));
                }
                Change::Released { id, .. } => inflight.push((id.get(), None)),
                _ => {}
            }
        }
        self.queue = Some(queue);
        let [ends_at, will_at] = deadlines.map(|deadline| deadline.map(|deadline| unix_ms(at, deadline)));
        let state = Blob(head.give_piece(at.now, usize::MAX).unwrap_or_default());
        let client = client.id().as_str().to_owned();
        BackupRecord::Session(SavedSession { client, ends_at, will_at, state, inflight }).encode(out)
    }
}

/// Whether a message was published after the backup began. A delayed message that has come due since would otherwise
/// be in the backup twice. A message of a shared subscription gets a new id at each dispatch, so its id says nothing.
fn is_later(cuts: &[MessageCut], copy: &Queued) -> bool {
    let Some(id) = copy.id.filter(|_| copy.share.is_none()) else { return false };
    cuts.iter()
        .any(|&(node, incarnation, seq)| (node, incarnation) == (id.node, id.incarnation) && seq <= id.seq)
}

/// The session without subscriptions and messages. Its dedup window means nothing in another flock.
fn head(state: &ClientState) -> Snapshot {
    let (own, mut head) = (state.session.snapshot_of_self(), Snapshot::default());
    (head.user, head.mountpoint, head.expiry) = (own.user, own.mountpoint, own.expiry);
    head.never_drops = own.never_drops;
    head.will = state.will_with_delay();
    head.outstanding = state.replays.iter().flat_map(|replays| replays.outstanding()).collect();
    // Restored retained messages get new timestamps, which must not pass for live deliveries.
    head.outstanding.iter_mut().for_each(|replay| replay.until = None);
    head
}

impl QueueReader {
    fn new(client: &Arc<Client>, state: &ClientState, places: &[u64]) -> Self {
        let client = Arc::clone(client);
        let is_long = state.session.has_spilled() || AT_ONCE_MAX < places.len();
        // Only the messages of a stored session have positions.
        match (state.stored().filter(|_| is_long), places.first().zip(places.last())) {
            (Some((_, number)), Some((first, &last))) => {
                // The session of a stream that this node's configuration lacks has ordinary limits.
                let is_running = client.is_stream() && state.session.settings().inflight_max == 0;
                let stream = is_running.then_some(StreamPasses { left: 2, first_end: last });
                Self {
                    client,
                    ready: VecDeque::new(),
                    number,
                    through: first.saturating_sub(1),
                    last,
                    stream,
                    inflight: BTreeSet::new(),
                }
            }
            _ => Self {
                client,
                ready: state.session.snapshot().queue,
                number: 0,
                through: 0,
                last: 0,
                stream: None,
                inflight: BTreeSet::new(),
            },
        }
    }

    /// Reads the next messages. `None` if the session has left, has ended, or has had its queue renumbered.
    fn read_page(&mut self, parts: &Parts) -> Result<Option<Effort>, String> {
        let (id, last) = (self.client.id(), self.last);
        let page = self.client.with_state(|state| {
            let is_merged = parts.context.backup_watch.with_notes(|notes| notes.arrived.contains(id));
            let is_same = state.stored().is_some_and(|(_, number)| number == self.number);
            (state.is_here() && is_same && !is_merged).then(|| state.session.page(self.through, READ_BYTES))
        });
        let Some(Page { here, on_disk, bytes, through }) = page else { return Ok(None) };
        let (stored, effort): (Vec<ReadCopy>, _) = match parts.context.disk().filter(|_| !on_disk.is_empty())
        {
            Some(store) => match await_store(|then| store.read(self.number, on_disk, then)) {
                Some(stored) => (stored, Effort::Store),
                None => return Ok(Some(Effort::Stalled)),
            },
            None => (Vec::new(), Effort::Memory),
        };
        let before = std::mem::replace(&mut self.through, if bytes == 0 { last } else { through });
        let copies = here.into_iter().map(|(place, copy)| (place, Ok(copy))).chain(stored);
        for (place, copy) in copies.filter(|(place, _)| *place <= last && !self.inflight.contains(place)) {
            match copy {
                Ok(copy) if self.stream.is_some() && envelope::time_of(copy.message.payload()).is_some() => {
                    if self.stream.is_some_and(|it| place <= it.first_end) {
                        self.through = place - 1;
                        return Ok(Some(Effort::Stalled));
                    }
                }
                Ok(copy) => self.ready.push_back(copy),
                // The message was sent or has moved during the read. The next page tells which.
                Err(Absent::Gone) => {
                    self.through = place - 1;
                    return Ok(Some(if self.through == before { Effort::Stalled } else { effort }));
                }
                Err(Absent::Unreadable) => {
                    return Err(format!("its store cannot read a message of the session {:?}", id.as_str()));
                }
            }
        }
        if let Some(passes) = self.stream.as_mut().filter(|it| 0 < it.left && last <= self.through) {
            passes.left -= 1;
            let (_, places) = self.client.state.lock().session.restate();
            (self.through, self.last) = (last, places.last().copied().unwrap_or(last));
        }
        Ok(Some(effort))
    }
}
