//! The flock: membership, replicated routes, and the links that carry publishes between nodes.
//!
//! [`Cluster`] is what the broker calls; it knows no client connection and calls up only through
//! [`Inbound`].

mod absent;
mod advertised;
mod bans;
mod beliefs;
mod congestion;
mod depot;
pub mod directory;
mod drain;
mod envelope;
mod explain;
mod fence;
mod forgotten;
mod forward;
mod fragments;
pub mod frame;
pub mod groups;
mod hash;
mod lifecycle;
mod link;
pub mod membership;
mod mesh;
pub mod node_id;
mod outbox;
mod parts;
mod past;
mod peers;
mod publishers;
mod pulse;
mod questions;
mod reach;
mod rendezvous;
mod replay;
pub mod retained;
mod round;
mod route_listing;
pub mod routes;
mod safe;
pub mod seal;
mod sessions;
mod settings;
pub mod spool;
pub mod stamp;
mod status;
pub mod sync;
pub mod takeover;
#[cfg(test)]
mod tests;
mod transport;
mod twins;
pub mod wills;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{info, warn};

pub use self::bans::{BANNED_BYTES_MAX, Ban, Bans, REASON_BYTES_MAX};
pub use self::beliefs::{OwnedRoute, RoutePage, RouteView, RouteViews};
pub use self::depot::SpoolStore;
pub use self::explain::{Hop, HopRoute};
pub use self::forward::Touched;
pub use self::groups::{GroupSnapshot, GroupState, NodeLoad, Rejections, RemoteGroup, SharedDelivery};
pub use self::lifecycle::{ForgetError, JoinError, NodeName};
pub use self::node_id::NodeId;
pub use self::past::OutOfDate;
pub use self::peers::PeerState;
pub use self::questions::{Answer, QueryHandler, RemoteQuery};
pub use self::reach::Reach;
pub use self::retained::{Arrival, RetainedStore};
pub use self::route_listing::{RouteCursor, RouteListing};
pub use self::routes::RouteKey;
pub use self::sessions::{
    Applicant, Arrived, Claim, Claimant, Claimed, Demand, LAST_PACKETS_WAIT_MAX, MoveId, NotInstalled,
    Sessions, TakeoverReply, TakeoverRequest, WillReplica,
};
pub use self::settings::{Identity, Secret, SecretError, Settings, SubackMode};
pub use self::spool::{Purpose, SpooledMessage};
pub use self::stamp::{Stamp, StampClock};
use self::status::reachable;
pub use self::status::{Concern, FORGOTTEN_ADVICE, NodeStatus, Status};
pub use self::twins::Renewal;

use self::link::{Credentials, Hello, Release, cluster_hash, features_wanted, run_listener};
use self::membership::{Gossip, GossipError, GossipSettings, Membership};
use self::mesh::Mesh;
use self::round::Rounds;
use self::seal::Key;
use crate::log_position::LogPosition;
use crate::message::{Message, MessageId, Publication, Qos, Receipt, Room};
use crate::metrics::Metrics;
use crate::net::clock::now;
use crate::net::mesh::TcpListener;
use crate::net::names;
use crate::session::ClientId;
use crate::tasks::Tasks;
use crate::topic::{SubscriptionFilter, TopicFilter, TopicRef};

/// Ports that are tried until one is free for TCP and UDP, when the system chooses.
const PORT_ATTEMPTS_MAX: usize = 16;

