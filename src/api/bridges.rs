//! The bridges and webhooks of the cluster, their dead letters, and the commands for their workers.

use std::collections::{BTreeMap, BTreeSet};

use flockmq_broker::{BridgeReport, FailedMessage};
use flockmq_mqtt::sorting::SortCold as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::{Limit, Scalar, Targets};
use crate::released;
use crate::route::{Role, Route};

const ABILITY: &str = "run bridges";

operation! {
    /// List the bridges and webhooks, with the state and the backlog of each worker.
    #[derive(Default)]
    pub struct ListBridges {
        pub targets: Targets,
    }
    route = Route::get("/api/v1/bridges", Role::Viewer)
        .returns(200, "All bridges.");
    reply = BridgeList;
}

impl FanOut for ListBridges {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for ListBridges {
    fn merge(&self, mut gathered: Gathered<BridgeList>) -> Result<BridgeList, ApiError> {
        let mut reports: Vec<BridgeReport> = gathered.take_replies().flat_map(|list| list.bridges).collect();
        // The first node that has a bridge in its configuration describes it. The others add their workers and counts.
        reports.sort_cold_by(|a, b| (a.nodes.is_empty(), &a.nodes).cmp(&(b.nodes.is_empty(), &b.nodes)));
        let mut bridges: BTreeMap<String, BridgeReport> = BTreeMap::new();
        for report in reports {
            let Some(bridge) = bridges.get_mut(&report.name) else {
                bridges.insert(report.name.clone(), report);
                continue;
            };
            bridge.failed += report.failed;
            bridge.sent += report.sent;
            bridge.received += report.received;
            bridge.nodes.extend(report.nodes);
            bridge.workers.extend(report.workers);
        }
        for bridge in bridges.values_mut() {
            bridge.workers.sort_cold_by_key(|worker| worker.number);
        }
        Ok(BridgeList { bridges: bridges.into_values().collect(), unreachable: gathered.unreachable() })
    }
}

operation! {
    /// Show one bridge or webhook.
    pub struct GetBridge {
        /// The bridge's name.
        #[schema(example = "cloud")]
        pub name: String,
        pub targets: Targets,
    }
    route = Route::get("/api/v1/bridges/{name}", Role::Viewer)
        .returns(200, "A list with this bridge.")
        .errors(&[(404, "No responding node has the bridge or its queue.")]);
    reply = BridgeList;
}

/// The bridges and webhooks.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BridgeList {
    /// The bridges, by name.
    pub bridges: Vec<BridgeReport>,
    /// The nodes whose workers are missing.
    pub unreachable: Vec<Unreachable>,
}

operation! {
    /// List the messages that a bridge has dead-lettered, with their errors.
    ///
    /// Payloads are for operators only. Other callers get empty ones.
    pub struct ListDeadLetters {
        /// The bridge's name.
        #[schema(example = "cloud")]
        pub name: String,
        /// The maximum number of messages; 100 by default.
        #[schema(format = "uint32")]
        pub limit: Option<Limit<1000>>,
        pub targets: Targets,
    }
    route = Route::get("/api/v1/bridges/{name}/failed", Role::Viewer)
        .returns(200, "The oldest dead letters.")
        .errors(&[(404, "No responding node has the bridge or its queue.")]);
    reply = DeadLetterList;
}

impl ListDeadLetters {
    /// The maximum number of messages.
    #[must_use]
    pub fn messages_max(&self) -> usize {
        self.limit.map_or(100, |limit| limit.0)
    }
}

impl FanOut for ListDeadLetters {
    const ABILITY: Option<&'static str> = Some("keep dead letters");
}

impl Merge for ListDeadLetters {
    fn merge(&self, mut gathered: Gathered<DeadLetterList>) -> Result<DeadLetterList, ApiError> {
        let mut merged =
            DeadLetterList { messages: Vec::new(), total: 0, unreachable: gathered.unreachable() };
        for list in gathered.take_replies() {
            merged.messages.extend(list.messages);
            merged.total += list.total;
        }
        merged.messages.sort_cold_by_key(|message| message.failed_ms);
        merged.messages.truncate(self.messages_max());
        Ok(merged)
    }
}

