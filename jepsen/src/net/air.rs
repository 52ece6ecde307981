//! Link quality: loss, duplication, corruption and delay of frames.

use serde::Deserialize;

/// The quality of one direction of the link between two nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Air {
    /// Share of frames that are lost, 0 to 1.
    pub(crate) loss: f64,
    /// Share of frames that come twice.
    pub(crate) twice: f64,
    /// Share of frames with one bit changed.
    pub(crate) damage: f64,
    /// Fixed delay of every frame.
    pub(crate) delay_ms: u64,
    /// Maximum additional random delay per frame, which reorders frames.
    pub(crate) jitter_ms: u64,
    /// Bandwidth limit in kilobytes per second; 0 for unlimited.
    pub(crate) kbytes_per_s: u64,
    /// Whether only UDP is affected.
    pub(crate) udp_only: bool,
}
