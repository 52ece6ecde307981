//! A standby's replica of another node's sessions, delayed messages and spools.

mod copy;
mod gaps;
mod long_queues;
mod memory;
mod place_map;
mod queue;
mod spools;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::copy::BatchMessages;
pub use self::long_queues::{QueueSize, StoredInFlight};
use self::memory::Memory;
pub use self::queue::STUB_BYTES;
use self::queue::{GapCause, Queue};
use self::spools::Spools;
pub use self::spools::{SpoolSegment, StagedSpooled};
use super::decoder::Decoder;
use super::entry::{Later, Spooled, Stamp};
use super::record::Record;
use crate::codec::Qos;
use crate::log_position::LogPosition;
use crate::session::{ClientId, History, Snapshot};
use crate::topic::SubscriptionFilter;

/// Estimated memory of a session and of a list entry, without their texts and messages.
const SESSION_BYTES: usize = size_of::<Session>() + 96;
const FILTER_BYTES: usize = 96;
const WILL_BYTES: usize = size_of::<WillCopy>() + 64;

/// A batch breaks the format; names the faulty part. The replica is unusable afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log's {0} is malformed")]
pub struct MalformedBatch(&'static str);

/// The state of one owner, as far as its log has arrived.
#[derive(Debug, Default)]
pub struct Replica {
    sessions: BTreeMap<u64, Box<Session>>,
    /// The sessions of each client. A session that has moved away can linger beside a new one.
    numbers: ReplicaClients,
    /// The Wills of the clients without a persistent session.
    wills: BTreeMap<u64, WillCopy>,
    delayed: BTreeMap<u64, (Instant, Later)>,
    delayed_through: u64,
    spools: Spools,
    spooled_through: LogPosition,
    taken: BTreeMap<u128, LogPosition>,
    fill: Fill,
    /// The marks of a fill in the last batch.
    marks: FillMarks,
    memory: Memory,
    /// The sessions whose queues are on the disk or lack messages.
    long: BTreeSet<u64>,
    /// The long queues that may have unsent messages in memory.
    grown: BTreeSet<u64>,
    /// The long queues whose messages were dropped.
    cut: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fill {
    #[default]
    Awaited,
    Running,
    Done,
}

/// The marks of a fill in one batch. A replica that is full ignores the fill, but the log can be read anew from there.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FillMarks {
    /// The owner has begun to restate everything.
    pub begins: bool,
    /// It has finished.
    pub ends: bool,
}

/// The clients of a replica, each with the numbers of its sessions.
#[derive(Debug, Default)]
pub struct ReplicaClients(BTreeSet<(ClientId, u64)>);

impl ReplicaClients {
    /// Whether the client has a session.
    #[must_use]
    pub fn contains(&self, client: &ClientId) -> bool {
        self.0.range((client.clone(), 0)..).next().is_some_and(|(found, _)| found == client)
    }

    /// Forgets all sessions of the client.
    pub fn remove(&mut self, client: &ClientId) {
        self.0.extract_if((client.clone(), 0)..=(client.clone(), u64::MAX), |_| true).for_each(drop);
    }
}

/// The state between the records of one batch.
#[derive(Default)]
struct Cursor<'a> {
    messages: BatchMessages<'a>,
    /// The session to which records apply, and the cause of the gaps that they announce.
    selected: Option<(u64, GapCause)>,
    /// The changed sessions whose queues are or were long.
    long: BTreeSet<u64>,
}

#[derive(Debug, Default)]
struct Session {
    head: Option<Head>,
    /// Records of a snapshot by filter, in order. The flag marks an unfinished replay.
    filters: Vec<(Box<str>, bool, Box<[u8]>)>,
    unreleased: BTreeSet<u16>,
    queue: Queue,
    /// The messages that were sent and have ended since the head was written.
    acknowledged: History,
}

#[derive(Debug)]
struct Head {
    client: ClientId,
    epoch: (u64, u128),
    clean_since: Option<Box<(u64, u128)>>,
    /// The time from which the snapshot's deadlines count; `None` while the client is connected.
    away_since: Option<Instant>,
    snapshot: Box<[u8]>,
}

/// One session of a replica, ready to be installed.
#[derive(Debug)]
pub struct SessionCopy {
    /// The session's client.
    pub client: ClientId,
    /// When and where the client connected last.
    pub epoch: Stamp,
    /// The epoch with which a Clean Start began the session.
    pub clean_since: Option<Stamp>,
    /// The session. Its deadlines count from now.
    pub snapshot: Snapshot,
}

