//! Mutating requests: their authorization and their handlers.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use axum::Json;
use axum::extract::State as Shared;
use axum::extract::rejection::JsonRejection;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::State;
use super::answer::refuse;
use super::configuration::Configuration;
use super::logins::Accounts;
use crate::broker::DrainOrder;
use crate::cluster::{Cluster, ForgetError, Identity, JoinError};

/// The permissions for mutating requests, and the handles through which they control the node.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// `http.allow_changes`, or what follows from `http.bind`.
    pub allowed: bool,
    /// The token and the users. Their rights do not depend on `allowed`.
    pub accounts: Accounts,
    /// The configuration in force.
    pub configuration: Configuration,
    /// Cancelled when the node is to leave.
    pub leave: CancellationToken,
    /// Triggered when the node is to be drained before it leaves.
    pub drain: Arc<DrainOrder>,
    /// Reads the configuration again; `None` where there is none to read.
    pub reload: Option<Arc<dyn Reload>>,
}

/// Reads the node's configuration again while it runs.
pub trait Reload: fmt::Debug + Send + Sync + 'static {
    /// Applies all reloadable settings. On error, returns the problem and changes nothing.
    fn reload(&self) -> Pin<Box<dyn Future<Output = Result<Reloaded, String>> + Send>>;
}

/// The outcome of a configuration reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Reloaded {
    /// Users in the password file; `None` without one.
    pub users: Option<usize>,
    /// Users in `http.users_file`; `None` without one.
    pub http_users: Option<usize>,
    /// Keys that have changed and are in force.
    pub applied: Vec<String>,
    /// Keys that have changed and are read at the next start only.
    pub needs_restart: Vec<String>,
    /// Warnings about the configuration, as a start would log them.
    pub warnings: Vec<String>,
}

/// Why a request is refused.
#[derive(Debug)]
pub(super) struct Refusal(StatusCode, String);

impl Refusal {
    pub(super) fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self(status, error.into())
    }

    /// A 400 Bad Request.
    pub(super) fn wrong(error: impl std::fmt::Display) -> Self {
        Self(StatusCode::BAD_REQUEST, error.to_string())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        refuse(self.0, &self.1)
    }
}

pub(super) type Body<T> = Result<Json<T>, JsonRejection>;

/// Refuses a mutating request unless changes are allowed. Also prevents CSRF: an HTML form can send neither
/// JSON nor DELETE, and a script's requests carry an `Origin` header.
pub(super) fn allow(state: &State, headers: &HeaderMap) -> Result<(), Refusal> {
    if !state.changes.allowed && state.changes.accounts.has_users() {
        let error = "changes and payloads need the role operator: `flockmq passwd FILE USER --role operator`";
        return Err(Refusal(StatusCode::FORBIDDEN, error.to_owned()));
    }
    if !state.changes.allowed {
        let error = "changes over HTTP are not allowed here: http.allow_changes is false, the default unless http.bind \
                     is loopback; with the token of http.token_file they are (--token-file)";
        return Err(Refusal(StatusCode::FORBIDDEN, error.to_owned()));
    }
    if headers.contains_key(header::ORIGIN) {
        return Err(Refusal(StatusCode::FORBIDDEN, "a web page asks for this: not allowed".to_owned()));
    }
    Ok(())
}

/// Like `allow`, and extracts the request's JSON body.
pub(super) fn permit<T: DeserializeOwned>(
    state: &State,
    headers: &HeaderMap,
    body: Body<T>,
) -> Result<T, Refusal> {
    allow(state, headers)?;
    match body {
        Ok(Json(body)) => Ok(body),
        Err(rejection) => Err(Refusal(rejection.status(), rejection.body_text())),
    }
}

fn cluster(state: &State) -> Result<&Cluster, Refusal> {
    let alone = || Refusal(StatusCode::CONFLICT, "this node stands alone: it has no [cluster]".to_owned());
    state.cluster.as_deref().ok_or_else(alone)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Forget {
    node: String,
    #[serde(default)]
    force: bool,
}

/// POST /api/v1/cluster/forget
pub(super) async fn forget(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Forget>,
) -> Result<Response, Refusal> {
    let Forget { node, force } = permit(&state, &headers, body)?;
    cluster(&state)?.standby().await_adoptions().await;
    let forgotten = cluster(&state)?.membership().forget(&node, force).map_err(|error| {
        let status = match error {
            ForgetError::Unknown(_) => StatusCode::NOT_FOUND,
            ForgetError::Ambiguous { .. } | ForgetError::Own(_) | ForgetError::Alive { .. } => {
                StatusCode::CONFLICT
            }
        };
        Refusal(status, error.to_string())
    })?;
    Ok(Json(json!({ "forgotten": forgotten })).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Join {
    address: String,
}

/// POST /api/v1/cluster/join
pub(super) async fn join(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Join>,
) -> Result<Response, Refusal> {
    let Join { address } = permit(&state, &headers, body)?;
    let joined = cluster(&state)?.membership().join(&address).await.map_err(|error| {
        let status = match error {
            JoinError::Probe { .. } | JoinError::NoGossip { .. } => StatusCode::BAD_GATEWAY,
            JoinError::Full | JoinError::Forgotten => StatusCode::CONFLICT,
        };
        Refusal(status, error.to_string())
    })?;
    Ok(Json(json!({ "joined": joined })).into_response())
}

/// POST /api/v1/reload
pub(super) async fn reload(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Nothing>,
) -> Result<Response, Refusal> {
    let Nothing {} = permit(&state, &headers, body)?;
    let Some(reload) = &state.changes.reload else {
        return Err(Refusal(
            StatusCode::CONFLICT,
            "this node has no configuration that can be read again".to_owned(),
        ));
    };
    let reloaded = reload.reload().await.map_err(|error| Refusal(StatusCode::CONFLICT, error))?;
    Ok(Json(reloaded).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Nothing {}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Leave {}

/// POST /api/v1/cluster/leave
pub(super) async fn leave(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Leave>,
) -> Result<Response, Refusal> {
    let Leave {} = permit(&state, &headers, body)?;
    let identity = cluster(&state)?.identity();
    let answer = json!({
        "leaving": { "id": identity.id, "name": identity.name, "incarnation": identity.incarnation }
    });
    state.changes.leave.cancel();
    Ok((StatusCode::ACCEPTED, Json(answer)).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Drain {}

/// POST /api/v1/cluster/drain
pub(super) async fn drain(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Drain>,
) -> Result<Response, Refusal> {
    let Drain {} = permit(&state, &headers, body)?;
    let cluster = cluster(&state)?;
    let order = &state.changes.drain;
    if order.report().is_none() && cluster.membership().heirs().is_empty() {
        let error =
            "there is no live peer to take over this node's state: wait for one, or let the node leave";
        return Err(Refusal(StatusCode::CONFLICT, error.to_owned()));
    }
    order.give();
    Ok((StatusCode::ACCEPTED, Json(progress(&state))).into_response())
}

/// GET /api/v1/cluster/drain
pub(super) async fn drained(Shared(state): Shared<State>) -> Response {
    let answer = Json(progress(&state)).into_response();
    if state.changes.drain.report().is_some_and(|report| report.done) {
        state.changes.drain.on_end_known();
    }
    answer
}

/// The drain progress; `drain` is null until draining has begun.
fn progress(state: &State) -> Value {
    let Identity { id, name, incarnation } = &state.identity;
    json!({ "id": id, "name": name, "incarnation": incarnation, "drain": state.changes.drain.report() })
}
