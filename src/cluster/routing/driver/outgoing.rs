//! A whole table on its way to a peer, made and sent a slice at a time.

use super::RoutingDriver;
use crate::cluster::frame::ControlFrame;
use crate::cluster::link::LinkError;
use crate::cluster::node_id::NodeId;
use crate::cluster::routing::snapshot::SnapshotFrames;
use crate::cluster::routing::table::{Scan, Scanned};
use crate::log_position::LogPosition;

/// A table on its way.
pub(super) enum Outgoing {
    /// It is being collected.
    Scan(Scan),
    /// It is being sent.
    Frames(SnapshotFrames),
}

/// What one more step came to.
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

    /// Collects a little more, or appends the next frame. A few milliseconds of work at the most, but for one moment
    /// in between.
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