/// What the cluster calls when something arrives for this node's clients. The broker implements it.
pub trait Inbound: Send + Sync + 'static {
    /// Some publishes have arrived and are handed over one after the other, without a wait between them.
    fn burst(&self) -> Box<dyn InboundBurst + '_>;

    /// The retained messages that are to be the same on all nodes; `None` where none are kept.
    fn retained(&self) -> Option<&dyn RetainedStore>;

    /// The sessions of this node, where there are any.
    fn sessions(&self) -> Option<&dyn Sessions> {
        None
    }

    /// The members of shared subscriptions, where there are any.
    fn members(&self) -> Option<&dyn Members> {
        None
    }

    /// The disk for messages that wait for peers; `None` keeps them in memory.
    fn spool_store(&self) -> Option<&dyn SpoolStore> {
        None
    }

    /// Who may not connect, where anybody does.
    fn bans(&self) -> Option<&dyn Bans> {
        None
    }

    /// The data directory with which this node has begun is older than what the flock has had until then: what the others have counts.
    /// `until` is `None` for a time that the clock of instants does not know.
    fn on_out_of_date(&self, _now: Instant, _until: Option<Instant>, _out_of_date: OutOfDate) {}

    /// Calls when what has this ticket is written, however long that takes; at once where nothing is.
    fn when_written(&self, _ticket: u64, then: Box<dyn FnOnce() + Send>) {
        then();
    }

    /// A peer has answered a question of [`Cluster::fetch_retained`]; or none of all that it was asked, with which
    /// there is no link any longer.
    fn on_fetched(&self, _now: Instant, _peer: NodeId, _ask: Option<u64>) {}

    /// Something long is on its way from this peer, perhaps a part of what it answers to [`Cluster::fetch_retained`].
    fn on_arriving(&self, _now: Instant, _peer: NodeId) {}

    /// Whether the disk is slower than what comes, so that peers should send more slowly.
    fn is_behind(&self) -> bool {
        false
    }

    /// There is room again on the way to a peer: publishers that wait for it may go on, so many of them, those first that have
    /// waited longest. More follow as there is more room.
    fn on_relief(&self, _now: Instant, _peer: NodeId, _publishers_max: usize) {}

    /// A newer message than this stamp's is kept elsewhere: what is kept here for the topic is out of date.
    fn on_retain_moved(&self, _topic: TopicRef<'_>, _stamp: Stamp) {}
}

/// Who gets what has waited for members that are away.
#[derive(Clone, Copy, Debug)]
pub struct Takers {
    /// This node's members, if they have at least such a place for it.
    pub least: Room,
    /// Or else this node, for its members.
    pub elsewhere: Option<NodeId>,
}

/// The members that this node has of shared subscriptions.
pub trait Members: Send + Sync {
    /// How they stand, group by group. Since when they are connected is not theirs to say.
    fn states(&self) -> Vec<(SubscriptionFilter, GroupState)>;

    /// Somebody has to be chosen again for these: those who had them did not take them, or are gone.
    fn dispatch_again(&self, now: Instant, orders: Vec<SharedDelivery>);

    /// These wait for members of one group at a node that is away, and others are there. They are to be taken in their order,
    /// and `let_go` is to be called with the place of the last one that was, if any, in the turn that writes where they are.
    fn take_kept(
        &self,
        now: Instant,
        messages: &[SpooledMessage],
        takers: Takers,
        let_go: &mut dyn FnMut(Option<LogPosition>),
    );

    /// Members of these groups at another node can be sent messages at once, and could not before.
    fn on_open(&self, now: Instant, shares: &[SubscriptionFilter]);
}

