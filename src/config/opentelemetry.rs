//! `[opentelemetry]`: the export of spans.

use flockmq_spans::Settings;

use super::error::ConfigError;
use super::keys::operations as key;
use super::kind::{Fit, text};
use super::section::{Place, Reader};
use super::tree::Node;

/// Returns the settings, and the source location of `endpoint`.
pub(super) fn read(reader: &mut Reader) -> Result<(Settings, Place), ConfigError> {
    let mut settings = Settings::default();
    let mut section = reader.section("opentelemetry")?;
    key::OPENTELEMETRY.read(&mut section, &mut settings)?;
    let place = section.place_of(key::OPENTELEMETRY_ENDPOINT);
    reader.close(section);
    Ok((settings, place))
}

pub(super) fn endpoint(node: &Node) -> Fit<Option<String>> {
    Ok(Some(Settings::endpoint(text(node)?.trim())?))
}
