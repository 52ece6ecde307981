//! `/api/v1/auth`: the condition of the identity sources, trials of a login, and the refresh of their caches.

use std::net::IpAddr;
use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, Method, StatusCode};
use flockmq_broker::external::AccessQuestion;
use flockmq_cluster::NodeId;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;
use utoipa::ToSchema;

use super::changes::{Body, Refusal, permit};
use super::flock::{Audience, NODE, SCOPE, Unreachable, rows_by_node};
use super::identity_sources::{IdentitySources, SourceReport, TrialClient, TrialOutcome};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;

/// Time that a refresh waits for the renewals; shorter than the time limit of a peer's answer.
const RENEWAL_WAIT_MAX: Duration = Duration::from_secs(2);
/// Time limit of a trial; shorter than that of a request.
const TRIAL_TIME_MAX: Duration = Duration::from_secs(8);

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, auth_status, auth_try, auth_refresh);
}

/// The auth sources of the cluster.
#[derive(Serialize, ToSchema)]
struct AuthStatus {
    /// The sources of each node.
    #[schema(value_type = Vec<SourcesOfNode>)]
    nodes: Vec<Value>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The auth sources of one node.
#[derive(Serialize, ToSchema)]
struct SourcesOfNode {
    /// The node's name.
    node: String,
    /// The node's id.
    node_id: NodeId,
    /// Its sources, in the order in which they are queried.
    sources: Vec<SourceReport>,
}

/// Show the auth sources of all nodes.
#[utoipa::path(get, path = "/api/v1/auth/status", params(Scope),
    responses((status = 200, description = "Each source with its state.", body = AuthStatus)))]
async fn auth_status(Shared(state): Shared<State>, query: RawQuery) -> Result<Json<AuthStatus>, Refusal> {
    let audience = audience(&state, query)?;
    let own = audience.is_here.then(|| {
        let sources = state.changes.identity.iter().flat_map(|sources| sources.status()).collect();
        json!(SourcesOfNode { node: state.identity.name.clone(), node_id: state.identity.id, sources })
    });
    let replies = audience.ask(&Method::GET, "/api/v1/auth/status").await;
    let (nodes, unreachable) = rows_by_node(own, replies, "have auth sources");
    Ok(Json(AuthStatus { nodes, unreachable }))
}

/// A login to try, and an action of that client.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AuthTrial {
    /// The User Name.
    user: Option<String>,
    /// The password or the token.
    password: Option<String>,
    /// Whether the client logs in by a certificate whose Common Name is `user`. The password is then ignored.
    #[serde(default)]
    certificate: bool,
    /// The Client Identifier; `auth-try` if omitted.
    client: Option<String>,
    /// The client's IP address; 127.0.0.1 if omitted.
    #[schema(value_type = Option<String>, example = "192.0.2.7")]
    address: Option<IpAddr>,
    /// The name of the client's listener; the first one if omitted.
    listener: Option<String>,
    /// The topic or filter of the action as rules see it: after rewrites, and without a prefix such as `$share`.
    topic: Option<String>,
    /// `publish` or `subscribe`; if omitted, `publish` unless the topic has a wildcard.
    #[schema(example = "publish")]
    action: Option<String>,
    /// The QoS of the action.
    #[serde(default)]
    #[schema(maximum = 2)]
    qos: u8,
    /// The RETAIN flag of a publish.
    #[serde(default)]
    retain: bool,
}

impl AuthTrial {
    fn question(&self) -> Result<Option<AccessQuestion>, Refusal> {
        if 2 < self.qos {
            return Err(Refusal::wrong("qos must be 0, 1 or 2"));
        }
        let Some(topic) = &self.topic else { return Ok(None) };
        let usual = if topic.contains(['+', '#']) { "subscribe" } else { "publish" };
        Ok(Some(match self.action.as_deref().unwrap_or(usual) {
            "publish" => AccessQuestion::publish(
                TopicRef::parse(topic).map_err(Refusal::wrong)?,
                self.qos,
                self.retain,
            ),
            "subscribe" => {
                AccessQuestion::subscription(&TopicFilter::parse(topic).map_err(Refusal::wrong)?, self.qos)
            }
            _ => return Err(Refusal::wrong("action must be publish or subscribe")),
        }))
    }
}

