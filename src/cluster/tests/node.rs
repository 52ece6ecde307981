//! One cluster node of a test: the real thing, with a recorder in place of the broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::message::{
    MessageId, Publication, Qos, Reading, Receipt, Room, StoredMessage, Tag, Wanted,
};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicFilter, TopicName, TopicRef};
use flockmq_runtime::metrics::{DROP_REASONS, DropReason, Metrics};
use flockmq_runtime::net::mesh::TcpListener;
use flockmq_runtime::tasks::Tasks;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use super::registry::Registry;
use crate::link::release::Release;
use crate::retained::tests::map::{Map, retained};
use crate::retained::{Lookup, Replica};
use crate::seed_list::SeedList;
use crate::{
    Arrival, Cluster, Entrance, Identity, Inbound, InboundBurst, Keyring, NodeId, PeerState, Reach,
    RetainedStore, RouteKey, Secret, Settings, Stamp, Touched,
};

/// The settings that tests vary.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) incarnation: u64,
    pub(super) listen: String,
    pub(super) advertise: Option<String>,
    pub(super) seeds: Vec<String>,
    pub(super) secret: &'static str,
    pub(super) name: &'static str,
    /// Overrides the default name, "node" plus the number.
    pub(super) label: Option<String>,
    pub(super) autoclean: Option<Duration>,
    pub(super) dead_after: Duration,
    pub(super) session_timeout: Duration,
    pub(super) directory_nodes_min: usize,
    pub(super) link_buffer_bytes: usize,
    pub(super) spool_bytes_max: usize,
    pub(super) route_log_max: usize,
    pub(super) join_grace: Duration,
    pub(super) keeps_sessions: bool,
    /// Maximum number of retained messages.
    pub(super) retained_max: usize,
    /// Whether the node keeps only the retained messages that are published there.
    pub(super) retained_fetch: bool,
    /// In place of gossip.
    pub(super) registry: Option<Registry>,
    /// The release that the node announces. Any but the current one needs `registry`.
    pub(super) release: Release,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            incarnation: 1,
            listen: "127.0.0.1:0".to_owned(),
            advertise: None,
            seeds: Vec::new(),
            secret: "feathers",
            name: "test",
            label: None,
            autoclean: None,
            dead_after: Duration::from_millis(1_000),
            session_timeout: Duration::from_secs(2),
            directory_nodes_min: Settings::default().directory_nodes_min,
            link_buffer_bytes: 16 * 1_024 * 1_024,
            spool_bytes_max: Settings::default().spool_bytes_max,
            route_log_max: 65_536,
            join_grace: Duration::from_secs(60),
            keeps_sessions: Settings::default().keeps_sessions,
            retained_max: usize::MAX,
            retained_fetch: false,
            registry: None,
            release: Release::THIS,
        }
    }
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) cluster: Arc<Cluster>,
    pub(super) inbound: Arc<Recorder>,
    pub(super) metrics: Arc<Metrics>,
    tasks: Tasks,
    /// A runtime of its own, so that it can end like a killed process.
    runtime: Runtime,
}

impl Node {
    pub(super) async fn start(number: u128, setup: &Setup) -> Self {
        let settings = Settings {
            name: setup.name.to_owned(),
            listen: setup.listen.parse().unwrap(),
            advertise: setup.advertise.clone(),
            node_address: setup.seeds.clone(),
            secret: Some(Secret::new(setup.secret).unwrap()),
            gossip_interval: Duration::from_millis(50),
            heartbeat_interval: Duration::from_millis(100),
            dead_after: setup.dead_after,
            session_timeout: setup.session_timeout,
            // Long enough that no test meets it on a busy machine by accident.
            suback_timeout: Duration::from_secs(20),
            directory_nodes_min: setup.directory_nodes_min,
            link_buffer_bytes: setup.link_buffer_bytes,
            spool_bytes_max: setup.spool_bytes_max,
            route_log_max: setup.route_log_max,
            autoclean: setup.autoclean,
            retained_fetch: setup.retained_fetch,
            join_grace: setup.join_grace,
            keeps_sessions: setup.keeps_sessions,
            ..Settings::default()
        };
        let id = id(number);
        let name = setup.label.clone().unwrap_or_else(|| format!("node{number}"));
        let identity = Identity { id, incarnation: setup.incarnation, name };
        let (tasks, metrics) = (Tasks::new(), Arc::new(Metrics::new()));
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let mut map = Map::new(id);
        map.messages_max = setup.retained_max;
        let inbound = Arc::new(Recorder {
            taken: Mutex::default(),
            bursts: Mutex::default(),
            map: Mutex::new(map),
            refused: Mutex::default(),
            fetched: Mutex::default(),
            answered: Mutex::default(),
            moved: Mutex::default(),
        });
        let starting = bind(settings, identity, tasks.clone(), Arc::clone(&metrics), setup.clone());
        let upper = Arc::clone(&inbound) as Arc<dyn Inbound>;
        let starting = async move {
            let cluster = starting.await;
            cluster.start(upper);
            cluster
        };
        let cluster = runtime.spawn(starting).await.unwrap();
        Self { id, cluster, inbound, metrics, tasks, runtime }
    }

