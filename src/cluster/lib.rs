//! The cluster: membership, replicated routes, and the links that carry publishes between nodes.
//!
//! [`Cluster`] is the broker's interface to this module. The module knows no client connection and calls up
//! only through [`Inbound`].
//!
//! Each feature is a folder with its state machine, its `frame` module and its `driver`, which owns the locks
//! and the clock. This file builds and lists the drivers; `events` defines the order in which they handle a
//! peer's failure.

pub mod access;
pub mod admin;
mod advertise;
pub mod bans;
#[doc(hidden)]
pub mod compat;
mod connections;
mod context;
mod continuity;
mod counters;
mod disk;
mod events;
mod feature;
pub mod forwarding;
pub mod frame;
mod hash;
mod health;
mod inbound;
mod intake;
pub mod keyring;
mod link;
mod locator;
pub mod membership;
pub mod node_id;
mod node_names;
mod pause;
mod raft;
mod rendezvous;
mod requests;
pub mod retained;
pub mod routing;
mod seed_list;
mod settings;
pub mod shared;
pub mod stamp;
pub mod standby;
mod start;
pub mod takeover;
#[cfg(test)]
mod tests;
mod ticker;
pub mod wills;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::mesh::TcpListener;
use flockmq_runtime::warn;
use parking_lot::Mutex;

use self::access::driver::AccessDriver;
pub use self::access::driver::{AccessEdit, AccessRegistry, Confirmation, Freshness};
pub use self::access::{AccessEntry, TableFull};
pub use self::admin::explain::{Hop, HopRoute};
pub use self::admin::ports::{PortProbe, PortProblem};
use self::admin::remote_query::driver::QueryDriver;
pub use self::admin::remote_query::{Answer, QueryHandler, QueryMethod, RemoteQuery};
pub use self::admin::route_listing::{RouteCursor, RouteListing};
pub use self::admin::route_views::{OwnedRoute, RoutePage, RouteView, RouteViews};
use self::admin::status::reachable;
pub use self::admin::status::{Concern, NodeStatus, Status};
use self::admin::{Admin, RouteInspector};
use self::bans::driver::BanDriver;
pub use self::bans::{BANNED_BYTES_MAX, Ban, Bans, REASON_BYTES_MAX};
use self::connections::Connections;
pub use self::context::Context;
#[doc(hidden)]
pub use self::continuity::{driver::ContinuityDriver, publish_time::PublishSpan};
pub use self::counters::{ClusterMetrics, CopiesMetrics, RaftMetrics};
#[doc(hidden)]
pub use self::disk::ClusterDisk;
use self::feature::Feature;
use self::forwarding::driver::ForwardingDriver;
pub use self::forwarding::driver::forward::Touched;
pub use self::forwarding::queue::spool::{Purpose, SpooledMessage};
pub use self::forwarding::run::PublishRun;
pub use self::forwarding::spool_store::SpoolStore;
#[doc(hidden)]
pub use self::inbound::{ContinuityHost, Gap};
pub use self::inbound::{Inbound, InboundBurst, Members, Presence, RaftHost, Takers};
pub use self::keyring::Keyring;
use self::link::Link;
pub use self::link::invitation::{
    InvitationOffer, InvitationSource, InvitationToken, Invitations, Redemption,
};
pub use self::locator::driver::{Acquisition, SessionLocator};
pub use self::locator::{Evidence, Located, Refusal};
use self::membership::driver::MembershipDriver;
pub use self::membership::driver::PeerStanding;
pub use self::membership::driver::lifecycle::{ForgetError, JoinError, NodeName, RemoveError};
pub use self::membership::driver::readiness::FORGOTTEN_ADVICE;
use self::membership::driver::twins::TwinWatch;
use self::membership::gossip::Membership;
pub use self::membership::gossip::task::LAST_PEERS_OBSTACLE;
use self::membership::gossip::task::Rounds;
use self::membership::gossip::tunnel::Tunnel;
pub use self::membership::past::OutOfDate;
pub use self::membership::peers::{MajorityStatus, PeerState};
pub use self::membership::twins::Renewal;
pub use self::node_id::NodeId;
pub use self::raft::driver::{
    Lease, RaftClaim, RaftDirectory, RaftDisk, RaftDriver, RaftError, RaftFile, RaftNode, RaftOperator,
    RaftStatus, Spread, Unavailable, VoteHandover,
};
pub use self::rendezvous::first_nodes;
use self::retained::driver::RetainedDriver;
pub use self::retained::{Arrival, RetainedStore};
pub use self::routing::detour::driver::{DetourDriver, Unconfirmed};
use self::routing::driver::RoutingDriver;
pub use self::routing::suback_barrier::Reach;
pub use self::routing::table::RouteKey;
use self::seed_list::SeedList;
pub use self::seed_list::SeedStatus;
pub use self::settings::{
    Compression, Consistency, CopyDurability, HealthSettings, Identity, Isolated, RaftSettings, Secret,
    SecretError, Settings, SubackMode,
};
use self::shared::driver::SharedDriver;
pub use self::shared::{GroupSnapshot, GroupState, NodeLoad, Rejections, RemoteGroup, SharedDelivery};
pub use self::stamp::{Stamp, StampClock};
use self::standby::driver::StandbyDriver;
pub use self::standby::driver::{ServeAloneError, Verdict};
pub use self::standby::{
    CopiesStatus, FillStep, Filler, LocalMessages, RestartReason, StandbyHost, StandbyStatus, adopted_epoch,
    was_connected_at,
};
pub use self::start::StartError;
pub use self::takeover::awaited::WAIT_MAX;
pub use self::takeover::driver::Claim;
use self::takeover::driver::TakeoverDriver;
pub use self::takeover::frame::Applicant;
use self::takeover::late_messages::driver::LateMessageDriver;
use self::takeover::publishers::driver::PublishOrder;
use self::takeover::session_registry::driver::RegistryDriver;
pub use self::takeover::sessions::{Claimant, LAST_PACKETS_WAIT_MAX, LocalSession, NotInstalled, Sessions};
pub use self::takeover::{Arrived, Claimed, Demand, MoveId, TakeoverReply, TakeoverRequest};
pub use self::wills::WillReplica;
use self::wills::driver::WillDriver;
#[doc(hidden)]
pub use self::wills::{HeldWill, WillId};