/// The publishes that one read of a link brought. Dropping it means that these are all: what they have touched
/// is to be written then.
pub trait InboundBurst: Send {
    /// A peer's client published this, and this node had told the peer that it wants it. To be delivered to
    /// this node's clients only, never forwarded.
    fn on_publish(&mut self, now: Instant, from: NodeId, id: MessageId, publication: &Publication<'_>);

    /// The message that comes next is the one up to which this node has taken what the peer has entrusted to it. That is to
    /// be written together with what becomes of the message. One that `is_late` is for persistent sessions only.
    fn on_spooled(&mut self, _from: NodeId, _mark: LogPosition, _is_late: bool) {}

    /// The ticket of everything that this burst has written so far.
    fn ticket(&self) -> u64 {
        0
    }

    /// A peer's client published this while this node was away and nobody else had members of this shared subscription. One
    /// of them is to get it, wherever they are by now.
    fn on_spooled_for_group(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        publication: &Publication<'_>,
    );

    /// A peer gives this node a message for one of its members of a shared subscription. It is to be refused when none
    /// of them has a place as good as `least`.
    fn on_shared_delivery(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        least: Room,
        receipt: Arc<Receipt>,
        publication: &Publication<'_>,
    );

    /// A retained message of the flock, or with an empty payload a deletion, to be kept when it is news. One that
    /// arrives live is to be delivered as well, whether it is news or not.
    fn on_retain(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MessageId,
        arrival: Arrival,
        stamp: Stamp,
        publication: &Publication<'_>,
    );
}

/// Why the cluster did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The TCP address could not be bound.
    #[error("cannot bind {listen}/TCP for the mesh: {error}")]
    Bind {
        /// The address.
        listen: SocketAddr,
        /// What the system said.
        error: std::io::Error,
    },
    /// The advertised address is none.
    #[error("cluster.advertise \"{text}\" does not name an address: {error}")]
    Advertise {
        /// As configured.
        text: String,
        /// What resolving it gave.
        error: std::io::Error,
    },
    /// Gossip did not start.
    #[error(transparent)]
    Gossip(#[from] GossipError),
}

/// This node's part in the cluster.
pub struct Cluster {
    mesh: Arc<Mesh>,
    membership: Arc<dyn Membership>,
    rounds: Arc<Rounds>,
    listener: Mutex<Option<TcpListener>>,
    local_addr: SocketAddr,
    /// `host:port` that peers dial.
    address: String,
}

/// Where the others find this node, and where it finds them.
struct Entrance {
    listener: TcpListener,
    /// `host:port` that peers dial.
    address: String,
    membership: Arc<dyn Membership>,
}

impl Cluster {
    /// Binds the TCP and the UDP port and begins to gossip. Nothing is forwarded or taken before
    /// [`Cluster::start`].
    ///
    /// # Errors
    /// An address cannot be bound or advertised.
    pub async fn bind(
        settings: Settings,
        identity: Identity,
        tasks: Tasks,
        metrics: Arc<Metrics>,
    ) -> Result<Arc<Self>, StartError> {
        if settings.secret.is_none() {
            warn!("no cluster secret: every process on this machine can join");
        }
        let mut attempts = 1;
        let (listener, gossip, address) = loop {
            let (listener, local_addr) = bind_tcp(settings.listen).await?;
            let (address, resolved) = advertised_address(&settings, local_addr).await?;
            let gossip_settings = GossipSettings {
                cluster_name: settings.name.clone(),
                listen: local_addr,
                advertise: resolved,
                seeds: settings.node_address.clone(),
                interval: settings.gossip_interval,
                key: key(&settings, "gossip"),
            };
            let (id, incarnation, name) = (identity.id, identity.incarnation, &identity.name);
            let started =
                Gossip::start(gossip_settings, id, incarnation, name, &address, &metrics, &tasks).await;
            match started {
                Ok(gossip) => break (listener, gossip, address),
                // The system gave a TCP port whose UDP twin is taken.
                Err(GossipError::Bind { .. })
                    if settings.listen.port() == 0 && attempts < PORT_ATTEMPTS_MAX =>
                {
                    attempts += 1;
                }
                Err(error) => return Err(error.into()),
            }
        };
        let release = Release::THIS;
        let entrance = Entrance { listener, address, membership: Arc::new(gossip) };
        Self::with_entrance(settings, identity, release, tasks, metrics, entrance)
    }

    /// A cluster over any kind of membership, and of any release.
    fn with_entrance(
        settings: Settings,
        identity: Identity,
        release: Release,
        tasks: Tasks,
        metrics: Arc<Metrics>,
        entrance: Entrance,
    ) -> Result<Arc<Self>, StartError> {
        let Entrance { listener, address, membership } = entrance;
        let listen = settings.listen;
        let local_addr = listener.local_addr().map_err(|error| StartError::Bind { listen, error })?;
        let credentials = Credentials {
            cluster_hash: cluster_hash(&settings.name),
            key: *key(&settings, "mesh").bytes(),
            versions: release.versions,
            hello: Hello {
                node: identity.id,
                incarnation: identity.incarnation,
                name: identity.name.clone(),
                features: release.features & features_wanted(&settings),
                data_of: settings.data_of,
                plain_ports: 0,
            },
            has_secret: settings.secret.is_some(),
        };
        let mesh = Mesh::new(settings, identity, credentials, tasks, metrics);
        let advice = mesh.secret_advice();
        if !advice.is_empty() {
            warn!("{advice}");
        }
        let rounds = Rounds::new(&mesh, Arc::clone(&membership), local_addr, &address);
        let listener = Mutex::new(Some(listener));
        Ok(Arc::new(Self { mesh, membership, rounds: Arc::new(rounds), listener, local_addr, address }))
    }

