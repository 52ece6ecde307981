//! Loads the store when a node starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{Outline, StoredMessage, stays_in_memory};
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_mqtt::session_log::{Later, Spooled, Stamp};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicName};

use super::batch::Batch;
use super::engine::{Engine, EngineError};
use super::log::{ADOPTIONS, COVERAGE, Coverage};
use super::moment::Moment;
use super::record::{
    self, BANNED, BanRecord, COPY, CopyRecord, DELAYED, DelayedRecord, FLIGHT, FORMAT, FORMAT_KEY,
    FlightRecord, HEAD, HeadRecord, INSIDE, Malformed, OUTSTANDING, RETAINED, RetainedRecord, SESSION,
    SPOOLED, SUBSCRIPTION, SpooledRecord, TAKEN, UNRELEASED, WANTED,
};
use super::scribe::{Scribe, read_copy};
use super::upgrade::{OLDEST_FORMAT, upgrade};
use super::wills::{self, LAST_WILL, LastWill, SPENT_WILL, SpentWill};
use super::write::Ban;

/// Bytes of each spool that a start keeps in memory. The cluster reads the rest as it has room.
const SPOOL_BYTES_LOADED: usize = 8 << 20;

/// All state that a node persisted before it stopped. Deadlines may have passed.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The reference used to convert wall-clock times to monotonic ones.
    pub read_at: Option<Moment>,
    /// Sessions, the oldest first.
    pub sessions: Vec<RecoveredSession>,
    /// Each topic's retained message or tombstone. Large messages stay on disk if memory is short.
    pub retained: Vec<(TopicName, Option<Stamp>, Option<StoredMessage>)>,
    /// Delayed messages, ordered by serial number.
    pub delayed: Vec<(u64, Instant, Later)>,
    /// Messages spooled for other nodes, in order for each node.
    pub spooled: Vec<Spooled>,
    /// The later messages of long spools, which stay on the disk: the node, the position and the size of each.
    #[doc(hidden)]
    pub overflow: Vec<(u128, LogPosition, usize)>,
    /// Watermarks of the spooled messages taken from other nodes, by Node Id.
    pub taken: Vec<(u128, LogPosition)>,
    /// Subscriptions of other nodes' persistent sessions, by Node Id.
    pub wanted: Vec<(u128, SubscriptionFilter)>,
    /// Bans, including lifted ones.
    pub bans: Vec<Ban>,
    /// Wills of clients whose sessions have ended with the node, the oldest first.
    pub last_wills: Vec<LastWill>,
    /// Wills of other nodes' clients that those nodes are not to publish any more.
    pub spent_wills: Vec<SpentWill>,
    /// The replicas that had everything; `None` if the node never had standbys.
    pub coverage: Option<Coverage>,
    /// The cluster's record of adopted nodes.
    pub adoptions: Vec<u8>,
}

impl Recovered {
    /// The highest number used by a session or by a Will stored outside a session.
    pub(super) fn last_number(&self) -> u64 {
        let sessions = self.sessions.iter().map(|session| session.number);
        sessions.chain(self.last_wills.iter().map(|will| will.number)).max().unwrap_or_default()
    }
}

/// A deadline that was stored as a delay from the time of writing.
#[derive(Clone, Copy, Debug)]
pub struct Planned {
    /// The deadline according to the wall clock.
    pub at: Instant,
    /// The full delay counted from now: an upper bound in case the wall clock is behind.
    pub at_most: Instant,
}

/// One session as it was when the node stopped.
#[derive(Debug)]
pub struct RecoveredSession {
    /// Its number.
    pub number: u64,
    /// The session's Client Identifier.
    pub client: ClientId,
    /// When and where the client connected last.
    pub epoch: Stamp,
    /// The epoch with which a Clean Start began the session.
    pub clean_since: Option<Stamp>,
    /// The session's expiry, if its client was offline and the session expires at all.
    pub ends: Option<Planned>,
    /// The time to publish the Will, if the client was offline.
    pub will: Option<Planned>,
    /// The remaining state. For a client that was connected, its timers start now.
    pub snapshot: Snapshot,
    /// Queue positions of the in-flight deliveries. Queued messages stay on disk until they are sent.
    pub places: Vec<u64>,
}

/// A session while its keys are read.
#[derive(Default)]
struct Parts {
    number: u64,
    head: Option<(ClientId, Stamp, Option<Stamp>)>,
    ends: Option<Planned>,
    will: Option<Planned>,
    snapshot: Snapshot,
    /// In-flight deliveries by queue position.
    sent: BTreeMap<u64, Sent>,
}

