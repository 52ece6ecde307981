//! The broker's interface to session takeover: the callbacks it implements, and the calls that claim a
//! session.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::{ClientId, Snapshot};

use super::frame::Applicant;
use super::{Arrived, MoveId, TakeoverReply, TakeoverRequest};
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::wills::{HeldWill, WillId, WillReplica};

/// Maximum time that a client's new connection waits for the packets already received on its previous
/// connection, on any node, to be handled.
pub const LAST_PACKETS_WAIT_MAX: Duration = Duration::from_secs(1);

/// The arrived session cannot be installed and stays on its old node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotInstalled;

/// The state of a client's session on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalSession {
    /// This node has no session of the client.
    None,
    /// The session is arriving or leaving.
    Moving,
    /// The session was recovered, has moved or has failed over to this node, and has had no connection since.
    Unused,
    /// The session has had a connection here.
    Used,
}

/// This node's sessions. Implemented by the broker.
pub trait Sessions: Send + Sync {
    /// Before a peer gets a session: waits until all packets that have arrived on its client's connection are handled. `None` when
    /// there is nothing to wait for.
    fn last_packets(&self, client: &ClientId) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>>;

    /// Handles a peer's takeover request. Closes the client's connection with 0x8E unless it is newer than
    /// the request. If the session continues on the peer, a copy stays here and collects messages until the
    /// move ends.
    fn yield_session(&self, now: Instant, takeover_request: &TakeoverRequest) -> TakeoverReply;

    /// Cancels the move. The session stays here with its client offline.
    fn keep_session(&self, now: Instant, client: &ClientId, id: MoveId);

    /// Whether the session holds its queue, because it has arrived without its tail.
    fn awaits_tail(&self, client: &ClientId) -> bool;

    /// Completes the handover of the session with this epoch: removes it, withdraws its routes and keeps
    /// collecting messages. Returns the route log position of the withdrawal; `None` if there is no such
    /// session.
    fn withdraw_session(
        &self,
        now: Instant,
        client: &ClientId,
        id: MoveId,
        epoch: Stamp,
    ) -> Option<LogPosition>;

    /// Takes the messages collected since the session was yielded or since the last call.
    fn take_collected(&self, id: MoveId) -> Snapshot;

    /// Copies the messages that [`Sessions::take_collected`] would take.
    fn copy_collected(&self, _id: MoveId) -> Option<Snapshot> {
        None
    }

    /// Removes from the messages for a session of this epoch those that its owner has, if it was an adopted one.
    fn trim_adopted(&self, client: &ClientId, epoch: Stamp, messages: &mut Snapshot);

    /// Takes the collected messages and stops collecting. Only messages that the `missing` peers have spooled
    /// for this node can still arrive; each [follows](super::driver::TakeoverDriver::send_late_messages) the
    /// session, which had this epoch.
    fn end_collecting(&self, id: MoveId, epoch: Stamp, missing: BTreeSet<NodeId>) -> Snapshot;

    /// The peers whose spooled messages are awaited for moved sessions.
    fn missing(&self) -> Vec<NodeId>;

    /// Reports that an awaited peer has sent all its spooled messages or will not return.
    fn on_heard_out(&self, peer: NodeId);

    /// Reads the spilled messages that [`Snapshot::take_missing`] requests for an outgoing session, and
    /// passes them to `then`.
    fn read_waiting(&self, session: u64, places: Vec<u64>, then: Box<dyn FnOnce(Snapshot) + Send>);

    /// Installs an arrived session, or merges its messages into the client's local session. New publishes are
    /// held until [`Sessions::end_arrival`]. Returns the route log position of its routes; `None` if peers
    /// already know them or there are none.
    ///
    /// # Errors
    /// The session is no longer wanted.
    fn install_session(
        &self,
        now: Instant,
        client: &ClientId,
        epoch: Stamp,
        arrived: Arrived,
    ) -> Result<Option<LogPosition>, NotInstalled>;

    /// Inserts the tail before the messages received since the session was installed, dropping duplicates.
    /// Returns the tail if the session is not here.
    fn add_tail(&self, now: Instant, client: &ClientId, tail: Snapshot) -> Option<Snapshot>;

    /// Runs `then` once everything that has arrived for the client is durable on this node. Until then the
    /// old node must keep its copy.
    fn when_kept(&self, client: &ClientId, then: Box<dyn FnOnce() + Send>);

    /// Ends a session's arrival. Unless `is_whole`, the session continues without the missing part.
    fn end_arrival(&self, now: Instant, client: &ClientId, is_whole: bool);