/// This node's part in the cluster.
pub struct Cluster {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    detours: Arc<DetourDriver>,
    forwarding: Arc<ForwardingDriver>,
    continuity: Arc<ContinuityDriver>,
    bans: Arc<BanDriver>,
    access: Arc<AccessDriver>,
    shared: Arc<SharedDriver>,
    retained: Arc<RetainedDriver>,
    session_registry: Arc<RegistryDriver>,
    publish_order: Arc<PublishOrder>,
    late_messages: Arc<LateMessageDriver>,
    wills: Arc<WillDriver>,
    takeover: Arc<TakeoverDriver>,
    standby: Arc<StandbyDriver>,
    raft: Option<Arc<RaftDriver>>,
    locator: Arc<SessionLocator>,
    queries: Arc<QueryDriver>,
    twins: Arc<TwinWatch>,
    rounds: Arc<Rounds>,
    seeds: Arc<SeedList>,
    admin: Arc<Admin>,
    route_inspector: Arc<RouteInspector>,
    connections: Arc<Connections>,
    gossip: Arc<dyn Membership>,
    listener: Mutex<Option<TcpListener>>,
    local_addr: SocketAddr,
    /// `host:port` that peers dial.
    address: String,
}

/// The listener, advertised address and membership through which nodes find each other.
struct Entrance {
    listener: TcpListener,
    /// `host:port` that peers dial.
    address: String,
    /// That address, resolved.
    resolved: SocketAddr,
    seeds: Arc<SeedList>,
    membership: Arc<dyn Membership>,
    /// The credentials that gossip and links share.
    keyring: Keyring,
    /// Gossip's replacement for UDP in a cluster with TLS.
    tunnel: Option<Arc<Tunnel>>,
}

