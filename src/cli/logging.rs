//! Sets up logging.

use std::fmt;
use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use tracing::field::{Field, Visit};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::reload::Handle;

use crate::config::log::{Format, Settings};
use crate::visible::{quoted, visible};

/// Silences the messages of the storage engine and of the Raft library, which mean nothing to operators.
const QUIET: &str = "fjall=warn,lsm_tree=warn,openraft=off";
/// Keeps the audit log at every level that does not name it.
const AUDIT: &str = "flockmq::audit=info";

/// Replaces the filter of the running log.
static SET_FILTER: OnceLock<Box<dyn Fn(EnvFilter) + Send + Sync>> = OnceLock::new();

/// Sends the log to stdout, so that stderr holds only the one line that says why the process stopped.
pub(super) fn start(settings: &Settings) {
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(&settings.level))
        .with_writer(io::stdout)
        .with_ansi(io::stdout().is_terminal());
    // This fails only if logging is already set up, which is fine.
    let _ = match settings.format {
        Format::Text => {
            let builder = builder.fmt_fields(Plain).with_filter_reloading();
            keep(builder.reload_handle());
            builder.try_init()
        }
        Format::Json => {
            let builder = builder.json().flatten_event(true).with_filter_reloading();
            keep(builder.reload_handle());
            builder.try_init()
        }
    };
}

/// Changes the level of the running log.
pub(super) fn set_level(level: &str) {
    if let Some(set_filter) = SET_FILTER.get() {
        set_filter(filter(level));
    }
}

fn filter(level: &str) -> EnvFilter {
    // The user's directives come later, so they override the others.
    EnvFilter::new(format!("{QUIET},{AUDIT},{level}"))
}

fn keep<S: 'static>(handle: Handle<EnvFilter, S>) {
    // A reload fails only if the log is gone.
    SET_FILTER.get_or_init(|| Box::new(move |filter| _ = handle.reload(filter)));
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
            tracing::info!(%client, user = "a b", address = Some(7), nobody = None::<u8>, "client refused");
            tracing::info!(client = %"x\" user=\"root", "client refused");
        });
        let text = String::from_utf8(written.0.lock().unwrap().clone()).unwrap();
        assert_eq!(
            text,
            " INFO client refused client=\"lamp\\n2026-01-01 ERROR all is lost\\u{1b}[31m\" user=\"a b\" address=7\n \
             INFO client refused client=\"x\\\" user=\\\"root\"\n"
        );
    }
}
