//! An outgoing route snapshot, collected and sent one slice at a time.

use flockmq_mqtt::log_position::LogPosition;

use super::RoutingDriver;
use crate::frame::ControlFrame;
use crate::link::LinkError;
use crate::node_id::NodeId;
use crate::routing::snapshot::SnapshotFrames;
use crate::routing::table::{Scan, Scanned};

/// The state of an outgoing snapshot.
pub(super) enum Outgoing {
    /// The routes are being collected.
    Scan(Scan),
    /// The frames are being sent.
    Frames(SnapshotFrames),
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// There is more to do, even if nothing was appended.
    More,
    /// The last frame was appended before; the peer was sent everything up to this position.
    Sent(LogPosition),
    /// Nothing is known of the owner any more.
    Gone,
}

impl Outgoing {
    /// `None` when nothing is known of the owner.
    pub(super) fn new(routing: &RoutingDriver, owner: NodeId) -> Option<Self> {
        routing.routes.read().start_scan(owner).map(Self::Scan)
    }

    /// Collects one more slice or appends the next frame. Each step takes at most a few milliseconds, except
    /// the switch from collecting to sending.
    pub(super) fn encode_next(
        &mut self,
        routing: &RoutingDriver,
        out: &mut Vec<u8>,
    ) -> Result<Step, LinkError> {
        match self {
            Self::Scan(scan) => {
                let scanned = routing.routes.read().scan(scan);
                match scanned {
                    Scanned::More => {}
                    Scanned::Gone => return Ok(Step::Gone),
                    Scanned::All => {
                        *self = Self::Frames(SnapshotFrames::new(scan.take_snapshot()));
                    }
                }
                Ok(Step::More)
            }
            Self::Frames(frames) => {
                let Some(frame) = frames.next() else { return Ok(Step::Sent(frames.leads_to())) };
                frame.encode(out)?;
                Ok(Step::More)
            }
        }
    }
}
