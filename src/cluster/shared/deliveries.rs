//! Shared deliveries outstanding at other nodes. Each is kept until its outcome is reported, so it can be
//! redispatched if that node fails.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use flockmq_mqtt::message::{DeliveryOutcome, Qos, Room};
use flockmq_mqtt::topic::SubscriptionFilter;

use super::SharedDelivery;
use crate::node_id::NodeId;

/// Memory overhead of a delivery, in addition to its message.
const DELIVERY_BYTES: usize = 256;

/// The deliveries that are outstanding at other nodes or await redispatch.
#[derive(Debug)]
pub struct SharedDeliveries {
    /// Maximum outstanding bytes per node.
    node_bytes_max: usize,
    next: u64,
    open: BTreeMap<(NodeId, u64), Open>,
    bytes: BTreeMap<NodeId, usize>,
    /// Deliveries that await redispatch.
    returned: VecDeque<SharedDelivery>,
}

#[derive(Debug)]
struct Open {
    delivery: SharedDelivery,
    /// The minimum member availability that was requested.
    least: Room,
    /// The number of its frame on the link.
    frame: u64,
    /// Whether a member gets the message at a QoS below 2, so that a second one may get it too.
    is_repeatable: bool,
}

/// A delivery that is no longer outstanding at a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The shared subscription.
    pub share: Arc<SubscriptionFilter>,
    /// The outcome.
    pub settled: DeliveryOutcome,
    /// The QoS of the message.
    pub qos: Qos,
}

/// Counts of the deliveries that were outstanding at a lost node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// Deliveries to redispatch.
    pub returned: usize,
    /// QoS 2 deliveries that may have reached a client and so must not be redispatched.
    pub given_up: usize,
}

impl SharedDeliveries {
    /// Creates an empty set whose delivery numbers start at `first`.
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

    /// Dispatches a delivery to a node. `send` queues it under the given delivery number and returns the
    /// number of its frame.
    ///
    /// # Errors
    /// Returns the delivery if the node is at its byte limit or `send` fails.
    pub fn give(
        &mut self,
        node: NodeId,
        least: Room,
        delivery: SharedDelivery,
        send: impl FnOnce(u64, &SharedDelivery) -> Option<u64>,
    ) -> Result<(), SharedDelivery> {
        let (cost, taken) = (cost(&delivery), self.bytes(node));
        // Admit a delivery of any size while the node is at or below half its limit.
        if self.node_bytes_max / 2 < taken && self.node_bytes_max < taken + cost {
            return Err(delivery);
        }
        let Some(frame) = send(self.next, &delivery) else { return Err(delivery) };
        let is_repeatable = delivery.message.qos() != Qos::ExactlyOnce;
        self.open.insert((node, self.next), Open { delivery, least, frame, is_repeatable });
        *self.bytes.entry(node).or_default() += cost;
        self.next += 1;
        Ok(())
    }

    /// Lets the delivery that was just given to this node be redispatched, whatever the QoS of its message.
    pub(super) fn allow_repeat(&mut self, node: NodeId) {
        if let Some(open) = self.open.get_mut(&(node, self.next - 1)) {
            open.is_repeatable = true;
        }
    }

    /// Allocates a number for a delivery whose outcome is not tracked.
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

    /// Handles an outcome reported by a node. Returns `None` if the delivery is not outstanding there.
    pub fn on_settled(&mut self, node: NodeId, number: u64, settled: DeliveryOutcome) -> Option<Ended> {
        let Open { mut delivery, least, .. } = self.remove(node, number)?;
        let ended = Ended { share: Arc::clone(&delivery.share), settled, qos: delivery.message.qos() };
        if let DeliveryOutcome::Refused(_) = settled {
            delivery.tried.note(node, least);
            self.returned.push_back(delivery);
        }
        Some(ended)
    }

    /// Handles a node that is gone or has lost its deliveries up to number `through`. Frames up to `sent` may
    /// have reached it.
    pub fn on_lost(&mut self, node: NodeId, through: u64, sent: u64) -> Lost {
        let numbers: Vec<u64> =
            self.open.range((node, 0)..=(node, through)).map(|((_, number), _)| *number).collect();
        let mut lost = Lost::default();
        for number in numbers {
            let Some(Open { delivery, frame, is_repeatable, .. }) = self.remove(node, number) else {
                continue;
            };
            if !is_repeatable && frame <= sent {
                lost.given_up += 1;
            } else {
                lost.returned += 1;
                self.returned.push_back(delivery);
            }
        }
        lost
    }

    /// Takes up to `max` deliveries for redispatch, oldest first.
    pub fn take_returned(&mut self, max: usize) -> Vec<SharedDelivery> {
        let count = max.min(self.returned.len());
        self.returned.drain(..count).collect()
    }

    /// The nodes with outstanding deliveries.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.bytes.keys().copied()
    }

    /// Number of deliveries, including those that await redispatch.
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
