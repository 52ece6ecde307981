//! Shared subscriptions that have members on several nodes: how the members of each node stand, as far as that is known,
//! and which messages other nodes have been given for their members. Sans-io.
//!
//! Which nodes have members at all is in the route table; what is here is soft state beside it. It may be old, or wrong:
//! who is given a message that none of its members can take refuses it, and the next one is asked.

mod deliveries;
pub mod driver;
pub mod frame;
mod states;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use smallvec::SmallVec;

use super::node_id::NodeId;
use crate::message::{Message, Qos, Receipt, Room};
use crate::topic::SubscriptionFilter;

pub use self::deliveries::{Ended, Lost, SharedDeliveries};
pub use self::states::{GroupSnapshot, NodeLoad, States};

/// How the members that one node has of a group stand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// Members that could be sent a message at once.
    pub ready: u32,
    /// Members that are connected, and for which it would wait behind others.
    pub busy: u32,
    /// Members that are away, and in whose queue there is room.
    pub away: u32,
    /// Members for which there is no room at all.
    pub full: u32,
    /// Messages that all of them have to get through; 0 where that decides nothing.
    pub load: u64,
    /// Since when any of them is connected, in milliseconds since 1970; 0 when nobody is.
    pub since: u64,
}

impl GroupState {
    /// What is assumed of a node that has a route and has not told more: one member that has just come.
    pub const UNKNOWN: Self = Self { ready: 1, busy: 0, away: 0, full: 0, load: 0, since: u64::MAX };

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

    /// All members.
    #[must_use]
    pub fn members(&self) -> u64 {
        [self.ready, self.busy, self.away, self.full].into_iter().map(u64::from).sum()
    }

    /// Those that are connected.
    #[must_use]
    pub fn connected(&self) -> u64 {
        u64::from(self.ready) + u64::from(self.busy)
    }

    /// The best place that any of them has for a message.
    #[must_use]
    pub fn best(&self, qos: Qos) -> Room {
        match (qos, self.ready, self.busy, self.away) {
            // No Receive Maximum holds it up, and nobody keeps it.
            (Qos::AtMostOnce, 0, 0, _) => Room::Full,
            (Qos::AtMostOnce, ..) => Room::Now,
            (_, 0, 0, 0) => Room::Full,
            (_, 0, 0, _) => Room::Away,
            (_, 0, _, _) => Room::Queue,
            _ => Room::Now,
        }
    }

    /// How many have a place as good as that.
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
    /// The other nodes: live, with a route, and able to be given messages for their members.
    pub nodes: SmallVec<[NodeId; 4]>,
    /// Where messages wait when nobody else has members: a node that is away, with persistent sessions.
    pub away: Option<NodeId>,
}

/// Who was asked to take a message, and had no place as good as that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejections(SmallVec<[(NodeId, Room); 2]>);

impl Rejections {
    /// The node has no place as good as `room`.
    pub fn note(&mut self, node: NodeId, room: Room) {
        match self.0.iter_mut().find(|(known, _)| *known == node) {
            Some((_, lowest)) => *lowest = room.min(*lowest),
            None => self.0.push((node, room)),
        }
    }

    /// The least that the node was asked for in vain.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<Room> {
        self.0.iter().find(|(known, _)| *known == node).map(|(_, room)| *room)
    }

    /// Whether nobody was asked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A message for a member of a group, whoever that will be.
#[derive(Clone, Debug)]
pub struct SharedDelivery {
    /// The group.
    pub share: Arc<SubscriptionFilter>,
    /// The message.
    pub message: Arc<Message>,
    /// Who did not take it.
    pub tried: Rejections,
    /// Of the node that had it before: held until somebody else has seen to it.
    pub receipt: Option<Arc<Receipt>>,
}
