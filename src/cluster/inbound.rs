//! The traits through which the cluster calls up into the broker.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{MessageId, Publication, Receipt, Room};
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::{SubscriptionFilter, TopicRef};

use super::bans::Bans;
use super::continuity::publish_time::PublishSpan;
use super::forwarding::queue::spool::SpooledMessage;
use super::forwarding::run::PublishRun;
use super::forwarding::spool_store::SpoolStore;
use super::membership::past::OutOfDate;
use super::node_id::NodeId;
use super::retained::{Arrival, RetainedStore};
use super::shared::{GroupState, SharedDelivery};
use super::stamp::Stamp;
use super::standby::StandbyHost;
use super::takeover::frame::Applicant;
use super::takeover::sessions::Sessions;

/// The cluster's callbacks for data that arrives for this node's clients. Implemented by the broker.
pub trait Inbound: Send + Sync + 'static {
    /// Starts a burst: a batch of received publishes, handed over back to back.
    fn burst(&self) -> Box<dyn InboundBurst + '_>;

    /// The retained messages that are to be the same on all nodes; `None` where none are kept.
    fn retained(&self) -> Option<&dyn RetainedStore>;

    /// The sessions of this node, where there are any.
    fn sessions(&self) -> Option<&dyn Sessions> {
        None
    }

    /// The members of shared subscriptions, where there are any.
    fn members(&self) -> Option<&dyn Members> {
        None
    }

    /// The store for spooled messages; `None` keeps them in memory.
    fn spool_store(&self) -> Option<&dyn SpoolStore> {
        None
    }

    /// This node's clients, for Raft mode.
    fn raft_host(&self) -> Option<&dyn RaftHost> {
        None
    }

    /// The sessions as standbys need them, where there are any.
    fn standby_host(&self) -> Option<&dyn StandbyHost> {
        None
    }

    /// This node's clients, for closing them after a fault.
    #[doc(hidden)]
    fn continuity_host(&self) -> Option<&dyn ContinuityHost> {
        None
    }

    /// The ban list, if there is one.
    fn bans(&self) -> Option<&dyn Bans> {
        None
    }

    /// Reports that this node started from an outdated data directory, so the peers' state takes precedence.
    /// `until` is when the cluster last saw this node, or `None` if the monotonic clock cannot represent that
    /// time.
    fn on_out_of_date(&self, _now: Instant, _until: Option<Instant>, _out_of_date: OutOfDate) {}

    /// Runs `then` once this ticket's commit is on disk, or immediately without a disk.
    fn when_written(&self, _ticket: u64, then: Box<dyn FnOnce() + Send>) {
        then();
    }

    /// Reports that a peer has answered a [`super::RetainedDriver::fetch_retained`] request. `None` means
    /// that the link is lost and none of its pending requests will be answered.
    fn on_fetched(&self, _now: Instant, _peer: NodeId, _ask: Option<u64>) {}

    /// Reports that a long frame is arriving from this peer, possibly part of an answer to
    /// [`super::RetainedDriver::fetch_retained`].
    fn on_arriving(&self, _now: Instant, _peer: NodeId) {}

    /// Whether the disk or a standby is falling behind, so peers should be slowed down.
    fn is_behind(&self) -> bool {
        false
    }

    /// Resumes up to the given number of publishers that wait for this peer, longest waiting first. Called
    /// again as more room becomes free.
    fn on_relief(&self, _now: Instant, _peer: NodeId, _publishers_max: usize) {}

    /// Like [`Self::on_relief`], for the publishers that wait for this node's standbys.
    fn on_standby_relief(&self, _now: Instant, _publishers_max: usize) {}

    /// Invalidates the topic's local retained message if it is older than this timestamp. Another node has
    /// the newer one.
    fn on_retain_moved(&self, _topic: TopicRef<'_>, _stamp: Stamp) {}
}

/// The recipients for redispatching messages that were spooled for offline members.
#[derive(Clone, Copy, Debug)]
pub struct Takers {
    /// The minimum availability that a local member needs to take a message.
    pub least: Room,
    /// The peer whose members get the messages otherwise.
    pub elsewhere: Option<NodeId>,
}

/// This node's members of shared subscriptions.
pub trait Members: Send + Sync {
    /// The member load of each group. The cluster fills in `since`.
    fn states(&self) -> Vec<(SubscriptionFilter, GroupState)>;

    /// Redispatches deliveries whose node refused them or is gone.
    fn dispatch_again(&self, now: Instant, deliveries: Vec<SharedDelivery>);

