//! `GET /api/v1/ledger`: accounts for every message copy on this node, whether held, delivered, moved or
//! dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State as Shared;
use flockmq_cluster::{Identity, NodeId};
use flockmq_runtime::metrics::{DROP_REASONS, Metrics, PageReport};
use serde::Serialize;
use utoipa::ToSchema;

use super::openapi::{Routes, serve};

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, ledger);
}

/// One node's account of its deliveries since its start.
#[derive(Serialize, ToSchema)]
struct LedgerReport {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// Whether every delivery is accounted for.
    balances: bool,
    /// Missing or surplus deliveries; 0 unless there is a bug.
    difference: i64,
    /// The messages that have arrived.
    received: LedgerReceived,
    /// Copies sent to peers.
    forwarded: u64,
    /// Dropped deliveries, by reason.
    dropped: BTreeMap<String, u64>,
    /// The places where deliveries wait.
    places: Vec<LedgerPlace>,
}

/// The messages that have arrived at a node.
#[derive(Serialize, ToSchema)]
struct LedgerReceived {
    /// Messages from its clients.
    clients: u64,
    /// Messages from its peers.
    peers: u64,
}

/// The account of one place where deliveries wait.
#[derive(Serialize, ToSchema)]
struct LedgerPlace {
    /// The name of the place.
    place: &'static str,
    /// Copies that entered, by way.
    came: BTreeMap<String, u64>,
    /// Copies that left, by way.
    left: BTreeMap<String, u64>,
    /// Copies currently held.
    held: i64,
    /// Missing or surplus deliveries.
    difference: i64,
}

/// Get this node's message ledger.
#[utoipa::path(get, path = "/api/v1/ledger",
    responses((status = 200, description = "The ledger.", body = LedgerReport)))]
async fn ledger(
    Shared(identity): Shared<Identity>,
    Shared(metrics): Shared<Arc<Metrics>>,
) -> Json<LedgerReport> {
    let difference = metrics.ledger.difference();
    let dropped = DROP_REASONS.iter().map(|(reason, name)| (*name, metrics.dropped(*reason).get()));
    Json(LedgerReport {
        id: identity.id,
        name: identity.name,
        balances: difference == 0,
        difference,
        received: LedgerReceived {
            clients: metrics.messages_received.get(),
            peers: metrics.messages_from_peers.get(),
        },
        forwarded: metrics.messages_forwarded.get(),
        dropped: by_name(dropped),
        places: metrics.ledger.report().into_iter().map(place).collect(),
    })
}

fn place(page: PageReport) -> LedgerPlace {
    let PageReport { place, came, left, held, difference } = page;
    LedgerPlace { place, came: by_name(came), left: by_name(left), held, difference }
}

fn by_name(counts: impl IntoIterator<Item = (&'static str, u64)>) -> BTreeMap<String, u64> {
    counts.into_iter().map(|(name, count)| (name.to_owned(), count)).collect()
}
