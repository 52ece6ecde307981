//! Upgrades stores in earlier formats when they are opened.

use super::batch::Batch;
use super::engine::{Engine, EngineError};
use super::moment::Moment;
use super::record::{
    self, COPY, CopyRecord, FORMAT, FORMAT_KEY, Malformed, MessageRecord, SESSION, SPOOLED, body_key,
};

/// The first format that is understood.
pub(super) const OLDEST_FORMAT: u8 = 1;
/// The oldest format whose entries are valid unchanged; later formats only add record variants.
pub(super) const OLDEST_FORMAT_AS_IS: u8 = 3;

/// Converts the store to the current format in one commit, so an interrupted upgrade leaves the old store
/// intact.
///
/// # Errors
/// The store is damaged, or cannot be read or written.
pub(super) fn upgrade(engine: &mut dyn Engine, moment: Moment, from: u8) -> Result<(), EngineError> {
    let mut batch = Batch::default();
    if from < 2 {
        add_sizes(engine, moment, &mut batch)?;
    }
    if from < 3 {
        add_shares(engine, &mut batch)?;
    }
    batch.put(FORMAT_KEY.to_vec(), vec![FORMAT]);
    engine.commit(&batch, true)
}

/// Format 3 appends the target shared subscription to each spooled message; older messages have none.
fn add_shares(engine: &mut dyn Engine, batch: &mut Batch) -> Result<(), EngineError> {
    engine.scan(&[SPOOLED], &mut |key, value| batch.put(key.to_vec(), [value, &[0]].concat()))
}

/// Format 2 appends to each copy its size for queue accounting.
fn add_sizes(engine: &mut dyn Engine, moment: Moment, batch: &mut Batch) -> Result<(), EngineError> {
    let mut copies = Vec::new();
    engine.scan(&[SESSION], &mut |key, value| {
        if matches!(record::split_session_key(key), Ok((_, COPY, _))) {
            copies.push((key.to_vec(), [value, &[0]].concat()));
        }
    })?;
    for (key, value) in copies {
        let copy: CopyRecord<'_> = record::decode(&value, "copy")?;
        let body = engine.get(&body_key(copy.body))?.ok_or(Malformed("message"))?;
        let message = record::decode::<MessageRecord<'_>>(&body, "message")?.to_message(moment)?;
        batch.put(key, record::encode(&CopyRecord::of(copy.body, copy.packet, &copy.to_queued(message)?)));
    }
    Ok(())
}