/// The dead letters of a bridge.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = FailedList)]
pub struct DeadLetterList {
    /// The oldest ones.
    pub messages: Vec<FailedMessage>,
    /// The number of all.
    pub total: u64,
    /// The nodes whose dead letters are missing.
    pub unreachable: Vec<Unreachable>,
}

operation! {
    /// Give an order to the workers of a bridge.
    ///
    /// `pause`, `resume`, `move` and `purge` apply to the workers and their queues, and `unpin` lets moved ones spread out
    /// again. `skip` sets aside the messages that are
    /// failing now, `retry` sends the dead letters again, and `purge_failed` drops them.
    pub struct CommandBridge {
        /// The bridge's name.
        #[schema(example = "cloud")]
        pub name: String,
        /// The action.
        pub action: BridgeAction,
        pub targets: Targets,
    }
    route = Route::post("/api/v1/bridges/{name}/{action}", Role::Operator)
        .returns(200, "The action has started; `done` says whether it is complete.")
        .errors(&[
            (404, "There is no such bridge, or no live node to move it to."),
            (409, "The node to move it to lacks the bridge, or several nodes have its name."),
        ]);
    body = BridgeCommandDetails;
    reply = BridgeOutcome;
}

impl FanOut for CommandBridge {
    const ABILITY: Option<&'static str> = Some(ABILITY);

    fn explain(&self, error: &ApiError) -> Option<String> {
        let reason = match self.action {
            BridgeAction::Unpin => "its version does not rebalance workers: upgrade it",
            _ => "its version keeps no dead letters: upgrade it, or move the worker",
        };
        released::lacks_bridge_action(error).then(|| reason.to_owned())
    }
}

impl Merge for CommandBridge {
    /// Leaves `done` false, because only the handler knows which workers the command must reach.
    fn merge(&self, mut gathered: Gathered<BridgeOutcome>) -> Result<BridgeOutcome, ApiError> {
        let mut merged = BridgeOutcome { unreachable: gathered.unreachable(), ..BridgeOutcome::default() };
        for outcome in gathered.take_replies() {
            merged.add(outcome);
        }
        Ok(merged)
    }
}

/// An order for the workers of a bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "`CommandBridge` describes the actions")]
pub enum BridgeAction {
    Pause,
    Resume,
    Purge,
    Move,
    Unpin,
    Retry,
    Skip,
    PurgeFailed,
}

impl Scalar for BridgeAction {
    fn json_schema() -> Value {
        json!(<Self as utoipa::PartialSchema>::schema())
    }

    fn parse(_: &str, text: &str) -> Result<Self, ApiError> {
        // Released nodes recognise an action that their peer lacks by serde's wording.
        serde_json::from_value(text.into())
            .map_err(|error| ApiError::bad_request(format!("Invalid URL: {error}")))
    }

    fn text(&self) -> String {
        json!(self).as_str().unwrap_or_default().to_owned()
    }
}

/// The details of an order.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BridgeOrder)]
pub struct BridgeCommandDetails {
    /// For `move`: the name, id or short id of the node that is to run the workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// For `retry` and `purge_failed`: the id of one message. Without it, they apply to all dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

/// The result of an order.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct BridgeOutcome {
    /// Whether the order has reached every worker and, for `move`, all have arrived.
    pub done: bool,
    /// The numbers of the workers that it has reached.
    pub workers: BTreeSet<u16>,
    /// The messages and events that `purge` or `purge_failed` has dropped.
    pub purged: u64,
    /// The dead letters that `retry` has queued again.
    #[serde(default)]
    pub retried: u64,
    /// The nodes that have not confirmed the order.
    pub unreachable: Vec<Unreachable>,
}

impl BridgeOutcome {
    /// Adds the workers and the counts of another node, or of another attempt.
    pub fn add(&mut self, other: Self) {
        self.workers.extend(other.workers);
        self.purged += other.purged;
        self.retried += other.retried;
    }
}
