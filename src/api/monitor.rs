//! The history, the events and the alarms of the cluster, and the reports in which the nodes exchange them.

use std::collections::BTreeMap;

use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Unreachable};
use crate::operation::{Step, operation};
use crate::released;
use crate::route::{Role, Route};

operation! {
    /// List the alarms of all nodes.
    pub struct ListAlarms {}
    route = Route::get("/api/v1/alarms", Role::Viewer)
        .returns(200, "The alarms, each with a remedy.")
        .refuses_unknown_parameters(true);
    reply = AlarmList;
}

/// The alarms of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct AlarmList {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of that node.
    pub name: String,
    /// Its clock, in Unix milliseconds.
    pub now_ms: u64,
    /// The alarms: critical ones first, then the oldest.
    pub alarms: Vec<Alarm>,
    /// The nodes whose own alarms are not known.
    pub unreachable: Vec<Unreachable>,
}

/// A problem that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// The kind of alarm, such as `node_down`. Names do not change between releases.
    pub name: String,
    /// `critical` or `warning`.
    pub severity: String,
    /// The name of the node that the alarm is about.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    /// A drop reason, limit or file that tells alarms of one name and node apart; often empty.
    pub subject: String,
    /// The beginning, in Unix milliseconds.
    pub since_ms: u64,
    /// The names of the nodes that report the alarm.
    pub seen_by: Vec<String>,
    /// The problem, in a sentence or two.
    pub text: String,
    /// The step that ends it.
    pub remedy: String,
}

operation! {
    /// Get the recent past of all nodes.
    #[derive(Default)]
    pub struct GetHistory {
        /// `second` for the last 10 minutes, which is the default, or `minute` for the last day.
        #[schema(pattern = "^(second|minute)$")]
        pub step: Option<String>,
        /// Omits the samples and events before this Unix time.
        pub since: Option<u64>,
    }
    route = Route::get("/api/v1/history", Role::Viewer)
        .returns(200, "The samples and events.");
    reply = ClusterHistory;
}

/// The past of the cluster. Each array of a node is as long as `times`.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = History)]
pub struct ClusterHistory {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of that node.
    pub name: String,
    /// Its clock, in Unix milliseconds. All times are on this clock.
    pub now_ms: u64,
    /// The width of a step: 1 or 60.
    pub step_seconds: u64,
    /// The start of each step, in Unix seconds.
    pub times: Vec<u64>,
    /// This node, then the others. A node that is gone is listed while it has samples.
    pub nodes: Vec<HistoryNode>,
    /// The events of the same time, oldest first.
    pub events: Vec<ClusterEvent>,
    /// The nodes whose newest samples are missing.
    pub unreachable: Vec<Unreachable>,
}

/// The past of one node. `null` stands for a step without a sample.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct HistoryNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// Whether it is the node that responds.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// `live`, `joining`, `draining`, `suspect`, `down`, `left` or `forgotten`.
    pub state: String,
    /// Messages that clients published in each step.
    pub received: Vec<Option<u32>>,
    /// Copies that were handed to clients in each step.
    pub delivered: Vec<Option<u32>>,
    /// Connections that were refused in each step.
    pub refused: Vec<Option<u32>>,
    /// The most deliveries that waited in queues.
    pub queued: Vec<Option<u32>>,
    /// Connected clients at the end of each step.
    pub connected: Vec<Option<u32>>,
    /// Sessions without a connection at the end of each step.
    pub away: Vec<Option<u32>>,
    /// Slow subscribers at the end of each step.
    pub slow: Vec<Option<u32>>,
    /// Dropped deliveries in each step, by reason.
    pub losses: BTreeMap<String, Vec<u32>>,
    /// Clients that connected in each step, by the id of the node at which they were before.
    pub arrivals: BTreeMap<String, Vec<u32>>,
    /// The progress of the node's drain.
    #[schema(value_type = Option<flockmq_broker::DrainReport>)]
    pub drain: Option<Value>,
}

/// An event of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = FlockEvent)]
pub struct ClusterEvent {
    /// The time, in Unix milliseconds.
    pub at_ms: u64,
    /// `node_started`, `node_joined`, `node_suspect`, `node_down`, `node_back`, `node_left`, `node_forgotten`,
    /// `drain_begun`, `drain_ended`, `partition_suspected`, `partition_healed`, `alarm_raised` or `alarm_cleared`.
    pub kind: String,
    /// The name of the node that the event is about.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    /// The name of the alarm that was raised or cleared.
    pub alarm: Option<String>,
    /// The event as a sentence.
    pub text: String,
}

