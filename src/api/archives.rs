//! Archives that a node writes for download: a backup, or the doctor's bundle.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::operation;
use crate::route::{Role, Route};

operation! {
    /// Begin to write a backup of the cluster, or the doctor's bundle, for download.
    ///
    /// The node keeps the file for 30 minutes, or until the next archive is begun.
    pub struct BeginArchive {}
    route = Route::post("/api/v1/archives", Role::Operator)
        .returns(202, "The node has started writing the archive.")
        .errors(&[(409, "Another archive is being written, or the node is embedded in another application.")]);
    body = ArchiveRequest;
    reply = Archive;
}

/// The archive to write.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ArchiveOrder)]
pub struct ArchiveRequest {
    /// The contents.
    pub kind: ArchiveKind,
}

/// The contents of an archive.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ArchiveKind {
    /// The file of `flockmq backup create`.
    Backup,
    /// The file of `flockmq doctor --bundle`.
    Doctor,
}

/// An archive that is being written, is complete, or has failed.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Archive {
    /// The archive's id, which only this node knows.
    pub id: String,
    /// The size of the file, once it is complete.
    pub bytes: Option<u64>,
    /// The reason why there will be no file.
    pub error: Option<String>,
    /// Sentences about data that the file may lack.
    pub warnings: Vec<String>,
}

operation! {
    /// Get the state of an archive. The caller needs the right to make changes.
    pub struct GetArchive {
        /// The archive's id.
        pub id: String,
    }
    route = Route::get("/api/v1/archives/{id}", Role::Operator)
        .returns(200, "The state.")
        .errors(&[(404, "This node has no such archive.")]);
    reply = Archive;
}

operation! {
    /// Get up to 4 MiB of a complete archive. The caller needs the right to make changes.
    pub struct GetArchivePiece {
        /// The archive's id.
        pub id: String,
        /// The first byte; 0 by default.
        pub offset: Option<u64>,
    }
    route = Route::get("/api/v1/archives/{id}/file", Role::Operator)
        .returns(200, "The bytes; none at the end.")
        .media_types(&["application/octet-stream"])
        .errors(&[
            (404, "This node has no such archive."),
            (409, "The archive is not complete, or cannot be read."),
        ]);
    reply = String;
}