    /// Starts to accept and dial links. A second call does nothing.
    pub fn start(self: &Arc<Self>, inbound: Arc<dyn Inbound>) {
        let Some(listener) = self.listener.lock().take() else { return };
        let (mesh, rounds) = (&self.mesh, Arc::clone(&self.rounds));
        mesh.start_joining();
        // Nobody else sets it, and this runs once.
        let _ = mesh.inbound.set(inbound);
        let (accepting, waiting, comparing) = (Arc::clone(mesh), Arc::clone(mesh), Arc::clone(mesh));
        let sweeping = Arc::clone(mesh);
        let moving = Arc::clone(mesh);
        let (looking, returning) = (Arc::clone(mesh), Arc::clone(mesh));
        mesh.tasks.spawn("mesh-listener", run_listener(accepting, listener));
        mesh.tasks.spawn("mesh-barriers", async move { waiting.run_barrier_timer().await });
        mesh.tasks.spawn("mesh-sync", async move { comparing.run_sync().await });
        mesh.tasks.spawn("mesh-sweeps", async move { sweeping.run_sweeps().await });
        mesh.tasks.spawn("mesh-sessions", async move { moving.run_session_timer().await });
        mesh.tasks.spawn("mesh-groups", async move { looking.run_groups().await });
        mesh.tasks.spawn("mesh-orders", async move { returning.run_returned_orders().await });
        let keeping = Arc::clone(mesh);
        mesh.tasks.spawn("mesh-depots", async move { keeping.run_depots().await });
        mesh.tasks.spawn("mesh-rounds", async move { rounds.run().await });
        mesh.tasks.spawn("mesh-twins", twins::run(Arc::clone(mesh), Arc::clone(&self.membership)));
        info!(address = %self.address, node = %mesh.me().short(), "cluster started");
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

    /// Who this node is.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.mesh.identity
    }

    /// Tells peers where this node's HTTP interface is. One that listens on every address is reached where the links
    /// are.
    pub fn set_http(&self, address: SocketAddr) {
        self.rounds.set_http(reachable(address, &self.address));
    }

    /// Questions of peers go here from now on. Only the first call counts.
    pub fn set_handler(&self, answerer: Arc<dyn QueryHandler>) {
        let _: Result<(), Arc<dyn QueryHandler>> = self.mesh.answerer.set(answerer);
    }

    /// Whether a peer can be asked over its link: it may be of an earlier release, or without sessions.
    #[must_use]
    pub fn can_ask(&self, peer: NodeId) -> bool {
        self.mesh.can_ask(peer)
    }

    /// Asks a peer over its link; how long to wait is the caller's to bound. `None` when there will be no answer.
    pub async fn ask(&self, peer: NodeId, question: RemoteQuery) -> Option<Answer> {
        self.mesh.ask(peer, question).await
    }

    /// Makes this node a destination for what `key` matches. Returns the position of the own log at which a
    /// peer knows it; doing it twice changes nothing.
    pub fn advertise(&self, key: &RouteKey) -> LogPosition {
        self.mesh.advertise(key)
    }

    /// The position of the own log: whoever has it knows every change so far.
    #[must_use]
    pub fn position(&self) -> LogPosition {
        self.mesh.own_digest().position
    }

    /// Takes an advertised route back.
    pub fn withdraw(&self, key: &RouteKey) {
        self.mesh.withdraw(key);
    }

    /// Calls `done` once: when every live peer has acknowledged `position`, or after the SUBACK timeout; at
    /// once when no peer is live or SUBACKs wait for nobody. No lock of the cluster is held meanwhile.
    pub fn reach(&self, position: LogPosition, done: Box<dyn FnOnce(Reach) + Send>) {
        self.mesh.reach(position, done);
    }

    /// The name of the next message that a client of this node publishes.
    #[must_use]
    pub fn name_message(&self) -> MessageId {
        self.mesh.name_message()
    }

    /// Buffers one copy for each live peer with a matching route and remembers whom it touched. Returns the
    /// number of copies. `$SYS` is never forwarded.
    pub fn forward(&self, id: MessageId, publication: &Publication<'_>, touched: &mut Touched) -> usize {
        self.mesh.forward(id, publication, touched)
    }

