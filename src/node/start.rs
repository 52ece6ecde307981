//! The start of a node: opens its resources, builds its parts and starts their tasks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use flockmq_auth::Authenticator;
use flockmq_bridges::{BridgeMetrics, Bridges, OpenedBridge};
use flockmq_broker::Broker;
use flockmq_cluster::{AccessRegistry, Cluster, Identity, Inbound, LAST_PEERS_OBSTACLE, NodeId, Renewal};
use flockmq_http as http;
use flockmq_identity::OpenedSources;
use flockmq_mqtt::session;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::{Tasks, with_thread_name};
use flockmq_runtime::tls::{Certificates, Watcher};
use flockmq_runtime::{info, warn};
use flockmq_server::{Listeners, Server};
use flockmq_spans::Exporter;
use flockmq_storage::{EngineError, Incarnation, Recovered, Store, Writer};
use tokio_util::sync::CancellationToken;

use super::backing::Backing;
use super::cluster_config::{self, Follower, Started};
use super::cluster_directory;
use super::doctor::NodeExaminer;
use super::http_files::{self, HttpFiles};
use super::identity_api::IdentityApi;
use super::identity_sources::{self, ChainInForce};
use super::invitation::{NodeInviter, recorded_members};
use super::machine_metrics::MachineMetrics;
use super::managed_access::ManagedAccess;
use super::reload::{self, ConfigInForce, Process, Reloader};
use super::repair::{self, DamageNote, Repaired};
use super::restart::RestartOrders;
use super::start_notes::{self, LOG_TARGET};
use super::{
    Drained, Node, STOP_GRACE, all_metrics, authenticator, cluster_credentials, moment, offered,
    span_exporter,
};
use crate::config::{self, Config, ConfigError, UncoveredLogin};

/// Interval at which the broker checks for due Wills, session expiries and delayed messages.
const BROKER_TICK: Duration = Duration::from_millis(200);

impl Node {
    /// Opens all resources before starting anything, so that a failed start leaves nothing running.
    ///
    /// # Errors
    /// The first resource that cannot be opened, with its key and source location.
    pub async fn start(config: Config) -> Result<Self, ConfigError> {
        Self::start_as(config, None, None).await
    }

    /// Starts again after [`Node::renewal`], if there is one. Without a `process` the node cannot reload.
    ///
    /// # Errors
    /// As for [`Node::start`].
    pub async fn start_as(
        config: Config,
        renewal: Option<Renewal>,
        process: Option<Arc<dyn Process>>,
    ) -> Result<Self, ConfigError> {
        Self::start_with(config, renewal, process, Vec::new()).await
    }

    pub(super) async fn start_with(
        config: Config,
        renewal: Option<Renewal>,
        process: Option<Arc<dyn Process>>,
        observers: Vec<super::builder::Observer>,
    ) -> Result<Self, ConfigError> {
        Self::start_after(None, config, renewal, process, observers).await
    }

