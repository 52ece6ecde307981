//! The frame that replicates bans.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{BANNED_BYTES_MAX, BANS_PER_FRAME_MAX, Ban, REASON_BYTES_MAX};
use crate::frame::{ControlFrame, FrameError, Kinds, get, put};
use crate::stamp::Stamp;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[Kinds::control(BANS..=BANS, "bans")];

const BANS: u8 = 0x3e;

/// The control frame of bans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BanFrame {
    /// The ban table.
    Bans(Vec<Ban>),
}

impl ControlFrame for BanFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Bans(bans) => put(out, BANS, &bans.iter().map(WireBan::of).collect::<Vec<_>>()),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            BANS => Self::Bans(into_bans(get(body)?)?),
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}

#[derive(Serialize, Deserialize)]
struct WireBan<'a> {
    who: &'a str,
    stamp: Stamp,
    left_ms: Option<u64>,
    reason: &'a str,
    is_lifted: bool,
}

impl<'a> WireBan<'a> {
    fn of(ban: &'a Ban) -> Self {
        Self {
            who: &ban.who,
            stamp: ban.stamp,
            left_ms: ban.left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
            reason: &ban.reason,
            is_lifted: ban.is_lifted,
        }
    }

    fn into_ban(self) -> Result<Ban, FrameError> {
        let Self { who, stamp, left_ms, reason, is_lifted } = self;
        if BANNED_BYTES_MAX < who.len() || REASON_BYTES_MAX < reason.len() {
            return Err(FrameError::Body("too long a ban"));
        }
        let left = left_ms.map(Duration::from_millis);
        Ok(Ban { who: who.to_owned(), stamp, left, reason: reason.to_owned(), is_lifted })
    }
}

fn into_bans(wire: Vec<WireBan<'_>>) -> Result<Vec<Ban>, FrameError> {
    if BANS_PER_FRAME_MAX < wire.len() {
        return Err(FrameError::Body("too many bans"));
    }
    wire.into_iter().map(WireBan::into_ban).collect()
}
