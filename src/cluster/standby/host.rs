//! The broker's side of standbys: the calls that the drivers make.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::message::{Message, MessageId};
use flockmq_mqtt::session::{ClientId, QueueStore, ReadCopy, Snapshot};
use flockmq_mqtt::session_log::{Later, Log, SessionCopy};

use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// This node's sessions, as owner and as adopter. Implemented by the broker. A ticket names writes of the store.
pub trait StandbyHost: Send + Sync {
    /// The log for this node's standbys; `None` if it wants none.
    fn log(&self) -> Option<Arc<dyn Log>>;

    /// Starts to restate the delayed messages and the sessions in the log.
    fn begin_fill(&self) -> Box<dyn Filler>;

    /// Starts to repeat the queued messages of these sessions in the log, for the standbys that lack some.
    fn begin_supply(&self, _sessions: &BTreeSet<u64>) -> Option<Box<dyn Filler>> {
        None
    }

    /// The store for the long queues of replicas and of arriving sessions; `None` without a disk.
    fn queue_store(&self) -> Option<Arc<dyn QueueStore>> {
        None
    }

    /// Reads messages of a queue in [`StandbyHost::queue_store`], and passes one result for each position to `then`.
    fn read_staged(&self, _queue: u64, _places: Vec<u64>, _then: Box<dyn FnOnce(Vec<ReadCopy>) + Send>) {}

    /// Starts the adoption of a replica `through` this batch, in place of any earlier one. Returns a ticket.
    fn begin_adoption(&self, owner: NodeId, through: u64, delayed: Vec<(Instant, Later)>) -> u64;

    /// Creates the sessions and advertises their routes. They collect messages, but nobody can claim them yet.
    /// Returns a ticket.
    fn collect(&self, now: Instant, owner: NodeId, sessions: Vec<SessionCopy>) -> u64;

    /// Gives the adopted sessions messages that were spooled for their owner. Returns a ticket.
    fn deliver(&self, now: Instant, owner: NodeId, messages: &[(MessageId, Arc<Message>)]) -> u64;

    /// Gives a collecting session the messages that its old node had for it at this epoch.
    fn add_tail(&self, now: Instant, owner: NodeId, client: &ClientId, epoch: Stamp, tail: Snapshot);

    /// Drops the owner's delayed messages that still wait, because another node will publish them.
    fn give_delayed_back(&self, owner: NodeId);

    /// Makes some of the collecting sessions this node's own, and returns them; none after the last.
    fn admit(&self, now: Instant, owner: NodeId, count_max: usize) -> Vec<(ClientId, Stamp)>;

    /// Whether the client's session was adopted by this node, and has not been used since.
    fn is_unused(&self, client: &ClientId) -> bool;

    /// Keeps clients from the adopted sessions that none has used, because the owner takes them back. Returns the others.
    fn reserve_unused(&self, _owner: NodeId) -> Vec<ClientId> {
        Vec::new()
    }

    /// Whether [`StandbyHost::reserve_unused`] keeps the client from its session.
    fn is_reserved(&self, _client: &ClientId) -> bool {
        false
    }

    /// The owner's adopted sessions that are still here and that no client has used, with their epochs.
    fn unused(&self, _owner: NodeId) -> Vec<(ClientId, Stamp)> {
        Vec::new()
    }

    /// The sessions that are still reserved for the owner, with their epochs.
    fn reserved(&self, _owner: NodeId) -> Vec<(ClientId, Stamp)> {
        Vec::new()
    }

    /// Ends [`StandbyHost::reserve_unused`].
    fn end_reservation(&self, _owner: NodeId) {}

    /// Makes the owner's delayed messages this node's own for good.
    fn keep_delayed(&self, _owner: NodeId) {}

    /// The messages of this node's publishers in those moved sessions that have changed after this batch. There are none
    /// if [`StandbyHost::give_up`] would fail anyway.
    fn local_messages(&self, _through: u64, _moved: &BTreeSet<ClientId>) -> Vec<LocalMessages> {
        Vec::new()
    }

