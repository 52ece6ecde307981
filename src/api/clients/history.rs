//! One client's connections, last refusal and queue over all nodes.

use std::collections::BTreeMap;

use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::Targets;
use crate::route::{Role, Route};

operation! {
    /// Get a client's recent past over all nodes.
    pub struct GetClientHistory {
        pub targets: Targets,
        /// The Client Identifier.
        pub id: String,
    }
    route = Route::get("/api/v1/clients/{id}/history", Role::Viewer)
        .returns(200, "The history, which is empty for an unknown client.");
    reply = ClientHistory;
}

impl FanOut for GetClientHistory {
    const ABILITY: Option<&'static str> = Some("show a client's history");
}

impl Merge for GetClientHistory {
    fn merge(&self, gathered: Gathered<ClientHistory>) -> Result<ClientHistory, ApiError> {
        let unreachable = gathered.unreachable();
        let mut events = Vec::new();
        let mut refusals = Vec::new();
        let mut longest_queues: BTreeMap<u64, u32> = BTreeMap::new();
        for part in gathered.parts {
            let behind_ms = part.clock_behind_ms(part.reply.now_ms);
            let on_own_clock = |at_ms: u64| at_ms.saturating_add_signed(behind_ms);
            let history = part.reply;
            events.extend(
                history
                    .events
                    .into_iter()
                    .map(|event| ClientEvent { at_ms: on_own_clock(event.at_ms), ..event }),
            );
            refusals.extend(
                history
                    .last_refusal
                    .map(|refusal| ClientRefusal { at_ms: on_own_clock(refusal.at_ms), ..refusal }),
            );
            for ClientQueue { at_ms, longest } in history.queue {
                let known = longest_queues.entry(at_ms).or_default();
                *known = longest.max(*known);
            }
        }
        let mut merged = ClientHistory {
            id: gathered.id,
            name: gathered.name,
            now_ms: clock::unix_ms(),
            client: self.id.clone(),
            events,
            last_refusal: refusals.into_iter().max_by_key(|refusal| refusal.at_ms),
            queue: longest_queues
                .into_iter()
                .map(|(at_ms, longest)| ClientQueue { at_ms, longest })
                .collect(),
            unreachable,
        };
        merged.sort_events();
        Ok(merged)
    }
}

/// The recent past of one client.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientHistory {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of that node.
    pub name: String,
    /// Its clock, in Unix milliseconds. All times are on this clock.
    pub now_ms: u64,
    /// The Client Identifier.
    pub client: String,
    /// The latest connects, disconnects and refusals, oldest first: up to 16 from each node.
    pub events: Vec<ClientEvent>,
    /// The latest refusal.
    pub last_refusal: Option<ClientRefusal>,
    /// The spans of five minutes in the last day in which messages waited for the client, oldest first.
    pub queue: Vec<ClientQueue>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

impl ClientHistory {
    /// Sorts the events of all nodes, and names the node from which each connect came.
    pub fn sort_events(&mut self) {
        let events = &mut self.events;
        // The sort is stable, so events of one node and one millisecond keep their order.
        events.sort_cold_by_key(|event| event.at_ms);
        // The new node reads the time of a takeover before the old node closes its connection.
        for index in 1..events.len() {
            let first = &events[index - 1];
            let second = &events[index];
            let is_takeover = second.reason == "SessionTakenOver" && first.node_id != second.node_id;
            if first.kind == ClientEvent::CONNECTED && is_takeover {
                events[index].at_ms = events[index - 1].at_ms;
                events.swap(index - 1, index);
            }
        }
        let mut last_node: Option<(NodeId, String)> = None;
        for event in events.iter_mut().filter(|event| event.kind == ClientEvent::CONNECTED) {
            let before = last_node.replace((event.node_id, event.node.clone()));
            (event.from_id, event.from) = before.filter(|(id, _)| *id != event.node_id).unzip();
        }
    }
}

/// A connect, disconnect or refusal.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientEvent {
    /// The time, in Unix milliseconds.
    pub at_ms: u64,
    /// The name of the node.
    pub node: String,
    /// The id of the node.
    pub node_id: NodeId,
    /// `connected`, `disconnected` or `refused`.
    pub kind: String,
    /// The reason for a disconnect or refusal: `disconnect`, `connection_lost`, `node_down`, `node_left`, the name of
    /// a reason code, or a reason of the log. Empty for a connect.
    pub reason: String,
    /// The client's address, if it was recorded.
    pub address: Option<String>,
    /// The name of the other node at which the client was connected before this connect.
    pub from: Option<String>,
    /// The id of that node.
    pub from_id: Option<NodeId>,
}

impl ClientEvent {
    /// The `kind` of a connect.
    pub const CONNECTED: &str = "connected";
    /// The `kind` of a disconnect.
    pub const DISCONNECTED: &str = "disconnected";
    /// The `kind` of a refusal.
    pub const REFUSED: &str = "refused";

    /// An event without an address.
    #[must_use]
    pub fn new(at_ms: u64, node_id: NodeId, node: &str, kind: &str, reason: &str) -> Self {
        Self {
            at_ms,
            node: node.to_owned(),
            node_id,
            kind: kind.to_owned(),
            reason: reason.to_owned(),
            address: None,
            from: None,
            from_id: None,
        }
    }
}

/// A refused CONNECT.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientRefusal {
    /// The time, in Unix milliseconds.
    pub at_ms: u64,
    /// The name of the node.
    pub node: String,
    /// The id of the node.
    pub node_id: NodeId,
    /// The reason, as in the log.
    pub reason: String,
    /// Further details; may be empty.
    pub detail: String,
    /// The usual remedy; empty if the reason explains itself.
    pub remedy: String,
    /// The User Name that the client gave, if it is still known.
    pub user: Option<String>,
    /// The client's address.
    pub address: Option<String>,
}

/// The client's queue in a span of five minutes.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientQueue {
    /// The start of the span, in Unix milliseconds.
    pub at_ms: u64,
    /// The most messages that waited.
    pub longest: u32,
}
