//! The heartbeat of a control stream.

use super::{ControlFrame, FrameError, Kinds, get, put};

/// The kinds of these frames.
pub(crate) const KINDS: &[Kinds] =
    &[Kinds::control(PING..=PING, "ping"), Kinds::control(PONG..=PONG, "pong")];

const PING: u8 = 0x08;
const PONG: u8 = 0x09;

/// A sign of life: the dialer pings, and the other end answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    /// Asks for a pong with the same number.
    Ping(u64),
    /// Answers a ping.
    Pong(u64),
}

impl ControlFrame for Heartbeat {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Ping(number) => put(out, PING, number),
            Self::Pong(number) => put(out, PONG, number),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            PING => Self::Ping(get(body)?),
            PONG => Self::Pong(get(body)?),
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}
