//! Reads the cluster's listings of `/api/v1` up to one of EMQX's numbered pages.

use flockmq_api::clients::listings::ListSessions;
use flockmq_api::clients::subscriptions::ListSubscriptions;
use flockmq_api::{ApiError, ErrorCode, Paging, Raw, Rows, Unreachable};
use flockmq_runtime::workers::WORKER_PREFIX;
use serde_json::{Value, json};

use super::paging::Parameters;
use crate::executor::context::Context;
use crate::resources::clients::listings::list_sessions;
use crate::resources::clients::subscriptions::list_subscriptions;
use crate::state::State;
use crate::state::emqx::PageEnd;

/// The fewest rows that are read at once. A list that ends within them has a `count`.
const BATCH_MIN: usize = 1_000;
const BATCH_MAX: usize = 10_000;
/// Most rows behind a page that are read only to count them. Callers poll for counts, and must not load the nodes.
const COUNTED_MAX: usize = 100_000;

/// A request for one of our listings, without its paging.
pub(super) enum Listing {
    Sessions(ListSessions),
    Subscriptions(ListSubscriptions),
}

impl Listing {
    fn name(&self) -> &'static str {
        match self {
            Self::Sessions(_) => "sessions",
            Self::Subscriptions(_) => "subscriptions",
        }
    }

    /// Reads one page from all nodes.
    async fn read(&self, context: &Context, paging: Paging) -> Result<Rows<Value>, ApiError> {
        match self {
            Self::Sessions(request) => {
                let page = list_sessions(context.clone(), ListSessions { paging, ..request.clone() }).await?;
                require_complete(context, &page.unreachable)?;
                Ok(Rows { rows: page.sessions.into_iter().map(Raw::into_json).collect(), next: page.next })
            }
            Self::Subscriptions(request) => {
                let page =
                    list_subscriptions(context.clone(), ListSubscriptions { paging, ..request.clone() })
                        .await?;
                require_complete(context, &page.unreachable)?;
                Ok(Rows {
                    rows: page.subscriptions.into_iter().map(Raw::into_json).collect(),
                    next: page.next,
                })
            }
        }
    }
}

/// The effort for the number of all rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Counting {
    /// It is known only if the list ends near the page.
    IfFree,
    /// The rows behind the page are read too. The following pages reuse the result.
    ToTheEnd,
}

/// The rows of a page, whether more follow, and the number of all if it is known.
pub(crate) type Walked = (Vec<Value>, bool, Option<usize>);

/// Reads a listing up to the wanted page. The filters of `listing` let each node leave out rows that `select` would.
pub(crate) async fn walk(
    context: &Context,
    listing: &Listing,
    wanted: &Parameters,
    counting: Counting,
    select: impl Fn(&Value) -> Option<Value>,
) -> Result<Walked, ApiError> {
    let emqx = context.emqx.as_ref();
    let start = emqx.and_then(|emqx| emqx.find_page_end(&wanted.position(listing.name(), wanted.offset())));
    let counts = counting == Counting::ToTheEnd && start.is_none();
    let earlier_count = start.as_ref().and_then(|cursor| cursor.count);
    let mut seen = if start.is_some() { wanted.offset() } else { 0 };
    let mut after = start.map(|cursor| cursor.after);
    let end = wanted.offset() + wanted.limit;
    let (mut page, mut last_key, mut read_behind) = (Vec::new(), None, 0);
    loop {
        let limit = if end < seen { BATCH_MAX } else { (end + 1 - seen).clamp(BATCH_MIN, BATCH_MAX) };
        let batch = listing.read(context, Paging { limit: Some(limit), after }).await?;
        for item in &batch.rows {
            read_behind += usize::from(end <= seen);
            let client = item["client"].as_str().unwrap_or_default();
            let Some(row) = select(item).filter(|_| !client.starts_with(WORKER_PREFIX)) else { continue };
            page.extend((wanted.offset()..end).contains(&seen).then_some(row));
            seen += 1;
            if seen == end {
                let filter = item["filter"].as_str();
                last_key =
                    Some(filter.map_or_else(|| client.to_owned(), |filter| format!("{client}\0{filter}")));
            }
        }
        after = batch.next;
        if after.is_none() || (end < seen && (!counts || COUNTED_MAX <= read_behind)) {
            break;
        }
    }
    let count = if after.is_none() { Some(seen) } else { earlier_count };
    if let Some((emqx, after)) = emqx.zip(last_key) {
        let count = count.filter(|_| counting == Counting::ToTheEnd);
        emqx.note_page_end(wanted.position(listing.name(), end), PageEnd { after, count });
    }
    Ok((page, end < seen, count))
}

/// Fails if a running node has not replied, because EMQX's responses cannot name a node that is missing.
pub(super) fn require_complete(state: &State, unreachable: &[Unreachable]) -> Result<(), ApiError> {
    let is_gone = |node: &Unreachable| {
        state.peers().iter().any(|peer| peer.id == node.id && matches!(peer.state, "down" | "left"))
    };
    match unreachable.iter().find(|node| !is_gone(node)) {
        Some(silent) => {
            let message =
                format!("the node {} does not respond: {}", json!(silent.name), json!(silent.reason));
            Err(ApiError::new(ErrorCode::Unavailable, message))
        }
        None => Ok(()),
    }
}

/// The text, if a listing would take it as a substring.
pub(crate) fn pattern(text: Option<&str>) -> Option<String> {
    text.filter(|it| (1..=256).contains(&it.len()) && !it.contains(['*', '?'])).map(str::to_owned)
}

pub(crate) fn has_values(wanted: &Parameters, row: &Value, fields: &[&str]) -> bool {
    let has = |field: &Value, value: &str| {
        field == value
            || (!field.is_null()
                && serde_json::from_str::<Value>(value).is_ok_and(|it| !it.is_string() && it == *field))
    };
    fields.iter().all(|name| wanted.admits(name, |value| has(&row[*name], value)))
}