/// The Will of a client that was connected to the owner without a persistent session.
#[doc(hidden)]
#[derive(Debug)]
pub struct WillCopy {
    /// The client.
    pub client: ClientId,
    /// When and where it connected.
    pub epoch: Stamp,
    /// The Will, as from [`Snapshot::encode_will`].
    pub bytes: Box<[u8]>,
}

impl WillCopy {
    fn memory(&self) -> usize {
        WILL_BYTES + self.client.as_str().len() + self.bytes.len()
    }
}

/// The parts of a replica other than its sessions.
#[derive(Debug, Default)]
pub struct Contents {
    /// Delayed messages with their due times, in the order of their arrival.
    pub delayed: Vec<(Instant, Later)>,
    /// Messages that wait for other nodes, in order for each.
    pub spooled: Vec<Spooled>,
    /// Further such messages, which are on the disk; in order for each node.
    pub staged: Vec<StagedSpooled>,
    /// The highest position of all spooled messages that the replica has ever had.
    pub spooled_through: LogPosition,
    /// The owner's watermarks in the spools of other nodes.
    pub taken: BTreeMap<u128, LogPosition>,
}

impl Replica {
    /// Whether the replica has everything that the owner had at the last batch.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.fill == Fill::Done
    }

    /// The marks of a fill in the batch that was applied last.
    #[doc(hidden)]
    #[must_use]
    pub fn fill_marks(&self) -> FillMarks {
        self.marks
    }

    /// Forgets the QoS 2 messages whose PUBREL is outstanding. In a replica that is behind, their publishers may have
    /// released the Packet Identifiers, and a new message with such an identifier would be taken for a duplicate.
    #[doc(hidden)]
    pub fn forget_unreleased(&mut self) {
        for session in self.sessions.values_mut() {
            session.unreleased.clear();
        }
    }

    /// The estimated memory in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.memory.bytes
    }

    /// The number of sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// Whether the owner has messages for other nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn has_spooled(&self) -> bool {
        !self.spools.is_empty()
    }

    /// Whether the owner has a session of this client.
    #[must_use]
    pub fn has(&self, client: &ClientId) -> bool {
        self.numbers.contains(client)
    }

    /// The clients that have sessions.
    pub fn clients(&self) -> impl Iterator<Item = &ClientId> {
        self.numbers.0.iter().map(|(client, _)| client)
    }

    /// Takes the set of clients out, at the start of an adoption.
    pub fn take_clients(&mut self) -> ReplicaClients {
        std::mem::take(&mut self.numbers)
    }

    /// Applies the next batch.
    ///
    /// # Errors
    /// The batch is malformed.
    pub fn apply(&mut self, now: Instant, batch: &[u8]) -> Result<(), MalformedBatch> {
        let (mut records, mut cursor) = (Decoder::new(batch), Cursor::default());
        self.marks = FillMarks::default();
        while let Some(record) = self.apply_to_selected(now, &mut records, &mut cursor)? {
            self.apply_record(now, record, &mut cursor)?;
        }
        cursor.messages.release(&mut self.memory);
        cursor.long.into_iter().for_each(|number| self.classify(number));
        Ok(())
    }

    /// Takes messages and the records of the selected session. Returns the first other record; `None` at the end.
    fn apply_to_selected<'a>(
        &mut self,
        now: Instant,
        records: &mut Decoder<'a>,
        Cursor { messages, selected, long }: &mut Cursor<'a>,
    ) -> Result<Option<Record<'a>>, MalformedBatch> {
        let (number, cause) = selected.unwrap_or_default();
        let mut session = selected.and_then(|_| self.sessions.get_mut(&number));
        let before = session.as_ref().map(|it| (it.head.is_none(), it.queue.is_long()));
        let mut other = None;
        while other.is_none() && !records.is_empty() {
            let record = records.take();
            match (record.as_ref().ok_or(MalformedBatch("record"))?, &mut session) {
                (Record::Message(message), _) => {
                    messages.add(now, message, records.last(), &mut self.memory)?
                }
                (taken, _) if !taken.is_of_session() => other = record,
                (taken, Some(session)) => session.apply(now, taken, messages, cause, &mut self.memory)?,
                // A session that is not here yet will be restated.
                (_, None) => {}
            }
        }
        if let Some((session, (was_headless, was_long))) = session.zip(before) {
            if was_long || session.queue.is_long() {
                long.insert(number);
            }
            if let Some(head) = session.head.as_ref().filter(|_| was_headless) {
                self.numbers.0.insert((head.client.clone(), number));
            }
        }
        Ok(other)
    }

    fn apply_record(
        &mut self,
        now: Instant,
        record: Record<'_>,
        Cursor { messages, selected, .. }: &mut Cursor<'_>,
    ) -> Result<(), MalformedBatch> {
        let at = |left_ms| now.checked_add(Duration::from_millis(left_ms));
        match record {
            Record::Session(number) => *selected = Some((number, GapCause::Staged)),
            Record::Restated(_) if self.is_full() => *selected = None,
            Record::Begun(number) | Record::Restated(number) => {
                self.end(number);
                self.sessions.insert(number, Box::default());
                self.memory.bytes += SESSION_BYTES;
                *selected = Some((number, GapCause::Fill));
            }
            Record::Ended(number) => self.end(number),
            Record::Will { number, client, epoch, snapshot } => {
                let client = ClientId::parse(client, usize::MAX).map_err(|_| MalformedBatch("client"))?;
                let will = WillCopy { client, epoch: stamp_of(epoch), bytes: snapshot.into() };
                self.end(number);
                self.memory.bytes += will.memory();
                self.wills.insert(number, will);
            }
            Record::Delayed { serial, left_ms, message, author } => {
                let later = Later {
                    message: messages.decoded(message, &mut self.memory)?,
                    author: author.map(Arc::from),
                };
                let due = at(left_ms).ok_or(MalformedBatch("delay"))?;
                self.delayed.entry(serial).or_insert((due, later));
                self.delayed_through = self.delayed_through.max(serial);
            }
            Record::Undelayed(serial) => {
                self.delayed.remove(&serial).inspect(|(_, later)| self.memory.release(&later.message));
            }
            Record::Spooled { peer, place, seq, stamp, share, left_ms, message } => {
                let (message, share) =
                    (messages.decoded(message, &mut self.memory)?, share_of(share.as_deref())?);
                let (stamp, until) = (stamp.map(stamp_of), at(left_ms).ok_or(MalformedBatch("age"))?);
                self.spooled_through = self.spooled_through.max(place);
                let spooled = Spooled { peer, place, seq, stamp, share, until, message };
                self.spools.add(spooled, &mut self.memory);
            }
            Record::Unspooled(peer, place) => self.spools.remove(peer, place, &mut self.memory),
            Record::Watermark(from, place) => {
                let taken = self.taken.entry(from).or_default();
                *taken = place.max(*taken);
            }
            Record::FillBegun => {
                // An end earlier in the batch belongs to another fill.
                self.marks = FillMarks { begins: true, ends: false };
                if self.fill == Fill::Awaited {
                    self.fill = Fill::Running;
                }
            }
            Record::FillEnded => {
                self.marks.ends = true;
                if self.fill == Fill::Running {
                    self.fill = Fill::Done;
                }
            }
            _ => return Err(MalformedBatch("record")),
        }
        Ok(())
    }

    fn end(&mut self, number: u64) {
        self.memory.bytes -= self.wills.remove(&number).map_or(0, |will| will.memory());
        let Some(session) = self.sessions.remove(&number) else { return };
        let Session { head, filters, queue, .. } = *session;
        self.memory.bytes -= SESSION_BYTES;
        if let Some(head) = head {
            self.memory.bytes -= head.bytes();
            self.numbers.0.remove(&(head.client, number));
        }
        self.memory.bytes -= filters.iter().map(|(_, _, record)| filter_bytes(record)).sum::<usize>();
        queue.end_all(&mut self.memory);
        self.classify(number);
    }

    /// Takes the Wills of the clients without a persistent session out.
    #[doc(hidden)]
    pub fn take_wills(&mut self) -> impl Iterator<Item = WillCopy> + use<> {
        std::mem::take(&mut self.wills).into_values()
    }

    /// Takes everything but the sessions and the Wills out.
    pub fn take_contents(&mut self) -> Contents {
        let (spooled, staged) = self.spools.take();
        Contents {
            delayed: std::mem::take(&mut self.delayed).into_values().collect(),
            spooled,
            staged,
            spooled_through: self.spooled_through,
            taken: std::mem::take(&mut self.taken),
        }
    }

    /// Takes the newest session out; `None` after the last. The timers of a client that was connected count from
    /// `heard_at`, the owner's last sign of life.
    pub fn take_session(
        &mut self,
        now: Instant,
        heard_at: Instant,
    ) -> Option<Result<SessionCopy, MalformedBatch>> {
        let (_, session) = self.sessions.pop_last()?;
        Some(session.into_copy(now, heard_at))
    }
}

