//! `[opentelemetry]`: the export of spans.

use flockmq_spans::Settings;

use super::error::ConfigError;
use super::kind::{Fit, name, path, text};
use super::section::{Place, Reader};
use super::tree::Node;

/// Returns the settings, and the source location of `endpoint`.
pub(super) fn read(reader: &mut Reader) -> Result<(Settings, Place), ConfigError> {
    let mut settings = Settings::default();
    let mut section = reader.section("opentelemetry")?;
    let place = section.fill("endpoint", endpoint, &mut settings.endpoint)?;
    section.fill("cafile", |node| path(node).map(Some), &mut settings.cafile)?;
    section.fill("service_name", name, &mut settings.service_name)?;
    section.set("sample_percent", &mut settings.sample_percent)?;
    reader.close(section);
    Ok((settings, place))
}

fn endpoint(node: &Node) -> Fit<Option<String>> {
    Ok(Some(Settings::endpoint(text(node)?.trim())?))
}
