//! The messages that other nodes were given for their members and have not seen to: kept until they have, so that
//! somebody else gets them when that node goes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::SharedDelivery;
use crate::cluster::node_id::NodeId;
use crate::message::{DeliveryOutcome, Qos, Room};
use crate::topic::SubscriptionFilter;

/// What an order costs beside its message.
const DELIVERY_BYTES: usize = 256;

/// Orders that other nodes have, and those that somebody else is to get.
#[derive(Debug)]
pub struct SharedDeliveries {
    /// Bytes that one node may have at a time.
    node_bytes_max: usize,
    next: u64,
    open: BTreeMap<(NodeId, u64), Open>,
    bytes: BTreeMap<NodeId, usize>,
    /// To be chosen for again.
    returned: VecDeque<SharedDelivery>,
}

#[derive(Debug)]
struct Open {
    delivery: SharedDelivery,
    /// The least place that was asked for.
    least: Room,
    /// The number of its frame on the link.
    frame: u64,
}

/// An order that a node has given up, or was given up with the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// Whose it was.
    pub share: Arc<SubscriptionFilter>,
    /// What became of it.
    pub settled: DeliveryOutcome,
    /// Of the message.
    pub qos: Qos,
}

/// What became of the orders of a node that is gone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// Somebody else is to get them.
    pub returned: usize,
    /// They may have been sent to a client at QoS 2, and so are for nobody else.
    pub given_up: usize,
}

impl SharedDeliveries {
    /// None, the first of which gets this number.
    #[must_use]
    pub fn new(first: u64, node_bytes_max: usize) -> Self {
        Self {
            node_bytes_max,
            next: first,
            open: BTreeMap::new(),
            bytes: BTreeMap::new(),
            returned: VecDeque::new(),
        }
    }

    /// Gives an order to a node. `send` puts it on the way under the number that it is given, and returns the number of
    /// its frame.
    ///
    /// # Errors
    /// The order, when the node has as many as it may, or `send` did not work.
    pub fn give(
        &mut self,
        node: NodeId,
        least: Room,
        delivery: SharedDelivery,
        send: impl FnOnce(u64, &SharedDelivery) -> Option<u64>,
    ) -> Result<(), SharedDelivery> {
        let (cost, taken) = (cost(&delivery), self.bytes(node));
        // One of any size when the node has few.
        if self.node_bytes_max / 2 < taken && self.node_bytes_max < taken + cost {
            return Err(delivery);
        }
        let Some(frame) = send(self.next, &delivery) else { return Err(delivery) };
        self.open.insert((node, self.next), Open { delivery, least, frame });
        *self.bytes.entry(node).or_default() += cost;
        self.next += 1;
        Ok(())
    }

    /// A number for an order that is not kept: what becomes of it nobody asks.
    pub fn skip(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    fn bytes(&self, node: NodeId) -> usize {
        self.bytes.get(&node).copied().unwrap_or_default()
    }

    fn remove(&mut self, node: NodeId, number: u64) -> Option<Open> {
        let open = self.open.remove(&(node, number))?;
        if let Some(bytes) = self.bytes.get_mut(&node) {
            *bytes -= cost(&open.delivery);
            if *bytes == 0 {
                self.bytes.remove(&node);
            }
        }
        Some(open)
    }

    /// A node says what became of an order. `None` when it does not have that one, or not any longer.
    pub fn on_settled(&mut self, node: NodeId, number: u64, settled: DeliveryOutcome) -> Option<Ended> {
        let Open { mut delivery, least, .. } = self.remove(node, number)?;
        let ended = Ended { share: Arc::clone(&delivery.share), settled, qos: delivery.message.qos() };
        if let DeliveryOutcome::Refused(_) = settled {
            delivery.tried.note(node, least);
            self.returned.push_back(delivery);
        }
        Some(ended)
    }

    /// The node is gone, or has lost its orders up to this number. Frames of its link up to `sent` may have reached it.
    pub fn on_lost(&mut self, node: NodeId, through: u64, sent: u64) -> Lost {
        let numbers: Vec<u64> =
            self.open.range((node, 0)..=(node, through)).map(|((_, number), _)| *number).collect();
        let mut lost = Lost::default();
        for number in numbers {
            let Some(Open { delivery, frame, .. }) = self.remove(node, number) else { continue };
            if delivery.message.qos() == Qos::ExactlyOnce && frame <= sent {
                lost.given_up += 1;
            } else {
                lost.returned += 1;
                self.returned.push_back(delivery);
            }
        }
        lost
    }

    /// Some of the orders that somebody else is to get, oldest first.
    pub fn take_returned(&mut self, max: usize) -> Vec<SharedDelivery> {
        let count = max.min(self.returned.len());
        self.returned.drain(..count).collect()
    }

    /// The nodes that have any.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.bytes.keys().copied()
    }

    /// How many there are, those included that are to be chosen for again.
    #[must_use]
    pub fn len(&self) -> usize {
        self.open.len() + self.returned.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn cost(delivery: &SharedDelivery) -> usize {
    DELIVERY_BYTES + delivery.message.bytes()
}
