//! The traits through which the cluster calls up into the broker.

use std::sync::Arc;
use std::time::Instant;

use super::bans::Bans;
use super::forwarding::peer_queue::SpoolStore;
use super::forwarding::spool::SpooledMessage;
use super::membership::past::OutOfDate;
use super::node_id::NodeId;
use super::retained::{Arrival, RetainedStore};
use super::shared::{GroupState, SharedDelivery};
use super::stamp::Stamp;
use super::takeover::sessions::Sessions;
use crate::log_position::LogPosition;
use crate::message::{MessageId, Publication, Receipt, Room};
use crate::topic::{SubscriptionFilter, TopicRef};

/// What the cluster calls when something arrives for this node's clients. The broker implements it.
pub trait Inbound: Send + Sync + 'static {
    /// Some publishes have arrived and are handed over one after the other, without a wait between them.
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

    /// The disk for messages that wait for peers; `None` keeps them in memory.
    fn spool_store(&self) -> Option<&dyn SpoolStore> {
        None
    }

    /// Who may not connect, where anybody does.
    fn bans(&self) -> Option<&dyn Bans> {
        None
    }

    /// The data directory with which this node has begun is older than what the flock has had until then: what the others have counts.
    /// `until` is `None` for a time that the clock of instants does not know.
    fn on_out_of_date(&self, _now: Instant, _until: Option<Instant>, _out_of_date: OutOfDate) {}

    /// Calls when what has this ticket is written, however long that takes; at once where nothing is.
    fn when_written(&self, _ticket: u64, then: Box<dyn FnOnce() + Send>) {
        then();
    }

    /// A peer has answered a question of [`super::RetainedDriver::fetch_retained`]; or none of all that it was asked, with which
    /// there is no link any longer.
    fn on_fetched(&self, _now: Instant, _peer: NodeId, _ask: Option<u64>) {}

    /// Something long is on its way from this peer, perhaps a part of what it answers to [`super::RetainedDriver::fetch_retained`].
    fn on_arriving(&self, _now: Instant, _peer: NodeId) {}

    /// Whether the disk is slower than what comes, so that peers should send more slowly.
    fn is_behind(&self) -> bool {
        false
    }

    /// There is room again on the way to a peer: publishers that wait for it may go on, so many of them, those first that have
    /// waited longest. More follow as there is more room.
    fn on_relief(&self, _now: Instant, _peer: NodeId, _publishers_max: usize) {}

    /// A newer message than this stamp's is kept elsewhere: what is kept here for the topic is out of date.
    fn on_retain_moved(&self, _topic: TopicRef<'_>, _stamp: Stamp) {}
}

/// Who gets what has waited for members that are away.
#[derive(Clone, Copy, Debug)]
pub struct Takers {
    /// This node's members, if they have at least such a place for it.
    pub least: Room,
    /// Or else this node, for its members.
    pub elsewhere: Option<NodeId>,
}

/// The members that this node has of shared subscriptions.
pub trait Members: Send + Sync {
    /// How they stand, group by group. Since when they are connected is not theirs to say.
    fn states(&self) -> Vec<(SubscriptionFilter, GroupState)>;

    /// Somebody has to be chosen again for these: those who had them did not take them, or are gone.
    fn dispatch_again(&self, now: Instant, deliveries: Vec<SharedDelivery>);

    /// These wait for members of one group at a node that is away, and others are there. They are to be taken in their order,
    /// and `let_go` is to be called with the place of the last one that was, if any, in the turn that writes where they are.
    fn take_kept(
        &self,
        now: Instant,
        messages: &[SpooledMessage],
        takers: Takers,
        let_go: &mut dyn FnMut(Option<LogPosition>),
    );

    /// Members of these groups at another node can be sent messages at once, and could not before.
    fn on_open(&self, now: Instant, shares: &[SubscriptionFilter]);
}

/// The publishes that one read of a link brought. Dropping it means that these are all: what they have touched
/// is to be written then.
pub trait InboundBurst: Send {
    /// A peer's client published this, and this node had told the peer that it wants it. To be delivered to
    /// this node's clients only, never forwarded.
    fn on_publish(&mut self, now: Instant, from: NodeId, id: MessageId, publication: &Publication<'_>);

    /// The message that comes next is the one up to which this node has taken what the peer has entrusted to it. That is to
    /// be written together with what becomes of the message. One that `is_late` is for persistent sessions only.
    fn on_spooled(&mut self, _from: NodeId, _mark: LogPosition, _is_late: bool) {}

    /// The ticket of everything that this burst has written so far.
    fn ticket(&self) -> u64 {
        0
    }

    /// A peer's client published this while this node was away and nobody else had members of this shared subscription. One
    /// of them is to get it, wherever they are by now.
    fn on_spooled_for_group(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        publication: &Publication<'_>,
    );

    /// A peer gives this node a message for one of its members of a shared subscription. It is to be refused when none
    /// of them has a place as good as `least`.
    fn on_shared_delivery(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        least: Room,
        receipt: Arc<Receipt>,
        publication: &Publication<'_>,
    );

    /// A retained message of the flock, or with an empty payload a deletion, to be kept when it is news. One that
    /// arrives live is to be delivered as well, whether it is news or not.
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
