//! `[black_box]`: the records of the last messages.

use flockmq_runtime::black_box::Settings;

use super::error::ConfigError;
use super::section::Reader;

pub(super) fn read(reader: &mut Reader, mut settings: Settings) -> Result<Settings, ConfigError> {
    let mut section = reader.section("black_box")?;
    section.set("enabled", &mut settings.enabled)?;
    section.set("messages", &mut settings.messages_max)?;
    section.set_limit("max_bytes", &mut settings.bytes_max)?;
    section.set("payload_bytes", &mut settings.payload_bytes)?;
    reader.close(section);
    Ok(settings)
}
