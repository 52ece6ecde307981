//! The requests of `flockmq backup`, which opens a job on all nodes and then sends its steps to each.

use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::operation;
use crate::route::{Role, Route};

/// The maximum size of the request for a step, which has the step in Base64.
pub const STEP_BODY_BYTES_MAX: usize = flockmq_broker::backup::STEP_BYTES_MAX / 2 * 3;

operation! {
    /// Open a backup or a restore on all nodes.
    ///
    /// This is the first request of `flockmq backup`. A node gives the job up after 30 s without a step.
    pub struct OpenBackup {}
    route = Route::post("/api/v1/backups", Role::Operator)
        .returns(200, "The job is open.")
        .errors(&[
            (409, "Another job is running, or a node is joining or suspect. Try again."),
            (502, "A node is down, does not respond, or runs an earlier release."),
        ]);
    body = BackupRequest;
    reply = BackupJob;
}

/// The job to open.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BackupOrder)]
pub struct BackupRequest {
    /// `create` or `restore`.
    #[schema(example = "create")]
    pub action: String,
}

/// An open backup or restore.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BackupJob {
    /// The job's id.
    pub id: String,
    /// The nodes that take part.
    pub nodes: Vec<BackupNode>,
    /// The nodes that have left the cluster, and take no part.
    pub left: Vec<BackupNode>,
}

/// A node of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BackupNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's name, with its short id if the name is shared.
    pub name: String,
}

operation! {
    /// Run one step of a backup or a restore on one node.
    pub struct RunBackupStep {
        /// The job's id.
        pub id: String,
        /// The node's id.
        pub node: String,
    }
    route = Route::put("/api/v1/backups/{id}/{node}", Role::Operator)
        .returns(200, "The node's reply.")
        .media_types(&["application/octet-stream"])
        .errors(&[
            (409, "The node does not know the job, or cannot continue it."),
            (502, "The node does not respond."),
        ])
        .describe_body("JSON of at most 1.5 MiB.");
    body = EncodedBackupStep;
    reply = String;
}

/// One step of a job.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BackupStepOrder)]
pub struct EncodedBackupStep {
    /// The step, in Base64. Its encoding is private to `flockmq backup`, and begins with a version.
    pub step: String,
}

operation! {
    /// End a backup or a restore on all nodes, whether it is complete or not.
    pub struct CloseBackup {
        /// The job's id.
        pub id: String,
    }
    route = Route::delete("/api/v1/backups/{id}", Role::Operator)
        .returns(200, "No responding node has the job any more.");
    reply = BackupClosed;
}

/// A job that has ended.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct BackupClosed {
    /// The job's id.
    pub closed: String,
}