    /// Redispatches messages spooled for one group's members on an offline node. The implementation must take
    /// them in order and call `let_go` with the position of the last one taken, if any, in the transaction
    /// that persists their new location.
    fn take_kept(
        &self,
        now: Instant,
        messages: &[SpooledMessage],
        takers: Takers,
        let_go: &mut dyn FnMut(Option<LogPosition>),
    );

    /// Reports that these groups newly have a ready member on another node.
    fn on_open(&self, now: Instant, shares: &[SubscriptionFilter]);
}

/// The publishes from one read of a link. Dropping the burst ends it and flushes the affected clients.
pub trait InboundBurst: Send {
    /// Delivers a publish that a peer forwarded for this node's routes. Must reach local clients only and
    /// never be forwarded again.
    fn on_publish(&mut self, now: Instant, from: NodeId, id: MessageId, publication: &Publication<'_>);

    /// Like [`InboundBurst::on_publish`] for each message of a run. Spooled messages have consecutive positions that
    /// begin at `spooled_at`, and are not late.
    fn on_run(&mut self, now: Instant, from: NodeId, spooled_at: Option<LogPosition>, run: &PublishRun<'_>) {
        for (index, (id, publication)) in run.messages().enumerate() {
            if let Some(first) = spooled_at {
                self.on_spooled(from, LogPosition { seq: first.seq + index as u64, ..first }, false);
            }
            self.on_publish(now, from, id, &publication);
        }
    }

    /// Gives the spool position of the next message. The position must be persisted atomically with the
    /// message's effects. A message that `is_late` is for persistent sessions only.
    fn on_spooled(&mut self, _from: NodeId, _mark: LogPosition, _is_late: bool) {}

    /// Says that the next message is for clean sessions only. It has come before as a late one.
    #[doc(hidden)]
    fn on_repeated(&mut self) {}

    /// The ticket of everything that this burst has written so far.
    fn ticket(&self) -> u64 {
        0
    }

    /// Delivers a message that was spooled for a shared subscription. One member must get it, on
    /// whichever node the members are now.
    fn on_spooled_for_group(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        publication: &Publication<'_>,
    );

    /// Handles a shared delivery for one local member. Must refuse it if no member's availability reaches
    /// `least`.
    fn on_shared_delivery(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        least: Room,
        receipt: Arc<Receipt>,
        publication: &Publication<'_>,
    );

    /// Stores a retained message, or a deletion if the payload is empty, when it is newer than the local
    /// entry. A live publish must also be delivered, newer or not.
    fn on_retain(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MessageId,
        arrival: Arrival,
        stamp: Stamp,
        publication: &Publication<'_>,
    );
}

/// A client's session on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Presence {
    /// The client has a connection that is not being closed.
    pub is_connected: bool,
    /// The session outlives its connection.
    pub is_persistent: bool,
}

/// The broker's side of Raft mode.
pub trait RaftHost: Send + Sync {
    /// The clients that have a session here.
    fn clients(&self) -> Vec<ClientId>;

    /// The client's session, if it is here.
    fn presence(&self, client: &ClientId) -> Option<Presence>;

    /// Closes the client's connection with 0x8E, because another node has its claim.
    fn close_displaced(&self, client: &ClientId);

    /// Closes the client's connection with 0x9C, without the output that still waits.
    fn close_isolated(&self, client: &ClientId);
}

/// The connections that have missed messages, or whose messages others have missed.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Only connections with a lower epoch are affected.
    pub before: Stamp,
    /// The clients with a clean session or a subscription at QoS 0.
    pub volatile_subscribers: bool,
    /// All other subscribers.
    pub persistent_subscribers: bool,
    /// The clients that have published in this time.
    pub publishers: Option<PublishSpan>,
}

/// The broker's side of [`crate::ContinuityDriver`].
#[doc(hidden)]
pub trait ContinuityHost: Send + Sync {
    /// Keeps further messages from the affected subscribers, which [`Self::close_after_gap`] will close.
    fn stop_deliveries(&self, gap: Gap);

    /// Reads no further messages from the affected publishers, which [`Self::close_after_gap`] will close.
    fn stop_publishes(&self, gap: Gap);

    /// Closes the affected connections, at a limited rate.
    fn close_after_gap(&self, now: Instant, gap: Gap);

    /// Closes the client's connection unread, if it is older than one with this epoch that a peer has accepted.
    fn close_moved(&self, now: Instant, client: &ClientId, epoch: Stamp, by: &Applicant);

    /// Ends a session whose replica has failed over with this epoch, and has then expired.
    fn end_expired(&self, now: Instant, client: &ClientId, epoch: Stamp);
}
