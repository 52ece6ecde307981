//! The checks that each request of the HTTP port passes before it is executed: host name, size and login.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::http::{Method, Request};
use axum::response::{IntoResponse, Response};
use flockmq_api::access::users::{CheckUserFile, USER_FILE_BODY_BYTES_MAX};
use flockmq_api::backups::STEP_BODY_BYTES_MAX;
use flockmq_api::{BODY_BYTES_MAX, ErrorCode, Operation as _, Role};
use flockmq_auth::http_users;
use flockmq_cluster::Cluster;
use flockmq_runtime::net::bodies;
use flockmq_runtime::net::bodies::BodyError;
use hyper::body::Incoming;

use super::hosts::HostNames;
use crate::executor::Executor;
use crate::executor::audit::AuditEntry;
use crate::executor::recheck::Login;
use crate::logins::login_tokens::LoginTokens;
use crate::logins::{Caller, Denial, Logins};
use crate::resources::{dashboard, emqx};
use crate::responses::refuse;
use crate::state::State;
use crate::state::stream_slots::Renewal;

/// The origin of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) address: SocketAddr,
    /// Whether the connection is in plain text although the port has TLS.
    pub(crate) lacks_tls: bool,
}

/// Identifies the caller of each request.
#[derive(Clone)]
pub(crate) struct Gate {
    executor: Arc<Executor>,
    anonymous_may_change: bool,
    has_emqx_api: bool,
    cluster: Option<Arc<Cluster>>,
    logins: Logins,
    host_names: Arc<HostNames>,
}

impl Gate {
    pub(crate) fn new(state: &State, executor: Arc<Executor>, host_names: HostNames) -> Self {
        let tokens = state.emqx.as_ref().zip(state.changes.access.clone());
        let tokens = tokens.map(|(emqx, registry)| LoginTokens { settings: emqx.tokens, registry });
        Self {
            executor,
            anonymous_may_change: state.changes.allowed,
            has_emqx_api: state.emqx.is_some(),
            cluster: state.cluster.clone(),
            logins: Logins::new(
                state.changes.accounts.clone(),
                Arc::clone(&state.metrics),
                state.tasks.clone(),
            )
            .with_emqx_logins(tokens),
            host_names: Arc::new(host_names),
        }
    }

    pub(crate) async fn answer(&self, sender: Sender, mut request: Request<Incoming>) -> Response {
        if self.has_emqx_api {
            emqx::normalize(request.uri_mut());
        }
        match (emqx::has_path(request.uri().path()), self.has_emqx_api) {
            (true, true) => {
                let codes = emqx::ErrorCodes::of(&request);
                codes.translate(self.check_and_route(sender, request, true).await).await
            }
            (true, false) if request.uri().path() != emqx::STATUS => {
                refuse(ErrorCode::UnknownRoute, "EMQX's API is off: set emqx.api = true, or use /api/v1")
            }
            _ => self.check_and_route(sender, request, false).await,
        }
    }

    async fn check_and_route(
        &self,
        sender: Sender,
        mut request: Request<Incoming>,
        is_emqx: bool,
    ) -> Response {
        // EMQX's API tells nothing without credentials, so DNS rebinding gains nothing there.
        if !is_emqx && let Err(host) = self.host_names.check(request.method(), request.headers()) {
            let error = format!(
                "this node does not accept the host name {host:?}: use its address, or add the name to \
                 http.host_names"
            );
            return refuse(ErrorCode::Forbidden, &error);
        }
        // The body of a PUT request is read only after its role has been checked, so it may be large.
        let body_bytes_max = match (request.method(), request.uri().path()) {
            _ if is_emqx => emqx::EMQX_BODY_BYTES_MAX,
            (&Method::PUT, path) if CheckUserFile::ROUTE.has_path(path) => USER_FILE_BODY_BYTES_MAX,
            (&Method::PUT, _) => STEP_BODY_BYTES_MAX,
            _ => BODY_BYTES_MAX,
        };
        if request.body().size_hint().lower() > body_bytes_max as u64 {
            return too_large();
        }
        let open_role = self.executor.routes().open_role(request.uri().path());
        if open_role == Some(Role::Probe) {
            return self.executor.execute(false, request.map(Body::new)).await;
        }
        if sender.lacks_tls {
            let error = "this port uses HTTPS: use https:// in the address, and --cafile for a private CA";
            return refuse(ErrorCode::InvalidRequest, error);
        }
        if is_emqx && request.uri().path() == emqx::LOGIN {
            request.extensions_mut().insert((self.logins.clone(), sender.address.ip()));
        }
        if open_role == Some(Role::Public) {
            return self.executor.execute(false, request.map(Body::new)).await;
        }
        let renewal = self.logins.next_renewal();
        let caller = match self.logins.identify(sender.address.ip(), request.headers()).await {
            Ok(Caller::Anonymous) if is_emqx => return refuse(ErrorCode::LoginRequired, emqx::NEEDS_LOGIN),
            Err(Denial::Missing) if is_emqx => return refuse(ErrorCode::LoginRequired, emqx::NEEDS_LOGIN),
            Ok(caller) => caller,
            Err(denial) => return dashboard::deny(denial, request.uri().path(), request.headers()),
        };
        request.extensions_mut().insert(caller.clone());
        if caller != Caller::Anonymous {
            request.extensions_mut().insert(Renewal(renewal.clone()));
        }
        let may_change = match &caller {
            Caller::Anonymous => self.anonymous_may_change,
            Caller::TokenHolder => true,
            Caller::User(user) => user.role == http_users::Role::Operator,
        };
        // Strangers who can change nothing must not be able to fill the log.
        let is_stranger = caller == Caller::Anonymous && !may_change;
        let login = Login {
            caller,
            address: sender.address.ip(),
            headers: request.headers().clone(),
            renewal,
            logins: self.logins.clone(),
            cluster: self.cluster.clone(),
        };
        let is_change = [Method::POST, Method::DELETE].contains(request.method())
            || (is_emqx && request.method() == Method::PUT);
        if is_stranger || !is_change {
            return match login.admit_reading().await {
                Ok(()) => self.executor.execute(may_change, request.map(Body::new)).await,
                Err(denial) => denial.into_response(),
            };
        }
        let mut entry = AuditEntry::new(&login.caller, sender.address, request.method(), request.uri());
        let (head, body) = request.into_parts();
        let body_bytes_max = if may_change { body_bytes_max } else { BODY_BYTES_MAX };
        let response = match bodies::read(body, body_bytes_max).await {
            Ok(body) => {
                entry.on_body(&body);
                // The body holds its share of the memory budget, so it is kept until the handler has finished.
                let request = Request::from_parts(head, body.clone().into());
                login.change(self.executor.execute(may_change, request)).await.into_response()
            }
            Err(BodyError::TooLarge) => too_large(),
            Err(BodyError::Interrupted(_)) => {
                refuse(ErrorCode::InvalidRequest, "the request's body was interrupted")
            }
        };
        entry.finish(response.status());
        response
    }
}

fn too_large() -> Response {
    refuse(ErrorCode::BodyTooLarge, "the request's body is too large")
}
