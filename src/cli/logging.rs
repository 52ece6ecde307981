//! Sets up the outputs of a process that runs a node, so that none of them can block it.

mod panics;
mod values;

use std::io::{self, IsTerminal};

use flockmq_runtime::error;
use flockmq_runtime::logs::file::{self, LogFile};
use flockmq_runtime::logs::levels::{self, Levels};
use flockmq_runtime::logs::streams::{STDERR, STDOUT};
use flockmq_runtime::net::clock::unix_ms;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::reload::Handle;

use self::values::{Plain, ShortJson};
use super::console::{Failure, complain};
use crate::config::log::{Format, Settings};
use crate::config::{Config, ConfigError};

/// Puts a queue in front of stderr, for errors and panics.
pub(super) fn guard_stderr() -> Result<(), Failure> {
    let stderr = STDERR.queued().map_err(|error| Failure::new(format!("cannot start a thread: {error}")))?;
    std::panic::set_hook(Box::new(move |panic| panics::report(&stderr, panic)));
    Ok(())
}

/// Sends the log to its file or to stdout, so that stderr holds only the one line that says why the process stopped.
pub(super) fn start(config: &Config) -> Result<(), ConfigError> {
    open(&config.log).map_err(|error| {
        let output = config.log.file.as_deref().unwrap_or("stdout".as_ref());
        config.places.error("log.file", format!("cannot write {}: {error}", output.display()))
    })
}

/// Like `start`, with the log's settings alone.
pub(super) fn open(settings: &Settings) -> io::Result<()> {
    let writer = match &settings.file {
        Some(path) => BoxMakeWriter::new(LogFile::start(path, settings.rotation, settings.keep, unix_ms)?),
        None => BoxMakeWriter::new(STDOUT.queued()?),
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(&Levels::directives_of(&settings.level)))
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
            let builder =
                builder.json().flatten_event(true).map_event_format(ShortJson).with_filter_reloading();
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

/// Ends the outputs of the process, and waits a limited time for each. The reason of a failure is the last line of
/// stderr and of the log file.
pub(super) fn finish(failure: Option<&str>) {
    if let Some(file) = file::of_process() {
        if let Some(reason) = failure {
            error!(reason, "exiting with an error");
        }
        file.finish();
    }
    STDOUT.finish();
    if let Some(reason) = failure {
        complain(reason);
    }
    STDERR.finish();
}

fn keep<S: 'static>(level: &str, handle: Handle<EnvFilter, S>) {
    // A reload fails only if the log is gone.
    Levels::install(level, Box::new(move |directives| _ = handle.reload(filter(directives))));
}

/// Builds the filter. No directive turns on a library whose lines can quote a database's rows and messages.
fn filter(directives: &str) -> EnvFilter {
    const SILENCED: [&str; 7] =
        ["krafka", "ldap3", "mysql_async", "pulsar", "redis", "tokio_postgres", "tungstenite"];
    let is_kept = |directive: &&str| !SILENCED.iter().any(|name| directive.trim_start().starts_with(name));
    let kept = directives.split(',').filter(is_kept).map(str::to_owned);
    EnvFilter::new(kept.chain(SILENCED.map(|name| format!("{name}=off"))).collect::<Vec<_>>().join(","))
}
