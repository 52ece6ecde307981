//! The other nodes, as far as workers concern them. All of it is read from the membership and the route table.

use flockmq_cluster::{Cluster, NodeId, PeerStanding, PeerState, RouteKey, first_nodes};

use super::placement::Whereabouts;
use super::spread::Counts;
use crate::capture::{Capture, ConfiguredBridge, ExactTopic, WorkerAddress};
use crate::context::Context;

/// One look at the flock. A standalone node sees no peers.
pub(super) struct FlockView<'a> {
    cluster: Option<&'a Cluster>,
    capture: &'a Capture,
    pub(super) peers: Vec<PeerStanding>,
    /// The members from before this node's restart that are missing from `peers`.
    unmet_members: Vec<NodeId>,
}

/// Stands for the nodes behind the seeds, while this node has reached none of them.
const UNREACHED_SEEDS: NodeId = NodeId::new(0);

impl<'a> FlockView<'a> {
    pub(super) fn new(context: &'a Context, capture: &'a Capture) -> Self {
        let cluster = context.cluster.as_deref();
        // In this order, a member that is met in between counts at least once.
        let unmet_members = cluster.map_or_else(Vec::new, |cluster| cluster.standby().unmet_members());
        let peers = cluster.map_or_else(Vec::new, |cluster| cluster.membership().standings());
        Self { cluster, capture, peers, unmet_members }
    }

    /// The peers that have a route for this topic, and are neither down nor have left.
    pub(super) fn present_holders(&self, topic: &ExactTopic) -> Vec<NodeId> {
        let holders = self.capture.queues.holders(topic);
        let present = self.peers.iter().filter(|it| !matches!(it.state, PeerState::Down | PeerState::Left));
        present.map(|it| it.id).filter(|id| holders.contains(id)).collect()
    }

    pub(super) fn whereabouts(&self, bridge: &ConfiguredBridge, worker: &WorkerAddress) -> Whereabouts {
        let (queues, present) = (&self.capture.queues, self.present_holders(&worker.queue));
        let is_at_rest =
            queues.find(worker).map(|it| it.with_state(|state| state.is_here() && state.is_at_rest()));
        match is_at_rest {
            Some(true) if !present.is_empty() => Whereabouts::Doubled,
            Some(true) if !self.peers.is_empty() && queues.is_provisional(worker) => Whereabouts::Provisional,
            Some(true) => Whereabouts::Here,
            Some(false) => Whereabouts::Moving,
            None if queues.is_subscribed(&worker.queue) => Whereabouts::Moving,
            None if queues.holders(&bridge.presence).iter().any(|id| present.contains(id)) => {
                Whereabouts::Elsewhere
            }
            None if !present.is_empty() => Whereabouts::Stranded,
            None if queues.holders(&worker.queue).is_empty() => Whereabouts::Missing,
            None => Whereabouts::Away,
        }
    }

    /// The live peers that have the bridge and take sessions.
    pub(super) fn candidates(&self, bridge: &ConfiguredBridge) -> Vec<NodeId> {
        let mut peers = self.cluster.map_or_else(Vec::new, |it| it.membership().heirs());
        let holders = self.capture.queues.holders(&bridge.presence);
        peers.retain(|peer| holders.contains(peer));
        peers
    }

    /// This node's id; `None` if it stands alone.
    pub(super) fn me(&self) -> Option<NodeId> {
        self.cluster.map(|cluster| cluster.identity().id)
    }

    /// The number of the bridge's workers on this node, and on each live peer that has the same configuration of it.
    pub(super) fn counts(&self, bridge: &ConfiguredBridge) -> Counts {
        let (queues, mut peers) = (&self.capture.queues, self.candidates(bridge));
        let alike = queues.holders(&bridge.version);
        peers.retain(|peer| alike.contains(peer));
        let mut counts: Counts = peers.into_iter().chain(self.me()).map(|node| (node, 0)).collect();
        for queue in bridge.workers.iter().map(|it| &it.address.queue) {
            for holder in
                queues.holders(queue).into_iter().chain(self.me().filter(|_| queues.is_subscribed(queue)))
            {
                counts.entry(holder).and_modify(|count| *count += 1);
            }
        }
        counts
    }