/// A delivery that was sent.
struct Sent {
    packet: u16,
    /// Whether the message is still needed for retransmission.
    has_copy: bool,
}

/// Loads the whole store. Writes the format version to a new store, and upgrades an older one.
pub(super) fn load(
    engine: &mut dyn Engine,
    moment: Moment,
    scribe: &mut Scribe,
) -> Result<Recovered, EngineError> {
    load_within(usize::MAX, engine, moment, scribe)
}

/// Like `load`, with retained messages limited to `retained_memory_max` bytes of memory.
pub(super) fn load_within(
    retained_memory_max: usize,
    engine: &mut dyn Engine,
    moment: Moment,
    scribe: &mut Scribe,
) -> Result<Recovered, EngineError> {
    let mut format = None;
    engine.scan(FORMAT_KEY, &mut |_, value| format = Some(value.to_vec()))?;
    match format.as_deref() {
        Some([FORMAT]) => {}
        Some([older @ OLDEST_FORMAT..FORMAT]) => upgrade(engine, moment, *older)?,
        Some(other) => {
            let problem = format!("a newer release wrote it, in format {other:?}; this one knows {FORMAT}");
            return Err(EngineError(problem));
        }
        None => {
            let mut batch = Batch::default();
            batch.put(FORMAT_KEY.to_vec(), vec![FORMAT]);
            engine.commit(&batch, true)?;
        }
    }
    let mut recovered = Recovered { read_at: Some(moment), ..Recovered::default() };
    each(engine, DELAYED, |key, value| {
        let (DelayedRecord { due_ms, message }, author) = DelayedRecord::decode(value)?;
        if let Some(due) = moment.instant_of(due_ms) {
            let later = Later { message: message.to_message(moment)?, author: author.map(Arc::from) };
            recovered.delayed.push((record::number_of(key)?, due, later));
        }
        Ok(())
    })?;
    let mut retained_bytes = 0;
    each(engine, RETAINED, |key, value| {
        let record: RetainedRecord<'_> = record::decode(value, "retained message")?;
        let Some(topic) = record.topic(key)? else { return Ok(()) };
        let message = match &record.message {
            Some(message) => {
                let publication = message.to_publication(moment)?;
                let stays = stays_in_memory(publication.bytes(), retained_bytes, retained_memory_max);
                retained_bytes += if stays { publication.bytes() } else { 0 };
                Some(match stays {
                    true => StoredMessage::InMemory(publication.to_message()),
                    false => {
                        let serial = 1 + recovered.retained.len() as u64;
                        StoredMessage::OnDisk(Arc::new(Outline::of(&publication, serial)))
                    }
                })
            }
            None => None,
        };
        recovered.retained.push((topic.into(), record.stamp.map(Into::into), message));
        Ok(())
    })?;
    let mut loaded = (0, 0);
    each(engine, SPOOLED, |key, value| {
        let record: SpooledRecord<'_> = record::decode(value, "message for another node")?;
        let spooled = record.to_spooled(key, moment)?;
        let bytes = spooled.message.bytes();
        loaded =
            (spooled.peer, if loaded.0 == spooled.peer { bytes.saturating_add(loaded.1) } else { bytes });
        if loaded.1 <= SPOOL_BYTES_LOADED {
            recovered.spooled.push(spooled);
        } else {
            recovered.overflow.push((spooled.peer, spooled.place, bytes));
        }
        Ok(())
    })?;
    each(engine, TAKEN, |key, value| {
        recovered.taken.push((record::split_node_key(key)?.0, record::place_of(value)?));
        Ok(())
    })?;
    each(engine, WANTED, |key, _| {
        if record::is_cut(key) {
            return Ok(());
        }
        let (peer, filter) = record::split_node_key(key)?;
        let filter =
            std::str::from_utf8(filter).ok().and_then(|filter| SubscriptionFilter::parse(filter).ok());
        recovered.wanted.push((peer, filter.ok_or(Malformed("Topic Filter"))?));
        Ok(())
    })?;
    each(engine, BANNED, |key, value| {
        let record: BanRecord<'_> = record::decode(value, "ban")?;
        recovered.bans.extend(record.to_ban(key, moment)?);
        Ok(())
    })?;
    each(engine, LAST_WILL, |key, value| {
        recovered.last_wills.push(wills::read_last_will(key, value, moment)?);
        Ok(())
    })?;
    each(engine, SPENT_WILL, |key, value| {
        recovered.spent_wills.push(wills::read_spent_will(key, value)?);
        Ok(())
    })?;
    each(engine, COVERAGE, |_, value| {
        recovered.coverage = Some(record::decode(value, "coverage")?);
        Ok(())
    })?;
    each(engine, ADOPTIONS, |_, value| {
        value.clone_into(&mut recovered.adoptions);
        Ok(())
    })?;
    let mut sessions: Vec<Parts> = Vec::new();
    each(engine, SESSION, |key, value| {
        let (number, kind, rest) = record::split_session_key(key)?;
        if sessions.last().is_none_or(|last| last.number != number) {
            sessions.push(Parts { number, ..Parts::default() });
        }
        match sessions.last_mut() {
            Some(parts) => parts.take(kind, rest, value, moment, scribe),
            None => Ok(()),
        }
    })?;
    for parts in sessions {
        recovered.sessions.extend(parts.finish(engine, moment, scribe)?);
    }
    Ok(recovered)
}

