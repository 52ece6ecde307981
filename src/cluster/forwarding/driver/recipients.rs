//! Predicts where a message would be forwarded, so that its admission can check those queues with one route lookup.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use flockmq_mqtt::message::Qos;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::net::clock::now;
use smallvec::SmallVec;

use super::ForwardingDriver;
use super::interest::Interest;
use crate::link::Link;
use crate::node_id::NodeId;
use crate::routing::table::NodeIdx;
use crate::shared::RemoteGroup;

/// The peers that want a message with one topic and QoS.
pub struct Recipients<'a> {
    driver: &'a ForwardingDriver,
    qos: Qos,
    interest: Interest,
}

impl<'a> Recipients<'a> {
    pub(super) fn look_up(driver: &'a ForwardingDriver, topic: TopicRef<'_>, qos: Qos) -> Self {
        let mut interest = Interest::default();
        interest.look_up(&driver.routing, topic, qos);
        Self { driver, qos, interest }
    }

    /// Whether the message must be persisted here for peers' persistent sessions: when the peer is offline, and always
    /// at QoS 2.
    #[must_use]
    pub fn need_disk(&self) -> bool {
        let is_exactly_once = self.qos == Qos::ExactlyOnce;
        let is_spooled = |group: &RemoteGroup| {
            group
                .nodes
                .iter()
                .any(|node| self.driver.routing.has_copied_members(*node, &group.share, self.qos))
        };
        self.interest.durable.iter().any(|node| is_exactly_once || !self.interest.nodes.contains(node))
            || !self.interest.offline.is_empty()
            || self
                .interest
                .groups
                .iter()
                .any(|group| group.away.is_some() || is_exactly_once && is_spooled(group))
    }

    /// Whether the message may be written to this node's store, because a peer that wants it is lagging.
    #[must_use]
    pub fn are_lagging(&self) -> bool {
        let is_lagging = |peer: NodeId| {
            let queue = self.driver.context.queues.get(peer);
            queue.is_some_and(|queue| queue.read(|it| it.spool.writes_through(|| self.driver.due(now()))))
        };
        let members = self.interest.groups.iter().flat_map(|group| group.nodes.iter().copied());
        self.qos != Qos::AtMostOnce && self.durable_peers().chain(members).any(is_lagging)
    }

    /// Whether the message, at QoS 1 or 2, needs a spool that is full and must not drop it. Its publisher must then be
    /// refused.
    #[must_use]
    pub fn refuse(&self) -> bool {
        let is_refusing = |peer: NodeId| {
            self.driver.context.queues.get(peer).is_some_and(|it| it.durable_congestion.is_refusing())
        };
        let has_no_room = |group: &RemoteGroup| {
            group.nodes.iter().copied().chain(group.away).all(is_refusing) && !self.has_own_member(group)
        };
        self.durable_peers().chain(self.interest.offline.iter().copied()).any(is_refusing)
            || self.interest.groups.iter().any(has_no_room)
    }

    /// Returns the first peer whose congested queue the message would enter. The publisher must then wait for
    /// [`crate::Inbound::on_relief`].
    ///
    /// A shared subscription counts only if all its nodes are congested, since otherwise another node gets the message.
    #[must_use]
    pub fn congested(mut self, retain: bool) -> Option<NodeId> {
        let ForwardingDriver { context, routing, .. } = self.driver;
        if retain && !context.settings.retained_fetch {
            routing.table().live_nodes(&mut self.interest.nodes);
        }
        let links = context.links.by_index();
        if retain && context.settings.retained_fetch {
            let is_full = |link: &&Arc<Link>| {
                link.queue.is_standby.load(Ordering::Relaxed) && link.queue.is_congested()
            };
            if let Some(standby) =
                links.iter().flatten().find(is_full).filter(|it| routing.table().is_live(it.peer))
            {
                return Some(standby.peer);
            }
        }
        let is_full = |node: NodeIdx| {
            let link = links.get(node.index())?.as_ref()?;
            let is_copy = retain && link.queue.is_standby.load(Ordering::Relaxed);
            let is_kept = self.qos != Qos::AtMostOnce && (is_copy || self.interest.durable.contains(node));
            let congestion =
                if is_kept { &link.queue.durable_congestion } else { &link.queue.volatile_congestion };
            congestion.is_on().then_some(link.peer)
        };
        let is_adopted = |node: &NodeIdx| {
            let link = links.get(node.index()).and_then(Option::as_ref);
            link.is_some_and(|link| link.queue.is_adopted.load(Ordering::Relaxed))
        };
        self.interest
            .nodes
            .iter()
            .chain(self.interest.durable.iter().filter(is_adopted))
            .find_map(is_full)
            .or_else(|| {
                let is_full = |peer: &NodeId| self.driver.is_congested_to(*peer);
                let mut full = self
                    .interest
                    .groups
                    .iter()
                    .filter(|it| it.nodes.iter().all(is_full) && !self.has_own_member(it));
                full.find_map(|group| group.nodes.first().copied())
            })
    }

    fn durable_peers(&self) -> impl Iterator<Item = NodeId> {
        let table = self.driver.routing.table();
        let peers: SmallVec<[NodeId; 4]> =
            self.interest.durable.iter().filter_map(|node| table.node(node)).collect();
        peers.into_iter()
    }

    fn has_own_member(&self, group: &RemoteGroup) -> bool {
        self.driver.routing.table().holders(&group.share).has_own
    }
}
