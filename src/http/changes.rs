//! Mutating requests: their authorization and their handlers.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::rejection::{JsonRejection, PathRejection};
use axum::extract::{Path, State as Shared};
use axum::http::{Extensions, HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use flockmq_auth::managed::KEY_PREFIX;
use flockmq_broker::{DrainOrder, DrainReport};
use flockmq_cluster::{
    AccessRegistry, Cluster, ForgetError, Identity, JoinError, NodeId, NodeName, QueryMethod, RemoveError,
    VoteHandover,
};
use flockmq_runtime::net::bodies::{self, BodyError};
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use tokio_util::sync::CancellationToken;
use utoipa::ToSchema;

use super::answer::refuse;
use super::configuration::Configuration;
use super::flock::ask_one;
use super::identity_sources::IdentitySources;
use super::logins::{Accounts, Caller};
use super::openapi::{Routes, serve};
use super::origin;
use super::state::State;
use super::token::credentials;

/// The permissions for mutating requests, and the handles through which they control the node.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// `http.allow_changes`, or what follows from `http.bind`.
    pub allowed: bool,
    /// Whether `http.allow_changes` is unset, so that `http.bind` decides.
    pub follows_bind: bool,
    /// The token and the users. Their rights do not depend on `allowed`.
    pub accounts: Accounts,
    /// The users, rules and keys of the API; `None` where nothing would put them in force.
    pub access: Option<Arc<AccessRegistry>>,
    /// Whether those are stored.
    pub has_data_dir: bool,
    /// The configuration in force.
    pub configuration: Configuration,
    /// Cancelled when the node is to leave.
    pub leave: CancellationToken,
    /// Triggered when the node is to be drained before it leaves.
    pub drain: Arc<DrainOrder>,
    /// Reads the configuration again; `None` where there is none to read.
    pub reload: Option<Arc<dyn Reload>>,
    /// The identity sources; `None` where no listener would use them.
    pub identity: Option<Arc<dyn IdentitySources>>,
}

/// Reads the node's configuration again while it runs.
pub trait Reload: fmt::Debug + Send + Sync + 'static {
    /// Applies all reloadable settings. On error, returns the problem and changes nothing.
    fn reload(&self) -> Pin<Box<dyn Future<Output = Result<Reloaded, String>> + Send>>;

    /// Finds the problem that a reload would have, and changes nothing.
    fn check(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>> {
        Box::pin(async { Err("it cannot check its configuration without applying it".to_owned()) })
    }
}

/// The outcome of a configuration reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Reloaded {
    /// Users in the password file; `None` without one.
    pub users: Option<usize>,
    /// Users in `http.users_file`; `None` without one.
    pub http_users: Option<usize>,
    /// Keys that have changed and are in effect.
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

    pub(super) fn status(&self) -> StatusCode {
        self.0
    }

    /// The reason as the caller reads it.
    pub(super) fn into_reason(self) -> String {
        self.1
    }
}

impl From<PathRejection> for Refusal {
    fn from(rejection: PathRejection) -> Self {
        Self::wrong(rejection.body_text())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        refuse(self.0, &self.1)
    }
}

pub(super) type Body<T> = Result<Json<Object<T>>, JsonRejection>;

/// A body that must be a JSON object. Serde also reads a struct from an array of its values, in which the audit log
/// would find no subject.
pub(super) struct Object<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Fields<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
                T::deserialize(MapAccessDeserializer::new(fields))
            }
        }
        deserializer.deserialize_map(Fields(PhantomData)).map(Self)
    }
}

/// Refuses a mutating request unless changes are allowed. Also prevents CSRF: an HTML form can send neither
/// JSON nor DELETE, and the requests of another site's script carry a foreign `Origin` header.
pub(super) fn allow(state: &State, headers: &HeaderMap) -> Result<(), Refusal> {
    check_rights(&state.changes, headers, "set http.token_file, and send that token")?;
    if origin::is_foreign(headers) {
        return Err(Refusal(StatusCode::FORBIDDEN, "cross-origin requests are not allowed".to_owned()));
    }
    Ok(())
}

/// Refuses a caller who may not make changes, with the one cause that applies and its remedy. `without_accounts` is
/// the remedy on a node where no credentials would help.
fn check_rights(changes: &Changes, headers: &HeaderMap, without_accounts: &str) -> Result<(), Refusal> {
    if changes.allowed {
        return Ok(());
    }
    let has_key = credentials(headers, "Bearer").is_some_and(|it| it.starts_with(KEY_PREFIX.as_bytes()));
    let (cause, remedy) = if has_key {
        ("need the operator role", "`flockmq keys create NAME --role operator` creates such a key")
    } else if changes.accounts.has_users() {
        ("need the operator role", "`flockmq passwd FILE USER --role operator`")
    } else if changes.accounts.has_any() {
        ("need a token, and none was sent", "pass an operator token to commands with --token-file FILE")
    } else if changes.follows_bind {
        ("are not allowed because http.bind is open to other machines", without_accounts)
    } else {
        ("are not allowed because http.allow_changes is false", without_accounts)
    };
    Err(Refusal(StatusCode::FORBIDDEN, format!("changes and payloads {cause}: {remedy}")))
}

