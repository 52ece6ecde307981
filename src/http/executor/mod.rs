//! Executes every request, whether it comes from the HTTP port, from a peer or from inside the node.
//!
//! The executor checks the role that the operation declares, parses the request, and calls the handler. A handler therefore
//! has no role check of its own, and reaches the peers only through its [`Context`].

pub(crate) mod audit;
mod authorization;
pub(crate) mod body;
pub(crate) mod context;
pub(crate) mod event_stream;
pub(crate) mod members;
mod origin;
pub(crate) mod peers;
pub(crate) mod recheck;
pub(crate) mod routes;
pub(crate) mod targets;

use std::sync::{Arc, OnceLock};

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Method, Request, StatusCode, header};
use axum::response::Response;
use flockmq_api::{ApiError, ErrorCode};
use flockmq_cluster::RemoteQuery;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;

use self::audit::AuditEntry;
use self::context::Context;
use self::peers::method_and_body;
use self::routes::Routes;
use crate::settings::{PEER_RESPONSE_BYTES_MAX, RESPONSE_TIMEOUT};
use crate::state::State;

/// The start of the paths of steps, which only a peer can request.
const STEP_PREFIX: &str = "/operations/";

pub(crate) struct Executor {
    state: State,
    register: fn(&State, &mut Routes),
    /// Built at the first request, so that a node whose API nobody uses does not pay for it.
    routes: OnceLock<Routes>,
}

impl Executor {
    /// `register` adds the handlers.
    pub(crate) fn new(state: State, register: fn(&State, &mut Routes)) -> Arc<Self> {
        Arc::new(Self { state, register, routes: OnceLock::new() })
    }

    pub(crate) fn routes(&self) -> &Routes {
        self.routes.get_or_init(|| {
            let mut routes = Routes::default();
            (self.register)(&self.state, &mut routes);
            routes.finish()
        })
    }

    /// Executes a request whose caller has been identified. `may_change` says whether that caller has the operator role.
    pub(crate) async fn execute(self: &Arc<Self>, may_change: bool, mut request: Request<Body>) -> Response {
        request.extensions_mut().insert(Admission { executor: Arc::clone(self), may_change });
        let Ok(response) = TowerToHyperService::new(self.routes().router.clone()).call(request).await;
        response
    }

    /// Executes a query that a peer has sent over its link, and returns the status and the body of the response.
    pub(crate) async fn execute_for_peer(
        self: &Arc<Self>,
        query: RemoteQuery,
    ) -> Result<(StatusCode, Vec<u8>), ApiError> {
        // The peer has authorised its caller, by its own bind address or by credentials. This node must allow changes too.
        let changes = &self.state.changes;
        let may_change = query.may_change && (changes.allowed || changes.accounts.has_any());
        let (method, body) = method_and_body(query.method);
        if let Some((handler, rest)) = self.routes().link_handler(&query.path) {
            let reply = handler.call(Context::internal(self, may_change), rest, body).await?;
            return Ok((StatusCode::OK, reply));
        }
        if let Some(step) = query.path.strip_prefix(STEP_PREFIX) {
            return Err(ApiError::conflict(format!("its release does not know the step {step}")));
        }
        let routed = self.route_for_peer(may_change, method, &query.path, body.into());
        let timed_out = |_| ApiError::new(ErrorCode::Timeout, "the response took too long");
        tokio::time::timeout(RESPONSE_TIMEOUT, routed).await.map_err(timed_out)?
    }

    async fn route_for_peer(
        self: &Arc<Self>,
        may_change: bool,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Vec<u8>), ApiError> {
        let request =
            Request::builder().method(&method).uri(path).header(header::CONTENT_TYPE, "application/json");
        let request =
            request.body(Body::from(body.clone())).map_err(|_| ApiError::bad_request("invalid path"))?;
        let response = self.execute(may_change, request).await;
        let status = response.status();
        if method != Method::GET && status.is_success() {
            AuditEntry::log_for_peer(&method, path, &body, status);
        }
        let too_large = |_| ApiError::new(ErrorCode::LimitReached, "the response is too large");
        let body = to_bytes(response.into_body(), PEER_RESPONSE_BYTES_MAX).await.map_err(too_large)?;
        Ok((status, body.into()))
    }
}

/// An extension of each request, which takes the executor and the caller's role through the router.
#[derive(Clone)]
struct Admission {
    executor: Arc<Executor>,
    may_change: bool,
}
