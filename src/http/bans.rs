//! `/api/v1/bans`: lists, adds and lifts bans. Bans are replicated to every node, so one node answers for the
//! cluster.

use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_broker::{BanListing, Banned};
use flockmq_cluster::{NodeId, REASON_BYTES_MAX};
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::changes::{Body, Refusal, allow, permit};
use super::openapi::{Routes, serve};
use super::query::Query;
use super::state::State;

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list, add, lift);
}

/// The bans of the cluster.
#[derive(Serialize, ToSchema)]
struct BanList {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// The bans in effect.
    bans: Vec<BanListing>,
}

/// List the bans.
#[utoipa::path(get, path = "/api/v1/bans", responses((status = 200, description = "All bans.", body = BanList)))]
async fn list(Shared(state): Shared<State>) -> Json<BanList> {
    let (id, name) = (state.identity.id, state.identity.name.clone());
    Json(BanList { id, name, bans: state.broker.bans().list(clock::now()) })
}

/// A new ban.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BanOrder {
    /// The target: `client:ID`, `user:NAME`, `address:IP` or `address:NETWORK/BITS`, `client-of:USER:ID` or
    /// `client-at:IP:ID`.
    #[schema(example = "client:meter-7", pattern = "^(client|user|address|client-of|client-at):")]
    who: String,
    /// The duration. Without it the ban is permanent.
    #[serde(default)]
    #[schema(minimum = 1)]
    seconds: Option<u64>,
    /// A note for operators, of at most 1,024 bytes.
    #[serde(default)]
    #[schema(max_length = 1024)]
    reason: String,
}

/// A ban that is in effect.
#[derive(Serialize, ToSchema)]
struct BanAdded {
    /// The target, in its normal form.
    banned: String,
    /// The clients that this node has disconnected. Each other node disconnects its own.
    disconnected: usize,
}

/// Ban a client, user or address on all nodes.
#[utoipa::path(post, path = "/api/v1/bans", request_body = BanOrder, responses(
    (status = 200, description = "The ban is in effect.", body = BanAdded),
    (status = 507, description = "The table of bans is full.")))]
async fn add(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<BanOrder>,
) -> Result<Json<BanAdded>, Refusal> {
    let BanOrder { who, seconds, reason } = permit(&state, &headers, body)?;
    let who = parse(&who)?;
    let banned = who.to_string();
    Ok(Json(BanAdded { banned, disconnected: ban(&state, who, seconds, &reason)? }))
}

/// Makes a ban, and returns the number of clients that this node has disconnected.
pub(super) fn ban(state: &State, who: Banned, seconds: Option<u64>, reason: &str) -> Result<usize, Refusal> {
    if seconds == Some(0) {
        return Err(Refusal::wrong("seconds: must be at least 1; omit it for a permanent ban"));
    }
    if REASON_BYTES_MAX < reason.len() {
        return Err(Refusal::wrong(format!("reason: it has more than {REASON_BYTES_MAX} bytes")));
    }
    let banned = state.broker.bans().ban(clock::now(), who, seconds.map(Duration::from_secs), reason);
    banned.map_err(|error| Refusal::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string()))
}

/// A ban that has ended.
#[derive(Serialize, ToSchema)]
struct BanLifted {
    /// The target, in its normal form.
    lifted: String,
}

/// Lift a ban on all nodes.
#[utoipa::path(delete, path = "/api/v1/bans",
    params(("who" = String, Query, description = "The target of the ban.", example = "client:meter-7")),
    responses(
        (status = 200, description = "The ban is lifted.", body = BanLifted),
        (status = 404, description = "There is no such ban.")))]
async fn lift(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<BanLifted>, Refusal> {
    allow(&state, &headers)?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["who"]).map_err(Refusal::wrong)?;
    let who = parse(query.require("who").map_err(Refusal::wrong)?)?;
    if !state.broker.bans().lift(clock::now(), &who) {
        return Err(Refusal::new(StatusCode::NOT_FOUND, format!("{who} is not banned")));
    }
    Ok(Json(BanLifted { lifted: who.to_string() }))
}

fn parse(who: &str) -> Result<Banned, Refusal> {
    who.parse().map_err(|error| Refusal::wrong(format!("who: {error}")))
}
