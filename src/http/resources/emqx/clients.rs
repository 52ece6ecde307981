//! `/api/v5/clients`.

use std::net::SocketAddr;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use flockmq_api::clients::listings::ListSessions;
use flockmq_api::clients::search::SearchClients;
use flockmq_api::clients::{FindClient, KickClient};
use flockmq_api::{ApiError, ErrorCode, Paging, Role, Route, Targets};
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::WORKER_PREFIX;
use serde_json::{Value, json};

use super::fields::rfc3339;
use super::no_content;
use super::paging::Parameters;
use super::walk::{Counting, Listing, has_values, pattern, require_complete, walk};
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::resources::clients::search::search_clients;
use crate::resources::clients::{find_client, kick_client};
use crate::responses::json_response;
use crate::state::State;

/// The filters for exact values, each with the name of its field.
const EXACT: [&str; 6] = ["clientid", "username", "node", "ip_address", "clean_start", "proto_ver"];
const FUZZY: [&str; 2] = ["like_clientid", "like_username"];
const OTHERS: [&str; 4] = ["conn_state", "gte_connected_at", "lte_connected_at", "fields"];

pub(super) fn register(routes: &mut Routes) {
    routes.add_route(Route::get("/api/v5/clients", Role::Viewer), list);
    routes.add_route(Route::get("/api/v5/clients/{id}", Role::Viewer), find);
    routes.add_route(Route::delete("/api/v5/clients/{id}", Role::Operator), kick);
}

async fn list(context: Context, _: Body) -> Result<Response, ApiError> {
    let wanted = Parameters::parse(context.query(), &[&EXACT[..], &FUZZY, &OTHERS].concat())?;
    let connected = match wanted.all("conn_state").next() {
        None => None,
        Some("connected") => Some(true),
        Some("disconnected") => Some(false),
        // EMQX gives this context to a connection that has not sent its CONNECT, and does not list such connections.
        Some("idle") => return Ok(wanted.answer(Vec::new(), false, Some(0))),
        Some(_) => return Err(ApiError::bad_request("conn_state must be connected, idle or disconnected")),
    };
    let (earliest, latest) =
        (time_bound(&wanted, "gte_connected_at")?, time_bound(&wanted, "lte_connected_at")?);
    let narrowed = Listing::Sessions(ListSessions {
        client: pattern(wanted.only("clientid").or(wanted.only("like_clientid"))),
        user: pattern(wanted.only("username").or(wanted.only("like_username"))),
        connected,
        ..ListSessions::default()
    });
    let select = |session: &Value| {
        let (row, since) = (client_row(session), connected_ms(session));
        let has_part = |name, field: &str| {
            wanted.admits(name, |part| row[field].as_str().is_some_and(|it| it.contains(part)))
        };
        let is_wanted = has_values(&wanted, &row, &EXACT)
            && has_part("like_clientid", "clientid")
            && has_part("like_username", "username")
            && earliest.is_none_or(|earliest| since.is_some_and(|since| earliest <= since))
            && latest.is_none_or(|latest| since.is_some_and(|since| since <= latest));
        is_wanted.then_some(row)
    };
    // Each node knows the number of its sessions without a search.
    let has_cheap_count = wanted.has_only(&["conn_state", "fields"]);
    let is_fuzzy = FUZZY.iter().any(|name| wanted.all(name).next().is_some());
    let counting = if has_cheap_count || is_fuzzy { Counting::IfFree } else { Counting::ToTheEnd };
    let (rows, has_next, mut count) = walk(&context, &narrowed, &wanted, counting, select).await?;
    if count.is_none() && has_cheap_count {
        count = Some(count_sessions(&context, connected).await?);
    }
    Ok(wanted.answer(rows, has_next, count))
}

/// Reads a filter with a time, and returns it in milliseconds since 1970.
fn time_bound(wanted: &Parameters, name: &str) -> Result<Option<u64>, ApiError> {
    let Some(text) = wanted.all(name).next() else { return Ok(None) };
    let time = text.parse().ok().or_else(|| clock::parse_rfc3339(text)?.as_millis().try_into().ok());
    time.map(Some)
        .ok_or_else(|| ApiError::bad_request(format!("{name} must be RFC 3339, or milliseconds since 1970")))
}

/// Counts the sessions of all nodes, without those of workers.
async fn count_sessions(context: &Context, connected: Option<bool>) -> Result<usize, ApiError> {
    let all = count_matching(context, None, connected).await?;
    let workers = count_matching(context, Some(format!("{WORKER_PREFIX}*")), connected).await?;
    Ok(all.saturating_sub(workers) as usize)
}

