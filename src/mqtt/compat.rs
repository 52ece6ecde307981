//! The names that earlier versions had and that have since been renamed or moved. Each forwards to its successor.
//!
//! The package `flockmq` exports them at their old paths. No code of the broker uses them.

use crate::log_position::LogPosition;
#[deprecated(since = "0.2.0", note = "use `message::DeliveryOutcome`")]
pub use crate::message::DeliveryOutcome as Settled;
use crate::session::{History, Session, Snapshot};
#[deprecated(since = "0.2.0", note = "use `message::DurabilityWait`")]
pub type Pledge = crate::message::DurabilityWait;

impl Session {
    #[deprecated(since = "0.2.0", note = "use `widen_dedup_window`")]
    pub fn doubt(&mut self) {
        self.widen_dedup_window();
    }

    #[deprecated(since = "0.2.0", note = "use `narrow_dedup_window`")]
    pub fn trust(&mut self) {
        self.narrow_dedup_window();
    }
}

impl Snapshot {
    #[deprecated(since = "0.2.0", note = "use `widen_dedup_window`")]
    pub fn doubt(&mut self) {
        self.widen_dedup_window();
    }

    #[deprecated(since = "0.2.0", note = "use `is_widened`")]
    #[must_use]
    pub fn is_doubted(&self) -> bool {
        self.is_widened()
    }

    /// Leaves out the acknowledged messages and the retained ones that are still to come.
    #[deprecated(since = "0.2.0", note = "send the whole snapshot: every released node reads it")]
    pub fn reduce(&mut self) {
        self.history = History::default();
        self.outstanding = Vec::new();
    }
}

impl LogPosition {
    /// Returns the dot of the change with which `node`, a `NodeId`, reached this position.
    #[must_use]
    pub fn dot<Node>(self, node: Node) -> <Self as DotOf<Node>>::Dot
    where
        Self: DotOf<Node>,
    {
        self.dot_of(node)
    }
}

/// Lets the cluster supply the body of [`LogPosition::dot`], whose types this crate does not know.
pub trait DotOf<Node> {
    /// The dot of the library `crdts`.
    type Dot;

    /// Returns the dot of the change with which `node` reached this position.
    fn dot_of(self, node: Node) -> Self::Dot;
}