    async fn start_after(
        repaired: Option<Repaired>,
        given: Config,
        renewal: Option<Renewal>,
        process: Option<Arc<dyn Process>>,
        observers: Vec<super::builder::Observer>,
    ) -> Result<Self, ConfigError> {
        let mut inputs = Inputs::read(&given)?;
        let (mut base, access) = Base::open(given.clone(), renewal).await?;
        let registry = Arc::clone(&access.registry);
        registry.inherit(process.as_ref().map(|it| it.take_inherited_access()).unwrap_or_default());
        let started = base.add_cluster_config(&registry, process.as_deref(), &mut inputs);
        let Inputs { mut authenticator, sources, bridges, http_files, exporter, cluster_certificates } =
            inputs;
        let Base { config, identity, tasks, metrics, .. } = &base;
        let (server, away_limits) = bind_listeners(config)?;
        let watcher = Watcher::new(metrics);
        server.certificates().for_each(|certificates| watcher.add(certificates));
        let http = http::Server::bind(&config.http)
            .await
            .map_err(|error| start_notes::http_bind_error(config, &error))?;
        let cluster = base.bind_cluster(cluster_certificates.clone()).await?;
        // An application that embeds the node may not restart it.
        let may_resign = process.is_some();
        let (store, mut recovered) = match base.open_or_repair_store(cluster.as_ref(), may_resign).await? {
            OpenedStore::Usable(store, recovered) => (store, *recovered),
            OpenedStore::Repaired(repaired) => {
                tasks.shutdown(STOP_GRACE).await;
                drop((server, http, cluster, access, base));
                let renewal = Some(Renewal::OtherNode { is_copy: false });
                return Box::pin(Self::start_after(Some(repaired), given, renewal, process, observers)).await;
            }
        };
        if let Some(cluster) = &cluster
            && process.as_ref().is_some_and(|process| process.take_is_invited())
        {
            cluster.membership().set_invited();
        }
        if let Some((data_dir, cluster)) = config.data_dir.as_deref().zip(cluster.as_ref())
            && let Some(repaired) = repaired.or_else(|| Repaired::read(data_dir))
        {
            repaired.rejoin(data_dir, cluster, metrics, tasks).await;
        }

        base.chain.replace(sources, metrics, &mut authenticator);
        let broker = base.build_broker(authenticator, cluster.clone(), store.clone(), away_limits);
        let accounts = http::Accounts::default();
        access.start(&broker, &accounts, tasks).await;
        base.prepare_restore(&broker, &registry);
        observers.into_iter().for_each(|(kinds, observer)| broker.workers().observe(&kinds, observer));
        broker.workers().configure(base.bridges.replace(bridges));
        broker.streams().configure(config.streams.clone());
        let http_certificates = http_files.certificates.map(|loaded| Certificates::new("http", loaded));
        let http = http.with_tls(http_certificates.clone());
        tokio::select! {
            () = broker.recovery().settle_ownership(&mut recovered) => {}
            () = base.attend_delayed_start(cluster.as_deref(), &http) => {}
        }
        broker.recovery().recover(clock::now(), recovered);
        if let Some((backing, cluster)) = base.backing.as_ref().zip(cluster.as_ref()) {
            backing.prepare_replicas(cluster);
        }
        broker.start_workers(&identity.name, tasks);
        if let Some(exporter) = exporter {
            exporter.start((identity.id.as_u128(), &identity.name), metrics, tasks);
        }

        let (mqtt_addresses, http_address) = (server.addresses(), http.address());
        let running = Running { base: &base, broker: &broker, cluster: cluster.as_ref() };
        running.start_cluster(http_address, &registry);
        let (configured, closing) = (CancellationToken::new(), CancellationToken::new());
        let listeners = running.start_listeners(server, &configured, &closing);
        running.start_intake();
        let tracer = listeners.tracer();
        http_certificates
            .iter()
            .chain(&cluster_certificates)
            .for_each(|certificates| watcher.add(certificates));
        accounts.renew(config.http.token.clone(), http_files.users);
        let mut changes = base.changes(accounts, Arc::clone(&registry), &listeners);
        let archiver = process.as_ref().and_then(|process| process.archiver());
        let user_file_reader = process.as_ref().and_then(|process| process.user_file_reader());
        let restart = CancellationToken::new();
        let orders = process.clone().map(|process| {
            let (tasks, ordered) = (tasks.clone(), restart.clone());
            Arc::new(RestartOrders { process, tasks, ordered, checking: Arc::default() })
                as Arc<dyn http::Restart>
        });
        let reloader = process.map(|process| {
            running.reloader(process, listeners.clone(), &changes, http_certificates.clone(), &watcher)
        });
        changes.reload = reloader.clone().map(|reloader| Arc::new(reloader) as Arc<dyn http::Reload>);
        running.start_drainer(&changes, closing);
        let (leave, drain) = (changes.leave.clone(), Arc::clone(&changes.drain));
        let state = running.http_state(reloader.clone(), &changes, listeners);
        let state = state
            .with_user_file_reader(user_file_reader)
            .with_restart(orders)
            .with_archiver(archiver)
            .with_changes(changes)
            .with_tracer(tracer);
        let state = running.follow_cluster_config(
            state,
            started.map(|it| (registry, it)),
            reloader.clone(),
            configured,
        );
        let readiness = state.readiness();
        http.start(state.with_certificates(watcher.clone()), tasks);
        watcher.start(tasks);
        start_notes::log(config, &mqtt_addresses, http_address);
        info!(target: LOG_TARGET, node = %identity.id, name = identity.name, "node started");
        Ok(Self {
            id: identity.id,
            tasks: base.tasks,
            broker,
            cluster,
            mqtt_addresses,
            http_address,
            readiness,
            leave,
            restart,
            drain,
            reloader,
            chain: base.chain,
            store,
            backing: base.backing,
        })
    }
}

