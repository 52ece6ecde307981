//! Cluster membership and each node's advertised state, learned through gossip.
//!
//! Liveness is decided elsewhere, from heartbeats. [`Membership`] is implemented with chitchat over our own
//! encrypted transport. No chitchat type is exposed, so the library can be replaced.

mod fragments;
mod keys;
mod replay_window;
mod rotation;
pub mod seal;
pub(crate) mod task;
mod transport;
pub mod tunnel;
mod validate;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, spawn_chitchat,
};
use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::net::mesh::UdpSocket;
use flockmq_runtime::net::names;
use flockmq_runtime::net::seeds::{LocalNode, SeedSources};
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::{debug, error, warn};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::keys::{Parsed, RING_KEYS};
use self::rotation::Rotation;
use self::transport::{Rejection, RejectionCounters, SealedSocket, SealedTransport};
use self::tunnel::Tunnel;
use self::validate::Inspector;
use super::forgotten::Floor;
use crate::keyring::Keys;
use crate::node_id::NodeId;
use crate::routing::table::Digest;
use crate::seed_list::SeedList;

/// Deltas kept in the gossip ring (`d0`..`d3`).
pub const RECENT_MAX: usize = 4;
/// Longest encoded delta that travels by gossip; longer ones go over the mesh only.
pub const RECENT_BYTES_MAX: usize = 150;

/// The state that a node advertises through gossip, about 1 KB in total.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advertised {
    /// The state of the node's own routes.
    pub digest: Option<Digest>,
    /// The positions of the node's replicas of other nodes' routes. In a large cluster this is a rotating
    /// subset: merge the entries, and infer nothing from missing ones.
    pub have: Vec<(NodeId, LogPosition)>,
    /// A hash of the route log positions of the node and its present peers. Equal on nodes that have
    /// converged.
    pub summary: Option<u64>,
    /// The newest few deltas, encoded, at most [`RECENT_MAX`] of at most [`RECENT_BYTES_MAX`] bytes. Received
    /// ones may be old and in any order.
    pub recent: Vec<Vec<u8>>,
    /// Address of the HTTP interface, `host:port`.
    pub http: Option<String>,
    /// Forgotten nodes, each with its last refused incarnation. A rotating subset if there are many.
    pub forgotten: Vec<Floor>,
    /// The node's address for MQTT clients, `host:port`. Other nodes redirect clients to it.
    pub clients: Option<String>,
    /// The node is draining and accepts no more clients or sessions. Never reset.
    pub draining: bool,
    /// The node is leaving gracefully, so peers need not wait for a heartbeat timeout. Never reset.
    pub leaving: bool,
    /// The node has closed its clients for lack of a majority, so its heartbeat must not delay a failover.
    pub fenced: bool,
    /// The node's record of adopted nodes, encoded. Never reset to `None`.
    pub adoptions: Option<Vec<u8>>,
}

/// One node, as gossip knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Identity.
    pub id: NodeId,
    /// The incarnation that advertises this state.
    pub incarnation: u64,
    /// Label, unique by convention only.
    pub name: String,
    /// The address of the node's mesh listener, `host:port`.
    pub mesh_address: String,
    /// Increases while the node is running. Comparable only with its own earlier values.
    pub heartbeat: u64,
    /// The node's advertised state.
    pub advertised: Advertised,
}

/// Another process that has this node's id, or had it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namesake {
    /// The process's incarnation.
    pub incarnation: u64,
    /// The address of the process's mesh listener, `host:port`.
    pub address: String,
    /// Grows while the process lives.
    pub heartbeat: u64,
}

/// The small part of a gossip library that the cluster needs.
#[async_trait]
pub trait Membership: Send + Sync + 'static {
    /// Every other node that gossip knows, sorted by id and incarnation. Dead nodes stay listed for some
    /// minutes, so a recently restarted node appears with several incarnations.
    async fn members(&self) -> Vec<Member>;
    /// Other processes with this node's id: earlier incarnations and clones.
    async fn namesakes(&self) -> Vec<Namesake> {
        Vec::new()
    }
    /// Replaces this node's advertised state. Unchanged values cost nothing. Call at most once per gossip
    /// interval.
    async fn advertise(&self, advertised: Advertised);
    /// Adds a gossip seed, `host:port`. Returns false if [`JOINED_MAX`] seeds have been added already.
    async fn join(&self, address: &str) -> bool;
    /// Replaces the addresses of members from earlier runs, which are contacted like seeds.
    fn search(&self, _addresses: Vec<String>) {}
    /// Makes [`Self::stop`] look like a crash to the peers.
    fn omit_goodbye(&self) {}
    /// Says goodbye and stops gossiping.
    async fn stop(&self);
}

