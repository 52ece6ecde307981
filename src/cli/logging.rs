//! Sets up logging.

use std::fmt;
use std::io::{self, IsTerminal};

use flockmq_mqtt::visible::{quoted, visible};
use flockmq_runtime::logs::file::{self, LogFile};
use flockmq_runtime::logs::levels::{self, Levels};
use flockmq_runtime::net::clock::unix_ms;
use tracing::field::{Field, Visit};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::reload::Handle;

use crate::config::log::Format;
use crate::config::{Config, ConfigError};

/// Sends the log to its file or to stdout, so that stderr holds only the one line that says why the process stopped.
pub(super) fn start(config: &Config) -> Result<(), ConfigError> {
    let settings = &config.log;
    let writer = match &settings.file {
        Some(path) => {
            let unusable =
                |error| config.places.error("log.file", format!("cannot write {}: {error}", path.display()));
            BoxMakeWriter::new(
                LogFile::start(path, settings.rotation, settings.keep, unix_ms).map_err(unusable)?,
            )
        }
        None => BoxMakeWriter::new(io::stdout),
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(Levels::directives_of(&settings.level)))
        .with_writer(writer)
        .with_ansi(settings.file.is_none() && io::stdout().is_terminal());
    // This fails only if logging is already set up, which is fine.
    let _ = match settings.format {
        Format::Text => {
            let builder = builder.fmt_fields(Plain).with_filter_reloading();
            keep(&settings.level, builder.reload_handle());
            builder.try_init()
        }
        Format::Json => {
            let builder = builder.json().flatten_event(true).with_filter_reloading();
            keep(&settings.level, builder.reload_handle());
            builder.try_init()
        }
    };
    Ok(())
}

/// Changes the configured level of the running log.
pub(super) fn set_level(level: &str) {
    if let Some(mut levels) = levels::of_process() {
        levels.configure(level);
    }
}

/// Waits until the last lines are in the log file, before the process ends.
pub(super) fn finish() {
    file::of_process().inspect(|file| file.finish());
}

fn keep<S: 'static>(level: &str, handle: Handle<EnvFilter, S>) {
    // A reload fails only if the log is gone.
    Levels::install(level, Box::new(move |directives| _ = handle.reload(EnvFilter::new(directives))));
}

/// Formats fields as `name=value` after the message. Escapes untrusted text, such as Client Identifiers and
/// topics, so that it cannot forge lines or fields.
struct Plain;

impl<'writer> FormatFields<'writer> for Plain {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut line = Line { writer, is_begun: false, outcome: Ok(()) };
        fields.record(&mut line);
        line.outcome
    }
}

struct Line<'writer> {
    writer: Writer<'writer>,
    is_begun: bool,
    outcome: fmt::Result,
}

impl Line<'_> {
    fn add(&mut self, field: &Field, text: &str) {
        let gap = if std::mem::replace(&mut self.is_begun, true) { " " } else { "" };
        let written = match field.name() {
            "message" => write!(self.writer, "{gap}{}", visible(text)),
            name => write!(self.writer, "{gap}{name}={}", quoted(text)),
        };
        self.outcome = self.outcome.and(written);
    }
}

impl Visit for Line<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn untrusted_text_cannot_inject_log_lines_or_fields() {
        let written = Written::default();
        let sink = written.clone();
        let subscriber = tracing_subscriber::fmt()
            .fmt_fields(Plain)
            .with_ansi(false)
            .without_time()
            .with_target(false)
            .with_writer(move || sink.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            let client = "lamp\n2026-01-01 ERROR all is lost\x1b[31m";
            flockmq_runtime::info!(%client, user = "a b", address = Some(7), nobody = None::<u8>, "client refused");
            flockmq_runtime::info!(client = %"x\" user=\"root", "client refused");
        });
        let text = String::from_utf8(written.0.lock().unwrap().clone()).unwrap();
        assert_eq!(
            text,
            " INFO client refused client=\"lamp\\n2026-01-01 ERROR all is lost\\u{1b}[31m\" user=\"a b\" address=7\n \
             INFO client refused client=\"x\\\" user=\\\"root\"\n"
        );
    }
}
