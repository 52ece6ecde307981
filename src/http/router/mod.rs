//! The HTTP port and the peers' queries: the ways on which a request reaches the executor.

mod connection;
mod gate;
mod hosts;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::StatusCode;
use flockmq_api::{ApiError, ErrorCode};
use flockmq_cluster::{QueryHandler, RemoteQuery};
use flockmq_runtime::net::TcpListener;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::tls::Certificates;
use tokio::sync::Semaphore;

use self::connection::Responder;
use self::gate::Gate;
use self::hosts::HostNames;
use crate::executor::Executor;
use crate::logins::login_tokens::LoginTokenSettings;
use crate::resources;
use crate::settings::{PEER_QUERIES_MAX, Settings};
use crate::state::State;
use crate::state::emqx::EmqxState;
use crate::state::readers::Readers;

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

/// An open listener that does not answer yet.
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    host_names: HostNames,
    /// The settings of login tokens; `None` without `emqx.api`.
    emqx: Option<LoginTokenSettings>,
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
        Ok(Self {
            listener,
            address,
            host_names: HostNames::new(&settings.host_names),
            emqx: settings.has_emqx_api.then_some(settings.login_tokens),
            certificates: None,
        })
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

    /// Answers health checks for a node whose start is held up by this obstacle, and refuses all other requests. Runs
    /// until it is dropped, or the tasks are asked to stop.
    pub async fn answer_probes(&self, obstacle: &'static str, tasks: &Tasks) {
        let responder = Responder::Starting(obstacle);
        connection::accept(&self.listener, self.certificates.clone(), responder, tasks.clone()).await;
    }

    /// Answers until the tasks are asked to stop.
    pub fn start(self, state: State, tasks: &Tasks) {
        let state = State {
            readers: Readers::new(tasks.clone()),
            tasks: tasks.clone(),
            is_on_loopback: self.address.ip().is_loopback(),
            emqx: self.emqx.map(|tokens| Arc::new(EmqxState::new(tokens))),
            ..state
        };
        let executor = Executor::new(state.clone(), resources::register);
        resources::start_tasks(&executor);
        if let Some(cluster) = &state.cluster {
            let free = Arc::new(Semaphore::new(PEER_QUERIES_MAX));
            let handler = PeerQueryHandler { executor: Arc::clone(&executor), free, tasks: tasks.clone() };
            cluster.queries().set_handler(Arc::new(handler));
        }
        let responder = Responder::Api(Arc::new(Gate::new(&state, executor, self.host_names)));
        let own_tasks = tasks.clone();
        tasks.spawn_essential("http", async move {
            connection::accept(&self.listener, self.certificates, responder, own_tasks).await;
        });
    }
}

/// Takes the queries that peers send over their links.
struct PeerQueryHandler {
    executor: Arc<Executor>,
    free: Arc<Semaphore>,
    tasks: Tasks,
}

impl QueryHandler for PeerQueryHandler {
    fn answer(&self, query: RemoteQuery, reply: Box<dyn FnOnce(flockmq_cluster::Answer) + Send>) {
        let respond = move |outcome: Result<(StatusCode, Vec<u8>), ApiError>| {
            let (status, body) =
                outcome.unwrap_or_else(|error| (error.status, error.to_json().to_string().into_bytes()));
            reply(flockmq_cluster::Answer { status: status.as_u16(), body });
        };
        let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() else {
            return respond(Err(ApiError::new(ErrorCode::Busy, "too many requests at once")));
        };
        let executor = Arc::clone(&self.executor);
        self.tasks.spawn("peer-query", async move {
            respond(executor.execute_for_peer(query).await);
            drop(permit);
        });
    }
}