    /// Starts nodes 1, 2, … that all know the first, and waits until they are in step.
    pub(super) async fn flock(count: u128, setup: &Setup) -> Vec<Self> {
        let mut nodes = vec![Self::start(1, setup).await];
        let setup = Setup { seeds: vec![nodes[0].address()], ..setup.clone() };
        for number in 2..=count {
            nodes.push(Self::start(number, &setup).await);
        }
        Self::converged(&nodes).await;
        nodes
    }

    pub(super) async fn converged(nodes: &[Self]) {
        for node in nodes {
            until("all are in step", || {
                let status = node.cluster.admin().status();
                let live = status.nodes.iter().filter(|node| node.state == "live").count();
                status.converged && live == nodes.len()
            })
            .await;
        }
    }

    pub(super) fn address(&self) -> String {
        self.cluster.local_addr().to_string()
    }

    /// Advertises a filter and waits until it is reachable.
    pub(super) async fn reachable(&self, filter: &str) -> Reach {
        let position = self.cluster.routing().advertise(&route(filter));
        let (done, reached) = oneshot::channel();
        self.cluster.routing().reach(position, Box::new(move |reach| done.send(reach).unwrap()));
        reached.await.unwrap()
    }

    pub(super) fn publish(&self, topic: &str, payload: &[u8]) -> usize {
        self.forward(&publish(topic, payload))
    }

    pub(super) fn forward(&self, publication: &Publication<'_>) -> usize {
        let mut touched = Touched::new();
        let copies = self.cluster.forwarding().forward(
            self.cluster.context().name_message(),
            publication,
            &mut touched,
        );
        self.cluster.forwarding().flush(&mut touched);
        copies
    }

    /// Retains a message, or removes one, as the broker does. Returns the copies that routes ask for.
    pub(super) fn retain(&self, topic: &str, payload: &[u8]) -> usize {
        self.retain_at(self.cluster.context().stamp(), topic, payload)
    }

    /// Retains a message with the given timestamp.
    pub(super) fn retain_at(&self, stamp: Stamp, topic: &str, payload: &[u8]) -> usize {
        let publication = retained(topic, payload);
        self.inbound.map.lock().set(flockmq_runtime::net::clock::now(), &publication, stamp);
        let mut touched = Touched::new();
        let copies = self.cluster.forwarding().forward_retained(
            self.cluster.context().name_message(),
            &publication,
            stamp,
            &mut touched,
        );
        self.cluster.forwarding().flush(&mut touched);
        copies
    }

    /// Retains a message without forwarding it, as during a partition.
    pub(super) fn retain_alone(&self, topic: &str, payload: &[u8]) {
        let stamp = self.cluster.context().stamp();
        self.inbound.map.lock().set(flockmq_runtime::net::clock::now(), &retained(topic, payload), stamp);
    }

    /// Topics and payloads that are retained here.
    pub(super) fn retained(&self) -> BTreeMap<String, Vec<u8>> {
        self.inbound.map.lock().payloads()
    }

    /// Number of repair requests for retained messages so far.
    pub(super) fn queries(&self) -> u64 {
        crate::ClusterMetrics::new(&self.metrics)
            .cluster_repairs
            .get_or_create(&flockmq_runtime::metrics::ReasonLabel { reason: "retained" })
            .get()
    }