    /// The same for a message that this node has retained, or whose deletion it has noted, with this stamp: every live
    /// peer gets it, whatever its routes. Returns the number of copies that routes ask for.
    pub fn forward_retained(
        &self,
        id: MessageId,
        publication: &Publication<'_>,
        stamp: Stamp,
        touched: &mut Touched,
    ) -> usize {
        self.mesh.forward_retained(id, publication, stamp, touched)
    }

    /// Messages of an earlier life that wait for peers, in their order. To be called before [`Cluster::start`].
    pub fn recover_spool(&self, messages: Vec<(NodeId, SpooledMessage)>) {
        self.mesh.recover_spool(messages);
    }

    /// The wall clock has jumped, by which an earlier life has said for how long its messages wait for peers: each time is another
    /// one now, and each message expires at another.
    pub fn plan_spool_anew(
        &self,
        plan: &dyn Fn(Instant) -> Instant,
        redate: &dyn Fn(&Arc<Message>) -> Arc<Message>,
    ) {
        self.mesh.plan_spool_anew(plan, redate);
    }

    /// How far an earlier life has got with what a peer has entrusted to it. To be called before [`Cluster::start`].
    pub fn recover_taken(&self, peer: NodeId, taken: LogPosition) {
        self.mesh.recover_taken(peer, taken);
    }

    /// What the persistent sessions of peers wanted when an earlier life ended. To be called before [`Cluster::start`].
    pub fn recover_wanted(&self, wanted: BTreeMap<NodeId, Vec<SubscriptionFilter>>) {
        self.mesh.recover_wanted(wanted);
    }

    /// Whether publishers wait for any of this node's queues to peers: a quick look before [`Cluster::congested`].
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.mesh.is_congested()
    }

    /// The peer to which one more message would make a queue fuller that is too full: its publisher is to wait for
    /// [`Inbound::on_relief`].
    #[must_use]
    pub fn congested(&self, topic: TopicRef<'_>, qos: Qos, retain: bool) -> Option<NodeId> {
        self.mesh.congested(topic, qos, retain)
    }

    /// Whether publishers still wait for a queue to this peer.
    #[must_use]
    pub fn is_congested_to(&self, peer: NodeId) -> bool {
        self.mesh.known_link(peer).is_some_and(|link| link.is_congested())
    }

    /// Waits until such a message makes no queue fuller that is too full.
    pub async fn decongested(&self, topic: TopicRef<'_>, qos: Qos, retain: bool) {
        come_true(|| !self.is_congested() || self.congested(topic, qos, retain).is_none()).await;
    }

    /// Wills of other nodes' clients that an earlier life has published, or has found void: the node of each client, and the
    /// epoch of its session there. To be called before [`Cluster::start`].
    pub fn recover_spent_wills(&self, spent: impl IntoIterator<Item = (NodeId, ClientId, Stamp)>) {
        self.mesh.bequest(|wills, _| wills.recover_spent(spent));
    }

    /// Whether this node's disk has to keep a message of this topic for persistent sessions at peers: because they are away, or at
    /// QoS 2 in any case.
    #[must_use]
    pub fn needs_disk(&self, topic: TopicRef<'_>, qos: Qos) -> bool {
        self.mesh.needs_disk(topic, qos)
    }

    /// The groups that get a message and have members at other nodes.
    #[must_use]
    pub fn remote_groups(&self, topic: TopicRef<'_>, qos: Qos) -> Vec<RemoteGroup> {
        self.mesh.groups_elsewhere(topic, qos)
    }

    /// The other nodes that have members of a group; perhaps none.
    #[must_use]
    pub fn remote_group(&self, share: &Arc<SubscriptionFilter>) -> RemoteGroup {
        self.mesh.elsewhere(share)
    }

    /// Keeps a message until a node has it for its members. False when there is no room, or the node is of an earlier release.
    pub fn spool_for_group(
        &self,
        node: NodeId,
        share: &Arc<SubscriptionFilter>,
        message: &Arc<Message>,
        touched: &mut Touched,
    ) -> bool {
        self.mesh.keep_for_group(node, share, message, touched)
    }

    /// Whether any of the other nodes has said that a member could be sent a message at once.
    #[must_use]
    pub fn has_ready(&self, share: &SubscriptionFilter) -> bool {
        self.mesh.has_ready(share)
    }