/// The checked contents of the files that the configuration names.
struct Inputs {
    authenticator: Authenticator,
    sources: OpenedSources,
    bridges: Vec<OpenedBridge>,
    http_files: HttpFiles,
    exporter: Option<Exporter>,
    cluster_certificates: Option<Arc<Certificates>>,
}

impl Inputs {
    fn read(config: &Config) -> Result<Self, ConfigError> {
        super::streams::check(config)?;
        let authenticator = authenticator(config)?;
        if let Some(users) = authenticator.users() {
            info!(target: LOG_TARGET, users, "credentials loaded");
        }
        Ok(Self {
            authenticator,
            sources: identity_sources::open(config)?,
            bridges: super::bridges::open(config)?,
            http_files: HttpFiles::read(config)?,
            exporter: span_exporter(config)?,
            cluster_certificates: cluster_credentials::read(config)?
                .map(|loaded| Certificates::new("cluster", loaded)),
        })
    }
}

/// The outcome of opening the store.
enum OpenedStore {
    Usable(Option<Arc<Store>>, Box<Recovered>),
    /// The store was damaged, and is moved aside. The cluster's ports are closed, and the node must start again.
    Repaired(Repaired),
}

/// The values from which every part of a node is built.
struct Base {
    config: Config,
    identity: Identity,
    /// The incarnation that last wrote the store, or 0.
    data_of: u64,
    /// The last liveness timestamp before this start, in Unix milliseconds; 0 if unknown.
    alive_at: u64,
    metrics: Arc<Metrics>,
    tasks: Tasks,
    backing: Option<Backing>,
    chain: ChainInForce,
    bridges: Arc<Bridges>,
}

impl Base {
    /// Takes the backing store, and reads from it the identity and the users, rules and keys of the API.
    async fn open(config: Config, renewal: Option<Renewal>) -> Result<(Self, ManagedAccess), ConfigError> {
        let tasks = Tasks::with_batch_interval(config.batch_interval);
        let failed = |error: EngineError| Backing::error(&config, error);
        let backing = Backing::open(&config, &tasks).await.map_err(failed)?;
        let (Incarnation { node, incarnation }, data_of) = match &backing {
            Some(backing) => backing.next_incarnation(renewal).map_err(failed)?,
            None => (Incarnation::after(None, rand::random(), clock::unix_ms()), 0),
        };
        let identity = Identity { id: NodeId::new(node), incarnation, name: config.node_name.clone() };
        let access = ManagedAccess::read(identity.id, backing.as_ref()).map_err(failed)?;
        let metrics = Arc::new(all_metrics());
        metrics.incidents.tell_connections(config.log.connections);
        metrics.black_box.set_identity(identity.id.as_u128(), identity.incarnation);
        metrics.black_box.configure(&config.black_box);
        let bridges = Arc::new(Bridges::new(identity.name.clone(), BridgeMetrics::new(&metrics)));
        Ok((
            Self {
                config,
                identity,
                data_of,
                alive_at: backing.as_ref().map_or(0, Backing::alive_at),
                metrics,
                tasks,
                backing,
                chain: ChainInForce::default(),
                bridges,
            },
            access,
        ))
    }