/// Like `allow`, and extracts the request's JSON body.
pub(super) fn permit<T: DeserializeOwned>(
    state: &State,
    headers: &HeaderMap,
    body: Body<T>,
) -> Result<T, Refusal> {
    allow(state, headers)?;
    match body {
        Ok(Json(Object(body))) => Ok(body),
        Err(rejection) => Err(Refusal(rejection.status(), rejection.body_text())),
    }
}

/// Reads the large body of a PUT request, which the gate leaves to the handler. The result holds its share of the
/// memory budget.
pub(super) async fn read_upload(body: axum::body::Body, bytes_max: usize) -> Result<Bytes, Refusal> {
    bodies::read(body, bytes_max).await.map_err(|error| match error {
        BodyError::TooLarge => Refusal::wrong("the request's body is too large"),
        BodyError::Interrupted(_) => Refusal::wrong("the request's body was interrupted"),
    })
}

fn cluster(state: &State) -> Result<&Cluster, Refusal> {
    let alone = || Refusal(StatusCode::CONFLICT, "this node is standalone: it has no [cluster]".to_owned());
    state.cluster.as_deref().ok_or_else(alone)
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, forget, remove, join, reload, serve_alone, leave, drain, drain_node, drained);
}

/// The node to forget.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ForgetOrder)]
struct Forget {
    /// The node's name, id or short id.
    node: String,
    /// Whether to forget the node although it is alive, or to remove it although this node reaches no majority.
    #[serde(default)]
    force: bool,
}

/// A node that the cluster has forgotten.
#[derive(Serialize, ToSchema)]
struct ForgottenNode {
    /// The node.
    forgotten: NodeName,
}

/// Forget a node that will not return.
#[utoipa::path(post, path = "/api/v1/cluster/forget", request_body = Forget, responses(
    (status = 200, description = "The node is forgotten.", body = ForgottenNode),
    (status = 404, description = "The node is unknown."),
    (status = 409, description = "The name is ambiguous, the node is alive or is this one, or this node is \
         standalone or waits for a majority.")))]
async fn forget(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Forget>,
) -> Result<Response, Refusal> {
    let Forget { node, force } = permit(&state, &headers, body)?;
    prepare_to_forget(&state).await?;
    let forgotten =
        cluster(&state)?.membership().forget(&node, force).map_err(|error| refusal_to_forget(&error))?;
    Ok(Json(ForgottenNode { forgotten }).into_response())
}

/// A node that the cluster has removed.
#[derive(Serialize, ToSchema)]
struct RemovedNode {
    /// The node.
    removed: NodeName,
}

/// Forget a node, and refuse it until it is joined or invited again.
#[utoipa::path(post, path = "/api/v1/cluster/remove", request_body = Forget, responses(
    (status = 200, description = "The node is removed.", body = RemovedNode),
    (status = 404, description = "The node is unknown."),
    (status = 409, description = "The name is ambiguous, the node is alive, is this one or runs an older release, \
         or this node is standalone or reaches no majority.")))]
async fn remove(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Forget>,
) -> Result<Response, Refusal> {
    let Forget { node, force } = permit(&state, &headers, body)?;
    prepare_to_forget(&state).await?;
    // A node without a quorum may keep serving its clients, so it need not be fenced.
    if cluster(&state)?.raft().is_some_and(|raft| raft.operator().obstacle().is_some()) {
        return Err(Refusal::new(StatusCode::CONFLICT, NO_MAJORITY));
    }
    let removed = cluster(&state)?.membership().remove(&node, force).map_err(|error| match &error {
        RemoveError::Forget(error) => refusal_to_forget(error),
        RemoveError::OlderRelease(_) | RemoveError::Running { .. } | RemoveError::NoMajority { .. } => {
            Refusal(StatusCode::CONFLICT, error.to_string())
        }
    })?;
    Ok(Json(RemovedNode { removed }).into_response())
}

const NO_MAJORITY: &str = "this node cannot reach a majority, so it cannot remove a member: use another node, or run \
     `flockmq cluster serve-alone` first (in Raft mode `flockmq cluster raft recover`)";

/// Waits for the failovers that forgetting a node would cut short, and checks that this node may decide on members.
async fn prepare_to_forget(state: &State) -> Result<(), Refusal> {
    cluster(state)?.standby().await_adoptions().await;
    super::recheck::credentials().await?;
    if state.broker.is_fenced() {
        return Err(Refusal::new(StatusCode::CONFLICT, NO_MAJORITY));
    }
    Ok(())
}