impl Cluster {
    /// Builds the features, each from those that it calls. Calls in the other direction go through `this`.
    fn compose(this: &Weak<Self>, context: Arc<Context>, entrance: Entrance, local_addr: SocketAddr) -> Self {
        let Entrance { listener, address, resolved, seeds, membership: gossip, tunnel, .. } = entrance;
        let membership = MembershipDriver::new(&context, address.clone(), Arc::clone(&gossip), this.clone());
        let routing = RoutingDriver::new(&context, &membership);
        let detours = DetourDriver::new(&context, &membership, &routing);
        let forwarding = ForwardingDriver::new(&context, &membership, &routing);
        let late_messages = LateMessageDriver::new(&context, &membership, &routing);
        let continuity = ContinuityDriver::new(&context, &membership, &late_messages);
        let bans = BanDriver::new(&context);
        let access = AccessDriver::new(&context, &membership);
        let shared = SharedDriver::new(&context, &routing, &forwarding);
        let retained = RetainedDriver::new(&context, &membership);
        let session_registry = RegistryDriver::new(&context, this.clone());
        let publish_order = PublishOrder::new(&context, &session_registry);
        let wills = WillDriver::new(&context, &membership, &session_registry, &publish_order, &late_messages);
        let takeover = TakeoverDriver::new(
            &context,
            &membership,
            &routing,
            &session_registry,
            &publish_order,
            &late_messages,
            &wills,
        );
        let is_raft = context.settings.consistency == Consistency::Raft;
        let raft = is_raft.then(|| RaftDriver::new(&context, &membership, &routing, &detours));
        let standby = StandbyDriver::new(
            &context,
            Arc::clone(&gossip),
            &membership,
            &routing,
            &forwarding,
            &takeover,
            &wills,
            &continuity,
            raft.clone(),
            &address,
        );
        let locator = Arc::new(SessionLocator {
            context: Arc::clone(&context),
            takeover: Arc::clone(&takeover),
            standby: Arc::clone(&standby),
            raft: raft.clone(),
        });
        let queries = QueryDriver::new(&context);
        let twins = TwinWatch::new(&context, &membership, &seeds);
        let rounds = Arc::new(Rounds::new(
            &context,
            &membership,
            &routing,
            &retained,
            &access,
            Arc::clone(&gossip),
            &seeds,
            [local_addr.to_string(), resolved.to_string(), address.clone()],
        ));
        let admin =
            Admin::new(&context, &membership, &routing, &forwarding, &retained, &standby, &twins, &rounds);
        let route_inspector = RouteInspector::new(&context, &membership, &routing);
        // The list of features. Their frames are written, and their hooks are called, in this order.
        let mut features: Vec<Arc<dyn Feature>> = vec![
            membership.clone(),
            routing.clone(),
            detours.clone(),
            forwarding.clone(),
            bans.clone(),
            access.clone(),
            shared.clone(),
            retained.clone(),
            publish_order.clone(),
            late_messages.clone(),
            session_registry.clone(),
            wills.clone(),
            wills.presence(),
            queries.clone(),
            standby.clone(),
            takeover.clone(),
            continuity.clone(),
        ];
        features.extend(raft.clone().map(|raft| raft as Arc<dyn Feature>));
        let connections = Connections::new(&context, &membership, &routing, &forwarding, features, tunnel);
        Self {
            context,
            membership,
            routing,
            detours,
            forwarding,
            continuity,
            bans,
            access,
            shared,
            retained,
            session_registry,
            publish_order,
            late_messages,
            wills,
            takeover,
            standby,
            raft,
            locator,
            queries,
            twins,
            rounds,
            seeds,
            admin,
            route_inspector,
            connections,
            gossip,
            listener: Mutex::new(Some(listener)),
            local_addr,
            address,
        }
    }