    pub(super) fn state_of(&self, peer: NodeId) -> Option<PeerState> {
        self.cluster.membership.with_peers(|peers| peers.get(peer).map(|peer| peer.state()))
    }

    pub(super) fn unacked(&self, peer: NodeId) -> u64 {
        self.cluster.forwarding.unacked(peer)
    }

    /// Copies that were dropped for any reason.
    pub(super) fn dropped(&self) -> u64 {
        DROP_REASONS.iter().map(|(reason, _)| self.dropped_as(*reason)).sum()
    }

    pub(super) fn dropped_as(&self, reason: DropReason) -> u64 {
        self.metrics.dropped(reason).get()
    }

    pub(super) fn rejected(&self, reason: &'static str) -> u64 {
        crate::ClusterMetrics::new(&self.metrics)
            .cluster_rejected
            .get_or_create(&flockmq_runtime::metrics::ReasonLabel { reason })
            .get()
    }

    /// Total rejections whose reason starts with this prefix.
    pub(super) fn rejected_by(&self, prefix: &str) -> u64 {
        let text = self.metrics.encode().unwrap();
        let prefix = format!("flockmq_cluster_rejected_total{{reason=\"{prefix}");
        let counts = text.lines().filter(|line| line.starts_with(&prefix));
        counts.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
    }

    /// Stops the node abruptly, without a goodbye, and returns its address.
    pub(super) fn kill(self) -> String {
        let address = self.address();
        self.runtime.shutdown_background();
        address
    }

    /// Leaves in good order.
    pub(super) async fn leave(self) {
        self.cluster.leave(Duration::from_secs(20)).await;
        assert!(self.tasks.shutdown(Duration::from_secs(20)).await);
        self.runtime.shutdown_background();
    }

    pub(super) fn kill_all(nodes: Vec<Self>) {
        for node in nodes {
            node.kill();
        }
    }
}

