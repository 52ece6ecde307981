//! Implements the standard CRDT traits for the route table. [`Routes::on_delta`] finds gaps through
//! [`CmRDT::validate_op`], and tests check the laws of both traits.
//!
//! As an operation-based CRDT, its operations are log ranges. As a state-based one, it takes each owner's
//! state from the replica that has more of that owner's log. Both are idempotent, and the order between
//! owners does not matter.

use std::convert::Infallible;

use crdts::{CmRDT, CvRDT, Dot, DotRange, VClock};
use flockmq_mqtt::log_position::LogPosition;

use super::position::Writer;
use super::{Delta, Routes};
use crate::node_id::NodeId;

/// The newest change at a position in the log of `node`, as a dot of that incarnation.
pub(crate) fn dot(position: LogPosition, node: NodeId) -> Dot<Writer> {
    Dot::new(Writer { node, incarnation: position.incarnation }, position.seq)
}

impl Routes {
    /// The causal past of the table: for each owner, the dots that were applied.
    #[must_use]
    pub fn clock(&self) -> VClock<Writer> {
        let mut clock = VClock::new();
        for (owner, digest) in self.digests() {
            clock.apply(dot(digest.position, owner));
        }
        clock
    }
}

impl CmRDT for Routes {
    type Op = Delta;
    type Validation = DotRange<Writer>;

    /// Fails with the missing dots when the range would leave a gap.
    fn validate_op(&self, delta: &Delta) -> Result<(), DotRange<Writer>> {
        let have = self.position(delta.owner).unwrap_or(LogPosition::NONE);
        let is_old_life = delta.since.incarnation < have.incarnation;
        let start = if have.incarnation == delta.since.incarnation { have.seq } else { 0 };
        if is_old_life || delta.since.seq <= start {
            return Ok(());
        }
        let actor = Writer { node: delta.owner, incarnation: delta.since.incarnation };
        // The position comes from a peer, and may be the highest number.
        Err(DotRange { actor, counter_range: start + 1..delta.since.seq.saturating_add(1) })
    }

    fn apply(&mut self, delta: Delta) {
        self.on_delta(&delta);
    }
}

impl CvRDT for Routes {
    type Validation = Infallible;

    fn validate_merge(&self, _: &Self) -> Result<(), Infallible> {
        Ok(())
    }

    /// Takes each owner's set from whichever table is further; masks and forgotten owners are local and stay.
    fn merge(&mut self, other: Self) {
        for (owner, digest) in other.digests() {
            let is_ahead = self.position(owner) < Some(digest.position);
            if let (true, Some(snapshot)) = (is_ahead, other.snapshot(owner)) {
                self.on_snapshot(&snapshot);
            }
        }
    }
}