    /// Adds the stored cluster configuration before anything uses the settings. Returns `None` if the node takes none.
    fn add_cluster_config(
        &mut self,
        registry: &AccessRegistry,
        process: Option<&dyn Process>,
        inputs: &mut Inputs,
    ) -> Option<Started> {
        let process = process.filter(|_| self.config.takes_cluster_config)?;
        let (started, changed) =
            cluster_config::at_start(&self.config, registry, self.identity.id, Inputs::read);
        if let Some(changed) = changed {
            (self.config, *inputs) = changed;
            process.set_log_level(&self.config.log.level);
            self.metrics.incidents.tell_connections(self.config.log.connections);
            self.metrics.black_box.configure(&self.config.black_box);
        }
        Some(started)
    }

    /// Opens the ports of the cluster, and gives it its files in the data directory. A standalone node has none.
    async fn bind_cluster(
        &self,
        certificates: Option<Arc<Certificates>>,
    ) -> Result<Option<Arc<Cluster>>, ConfigError> {
        let Self { config, tasks, .. } = self;
        let cluster = match self.cluster_settings(certificates) {
            Some(settings) => {
                let (sources, identity) = (super::seed_sources(config)?, self.identity.clone());
                let metrics = Arc::clone(&self.metrics);
                let bound =
                    Cluster::bind_with_sources(settings, sources, identity, tasks.clone(), metrics).await;
                Some(bound.map_err(|error| config.places.error("cluster.listen", error))?)
            }
            None => None,
        };
        if cluster.as_ref().map_or(1, |cluster| cluster.copies()) < config.broker.sessions.copies {
            warn!(target: LOG_TARGET, "sessions.copies has no effect: it needs a cluster with cluster.sessions");
        }
        if let Some((backing, cluster)) = self.backing.as_ref().zip(cluster.as_ref()) {
            backing.attach(cluster, config.storage.disk_reserve, tasks);
            for address in config.data_dir.as_deref().map(recorded_members).unwrap_or_default() {
                cluster.add_seed(&address).await;
            }
        }
        Ok(cluster)
    }

    /// Completes `[cluster]` with the values that follow from other sections and from the data directory.
    fn cluster_settings(&self, certificates: Option<Arc<Certificates>>) -> Option<flockmq_cluster::Settings> {
        let (mut settings, broker) = (self.config.cluster.clone()?, &self.config.broker);
        settings.retained_fetch = broker.retained.is_fetched();
        settings.keeps_sessions = self.backing.is_some();
        settings.copies = if settings.sessions { broker.sessions.copies } else { 1 };
        settings.copy_bytes_max = broker.sessions.copy_bytes_max;
        settings.copy_durability = broker.sessions.copy_durability;
        settings.data_of = self.data_of;
        settings.certificates = certificates;
        settings.data_until_ms = self.alive_at;
        settings.has_stored_replicas_before =
            self.config.data_dir.as_deref().is_some_and(cluster_directory::exists);
        Some(settings)
    }