fn each(
    engine: &mut dyn Engine,
    kind: u8,
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), Malformed>,
) -> Result<(), EngineError> {
    let mut outcome = Ok(());
    engine.scan(&[kind], &mut |key, value| {
        if outcome.is_ok() {
            outcome = take(key, value);
        }
    })?;
    outcome.map_err(|error| EngineError(error.to_string()))
}

impl Parts {
    fn take(
        &mut self,
        kind: u8,
        rest: &[u8],
        value: &[u8],
        moment: Moment,
        scribe: &mut Scribe,
    ) -> Result<(), Malformed> {
        let wrong = |_| Malformed("session");
        match kind {
            HEAD => self.take_head(record::decode(value, "session")?, moment)?,
            SUBSCRIPTION | OUTSTANDING => self.snapshot.take_piece(moment.now, value).map_err(wrong)?,
            UNRELEASED => {
                let id = rest.try_into().map(u16::from_be_bytes).map_err(|_| Malformed("key"))?;
                self.snapshot.add_unreleased(id).map_err(wrong)?;
            }
            COPY => {
                let copy: CopyRecord<'_> = record::decode(value, "copy")?;
                let place = record::number_of(rest)?;
                if copy.body != INSIDE {
                    scribe.count(copy.body);
                }
                match copy.packet {
                    Some(packet) => _ = self.sent.insert(place, Sent { packet, has_copy: true }),
                    None => {
                        let (id, share) = (copy.to_id(), copy.to_share()?);
                        self.snapshot.add_spilled(place, copy.bytes as usize, id, share);
                    }
                }
            }
            FLIGHT => {
                let FlightRecord { packet, is_released } = record::decode(value, "delivery")?;
                let place = record::number_of(rest)?;
                scribe.flights.add_stored(self.number, place);
                let has_copy = self.snapshot.remove_spilled(place) || self.sent.contains_key(&place);
                let has_copy = has_copy && !is_released;
                self.sent.insert(place, Sent { packet, has_copy });
            }
            _ => return Err(Malformed("key")),
        }
        Ok(())
    }

    /// Reads the head record, which is a session's first key.
    fn take_head(&mut self, head: HeadRecord<'_>, moment: Moment) -> Result<(), Malformed> {
        let client = ClientId::parse(head.client, usize::MAX).map_err(|_| Malformed("Client Identifier"))?;
        self.snapshot.take_piece(moment.now, head.snapshot).map_err(|_| Malformed("session"))?;
        if head.is_away {
            let planned = |left: Duration| {
                let ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
                let at = moment.instant_of(head.written_ms.saturating_add(ms))?;
                Some(Planned { at, at_most: moment.now.checked_add(left)? })
            };
            self.ends = self.snapshot.ends_in.and_then(planned);
            self.will = self.snapshot.will.as_ref().and_then(|(_, left)| planned(*left));
        }
        self.head = Some((client, head.epoch.into(), head.clean_since.map(Into::into)));
        Ok(())
    }

    /// Completes the session with its in-flight deliveries, whose positions precede those of queued messages.
    fn finish(
        mut self,
        engine: &mut dyn Engine,
        moment: Moment,
        scribe: &mut Scribe,
    ) -> Result<Option<RecoveredSession>, EngineError> {
        let Some((client, epoch, clean_since)) = self.head else {
            scribe.headless.push(self.number);
            return Ok(None);
        };
        let mut places = Vec::with_capacity(self.sent.len());
        for (place, Sent { packet, has_copy }) in self.sent {
            let copy = match has_copy {
                true => read_copy(scribe, engine, &Batch::default(), moment, self.number, place)?,
                false => None,
            };
            self.snapshot.add_unacknowledged(packet, copy).map_err(|_| Malformed("delivery"))?;
            places.push(place);
        }
        let Self { number, ends, will, snapshot, .. } = self;
        Ok(Some(RecoveredSession { number, client, epoch, clean_since, ends, will, snapshot, places }))
    }
}
