//! The node's HTTP server: health, metrics, what the node knows of its cluster and of a message's way, listings of
//! clients, sessions, subscriptions and retained messages of the whole flock, and the few requests that change
//! something there.

mod answer;
mod bans;
mod beliefs;
mod changes;
mod clients;
mod connection;
mod explain;
mod flock;
mod hosts;
mod ledger;
mod listings;
mod merge;
mod publish;
mod query;
mod questions;
mod readers;
mod retained;
mod routes;
mod settings;
mod token;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

pub use changes::{Changes, Reload, Reloaded};
use settings::QUESTIONS_MAX;
pub use settings::Settings;
pub use token::Token;
use tokio::sync::Semaphore;

use crate::broker::Broker;
use crate::cluster::{Cluster, FORGOTTEN_ADVICE, Identity};
use crate::metrics::Metrics;
use crate::net::TcpListener;
use crate::tasks::Tasks;
use hosts::HostNames;
use questions::Desk;
use readers::Readers;

/// The listener could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {bind}: {error}")]
pub struct BindError {
    /// The address of the configuration.
    pub bind: SocketAddr,
    /// What the system said.
    #[source]
    pub error: io::Error,
}

/// What the answers are made of.
#[derive(Clone)]
pub struct State {
    identity: Identity,
    broker: Arc<Broker>,
    cluster: Option<Arc<Cluster>>,
    metrics: Arc<Metrics>,
    readiness: Arc<dyn Readiness>,
    changes: Changes,
    /// Questions that are answered at once: each may take some milliseconds, for which others wait for the thread.
    questions: Arc<Semaphore>,
    readers: Readers,
}

impl State {
    /// `cluster` is `None` for a node that stands alone; such a node is ready while it can write to its
    /// data directory, if it has one; a member of a cluster once it is in step with its live peers as well.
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
            Some(_) | None => Vec::new(),
        };
        let readiness =
            move || storing.storage_obstacle().into_iter().chain(of_cluster()).collect::<Vec<_>>();
        Self {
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

    /// The same, and requests may change something if these say so; without it none may.
    #[must_use]
    pub fn with_changes(self, changes: Changes) -> Self {
        Self { changes, ..self }
    }

    /// The same with another judgement of whether the node is ready.
    #[must_use]
    pub fn with_readiness(self, readiness: Arc<dyn Readiness>) -> Self {
        Self { readiness, ..self }
    }
}

/// Whether the node can take clients.
pub trait Readiness: Send + Sync + 'static {
    /// What keeps it from being ready, each a short sentence; empty when it is ready.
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
}

impl Server {
    /// # Errors
    /// The address cannot be opened.
    pub async fn bind(settings: &Settings) -> Result<Self, BindError> {
        let bind = settings.bind;
        let refused = |error| BindError { bind, error };
        let listener = TcpListener::bind(bind).await.map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        Ok(Self { listener, address, host_names: HostNames::new(&settings.host_names) })
    }

    /// The bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Answers until the tasks are asked to stop.
    pub fn start(self, state: State, tasks: &Tasks) {
        let state = State { readers: Readers::new(tasks.clone()), ..state };
        if let Some(cluster) = &state.cluster {
            cluster.queries().set_handler(Arc::new(Desk::new(&state, tasks.clone())));
        }
        let token = state.changes.token.clone();
        // Whoever has the token may change something wherever the node listens.
        let trusted = State { changes: Changes { allowed: true, ..state.changes.clone() }, ..state.clone() };
        let answers =
            connection::Answers::new(self.host_names, answer::router(state), answer::router(trusted), token);
        tasks.spawn_essential("http", connection::accept(self.listener, answers, tasks.clone()));
    }
}

#[cfg(test)]
mod listing_tests;
#[cfg(test)]
mod tests;