    /// Like [`Self::open_store`], but replaces a damaged store whose data has failed over. With `may_resign`, damage that is
    /// found later restarts the node for such a repair.
    async fn open_or_repair_store(
        &self,
        cluster: Option<&Arc<Cluster>>,
        may_resign: bool,
    ) -> Result<OpenedStore, ConfigError> {
        // In fetch mode, only this store has all the retained messages of this node.
        let replicated =
            cluster.filter(|cluster| 1 < cluster.copies() && !self.config.broker.retained.is_fetched());
        let (Some(Backing::Directory { path, lock }), Some(cluster)) = (&self.backing, replicated) else {
            let (store, recovered) = self.open_store(cluster.map(Arc::as_ref))?;
            return Ok(OpenedStore::Usable(store, Box::new(recovered)));
        };
        let repair = async |note: &DamageNote| {
            let repaired = note.repair(path, lock, cluster).await?;
            cluster.unbind().await;
            Some(OpenedStore::Repaired(repaired))
        };
        let note = DamageNote::read(path);
        let has_resigned = note.as_ref().is_some_and(|note| note.is_from_stop_of(self.data_of));
        // A read can also fail twice for a reason that has passed, such as too many open files.
        if let Some(note) =
            note.as_ref().filter(|_| has_resigned && flockmq_storage::is_damaged(lock, moment()))
            && let Some(repaired) = repair(note).await
        {
            return Ok(repaired);
        }
        let (store, mut recovered) = match self.open_store(Some(cluster)) {
            Ok(opened) => opened,
            Err(error) if has_resigned || !flockmq_storage::is_damaged(lock, moment()) => return Err(error),
            Err(error) => {
                let note = note.unwrap_or_else(|| DamageNote::at_start(self.data_of, self.alive_at));
                note.write(path);
                return repair(&note).await.ok_or(error);
            }
        };
        if note.is_some() {
            if !has_resigned {
                // The operator has salvaged or replaced the store, so the standbys may have more than it has.
                recovered.coverage = None;
            }
            DamageNote::remove(path);
        }
        if let Some(store) = &store {
            // After a repair that has failed, the node would otherwise restart at each read of the damage.
            if may_resign && !has_resigned {
                repair::watch(store, cluster);
            }
            let interval = self.config.storage.scrub_interval;
            if !interval.is_zero() {
                repair::start_scrub(Arc::clone(store), interval, &self.tasks);
            }
        }
        Ok(OpenedStore::Usable(store, Box::new(recovered)))
    }

    /// Opens the store and starts its writer. Without a backing store, only standbys need a store, in memory.
    fn open_store(&self, cluster: Option<&Cluster>) -> Result<(Option<Arc<Store>>, Recovered), ConfigError> {
        let Self { config, metrics, tasks, .. } = self;
        let Some(backing) = &self.backing else {
            let has_standbys = cluster.is_some_and(|cluster| 1 < cluster.copies());
            let store = has_standbys.then(|| Arc::new(Store::in_memory(moment, Arc::clone(metrics))));
            return Ok((store, Recovered::default()));
        };
        let kept = backing.open_store(config.storage, Arc::clone(metrics));
        let (store, writer, recovered) = kept.map_err(|error| Backing::error(config, error))?;
        tasks.spawn_essential("storage", write(Arc::clone(&store), writer, tasks.clone()));
        Ok((Some(store), recovered))
    }

    /// Answers health checks once the start has to wait for other nodes. Never returns.
    async fn attend_delayed_start(&self, cluster: Option<&Cluster>, http: &http::Server) {
        if let Some(cluster) = cluster {
            cluster.standby().start_delayed().await;
            http.answer_probes(LAST_PEERS_OBSTACLE, &self.tasks).await;
        }
        std::future::pending().await
    }

    fn build_broker(
        &self,
        authenticator: Authenticator,
        cluster: Option<Arc<Cluster>>,
        store: Option<Arc<Store>>,
        away_limits: session::Settings,
    ) -> Arc<Broker> {
        let (settings, metrics) = (self.config.broker.clone(), Arc::clone(&self.metrics));
        let broker = Broker::with_store(settings, authenticator, metrics, cluster, store, away_limits);
        Arc::new(broker.with_rules(self.config.auth.rules.clone()))
    }

    fn prepare_restore(&self, broker: &Broker, registry: &Arc<AccessRegistry>) {
        if let Some(memory) = self.config.machine.usable_memory() {
            broker.backups().set_memory(memory);
        }
        if self.config.waits_for_restore {
            broker.backups().await_restore(registry);
        }
    }

    /// The permissions and handles of the API, still without the one that reloads.
    fn changes(
        &self,
        accounts: http::Accounts,
        registry: Arc<AccessRegistry>,
        listeners: &Listeners,
    ) -> http::Changes {
        let configuration = http::Configuration::default();
        http_files::show(&self.config, Vec::new(), &configuration);
        http::Changes {
            allowed: self.config.http.changes_allowed(),
            follows_bind: self.config.http.allow_changes.is_none(),
            accounts,
            access: Some(registry),
            has_data_dir: self.backing.is_some(),
            configuration,
            identity: Some(Arc::new(IdentityApi {
                chain: self.chain.clone(),
                grants: listeners.grants(),
                listeners: listeners.clone(),
            })),
            ..http::Changes::default()
        }
    }
}