/// The gossip settings.
#[derive(Clone, Debug)]
pub struct GossipSettings {
    /// The cluster's name. Nodes with a different one are rejected.
    pub cluster_name: String,
    /// UDP address to bind; port 0 lets the system choose.
    pub listen: SocketAddr,
    /// The address at which peers reach this node; port 0 stands for the bound port.
    pub advertise: SocketAddr,
    /// Seed addresses, `host:port`. Names are resolved again periodically. The list may include the node's
    /// own address.
    pub seeds: Vec<String>,
    /// Time between two rounds.
    pub interval: Duration,
    /// The keys in force, derived for the purpose "gossip".
    pub keys: watch::Receiver<Keys>,
    /// The replacement for UDP in a cluster with TLS.
    pub tunnel: Option<Arc<Tunnel>>,
}

/// Why gossip did not start.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    /// The UDP address could not be bound.
    #[error("cannot bind {listen}/UDP for gossip: {error}")]
    Bind {
        /// The address.
        listen: SocketAddr,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// Peers cannot send to this address.
    #[error("{0} cannot be advertised to peers: set cluster.advertise to an address that they can reach")]
    Advertise(SocketAddr),
    /// The name of the node or the cluster or the mesh address is too long or empty.
    #[error("{what} must have 1 to {max} bytes")]
    Length {
        /// The setting that is too long or empty.
        what: &'static str,
        /// The limit in bytes.
        max: usize,
    },
    /// The gossip library refused to start.
    #[error("gossip did not start: {0}")]
    Start(String),
}

/// Maximum number of seeds added at run time. They are contacted until the node stops.
pub const JOINED_MAX: usize = 64;
/// Longest name of a node or a cluster, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Longest mesh or HTTP address: a DNS name, a colon, a port.
pub const ADDRESS_BYTES_MAX: usize = 253 + 6;
/// Time for which gossip lists a silent process. Long enough to rediscover it after a short partition, and
/// short enough that the incarnations of a crash-looping node do not pile up.
const DEAD_NODE_GRACE: Duration = Duration::from_secs(180);
/// Upper bound on how long chitchat knows a silent process: failure detection plus the grace period.
const PROCESS_MEMORY: Duration = Duration::from_secs(2 * 180);
/// Longest heartbeat gap that chitchat's failure detector includes in its average.
const HEARTBEAT_GAP_MAX: Duration = Duration::from_secs(10);
/// Maximum time that a DNS lookup may delay the other seeds. A late result is used in the next round.
const RESOLVE_MAX: Duration = Duration::from_secs(1);
/// Time that `stop` allows for the goodbye to spread, and then for chitchat to shut down.
const GOODBYE: Duration = Duration::from_millis(300);
const STOP_MAX: Duration = Duration::from_secs(1);

/// Membership implemented with chitchat.
///
/// Chitchat's failure detector only selects gossip partners and decides when to forget a process. No other
/// code may rely on it.
pub struct Gossip {
    id: NodeId,
    incarnation: u64,
    local_address: SocketAddr,
    handle: Arc<ChitchatHandle>,
    own_version: Arc<AtomicU64>,
    rejections: Arc<RejectionCounters>,
    /// Next place of the ring that a new delta overwrites.
    ring_next: AtomicUsize,
    /// Shared with the socket.
    fenced_since: Arc<Mutex<Option<Instant>>>,
    rotation: Mutex<Rotation>,
    /// State versions in which malformed values were counted, so that each counts once.
    malformed: Mutex<BTreeMap<Life, u64>>,
    stopped: Arc<AtomicBool>,
    omits_goodbye: AtomicBool,
    seeds: Arc<SeedList>,
    /// This node, as the sources of the seeds make it known.
    local_node: LocalNode,
    added: Arc<Mutex<AddedSeeds>>,
    /// Stops the tasks that poll and greet the seeds.
    stop: CancellationToken,
}