async fn count_matching(
    context: &Context,
    client: Option<String>,
    connected: Option<bool>,
) -> Result<u64, ApiError> {
    let paging = Paging { limit: Some(1), after: None };
    let page =
        search_clients(context.clone(), SearchClients { paging, client, ..SearchClients::default() }).await?;
    require_complete(context, &page.unreachable)?;
    Ok(match connected {
        None => page.counts.all,
        Some(true) => page.counts.connected,
        Some(false) => page.counts.away,
    })
}

pub(super) async fn find(context: Context, _: Body) -> Result<Response, ApiError> {
    let request = FindClient { id: client_id(&context)?, targets: Targets::default() };
    let found =
        find_client(context.clone(), request).await.map_err(|error| explain_lookup(&context, error))?;
    require_complete(&context, &found.unreachable)?;
    // Of two sessions, the one with the higher epoch wins.
    let newest = found.clients.iter().max_by_key(|session| session.text("epoch"));
    Ok(json_response(StatusCode::OK, &newest.map(|session| client_row(session.json()))))
}

async fn kick(context: Context, _: Body) -> Result<Response, ApiError> {
    let request = KickClient { id: client_id(&context)?, targets: Targets::default(), session: Some(true) };
    let kicked =
        kick_client(context.clone(), request).await.map_err(|error| explain_lookup(&context, error))?;
    require_complete(&context, &kicked.unreachable)?;
    no_content()
}

/// The client ID in the path. The workers of bridges and streams have sessions, but are not clients.
fn client_id(context: &Context) -> Result<String, ApiError> {
    let id = context.path_parameter("id")?;
    if id.starts_with(WORKER_PREFIX) { Err(not_found()) } else { Ok(id.to_owned()) }
}

/// Translates the error for a client that no responding node has.
fn explain_lookup(state: &State, error: ApiError) -> ApiError {
    match error.code {
        ErrorCode::NotFound | ErrorCode::NodeUnreachable => {
            require_complete(state, &error.unreachable).err().unwrap_or_else(not_found)
        }
        _ => error,
    }
}

fn not_found() -> ApiError {
    ApiError::new(ErrorCode::NotFound, "Client ID not found")
}

/// The start of a session's connection, in milliseconds since 1970.
fn connected_ms(session: &Value) -> Option<u64> {
    let connection = &session["connection"];
    // A peer of an earlier release gives only the seconds.
    connection["connected_ms"].as_u64().or_else(|| ago(&connection["connected_seconds"]))
}

/// The time that lies this many seconds in the past, in milliseconds since 1970.
fn ago(seconds: &Value) -> Option<u64> {
    seconds.as_u64().map(|it| clock::unix_ms().saturating_sub(it * 1_000))
}

fn client_row(session: &Value) -> Value {
    let connection = &session["connection"];
    let connected_at = connected_ms(session).map(rfc3339);
    let address = connection["address"].as_str().and_then(|it| it.parse::<SocketAddr>().ok());
    let level =
        ["3.1", "3.1.1", "5.0"].iter().position(|it| connection["version"] == *it).map(|at| at as u8 + 3);
    let mut row = json!({
        "clientid": session["client"], "node": session["node"], "connected": session["connected"],
        "created_at": connected_at.as_ref().filter(|_| connection["clean_start"] == true),
        "connected_at": connected_at, "disconnected_at": ago(&session["away_seconds"]).map(rfc3339),
        "ip_address": address.map(|it| it.ip().to_canonical()), "port": address.map(|it| it.port()),
        "peerport": address.map(|it| it.port()), "is_persistent": session["expiry_seconds"] != 0, "is_expired": false,
        "durable": false,
        "proto_name": level.map(flockmq_runtime::workers::emqx::protocol_name), "proto_ver": level,
        "keepalive": connection["keep_alive"], "clean_start": connection["clean_start"].as_bool().unwrap_or(false),
        "expiry_interval": session["expiry_seconds"].as_u64().unwrap_or(u32::MAX.into()),
        "subscriptions_cnt": session["subscriptions"], "mqueue_len": session["queued"], "mqueue_max": session["queued_max"],
        "inflight_cnt": session["in_flight"], "inflight_max": connection["in_flight_max"],
        "awaiting_rel_cnt": session["in_flight_in"],
        "recv_msg": session["messages_received"], "send_msg": session["messages_delivered"],
    });
    // Typed clients accept an absent field, but not a null.
    row.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    row["username"] = session["user"].clone();
    row
}