impl ClusterEvent {
    /// An event whose sentence is the node's name and `predicate`.
    #[must_use]
    pub fn new(at_ms: u64, kind: &str, node_id: NodeId, node: &str, predicate: &str) -> Self {
        let text = format!("{node} {predicate}.");
        Self { at_ms, kind: kind.to_owned(), node: node.to_owned(), node_id, alarm: None, text }
    }
}

operation! {
    /// Follow the cluster.
    ///
    /// Each second brings an event `history` with the last five seconds. An event `alarms`, with the response of
    /// `/api/v1/alarms`, comes at first and after each change. The stream ends after 100 seconds.
    pub struct FollowCluster {}
    route = Route::get("/api/v1/events", Role::Viewer)
        .returns(200, "Server-sent events; the `data` of each is one of these.")
        .media_types(&["text/event-stream"])
        .refuses_unknown_parameters(true);
    reply = FollowEvent;
}

/// The data of an event `history` or `alarms`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[allow(missing_docs, reason = "the variants need no words")]
pub enum FollowEvent {
    History(ClusterHistory),
    Alarms(AlarmList),
}

operation! {
    /// Get this node's news for a peer.
    ///
    /// Nodes use this among themselves. Other callers want `/api/v1/history` and `/api/v1/alarms`.
    #[derive(Default)]
    pub struct GetHistoryReport {
        /// The incarnation that the cursors belong to.
        pub incarnation: Option<u64>,
        /// The first second that is wanted, in Unix seconds.
        pub since: Option<u64>,
        /// The `events_next` of the last report.
        pub events: Option<u64>,
        /// The `connects_next` of the last report.
        pub connects: Option<u64>,
        /// The id of a peer whose report is to be fetched now.
        pub news_of: Option<String>,
    }
    route = Route::get("/api/v1/history/report", Role::Viewer)
        .returns(200, "The changes since the last report.");
    reply = HistoryReport;
}

impl FanOut for GetHistoryReport {
    const ABILITY: Option<&'static str> = None;

    fn explain(&self, error: &ApiError) -> Option<String> {
        let reason = "it runs an earlier release, which keeps no history and no alarms";
        released::lacks_route(error).then(|| reason.to_owned())
    }
}

/// The news of one node for a peer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct HistoryReport {
    /// The id of the node that responds.
    pub id: NodeId,
    /// Its incarnation. The cursors of another incarnation count as 0.
    pub incarnation: u64,
    /// Its clock, in Unix milliseconds.
    pub now_ms: u64,
    /// The samples by the second.
    pub seconds: Vec<HistorySample>,
    /// The samples by the minute.
    pub minutes: Vec<HistorySample>,
    /// The events that only this node can know.
    pub events: Vec<ClusterEvent>,
    /// The cursor for the next events.
    pub events_next: u64,
    /// Connects in Base64, each as 8 bytes of a hash of the Client Identifier and 8 bytes of Unix milliseconds.
    pub connects: String,
    /// The cursor for the next connects.
    pub connects_next: u64,
    /// All alarms of the node.
    pub alarms: Vec<Alarm>,
    /// The progress of its drain.
    #[schema(value_type = Option<flockmq_broker::DrainReport>)]
    pub drain: Option<Value>,
}

/// One second or minute of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct HistorySample {
    /// The start of the step, in Unix seconds.
    pub time: u64,
    /// Messages that clients published.
    pub received: u32,
    /// Copies that were handed to clients.
    pub delivered: u32,
    /// Connections that were refused.
    pub refused: u32,
    /// The most deliveries that waited in queues.
    pub queued: u32,
    /// Connected clients at the end.
    pub connected: u32,
    /// Sessions without a connection at the end.
    pub away: u32,
    /// Slow subscribers at the end.
    pub slow: u32,
    /// Dropped deliveries, as pairs of reason and count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Vec<serde_json::Value>>)]
    pub losses: Vec<(String, u32)>,
    /// Clients that came from other nodes, as pairs of node id and count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Vec<serde_json::Value>>)]
    pub arrivals: Vec<(NodeId, u32)>,
}

/// Asks a peer for the samples that it has kept of a node or, with `None`, for the cluster's events.
#[derive(Serialize, Deserialize)]
pub struct GetPast(pub Option<NodeId>);

impl Step for GetPast {
    const NAME: &'static str = "history/past";
    const ROLE: Role = Role::Viewer;

    type Reply = Past;
}

/// One node's knowledge of another, or of the cluster.
#[derive(Default, Serialize, Deserialize)]
pub struct Past {
    /// The name of the node that the samples are about.
    pub name: String,
    /// Its samples by the second.
    pub seconds: Vec<HistorySample>,
    /// Its samples by the minute.
    pub minutes: Vec<HistorySample>,
    /// The events of the cluster.
    pub events: Vec<ClusterEvent>,
    /// The nodes that are gone, and cannot report their own past.
    pub gone: Vec<NodeId>,
}
