//! Command output: results on stdout, errors as one line on stderr, and progress only on a terminal.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use flockmq_runtime::logs::streams::STDERR;

use super::table;

/// Why a command ends without success.
#[derive(Debug)]
pub(super) enum Failure {
    /// One line that describes the problem and its remedy.
    Message(String),
    /// The reader of stdout has closed the pipe.
    OutputClosed,
}

impl Failure {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self::Message(message.into())
    }
}

impl From<io::Error> for Failure {
    /// Only for errors of writing to stdout.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::Message(format!("cannot write the output: {error}")),
        }
    }
}

/// Prints one line on stderr. A failure to do so cannot be reported and is ignored.
pub(super) fn complain(message: &str) {
    let line = message.replace('\n', "; ");
    STDERR.print(&format!("flockmq: {}", visible(&line)));
}

/// Prints a line on stdout and flushes it.
pub(super) fn say(line: impl Display) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{line}")?;
    Ok(stdout.flush()?)
}

/// A value as indented JSON on stdout.
pub(super) fn say_json(value: &serde_json::Value) -> Result<(), Failure> {
    say(format_args!("{value:#}"))
}

/// A table on stdout, fitted to the width of the terminal; with rules there, plain columns elsewhere.
pub(super) fn say_table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Result<(), Failure> {
    say(table::render(header, rows, table::width(), io::stdout().is_terminal()))
}

/// Like `say_table`. Without rows, prints `nothing` on stderr, and the header only if stdout is not a
/// terminal.
pub(super) fn say_list(header: &[&str], rows: Vec<Vec<String>>, nothing: &str) -> Result<(), Failure> {
    if rows.is_empty() {
        // A failure here cannot be reported.
        _ = writeln!(io::stderr(), "{nothing}");
        if io::stdout().is_terminal() {
            return Ok(());
        }
    }
    say_table(header, rows)
}

/// Escapes untrusted text for display.
pub(super) fn visible(text: &str) -> String {
    flockmq_mqtt::visible::visible(text).into_owned()
}

/// A line on stderr that the next one replaces; silent when stderr is not a terminal.
pub(super) struct Progress {
    is_terminal: bool,
    is_shown: bool,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { is_terminal: io::stderr().is_terminal(), is_shown: false }
    }

    pub(super) fn show(&mut self, text: &str) {
        if self.is_terminal {
            self.is_shown = true;
            let _ = write!(io::stderr(), "\r\x1b[K{}", visible(text));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}
