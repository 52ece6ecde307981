//! Corrects timestamps written while the wall clock was wrong, once the clock is set, so that the node's next
//! incarnation does not misread them.
//!
//! Only corrections soon after startup are followed: a machine without a real-time clock gets network time
//! within seconds or minutes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::batch::Batch;
use super::engine::{Engine, EngineError};
use super::moment::Moment;
use super::record::{
    self, BANNED, BODY, BanRecord, COPY, CopyRecord, DELAYED, DelayedRecord, HEAD, HeadRecord, Malformed,
    MessageRecord, RETAINED, RetainedRecord, SESSION, SPOOLED, SpooledRecord,
};

/// Time after the start in which corrections of the clock are followed.
const FOLLOWED_MAX: Duration = Duration::from_secs(15 * 60);
/// Most timestamped entries tracked; beyond this, tracking stops.
const ENTRIES_MAX: usize = 1 << 16;
/// Least change of the clock that counts as a correction.
const JUMP_MS_MIN: u64 = 1_000;

/// The timestamped entries written by this incarnation.
#[derive(Debug, Default)]
pub(super) struct Redating {
    /// Clock readings at startup and at the latest correction; `None` once tracking has stopped.
    looks: Option<[Moment; 2]>,
    keys: BTreeSet<Vec<u8>>,
}

impl Redating {
    pub(super) fn new(moment: Moment) -> Self {
        Self { looks: Some([moment; 2]), keys: BTreeSet::new() }
    }

    /// Tracks the timestamped entries of a committed batch.
    pub(super) fn on_commit(&mut self, batch: &Batch) {
        if self.looks.is_none() {
            return;
        }
        for (key, value) in batch.dated() {
            let mut dated = value.and_then(|value| Dated::read(key, value).ok().flatten());
            match dated.as_mut().is_some_and(|dated| !dated.times().is_empty()) {
                true => _ = self.keys.insert(key.to_vec()),
                false => _ = self.keys.remove(key),
            }
        }
        if ENTRIES_MAX < self.keys.len() {
            *self = Self::default();
        }
    }

    /// Adds corrected entries to the batch if the wall clock has jumped.
    ///
    /// # Errors
    /// The store cannot be read. The call can be retried.
    pub(super) fn look(
        &mut self,
        engine: &mut dyn Engine,
        moment: Moment,
        batch: &mut Batch,
    ) -> Result<(), EngineError> {
        let Some([started, last]) = self.looks else { return Ok(()) };
        let passed = moment.now.saturating_duration_since(last.now).as_millis();
        let expected = last.unix_ms.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX));
        if JUMP_MS_MIN <= moment.unix_ms.abs_diff(expected) {
            let by = moment.unix_ms.wrapping_sub(expected).cast_signed();
            let mut entries = Vec::new();
            for key in &self.keys {
                let value = match batch.get(key) {
                    Some(value) => value.map(<[u8]>::to_vec),
                    None => engine.get(key)?,
                };
                entries.extend(value.map(|value| (key.clone(), value)));
            }
            for (key, value) in entries {
                if let Some(mut dated) = Dated::read(&key, &value)? {
                    dated.times().into_iter().for_each(|time| *time = time.saturating_add_signed(by));
                    batch.put(key, dated.encode());
                }
            }
            self.looks = Some([started, moment]);
        }
        if FOLLOWED_MAX < moment.now.saturating_duration_since(started.now) {
            *self = Self::default();
        }
        Ok(())
    }
}

/// A record of a kind that contains timestamps.
enum Dated<'a> {
    Message(MessageRecord<'a>),
    Delayed(DelayedRecord<'a>, Option<&'a str>),
    Retained(RetainedRecord<'a>),
    Spooled(SpooledRecord<'a>),
    Ban(BanRecord<'a>),
    Session(HeadRecord<'a>),
    Copy(Box<(CopyRecord<'a>, MessageRecord<'a>)>),
}

impl<'a> Dated<'a> {
    fn read(key: &[u8], value: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let kind = key.first().copied().unwrap_or_default();
        Ok(Some(match kind {
            BODY => Self::Message(record::decode(value, "message")?),
            DELAYED => {
                let (delayed, author) = DelayedRecord::decode(value)?;
                Self::Delayed(delayed, author)
            }
            RETAINED => Self::Retained(record::decode(value, "retained message")?),
            SPOOLED => Self::Spooled(record::decode(value, "message for another node")?),
            BANNED => Self::Ban(record::decode(value, "ban")?),
            SESSION => match record::split_session_key(key)? {
                (_, HEAD, _) => Self::Session(record::decode(value, "session")?),
                (_, COPY, _) => match record::decode_copy(value)? {
                    (copy, Some(message)) => Self::Copy(Box::new((copy, message))),
                    (_, None) => return Ok(None),
                },
                _ => return Ok(None),
            },
            _ => return Ok(None),
        }))
    }

    /// All timestamps in the record.
    fn times(&mut self) -> Vec<&mut u64> {
        let (own, message) = match self {
            Self::Message(message) => (None, Some(message)),
            Self::Delayed(delayed, _) => (Some(&mut delayed.due_ms), Some(&mut delayed.message)),
            Self::Retained(retained) => (None, retained.message.as_mut()),
            Self::Spooled(spooled) => (Some(&mut spooled.until_ms), Some(&mut spooled.message)),
            Self::Ban(ban) => (ban.until_ms.as_mut(), None),
            Self::Session(head) => (head.is_away.then_some(&mut head.written_ms), None),
            Self::Copy(copy) => (None, Some(&mut copy.1)),
        };
        own.into_iter().chain(message.and_then(|message| message.expires_ms.as_mut())).collect()
    }

    fn encode(&self) -> Vec<u8> {
        match self {
            Self::Message(record) => record::encode(record),
            Self::Delayed(record, author) => record.encode(*author),
            Self::Retained(record) => record::encode(record),
            Self::Spooled(record) => record::encode(record),
            Self::Ban(record) => record::encode(record),
            Self::Session(record) => record::encode(record),
            Self::Copy(copy) => record::encode(copy),
        }
    }
}