/// A node whose broker has recovered its state, so that peers, clients and operators can be let in.
struct Running<'a> {
    base: &'a Base,
    broker: &'a Arc<Broker>,
    cluster: Option<&'a Arc<Cluster>>,
}

impl Running<'_> {
    fn start_cluster(&self, http_address: SocketAddr, registry: &Arc<AccessRegistry>) {
        let Some(cluster) = self.cluster else { return };
        cluster.set_http(http_address);
        cluster.access().set_registry(registry);
        cluster.start(Arc::clone(self.broker) as Arc<dyn Inbound>);
    }

    /// Starts the listeners, which accept from `configured` until `closing`, and the timers of traces and of the broker.
    fn start_listeners(
        &self,
        server: Server,
        configured: &CancellationToken,
        closing: &CancellationToken,
    ) -> Listeners {
        let Base { metrics, tasks, .. } = self.base;
        let listeners =
            server.start_after(configured, Arc::clone(self.broker), Arc::clone(metrics), tasks, closing);
        listeners.set_rate_limits(&self.base.config.rate_limits);
        // The other ways to log in are among the warnings of the configuration.
        let uncovered = UncoveredLogin::all_of(&self.base.config, self.broker.grants().has_managed_users());
        for login in uncovered.iter().filter(|it| it.clients == UncoveredLogin::MANAGED_USERS) {
            warn!(target: LOG_TARGET, "{}", login.warning());
        }
        tasks.spawn("trace", listeners.tracer().run(tasks.clone()));
        tasks.spawn_essential("broker", tick(Arc::clone(self.broker), tasks.clone()));
        listeners
    }

    /// Begins the `start_delay` of the bridges as soon as clients can connect, which is after an awaited restore.
    fn start_intake(&self) {
        let Base { bridges, tasks, .. } = self.base;
        if self.broker.backups().obstacle().is_none() {
            return bridges.on_listening();
        }
        let (broker, bridges, stopping) =
            (Arc::clone(self.broker), Arc::clone(bridges), tasks.stopping().clone());
        tasks.spawn("restore", async move {
            if stopping.run_until_cancelled(broker.backups().restored()).await.is_some() {
                bridges.on_listening();
            }
        });
    }

    fn reloader(
        &self,
        process: Arc<dyn Process>,
        listeners: Listeners,
        changes: &http::Changes,
        http_certificates: Option<Arc<Certificates>>,
        watcher: &Watcher,
    ) -> Reloader {
        let parts = reload::Parts {
            process,
            listeners,
            broker: Arc::clone(self.broker),
            metrics: Arc::clone(&self.base.metrics),
            chain: self.base.chain.clone(),
            bridges: Arc::clone(&self.base.bridges),
            http_accounts: changes.accounts.clone(),
            http_certificates,
            watcher: watcher.clone(),
            tasks: self.base.tasks.clone(),
            keyring: self.cluster.map(|cluster| cluster.keyring().clone()),
            configuration: changes.configuration.clone(),
            in_force: self.base.config.clone().into(),
        };
        Reloader::new(parts)
    }

    /// Has the node follow the cluster configuration if it takes one, and keeps it unready until `configured`.
    fn follow_cluster_config(
        &self,
        state: http::State,
        stored: Option<(Arc<AccessRegistry>, Started)>,
        reloader: Option<Reloader>,
        configured: CancellationToken,
    ) -> http::State {
        let Some((stored, reloader)) = stored.zip(reloader) else {
            configured.cancel();
            return state.with_cluster_config(config::schema, None);
        };
        // A standalone node has no peer to wait for.
        if self.cluster.is_none() && matches!(stored.1, Started::Current(_)) {
            configured.cancel();
        }
        let (identity, broker) = (self.base.identity.clone(), Arc::clone(self.broker));
        let follower = Follower::start(identity, stored, broker, reloader, configured, &self.base.tasks);
        let (others, own) = (state.readiness(), Arc::clone(&follower));
        let readiness = move || match others.obstacles() {
            obstacles if obstacles.is_empty() => Vec::from_iter(own.obstacle()),
            obstacles => obstacles,
        };
        state.with_readiness(Arc::new(readiness)).with_cluster_config(config::schema, Some(follower))
    }

    /// Starts the task that drains a member of a cluster when that is ordered.
    fn start_drainer(&self, changes: &http::Changes, closing: CancellationToken) {
        let Some(cluster) = self.cluster else { return };
        let (broker, cluster) = (Arc::clone(self.broker), Arc::clone(cluster));
        let drained = Drained { broker, cluster, order: Arc::clone(&changes.drain) };
        let tasks = &self.base.tasks;
        tasks.spawn_essential("drain", drained.run(closing, changes.leave.clone(), tasks.clone()));
    }

    fn http_state(
        &self,
        reloader: Option<Reloader>,
        changes: &http::Changes,
        listeners: Listeners,
    ) -> http::State {
        let Base { identity, metrics, chain, bridges, .. } = self.base;
        let at_start = self.base.config.clone();
        let config: ConfigInForce =
            Arc::new(move || reloader.as_ref().map_or_else(|| at_start.clone(), Reloader::in_force));
        let state = http::State::new(
            identity.clone(),
            Arc::clone(self.broker),
            self.cluster.cloned(),
            Arc::clone(metrics),
        );
        let broker = Arc::clone(self.broker);
        let (chain, bridges, started) = (chain.clone(), Arc::clone(bridges), clock::now());
        let examiner =
            NodeExaminer { config: Arc::clone(&config), broker, listeners, chain, bridges, started };
        let (machine, data_dir) = (MachineMetrics::new(metrics), self.base.config.data_dir.clone());
        let measure = move || machine.measure(data_dir.as_deref());
        let state = state.with_examiner(Arc::new(examiner)).with_measurement(Arc::new(measure));
        match self.cluster.cloned().zip(changes.access.clone()) {
            Some((cluster, registry)) => {
                state.with_inviter(Arc::new(NodeInviter { config, cluster, registry }))
            }
            None => state,
        }
    }
}

