//! `GET /api/v1/ledger`: accounts for every message copy on this node, whether held, delivered, moved or
//! dropped.

use std::collections::BTreeMap;

use flockmq_api::ApiError;
use flockmq_api::messages::{GetLedger, LedgerPlace, LedgerReceived, LedgerReport};
use flockmq_runtime::metrics::{DROP_REASONS, PageReport};

use crate::executor::context::Context;

pub(super) async fn get_ledger(context: Context, _: GetLedger) -> Result<LedgerReport, ApiError> {
    let metrics = &context.metrics;
    let difference = metrics.ledger.difference();
    let dropped = DROP_REASONS.iter().map(|(reason, name)| (*name, metrics.dropped(*reason).get()));
    Ok(LedgerReport {
        id: context.identity.id,
        name: context.identity.name.clone(),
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
    LedgerPlace { place: place.to_owned(), came: by_name(came), left: by_name(left), held, difference }
}

fn by_name(counts: impl IntoIterator<Item = (&'static str, u64)>) -> BTreeMap<String, u64> {
    counts.into_iter().map(|(name, count)| (name.to_owned(), count)).collect()
}
