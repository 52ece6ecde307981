//! `[log]`: logging.

use std::path::{Path, PathBuf};

use flockmq_runtime::logs::file::Rotation;
use tracing_subscriber::EnvFilter;

use super::environment::overlay_environment;
use super::error::ConfigError;
use super::keys::operations as key;
use super::kind::{Fit, bytes, path, text, word};
use super::section::{Place, Reader};
use super::tree::{Node, salvage_file};
use super::{FILE_BYTES_MAX, Overrides, text_file};

pub(super) const FORMATS: &[(&str, Format)] = &[("text", Format::Text), ("json", Format::Json)];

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
    key::LOG.read(&mut section, &mut settings)?;
    let file = section.place_of(key::LOG_FILE);
    reader.close(section);
    Ok((settings, file))
}

/// The log's file and format in a configuration that is refused, as far as they can be read.
pub(crate) fn salvage(
    file: Option<&Path>,
    environment: impl Iterator<Item = (String, String)>,
    flags: &Overrides,
) -> Option<Settings> {
    let read = |file: &Path| {
        let bytes = text_file::read_bytes(file, FILE_BYTES_MAX).ok()?;
        Some(salvage_file(&file.display().to_string(), &text_file::decode(&bytes).ok()?))
    };
    // A pipe cannot be read a second time.
    let mut root = file.filter(|file| file.is_file()).and_then(read).unwrap_or_default();
    // The caller reports the first error, so further ones are passed over.
    _ = overlay_environment(&mut root, environment);
    _ = flags.overlay(&mut root);
    let mut section = Reader::new(root).section("log").ok()?;
    // A rotation by default values could delete files that are to be kept.
    let mut settings = Settings { rotation: Rotation::Never, ..Settings::default() };
    section.fill_optional(key::LOG_FILE, path, &mut settings.file).ok()?;
    _ = section.fill(key::LOG_FORMAT, word(FORMATS), &mut settings.format);
    Some(settings)
}

pub(super) fn rotation(node: &Node) -> Fit<Rotation> {
    let named = word(&[("daily", Rotation::Daily), ("never", Rotation::Never)])(node);
    let size = || bytes(1_024..=u64::MAX)(node).map(Rotation::Size);
    let expected = "expected \"daily\", \"never\" or a size of at least 1KiB, such as \"100MiB\"";
    named.or_else(|_| size()).map_err(|_| expected.to_owned().into())
}

pub(super) fn level(node: &Node) -> Fit<String> {
    // Lower-case only the levels, since module names are case-sensitive.
    let lowered = |part: &str| {
        let (module, level) = part.split_at(part.rfind('=').unwrap_or(0));
        format!("{module}{}", level.to_ascii_lowercase())
    };
    let level = text(node)?.trim().split(',').map(lowered).collect::<Vec<_>>().join(",");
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