async fn bind(
    settings: Settings,
    identity: Identity,
    tasks: Tasks,
    metrics: Arc<Metrics>,
    setup: Setup,
) -> Arc<Cluster> {
    let release = setup.release;
    if let Some(registry) = setup.registry {
        let listener = TcpListener::bind(settings.listen).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let membership = registry.join(identity.id, identity.incarnation, &address);
        let resolved = listener.local_addr().unwrap();
        let seeds = SeedList::new(&settings.node_address, &metrics);
        let entrance = Entrance {
            listener,
            address,
            resolved,
            seeds,
            membership,
            keyring: Keyring::new(&settings),
            tunnel: None,
        };
        return Cluster::with_entrance(settings, identity, release, tasks, metrics, entrance).unwrap();
    }
    loop {
        match Cluster::bind(settings.clone(), identity.clone(), tasks.clone(), Arc::clone(&metrics)).await {
            Ok(cluster) => return cluster,
            // The process that was killed has not let go of its port yet.
            Err(_) if settings.listen.port() != 0 => tokio::time::sleep(Duration::from_millis(5)).await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Ids whose short forms differ, too.
pub(super) fn id(number: u128) -> NodeId {
    NodeId::new(number << 96 | number)
}

pub(super) fn route(filter: &str) -> RouteKey {
    RouteKey { filter: TopicFilter::parse(filter).unwrap(), share: None, durable: false }
}

pub(super) fn publish<'a>(topic: &'a str, payload: &'a [u8]) -> Publication<'a> {
    Publication {
        topic: TopicRef::parse(topic).unwrap(),
        payload,
        qos: Qos::AtLeastOnce,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: Tag::NONE,
    }
}

/// Waits until something has happened; fails when it does not.
pub(super) async fn until(what: &str, happened: impl Fn() -> bool) {
    let wait = async {
        while !happened() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(60), wait).await.is_ok(), "{what}: did not happen");
}

/// A message that a node received.
#[derive(Clone, Debug)]
pub(super) struct Taken {
    pub(super) from: NodeId,
    pub(super) id: MessageId,
    pub(super) topic: String,
    pub(super) payload: Vec<u8>,
    pub(super) qos: Qos,
    pub(super) retain: bool,
    pub(super) properties: Vec<u8>,
    pub(super) publisher: Option<String>,
}

pub(super) struct Recorder {
    taken: Mutex<Vec<Taken>>,
    bursts: Mutex<usize>,
    map: Mutex<Map>,
    refused: Mutex<usize>,
    /// Topics received in fetch answers, with the request number.
    pub(super) fetched: Mutex<Vec<(u64, String)>>,
    /// Completed fetches by peer; `None` if the peer's link was lost.
    pub(super) answered: Mutex<Vec<(NodeId, Option<u64>)>>,
    /// Topics whose newer message is elsewhere.
    pub(super) moved: Mutex<Vec<String>>,
}

impl Recorder {
    pub(super) fn count(&self) -> usize {
        self.taken.lock().len()
    }

    pub(super) fn taken(&self) -> Vec<Taken> {
        self.taken.lock().clone()
    }

    pub(super) fn bursts(&self) -> usize {
        *self.bursts.lock()
    }

    /// Number of times that a retained message was refused for lack of room.
    pub(super) fn refused(&self) -> usize {
        *self.refused.lock()
    }
}

impl RetainedStore for Recorder {
    fn look_at(&self, look: &mut dyn FnMut(&Replica, &Lookup<'_>)) {
        self.map.lock().look(look);
    }

    fn search(
        &self,
        filter: &TopicFilter,
        _from: Option<&TopicName>,
        found: &mut Vec<(TopicName, StoredMessage, Stamp)>,
    ) -> Option<TopicName> {
        found.extend(self.map.lock().matching(filter));
        None
    }

    fn read_messages(&self, _: Vec<Wanted>, _: Box<dyn FnOnce() + Send>) -> Arc<Reading> {
        panic!("all messages are in memory");
    }

    fn note(&self, change: &mut dyn FnMut(&mut Replica)) {
        change(&mut self.map.lock().replica);
    }
}

impl Inbound for Recorder {
    fn burst(&self) -> Box<dyn InboundBurst + '_> {
        Box::new(RecorderBurst(self))
    }

    fn retained(&self) -> Option<&dyn RetainedStore> {
        Some(self)
    }

    fn on_fetched(&self, _now: Instant, peer: NodeId, ask: Option<u64>) {
        self.answered.lock().push((peer, ask));
    }

    fn on_retain_moved(&self, topic: TopicRef<'_>, _stamp: Stamp) {
        self.moved.lock().push(topic.as_str().to_owned());
    }
}

struct RecorderBurst<'a>(&'a Recorder);

impl InboundBurst for RecorderBurst<'_> {
    fn on_publish(&mut self, _now: Instant, from: NodeId, id: MessageId, publication: &Publication<'_>) {
        assert!(publication.topic.as_str() != "panic", "a message that is too much for the broker");
        self.0.taken.lock().push(Taken {
            from,
            id,
            topic: publication.topic.as_str().to_owned(),
            payload: publication.payload.to_vec(),
            qos: publication.qos,
            retain: publication.retain,
            properties: publication.properties.to_vec(),
            publisher: publication.publisher.map(str::to_owned),
        });
    }

    fn on_spooled_for_group(
        &mut self,
        now: Instant,
        id: MessageId,
        _share: &Arc<SubscriptionFilter>,
        publication: &Publication<'_>,
    ) {
        self.on_publish(now, NodeId::new(id.node), id, publication);
    }

    fn on_shared_delivery(
        &mut self,
        now: Instant,
        id: MessageId,
        _share: &Arc<SubscriptionFilter>,
        _least: Room,
        _receipt: Arc<Receipt>,
        publication: &Publication<'_>,
    ) {
        self.on_publish(now, NodeId::new(id.node), id, publication);
    }

    fn on_retain(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MessageId,
        arrival: Arrival,
        stamp: Stamp,
        publication: &Publication<'_>,
    ) {
        if let (Arrival::Fetched(id), false) = (arrival, publication.payload.is_empty()) {
            self.0.fetched.lock().push((id, publication.topic.as_str().to_owned()));
            return;
        }
        if !self.0.map.lock().take(now, publication, stamp) {
            *self.0.refused.lock() += 1;
        }
        if arrival == Arrival::Live {
            self.on_publish(now, from, id, publication);
        }
    }
}

impl Drop for RecorderBurst<'_> {
    fn drop(&mut self) {
        *self.0.bursts.lock() += 1;
    }
}
