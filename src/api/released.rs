//! Recognises the errors of released nodes, which send no code.
//!
//! This is the only file that looks at the wording of FlockMQ's own errors. The texts are those of the releases, and so
//! never change.

use flockmq_runtime::net::ask::StatusCode;
use serde_json::Value;

use crate::error::{ApiError, ErrorCode};

/// Whether a peer's error means that its release does not have the route.
#[must_use]
pub fn lacks_route(error: &ApiError) -> bool {
    error.status == StatusCode::NOT_FOUND && !error.is_missing_object
}

/// Whether a node has refused an action for a bridge because its release does not know that action.
#[must_use]
pub fn lacks_bridge_action(error: &ApiError) -> bool {
    error.message.contains("unknown variant")
}

/// Whether a node of 0.2.0 has refused the parameter `files` of the list of users.
#[must_use]
pub fn cannot_list_password_files(message: &str) -> bool {
    message.contains("files")
}

/// Whether a node before 0.4.0 has refused an import because of its fields, such as `rule_sets`.
#[must_use]
pub fn lacks_import_fields(message: &str) -> bool {
    message.starts_with("expected {")
}

/// Whether a node has refused a password hash in an import. Nodes before 0.4.0 refuse the hashes of other brokers.
#[must_use]
pub fn refuses_hash(message: &str) -> bool {
    message.starts_with("hash of")
}

/// Whether a node has refused a step of a backup or a restore because its release does not know that step.
#[must_use]
pub fn lacks_backup_step(message: &str) -> bool {
    message.ends_with(flockmq_broker::backup::UNKNOWN_STEP)
}

/// Adds the code to the error of a released node, which this node relays to its own caller.
pub fn add_code(status: StatusCode, body: &mut Value) {
    if !status.is_success() && body["error"].is_string() && body["code"].is_null() {
        body["code"] = ErrorCode::of_status(status).name().into();
    }
}
