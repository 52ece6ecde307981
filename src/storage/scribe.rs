//! Turns writes into keys and values. A message for many sessions has one reference-counted body, which is
//! deleted with its last copy. A small message for a single session is stored inline in its copy, so it costs
//! one write and one deletion.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::hashing::{HashMap, HashMapExt as _};
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::Message;
use flockmq_mqtt::session::{Absent, Change, Queued, ReadCopy, Snapshot};
use flockmq_mqtt::session_log::Spooled;
use flockmq_mqtt::session_log::{Head, Later};
use flockmq_mqtt::topic::TopicName;

use super::batch::Batch;
use super::bodies::Bodies;
use super::engine::{Engine, EngineError};
use super::flights::Flights;
use super::log::{ADOPTIONS, COVERAGE};
use super::moment::Moment;
use super::record::{
    self, BanRecord, COPY, CopyRecord, DelayedRecord, FLIGHT, FlightRecord, HEAD, HeadRecord, INSIDE,
    Malformed, MessageRecord, OUTSTANDING, RetainedRecord, SUBSCRIPTION, SpooledRecord, UNRELEASED, ban_key,
    body_key, delayed_key, retained_key, session_key, session_prefix, spooled_key, taken_key, wanted_key,
};
use super::references::References;
use super::write::Write;

/// Largest message, by size in memory, that is stored inline in a copy. Startup reads all copies, so they
/// must stay small.
const INSIDE_BYTES_MAX: usize = 1_024;

/// Sentinel body number for a message stored inline. All copies of one [`Message`] use the same form, so they
/// can be deleted without being read.
const IS_INSIDE: u64 = u64::MAX;
/// Sentinel body number: one copy is about to be written, and no other is known yet.
const IS_ALONE: u64 = u64::MAX - 1;

/// Encodes writes, and tracks the stored bodies and in-flight deliveries.
#[derive(Debug, Default)]
pub(super) struct Scribe {
    references: References,
    last_body: u64,
    bodies: Bodies,
    pub(super) flights: Flights,
    /// The sessions without a head that the start has found. They are staged queues of the last run, to be deleted.
    pub(super) headless: Vec<u64>,
}

impl Scribe {
    /// Counts a stored copy's reference to a body.
    pub(super) fn count(&mut self, body: u64) {
        self.references.add(body);
        self.last_body = self.last_body.max(body);
    }