    /// How the members of a group stand at its nodes, this one among them if it has some, and the number of this message
    /// among those of its lane.
    #[must_use]
    pub fn next_snapshot(&self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        self.mesh.roll(group, has_own, lane)
    }

    /// The same without taking a number.
    #[must_use]
    pub fn peek_snapshot(&self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        self.mesh.look_at_group(group, has_own, lane)
    }

    /// Whether any of the other nodes is believed to have a member that is connected.
    #[must_use]
    pub fn has_connected(&self, group: &RemoteGroup) -> bool {
        self.mesh.has_connected(group)
    }

    /// A message was refused: its sender has another idea of how the members here stand, and is told again.
    pub fn retell(&self, share: &SubscriptionFilter) {
        self.mesh.retell(share);
    }

    /// Gives a message to another node for one of its members. It comes back through [`Members::dispatch_again`] when
    /// that node has no place as good as `least`, or goes before it has seen to it.
    ///
    /// # Errors
    /// The order: the node cannot be given it now.
    pub fn deliver(
        &self,
        now: Instant,
        to: NodeId,
        least: Room,
        order: SharedDelivery,
        touched: &mut Touched,
    ) -> Result<(), SharedDelivery> {
        self.mesh.give_order(now, to, least, order, touched)
    }

    /// Sends a message of QoS 0 to one of the group's nodes, which drops and counts it when none of its members has room. Unlike
    /// an order it is not kept here. False when no link takes it.
    pub fn deliver_untracked(
        &self,
        now: Instant,
        group: &RemoteGroup,
        publication: &Publication<'_>,
        touched: &mut Touched,
    ) -> bool {
        self.mesh.pass_order(now, group, publication, touched)
    }

    /// Whether a peer gives messages to members at single nodes. One of an earlier release sends them to every node that
    /// has members.
    #[must_use]
    pub fn gives_orders(&self, peer: NodeId) -> bool {
        self.mesh.knows_groups(peer)
    }

    /// Asks every peer that has a link for the retained messages that a new subscription matches, where each node keeps
    /// its own. `begun` gets the number of the question before anybody can answer it; then who was asked is returned.
    pub fn fetch_retained(&self, filter: &TopicFilter, begun: impl FnOnce(u64)) -> BTreeSet<NodeId> {
        self.mesh.fetch_retained(filter, begun)
    }

    /// Whether the peer keeps only the retained messages that were published there.
    #[must_use]
    pub fn keeps_own_retained(&self, peer: NodeId) -> bool {
        self.mesh.keeps_own_retained(peer)
    }

