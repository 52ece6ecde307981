//! Binds the ports of a node, and starts the tasks of its features.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::mesh::TcpListener;
use flockmq_runtime::net::seeds::SeedSources;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::{info, warn};

use super::advertise::advertised_address;
use super::connections::accept::run_listener;
use super::connections::gossip::run_dialers;
use super::context::Context;
use super::inbound::Inbound;
use super::keyring::Keyring;
use super::link::Link;
use super::link::endpoint::Endpoint;
use super::link::handshake::Hello;
use super::link::release::{Release, features_wanted};
use super::membership::gossip::{Gossip, GossipError, GossipSettings};
use super::settings::{Identity, Settings};
use super::{Cluster, Entrance};

/// Number of attempts to find a system-assigned port that is free for both TCP and UDP.
const PORT_ATTEMPTS_MAX: usize = 16;

/// Why the cluster did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The TCP address could not be bound.
    #[error("cannot bind {listen}/TCP for cluster links: {error}")]
    Bind {
        /// The address.
        listen: SocketAddr,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The advertised address does not resolve.
    #[error("cluster.advertise \"{text}\" is not a valid address: {error}")]
    Advertise {
        /// As configured.
        text: String,
        /// The resolver's error.
        error: std::io::Error,
    },
    /// Gossip did not start.
    #[error(transparent)]
    Gossip(#[from] GossipError),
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
        Self::bind_with_sources(settings, SeedSources::new(), identity, tasks, metrics).await
    }

    /// Like [`Cluster::bind`], with the sources of the seeds that are not `host:port`.
    ///
    /// # Errors
    /// An address cannot be bound or advertised.
    pub async fn bind_with_sources(
        settings: Settings,
        mut sources: SeedSources,
        identity: Identity,
        tasks: Tasks,
        metrics: Arc<Metrics>,
    ) -> Result<Arc<Self>, StartError> {
        if settings.secret.is_none() && settings.tls.is_none() {
            warn!("no cluster secret: every process on this machine can join");
        }
        let keyring = Keyring::new(&settings);
        let tunnel = settings.tls.is_some().then(Arc::default);
        let mut attempts = 1;
        let (listener, gossip, address, resolved) = loop {
            let (listener, local_addr) = bind_tcp(settings.listen).await?;
            let (address, resolved) =
                advertised_address(&settings, &mut sources, local_addr).await.map_err(|error| {
                    StartError::Advertise { text: settings.advertise.clone().unwrap_or_default(), error }
                })?;
            let gossip_settings = GossipSettings {
                cluster_name: settings.name.clone(),
                listen: local_addr,
                advertise: resolved,
                seeds: settings.node_address.clone(),
                interval: settings.gossip_interval,
                keys: keyring.gossip(),
                tunnel: tunnel.clone(),
            };
            let (id, incarnation, name) = (identity.id, identity.incarnation, &identity.name);
            let started =
                Gossip::bind(gossip_settings, id, incarnation, name, &address, &metrics, &tasks).await;
            match started {
                Ok(gossip) => break (listener, gossip, address, resolved),
                // The system assigned a TCP port that is in use for UDP.
                Err(GossipError::Bind { .. })
                    if settings.listen.port() == 0 && attempts < PORT_ATTEMPTS_MAX =>
                {
                    attempts += 1;
                }
                Err(error) => return Err(error.into()),
            }
        };
        let seeds = gossip.poll_seeds(sources, &tasks);
        let release = Release::THIS;
        let entrance =
            Entrance { listener, address, resolved, seeds, membership: Arc::new(gossip), keyring, tunnel };
        Self::with_entrance(settings, identity, release, tasks, metrics, entrance)
    }

    /// Creates a cluster with the given membership implementation and release.
    pub(super) fn with_entrance(
        settings: Settings,
        identity: Identity,
        release: Release,
        tasks: Tasks,
        metrics: Arc<Metrics>,
        entrance: Entrance,
    ) -> Result<Arc<Self>, StartError> {
        let listen = settings.listen;
        let local_addr =
            entrance.listener.local_addr().map_err(|error| StartError::Bind { listen, error })?;
        let hello = Hello {
            node: identity.id,
            incarnation: identity.incarnation,
            name: identity.name.clone(),
            features: release.features & features_wanted(&settings),
            data_of: settings.data_of,
            plain_ports: 0,
        };
        let endpoint = Endpoint::new(&settings, entrance.keyring.clone(), release, hello);
        let cluster = Arc::new_cyclic(|this: &Weak<Self>| {
            let cluster = Weak::clone(this);
            let connect = move |link: &Arc<Link>| {
                if let Some(cluster) = cluster.upgrade() {
                    cluster.connections.connect(link);
                }
            };
            let context = Context::new(settings, identity, endpoint, tasks, metrics, Box::new(connect));
            Self::compose(this, context, entrance, local_addr)
        });
        let advice = cluster.admin.secret_advice();
        if !advice.is_empty() {
            warn!("{advice}");
        }
        Ok(cluster)
    }

    /// Lets gossip run before [`Cluster::start`] in a cluster with TLS, where it needs the TCP port. Links still wait.
    pub fn start_gossip(&self) {
        if self.connections.tunnel.is_some() && self.context.inbound().is_none() {
            self.context.endpoint.is_starting.send_replace(true);
            self.listen();
        }
    }

    /// Closes the ports of a cluster that has not been started, without a goodbye.
    #[doc(hidden)]
    pub async fn unbind(&self) {
        self.context.stop.cancel();
        self.listener.lock().take();
        self.gossip.omit_goodbye();
        self.gossip.stop().await;
    }

    /// Gossips with the node at this `host:port` as with a seed. Returns false if too many have been added.
    pub async fn add_seed(&self, address: &str) -> bool {
        self.gossip.join(address).await
    }

    fn listen(&self) {
        let Some(listener) = self.listener.lock().take() else { return };
        self.context.tasks.spawn("mesh-listener", run_listener(Arc::clone(&self.connections), listener));
        if let Some(tunnel) = self.connections.tunnel.clone() {
            self.context.tasks.spawn("mesh-tunnel", run_dialers(Arc::clone(&self.context), tunnel));
        }
    }

    /// Starts to accept and dial links. A second call does nothing.
    pub fn start(self: &Arc<Self>, inbound: Arc<dyn Inbound>) {
        if self.context.inbound().is_some() {
            return;
        }
        self.context.start_joining(inbound);
        self.membership.restore_removal();
        self.context.endpoint.is_starting.send_replace(false);
        self.listen();
        self.spawn("mesh-barriers", |this| async move { this.membership.run_barrier_timer().await });
        self.spawn("mesh-detours", |this| async move { this.detours.run().await });
        self.spawn("mesh-sync", |this| async move { this.routing.run_sync().await });
        self.spawn("mesh-pushes", |this| async move { this.routing.run_pushes().await });
        self.spawn("mesh-sweeps", |this| async move { this.routing.run_sweeps().await });
        self.spawn("mesh-sessions", |this| async move { this.run_session_timer().await });
        self.spawn("mesh-groups", |this| async move { this.shared.run_groups().await });
        self.spawn("mesh-redispatch", |this| async move { this.shared.run_returned_deliveries().await });
        self.spawn("mesh-spools", |this| async move {
            this.forwarding.run_queues(|peer| this.on_ended(peer)).await
        });
        self.spawn("mesh-rounds", |this| async move {
            this.rounds.run(|members| this.on_round(members), || this.standby.advertised()).await
        });
        self.spawn("mesh-standby", |this| async move { this.standby.run().await });
        self.spawn("mesh-twins", |this| async move { this.twins.run().await });
        if !self.context.settings.minority_wait.is_zero() {
            self.spawn("mesh-votes", |this| async move {
                let voters = this.membership.voters();
                let votes = voters.run(|| this.standby.store_roster());
                this.context.stop.run_until_cancelled(votes).await;
            });
        }
        if let Some(raft) = self.raft.clone() {
            self.spawn("mesh-raft", |this| async move { raft.run(|| this.rounds.seed_nodes()).await });
        }
        info!(address = %self.address, node = %self.context.me().short(), "cluster started");
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        name: &'static str,
        task: impl FnOnce(Arc<Self>) -> F,
    ) {
        self.context.tasks.spawn(name, task(Arc::clone(self)));
    }
}

/// Binds the TCP port.
async fn bind_tcp(listen: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let failed = |error| StartError::Bind { listen, error };
    let listener = TcpListener::bind(listen).await.map_err(failed)?;
    let local_addr = listener.local_addr().map_err(failed)?;
    Ok((listener, local_addr))
}