    /// Whether this node comes before all these peers for the worker.
    pub(super) fn is_first(&self, worker: &WorkerAddress, peers: &[NodeId]) -> bool {
        let me = self.me();
        first_nodes(1, worker.client_id(), peers.iter().copied().chain(me)).pop() == me
    }

    /// Whether a peer may have an outgoing rule that this node lacks. `None` stands for any rule. The routes of a peer that
    /// is down are not known for certain. One that has left has none, and counts only if it is the `origin` of the message.
    pub(super) fn may_have_rule(&self, bridge: &ConfiguredBridge, rule: Option<u64>, origin: &str) -> bool {
        // This is read before the routes, so that routes which appear in between are not taken for missing.
        let is_unknown = |peer: &PeerStanding| match peer.state {
            PeerState::Left => peer.name == origin,
            _ => self.lacks_routes_of(peer),
        };
        if self.peers.iter().any(is_unknown) {
            return true;
        }
        let holders = |topic: &ExactTopic| self.capture.queues.holders(topic);
        let candidates = match rule {
            Some(rule) => ExactTopic::of_rule(bridge.name(), rule).map_or_else(Vec::new, |it| holders(&it)),
            None => holders(&bridge.presence),
        };
        let alike = holders(&bridge.version);
        let mut present = self.peers.iter().filter(|peer| peer.state != PeerState::Left);
        present.any(|peer| candidates.contains(&peer.id) && !alike.contains(&peer.id))
    }

    fn lacks_routes_of(&self, peer: &PeerStanding) -> bool {
        match peer.state {
            PeerState::Left => false,
            PeerState::Down | PeerState::Joining => true,
            PeerState::Live | PeerState::Suspect => {
                self.cluster.is_some_and(|cluster| cluster.forwarding().hides_routes_of(peer.id))
            }
        }
    }

    /// The nodes whose current configuration this node cannot know.
    pub(super) fn unreachable_nodes(&self) -> Vec<NodeId> {
        let is_unreachable =
            |peer: &&PeerStanding| peer.state == PeerState::Suspect || self.lacks_routes_of(peer);
        let mut nodes: Vec<NodeId> = self.peers.iter().filter(is_unreachable).map(|peer| peer.id).collect();
        nodes.extend(&self.unmet_members);
        // A node that has lost its data directory remembers no member.
        if self.peers.is_empty() && self.cluster.is_some_and(|cluster| !cluster.seeds_are_known()) {
            nodes.push(UNREACHED_SEEDS);
        }
        nodes
    }

    /// Whether a live peer has the bridge with another configuration.
    pub(super) fn has_other_configuration(&self, bridge: &ConfiguredBridge) -> bool {
        let holders = self.capture.queues.holders(&bridge.presence);
        let alike = self.capture.queues.holders(&bridge.version);
        let mut live = self.peers.iter().filter(|peer| peer.state == PeerState::Live);
        live.any(|peer| holders.contains(&peer.id) && !alike.contains(&peer.id))
    }

    /// Whether this peer is live, and has this node's configuration of the bridge.
    pub(super) fn has_same_configuration(&self, bridge: &ConfiguredBridge, node: NodeId) -> bool {
        self.peers.iter().any(|peer| peer.id == node && peer.state == PeerState::Live)
            && self.capture.queues.holders(&bridge.version).contains(&node)
    }

    /// The names of the live peers that lack the bridge or have another configuration of it.
    pub(super) fn differing(&self, bridge: &ConfiguredBridge) -> Vec<String> {
        let alike = self.capture.queues.holders(&bridge.version);
        let others = self.peers.iter().filter(|it| it.state == PeerState::Live && !alike.contains(&it.id));
        others.map(|it| it.name.clone()).collect()
    }
}

/// Advertises or withdraws a route that tells the peers a fact. No message is ever sent to it.
pub(super) fn signal(context: &Context, topic: &ExactTopic, is_on: bool) {
    let Some(cluster) = &context.cluster else { return };
    let key = RouteKey { filter: topic.filter.filter.clone(), share: None, durable: false };
    if is_on {
        cluster.routing().advertise(&key);
    } else {
        cluster.routing().withdraw(&key);
    }
}
