//! A worker's connection to its session. The steps are those of MQTT, with Packet Identifiers that outlive the
//! connection, so a bridge to another broker can relay QoS 2 without state of its own.

use flockmq_mqtt::codec::{PacketId, ReasonCode};

use super::BoxFuture;
use super::event::{Content, DeadLetter, Event};
use crate::metrics::DropReason;

/// A worker's connection to its session. One task may receive while others send.
pub trait WorkerSession: Send + Sync + 'static {
    /// Waits for at least one step, and appends all that are ready. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// The connection has ended. The next one gets all unacknowledged events again, in their order.
    fn receive<'a>(&'a self, steps: &'a mut Vec<FromBroker>) -> BoxFuture<'a, Result<(), SessionClosed>>;

    /// Hands over steps in their order. A call with a [`ToBroker::Publish`] waits while the broker pauses publishers.
    ///
    /// # Errors
    /// The connection has ended.
    fn send(&self, steps: Vec<ToBroker>) -> BoxFuture<'_, Result<(), SessionClosed>>;

    /// Queues for this worker the retained messages that its bridge selects, in slices: those of these topics, or all.
    ///
    /// # Errors
    /// The connection has ended.
    fn queue_retained(&self, topics: Option<Vec<String>>) -> BoxFuture<'_, Result<(), SessionClosed>>;

    /// Whether two nodes can run this worker at once, as the sides of a partition do in gossip mode.
    fn may_have_twin(&self) -> bool;

    /// Whether events wait behind those that the worker has received.
    fn has_backlog(&self) -> bool;

    /// The unacknowledged events that have left the queue. Some may not be received yet, because they wait for the disk.
    fn in_flight(&self) -> Box<dyn Iterator<Item = Event>>;

    /// Reads the next waiting events behind a position, and leaves them in the queue. The first position is 0.
    ///
    /// # Errors
    /// The connection has ended.
    fn preview(&self, after: u64) -> BoxFuture<'_, Result<Preview, SessionClosed>>;

    /// Has these events of one [`Preview`] delivered ahead of their turn. Returns false if none was.
    ///
    /// # Errors
    /// The connection has ended.
    fn fetch(&self, positions: Vec<u64>) -> BoxFuture<'_, Result<bool, SessionClosed>>;

    /// Stores dead letters in their order, as far as there is room.
    ///
    /// # Errors
    /// The connection has ended.
    fn set_aside(&self, letters: Vec<SetAside>) -> BoxFuture<'_, Result<Stored, SessionClosed>>;

    /// Queues the chosen dead letters again, or publishes them if they came from the other system.
    ///
    /// # Errors
    /// The connection has ended.
    fn retry<'a>(
        &'a self,
        is_due: &'a (dyn Fn(&DeadLetter) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), SessionClosed>>;

    /// Returns when dead letters may have arrived from another node since this call, as they do after a partition.
    fn dead_letters_arrived(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    /// Whether another member of the cluster may have a rule that this node lacks. `None` stands for any rule.
    /// `origin` is the name of the node that has selected the message.
    fn is_rule_elsewhere(&self, rule: Option<u64>, origin: &str) -> bool;

    /// Whether another member of the cluster may have a rule `in` that this node lacks. This is so while a member is
    /// unreachable, unless the operator has said that its rules are not wanted.
    fn is_incoming_rule_elsewhere(&self) -> bool {
        self.is_rule_elsewhere(None, "")
    }

    /// Drops the chosen dead letters, and returns their number.
    fn discard<'a>(&'a self, _is_unwanted: &'a (dyn Fn(&DeadLetter) -> bool + Sync)) -> BoxFuture<'a, usize> {
        Box::pin(async { 0 })
    }

    /// Records this node's rules `in` in the session. Returns the sources of those that the worker has had on another
    /// node, that this node lacks, and that are not known to have been removed.
    fn reconcile_incoming_rules(&self) -> Vec<String>;

    /// Whether a node with this name is a member, in any state. A standalone node takes every name for its own.
    fn is_member(&self, node: &str) -> bool;

    /// Counts a message from the other system that is not published.
    fn count_drop(&self, reason: DropReason);
}

/// A run of the events that wait in a worker's queue.
#[derive(Clone, Debug, Default)]
pub struct Preview {
    /// The events with their ascending positions.
    pub events: Vec<(u64, Event)>,
    /// The position behind which the next run begins.
    pub through: u64,
    /// Whether the queue ends with this run.
    pub is_last: bool,
}

/// A message on its way to the dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAside {
    /// The message for the topic `dead_letter`.
    pub notice: Option<Content>,
    /// The entry for the worker's dead-letter queue, which gets it unless a persistent subscriber takes the notice.
    pub letter: DeadLetter,
}

/// The outcome of [`WorkerSession::set_aside`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The number of leading letters that are stored.
    pub count: usize,
    /// The reason for which the others are not.
    pub obstacle: String,
}

/// The worker was paused, moved or stopped, or another node has taken its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the worker's session is closed")]
pub struct SessionClosed;

/// A step of the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FromBroker {
    /// The next event of the queue (PUBLISH).
    Deliver {
        /// The Packet Identifier, which every repeat keeps until the event has left the queue.
        id: PacketId,
        /// Whether it was queued at QoS 2, so that a [`FromBroker::Release`] follows the acknowledgement.
        is_exactly_once: bool,
        /// Whether an earlier connection may have received it.
        is_repeat: bool,
        /// The event.
        event: Box<Event>,
    },
    /// The acknowledgement of an event of QoS 2 is stored (PUBREL). The answer is [`ToBroker::Complete`].
    Release(PacketId),
    /// A message of the worker is stored, or refused if the code is an error (PUBACK or PUBREC).
    Published(PacketId, ReasonCode),
    /// The answer to [`ToBroker::Release`] (PUBCOMP).
    Completed(PacketId),
}

/// A step of the worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToBroker {
    /// Removes an event from the queue (PUBACK or PUBREC). Events may be acknowledged in any order.
    Acknowledge(PacketId, Settlement),
    /// The answer to [`FromBroker::Release`] (PUBCOMP).
    Complete(PacketId),
    /// Publishes as a client does. Only a message of QoS 0 has no identifier, and gets no answer.
    Publish(Option<PacketId>, Box<Content>),
    /// Frees the identifier of a message of QoS 2 (PUBREL).
    Release(PacketId),
}

/// The reason for which an event leaves a worker's queue. Only `Delivered` is followed by a [`FromBroker::Release`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The target has acknowledged it.
    Delivered,
    /// The message has become a dead letter, and is counted as `bridge_rejected`.
    Rejected,
    /// The message has QoS 0 and the target is away, which is counted as `offline`.
    Offline,
    /// Its Message Expiry Interval has passed, which is counted as `expired`.
    Expired,
}
