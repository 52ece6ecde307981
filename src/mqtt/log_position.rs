//! A position in a log that one node writes over all its incarnations: its routes, or the messages that it spools for a peer.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A position in one owner's log: the first `seq` changes of its `incarnation`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// Increases with every start of the owner; 0 means none.
    pub incarnation: u64,
    /// Number of changes in that incarnation. Changes are numbered from 1.
    pub seq: u64,
}

impl LogPosition {
    /// The position before all others, used for an unknown owner.
    pub const NONE: Self = Self { incarnation: 0, seq: 0 };

    /// After everything.
    pub const MAX: Self = Self { incarnation: u64::MAX, seq: u64::MAX };

    /// The start of an incarnation, before its first change.
    #[must_use]
    pub const fn start_of(incarnation: u64) -> Self {
        Self { incarnation, seq: 0 }
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.incarnation, self.seq)
    }
}
