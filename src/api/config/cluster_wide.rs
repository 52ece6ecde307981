//! The cluster-wide configuration. Every running node validates a change before it is written.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::cluster::maintenance::NodeOutcome;
use crate::operation::{Step, operation};
use crate::route::{Role, Route};

operation! {
    /// Get the cluster-wide configuration, without its secrets.
    pub struct ExportConfig {}
    route = Route::get("/api/v1/config/export", Role::Operator)
        .returns(200, "The entries.")
        .errors(&[(409, "This node does not use the cluster-wide configuration.")]);
    reply = ConfigExport;
}

/// The cluster-wide configuration, without its secrets.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigExport {
    /// The number of the newest revision; 0 if there is none.
    pub revision: u64,
    /// The entries as a file. Applying it keeps the hidden values as they are.
    pub toml: String,
    /// The same entries, one by one.
    pub entries: Vec<ConfigEntry>,
}

/// One key, one named section, or one list of unnamed sections.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigEntry {
    /// The name, such as `mqtt.max_qos`, `bridge.kafka` or `rewrite`.
    pub key: String,
    /// The value.
    pub value: Value,
}

operation! {
    /// List the latest changes of the cluster-wide configuration.
    pub struct GetConfigHistory {}
    route = Route::get("/api/v1/config/history", Role::Operator)
        .returns(200, "The revisions.")
        .errors(&[(409, "This node does not use the cluster-wide configuration.")]);
    reply = ConfigHistory;
}

/// The kept revisions.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ConfigHistory {
    /// The revisions, newest first.
    pub revisions: Vec<ConfigRevision>,
}

/// One change in the history.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigRevision {
    /// Its number. Changes that were made at the same time on different nodes can share one.
    pub revision: u64,
    /// Its time, in Unix milliseconds.
    pub at_ms: u64,
    /// The node that took it.
    pub node: String,
    /// The operator who made it.
    pub user: String,
    /// The command, without any value.
    pub action: String,
    /// The differences to the revision before it; none for the oldest, once earlier ones have been dropped.
    pub changes: Vec<ConfigDifference>,
}

operation! {
    /// Set everything that a TOML file has, on all nodes.
    pub struct ApplyConfig {}
    route = Route::post("/api/v1/config/apply", Role::Operator)
        .returns(200, "The change is made.")
        .errors(&[(409, "A node rejects the change, or is unreachable. Nothing has changed.")]);
    body = ConfigFile;
    reply = ConfigOutcome;
}

/// A file to apply.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ApplyOrder)]
pub struct ConfigFile {
    /// The text of the file.
    pub toml: String,
    /// Its name, for errors and the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Whether the entries that it lacks are removed.
    #[serde(default)]
    pub prune: bool,
    /// The sections, such as `mqtt`, from which they are removed even without `prune`.
    #[serde(default)]
    pub prune_sections: Vec<String>,
    /// Whether the nodes only validate the change.
    #[serde(default)]
    pub dry_run: bool,
}

operation! {
    /// Set one key on all nodes.
    pub struct SetConfigKey {}
    route = Route::post("/api/v1/config/set", Role::Operator)
        .returns(200, "The change is made.")
        .errors(&[(409, "A node rejects the change, or is unreachable. Nothing has changed.")]);
    body = KeyToSet;
    reply = ConfigOutcome;
}

/// A key to set.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = SetOrder)]
pub struct KeyToSet {
    /// The key, such as `mqtt.max_qos`, `bridge.kafka.timeout` or `bridge.kafka`.
    pub key: String,
    /// A TOML value, or a string without quotes. A whole section is an inline table.
    pub value: String,
    /// Whether the nodes only validate the change.
    #[serde(default)]
    pub dry_run: bool,
}

operation! {
    /// Remove one key on all nodes.
    pub struct UnsetConfigKey {}
    route = Route::post("/api/v1/config/unset", Role::Operator)
        .returns(200, "The change is made.")
        .errors(&[(409, "A node rejects the change, or is unreachable. Nothing has changed.")]);
    body = KeyToUnset;
    reply = ConfigOutcome;
}

/// A key to remove.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = UnsetOrder)]
pub struct KeyToUnset {
    /// The key.
    pub key: String,
    /// Whether the nodes only validate the change.
    #[serde(default)]
    pub dry_run: bool,
}

