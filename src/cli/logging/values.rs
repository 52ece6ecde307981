//! The values in a line of the log. Each passes through here, so no place that logs has to escape or shorten the
//! text of a user.

use std::borrow::Cow;
use std::fmt;

use flockmq_mqtt::visible::{quoted, visible};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Longest message or field that is logged whole, before escaping.
const VALUE_BYTES_MAX: usize = 1_024;
/// Bytes that are kept at each end of a longer one.
const END_BYTES: usize = 256;

/// Cuts the middle out of a long value. The end stays, because errors have their cause there.
pub(super) fn shortened(text: &str) -> Cow<'_, str> {
    if text.len() <= VALUE_BYTES_MAX {
        return Cow::Borrowed(text);
    }
    let head = &text[..text.floor_char_boundary(END_BYTES)];
    let tail = &text[text.ceil_char_boundary(text.len() - END_BYTES)..];
    Cow::Owned(format!("{head}…[{} bytes in all]…{tail}", text.len()))
}

/// Shortens the strings in the lines of a JSON format, which offers no hook for the fields of an event.
pub(super) struct ShortJson<F>(pub(super) F);

impl<S, N, F> FormatEvent<S, N> for ShortJson<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        let mut rest = line.as_str();
        while VALUE_BYTES_MAX < rest.len()
            && let Some(start) = rest.find('"')
        {
            let mut strings = serde_json::Deserializer::from_str(&rest[start..]).into_iter::<String>();
            let text = strings.next().and_then(Result::ok).ok_or(fmt::Error)?;
            write!(writer, "{}{}", &rest[..start], serde_json::Value::from(shortened(&text)))?;
            rest = &rest[start + strings.byte_offset()..];
        }
        writer.write_str(rest)
    }
}

/// Formats fields as `name=value` after the message. Escapes untrusted text, such as Client Identifiers and
/// topics, so that it cannot forge lines or fields.
pub(super) struct Plain;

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
        let text = &shortened(text);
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
    use std::io;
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