    /// Scans the upcoming writes for messages with a single copy, which need no separate body.
    pub(super) fn look_ahead<'a>(&mut self, writes: impl IntoIterator<Item = &'a Write>) {
        for write in writes {
            let Write::Changes { changes, .. } = write else { continue };
            for change in changes {
                let Change::Kept { copy, .. } = change else { continue };
                let message = &copy.message;
                match message.stored_as() {
                    None if message.bytes() <= INSIDE_BYTES_MAX => message.set_stored_as(IS_ALONE),
                    None | Some(IS_ALONE) => _ = self.give_number(message),
                    Some(_) => {}
                }
            }
        }
    }

    /// Adds one write to a batch.
    ///
    /// # Errors
    /// The store cannot be read. Nothing was added then, and the write can be tried again.
    pub(super) fn add(
        &mut self,
        engine: &mut dyn Engine,
        moment: Moment,
        write: &Write,
        batch: &mut Batch,
    ) -> Result<(), EngineError> {
        match write {
            Write::Head { session, head } => {
                batch.put(session_key(*session, HEAD, &[]), encode_head(head, moment));
            }
            Write::Changes { session, changes } => {
                let mut stored = HashMap::new();
                for change in changes {
                    let (of, place) = match change {
                        Change::Forgotten { place } | Change::Moved { from: place, .. } => (*session, *place),
                        Change::Transferred { from, .. } => *from,
                        _ => continue,
                    };
                    if let Some(copy) = look_up(engine, batch, &copy_key(of, place))? {
                        stored.insert((of, place), copy);
                    }
                }
                for change in changes {
                    self.add_change(moment, *session, change, &mut stored, batch);
                }
            }
            Write::Ended { session } => {
                let (prefix, mut stored) = (session_prefix(*session), Vec::new());
                // Only references to bodies are needed, and the other values of a long queue may not fit into memory.
                engine.scan(&prefix, &mut |key, value| {
                    let refers = matches!(record::split_session_key(key), Ok((_, COPY, _)))
                        && body_of(value).is_some();
                    stored.push((key.to_vec(), if refers { value.to_vec() } else { Vec::new() }));
                })?;
                self.remove_below(&prefix, &stored, batch);
                while self.flights.take_recent(*session).is_some() {}
            }
            Write::Retained { topic, stamp, message } => {
                let key = retained_key(topic.as_str());
                if stamp.is_none() && message.is_none() {
                    batch.remove(key);
                    return Ok(());
                }
                let message = message.as_deref().map(|message| MessageRecord::of(message, moment));
                batch.put(key, record::encode(&RetainedRecord { stamp: stamp.map(Into::into), message }));
            }
            Write::Delayed { serial, due, later: Later { message, author } } => {
                let message = MessageRecord::of(message, moment);
                let record = DelayedRecord { due_ms: moment.unix_ms_at(*due), message };
                batch.put_new(delayed_key(*serial), record.encode(author.as_deref()));
            }
            Write::Undelayed { serial } => batch.remove(delayed_key(*serial)),
            Write::Spooled(spooled) => {
                let record = SpooledRecord::of(spooled, moment);
                batch.put_new(spooled_key(spooled.peer, spooled.place), record::encode(&record));
            }
            Write::Unspooled { peer, place } => batch.remove(spooled_key(*peer, *place)),
            Write::Banned(ban) => batch.put(ban_key(&ban.who), record::encode(&BanRecord::of(ban, moment))),
            Write::Unbanned { who } => batch.remove(ban_key(who)),
            Write::Coverage(coverage) => batch.put(vec![COVERAGE], record::encode(coverage)),
            Write::Adoptions(bytes) => batch.put(vec![ADOPTIONS], bytes.clone()),
            Write::Will(write) => write.add_to(batch, moment),
            Write::Taken { from, place } => batch.put(taken_key(*from), record::encode_place(*place)),
            Write::Wanted { peer, place, changes } => {
                for (filter, is_wanted) in changes {
                    let key = wanted_key(*peer, &filter.to_string());
                    match is_wanted {
                        true => batch.put(key, record::encode_place(*place)),
                        false => batch.remove(key),
                    }
                }
            }
            Write::Unwanted { peer, before } => {
                let prefix = wanted_key(*peer, "");
                let mut stored = batch.set_below(&prefix);
                read_below(engine, &prefix, &mut stored)?;
                for (key, value) in stored {
                    let value = batch.get(&key).unwrap_or(Some(&value));
                    if value.is_some_and(|value| record::place_of(value).is_ok_and(|place| place < *before)) {
                        batch.remove(key);
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds the deliveries that have been in flight long enough to be persisted.
    pub(super) fn add_flights(&mut self, now: Instant, batch: &mut Batch) {
        while let Some(session) = self.flights.next_due(now) {
            self.add_flights_of(session, batch);
        }
    }

    /// Adds all of a session's in-flight deliveries together, because after a restart they are resent before
    /// anything else.
    fn add_flights_of(&mut self, session: u64, batch: &mut Batch) {
        while let Some((place, packet)) = self.flights.take_recent(session) {
            self.flights.add_stored(session, place);
            let key = session_key(session, FLIGHT, &place.to_be_bytes());
            batch.put_new(key, record::encode(&FlightRecord { packet, is_released: false }));
        }
    }

    fn add_change(
        &mut self,
        moment: Moment,
        session: u64,
        change: &Change,
        stored: &mut HashMap<(u64, u64), Vec<u8>>,
        batch: &mut Batch,
    ) {
        let at = |kind, place: u64| session_key(session, kind, &place.to_be_bytes());
        // Removes and returns a copy identified only by position. Copies added earlier in these changes are
        // in the batch by now.
        let mut take_copy = |(session, place): (u64, u64), batch: &mut Batch| {
            let key = copy_key(session, place);
            let added = batch.get(&key).flatten().map(<[u8]>::to_vec);
            batch.remove(key);
            added.or_else(|| stored.remove(&(session, place)))
        };
        match change {
            Change::Kept { place, copy, id } => {
                let (message, id) = (&copy.message, id.map(|id| id.get()));
                if id.is_some() {
                    self.add_flights_of(session, batch);
                }
                let record = match message.stored_as() {
                    Some(IS_ALONE | IS_INSIDE) => {
                        message.set_stored_as(IS_INSIDE);
                        let copy = CopyRecord::of(INSIDE, id, copy);
                        record::encode_with(message, &(copy, MessageRecord::of(message, moment)))
                    }
                    number => {
                        let body = self.refer(moment, message, number, batch);
                        record::encode(&CopyRecord::of(body, id, copy))
                    }
                };
                batch.put_new_as(at(COPY, *place), record, message.expires_at().is_none());
            }
            Change::Moved { from, to } => {
                if let Some(copy) = take_copy((session, *from), batch) {
                    batch.put_new(at(COPY, *to), copy);
                }
            }
            Change::Transferred { from, to } => {
                if let Some(copy) = take_copy(*from, batch) {
                    batch.put_new(at(COPY, *to), copy);
                }
            }
            Change::Forgotten { place } => {
                if let Some(copy) = take_copy((session, *place), batch) {
                    self.give_up(body_of(&copy), batch);
                }
            }
            Change::Sent { place, id, is_urgent } => {
                self.flights.begin(moment.now, session, *place, id.get());
                if *is_urgent {
                    self.add_flights_of(session, batch);
                }
            }
            Change::Released { place, id, message } => {
                self.flights.add_stored(session, *place);
                let record = FlightRecord { packet: id.get(), is_released: true };
                batch.put(at(FLIGHT, *place), record::encode(&record));
                if let Some(message) = message {
                    batch.remove(at(COPY, *place));
                    self.give_up(message.stored_as(), batch);
                }
            }
            Change::Gone { place, message } => {
                if self.flights.end(session, *place) {
                    batch.remove(at(FLIGHT, *place));
                }
                if let Some(message) = message {
                    batch.remove(at(COPY, *place));
                    self.give_up(message.stored_as(), batch);
                }
            }
            Change::Subscribed(subscription) => {
                let filter = subscription.filter.to_string();
                let value = Snapshot::encode_subscription(subscription);
                batch.put(session_key(session, SUBSCRIPTION, filter.as_bytes()), value);
            }
            Change::Unsubscribed(filter) => {
                batch.remove(session_key(session, SUBSCRIPTION, filter.to_string().as_bytes()));
            }
            Change::Outstanding(outstanding) => {
                let filter = outstanding.filter.to_string();
                let value = Snapshot::encode_outstanding(outstanding);
                batch.put(session_key(session, OUTSTANDING, filter.as_bytes()), value);
            }
            Change::Replayed(filter) => {
                batch.remove(session_key(session, OUTSTANDING, filter.to_string().as_bytes()));
            }
            Change::Taken(id) => {
                batch.put(session_key(session, UNRELEASED, &id.get().to_be_bytes()), Vec::new());
            }
            Change::Finished(id) => {
                batch.remove(session_key(session, UNRELEASED, &id.get().to_be_bytes()));
            }
        }
    }

    /// Adds a reference to the message's body, writing the body if it is new. Returns the body's number.
    fn refer(
        &mut self,
        moment: Moment,
        message: &Arc<Message>,
        number: Option<u64>,
        batch: &mut Batch,
    ) -> u64 {
        let body = number.unwrap_or_else(|| self.give_number(message));
        if self.references.add(body) {
            batch.put_new(body_key(body), record::encode_with(message, &MessageRecord::of(message, moment)));
        }
        self.bodies.add(body, message);
        body
    }

    fn give_number(&mut self, message: &Message) -> u64 {
        self.last_body += 1;
        message.set_stored_as(self.last_body);
        self.last_body
    }

    /// Returns the message with this number: from memory if it is there, otherwise decoded from `stored`.
    fn message(&mut self, moment: Moment, number: u64, stored: &[u8]) -> Result<Arc<Message>, Malformed> {
        if let Some(message) = self.bodies.get(number) {
            return Ok(message);
        }
        let message = record::decode::<MessageRecord<'_>>(stored, "message")?.to_message(moment)?;
        message.set_stored_as(number);
        self.bodies.add(number, &message);
        Ok(message)
    }

    fn give_up(&mut self, body: Option<u64>, batch: &mut Batch) {
        if let Some(body) = body.filter(|body| self.references.remove(*body)) {
            batch.remove(body_key(body));
        }
    }

    /// Removes all keys with this prefix and releases the bodies they refer to. `stored` must include all
    /// such keys in the store.
    fn remove_below(&mut self, prefix: &[u8], stored: &[Stored], batch: &mut Batch) {
        // The batch's entry for a key overrides the stored one.
        let stored = stored.iter().filter(|(key, _)| batch.get(key).is_none());
        let mut found: Vec<Stored> = stored.cloned().collect();
        found.extend(batch.set_below(prefix));
        for (key, value) in found {
            match record::split_session_key(&key) {
                Ok((_, COPY, _)) => self.give_up(body_of(&value), batch),
                Ok((session, FLIGHT, place)) => {
                    _ = record::number_of(place).is_ok_and(|place| self.flights.end(session, place));
                }
                _ => {}
            }
            batch.remove(key);
        }
    }
}

/// Removes the copies that reach their clients within these writes, before anything is encoded. The batch would leave
/// them out anyway.
pub(super) fn cancel_delivered(writes: &mut VecDeque<Write>) {
    let mut delivered: HashMap<(u64, u64), &mut Option<Arc<Message>>> = HashMap::new();
    for write in writes.iter_mut().rev() {
        let Write::Changes { session, changes } = write else { continue };
        for change in changes.iter_mut().rev() {
            if let Change::Kept { place, .. } = *change {
                if let Some(message) = delivered.remove(&(*session, place)) {
                    // The end of a delivery that has not begun changes nothing.
                    (*change, *message) = (Change::Gone { place, message: None }, None);
                }
            } else if let Change::Gone { place, message } = change
                && message.as_ref().is_some_and(|message| message.stored_as().is_none())
            {
                delivered.insert((*session, *place), message);
            }
        }
    }
}

/// A key and its value.
type Stored = (Vec<u8>, Vec<u8>);

fn copy_key(session: u64, place: u64) -> Vec<u8> {
    session_key(session, COPY, &place.to_be_bytes())
}

/// The body to which a copy refers, if it has no message inside.
fn body_of(copy: &[u8]) -> Option<u64> {
    let copy: CopyRecord<'_> = record::decode(copy, "copy").ok()?;
    Some(copy.body).filter(|body| *body != INSIDE)
}

/// The latest value of a key, committed or not.
fn look_up(engine: &mut dyn Engine, batch: &Batch, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
    match batch.get(key) {
        Some(value) => Ok(value.map(<[u8]>::to_vec)),
        None => engine.get(key),
    }
}

/// The latest values of many keys, which must be sorted.
fn look_up_all(
    engine: &mut dyn Engine,
    batch: &Batch,
    keys: &[Vec<u8>],
) -> Result<Vec<Option<Vec<u8>>>, EngineError> {
    let committed: Vec<Vec<u8>> = keys.iter().filter(|key| batch.get(key).is_none()).cloned().collect();
    let mut committed = engine.get_all(&committed)?.into_iter();
    let last_word = |key: &Vec<u8>| match batch.get(key) {
        Some(value) => value.map(<[u8]>::to_vec),
        None => committed.next().flatten(),
    };
    Ok(keys.iter().map(last_word).collect())
}

/// Reads a session's messages at these sorted queue positions, like [`read_copy`] for each.
pub(super) fn read_copies(
    scribe: &mut Scribe,
    engine: &mut dyn Engine,
    batch: &Batch,
    moment: Moment,
    session: u64,
    places: &[u64],
) -> Result<Vec<ReadCopy>, EngineError> {
    let keys: Vec<Vec<u8>> = places.iter().map(|place| copy_key(session, *place)).collect();
    let copies = look_up_all(engine, batch, &keys)?;
    let numbers: BTreeSet<u64> = copies.iter().flatten().filter_map(|copy| body_of(copy)).collect();
    let keys: Vec<Vec<u8>> = numbers.iter().map(|number| body_key(*number)).collect();
    let mut messages = HashMap::new();
    for (number, body) in numbers.into_iter().zip(look_up_all(engine, batch, &keys)?) {
        let body = body.ok_or(Malformed("message"))?;
        messages.insert(number, scribe.message(moment, number, &body)?);
    }
    let read = |(place, copy): (&u64, Option<Vec<u8>>)| {
        let Some(copy) = copy else { return Ok((*place, Err(Absent::Gone))) };
        let (copy, message) = record::decode_copy(&copy)?;
        let message = match message {
            Some(message) => read_inside(moment, &message)?,
            None => Arc::clone(messages.get(&copy.body).ok_or(Malformed("message"))?),
        };
        Ok((*place, Ok(copy.to_queued(message)?)))
    };
    places.iter().zip(copies).map(read).collect()
}

/// The message that is retained for a topic, committed or not; `None` when there is none.
pub(super) fn read_retained(
    engine: &mut dyn Engine,
    batch: &Batch,
    moment: Moment,
    topic: &TopicName,
) -> Result<Option<Arc<Message>>, EngineError> {
    let Some(record) = look_up(engine, batch, &retained_key(topic.as_str()))? else { return Ok(None) };
    let record: RetainedRecord<'_> = record::decode(&record, "retained message")?;
    Ok(record.message.map(|message| message.to_message(moment)).transpose()?)
}

/// Reads a message for another node.
pub(super) fn read_spooled(
    engine: &mut dyn Engine,
    batch: &Batch,
    moment: Moment,
    peer: u128,
    place: LogPosition,
) -> Result<Option<Spooled>, EngineError> {
    let key = spooled_key(peer, place);
    let Some(record) = look_up(engine, batch, &key)? else { return Ok(None) };
    let record: SpooledRecord<'_> = record::decode(&record, "message for another node")?;
    Ok(Some(record.to_spooled(&key, moment)?))
}

/// Reads a session's message at a queue position, committed or not; `None` if there is none.
pub(super) fn read_copy(
    scribe: &mut Scribe,
    engine: &mut dyn Engine,
    batch: &Batch,
    moment: Moment,
    session: u64,
    place: u64,
) -> Result<Option<Queued>, EngineError> {
    let Some(copy) = look_up(engine, batch, &copy_key(session, place))? else { return Ok(None) };
    let (copy, message) = record::decode_copy(&copy)?;
    if let Some(message) = message {
        return Ok(Some(copy.to_queued(read_inside(moment, &message)?)?));
    }
    let body = look_up(engine, batch, &body_key(copy.body))?.ok_or(Malformed("message"))?;
    Ok(Some(copy.to_queued(scribe.message(moment, copy.body, &body)?)?))
}

/// The message inside a copy.
fn read_inside(moment: Moment, message: &MessageRecord<'_>) -> Result<Arc<Message>, Malformed> {
    let message = message.to_message(moment)?;
    message.set_stored_as(IS_INSIDE);
    Ok(message)
}

fn read_below(engine: &mut dyn Engine, prefix: &[u8], into: &mut Vec<Stored>) -> Result<(), EngineError> {
    engine.scan(prefix, &mut |key, value| into.push((key.to_vec(), value.to_vec())))
}

fn encode_head(head: &Head, moment: Moment) -> Vec<u8> {
    let snapshot = head.encode_snapshot(moment.now);
    record::encode(&HeadRecord {
        client: head.client.as_str(),
        epoch: head.epoch.into(),
        clean_since: head.clean_since.map(Into::into),
        is_away: head.away.is_some(),
        written_ms: moment.unix_ms,
        snapshot: &snapshot,
    })
}
