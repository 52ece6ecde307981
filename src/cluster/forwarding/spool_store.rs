//! The cluster's view of this node's disk.

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::SubscriptionFilter;

use super::queue::spool::SpooledMessage;
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The spool store: persists messages for other nodes. Implemented by the broker. A ticket identifies a
/// commit; ticket 0 needs no waiting. Calls never block on the disk.
pub trait SpoolStore: Send + Sync {
    /// Persists a message for this peer and returns its ticket.
    fn keep(&self, peer: NodeId, message: &SpooledMessage) -> u64;

    /// Deletes the messages at these positions.
    fn let_go(&self, peer: NodeId, positions: &[LogPosition]);

    /// Reads the messages at these positions, and calls `then` on any thread with those that are readable, in order.
    fn read(
        &self,
        _peer: NodeId,
        _positions: Vec<LogPosition>,
        then: Box<dyn FnOnce(Vec<SpooledMessage>) + Send>,
    ) {
        then(Vec::new());
    }

    /// Whether [`Self::read`] works, and the disk takes messages now.
    fn takes_overflow(&self) -> bool {
        false
    }

    /// Persists changes to the subscriptions of a peer's persistent sessions, in order: each filter, and
    /// whether it is subscribed. `at` is the position in the peer's route log after the changes.
    fn note_wanted(&self, peer: NodeId, at: LogPosition, changes: Vec<(SubscriptionFilter, bool)>);

    /// Deletes the peer's subscriptions that were last recorded before this position of its route log.
    fn forget_wanted(&self, peer: NodeId, before: LogPosition);

    /// Records that the Will of another node's client, for the session with this epoch, no longer needs to be
    /// published.
    fn note_spent_will(&self, owner: NodeId, client: &ClientId, epoch: Stamp);

    /// Deletes the record of a spent Will once its owner has learned of it.
    fn forget_spent_will(&self, owner: NodeId, client: &ClientId);

    /// Whether the store is on a disk, and not only at standbys.
    fn has_disk(&self) -> bool;

    /// Whether acknowledgements wait for the disk or for standbys.
    fn is_waited_for(&self) -> bool;

    /// Whether the store is currently refusing all writes.
    fn is_failing(&self) -> bool;

    /// Whether the store is failing or hangs, and the standbys have everything from before that.
    fn is_failing_but_copied(&self) -> bool {
        self.is_failing()
    }

    /// Whether the store is so full that incoming spooled messages must wait at their senders.
    fn is_full(&self) -> bool;
}