/// Try a login and an action on this node, and name the source and the rule that decide.
///
/// The trial uses the caches as a client would. It opens no session.
#[utoipa::path(post, path = "/api/v1/auth/try", request_body = AuthTrial,
    responses(
        (status = 200, description = "The decisions, including refusals.", body = TrialOutcome),
        (status = 409, description = "The node has no listeners.")))]
async fn auth_try(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<AuthTrial>,
) -> Result<Json<TrialOutcome>, Refusal> {
    let trial = permit(&state, &headers, body)?;
    let question = trial.question()?;
    let AuthTrial { user, password, certificate, client, address, listener, .. } = trial;
    if certificate && user.is_none() {
        return Err(Refusal::wrong("certificate needs a user"));
    }
    let client_id = client.unwrap_or_else(|| "auth-try".to_owned());
    let client = TrialClient {
        user,
        password,
        has_certificate: certificate,
        client_id,
        address: address.unwrap_or([127, 0, 0, 1].into()),
        listener,
    };
    let outcome =
        timeout(TRIAL_TIME_MAX, sources(&state)?.try_login(client, question)).await.unwrap_or_else(|_| {
            let cause = Some(format!("the sources have not decided within {TRIAL_TIME_MAX:?}"));
            Ok(TrialOutcome { login: "error", cause, ..TrialOutcome::default() })
        });
    outcome.map(Json).map_err(Refusal::wrong)
}

/// The extent of a refresh.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AuthRefresh {
    /// Only this user; all users if omitted.
    user: Option<String>,
}

/// The outcome of a refresh.
#[derive(Serialize, ToSchema)]
struct AuthRefreshed {
    /// The nodes that have emptied their caches.
    #[schema(value_type = Vec<RefreshOfNode>)]
    nodes: Vec<Value>,
    /// The nodes that have not.
    unreachable: Vec<Unreachable>,
}

/// The outcome of a refresh on one node.
#[derive(Serialize, ToSchema)]
struct RefreshOfNode {
    /// The node's name.
    node: String,
    /// The node's id.
    node_id: NodeId,
    /// The connected clients whose rights were fetched again; null if that goes on after 2 s.
    clients: Option<usize>,
    /// Those among them that keep their earlier rights because a source has failed; null as for `clients`.
    failed: Option<usize>,
}

/// Empty the caches of the auth sources on all nodes, and fetch the rights of connected clients again.
#[utoipa::path(post, path = "/api/v1/auth/refresh", params(Scope), request_body = AuthRefresh,
    responses(
        (status = 200, description = "The outcome on each node.", body = AuthRefreshed),
        (status = 409, description = "The node has no listeners.")))]
async fn auth_refresh(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    query: RawQuery,
    body: Body<AuthRefresh>,
) -> Result<Json<AuthRefreshed>, Refusal> {
    let refresh = permit(&state, &headers, body)?;
    let (audience, sources, body) = (audience(&state, query)?, sources(&state)?, json!(refresh));
    let here = async {
        let renewal = audience.is_here.then(|| sources.refresh(refresh.user.as_deref()))?;
        let (clients, failed) = timeout(RENEWAL_WAIT_MAX, renewal).await.ok().unzip();
        Some(json!(RefreshOfNode {
            node: state.identity.name.clone(),
            node_id: state.identity.id,
            clients,
            failed
        }))
    };
    let (own, replies) = tokio::join!(here, audience.post("/api/v1/auth/refresh", &body));
    let (nodes, unreachable) = rows_by_node(own, replies, "refresh auth sources");
    Ok(Json(AuthRefreshed { nodes, unreachable }))
}

fn sources(state: &State) -> Result<&dyn IdentitySources, Refusal> {
    state
        .changes
        .identity
        .as_deref()
        .ok_or_else(|| Refusal::new(StatusCode::CONFLICT, "this node has no listeners"))
}

fn audience(state: &State, RawQuery(query): RawQuery) -> Result<Audience, Refusal> {
    Audience::of(
        state,
        &Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?,
    )
}
