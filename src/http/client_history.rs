//! `GET /api/v1/clients/{id}/history`: one client's connections, last refusal and queue over all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::incidents::{Change, JournalEntry, Kind, remedy};
use flockmq_runtime::net::ask::{Method, encode_segment};
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::changes::Refusal;
use super::flock::{Audience, NODE, SCOPE, Unreachable};
use super::monitor::{Sighting, clock_behind_ms, unix_ms_of};
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;

const CONNECTED: &str = "connected";
const DISCONNECTED: &str = "disconnected";
const REFUSED: &str = "refused";

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, show);
}

/// The recent past of one client.
#[derive(Serialize, ToSchema)]
struct ClientHistory {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of that node.
    name: String,
    /// Its clock, in Unix milliseconds. All times are on this clock.
    now_ms: u64,
    /// The Client Identifier.
    client: String,
    /// The latest connects, disconnects and refusals, oldest first: up to 16 from each node.
    events: Vec<ClientEvent>,
    /// The latest refusal.
    last_refusal: Option<ClientRefusal>,
    /// The spans of five minutes in the last day in which messages waited for the client, oldest first.
    queue: Vec<ClientQueue>,
    /// The nodes that did not respond.
    unreachable: Vec<Unreachable>,
}

/// A connect, disconnect or refusal.
#[derive(Serialize, Deserialize, ToSchema)]
struct ClientEvent {
    /// The time, in Unix milliseconds.
    at_ms: u64,
    /// The name of the node.
    node: String,
    /// The id of the node.
    node_id: NodeId,
    /// `connected`, `disconnected` or `refused`.
    kind: String,
    /// The reason for a disconnect or refusal: `disconnect`, `connection_lost`, `node_down`, `node_left`, the name of
    /// a reason code, or a reason of the log. Empty for a connect.
    reason: String,
    /// The client's address, if it was recorded.
    address: Option<String>,
    /// The name of the other node at which the client was connected before this connect.
    from: Option<String>,
    /// The id of that node.
    from_id: Option<NodeId>,
}

/// A refused CONNECT.
#[derive(Serialize, Deserialize, ToSchema)]
struct ClientRefusal {
    /// The time, in Unix milliseconds.
    at_ms: u64,
    /// The name of the node.
    node: String,
    /// The id of the node.
    node_id: NodeId,
    /// The reason, as in the log.
    reason: String,
    /// Further details; may be empty.
    detail: String,
    /// The usual remedy; empty if the reason explains itself.
    remedy: String,
    /// The User Name that the client gave, if it is still known.
    user: Option<String>,
    /// The client's address.
    address: Option<String>,
}

/// The client's queue in a span of five minutes.
#[derive(Serialize, Deserialize, ToSchema)]
struct ClientQueue {
    /// The start of the span, in Unix milliseconds.
    at_ms: u64,
    /// The most messages that waited.
    longest: u32,
}

/// One node's part of the answer.
#[derive(Deserialize)]
struct Known {
    now_ms: u64,
    events: Vec<ClientEvent>,
    last_refusal: Option<ClientRefusal>,
    queue: Vec<ClientQueue>,
}

/// Get a client's recent past over all nodes.
#[utoipa::path(get, path = "/api/v1/clients/{id}/history",
    params(Scope, ("id" = String, Path, description = "The Client Identifier.")),
    responses((status = 200, description = "The history, which is empty for an unknown client.", body = ClientHistory)))]
async fn show(
    Shared(state): Shared<State>,
    id: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
) -> Result<Json<ClientHistory>, Refusal> {
    let Path(client) = id?;
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let audience = Audience::of(&state, &query)?;
    let (asked_ms, path) = (clock::unix_ms(), format!("/api/v1/clients/{}/history", encode_segment(&client)));
    let (replies, mut unreachable) = audience.ask(&Method::GET, &path).await;
    let mut parts: Vec<(i64, Known)> =
        audience.is_here.then(|| (0, own(&state, &client))).into_iter().collect();
    for reply in replies {
        match Known::deserialize(&reply.value) {
            Ok(part) => parts.push((clock_behind_ms(part.now_ms, asked_ms), part)),
            Err(_) => unreachable.push(Unreachable::lacking(&reply, "show a client's history")),
        }
    }
    let (mut events, mut refusals, mut queue) = (Vec::new(), Vec::new(), BTreeMap::<u64, u32>::new());
    for (behind_ms, part) in parts {
        let here = |at_ms: u64| at_ms.saturating_add_signed(behind_ms);
        events.extend(part.events.into_iter().map(|it| ClientEvent { at_ms: here(it.at_ms), ..it }));
        refusals.extend(part.last_refusal.map(|it| ClientRefusal { at_ms: here(it.at_ms), ..it }));
        for ClientQueue { at_ms, longest } in part.queue {
            queue.entry(at_ms).and_modify(|known| *known = longest.max(*known)).or_insert(longest);
        }
    }
    if audience.is_flock && query.get(NODE).is_none() {
        state.monitor.sightings(&client).into_iter().for_each(|sighting| add_sighting(&mut events, sighting));
    }
    Ok(Json(ClientHistory {
        id: state.identity.id,
        name: state.identity.name.clone(),
        now_ms: clock::unix_ms(),
        client,
        events: in_order(events),
        last_refusal: refusals.into_iter().max_by_key(|refusal| refusal.at_ms),
        queue: queue.into_iter().map(|(at_ms, longest)| ClientQueue { at_ms, longest }).collect(),
        unreachable,
    }))
}

