//! The pair of clocks by which deadlines are converted between memory and disk.

use std::time::Instant;

/// One instant on both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// For everything in memory.
    pub now: Instant,
    /// For everything on disk, in milliseconds since 1970.
    pub unix_ms: u64,
}
