//! The lists of connected clients and of sessions.

use std::sync::Arc;
use std::time::Duration;

use flockmq_api::clients::listings::{ClientPage, ListClients, ListSessions, SessionPage, SessionRow};
use flockmq_api::{ApiError, ErrorCode, Paging, Raw, Rows};
use flockmq_broker::{ClientRank, Page, Pattern, SessionListing, SessionQuery, TrafficCounts};
use flockmq_cluster::Identity;
use flockmq_runtime::net::clock;

use crate::executor::context::Context;
use crate::executor::targets::TargetNodes;
use crate::state::State;

/// The time over which the rates of a sorted list are measured.
const RATE_WINDOW: Duration = Duration::from_secs(1);

pub(super) async fn list_clients(context: Context, request: ListClients) -> Result<ClientPage, ApiError> {
    let query = session_query(&request.client, &request.user, Some(true), request.slow)?;
    check_sorting(request.sort, &request.paging)?;
    let local = async {
        let Rows { rows, next } =
            read_sessions(&context, query, request.sort, request.paging.page()?).await?;
        let Identity { id, name, .. } = context.identity.clone();
        Ok(ClientPage { id, name, clients: rows, next, unreachable: Vec::new() })
    };
    TargetNodes::select(&context, &request.targets)?.run(&request, local).await
}

pub(crate) async fn list_sessions(context: Context, request: ListSessions) -> Result<SessionPage, ApiError> {
    let query = session_query(&request.client, &request.user, request.connected, request.slow)?;
    check_sorting(request.sort, &request.paging)?;
    let local = async {
        let Rows { rows, next } =
            read_sessions(&context, query, request.sort, request.paging.page()?).await?;
        let Identity { id, name, .. } = context.identity.clone();
        Ok(SessionPage { id, name, sessions: rows, next, unreachable: Vec::new() })
    };
    TargetNodes::select(&context, &request.targets)?.run(&request, local).await
}

fn session_query(
    client: &Option<String>,
    user: &Option<String>,
    connected: Option<bool>,
    slow: Option<bool>,
) -> Result<SessionQuery, ApiError> {
    Ok(SessionQuery {
        client: parse_pattern("client", client)?,
        user: parse_pattern("user", user)?,
        connected,
        slow,
    })
}

fn check_sorting(sort: Option<ClientRank>, paging: &Paging) -> Result<(), ApiError> {
    if sort.is_some() && paging.after.is_some() {
        return Err(ApiError::bad_request(
            "a sorted list has only one page: raise limit instead of passing after",
        ));
    }
    Ok(())
}

async fn read_sessions(
    state: &State,
    query: SessionQuery,
    sort: Option<ClientRank>,
    page: Page,
) -> Result<Rows<Raw<SessionRow>>, ApiError> {
    if let Some(rank) = sort {
        return rank_sessions(state, query, rank, page.limit()).await;
    }
    let broker = Arc::clone(&state.broker);
    let owner = state.identity.clone();
    let read = move || {
        let listed = broker.admin().listings.list_sessions(clock::now(), &query, &page);
        let rows = listed.rows.into_iter().map(|session| Raw::new(&session_row(session, &owner))).collect();
        Rows { rows, next: listed.next }
    };
    state.readers.read(read).await
}

/// Measures the traffic of this node's clients, and returns the first `limit` of them.
async fn rank_sessions(
    state: &State,
    query: SessionQuery,
    rank: ClientRank,
    limit: usize,
) -> Result<Rows<Raw<SessionRow>>, ApiError> {
    let busy = |_| ApiError::new(ErrorCode::Busy, "too many measurements at once");
    let _permit = state.examinations.try_acquire().map_err(busy)?;
    let broker = Arc::clone(&state.broker);
    let counted = query.clone();
    let before = state
        .readers
        .read(move || TrafficCounts::new(&broker.admin().listings, clock::now(), &counted))
        .await?;
    tokio::time::sleep(RATE_WINDOW).await;
    let broker = Arc::clone(&state.broker);
    let ranked = state
        .readers
        .read(move || before.rank(&broker.admin().listings, clock::now(), (&query, rank), limit))
        .await?;
    let row = |(session, traffic)| {
        Raw::new(&SessionRow { traffic: Some(traffic), ..session_row(session, &state.identity) })
    };
    Ok(Rows { rows: ranked.into_iter().map(row).collect(), next: None })
}

pub(super) fn session_row(session: SessionListing, owner: &Identity) -> SessionRow {
    SessionRow { node: owner.name.clone(), node_id: owner.id, copies: None, traffic: None, row: session }
}

/// Parses the optional parameter with this name.
pub(super) fn parse_pattern(name: &str, text: &Option<String>) -> Result<Option<Pattern>, ApiError> {
    text.as_deref().map(Pattern::parse).transpose().map_err(|error| ApiError::bad_field(name, error))
}