    /// A stamp above every one that this node has given or seen.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.mesh.stamp()
    }

    /// A stamp of this node's earlier life, corrected if a broken clock has written it. Stamps are above it from now on.
    #[must_use]
    pub fn recover_stamp(&self, stamp: Stamp) -> Stamp {
        self.mesh.recover_stamp(stamp)
    }

    /// This node has new bans: the others are to hear of them.
    pub fn tell_bans(&self) {
        self.mesh.wake_control();
    }

    /// Lets each touched link send.
    pub fn flush(&self, touched: &mut Touched) {
        touched.flush(&self.mesh.metrics);
    }

    /// The cluster as this node sees it.
    #[must_use]
    pub fn status(&self) -> Status {
        self.mesh.status(&self.address, &self.rounds.http(), self.is_ready())
    }

    /// Where a message to this topic would go from here, and why not elsewhere: every peer, in the order of the ids.
    #[must_use]
    pub fn explain(&self, topic: TopicRef<'_>, qos: Qos) -> Vec<Hop> {
        self.mesh.explain(topic, qos)
    }

    /// The route table, for people.
    #[must_use]
    pub fn routes(&self) -> Vec<RouteListing> {
        let mut cursor = RouteCursor::default();
        std::iter::from_fn(|| self.next_routes(&mut cursor)).flatten().collect()
    }

    /// A piece of it; `None` behind the last.
    #[must_use]
    pub fn next_routes(&self, cursor: &mut RouteCursor) -> Option<Vec<RouteListing>> {
        self.mesh.next_routes(cursor)
    }

    /// The first `limit` routes behind `after`, in order, and what the next ones are behind, if there are more.
    #[must_use]
    pub fn routes_after(&self, after: &str, limit: usize) -> (Vec<RouteListing>, Option<String>) {
        self.mesh.routes_after(after, limit)
    }

    /// Whether this node has caught up with the cluster, so that its clients get what they subscribe to. Once
    /// ready, it stays so until it leaves.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.mesh.is_ready(self.rounds.seeds_are_known())
    }

    /// Whether the retained messages that this node holds are those of the flock, as far as it can know: it is ready, or
    /// has waited long enough since its start.
    #[must_use]
    pub fn has_retained(&self) -> bool {
        self.is_ready() || self.mesh.is_join_over()
    }

    /// Waits until this node is [ready](Cluster::is_ready) for the first time, or has had time enough for that. What a client
    /// published before would miss the subscribers at the other nodes.
    pub async fn caught_up(&self) {
        let mesh = &self.mesh;
        let is_parting = || mesh.is_forgotten() || mesh.is_draining() || mesh.is_leaving();
        come_true(|| self.has_retained() || is_parting()).await;
    }

    /// Waits until this node has to start anew to be in its flock again, and says how.
    pub async fn renewal(&self) -> Renewal {
        let mut renewal = self.mesh.renewal.subscribe();
        let renewal = renewal.wait_for(Option::is_some).await.ok().and_then(|renewal| *renewal);
        match renewal {
            Some(renewal) => renewal,
            // The sender lives in the mesh itself, so it cannot be gone.
            None => std::future::pending().await,
        }
    }

    /// Lets sessions arrive that are on their way elsewhere, says goodbye on every link and by gossip, waits until peers have what
    /// they were sent, all that within `grace`, and stops.
    pub async fn leave(&self, grace: Duration) {
        let deadline = now() + grace;
        // After the goodbye no peer takes the rest of a session. Clients may come for theirs all the time, and the rest has to be said.
        let parting = now() + grace / 2;
        // Peers that have heard the goodbye let in the clients that were here, whose last publishes and Wills are to come first.
        let checkpoint = self.mesh.make_checkpoint();
        come_true(|| parting <= now() || self.mesh.has_reached(checkpoint)).await;
        come_true(|| self.mesh.start_leaving(parting <= now())).await;
        self.say_everything(deadline).await;
        self.membership.stop().await;
        // Peers that had not heard the goodbye may have asked for retained messages meanwhile, and get them.
        if !self.say_everything(deadline).await {
            warn!("left the cluster with messages unacknowledged");
        }
        self.mesh.leave_depots();
        self.mesh.stop.cancel();
    }

    /// Waits until peers have what they were sent. False when that took too long.
    async fn say_everything(&self, deadline: Instant) -> bool {
        let said = come_true(|| self.mesh.has_said_everything());
        tokio::time::timeout_at(deadline.into(), said).await.is_ok()
    }
}

/// Asks again and again until it is so.
async fn come_true(is_so: impl Fn() -> bool) {
    while !is_so() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Binds the TCP port.
async fn bind_tcp(listen: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let failed = |error| StartError::Bind { listen, error };
    let listener = TcpListener::bind(listen).await.map_err(failed)?;
    let local_addr = listener.local_addr().map_err(failed)?;
    Ok((listener, local_addr))
}

/// What peers dial, as text and as address.
async fn advertised_address(
    settings: &Settings,
    local_addr: SocketAddr,
) -> Result<(String, SocketAddr), StartError> {
    let Some(text) = &settings.advertise else { return Ok((local_addr.to_string(), local_addr)) };
    let failed = |error| StartError::Advertise { text: text.clone(), error };
    let found = names::look_up(text).await.map_err(failed)?;
    let none = || failed(std::io::Error::from(std::io::ErrorKind::NotFound));
    let mut resolved = *found.first().ok_or_else(none)?;
    if resolved.port() != 0 {
        return Ok((text.clone(), resolved));
    }
    resolved.set_port(local_addr.port());
    Ok((resolved.to_string(), resolved))
}

/// The key for one purpose. Without a secret the cluster's name stands in for it, which keeps clusters apart
/// and protects nothing.
fn key(settings: &Settings, purpose: &str) -> Key {
    let secret = settings.secret.as_ref().map_or(&b"no secret"[..], Secret::expose);
    Key::derive(&settings.name, secret, purpose)
}