/// Opens the ports of the MQTT listeners. Also returns the limits for sessions whose client has not connected yet.
fn bind_listeners(config: &Config) -> Result<(Server, session::Settings), ConfigError> {
    let (listeners, session) =
        offered(config.server.clone(), config.session.clone(), config.cluster.is_none());
    let away_limits = super::queue_limits::widest(&listeners, &session);
    let server = Server::bind(listeners, session).map_err(|error| config.places.error(&error.key, &error))?;
    Ok((server, away_limits))
}

/// Runs the storage writer on a blocking thread until the store is closed.
async fn write(store: Arc<Store>, writer: Writer, tasks: Tasks) {
    // A dropped runtime waits for its blocking threads, so the writer must be told to stop.
    let _closing = Closing(store);
    let batching = Arc::clone(tasks.batching());
    let run = move || with_thread_name("store", || writer.run_batched(&batching));
    if tasks.compute("storage", run).await.is_some() {
        tasks.stopping().cancelled().await;
    }
}

/// Closes the store when it is dropped.
struct Closing(Arc<Store>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close();
    }
}

async fn tick(broker: Arc<Broker>, tasks: Tasks) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(clock::until_multiple(BROKER_TICK)) => {
                let (now, unix_ms) = clock::both();
                broker.recovery().on_wall_clock(now, unix_ms);
                while broker.on_tick(clock::now()) && !tasks.stopping().is_cancelled() {
                    tokio::task::yield_now().await; // Let other tasks run.
                }
            }
            () = tasks.stopping().cancelled() => return,
        }
    }
}
