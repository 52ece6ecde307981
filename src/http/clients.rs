//! `/api/v1/clients/{id}`: one client, wherever it is.

use std::time::Duration;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::HeaderMap;
use axum::response::Response;
use flockmq_broker::{Kick, SessionDetails};
use flockmq_cluster::NodeId;
use flockmq_runtime::incidents::{Trouble, remedy};
use flockmq_runtime::net::ask::{Method, encode_segment};
use flockmq_runtime::net::clock;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::{Refusal, allow};
use super::flock::{Audience, NODE, SCOPE, Unreachable, rows_by_node};
use super::listings::{payload_bytes, session_row};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::shapes::{ClientFound, ClientKicked};
use super::state::State;

type Id = Result<Path<String>, PathRejection>;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, find, details, kick);
}

/// Find one client's session, with or without a connection.
#[utoipa::path(get, path = "/api/v1/clients/{id}",
    params(("id" = String, Path, description = "The Client Identifier.", example = "meter-7"), Scope),
    responses(
        (status = 200, description = "The session.", body = ClientFound),
        (status = 404, description = "No node has such a session."),
        (status = 502, description = "No session was found, and a node did not respond.")))]
pub(crate) async fn find(
    Shared(state): Shared<State>,
    id: Id,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    let id = self::id(id)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let audience = Audience::of(&state, &query)?;
    let own =
        audience.is_here.then(|| state.broker.admin().listings.find_session(clock::now(), &id)).flatten();
    let has_session = own.is_some();
    let own = own.map(|session| {
        let is_persistent = session.expiry_seconds != Some(0);
        let mut row = session_row(session, &state.identity);
        if let Some(cluster) = state.cluster.as_ref().filter(|cluster| is_persistent && 1 < cluster.copies())
        {
            row["copies"] = json!(cluster.standby().status());
        }
        row
    });
    let mut found = audience.gather(&Method::GET, &path(&id, ""), "clients", own).await;
    found.troubles.extend(audience.is_here.then(|| trouble(&state, &id, has_session)).flatten());
    Ok(found.answer(&state, "clients", &format!("client {id:?}")))
}

/// The counters and the Will of one client.
#[derive(Serialize, ToSchema)]
struct ClientDetails {
    /// One row for each node that has a session of the client.
    #[schema(value_type = Vec<ClientDetailsRow>)]
    nodes: Vec<Value>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// The counters and the Will of one session.
#[derive(Serialize, ToSchema)]
struct ClientDetailsRow {
    /// The name of the node that has the session.
    node: String,
    /// The id of that node.
    node_id: NodeId,
    #[serde(flatten)]
    details: SessionDetails,
}

/// Get a client's counters, dropped messages and Will.
#[utoipa::path(get, path = "/api/v1/clients/{id}/details",
    params(("id" = String, Path, description = "The Client Identifier.", example = "meter-7"), Scope,
        ("payload" = Option<u32>, Query, maximum = 65536,
            description = "Bytes of the Will's payload to include. The caller needs permission to make changes.")),
    responses((status = 200, description = "The details; no row for an unknown client.", body = ClientDetails)))]
async fn details(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    id: Id,
    RawQuery(query): RawQuery,
) -> Result<Json<ClientDetails>, Refusal> {
    let id = self::id(id)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["payload", NODE, SCOPE])
        .map_err(Refusal::wrong)?;
    let payload = query.get("payload").map(payload_bytes).transpose()?;
    if payload.is_some() {
        allow(&state, &headers)?;
    }
    let (audience, node, node_id) =
        (Audience::of(&state, &query)?, state.identity.name.clone(), state.identity.id);
    let own = state
        .broker
        .admin()
        .listings
        .session_details(clock::now(), &id, payload)
        .filter(|_| audience.is_here);
    let own = own.map(|details| json!(ClientDetailsRow { node, node_id, details }));
    let path = format!("{}/details?{}", path(&id, ""), query.without(&[NODE, SCOPE]));
    let (nodes, unreachable) = rows_by_node(own, audience.ask(&Method::GET, &path).await, "count by client");
    Ok(Json(ClientDetails { nodes, unreachable }))
}

/// Disconnect a client.
#[utoipa::path(delete, path = "/api/v1/clients/{id}",
    params(("id" = String, Path, description = "The Client Identifier.", example = "meter-7"), Scope,
        ("session" = Option<bool>, Query, description = "Whether to delete the client's session too.")),
    responses(
        (status = 200, description = "The client is disconnected.", body = ClientKicked),
        (status = 404, description = "No node has such a client."),
        (status = 502, description = "No client was found, and a node did not respond.")))]
pub(crate) async fn kick(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    id: Id,
    RawQuery(query): RawQuery,
) -> Result<Response, Refusal> {
    allow(&state, &headers)?;
    let id = self::id(id)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["session", NODE, SCOPE])
        .map_err(Refusal::wrong)?;
    let kick = match query.get("session") {
        None | Some("false") => Kick::Connection,
        Some("true") => Kick::Session,
        Some(_) => return Err(Refusal::wrong("session must be true or false")),
    };
    let audience = Audience::of(&state, &query)?;
    let own = audience.is_here.then(|| state.broker.lifecycle().kick(clock::now(), &id, kick)).flatten();
    let own = own.map(|kicked| {
        json!({
            "client": id,
            "node": state.identity.name,
            "node_id": state.identity.id,
            "was_connected": kicked.was_connected,
            "session_ended": kicked.session_ended,
        })
    });
    let path = path(&id, &query.without(&[NODE, SCOPE]));
    let found = audience.gather(&Method::DELETE, &path, "kicked", own).await;
    Ok(found.answer(&state, "kicked", &format!("client {id:?}")))
}

/// The client's latest incident on this node, such as a refusal. A name that is no client's is taken for a user's.
fn trouble(state: &State, id: &str, has_session: bool) -> Option<Value> {
    let incidents = &state.metrics.incidents;
    let (subject, Trouble { kind, reason, detail, user, address, at }) = match incidents.last_of(id) {
        Some(trouble) => (String::new(), trouble),
        None if has_session => return None,
        None => {
            let (client, trouble) = incidents.last_of_user(id)?;
            (format!("client {client:?} of user {id:?}: "), trouble)
        }
    };
    let seconds_ago = at.map_or(0, |at| clock::now().saturating_duration_since(at).as_secs());
    let (node, remedy) = (&state.identity.name, remedy(reason));
    let ago = humantime::format_duration(Duration::from_secs(seconds_ago));
    let because = if detail.is_empty() { reason.to_owned() } else { format!("{reason} ({detail})") };
    let mut text = format!("{subject}{} {ago} ago on {node}: {because}", kind.phrase());
    if !remedy.is_empty() {
        text.extend([": ", remedy]);
    }
    Some(json!({
        "node": node,
        "node_id": state.identity.id,
        "kind": kind.name(),
        "reason": reason,
        "detail": detail,
        "remedy": remedy,
        "user": user,
        "address": address.map(|address| address.to_string()),
        "seconds_ago": seconds_ago,
        "text": text,
    }))
}

fn id(id: Id) -> Result<String, Refusal> {
    let Path(id) = id?;
    Ok(id)
}

fn path(id: &str, query: &str) -> String {
    let separator = if query.is_empty() { "" } else { "?" };
    format!("/api/v1/clients/{}{separator}{query}", encode_segment(id))
}
