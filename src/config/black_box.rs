//! `[black_box]`: the records of the last messages.

use flockmq_runtime::black_box::Settings;

use super::error::ConfigError;
use super::kind::{boolean, bytes, integer};
use super::section::Reader;

pub(super) fn read(reader: &mut Reader, mut settings: Settings) -> Result<Settings, ConfigError> {
    let mut section = reader.section("black_box")?;
    section.fill("enabled", boolean, &mut settings.enabled)?;
    section.fill("messages", integer(1..=1_000_000_000), &mut settings.messages_max)?;
    section.fill_size("max_bytes", 1 << 20..=u64::MAX, &mut settings.bytes_max)?;
    section.fill("payload_bytes", bytes(0..=1_024), &mut settings.payload_bytes)?;
    reader.close(section);
    Ok(settings)
}