impl Session {
    fn apply(
        &mut self,
        now: Instant,
        record: &Record<'_>,
        messages: &mut BatchMessages<'_>,
        cause: GapCause,
        memory: &mut Memory,
    ) -> Result<(), MalformedBatch> {
        match *record {
            Record::Head { client, epoch, clean_since, is_away, snapshot } => {
                let client = match &self.head {
                    Some(head) => head.client.clone(),
                    None => ClientId::parse(client, usize::MAX).map_err(|_| MalformedBatch("client"))?,
                };
                let (clean_since, away_since) = (clean_since.map(Box::new), is_away.then_some(now));
                let head = Head { client, epoch, clean_since, away_since, snapshot: snapshot.into() };
                memory.bytes += head.bytes();
                memory.bytes -= self.head.replace(head).map_or(0, |old| old.bytes());
                self.acknowledged = History::default();
            }
            Record::Kept { place, ref copy, packet } => {
                self.queue.keep(place, messages.copy(copy, memory)?, packet, memory)
            }
            Record::Awaited(place) => self.queue.expect(place, cause, memory),
            Record::Supplied { place, ref copy } => {
                self.queue.supply(place, messages.copy(copy, memory)?, memory)
            }
            Record::Moved { from, to } => self.queue.shift(from, to, memory),
            Record::Sent { place, packet } => self.queue.on_sent(place, packet, memory),
            Record::Released { place, packet } => {
                self.acknowledged.note_all(self.queue.release(place, packet, memory))
            }
            Record::Gone(place) => self.acknowledged.note_all(self.queue.end(place, memory)),
            Record::Filter { filter, is_replay, record } => {
                self.set_filter(filter, is_replay, record, memory)
            }
            Record::Taken(packet) => _ = self.unreleased.insert(packet),
            Record::Finished(packet) => _ = self.unreleased.remove(&packet),
            _ => return Err(MalformedBatch("record")),
        }
        Ok(())
    }

