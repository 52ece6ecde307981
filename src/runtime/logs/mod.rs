//! The log of the process: its levels, which operators change at run time, and its file.

pub mod file;
pub mod levels;
#[doc(hidden)]
pub mod target;

use std::sync::LazyLock;

use prometheus_client::metrics::counter::Counter;

/// Lines that were not written to the log file, because its queue was full or the disk refused them.
pub static LINES_DROPPED: LazyLock<Counter> = LazyLock::new(Counter::default);
