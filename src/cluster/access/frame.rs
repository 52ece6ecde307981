//! The frames that replicate users, access rules and API keys.

use serde::{Deserialize, Serialize};

use super::table::BUCKETS;
use super::{AccessEntry, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::frame::{CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, get, put};

/// Feature bit: replication of users, access rules and API keys.
pub(super) const FEATURE_ACCESS: u64 = 1 << 23;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[Kinds::control(ENTRIES..=STATE, "access").announced_by(FEATURE_ACCESS)];

const ENTRIES: u8 = 0x36;
const STATE: u8 = 0x37;

/// Most entries in one frame.
pub(super) const ENTRIES_PER_FRAME_MAX: usize = 256;
/// Bytes of keys and values after which a sender adds no further entry to a frame.
pub(super) const FRAME_BYTES: usize = 64 << 10;
const _: () = assert!(
    FRAME_BYTES + KEY_BYTES_MAX + VALUE_BYTES_MAX + ENTRIES_PER_FRAME_MAX * 64 < CONTROL_FRAME_LEN_MAX
);

/// A control frame about users, access rules and API keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessFrame {
    /// The first frame on a connection: the number and digest of each of the sender's buckets that has entries.
    Digests(Vec<(u8, u64)>),
    /// Entries that the receiver may lack.
    Entries {
        /// The entries.
        entries: Vec<AccessEntry>,
        /// The number of the sender's last change, if the receiver has the sender's whole table with this frame.
        complete: Option<u64>,
    },
    /// The receiver's table up to this change is in force at the sender, and stored there.
    Confirmed(u64),
}

#[derive(Serialize, Deserialize)]
enum WireState {
    Digests(Vec<(u8, u64)>),
    Confirmed(u64),
}

impl ControlFrame for AccessFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Digests(digests) => put(out, STATE, &WireState::Digests(digests.clone())),
            Self::Entries { entries, complete } => put(out, ENTRIES, &(entries, complete)),
            Self::Confirmed(number) => put(out, STATE, &WireState::Confirmed(*number)),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        match kind {
            ENTRIES => {
                let (entries, complete): (Vec<AccessEntry>, _) = get(body)?;
                if ENTRIES_PER_FRAME_MAX < entries.len() {
                    return Err(FrameError::Body("too many access entries"));
                }
                if !entries.iter().all(AccessEntry::is_within_limits) {
                    return Err(FrameError::Body("access entry"));
                }
                Ok(Self::Entries { entries, complete })
            }
            STATE => match get(body)? {
                WireState::Digests(all) if BUCKETS < all.len() => Err(FrameError::Body("too many digests")),
                WireState::Digests(all) => Ok(Self::Digests(all)),
                WireState::Confirmed(number) => Ok(Self::Confirmed(number)),
            },
            _ => Err(FrameError::Kind(kind)),
        }
    }
}
