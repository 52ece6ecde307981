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
    Scan { scan: Box<Scan>, has_all: bool },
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
        routing
            .routes
            .read()
            .start_scan(owner)
            .map(|scan| Self::Scan { scan: Box::new(scan), has_all: false })
    }

    /// Collects one more slice or appends the next frame. Each step takes at most a few milliseconds.
    pub(super) fn encode_next(
        &mut self,
        routing: &RoutingDriver,
        out: &mut Vec<u8>,
    ) -> Result<Step, LinkError> {
        match self {
            Self::Scan { scan, has_all: true } => {
                if let Some(snapshot) = scan.settle() {
                    *self = Self::Frames(SnapshotFrames::of_packed(snapshot));
                }
                Ok(Step::More)
            }
            Self::Scan { scan, has_all } => {
                let scanned = routing.routes.read().scan(scan);
                *has_all = scanned == Scanned::All;
                Ok(if scanned == Scanned::Gone { Step::Gone } else { Step::More })
            }
            Self::Frames(frames) => {
                let Some(frame) = frames.next() else { return Ok(Step::Sent(frames.leads_to())) };
                frame.encode(out)?;
                Ok(Step::More)
            }
        }
    }
}