    fn set_filter(&mut self, filter: &str, is_replay: bool, record: &[u8], memory: &mut Memory) {
        let found =
            self.filters.binary_search_by(|(known, kind, _)| (&**known, *kind).cmp(&(filter, is_replay)));
        if let Ok(at) = found {
            memory.bytes -= filter_bytes(&self.filters.remove(at).2);
        }
        if !record.is_empty() {
            memory.bytes += filter_bytes(record);
            // Most sessions have one or two subscriptions.
            if self.filters.len() < 4 {
                self.filters.reserve_exact(1);
            }
            self.filters.insert(found.unwrap_or_else(|at| at), (filter.into(), is_replay, record.into()));
        }
    }

    fn into_copy(self, now: Instant, heard_at: Instant) -> Result<SessionCopy, MalformedBatch> {
        let wrong = |_| MalformedBatch("session");
        let head = self.head.ok_or(MalformedBatch("head"))?;
        let mut snapshot = Snapshot::default();
        snapshot.take_piece(now, &head.snapshot).map_err(wrong)?;
        for (_, _, record) in &self.filters {
            snapshot.take_piece(now, record).map_err(wrong)?;
        }
        let passed = now.saturating_duration_since(head.away_since.unwrap_or(heard_at));
        snapshot.ends_in = snapshot.lasts().map(|left| left.saturating_sub(passed));
        snapshot.will.iter_mut().for_each(|(_, left)| *left = left.saturating_sub(passed));
        if 0 < self.queue.missing() {
            // A stored window also names pending messages. A merge would drop the owner's copies of the missing ones.
            snapshot.history = History::default();
        }
        snapshot.widen_dedup_window();
        snapshot.add_acknowledged(&self.acknowledged);
        self.unreleased.into_iter().try_for_each(|packet| snapshot.add_unreleased(packet)).map_err(wrong)?;
        self.queue.add_to(&mut snapshot).map_err(wrong)?;
        let (epoch, clean_since) = (stamp_of(head.epoch), head.clean_since.map(|since| stamp_of(*since)));
        Ok(SessionCopy { client: head.client, epoch, clean_since, snapshot })
    }
}

impl Head {
    fn bytes(&self) -> usize {
        self.client.as_str().len() + self.snapshot.len()
    }
}

/// The record holds the filter's text a second time.
fn filter_bytes(record: &[u8]) -> usize {
    FILTER_BYTES + 2 * record.len()
}

fn share_of(text: Option<&str>) -> Result<Option<Arc<SubscriptionFilter>>, MalformedBatch> {
    text.map(|text| SubscriptionFilter::parse(text).map(Arc::new))
        .transpose()
        .map_err(|_| MalformedBatch("share"))
}

fn qos_of(number: u8) -> Result<Qos, MalformedBatch> {
    Qos::from_u8(number).ok_or(MalformedBatch("quality of service"))
}

fn stamp_of((time, node): (u64, u128)) -> Stamp {
    Stamp { time, node }
}
