//! The log of the process: its levels, which operators change at run time, and its outputs.

pub mod file;
pub mod levels;
pub mod queue;
pub mod streams;
#[doc(hidden)]
pub mod target;

use std::sync::LazyLock;

use prometheus_client::metrics::counter::Counter;

/// Lines that were not written to the log or to stderr, because the queue was full or the output refused them.
pub static LINES_DROPPED: LazyLock<Counter> = LazyLock::new(Counter::default);
