//! The tasks that dial, accept and run the connections of links.
//!
//! Membership, routing and forwarding shape the two streams, and are called directly. Every other feature is known here only as an
//! entry of the list of features.

pub(super) mod accept;
pub(crate) mod carrier;
mod control;
mod data;
mod dial;
pub(super) mod gossip;
mod renewal;

use std::sync::Arc;

use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;

use self::renewal::AcceptedProofs;
use super::context::Context;
use super::feature::{Feature, Features};
use super::forwarding::driver::ForwardingDriver;
use super::link::handshake::{Hello, StreamKind};
use super::link::{Link, LinkError};
use super::membership::driver::MembershipDriver;
use super::membership::gossip::tunnel::Tunnel;
use super::node_id::NodeId;
use super::routing::driver::RoutingDriver;
use super::routing::table::Digest;

/// The features that the connections of all links serve.
pub(super) struct Connections {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    forwarding: Arc<ForwardingDriver>,
    features: Features,
    proofs: AcceptedProofs,
    /// Bounds the tunnels that this node carries for broken links.
    tunnels: tokio::sync::Semaphore,
    /// The way to gossip, in a cluster with TLS.
    pub(super) tunnel: Option<Arc<Tunnel>>,
}

impl Connections {
    pub(super) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
        forwarding: &Arc<ForwardingDriver>,
        features: Vec<Arc<dyn Feature>>,
        tunnel: Option<Arc<Tunnel>>,
    ) -> Arc<Self> {
        let endpoint = &context.endpoint;
        let features = Features::new(features, endpoint.hello.features, endpoint.release.features);
        endpoint.announce(features.announced());
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            forwarding: Arc::clone(forwarding),
            features,
            proofs: AcceptedProofs::default(),
            tunnels: tokio::sync::Semaphore::new(carrier::TUNNELS_MAX),
            tunnel,
        })
    }

    /// Starts the two tasks that keep the dialed connections up.
    pub(super) fn connect(self: &Arc<Self>, link: &Arc<Link>) {
        for (name, kind) in [("mesh-control", StreamKind::Control), ("mesh-data", StreamKind::Data)] {
            self.context.tasks.spawn(name, dial::run(Arc::clone(self), Arc::clone(link), kind));
        }
    }

    /// Drops the volatile entries for a peer that is not expected back soon.
    pub(super) fn give_up_volatile(&self, peer: NodeId) {
        if let Some(link) = self.context.links.get(peer) {
            self.drop_buffered(&link);
        }
    }

    pub(super) fn drop_buffered(&self, link: &Link) {
        let (dropped, last) =
            self.forwarding.change(&link.queue, |queue| (queue.drop_volatile(), queue.last()));
        link.queue.on_received(last);
        link.queue.wake();
        let Some(dropped) = dropped else { return };
        self.context.metrics.black_box.record_link_loss(now(), link.peer.as_u128());
        self.features.iter().for_each(|feature| feature.on_data_lost(link));
        if 0 < dropped {
            warn!(
                peer = self.context.name_of(link.peer),
                messages = dropped,
                "unacknowledged messages dropped"
            );
            self.context.metrics.dropped(DropReason::PeerDown).inc_by(dropped as u64);
        }
    }

    fn objection(&self, hello: &Hello) -> Option<&'static str> {
        self.features.iter().find_map(|feature| feature.objection(hello))
    }

    /// Handles the hello of an authenticated node. Returns false if the node is refused.
    fn on_hello(&self, hello: &Hello) -> bool {
        let is_welcome = self.membership.change_peers(|peers, events| {
            peers.on_hello(now(), hello.node, hello.incarnation, &hello.name, events)
        });
        if is_welcome {
            self.context.links.get_or_create(hello.node).note_features(hello.features);
            self.features.iter().for_each(|feature| feature.on_handshake(hello.node));
        }
        is_welcome
    }

    /// Handles a read from a peer. After an error the bytes must stay unread.
    fn on_read(&self, peer: NodeId) -> Result<(), LinkError> {
        if self.context.pauses.is_overdue() {
            return Err(LinkError::Paused);
        }
        if self.membership.on_sign(peer) { Ok(()) } else { Err(LinkError::Sealed) }
    }

    /// Handles an established outgoing control stream. `claim` is the peer's digest of its own routes.
    fn on_link_up(&self, peer: NodeId, claim: Digest) {
        let ours = self.routing.own_digest().position;
        self.membership.change_peers(|peers, _| peers.on_link_up(peer, ours));
        self.routing.on_peer_linked(peer);
        self.features.iter().for_each(|feature| feature.on_control_up(peer));
        self.routing.on_claim(peer, claim);
    }

    /// Handles an outgoing control stream that ended or failed to connect. `is_nobody_there` means that no
    /// process listens at the peer's address.
    fn on_link_down(&self, peer: NodeId, error: String, is_nobody_there: bool) {
        self.membership.change_peers(|peers, _| {
            peers.on_link_down(now(), peer, error);
            peers.on_dialed(peer, is_nobody_there);
        });
        if is_nobody_there {
            self.features.iter().for_each(|feature| feature.on_nobody_there(peer));
        }
        self.features.iter().for_each(|feature| feature.on_control_down(peer));
        self.routing.on_peer_unlinked(peer);
    }

    #[cfg(test)]
    pub(super) fn features(&self) -> &Features {
        &self.features
    }
}
