//! Shared subscriptions with members on several nodes: the known load of each node's members, and the shared
//! deliveries outstanding at other nodes. Sans-io.
//!
//! The route table says which nodes have members; the load is additional soft state and may be stale. A node
//! refuses a delivery that none of its members can take, and the next node is tried.

mod deliveries;
pub mod driver;
pub mod frame;
mod states;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use flockmq_mqtt::message::{Message, Qos, Receipt, Room};
use flockmq_mqtt::topic::SubscriptionFilter;
use smallvec::SmallVec;

pub use self::deliveries::{Ended, Lost, SharedDeliveries};
pub use self::states::{GroupSnapshot, NodeLoad, States};
use super::node_id::NodeId;

/// The availability and load of one node's members of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// Members that could be sent a message at once.
    pub ready: u32,
    /// Connected members for which a message would be queued.
    pub busy: u32,
    /// Offline members with room in their queue.
    pub away: u32,
    /// Members for which there is no room at all.
    pub full: u32,
    /// Total backlog of the members; 0 if the strategy does not use it.
    pub load: u64,
    /// Start of the period in which a member has been connected, in Unix milliseconds; 0 if none is.
    pub since: u64,
    /// Whether every member is known to have QoS 0 or 1, so that a second member may get a message that one has lost.
    pub is_repeatable: bool,
}

impl GroupState {
    /// The state assumed for a node that has a route but has not reported yet: one newly connected member.
    pub const UNKNOWN: Self =
        Self { ready: 1, busy: 0, away: 0, full: 0, load: 0, since: u64::MAX, is_repeatable: false };

    /// Counts one more member.
    pub fn add(&mut self, room: Room, load: u32) {
        let count = match room {
            Room::Now => &mut self.ready,
            Room::Queue => &mut self.busy,
            Room::Away => &mut self.away,
            Room::Full => &mut self.full,
        };
        *count = count.saturating_add(1);
        self.load = self.load.saturating_add(load.into());
    }

    /// Number of members.
    #[must_use]
    pub fn members(&self) -> u64 {
        [self.ready, self.busy, self.away, self.full].into_iter().map(u64::from).sum()
    }

    /// Number of connected members.
    #[must_use]
    pub fn connected(&self) -> u64 {
        u64::from(self.ready) + u64::from(self.busy)
    }

    /// The best availability among the members for a message with this QoS.
    #[must_use]
    pub fn best(&self, qos: Qos) -> Room {
        match (qos, self.ready, self.busy, self.away) {
            // QoS 0 is neither limited by Receive Maximum nor queued for offline members.
            (Qos::AtMostOnce, 0, 0, _) => Room::Full,
            (Qos::AtMostOnce, ..) => Room::Now,
            (_, 0, 0, 0) => Room::Full,
            (_, 0, 0, _) => Room::Away,
            (_, 0, _, _) => Room::Queue,
            _ => Room::Now,
        }
    }

    /// Number of members with this availability.
    #[must_use]
    pub fn count(&self, room: Room, qos: Qos) -> u64 {
        match room {
            Room::Now if qos == Qos::AtMostOnce => self.connected(),
            Room::Now => self.ready.into(),
            Room::Queue => self.busy.into(),
            Room::Away => self.away.into(),
            Room::Full => self.members(),
        }
    }
}

/// A group that has members at other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteGroup {
    /// The shared subscription.
    pub share: Arc<SubscriptionFilter>,
    /// The live peers that have a route for the group and support shared deliveries.
    pub nodes: SmallVec<[NodeId; 4]>,
    /// An offline node with persistent members. Messages are spooled for it when no other node has members.
    pub away: Option<NodeId>,
}

/// The nodes that rejected a message, each with the availability that it could not offer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejections(SmallVec<[(NodeId, Room); 2]>);

impl Rejections {
    /// Records that the node has no member with availability `room` or better.
    pub fn note(&mut self, node: NodeId, room: Room) {
        match self.0.iter_mut().find(|(known, _)| *known == node) {
            Some((_, lowest)) => *lowest = room.min(*lowest),
            None => self.0.push((node, room)),
        }
    }

    /// The lowest availability that the node has failed to offer.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<Room> {
        self.0.iter().find(|(known, _)| *known == node).map(|(_, room)| *room)
    }

    /// Whether no node has rejected the message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A shared delivery: a message for any one member of a group.
#[derive(Clone, Debug)]
pub struct SharedDelivery {
    /// The group.
    pub share: Arc<SubscriptionFilter>,
    /// The message.
    pub message: Arc<Message>,
    /// The nodes that rejected the message.
    pub tried: Rejections,
    /// The receipt owed to the node that dispatched the message here. Held until the delivery completes
    /// elsewhere.
    pub receipt: Option<Arc<Receipt>>,
}
