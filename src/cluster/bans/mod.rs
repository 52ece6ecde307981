//! Who may not connect, as nodes tell each other. Of two words on one the one with the higher stamp counts, everywhere.

pub mod driver;
pub mod frame;

use std::time::{Duration, Instant};

use super::frame::CONTROL_FRAME_LEN_MAX;
use super::stamp::Stamp;

/// Bans of one frame at most.
pub(super) const BANS_PER_FRAME_MAX: usize = 256;
/// Bytes of whom a ban is for, in its text form.
pub const BANNED_BYTES_MAX: usize = 1_024;
/// Bytes of the reason.
pub const REASON_BYTES_MAX: usize = 1_024;
const _: () =
    assert!(BANS_PER_FRAME_MAX * (BANNED_BYTES_MAX + REASON_BYTES_MAX + 64) < CONTROL_FRAME_LEN_MAX);

/// The last word on somebody.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ban {
    /// Whom it is for, as people write it. A later release may know kinds that this one does not.
    pub who: String,
    /// When and where it was said.
    pub stamp: Stamp,
    /// How long it lasts from now on; `None`: for ever. What is lifted is remembered for so long.
    pub left: Option<Duration>,
    /// For people.
    pub reason: String,
    /// The ban is over before its time.
    pub is_lifted: bool,
}

/// The bans that this node has.
pub trait Bans: Send + Sync {
    /// Some of those that it has got behind `told`, at most `max`, and up to where these go. All are behind 0.
    fn since(&self, now: Instant, told: u64, max: usize) -> (Vec<Ban>, u64);

    /// Takes what a peer has, as far as it is news.
    fn take(&self, now: Instant, bans: Vec<Ban>);
}