fn refusal_to_forget(error: &ForgetError) -> Refusal {
    let status = match error {
        ForgetError::Unknown(_) => StatusCode::NOT_FOUND,
        ForgetError::Ambiguous { .. } | ForgetError::Own(_) | ForgetError::Alive { .. } => {
            StatusCode::CONFLICT
        }
    };
    Refusal(status, error.to_string())
}

/// The node to join.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = JoinOrder)]
struct Join {
    /// `host:port` of that node's cluster port.
    address: String,
}

/// A node whose cluster this node has joined.
#[derive(Serialize, ToSchema)]
struct JoinedNode {
    /// The node.
    joined: NodeName,
}

/// Join the cluster of another node.
#[utoipa::path(post, path = "/api/v1/cluster/join", request_body = Join, responses(
    (status = 200, description = "The nodes are in one cluster.", body = JoinedNode),
    (status = 409, description = "This node is standalone, is forgotten, or has no room for another peer."),
    (status = 502, description = "The other node cannot be reached, or refuses this one."),
    (status = 503, description = "This node had been removed, and restarts in order to join. Repeat the request.")))]
async fn join(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Join>,
) -> Result<Response, Refusal> {
    let Join { address } = permit(&state, &headers, body)?;
    let membership = cluster(&state)?.membership();
    let joined = membership.join(&address).await.map_err(|error| {
        let status = match error {
            JoinError::Forgotten if membership.is_removed() => {
                let error = "this node had been removed, and restarts in order to join: repeat the request";
                return Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error);
            }
            JoinError::Probe { .. } | JoinError::NoGossip { .. } => StatusCode::BAD_GATEWAY,
            JoinError::Full | JoinError::Forgotten => StatusCode::CONFLICT,
        };
        Refusal(status, error.to_string())
    })?;
    Ok(Json(JoinedNode { joined }).into_response())
}

/// Read this node's configuration again.
#[utoipa::path(post, path = "/api/v1/reload", request_body = Nothing, responses(
    (status = 200, description = "The reloadable settings are in effect.", body = Reloaded),
    (status = 409, description = "The configuration is invalid, and nothing has changed.")))]
async fn reload(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Nothing>,
) -> Result<Response, Refusal> {
    // A key that would allow this request could only take effect by a reload.
    check_rights(&state.changes, &headers, "send SIGHUP to the node's process, which also reloads it")?;
    let Nothing {} = permit(&state, &headers, body)?;
    let Some(reload) = &state.changes.reload else {
        return Err(Refusal(
            StatusCode::CONFLICT,
            "this node has no configuration that can be reloaded: restart the application that runs it"
                .to_owned(),
        ));
    };
    let reloaded = reload.reload().await.map_err(|error| Refusal(StatusCode::CONFLICT, error))?;
    Ok(Json(reloaded).into_response())
}

/// The body of a request without arguments: `{}`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Nothing {}

/// A node that has stopped waiting for a majority.
#[derive(Serialize, ToSchema)]
struct ServingNode {
    /// The node.
    serving: NodeName,
}

/// Make this node serve without a majority.
///
/// Ends its `cluster.minority_wait`. If the other nodes are running, messages can be lost or duplicated as in a partition.
#[utoipa::path(post, path = "/api/v1/cluster/serve-alone", request_body = Nothing, responses(
    (status = 200, description = "The node serves alone until it reaches a majority again.", body = ServingNode),
    (status = 409, description = "This node is standalone, does not wait for a majority, or needs a Raft lease.")))]
async fn serve_alone(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Nothing>,
) -> Result<Response, Refusal> {
    let Nothing {} = permit(&state, &headers, body)?;
    let cluster = cluster(&state)?;
    cluster.standby().serve_alone().map_err(|error| Refusal(StatusCode::CONFLICT, error.to_string()))?;
    let Identity { id, name, incarnation } = cluster.identity().clone();
    Ok(Json(ServingNode { serving: NodeName { id, name, incarnation } }).into_response())
}

/// A node that is about to leave.
#[derive(Serialize, ToSchema)]
struct LeavingNode {
    /// The node.
    leaving: NodeName,
}

/// Make this node leave the cluster and stop.
#[utoipa::path(post, path = "/api/v1/cluster/leave", request_body = Nothing, responses(
    (status = 202, description = "The node has started to leave.", body = LeavingNode),
    (status = 409, description = "This node is standalone.")))]
async fn leave(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Nothing>,
) -> Result<Response, Refusal> {
    let Nothing {} = permit(&state, &headers, body)?;
    let Identity { id, name, incarnation } = cluster(&state)?.identity().clone();
    let answer = LeavingNode { leaving: NodeName { id, name, incarnation } };
    state.changes.leave.cancel();
    Ok((StatusCode::ACCEPTED, Json(answer)).into_response())
}