    /// Whether this node has the client's session, even if it is being transferred.
    fn has(&self, client: &ClientId) -> bool;

    /// The state of the client's session on this node.
    fn local(&self, client: &ClientId) -> LocalSession {
        match self.epoch_of(client) {
            Some(_) => LocalSession::Used,
            None if self.has(client) => LocalSession::Moving,
            None => LocalSession::None,
        }
    }

    /// The epoch under which this node has the client's session, if it has it.
    fn epoch_of(&self, client: &ClientId) -> Option<Stamp>;

    /// Reports that another node has or had a session of the client with this epoch. Cancels anything pending
    /// here in case the client does not return.
    fn on_seen_elsewhere(&self, now: Instant, client: &ClientId, epoch: Stamp);

    /// Whether the client's session here was begun by a Clean Start after this epoch, so that one of that epoch has
    /// ended [MQTT5-3.1.2-4].
    fn has_ended_before(&self, client: &ClientId, epoch: Stamp) -> bool;

    /// The Will to publish for the client if this node dies now.
    fn will_replica(&self, now: Instant, client: &ClientId) -> Option<WillReplica>;

    /// Publishes the Will of a client whose node is gone, encoded as in [`WillReplica::bytes`].
    fn publish_held_will(&self, now: Instant, client: &ClientId, bytes: &[u8]);

    /// Like [`Self::publish_held_will`], with what the cluster knows of the Will's origin.
    #[doc(hidden)]
    fn publish_held_will_as(&self, now: Instant, client: &ClientId, bytes: &[u8], _origin: Option<HeldWill>) {
        self.publish_held_will(now, client, bytes);
    }

    /// Removes the client's Will because another node has published it, if the session still has this epoch.
    fn disarm_will(&self, now: Instant, client: &ClientId, epoch: Stamp);

    /// Notes that the other side of a partition has published or cancelled a Will by itself. That holds for the sessions of
    /// `node`, or with `None` for those of every peer.
    #[doc(hidden)]
    fn on_will_settled_elsewhere(&self, _will: WillId, _node: Option<NodeId>) {}

    /// Notes a Will whose client has returned within the delay, while its owner was out of reach.
    #[doc(hidden)]
    fn on_will_cancelled(&self, _now: Instant, _will: WillId) {}

    /// The record from which a peer publishes the end of the client's connection if this node dies now.
    #[doc(hidden)]
    fn presence_record(&self, _client: &ClientId) -> Option<WillReplica> {
        None
    }

    /// Publishes the end of a connection whose node is gone, from the bytes of its record.
    #[doc(hidden)]
    fn publish_presence(&self, _now: Instant, _client: &ClientId, _bytes: &[u8]) {}

    /// Notes that another node has published the end of the connection with this epoch.
    #[doc(hidden)]
    fn on_presence_published(&self, _client: &ClientId, _epoch: Stamp) {}

    /// Closes the client's connection, if it still has this epoch. Another node has published its Will or ended its session.
    fn close_outlived(&self, _now: Instant, _client: &ClientId, _epoch: Stamp) {}

    /// Whether the client has a connection here that is newer than this epoch.
    #[doc(hidden)]
    fn is_connected_after(&self, _client: &ClientId, _epoch: Stamp) -> bool {
        false
    }

    /// The user that owns the client's local session.
    fn owner_of(&self, client: &ClientId) -> Applicant;

    /// All sessions and their epochs, except those being transferred away.
    fn held(&self) -> Vec<(ClientId, Stamp)>;

    /// All sessions and their epochs, including those being transferred away.
    fn all(&self) -> Vec<(ClientId, Stamp)>;

    /// Like [`Sessions::held`], but reads a long list only as it is consumed. Sessions that begin or end meanwhile may be
    /// listed or not.
    fn walk_held(&self) -> Box<dyn Iterator<Item = (ClientId, Stamp)> + Send> {
        Box::new(self.held().into_iter())
    }

    /// Like [`Sessions::walk_held`], for [`Sessions::all`].
    fn walk_all(&self) -> Box<dyn Iterator<Item = (ClientId, Stamp)> + Send> {
        Box::new(self.all().into_iter())
    }
}

/// The state of a client that is waiting for its session.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claimant {
    /// The client has sent packets after its CONNECT. They are handled before the session moves to a later
    /// connection on another node.
    pub has_said_more: bool,
    /// Set to the connection's accept time if the client has closed its side. The client may have connected
    /// to another node since, in which case the session stays there.
    pub has_left: Option<Instant>,
}
