//! `GET /api/v1/clients?sort=…`: the busiest clients of all nodes.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use flockmq_broker::{ClientRank, ClientTraffic, SessionQuery, TrafficCounts};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::changes::Refusal;
use super::listings::session_row;
use super::merge::Part;
use super::query::Query;
use super::state::State;

/// Time over which rates are measured.
const WINDOW: Duration = Duration::from_secs(1);

/// The rank that a query asks for.
pub(super) fn of(query: &Query) -> Result<Option<ClientRank>, Refusal> {
    let Some(sort) = query.get("sort") else { return Ok(None) };
    if query.get("after").is_some() {
        return Err(Refusal::wrong("a sorted list has only one page: raise limit instead of passing after"));
    }
    serde_json::from_value(json!(sort))
        .map_err(|_| Refusal::wrong("sort must be rate, bytes, queued or dropped"))
}

/// Measures this node's clients, and returns the first `limit`.
pub(super) async fn measure(
    state: &State,
    query: SessionQuery,
    rank: ClientRank,
    limit: usize,
) -> Result<Part, Refusal> {
    let busy = |_| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "too many measurements at once");
    let _place = state.examinations.try_acquire().map_err(busy)?;
    let (broker, wanted) = (Arc::clone(&state.broker), query.clone());
    let before = state
        .readers
        .read(move || TrafficCounts::new(&broker.admin().listings, clock::now(), &wanted))
        .await?;
    tokio::time::sleep(WINDOW).await;
    let broker = Arc::clone(&state.broker);
    let ranked = move || before.rank(&broker.admin().listings, clock::now(), (&query, rank), limit);
    let row = |(session, traffic)| {
        let mut row = session_row(session, &state.identity);
        row["traffic"] = json!(traffic);
        row
    };
    Ok(Part { rows: state.readers.read(ranked).await?.into_iter().map(row).collect(), next: None })
}

/// The first `limit` rows of all nodes.
pub(super) fn merge(parts: Vec<Part>, rank: ClientRank, limit: usize) -> Vec<Value> {
    let mut rows: Vec<Value> = parts.into_iter().flat_map(|it| it.rows).collect();
    rows.sort_cold_by_key(|row| {
        let traffic = ClientTraffic::deserialize(&row["traffic"]).unwrap_or_default();
        (Reverse(rank.of(&traffic, row["queued"].as_u64().unwrap_or_default())), row["client"].to_string())
    });
    rows.truncate(limit);
    rows
}