/// Drain this node: hand its state to its peers, then leave.
#[utoipa::path(post, path = "/api/v1/cluster/drain", request_body = Nothing, responses(
    (status = 202, description = "The drain has begun.", body = DrainProgress),
    (status = 409, description = "There is no live peer to take over, or the peers would lose their majority.")))]
async fn drain(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<Nothing>,
) -> Result<Response, Refusal> {
    let Nothing {} = permit(&state, &headers, body)?;
    let cluster = cluster(&state)?;
    let order = &state.changes.drain;
    if order.report().is_none() {
        check_can_drain(&state, cluster).map_err(|error| Refusal(StatusCode::CONFLICT, error))?;
    }
    order.give();
    Ok((StatusCode::ACCEPTED, Json(progress(&state))).into_response())
}

fn check_can_drain(state: &State, cluster: &Cluster) -> Result<(), String> {
    let error = if cluster.membership().heirs().is_empty() {
        "there is no live peer to take over this node's data: wait for one, or let the node leave"
    } else if cluster.raft().is_some_and(|raft| raft.vote_handover() == VoteHandover::NoSuccessor) {
        "no other node can take this node's Raft vote: start one with a data_dir, or let the node leave"
    } else {
        return check_cluster_survives_stop(state);
    };
    Err(error.to_owned())
}

/// Fails if the other nodes would be partitioned, or would refuse clients for `cluster.minority_wait`, once this one has
/// stopped.
pub(super) fn check_cluster_survives_stop(state: &State) -> Result<(), String> {
    if state.cluster.as_ref().is_some_and(|cluster| cluster.is_only_carrier()) {
        let error = "this node carries a broken link, and the other two nodes would be partitioned: repair the link \
             that `flockmq cluster status` reports at those nodes";
        return Err(error.to_owned());
    }
    match state.cluster.as_ref().and_then(|it| it.standby().majority()) {
        Some(majority) if !majority.survives_stop => Err(format!(
            "the other nodes would lose their majority, since only {} of {} members are reachable: start the \
             nodes that `flockmq cluster status` shows as down, or remove them with `flockmq cluster forget`",
            majority.reachable, majority.members
        )),
        _ => Ok(()),
    }
}

/// Drain any node of the cluster.
#[utoipa::path(post, path = "/api/v1/cluster/drain/{node}", request_body = Nothing,
    params(("node" = NodeId, Path, description = "The id of the node to drain.")),
    responses(
        (status = 202, description = "The drain has begun.", body = DrainProgress),
        (status = 404, description = "No node has this id."),
        (status = 409, description = "There is no live peer to take over, or the peers would lose their majority."),
        (status = 502, description = "The node cannot be reached, or runs an earlier release.")))]
async fn drain_node(
    Shared(state): Shared<State>,
    node: Result<Path<String>, PathRejection>,
    headers: HeaderMap,
    body: Body<Nothing>,
) -> Result<Response, Refusal> {
    let Path(node) = node?;
    if node == state.identity.id.to_string() {
        return drain(Shared(state), headers, body).await;
    }
    let Nothing {} = permit(&state, &headers, body)?;
    let nodes = cluster(&state)?.admin().status().nodes;
    let Some(peer) = nodes.iter().find(|peer| peer.id.to_string() == node) else {
        return Err(Refusal(StatusCode::NOT_FOUND, format!("no node with the id {node:?} is known")));
    };
    let path = format!("/api/v1/cluster/drain/{node}");
    let answered = ask_one(&state, peer, QueryMethod::Post(b"{}".to_vec()), path).await;
    let (status, value) = answered.map_err(|reason| Refusal(StatusCode::BAD_GATEWAY, reason))?;
    Ok((status, Json(value)).into_response())
}

/// Get the progress of this node's drain.
#[utoipa::path(get, path = "/api/v1/cluster/drain",
    responses((status = 200, description = "The progress.", body = DrainProgress)))]
async fn drained(Shared(state): Shared<State>, extensions: Extensions) -> Response {
    let answer = Json(progress(&state)).into_response();
    // The answer to a peer has yet to cross a link, which the node must not close before.
    let is_direct = extensions.get::<Caller>().is_some();
    if is_direct && state.changes.drain.report().is_some_and(|report| report.done) {
        state.changes.drain.on_end_known();
    }
    answer
}

/// A node and its drain.
#[derive(Serialize, ToSchema)]
struct DrainProgress {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The incarnation of the node that responds.
    incarnation: u64,
    /// The progress; `None` until a drain has begun.
    drain: Option<DrainReport>,
}

fn progress(state: &State) -> DrainProgress {
    let Identity { id, name, incarnation } = state.identity.clone();
    DrainProgress { id, name, incarnation, drain: state.changes.drain.report() }
}