impl ClientEvent {
    fn new(at_ms: u64, node_id: NodeId, node: &str, kind: &str, reason: &str) -> Self {
        let (node, kind, reason) = (node.to_owned(), kind.to_owned(), reason.to_owned());
        Self { at_ms, node, node_id, kind, reason, address: None, from: None, from_id: None }
    }
}

fn own(state: &State, client: &str) -> Known {
    let (incidents, admin) = (&state.metrics.incidents, state.broker.admin());
    let (node_id, node) = (state.identity.id, &state.identity.name);
    let entries = incidents.journal.of(client);
    let clocks @ (now, now_ms) = clock::both();
    let event = |JournalEntry { at, change, reason, address }: &JournalEntry| {
        let kind = match change {
            Change::Connected => CONNECTED,
            Change::Disconnected => DISCONNECTED,
            Change::Refused => REFUSED,
        };
        let address = address.map(|address| address.to_string());
        ClientEvent { address, ..ClientEvent::new(unix_ms_of(*at, clocks), node_id, node, kind, reason) }
    };
    let mut events: Vec<ClientEvent> = entries.iter().map(event).collect();
    // The journal may have lost the beginning of a connection that lasts.
    if events.iter().all(|event| event.kind != CONNECTED)
        && let Some(connection) = admin.listings.find_session(now, client).and_then(|it| it.connection)
    {
        let age = Duration::from_secs(connection.connected_seconds.unwrap_or_default());
        let at_ms = unix_ms_of(now.checked_sub(age).unwrap_or(now), clocks);
        events.push(ClientEvent {
            address: connection.address,
            ..ClientEvent::new(at_ms, node_id, node, CONNECTED, "")
        });
    }
    let last_refusal = events.iter().rfind(|event| event.kind == REFUSED).map(|event| {
        let trouble = incidents.last_of(client).filter(|trouble| trouble.kind == Kind::Refused);
        let (detail, user) = trouble.map(|trouble| (trouble.detail, trouble.user)).unwrap_or_default();
        let (reason, address) = (event.reason.clone(), event.address.clone());
        let remedy = remedy(&reason).to_owned();
        ClientRefusal {
            at_ms: event.at_ms,
            node: node.clone(),
            node_id,
            reason,
            detail,
            remedy,
            user,
            address,
        }
    });
    let queue = admin.backlogs.longest_queues(now_ms, client);
    let queue = queue.into_iter().map(|(at_ms, longest)| ClientQueue { at_ms, longest }).collect();
    Known { now_ms, events, last_refusal, queue }
}

/// Adds a connection at a node that cannot tell of it, because that node has died or restarted since.
fn add_sighting(events: &mut Vec<ClientEvent>, Sighting { node_id, node, at_ms, end }: Sighting) {
    let until_ms = end.map_or(u64::MAX, |(end_ms, _)| end_ms);
    if events.iter().any(|event| event.node_id == node_id && event.at_ms <= until_ms) {
        return;
    }
    // The client can be back at another node before the death is noticed.
    let back_ms =
        events.iter().filter(|it| it.kind == CONNECTED && at_ms < it.at_ms).map(|it| it.at_ms).min();
    events.push(ClientEvent::new(at_ms, node_id, &node, CONNECTED, ""));
    if let Some((end_ms, reason)) = end {
        let end_ms = back_ms.map_or(end_ms, |back_ms| end_ms.min(back_ms - 1));
        events.push(ClientEvent::new(end_ms, node_id, &node, DISCONNECTED, reason));
    }
}

/// Sorts the events of all nodes, and names the node from which each connect came.
fn in_order(mut events: Vec<ClientEvent>) -> Vec<ClientEvent> {
    // The sort is stable, so events of one node and one millisecond keep their order.
    events.sort_cold_by_key(|event| event.at_ms);
    // The new node reads the time of a takeover before the old node closes its connection.
    for at in 1..events.len() {
        let (first, second) = (&events[at - 1], &events[at]);
        if first.kind == CONNECTED && second.reason == "SessionTakenOver" && first.node_id != second.node_id {
            events[at].at_ms = events[at - 1].at_ms;
            events.swap(at - 1, at);
        }
    }
    let mut last: Option<(NodeId, String)> = None;
    for event in events.iter_mut().filter(|event| event.kind == CONNECTED) {
        let before = last.replace((event.node_id, event.node.clone()));
        (event.from_id, event.from) = before.filter(|(id, _)| *id != event.node_id).unzip();
    }
    events
}