operation! {
    /// Return to an earlier revision, as a new one.
    pub struct RollBackConfig {}
    route = Route::post("/api/v1/config/rollback", Role::Operator)
        .returns(200, "The change is made.")
        .errors(&[(409, "A node rejects the change, or is unreachable. Nothing has changed.")]);
    body = RollbackTarget;
    reply = ConfigOutcome;
}

/// A revision to return to.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RollbackOrder)]
pub struct RollbackTarget {
    /// Its number, or 0 for an empty configuration. If it is left out, the newest change is undone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Whether the nodes only validate the change.
    #[serde(default)]
    pub dry_run: bool,
}

/// The outcome of a change of the cluster-wide configuration.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct ConfigOutcome {
    /// The number of the revision that has the change; `None` for a dry run.
    pub revision: Option<u64>,
    /// The keys that differ.
    pub changes: Vec<ConfigDifference>,
    /// The nodes that have applied and stored it, or in a dry run could apply it.
    pub applied: Vec<NodeOutcome>,
    /// The running nodes that have not confirmed it. They keep trying.
    pub failed: Vec<NodeOutcome>,
    /// The nodes that are down or stopped, and those that do not take the cluster-wide configuration.
    pub absent: Vec<NodeOutcome>,
    /// Warnings about the new settings.
    pub warnings: Vec<String>,
}

/// One key that a change sets or removes. Values are in TOML syntax, and secrets in them are hidden.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigDifference {
    /// The key, such as `bridge.kafka.timeout`.
    pub key: String,
    /// The earlier value; `None` for a new key.
    pub before: Option<String>,
    /// The new value; `None` for a removed key.
    pub after: Option<String>,
}

operation! {
    /// Try a bridge, webhook or auth source from this node, without saving it.
    pub struct TestConfigEntry {}
    route = Route::post("/api/v1/config/test", Role::Operator)
        .returns(200, "The steps, of which some may have failed.")
        .errors(&[(409, "This node does not use the cluster-wide configuration.")]);
    body = ConfigTest;
    reply = ConfigTestReport;
}

/// An entry to try.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigTest {
    /// The entry's name, such as `bridge.kafka` or `auth.source.users`.
    pub key: String,
    /// The whole entry as an inline TOML table. If it is left out, the saved entry is tried.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The topic of a message that a bridge renders and does not send.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The payload of that message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// Whether to connect to the servers, which is the default. Otherwise only the message is rendered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connect: Option<bool>,
}

/// The outcome of trying an entry.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ConfigTestReport {
    /// The steps for each server, up to its first failure.
    pub steps: Vec<ConfigTestStep>,
    /// The parts of the rendered message, each as its name, a colon, a space and its text.
    pub record: Vec<String>,
}

/// One step on the way to a server.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigTestStep {
    /// The server's address.
    pub server: Option<String>,
    /// The step, such as `DNS`, `TLS` or `login`.
    pub step: String,
    /// The cause of its failure.
    pub error: Option<String>,
}

/// An operator's change. It may have secrets.
#[derive(Clone, Serialize, Deserialize)]
pub enum ConfigChange {
    /// Sets everything that a file has.
    Apply {
        /// The file's name, for errors and the history.
        file: String,
        /// Its text.
        toml: String,
        /// Whether the entries that it lacks are removed.
        prune: bool,
        /// The sections from which they are removed in any case.
        prune_sections: Vec<String>,
    },
    /// Sets a key to a value.
    Set(String, String),
    /// Removes a key.
    Unset(String),
    /// Returns to a revision, or else to the one before the newest.
    Rollback(Option<u64>),
}

/// A change that one node can apply.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CheckedChange {
    /// The changed keys that the node reads only at its start.
    pub needs_restart: Vec<String>,
    /// The warnings that the change adds.
    pub warnings: Vec<String>,
}

/// Checks that a node could apply a change. The reply is `None` if it does not use the cluster-wide configuration.
#[derive(Serialize, Deserialize)]
pub struct CheckConfigChange(pub ConfigChange);

impl Step for CheckConfigChange {
    const NAME: &'static str = "config/check";
    const ROLE: Role = Role::Viewer;

    type Reply = Option<CheckedChange>;
}

/// Waits until a node has applied and stored the revision with this id.
#[derive(Serialize, Deserialize)]
pub struct AwaitConfigRevision(pub String);

impl Step for AwaitConfigRevision {
    const NAME: &'static str = "config/await";
    const ROLE: Role = Role::Viewer;

    type Reply = ();
}
