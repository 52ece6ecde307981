//! The node's HTTP server: health, metrics, cluster status, delivery explanations, cluster-wide listings of
//! clients, sessions, subscriptions and retained messages, and a few administrative changes.

mod access;
mod answer;
mod audit;
mod bans;
mod changes;
mod client_history;
mod clients;
mod configuration;
mod connection;
mod counters;
mod dashboard;
mod dashboard_files;
mod explain;
mod failed_logins;
mod flock;
mod gate;
mod hosts;
mod ledger;
mod listings;
mod live;
mod log;
mod logins;
mod merge;
mod messages;
mod monitor;
mod openapi;
mod origin;
mod publish;
mod query;
mod raft;
mod readers;
mod remote_query;
mod retained;
mod retained_tree;
mod route_views;
mod routes;
mod search;
mod settings;
mod shapes;
mod stream;
mod token;
mod traces;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

pub use changes::{Changes, Reload, Reloaded};
pub use configuration::{Configuration, Setting};
pub use counters::HttpMetrics;
use flockmq_broker::Broker;
use flockmq_cluster::{Cluster, FORGOTTEN_ADVICE, Identity};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::TcpListener;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::tls::{Certificates, Watcher};
use flockmq_runtime::trace::Tracer;
use gate::Gate;
use hosts::HostNames;
pub use logins::Accounts;
use monitor::Monitor;
use readers::Readers;
use remote_query::HttpQueryHandler;
use settings::QUESTIONS_MAX;
pub use settings::Settings;
use stream::Streams;
pub use token::Token;
use tokio::sync::Semaphore;
use traces::Traces;

/// The listener could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {bind}: {error}")]
pub struct BindError {
    /// The configured address.
    pub bind: SocketAddr,
    /// The operating system's error.
    #[source]
    pub error: io::Error,
}

/// State shared by all handlers.
#[derive(Clone)]
pub struct State {
    identity: Identity,
    broker: Arc<Broker>,
    cluster: Option<Arc<Cluster>>,
    metrics: Arc<Metrics>,
    readiness: Arc<dyn Readiness>,
    changes: Changes,
    /// Limits concurrent explain queries, each of which may block a runtime thread for milliseconds.
    questions: Arc<Semaphore>,
    readers: Readers,
    /// The source of alarms about TLS files.
    certificates: Watcher,
    monitor: Arc<Monitor>,
    streams: Streams,
    tasks: Tasks,
    traces: Traces,
}

impl State {
    /// Creates the state; `cluster` is `None` for a standalone node. A node is ready while its data
    /// directory, if any, is writable. A cluster member must also be in sync with its live peers.
    #[must_use]
    pub fn new(
        identity: Identity,
        broker: Arc<Broker>,
        cluster: Option<Arc<Cluster>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let (asked, storing) = (cluster.clone(), Arc::clone(&broker));
        let of_cluster = move || match &asked {
            Some(cluster) if cluster.membership().is_forgotten() => {
                vec![FORGOTTEN_ADVICE.to_owned()]
            }
            Some(cluster) if cluster.membership().is_draining() => {
                vec!["this node is being drained: it takes no clients any more".to_owned()]
            }
            Some(cluster) if !cluster.is_ready() => {
                vec!["the routes of the live peers are not all here yet".to_owned()]
            }
            Some(cluster) => cluster.raft().and_then(|raft| raft.operator().obstacle()).into_iter().collect(),
            None => Vec::new(),
        };
        let readiness =
            move || storing.storage_obstacle().into_iter().chain(of_cluster()).collect::<Vec<_>>();
        Self {
            certificates: Watcher::new(&metrics),
            monitor: Arc::new(Monitor::new(&identity)),
            streams: Streams::default(),
            tasks: Tasks::new(),
            traces: Traces::new(Tracer::new(metrics.black_box.clone())),
            identity,
            broker,
            cluster,
            metrics,
            readiness: Arc::new(readiness),
            changes: Changes::default(),
            questions: Arc::new(Semaphore::new(QUESTIONS_MAX)),
            readers: Readers::new(Tasks::new()),
        }
    }

    /// Sets the permissions for mutating requests, which are otherwise all refused.
    #[must_use]
    pub fn with_changes(self, changes: Changes) -> Self {
        Self { changes, ..self }
    }

    /// Shows the alarms of these certificates in the node's status.
    #[must_use]
    pub fn with_certificates(self, certificates: Watcher) -> Self {
        Self { certificates, ..self }
    }

    /// Serves the traces of this tracer.
    #[must_use]
    pub fn with_tracer(self, tracer: Arc<Tracer>) -> Self {
        Self { traces: Traces::new(tracer), ..self }
    }

    /// Replaces the readiness check.
    #[must_use]
    pub fn with_readiness(self, readiness: Arc<dyn Readiness>) -> Self {
        Self { readiness, ..self }
    }
}

/// Whether the node can take clients.
pub trait Readiness: Send + Sync + 'static {
    /// The reasons the node is not ready, each a short sentence; empty when it is ready.
    fn obstacles(&self) -> Vec<String>;
}

impl<F: Fn() -> Vec<String> + Send + Sync + 'static> Readiness for F {
    fn obstacles(&self) -> Vec<String> {
        self()
    }
}

/// An open listener that does not answer yet.
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    host_names: HostNames,
    certificates: Option<Arc<Certificates>>,
}

impl Server {
    /// # Errors
    /// The address cannot be opened.
    pub async fn bind(settings: &Settings) -> Result<Self, BindError> {
        let bind = settings.bind;
        let refused = |error| BindError { bind, error };
        let listener = TcpListener::bind(bind).await.map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        Ok(Self { listener, address, host_names: HostNames::new(&settings.host_names), certificates: None })
    }

    /// Serves HTTPS with these certificates, if there are any.
    #[must_use]
    pub fn with_tls(self, certificates: Option<Arc<Certificates>>) -> Self {
        Self { certificates, ..self }
    }

    /// The bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Answers until the tasks are asked to stop.
    pub fn start(self, state: State, tasks: &Tasks) {
        let state = State { readers: Readers::new(tasks.clone()), tasks: tasks.clone(), ..state };
        tasks.spawn("monitor", monitor::run(state.clone()));
        if let Some(cluster) = &state.cluster {
            cluster.queries().set_handler(Arc::new(HttpQueryHandler::new(&state, tasks.clone())));
        }
        tasks.spawn("log-levels", log::expire_levels(tasks.clone()));
        tasks.spawn("trace-offers", traces::offer_to_newcomers(state.clone(), tasks.clone()));
        let gate = Gate::new(&state, self.host_names, tasks.clone());
        tasks.spawn_essential(
            "http",
            connection::accept(self.listener, self.certificates, gate, tasks.clone()),
        );
    }
}

#[cfg(test)]
mod listing_tests;
#[cfg(test)]
mod login_tests;
#[cfg(test)]
mod tests;
