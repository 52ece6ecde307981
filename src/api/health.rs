//! The health checks and the metrics.

use flockmq_cluster::Concern;
use serde::Serialize;
use utoipa::ToSchema;

use crate::operation::operation;
use crate::route::{Role, Route};

operation! {
    /// Check that the process responds, and can continue without a restart.
    pub struct CheckLive {}
    route = Route::get("/health/live", Role::Probe)
        .returns(200, "The word `live`.")
        .media_types(&["text/plain"])
        .also_returns(&[(503, "The reason for a restart.")]);
    reply = String;
}

operation! {
    /// Check that the node takes clients.
    #[derive(Default)]
    pub struct CheckReady {
        /// With `404`, a ready node returns that status while a rebalance should send it no new clients.
        #[schema(pattern = "^404$")]
        pub rebalance: Option<String>,
    }
    route = Route::get("/health/ready", Role::Probe)
        .returns(200, "The node is ready.")
        .also_returns(&[
            (404, "The node is ready, and has its share of the clients."),
            (503, "The node is not ready."),
        ])
        .errors(&[(400, "`rebalance` has another value.")]);
    reply = ReadinessReport;
}

/// The readiness of a node, and problems of the cluster, which do not affect it.
#[derive(Default, Serialize, ToSchema)]
pub struct ReadinessReport {
    /// Whether the node takes clients.
    pub ready: bool,
    /// The reasons why it does not, each a sentence.
    pub reasons: Vec<String>,
    /// Deliveries that the ledger cannot account for; 0 unless there is a bug.
    pub ledger_difference: i64,
    /// Whether a node is missing that did not say goodbye.
    pub partition_suspected: bool,
    /// Whether this node's sessions have fewer replicas than `sessions.copies`.
    pub below_copies: bool,
    /// The nodes that are missing or have an alarm.
    pub peers: Vec<Concern>,
}

operation! {
    /// Get this node's metrics.
    ///
    /// The format is OpenMetrics, unless `Accept` prefers `text/plain`.
    pub struct GetMetrics {}
    route = Route::get("/metrics", Role::Viewer)
        .returns(200, "The metrics.")
        .media_types(&["application/openmetrics-text", "text/plain"]);
    reply = String;
}
