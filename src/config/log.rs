//! `[log]`: logging.

use tracing_subscriber::EnvFilter;

use super::error::ConfigError;
use super::kind::{Fit, boolean, text, word};
use super::section::Reader;
use super::tree::Node;

/// Log settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// A level (`error`, `warn`, `info`, `debug`, `trace`), or a list of them per module with commas between.
    pub level: String,
    /// The format of log lines.
    pub format: Format,
    /// Whether every client connect and disconnect is logged.
    pub connections: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: Format::Text, connections: false }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object on each line.
    Json,
}

pub(super) fn read(reader: &mut Reader) -> Result<Settings, ConfigError> {
    let mut settings = Settings::default();
    let mut section = reader.section("log")?;
    section.fill("level", level, &mut settings.level)?;
    section.fill("format", word(&[("text", Format::Text), ("json", Format::Json)]), &mut settings.format)?;
    section.fill("connections", boolean, &mut settings.connections)?;
    reader.close(section);
    Ok(settings)
}

fn level(node: &Node) -> Fit<String> {
    let level = text(node)?.trim().to_owned();
    // Lower-case only a bare level, since module names are case-sensitive.
    let level = if level.contains('=') { level } else { level.to_ascii_lowercase() };
    let is_word = |part: &str| {
        let level = part.rsplit_once('=').map_or(part, |(_, level)| level);
        matches!(level.trim(), "off" | "error" | "warn" | "info" | "debug" | "trace")
    };
    if EnvFilter::try_new(&level).is_ok() && level.split(',').all(is_word) {
        return Ok(level);
    }
    let expected = "error, warn, info, debug or trace, or a list such as \"info,flockmq::cluster=debug\"";
    Err(format!("expected {expected}, found {level:?}").into())
}
