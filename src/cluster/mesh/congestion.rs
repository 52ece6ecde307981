//! Publishers that wait for the links: which of them a message would have to wait for, and when they may go on.

use std::time::{Duration, Instant};

use tracing::warn;

use super::Mesh;
use crate::cluster::congestion::Congestion;
use crate::cluster::depot::PeerQueue;
use crate::cluster::link::Link;
use crate::cluster::node_id::NodeId;
use crate::cluster::routes::{NodeIdx, NodeSet};
use crate::message::Qos;
use crate::net::clock::now;
use crate::topic::TopicRef;

/// A peer that says nothing while a long frame is on its way to it is given the time that this takes at so many bytes per
/// second. Newer releases say something.
const BYTES_PER_SECOND_MIN: usize = 1 << 20;

impl Mesh {
    pub(in crate::cluster) fn is_congested(&self) -> bool {
        0 < self.congested.load(std::sync::atomic::Ordering::SeqCst)
    }

    /// The first of the peers to which such a message goes by a queue that is too full. Of a group, all nodes that have
    /// members have to be such: else one of the others gets the message.
    pub(in crate::cluster) fn congested(
        &self,
        topic: TopicRef<'_>,
        qos: Qos,
        retain: bool,
    ) -> Option<NodeId> {
        let (mut live, mut durable) = (NodeSet::new(), NodeSet::new());
        let is_shared = {
            let routes = self.routes.read();
            let is_shared = routes.nodes(topic, &mut live, &mut durable);
            if retain && !self.settings.retained_fetch {
                routes.live_nodes(&mut live);
            }
            is_shared
        };
        let links = self.links_by_index();
        let is_full = |node: NodeIdx| {
            let link = links.get(node.index())?.as_ref()?;
            let is_kept = qos != Qos::AtMostOnce && durable.contains(node) || link.depot.is_behind();
            let congestion = if is_kept { &link.depot.congestion } else { &link.outbox.congestion };
            congestion.is_on().then_some(link.peer)
        };
        if let Some(peer) = live.iter().find_map(is_full) {
            return Some(peer);
        }
        if !is_shared {
            return None;
        }
        let is_full = |peer: &NodeId| {
            let link = self.known_link(*peer);
            link.is_some_and(|it| it.outbox.congestion.is_on() || it.depot.congestion.is_on())
        };
        let groups = self.groups_elsewhere(topic, qos).into_iter();
        groups
            .filter(|group| {
                group.nodes.iter().all(is_full) && !self.routes.read().holders(&group.share).has_own
            })
            .find_map(|group| group.nodes.first().copied())
    }

    /// Lets publishers go on that have waited for a queue to this peer, as far as there is room. To be called without a lock,
    /// when something has left it.
    pub(in crate::cluster) fn relieve(&self, link: &Link) {
        self.relieve_from(&link.outbox.congestion, link.peer);
        self.relieve_depot(&link.depot);
    }

    /// The same for the messages that the peer has to keep.
    pub(super) fn relieve_depot(&self, depot: &PeerQueue) {
        self.relieve_from(&depot.congestion, depot.peer);
    }

    fn relieve_from(&self, congestion: &Congestion, peer: NodeId) {
        if let Some(publishers_max) = congestion.relief()
            && let Some(inbound) = self.inbound.get()
        {
            inbound.on_relief(now(), peer, publishers_max);
        }
    }

    /// To be called at even intervals of `pause`. Nobody waits longer than `cluster.dead_after` for a peer that takes nothing.
    pub(super) fn look_at_congestion(&self, now: Instant, link: &Link, pause: Duration) {
        let looks_max = self.looks_max(link, pause);
        link.outbox.with(|_| link.outbox.congestion.look(looks_max));
        self.relieve(link);
        if let Some(messages) = link.outbox.congestion.losses_to_tell(now) {
            let peer = link.peer.short();
            warn!(%peer, messages, reason = "link_full", "messages dropped: the peer takes none, and cluster.link_buffer is full");
        }
    }

    /// The same for the messages that a peer has to keep, whether there is a link to it or not.
    pub(super) fn look_at_depot_congestion(&self, now: Instant, depot: &PeerQueue, pause: Duration) {
        let looks_max = self.known_link(depot.peer).map_or(1, |link| self.looks_max(&link, pause));
        {
            let _spool = depot.spool();
            depot.congestion.look(looks_max);
        }
        self.relieve_depot(depot);
        if let Some(messages) = depot.congestion.losses_to_tell(now) {
            let peer = depot.peer.short();
            warn!(%peer, messages, reason = "spool_full", "messages dropped: the peer keeps none, and cluster.max_spool_bytes are in use");
        }
    }

    /// For how many looks a peer may take nothing.
    fn looks_max(&self, link: &Link, pause: Duration) -> u32 {
        let patience = self.patience(link.outbox.with(|buffer| buffer.first_bytes()));
        u32::try_from(patience.as_millis() / pause.as_millis().max(1)).unwrap_or(u32::MAX).max(1)
    }

    /// How long a peer may say nothing to a frame of so many bytes.
    pub(in crate::cluster) fn patience(&self, frame_len: usize) -> Duration {
        self.settings.dead_after + Duration::from_secs((frame_len / BYTES_PER_SECOND_MIN) as u64)
    }
}