    /// Message ids and stamps.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Peers, and this node's own standing among them.
    #[must_use]
    pub fn membership(&self) -> &MembershipDriver {
        &self.membership
    }

    /// The routes of this node and of its peers.
    #[must_use]
    pub fn routing(&self) -> &RoutingDriver {
        &self.routing
    }

    /// The confirmation of new routes.
    #[doc(hidden)]
    #[must_use]
    pub fn detours(&self) -> &Arc<DetourDriver> {
        &self.detours
    }

    /// Publishes on their way to peers.
    #[must_use]
    pub fn forwarding(&self) -> &ForwardingDriver {
        &self.forwarding
    }

    /// The closing of connections after a fault.
    #[doc(hidden)]
    #[must_use]
    pub fn continuity(&self) -> &ContinuityDriver {
        &self.continuity
    }

    /// Shared subscriptions with members at other nodes.
    #[must_use]
    pub fn shared(&self) -> &SharedDriver {
        &self.shared
    }

    /// The retained messages of other nodes.
    #[must_use]
    pub fn retained(&self) -> &RetainedDriver {
        &self.retained
    }

    /// The search for the session of a connecting client.
    #[doc(hidden)]
    #[must_use]
    pub fn locator(&self) -> &Arc<SessionLocator> {
        &self.locator
    }

    /// Sessions that move between nodes.
    #[must_use]
    pub fn takeover(&self) -> &TakeoverDriver {
        &self.takeover
    }

    /// The standbys of this node, and this node as the standby of others.
    #[must_use]
    pub fn standby(&self) -> &StandbyDriver {
        &self.standby
    }

    /// This node's part in Raft mode; `None` in gossip mode.
    #[must_use]
    pub fn raft(&self) -> Option<&RaftDriver> {
        self.raft.as_deref()
    }

    /// Waits until `[cluster.health]` ends the node, and returns its exit code.
    pub async fn unavailable(&self) -> u8 {
        health::await_unavailable(&self.context.settings, &self.membership, self.raft()).await
    }

