//! `GET /api/v1/search/clients`: the clients whose name, user or address has a given part, and their numbers by state.

use std::time::Duration;

use axum::http::StatusCode;
use flockmq_api::clients::search::{SearchClients, SearchCounts, SearchPage, SearchRow};
use flockmq_api::{ApiError, Merge as _, PeerFailure, Raw};
use flockmq_broker::{Page, Pattern, SessionListing, SessionQuery};
use flockmq_cluster::Identity;
use flockmq_runtime::incidents;
use flockmq_runtime::incidents::Fingerprint;
use flockmq_runtime::net::clock;

use super::listings::parse_pattern;
use crate::executor::context::Context;
use crate::executor::targets::TargetNodes;
use crate::state::State;
use crate::state::monitor::unix_ms_of;

/// Time for which a refused client is listed.
const REFUSED_FOR: Duration = Duration::from_secs(600);

pub(crate) async fn search_clients(context: Context, request: SearchClients) -> Result<SearchPage, ApiError> {
    let search = ClientSearch::new(&request)?;
    let nodes = TargetNodes::select(&context, &request.targets)?;
    let reader = context.clone();
    let mut gathered = nodes.gather(&request, context.readers.read(move || search.run(&reader))).await?;
    // A peer of an earlier release refuses `find`, and can at least search the client IDs.
    let has_refused = |failure: &PeerFailure| failure.refusal_with(StatusCode::BAD_REQUEST).is_some();
    if request.find.is_some() && gathered.failures.iter().any(has_refused) {
        let by_id = SearchClients { client: request.find.clone(), find: None, ..request.clone() };
        for part in nodes.ask_peers(&by_id).await.parts {
            if let Some(index) = gathered
                .failures
                .iter()
                .position(|failure| failure.node.id == part.id && has_refused(failure))
            {
                gathered.failures.remove(index);
                gathered.parts.push(part);
            }
        }
    }
    request.merge(gathered)
}

/// The parameters of a search.
struct ClientSearch {
    /// The pattern for identifier, user and address.
    text: Option<Pattern>,
    sessions: SessionQuery,
    /// Whether the refused clients are listed in place of the sessions.
    lists_refused: bool,
    page: Page,
    after: String,
}

impl ClientSearch {
    fn new(request: &SearchClients) -> Result<Self, ApiError> {
        let client = parse_pattern("client", &request.client)?;
        let text = request.find.as_deref().map(Pattern::parse_any_case);
        let text = text.transpose().map_err(|error| ApiError::bad_request(format!("find: {error}")))?;
        if client.is_some() && text.is_some() {
            return Err(ApiError::bad_request("client and find cannot be combined"));
        }
        let all = SessionQuery { client, ..SessionQuery::default() };
        let sessions = match request.state.as_deref() {
            None | Some("all" | "refused") => all,
            Some("connected") => SessionQuery { connected: Some(true), ..all },
            Some("away") => SessionQuery { connected: Some(false), ..all },
            Some("slow") => SessionQuery { slow: Some(true), ..all },
            Some(_) => {
                return Err(ApiError::bad_request("state must be all, connected, away, slow or refused"));
            }
        };
        let after = request.paging.after.clone().unwrap_or_default();
        Ok(Self {
            text,
            sessions,
            lists_refused: request.state.as_deref() == Some("refused"),
            page: request.paging.page()?,
            after,
        })
    }

    /// Counts and lists this node's clients.
    fn run(&self, state: &State) -> SearchPage {
        let (now, listings, Self { sessions, page, .. }) =
            (clock::now(), &state.broker.admin().listings, self);
        let (counted, listed) = match &self.text {
            Some(text) => listings.search_sessions(now, text, sessions, page),
            None => (
                listings.count_sessions(sessions.client.as_ref()),
                listings.list_sessions(now, sessions, page),
            ),
        };
        let refused = self.refused(state);
        let counts = SearchCounts {
            all: counted.connected + counted.away,
            connected: counted.connected,
            away: counted.away,
            slow: counted.slow,
            refused: refused.len() as u64,
        };
        let (clients, next) = if self.lists_refused {
            let later = &refused[refused.partition_point(|row| row.client <= self.after)..];
            let next = (page.limit() < later.len()).then(|| later[page.limit() - 1].client.clone());
            (later.iter().take(page.limit()).map(Raw::new).collect(), next)
        } else {
            (
                listed.rows.into_iter().map(|session| Raw::new(&row_of_session(state, session))).collect(),
                listed.next,
            )
        };
        let refused_hashes = Some(refused.iter().map(|row| Fingerprint::of(&row.client).0).collect());
        let total = u64::try_from(state.metrics.sessions.get()).unwrap_or_default();
        let Identity { id, name, .. } = state.identity.clone();
        SearchPage { id, name, total, counts, clients, next, unreachable: Vec::new(), refused_hashes }
    }

    /// The matching clients that this node has refused and that no node has let in since, sorted by name.
    fn refused(&self, state: &State) -> Vec<SearchRow> {
        let (incidents, clocks) = (&state.metrics.incidents, clock::both());
        let is_named = |name: &str| self.sessions.client.as_ref().is_none_or(|pattern| pattern.matches(name));
        let row = |(client, reason): (String, &'static str)| {
            let incidents::Trouble { user, address, .. } = incidents.last_of(&client)?;
            let at_ms = unix_ms_of(incidents.journal.of(&client).last()?.at, clocks);
            let is_wanted =
                self.text.as_ref().is_none_or(|it| it.matches_client(&client, user.as_deref(), address));
            let is_in = state.monitor.has_connected_elsewhere(&client, state.identity.id, at_ms);
            (is_wanted && !is_in).then(|| SearchRow {
                client,
                node: state.identity.name.clone(),
                node_id: state.identity.id,
                state: "refused".to_owned(),
                queued: 0,
                queued_max: 0,
                reason: Some(reason.to_owned()),
                refused_ms_ago: Some(clocks.1.saturating_sub(at_ms)),
                user,
                address: address.map(|address| address.to_string()),
            })
        };
        incidents.refused_within(clocks.0, REFUSED_FOR, is_named).into_iter().filter_map(row).collect()
    }
}

fn row_of_session(state: &State, session: SessionListing) -> SearchRow {
    let client_state = match (session.connected, session.slow_seconds) {
        (true, Some(_)) => "slow",
        (true, None) => "connected",
        (false, _) => "away",
    };
    SearchRow {
        client: session.client,
        node: state.identity.name.clone(),
        node_id: state.identity.id,
        state: client_state.to_owned(),
        queued: session.queued,
        queued_max: session.queued_max,
        reason: None,
        refused_ms_ago: None,
        user: session.user,
        address: session.connection.and_then(|connection| connection.address),
    }
}
