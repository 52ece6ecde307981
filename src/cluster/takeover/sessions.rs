//! Sessions that move between nodes, as the broker sees it: what it is asked for, and how it claims a session.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::{Duration, Instant};

use super::frame::Applicant;
use super::{Arrived, MoveId, TakeoverReply, TakeoverRequest};
use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::cluster::wills::WillReplica;
use crate::log_position::LogPosition;
use crate::session::{ClientId, Snapshot};

/// Longest time for which a new connection of a client waits until the packets are handled that have arrived on the one
/// before it, at this node or another one.
pub const LAST_PACKETS_WAIT_MAX: Duration = Duration::from_secs(1);

/// What has arrived cannot be used: it stays where it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotInstalled;

/// The sessions of this node. The broker has them.
pub trait Sessions: Send + Sync {
    /// Before a peer gets a session: waits until all packets that have arrived on its client's connection are handled. `None` when
    /// there is nothing to wait for.
    fn last_packets(&self, client: &ClientId) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>>;

    /// A peer wants a session. Its connection is closed with 0x8E, unless it is newer than the wish. When it is to go on there, it stays here as well and goes on collecting messages, until the move ends.
    fn yield_session(&self, now: Instant, takeover_request: &TakeoverRequest) -> TakeoverReply;

    /// The move is off: the session stays, as one whose client is away.
    fn keep_session(&self, now: Instant, client: &ClientId, id: MoveId);

    /// The session of this epoch is elsewhere now: forgets it, withdraws its routes, and goes on collecting. Returns the
    /// position at which peers know that; `None` when there is no such session.
    fn withdraw_session(
        &self,
        now: Instant,
        client: &ClientId,
        id: MoveId,
        epoch: Stamp,
    ) -> Option<LogPosition>;

    /// What has been collected since the session was yielded, or since the last call.
    fn take_collected(&self, id: MoveId) -> Snapshot;

    /// The same for the last time. Nothing comes any more but what these peers may have kept for this node: that is left behind by the
    /// session, which had this epoch, and [follows](super::driver::TakeoverDriver::send_late_messages) it.
    fn end_collecting(&self, id: MoveId, epoch: Stamp, missing: BTreeSet<NodeId>) -> Snapshot;

    /// Peers whose messages are awaited for sessions that are elsewhere.
    fn missing(&self) -> Vec<NodeId>;

    /// Such a peer has sent everything that it had for this node, or does not come back.
    fn on_heard_out(&self, peer: NodeId);

    /// Reads messages of a session that is on its way elsewhere and calls with them: what [`Snapshot::take_missing`] asks for.
    fn read_waiting(&self, session: u64, places: Vec<u64>, then: Box<dyn FnOnce(Snapshot) + Send>);

    /// A session has arrived. It becomes the client's, or its messages join the session that the client has here.
    /// What is published from now on waits for [`Sessions::end_arrival`]. Returns the position at which peers know its
    /// routes; `None` when they know them, or there are none.
    ///
    /// # Errors
    /// When it is not wanted any more.
    fn install_session(
        &self,
        now: Instant,
        client: &ClientId,
        epoch: Stamp,
        arrived: Arrived,
    ) -> Result<Option<LogPosition>, NotInstalled>;

    /// Messages that go before those that came since the session was installed, but for those that came both ways.
    /// Returns them when the session is not here.
    fn add_tail(&self, now: Instant, client: &ClientId, tail: Snapshot) -> Option<Snapshot>;

    /// Calls when everything that has arrived for the client outlives this node, as far as anything does: before that the
    /// other node must not forget it.
    fn when_kept(&self, client: &ClientId, then: Box<dyn FnOnce() + Send>);

    /// The session is complete, or, unless it `is_whole`, goes on without what is missing.
    fn end_arrival(&self, client: &ClientId, is_whole: bool);

    /// Whether this node has the client's session, be it on its way elsewhere.
    fn has(&self, client: &ClientId) -> bool;

    /// The epoch under which this node has the client's session, if it has it.
    fn epoch_of(&self, client: &ClientId) -> Option<Stamp>;

    /// Another node has, or had, a session of the client under this epoch. What waits here for the case that the client does not
    /// come back is void.
    fn on_seen_elsewhere(&self, now: Instant, client: &ClientId, epoch: Stamp);

    /// Whether the client's session here was begun by a Clean Start after this epoch, so that one of that epoch has
    /// ended [MQTT5-3.1.2-4].
    fn has_ended_before(&self, client: &ClientId, epoch: Stamp) -> bool;

    /// What the client leaves behind if this node dies now.
    fn will_replica(&self, now: Instant, client: &ClientId) -> Option<WillReplica>;

    /// Publishes the Will of a client whose node is gone, as [`WillReplica::bytes`] has it.
    fn publish_held_will(&self, now: Instant, client: &ClientId, bytes: &[u8]);

    /// The client's Will was published elsewhere: it has none any more if its session still has this epoch.
    fn disarm_will(&self, now: Instant, client: &ClientId, epoch: Stamp);

    /// To whom the client's session here belongs.
    fn owner_of(&self, client: &ClientId) -> Applicant;

    /// All sessions and their epochs, but for those that are on their way elsewhere.
    fn held(&self) -> Vec<(ClientId, Stamp)>;

    /// The same with them.
    fn all(&self) -> Vec<(ClientId, Stamp)>;
}

/// How a client waits for its session.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claimant {
    /// It has said more than its CONNECT. That is handled before the session goes to a later connection at another node.
    pub has_said_more: bool,
    /// It has closed its side of the connection, on which it came at this time. Perhaps it has long been connected elsewhere: then the
    /// session stays there.
    pub has_left: Option<Instant>,
}
