//! Storage settings.

use std::time::Duration;

/// The durability that an acknowledgement guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Acknowledge after the data is synced to disk, so nothing acknowledged is lost.
    #[default]
    Sync,
    /// Acknowledge at once. Data is synced within [`Settings::flush_interval`].
    Async,
    /// Acknowledge at once and never sync. Written data survives a crash of the process, but not of the
    /// system.
    None,
}

impl Durability {
    /// The names used in the configuration.
    pub const WORDS: &'static [(&'static str, Self)] =
        &[("sync", Self::Sync), ("async", Self::Async), ("none", Self::None)];
}

/// Settings of the store.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The durability that an acknowledgement guarantees.
    pub durability: Durability,
    /// Time between commits with [`Durability::Async`], and thus the most that a power failure can lose.
    pub flush_interval: Duration,
    /// Bytes of memory for the retained messages that are read at the start; the others stay on the disk.
    pub retained_memory_max: usize,
    /// Disk space reserved for deletions, in bytes; `None` derives it from the disk's size.
    pub disk_reserve: Option<u64>,
    /// Time between two background reads of the whole store on a node with standbys; zero for none.
    pub scrub_interval: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            durability: Durability::default(),
            flush_interval: Duration::from_millis(200),
            retained_memory_max: 1 << 30,
            disk_reserve: None,
            scrub_interval: Duration::from_hours(24),
        }
    }
}
