//! `[log]`: logging.

use std::path::PathBuf;

use flockmq_runtime::logs::file::Rotation;
use tracing_subscriber::EnvFilter;

use super::error::ConfigError;
use super::kind::{Fit, boolean, bytes, integer, path, text, word};
use super::section::{Place, Reader};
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
    /// The log file; `None` logs to stdout.
    pub file: Option<PathBuf>,
    /// The moment at which a new file begins.
    pub rotation: Rotation,
    /// The number of older files that are kept.
    pub keep: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            level: "info".to_owned(),
            format: Format::Text,
            connections: false,
            file: None,
            rotation: Rotation::Size(100 << 20),
            keep: 7,
        }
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

/// Returns the settings, and the source location of `file`.
pub(super) fn read(reader: &mut Reader) -> Result<(Settings, Place), ConfigError> {
    let mut settings = Settings::default();
    let mut section = reader.section("log")?;
    section.fill("level", level, &mut settings.level)?;
    section.fill("format", word(&[("text", Format::Text), ("json", Format::Json)]), &mut settings.format)?;
    section.fill("connections", boolean, &mut settings.connections)?;
    let file = section.fill("file", |node| path(node).map(Some), &mut settings.file)?;
    section.fill("rotation", rotation, &mut settings.rotation)?;
    section.fill("keep", integer(1..=1_000), &mut settings.keep)?;
    reader.close(section);
    Ok((settings, file))
}

fn rotation(node: &Node) -> Fit<Rotation> {
    let named = word(&[("daily", Rotation::Daily), ("never", Rotation::Never)])(node);
    let size = || bytes(1_024..=u64::MAX)(node).map(Rotation::Size);
    let expected = "expected \"daily\", \"never\" or a size of at least 1KiB, such as \"100MiB\"";
    named.or_else(|_| size()).map_err(|_| expected.to_owned().into())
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
