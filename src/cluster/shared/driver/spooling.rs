//! Sends the messages of shared subscriptions through the spool, which outlives either node.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use flockmq_mqtt::message::{Message, Qos, Room, Step};
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::net::clock::now;

use super::SharedDriver;
use crate::forwarding::driver::forward::Touched;
use crate::forwarding::queue::spool::Purpose;
use crate::link::Link;
use crate::node_id::NodeId;
use crate::shared::RemoteGroup;

impl SharedDriver {
    /// Whether a message for this node's members goes by [`Self::deliver_spooled`] instead of [`Self::deliver`].
    #[must_use]
    pub fn is_spooled(&self, node: NodeId, share: &SubscriptionFilter, qos: Qos) -> bool {
        0 < self.context.settings.spool_bytes_max && self.routing.has_copied_members(node, share, qos)
    }

    /// Dispatches a message to a live node through its spool. Returns false if another node should be tried.
    ///
    /// A message that `is_acknowledged` already is persisted in the current transaction. Any other is added to the
    /// durability wait.
    pub fn deliver_spooled(
        &self,
        to: NodeId,
        share: &Arc<SubscriptionFilter>,
        message: &Arc<Message>,
        is_acknowledged: bool,
        touched: &mut Touched,
    ) -> bool {
        let Some(link) = self.context.links.get(to) else { return false };
        let is_adopted =
            link.queue.is_adopted.load(Ordering::Acquire) || self.forwarding.has_adopted_routes(&link);
        let is_stalled =
            link.queue.read(|it| !it.is_connected() && !it.spool.is_empty() || it.spool.is_at_limit());
        if is_adopted
            || is_stalled
            || link.queue.durable_congestion.is_on()
            || !self.append(&link, share, message, touched)
        {
            return false;
        }
        if is_acknowledged {
            self.forwarding.store_now(&link.queue);
        }
        self.groups.lock().on_given(share, to);
        self.context.metrics.messages_forwarded.inc();
        self.context.counters.group_orders.inc();
        true
    }

    /// Spools a message for a node's members of a group, and persists it in the current transaction. Returns false if
    /// the spool is full.
    pub fn spool_for_group(
        &self,
        node: NodeId,
        share: &Arc<SubscriptionFilter>,
        message: &Arc<Message>,
        touched: &mut Touched,
    ) -> bool {
        let link = self.context.links.get_or_create(node);
        let is_spooled = self.append(&link, share, message, touched);
        if is_spooled {
            self.forwarding.store_now(&link.queue);
        }
        is_spooled
    }

    /// The node of a group that has reported the best room, if any has room.
    #[must_use]
    pub fn roomiest(&self, group: &RemoteGroup) -> Option<NodeId> {
        let groups = self.groups.lock();
        let with = |room| group.nodes.iter().copied().find(|node| groups.has_room(&group.share, *node, room));
        [Room::Now, Room::Queue, Room::Away].into_iter().find_map(with)
    }

    fn append(
        &self,
        link: &Arc<Link>,
        share: &Arc<SubscriptionFilter>,
        message: &Arc<Message>,
        touched: &mut Touched,
    ) -> bool {
        let claim = self.routing.table().is_live(link.peer).then_some(touched.claim);
        touched.note(link.peer, message.tag(), Step::Spooled);
        let (id, purpose) = (self.rename(now(), message.tag()), Purpose::Share(Arc::clone(share)));
        let is_spooled = self.forwarding.spool(link, id, purpose, message, claim, touched.durability_wait());
        if is_spooled {
            touched.touch(link);
        } else {
            touched.note(link.peer, message.tag(), Step::SpoolFull);
        }
        is_spooled
    }
}
