//! The frames by which a route and its acknowledgement get around a link that has stalled.

use flockmq_mqtt::log_position::LogPosition;

use crate::frame::{ControlFrame, FrameError, Kinds, get, put};
use crate::node_id::NodeId;
use crate::routing::frame::WirePosition;

/// Feature bit: the node relays and responds to these frames.
pub(super) const FEATURE_DETOUR: u64 = 1 << 32;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] =
    &[Kinds::control(REQUEST..=RESPONSE, "route detour").announced_by(FEATURE_DETOUR)];

const REQUEST: u8 = 0x80;
const RESPONSE: u8 = 0x81;

/// A frame between the owner of routes and a peer that lacks some, which a third node relays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DetourFrame {
    /// Asks `peer` to pull the owner's log up to `position` from the relay.
    RouteRequest { owner: NodeId, peer: NodeId, position: LogPosition },
    /// That incarnation of `peer` has the owner's log up to `position`.
    RouteResponse { owner: NodeId, peer: NodeId, incarnation: u64, position: LogPosition },
}

impl DetourFrame {
    /// The node that has written the frame, and the one that it is for.
    pub(super) fn ends(&self) -> (NodeId, NodeId) {
        match *self {
            Self::RouteRequest { owner, peer, .. } => (owner, peer),
            Self::RouteResponse { owner, peer, .. } => (peer, owner),
        }
    }
}

impl ControlFrame for DetourFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match *self {
            Self::RouteRequest { owner, peer, position } => {
                put(out, REQUEST, &(owner, peer, WirePosition::from(position)))
            }
            Self::RouteResponse { owner, peer, incarnation, position } => {
                put(out, RESPONSE, &(owner, peer, incarnation, WirePosition::from(position)))
            }
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        match kind {
            REQUEST => {
                let (owner, peer, position) = get::<(_, _, WirePosition)>(body)?;
                Ok(Self::RouteRequest { owner, peer, position: position.into() })
            }
            RESPONSE => {
                let (owner, peer, incarnation, position) = get::<(_, _, _, WirePosition)>(body)?;
                Ok(Self::RouteResponse { owner, peer, incarnation, position: position.into() })
            }
            _ => Err(FrameError::Kind(kind)),
        }
    }
}
