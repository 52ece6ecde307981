//! Traces, which record each step of one client, or of the messages on some topics, at all nodes.

use std::cmp::Reverse;

use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::trace::TraceStep;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{ApiError, ErrorCode};
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::{Limit, Targets};
use crate::route::{Role, Route};

const ABILITY: &str = "trace";

operation! {
    /// Start a trace on all nodes.
    ///
    /// The trace records each step of one client, or of the messages on some topics, and ends by itself.
    pub struct StartTrace {
        pub targets: Targets,
    }
    route = Route::post("/api/v1/traces", Role::Operator)
        .returns(200, "The trace is running.")
        .errors(&[
            (409, "Too many traces are running."),
            (502, "No node has started the trace."),
        ]);
    body = NewTrace;
    reply = TraceReply;
}

impl FanOut for StartTrace {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for StartTrace {
    fn merge(&self, gathered: Gathered<TraceReply>) -> Result<TraceReply, ApiError> {
        merge_trace(gathered, self.body.id.as_deref().unwrap_or_default())
    }
}

/// The order to start a trace.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TraceOrder)]
pub struct NewTrace {
    /// The Client Identifier to follow. Give this or `topic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = "lamp-7")]
    pub client: Option<String>,
    /// The Topic Filter to follow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The length of the trace; 300 if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 86400)]
    pub seconds: Option<u64>,
    /// The trace's id, 16 hexadecimal digits; a random one if omitted. A node that knows the id starts nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

operation! {
    /// Stop a trace on all nodes.
    ///
    /// Its steps stay readable.
    pub struct StopTrace {
        pub targets: Targets,
        /// The id of the trace.
        #[schema(pattern = "^[0-9a-f]{16}$")]
        pub id: String,
    }
    route = Route::delete("/api/v1/traces/{id}", Role::Operator)
        .returns(200, "The trace has ended.")
        .errors(&[
            (404, "No node has this trace."),
            (502, "No responding node has this trace."),
        ]);
    reply = TraceReply;
}

impl FanOut for StopTrace {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for StopTrace {
    fn merge(&self, gathered: Gathered<TraceReply>) -> Result<TraceReply, ApiError> {
        merge_trace(gathered, &self.id)
    }
}

/// One trace.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = TraceAnswer)]
pub struct TraceReply {
    /// The trace.
    pub trace: TraceInfo,
    /// The nodes that did not respond, or refused.
    pub unreachable: Vec<Unreachable>,
}

fn merge_trace(mut gathered: Gathered<TraceReply>, id: &str) -> Result<TraceReply, ApiError> {
    let unreachable = gathered.unreachable();
    match gathered.take_replies().map(|reply| reply.trace).reduce(TraceInfo::join) {
        Some(trace) => Ok(TraceReply { trace, unreachable }),
        None => Err(unknown_trace(id, unreachable)),
    }
}

/// The error for a trace that no responding node has.
#[must_use]
pub fn unknown_trace(id: &str, unreachable: Vec<Unreachable>) -> ApiError {
    if unreachable.is_empty() {
        return ApiError::missing(format!("trace {id}"));
    }
    let message = format!("no responding node has the trace {id}");
    ApiError { unreachable, ..ApiError::new(ErrorCode::NodeUnreachable, message) }
}

operation! {
    /// List the traces of all nodes.
    ///
    /// An ended trace stays for an hour, unless newer ones need its place.
    #[derive(Default)]
    pub struct ListTraces {
        pub targets: Targets,
    }
    route = Route::get("/api/v1/traces", Role::Operator)
        .returns(200, "The traces.");
    reply = TraceList;
}

impl FanOut for ListTraces {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for ListTraces {
    fn merge(&self, mut gathered: Gathered<TraceList>) -> Result<TraceList, ApiError> {
        let mut parts: Vec<TraceInfo> = gathered.take_replies().flat_map(|list| list.traces).collect();
        parts.sort_cold_by(|a, b| a.id.cmp(&b.id));
        let by_trace = parts.chunk_by(|a, b| a.id == b.id);
        let mut traces: Vec<TraceInfo> =
            by_trace.filter_map(|parts| parts.iter().cloned().reduce(TraceInfo::join)).collect();
        traces.sort_cold_by_key(|trace| Reverse(trace.started_ms));
        Ok(TraceList { traces, unreachable: gathered.unreachable() })
    }
}

/// The traces of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TraceList {
    /// The traces, newest first.
    pub traces: Vec<TraceInfo>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// A trace, summed up over the nodes that respond.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct TraceInfo {
    /// The id of the trace.
    pub id: String,
    /// The client that it follows.
    pub client: Option<String>,
    /// The Topic Filter that it follows.
    pub topic: Option<String>,
    /// Whether it still takes steps.
    pub running: bool,
    /// The start, in milliseconds since 1970.
    pub started_ms: u64,
    /// The length that was requested.
    pub seconds: u64,
    /// Seconds until it ends.
    pub seconds_left: u64,
    /// Steps so far.
    pub steps: u64,
    /// The oldest steps, which full buffers have overwritten.
    pub overwritten: u64,
    /// The names of the nodes that have the trace.
    pub nodes: Vec<String>,
}

impl TraceInfo {
    /// Adds another node's part. The start is that of the first node with the full length.
    #[must_use]
    pub fn join(mut self, other: Self) -> Self {
        if self.seconds < other.seconds {
            self.started_ms = other.started_ms;
            self.seconds = other.seconds;
        }
        self.running |= other.running;
        self.seconds_left = self.seconds_left.max(other.seconds_left);
        self.steps = self.steps.saturating_add(other.steps);
        self.overwritten = self.overwritten.saturating_add(other.overwritten);
        self.nodes.extend(other.nodes);
        self.nodes.sort_cold();
        self
    }
}

operation! {
    /// Read the steps of a trace.
    ///
    /// Pass each page's `cursor` to the next request, until `done` is true.
    pub struct ReadTrace {
        pub targets: Targets,
        /// The id of the trace.
        #[schema(pattern = "^[0-9a-f]{16}$")]
        pub id: String,
        /// The `cursor` of the previous page; the start if omitted.
        pub cursor: Option<String>,
        /// The maximum number of steps; 500 if omitted.
        pub limit: Option<Limit<2000>>,
    }
    route = Route::get("/api/v1/traces/{id}", Role::Operator)
        .returns(200, "The next steps.")
        .errors(&[
            (404, "No node has this trace."),
            (502, "No responding node has this trace."),
        ]);
    reply = TracePage;
}

impl FanOut for ReadTrace {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

operation! {
    /// Follow a trace.
    ///
    /// Each event has the name `steps`, and its id is the cursor. The stream ends after a page with `done`, or after
    /// 100 s; ask again with `Last-Event-ID`, as browsers do.
    pub struct FollowTrace {
        pub targets: Targets,
        /// The id of the trace.
        #[schema(pattern = "^[0-9a-f]{16}$")]
        pub id: String,
        /// The `cursor` of a page; the start if omitted.
        pub cursor: Option<String>,
    }
    route = Route::get("/api/v1/traces/{id}/events", Role::Operator)
        .returns(200, "Server-sent events; the `data` of each is one of these.")
        .media_types(&["text/event-stream"])
        .errors(&[
            (404, "No node has this trace."),
            (502, "No responding node has this trace."),
        ]);
    reply = TracePage;
}

/// The next steps of a trace.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TracePage {
    /// The trace.
    pub trace: TraceInfo,
    /// The steps of all nodes, in order.
    pub steps: Vec<TraceStep>,
    /// The `cursor` for the next request.
    pub cursor: String,
    /// Whether more steps are ready now.
    pub more: bool,
    /// Whether the trace has ended and this page has its last steps.
    pub done: bool,
    /// Steps before this page that were overwritten unread.
    pub missed: u64,
    /// The clock of the node that responds, in microseconds since 1970.
    pub now_us: u64,
    /// With `scope=node`: the time up to which the node has all its steps; null after the end.
    pub complete_us: Option<u64>,
    /// The nodes whose steps are missing from this page.
    pub unreachable: Vec<Unreachable>,
}