impl Gossip {
    /// Binds the socket and starts to gossip. When gossip ends by itself, the node stops loudly.
    ///
    /// # Errors
    /// The address cannot be bound or advertised, or the name or the mesh address is too long.
    pub async fn start(
        settings: GossipSettings,
        id: NodeId,
        incarnation: u64,
        name: &str,
        mesh_address: &str,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Result<Self, GossipError> {
        let gossip = Self::bind(settings, id, incarnation, name, mesh_address, metrics, tasks).await?;
        gossip.poll_seeds(SeedSources::new(), tasks);
        Ok(gossip)
    }

    /// Like [`Gossip::start`], but only the seeds that are IP addresses are contacted before [`Gossip::poll_seeds`].
    pub(crate) async fn bind(
        settings: GossipSettings,
        id: NodeId,
        incarnation: u64,
        name: &str,
        mesh_address: &str,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Result<Self, GossipError> {
        check_length("the cluster's name", &settings.cluster_name, NAME_BYTES_MAX)?;
        check_length("the node's name", name, NAME_BYTES_MAX)?;
        check_length("the cluster address", mesh_address, ADDRESS_BYTES_MAX)?;
        let listen = settings.listen;
        let bind_error = |error| GossipError::Bind { listen, error };
        let socket = UdpSocket::bind(listen).await.map_err(bind_error)?;
        let local_address = socket.local_addr().map_err(bind_error)?;
        let mut advertise = settings.advertise;
        if advertise.port() == 0 {
            advertise.set_port(local_address.port());
        }
        if advertise.ip().is_unspecified() {
            return Err(GossipError::Advertise(advertise));
        }

        let own_version = Arc::new(AtomicU64::new(0));
        let rejections = Arc::new(RejectionCounters::new(metrics));
        let cluster_name = settings.cluster_name.clone();
        let inspector =
            Inspector::new(id, incarnation, cluster_name, Arc::clone(&own_version), PROCESS_MEMORY);
        let socket = SealedSocket::new(
            socket,
            settings.tunnel.clone(),
            settings.keys.clone(),
            (id, incarnation),
            inspector,
            Arc::clone(&rejections),
        );
        let fenced_since = Arc::clone(&socket.fenced_since);
        let transport = SealedTransport::new(socket);
        let process = ChitchatId::new(id.to_string(), incarnation, advertise);
        let config = chitchat_config(&settings, process, local_address);
        let handle = spawn_chitchat(config, keys::initial(name, mesh_address), &transport)
            .await
            .map_err(|error| GossipError::Start(error.to_string()))?;

        let gossip = Self {
            id,
            incarnation,
            local_address,
            handle: Arc::new(handle),
            own_version,
            rejections,
            ring_next: AtomicUsize::new(0),
            fenced_since,
            rotation: Mutex::default(),
            malformed: Mutex::default(),
            stopped: Arc::default(),
            omits_goodbye: AtomicBool::new(false),
            seeds: SeedList::new(&settings.seeds, metrics),
            local_node: LocalNode {
                cluster_name: settings.cluster_name,
                id: id.to_string(),
                address: mesh_address.to_owned(),
                resolved: advertise,
                listen_port: local_address.port(),
            },
            stop: tasks.stopping().child_token(),
            added: Arc::default(),
        };
        gossip.write(&[]).await;
        gossip.watch(tasks);
        Ok(gossip)
    }

    /// Starts to poll the sources of the seeds and to greet their addresses. Returns the list of those addresses.
    pub(crate) fn poll_seeds(&self, sources: SeedSources, tasks: &Tasks) -> Arc<SeedList> {
        self.seeds.start(sources, &self.local_node, tasks, &self.stop);
        let greeter = Greeter {
            seeds: Arc::clone(&self.seeds),
            added: Arc::clone(&self.added),
            local_address: self.local_address,
            handle: Arc::clone(&self.handle),
            stop: self.stop.clone(),
        };
        tasks.spawn("gossip-seeds", greeter.run());
        Arc::clone(&self.seeds)
    }

    /// The bound UDP address.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Chitchat runs in a task of its own, where a panic would go unseen.
    fn watch(&self, tasks: &Tasks) {
        let (ended, stopped) = (self.handle.termination_watcher(), Arc::clone(&self.stopped));
        let stopping = tasks.stopping().clone();
        tasks.spawn_essential("gossip", async move {
            tokio::select! {
                () = stopping.cancelled() => {}
                result = ended => {
                    if stopped.load(Ordering::SeqCst) {
                        stopping.cancelled().await;
                    } else {
                        error!(?result, "gossip stopped unexpectedly");
                    }
                }
            }
        });
    }

    /// Sets what changed among the node's own keys, and publishes the version that results.
    async fn write(&self, values: &[(&'static str, String)]) {
        self.handle.with_chitchat(|chitchat| self.write_locked(chitchat, values, &[])).await;
    }

    fn write_locked(&self, chitchat: &mut Chitchat, values: &[(&'static str, String)], recent: &[String]) {
        let state = chitchat.self_node_state();
        for (key, value) in values {
            if state.get(key) != Some(value) {
                state.set(key, value);
            }
        }
        for delta in recent {
            let is_in_ring = RING_KEYS.iter().any(|key| state.get(key) == Some(delta));
            if !is_in_ring {
                let place = self.ring_next.fetch_add(1, Ordering::Relaxed) % RING_KEYS.len();
                state.set(RING_KEYS[place], delta);
            }
        }
        self.own_version.store(state.max_version(), Ordering::SeqCst);
    }

    /// The processes of the nodes that are `wanted`, copied out under the lock.
    async fn processes(&self, wanted: impl Fn(Life) -> bool) -> BTreeMap<Life, Process> {
        self.handle
            .with_chitchat(|chitchat| {
                let mut livelier: BTreeMap<Life, &NodeState> = BTreeMap::new();
                for (process, state) in chitchat.node_states() {
                    let Some(id) = validate::node_id(&process.node_id) else { continue };
                    let life = (id, process.generation_id);
                    // If two processes share an incarnation, the one with the higher heartbeat wins.
                    let is_livelier =
                        livelier.get(&life).is_none_or(|known| heartbeat(known) < heartbeat(state));
                    if wanted(life) && is_livelier {
                        livelier.insert(life, state);
                    }
                }
                livelier.into_iter().map(|(life, state)| (life, Process::copy(state))).collect()
            })
            .await
    }

    /// Counts a malformed state once per version of it.
    fn count_malformed(&self, life: Life, process: &Process) {
        let is_new = self.malformed.lock().insert(life, process.version) != Some(process.version);
        if is_new {
            self.rejections.count(Rejection::Value, life.0, "a value that this node advertises");
        }
    }
}

#[async_trait]
impl Membership for Gossip {
    async fn members(&self) -> Vec<Member> {
        let processes = self.processes(|(id, _)| id != self.id).await;
        let mut members = Vec::with_capacity(processes.len());
        for (life, process) in &processes {
            let parsed = keys::parse(&process.values);
            if parsed.malformed {
                self.count_malformed(*life, process);
            }
            members.extend(member(*life, process.heartbeat, parsed));
        }
        self.malformed.lock().retain(|life, _| processes.contains_key(life));
        members
    }

    async fn namesakes(&self) -> Vec<Namesake> {
        let processes = self.processes(|(id, incarnation)| id == self.id && incarnation != self.incarnation);
        let namesakes = processes.await.into_iter().map(|((_, incarnation), process)| {
            let said = keys::parse(&process.values).mesh_address;
            // Peers that consider this process superseded may not pass on the other's keys. The gossip
            // address has the same port.
            let address = said.unwrap_or_else(|| process.address.to_string());
            Namesake { incarnation, address, heartbeat: process.heartbeat }
        });
        namesakes.collect()
    }

    async fn advertise(&self, advertised: Advertised) {
        let since = self.fenced_since.lock().unwrap_or_else(clock::now);
        *self.fenced_since.lock() = advertised.fenced.then_some(since);
        let values = keys::values(&advertised, self.rotation.lock().on_round(&advertised));
        let recent = keys::ring_values(&advertised.recent);
        self.handle.with_chitchat(|chitchat| self.write_locked(chitchat, &values, &recent)).await;
    }

    async fn join(&self, address: &str) -> bool {
        {
            let seeds = &mut self.added.lock().joined;
            if !seeds.iter().any(|seed| seed == address) {
                if JOINED_MAX <= seeds.len() {
                    return false;
                }
                seeds.push(address.to_owned());
            }
        }
        self.seeds.changed.notify_one();
        true
    }

    fn search(&self, addresses: Vec<String>) {
        let searched = &mut self.added.lock().searched;
        if addresses.iter().any(|address| !searched.contains(address)) {
            self.seeds.changed.notify_one();
        }
        *searched = addresses;
    }

    fn omit_goodbye(&self) {
        self.omits_goodbye.store(true, Ordering::SeqCst);
    }

    async fn stop(&self) {
        if self.stopped.swap(true, Ordering::SeqCst) {
            return;
        }
        self.stop.cancel();
        if !self.omits_goodbye.load(Ordering::SeqCst) {
            self.write(&[keys::leaving()]).await;
            let peers = self.processes(|(id, _)| id != self.id).await;
            for process in peers.values() {
                // Fails only when chitchat has ended already.
                let _ = self.handle.gossip(process.address);
            }
            if !peers.is_empty() {
                tokio::time::sleep(GOODBYE).await;
            }
        }
        let _ = self.handle.initiate_shutdown();
        let ended = tokio::time::timeout(STOP_MAX, self.handle.termination_watcher()).await;
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, "gossip had failed before it was stopped"),
            Err(_) => self.handle.abort(),
        }
    }
}

/// A node and its incarnation.
type Life = (NodeId, u64);

/// Builds a member. Returns `None` if its keys have not arrived yet or it has no valid mesh address.
fn member((id, incarnation): Life, heartbeat: u64, parsed: Parsed) -> Option<Member> {
    let (name, mesh_address) = (parsed.name?, parsed.mesh_address?);
    Some(Member { id, incarnation, name, mesh_address, heartbeat, advertised: parsed.advertised })
}

/// A copy of a process's gossip state.
struct Process {
    address: SocketAddr,
    heartbeat: u64,
    version: u64,
    values: Vec<(String, String)>,
}

impl Process {
    fn copy(state: &NodeState) -> Self {
        Self {
            address: state.chitchat_id().gossip_advertise_addr,
            heartbeat: heartbeat(state),
            version: state.max_version(),
            values: state.key_values().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        }
    }
}

fn heartbeat(state: &NodeState) -> u64 {
    state.heartbeat().into()
}

fn check_length(what: &'static str, text: &str, max: usize) -> Result<(), GossipError> {
    if (1..=max).contains(&text.len()) { Ok(()) } else { Err(GossipError::Length { what, max }) }
}

fn chitchat_config(settings: &GossipSettings, process: ChitchatId, listen: SocketAddr) -> ChitchatConfig {
    ChitchatConfig {
        chitchat_id: process,
        cluster_id: settings.cluster_name.clone(),
        // A timer of no length would panic.
        gossip_interval: settings.interval.max(Duration::from_millis(1)),
        listen_addr: listen,
        seed_nodes: settings
            .seeds
            .iter()
            .filter(|seed| seed.parse::<SocketAddr>().is_ok())
            .cloned()
            .collect(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: 8.0,
            sampling_window_size: 100,
            max_interval: HEARTBEAT_GAP_MAX,
            initial_interval: settings.interval,
            dead_node_grace_period: DEAD_NODE_GRACE,
        },
        // No key is ever deleted.
        marked_for_deletion_grace_period: DEAD_NODE_GRACE,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

/// The addresses that are contacted although the configuration does not list them.
#[derive(Default)]
struct AddedSeeds {
    /// See [`Membership::join`].
    joined: Vec<String>,
    /// See [`Membership::search`].
    searched: Vec<String>,
}

/// Contacts the addresses that sources list or that were added at run time. Chitchat takes its seeds only once.
struct Greeter {
    seeds: Arc<SeedList>,
    added: Arc<Mutex<AddedSeeds>>,
    local_address: SocketAddr,
    handle: Arc<ChitchatHandle>,
    stop: CancellationToken,
}

impl Greeter {
    async fn run(self) {
        while !self.stop.is_cancelled() {
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = self.greet() => {}
            }
            let is_alone = self.handle.with_chitchat(|chitchat| chitchat.live_nodes().count() < 2).await;
            self.seeds.set_alone(is_alone);
            tokio::select! {
                () = self.stop.cancelled() => {}
                () = self.seeds.changed.notified() => {}
                () = tokio::time::sleep(self.seeds.interval()) => {}
            }
        }
    }

    async fn greet(&self) {
        self.send_to(self.seeds.discovered());
        let added = {
            let added = self.added.lock();
            [added.joined.as_slice(), &added.searched].concat()
        };
        for (seed, found) in names::look_up_all(added, RESOLVE_MAX).await {
            match found {
                Ok(addresses) => self.send_to(addresses),
                Err(error) => debug!(seed, %error, "seed does not resolve"),
            }
        }
    }

    fn send_to(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        // A name often has both IPv4 and IPv6 addresses; an IPv4 socket reaches only the former.
        let is_reachable = |address: &SocketAddr| address.is_ipv4() || self.local_address.is_ipv6();
        for address in addresses.into_iter().filter(is_reachable) {
            // Fails only when chitchat has ended; its watcher says so.
            let _ = self.handle.gossip(address);
        }
    }
}

#[cfg(test)]
mod tests;