    /// The number of nodes that are to have this node's sessions, itself included.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.context.settings.copies
    }

    /// Whether `sessions.copy_durability` puts replicas on the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn stores_replicas(&self) -> bool {
        self.context.settings.copy_durability != CopyDurability::Memory
    }

    /// Whether acknowledgements wait for the disks of the standbys.
    #[doc(hidden)]
    #[must_use]
    pub fn syncs_replicas(&self) -> bool {
        self.context.settings.copy_durability == CopyDurability::Sync
    }

    /// The registry of which node has which session.
    #[must_use]
    pub fn session_registry(&self) -> &RegistryDriver {
        &self.session_registry
    }

    /// The order of a client's publishes across its connections.
    #[must_use]
    pub fn publish_order(&self) -> &PublishOrder {
        &self.publish_order
    }

    /// Wills that nodes hold for each other.
    #[must_use]
    pub fn wills(&self) -> &WillDriver {
        &self.wills
    }

    /// The replication of bans.
    #[must_use]
    pub fn bans(&self) -> &BanDriver {
        &self.bans
    }

    /// The replication of users, access rules and API keys.
    #[must_use]
    pub fn access(&self) -> &AccessDriver {
        &self.access
    }

    /// Queries to other nodes.
    #[must_use]
    pub fn queries(&self) -> &QueryDriver {
        &self.queries
    }

    /// Status and explanations for operators.
    #[must_use]
    pub fn admin(&self) -> &Admin {
        &self.admin
    }

    /// Whether two peers reach each other only through this node.
    #[doc(hidden)]
    #[must_use]
    pub fn is_only_carrier(&self) -> bool {
        connections::carrier::is_only_carrier(&self.connections)
    }

    /// Listings of the route table.
    #[must_use]
    pub fn route_inspector(&self) -> &RouteInspector {
        &self.route_inspector
    }

    /// The seeds, each with the last answer of its source.
    #[must_use]
    pub fn seeds(&self) -> Vec<SeedStatus> {
        self.seeds.status()
    }

    /// Tests of the ports of peers and seeds.
    #[must_use]
    pub fn ports(&self) -> PortProbe<'_> {
        PortProbe { context: &self.context, membership: &self.membership }
    }

    /// The open invitations for further nodes.
    #[must_use]
    pub fn invitations(&self) -> &Invitations {
        &self.context.endpoint.invitations
    }

    /// The credentials in force.
    #[must_use]
    pub fn keyring(&self) -> &Keyring {
        &self.context.endpoint.keyring
    }

    /// The bound TCP address; the UDP one is the same.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// `host:port` that peers dial.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// This node's identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.context.identity
    }

    /// Number of clients to disconnect per second while draining.
    #[must_use]
    pub fn drain_rate(&self) -> NonZeroU32 {
        self.context.settings.drain_rate
    }

    /// Maximum drain time after a stop signal. Zero stops the node immediately.
    #[must_use]
    pub fn drain_timeout(&self) -> Duration {
        self.context.settings.drain_timeout
    }

    /// Gives the cluster its files in the data directory. Call before the broker recovers.
    #[doc(hidden)]
    pub fn set_disk(&self, disk: Arc<dyn ClusterDisk>) {
        self.context.disk.get_or_init(|| disk);
    }

    /// Advertises this node's HTTP address. A wildcard address is replaced by the host of the mesh address.
    pub fn set_http(&self, address: SocketAddr) {
        self.rounds.set_http(reachable(address, &self.address));
    }

    /// Whether this node has caught up with the cluster, so that its clients get what they subscribe to. Once
    /// ready, it stays so until it leaves.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.rounds.is_caught_up()
    }

    /// The reason for which the cluster keeps this node from taking clients, if there is one.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        let reason = if self.membership.is_forgotten() {
            self.membership.forgotten_advice()
        } else if self.membership.is_draining() {
            "this node is draining, and no longer accepts clients"
        } else if self.membership.is_leaving() {
            "this node is leaving the cluster"
        } else if !self.is_ready() {
            return Some(self.rounds.awaited());
        } else {
            let of_raft = self.raft().and_then(|raft| raft.operator().obstacle());
            return of_raft.or_else(|| self.membership.minority_obstacle());
        };
        Some(reason.to_owned())
    }

    /// Whether the retained messages that this node holds are those of the flock, as far as it can know: it is ready, or
    /// has waited long enough since its start and lacks no running peer's routes.
    #[must_use]
    pub fn has_retained(&self) -> bool {
        self.is_ready() || self.context.is_join_over() && !self.membership.lacks_routes()
    }

    /// Waits until this node first becomes [ready](Cluster::is_ready) or the join times out. Earlier
    /// publishes would miss subscribers on other nodes.
    pub async fn caught_up(&self) {
        let is_parting = || {
            self.membership.is_forgotten() || self.membership.is_draining() || self.membership.is_leaving()
        };
        self.membership.readiness_changed.come_true(|| self.has_retained() || is_parting()).await;
    }

    /// Whether every seed has been reached, or is this node itself.
    #[doc(hidden)]
    #[must_use]
    pub fn seeds_are_known(&self) -> bool {
        self.rounds.seeds_are_known()
    }

    /// Lets the standbys take over first. Call before the replicas are restored, if the store does not say which replicas have
    /// its data. The operator may have removed or salvaged it.
    #[doc(hidden)]
    pub async fn await_standbys(&self) {
        self.standby.await_standbys(|running| self.rounds.missing_seeds(running).is_empty()).await;
    }

    /// The freshness of a user, rule or API key, by the key of its entry.
    #[must_use]
    pub fn access_freshness(&self, key: &str) -> Freshness {
        self.access.freshness(key, self.rounds.seeds_are_known())
    }

    /// Waits while the freshness of an entry is [`Freshness::Starting`].
    pub async fn access_started(&self, key: &str) {
        self.membership
            .readiness_changed
            .come_true(|| self.access_freshness(key) != Freshness::Starting)
            .await;
    }

    /// Leaves gracefully within `grace`: finishes outgoing session transfers, says goodbye on every link and
    /// by gossip, waits for acknowledgements, and stops. With standbys, first waits until no session depends on this
    /// node for a copy.
    pub async fn leave(&self, grace: Duration) {
        // The next round would store the removal, and may not come.
        if self.membership.is_removed() {
            self.standby.remember_peers();
        }
        if self.standby.is_superseded() {
            self.context.stop.cancel();
            return self.gossip.stop().await;
        }
        if let Some(raft) = &self.raft {
            raft.leave().await;
        }
        self.standby.retire().await;
        let deadline = now() + grace;
        // Peers abandon session transfers after the goodbye. New transfers can keep starting, so they get
        // only half the time; the rest is for flushing.
        let parting = now() + grace / 2;
        // After the goodbye, peers admit this node's former clients, so those clients' last publishes and
        // Wills must arrive first.
        let checkpoint = self.publish_order.make_checkpoint();
        let is_received = || parting <= now() || self.publish_order.has_reached(checkpoint);
        self.publish_order.acked.come_true(is_received).await;
        // The standbys adopt at the goodbye. On a timeout they lack only what was never acknowledged.
        _ = tokio::time::timeout_at(parting.into(), self.standby.hand_over()).await;
        self.takeover.stepped.come_true(|| self.takeover.start_leaving(parting <= now())).await;
        self.say_everything(deadline).await;
        _ = tokio::time::timeout_at(deadline.into(), self.standby.await_own_adoption()).await;
        self.gossip.stop().await;
        // Flush again: peers that had not yet received the goodbye may have requested retained messages.
        if !self.say_everything(deadline).await {
            warn!("left the cluster with messages unacknowledged");
        }
        self.forwarding.leave_queues(1 < self.standby.status().present);
        self.context.stop.cancel();
    }

    /// Frees the tables and queues of a superseded node after its stop.
    pub fn free_superseded(&self) {
        self.routing.free();
        self.standby.free_replicas();
        self.wills.free();
        self.session_registry.free();
        self.queries.free();
        self.raft.iter().for_each(|raft| raft.free());
        self.forwarding.free();
    }

    /// Waits until the links are flushed. Returns false on timeout.
    async fn say_everything(&self, deadline: Instant) -> bool {
        // No peer acknowledges the goodbye, so no wake-up could show that it has been read. The pause keeps this node
        // from closing its sockets in the moment of the write.
        const PAUSE: Duration = Duration::from_millis(5);
        let said = async {
            while !self.has_said_everything() {
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::time::timeout_at(deadline.into(), said).await.is_ok()
    }

    /// Whether every link that is up is flushed: all frames acknowledged, repair requests answered and the
    /// goodbye sent.
    fn has_said_everything(&self) -> bool {
        if seeded_bugs::has(Bug::HurriedLeave) {
            return true;
        }
        let links: Vec<Arc<Link>> = self.context.links.all();
        let up: BTreeSet<NodeId> = self
            .membership
            .with_peers(|peers| peers.iter().filter(|(_, peer)| peer.link_up).map(|(id, _)| id).collect());
        // Check the answer first, since its entries move into the peer's queue.
        let has_said_everything = |link: &Arc<Link>| {
            link.has_said_bye()
                && self.retained.has_answered(link)
                && link.queue.read(|queue| queue.unacknowledged()) == 0
        };
        links.iter().filter(|link| up.contains(&link.peer)).all(has_said_everything)
    }
}
