//! `GET /api/v1/ledger`: accounts for every message copy on this node, whether held, delivered, moved or
//! dropped.

use axum::Json;
use axum::extract::State as Shared;
use serde_json::{Map, Value, json};

use super::State;
use crate::metrics::{DROP_REASONS, PageReport};

/// GET /api/v1/ledger
pub(super) async fn ledger(Shared(state): Shared<State>) -> Json<Value> {
    let metrics = &state.metrics;
    let difference = metrics.ledger.difference();
    let dropped = DROP_REASONS.iter().map(|(reason, name)| (*name, metrics.dropped(*reason).get()));
    Json(json!({
        "id": state.identity.id,
        "name": state.identity.name,
        "balances": difference == 0,
        "difference": difference,
        "received": {
            "clients": metrics.messages_received.get(),
            "peers": metrics.messages_from_peers.get(),
        },
        "forwarded": metrics.messages_forwarded.get(),
        "dropped": object(dropped),
        "places": metrics.ledger.report().into_iter().map(place).collect::<Vec<Value>>(),
    }))
}

fn place(page: PageReport) -> Value {
    let PageReport { place, came, left, held, difference } = page;
    json!({
        "place": place, "came": object(came), "left": object(left), "held": held, "difference": difference,
    })
}

fn object(counts: impl IntoIterator<Item = (&'static str, u64)>) -> Map<String, Value> {
    counts.into_iter().map(|(name, count)| (name.to_owned(), count.into())).collect()
}
