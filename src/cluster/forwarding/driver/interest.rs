//! The route lookup for a message, which its admission and its forwarding share.

use flockmq_mqtt::message::Qos;
use flockmq_mqtt::topic::TopicRef;
use smallvec::SmallVec;

use crate::node_id::NodeId;
use crate::routing::driver::RoutingDriver;
use crate::routing::table::NodeSet;
use crate::shared::RemoteGroup;

/// The peers that want a message with one topic and QoS.
#[derive(Default)]
pub(super) struct Interest {
    /// The live nodes with a matching route.
    pub(super) nodes: NodeSet,
    /// The nodes, live or not, with a matching persistent session. Empty at QoS 0, which is never spooled.
    pub(super) durable: NodeSet,
    /// The nodes that have left and have a matching persistent session. Empty at QoS 0.
    pub(super) offline: SmallVec<[NodeId; 2]>,
    /// The matching shared subscriptions with members at other nodes.
    pub(super) groups: Vec<RemoteGroup>,
}

impl Interest {
    /// Replaces the previous result, and reuses its memory.
    pub(super) fn look_up(&mut self, routing: &RoutingDriver, topic: TopicRef<'_>, qos: Qos) {
        self.nodes.clear();
        self.durable.clear();
        self.offline.clear();
        let is_shared = routing.table().nodes(topic, &mut self.nodes, &mut self.durable);
        let may_wait = || qos != Qos::AtMostOnce && routing.offline_interest().has_groups();
        self.groups = if is_shared || may_wait() { routing.remote_groups(topic, qos) } else { Vec::new() };
        if qos == Qos::AtMostOnce {
            self.durable.clear();
            return;
        }
        let offline = routing.offline_interest();
        if offline.is_empty() {
            return;
        }
        for peer in offline.peers(topic) {
            // The peer may have just returned, with only some of its routes known.
            match routing.table().index(peer) {
                Some(node) if self.nodes.contains(node) => _ = self.durable.insert(node),
                Some(node) if self.durable.contains(node) => {}
                _ => self.offline.push(peer),
            }
        }
    }

    /// Whether any peer must get the message through its spool.
    pub(super) fn needs_spool(&self) -> bool {
        !self.durable.is_empty() || !self.offline.is_empty()
    }
}