    /// Gives adopted sessions those of their owner's [`StandbyHost::local_messages`] that the replica lacked. Returns a
    /// ticket; `None` if such a message has QoS 2, or its session is not here.
    fn add_local_messages(
        &self,
        _now: Instant,
        _owner: NodeId,
        _sessions: Vec<LocalMessages>,
    ) -> Option<u64> {
        None
    }

    /// Drops these sessions and all delayed messages, which an adopter has `through` this batch, along with the `passed`
    /// messages. The other sessions wait for their copies, which must be expected.
    ///
    /// # Errors
    /// Later work would be lost or repeated, so nothing is dropped.
    fn give_up(
        &self,
        _now: Instant,
        _through: u64,
        _moved: &BTreeSet<ClientId>,
        _passed: &BTreeSet<(ClientId, MessageId)>,
    ) -> Result<(), RestartReason> {
        Err(RestartReason::UnrepeatableWork)
    }

    /// Closes all connections with 0x9C. Their sessions and Wills stay as they are until the node thaws.
    fn close_clients(&self) {}

    /// Reports whether the adopted incarnation runs after all, with everything that its log had.
    fn set_owner_alive(&self, owner: NodeId, is_alive: bool);

    /// Reports the nodes that may have sent messages for the owner to this node alone.
    fn set_redirected(&self, owner: NodeId, origins: &BTreeSet<NodeId>);

    /// Reports messages that were spooled for the owner, and that it had received after all.
    fn note_received(&self, owner: NodeId, messages: Vec<MessageId>);

    /// Forgets an adoption, and returns its sessions with their epochs at that time. With `is_superseded`, the owner
    /// has taken back what it wants: the sessions that no client has used since end, and none is returned.
    fn end_adoption(&self, now: Instant, owner: NodeId, is_superseded: bool) -> Vec<(ClientId, Stamp)>;

    /// Makes each persistent session hold back messages from peers until its adopted copy has been merged.
    fn expect_copies(&self);

    /// Ends one [`StandbyHost::expect_copies`].
    fn stop_expecting_copies(&self, now: Instant);

    /// Stores the record of adopted nodes.
    fn keep_adoptions(&self, bytes: Vec<u8>);

    /// Like [`StandbyHost::keep_adoptions`]. Returns a ticket, or `None` without a disk.
    fn store_adoptions(&self, bytes: Vec<u8>) -> Option<u64> {
        self.keep_adoptions(bytes);
        None
    }
}

/// The messages that a sealed node's own publishers have queued in one session.
#[derive(Debug)]
pub struct LocalMessages {
    /// The session's Client Identifier.
    pub client: ClientId,
    /// The session's epoch on the sealed node.
    pub epoch: Stamp,
    /// A snapshot that has only a queue and a user.
    pub messages: Snapshot,
}

impl LocalMessages {
    /// Names each copy by its session and its message.
    pub fn ids(&self) -> impl Iterator<Item = (ClientId, MessageId)> {
        self.messages.message_ids().map(|id| (self.client.clone(), id))
    }
}

/// The reason why a sealed node cannot settle with its adopter in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestartReason {
    /// The client may have sent the same packet to another node.
    #[error("a session that has moved has unconfirmed input")]
    MovedInput,
    /// The publisher would get an acknowledgement for a message that the session never gets.
    #[error("a session that has moved may lack a message that was published here")]
    MessageLeftBehind,
    /// The session's tail has gone to the adopter.
    #[error("a session was arriving")]
    ArrivingSession,
    /// The adopter may have done the same work in another way.
    #[error("a move, a delayed message or a QoS 2 message for a group is unconfirmed")]
    UnrepeatableWork,
    /// The node has spooled by old routes, or has an open claim.
    #[error("the clock did not show the pause")]
    HiddenPause,
    /// No node can name the sessions that have moved.
    #[error("the new owner is gone")]
    AdopterGone,
}

/// A fill in progress.
pub trait Filler: Send {
    /// Restates about `bytes_max` more.
    fn step(&mut self, bytes_max: usize) -> FillStep;
}

/// The state of a fill after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillStep {
    /// The next step can follow at once.
    More,
    /// Messages are being read from the disk.
    Waiting,
    /// Everything has been restated.
    Done,
}
