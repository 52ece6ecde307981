//! Bans as replicated between nodes. For each target, the entry with the higher timestamp wins on every node.

pub mod driver;
pub mod frame;

use std::time::{Duration, Instant};

use super::frame::CONTROL_FRAME_LEN_MAX;
use super::stamp::Stamp;

/// Maximum number of bans in one frame.
pub(super) const BANS_PER_FRAME_MAX: usize = 256;
/// Maximum length of a ban's target in text form, in bytes.
pub const BANNED_BYTES_MAX: usize = 1_024;
/// Maximum length of the reason, in bytes.
pub const REASON_BYTES_MAX: usize = 1_024;
const _: () =
    assert!(BANS_PER_FRAME_MAX * (BANNED_BYTES_MAX + REASON_BYTES_MAX + 64) < CONTROL_FRAME_LEN_MAX);

/// The latest ban entry for one target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ban {
    /// The target of the ban, in text form. A later release may send kinds of target that this one does not
    /// know.
    pub who: String,
    /// The time and node of the change.
    pub stamp: Stamp,
    /// Remaining duration; `None` means forever. A lifted ban is kept as a tombstone for this long.
    pub left: Option<Duration>,
    /// A human-readable reason.
    pub reason: String,
    /// The ban was lifted before it expired.
    pub is_lifted: bool,
}

/// This node's ban list.
pub trait Bans: Send + Sync {
    /// Returns at most `max` bans recorded after the cursor `told`, and the new cursor. Cursor 0 precedes all
    /// bans.
    fn since(&self, now: Instant, told: u64, max: usize) -> (Vec<Ban>, u64);

    /// Merges a peer's bans, keeping the newer entry for each target.
    fn take(&self, now: Instant, bans: Vec<Ban>);
}
