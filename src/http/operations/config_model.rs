//! The cluster configuration as the API sees it. The node gives it its meaning.

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// A node's part of the cluster configuration. Errors are sentences without secrets.
pub trait ClusterConfig: Send + Sync + 'static {
    /// The current entries.
    fn export(&self) -> ConfigExport;

    /// The kept revisions, newest first.
    fn history(&self) -> Vec<ConfigRevision>;

    /// The effect of a change.
    ///
    /// # Errors
    /// The change is malformed, whichever node gets it.
    fn plan(&self, change: &ConfigChange) -> Result<Vec<ConfigDifference>, String>;

    /// Checks that this node could apply a change, and changes nothing.
    fn check(&self, change: ConfigChange) -> BoxFuture<'_, Result<CheckedChange, String>>;

    /// Writes a change, unless it has no effect. Returns the number and the id of the revision that has it.
    ///
    /// # Errors
    /// As for [`ClusterConfig::plan`], or the change cannot be written.
    fn commit(&self, change: &ConfigChange, user: &str) -> Result<(u64, String), String>;

    /// Waits until this node has applied and stored the revision with this id, or has failed to.
    fn applied(&self, id: String) -> BoxFuture<'_, Result<(), String>>;

    /// Tries a bridge, webhook or identity source from this node, without saving it.
    fn test(&self, test: ConfigTest) -> BoxFuture<'_, Result<ConfigTestReport, String>>;

    /// The conditions that need an operator.
    fn problems(&self) -> Vec<ConfigProblem>;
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

/// One key that a change sets or removes. Values are in TOML syntax, and secrets in them are hidden.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConfigDifference {
    /// The key, such as `bridge.kafka.timeout`.
    pub key: String,
    /// The earlier value; `None` for a new key.
    pub before: Option<String>,
    /// The new value; `None` for a removed key.
    pub after: Option<String>,
}

/// The cluster-wide configuration, without its secrets.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConfigExport {
    /// The number of the newest revision; 0 if there is none.
    pub revision: u64,
    /// The entries as a file. Applying it keeps the hidden values as they are.
    pub toml: String,
    /// The same entries, one by one.
    pub entries: Vec<ConfigEntry>,
}

/// One key, one named section, or one list of unnamed sections.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConfigEntry {
    /// The name, such as `mqtt.max_qos`, `bridge.kafka` or `rewrite`.
    pub key: String,
    /// The value.
    pub value: Value,
}

/// One change in the history.
#[derive(Debug, Serialize, ToSchema)]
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

/// An entry to try.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigTest {
    /// The entry's name, such as `bridge.kafka` or `auth.source.users`.
    pub key: String,
    /// The whole entry as an inline TOML table. If it is left out, the saved entry is tried.
    pub value: Option<String>,
    /// The topic of a message that a bridge renders and does not send.
    pub topic: Option<String>,
    /// The payload of that message.
    pub payload: Option<String>,
    /// Whether to connect to the servers, which is the default. Otherwise only the message is rendered.
    pub connect: Option<bool>,
}

/// The outcome of trying an entry.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct ConfigTestReport {
    /// The steps for each server, up to its first failure.
    pub steps: Vec<ConfigTestStep>,
    /// The parts of the rendered message, each as its name, a colon, a space and its text.
    pub record: Vec<String>,
}

/// One step on the way to a server.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConfigTestStep {
    /// The server's address.
    pub server: Option<String>,
    /// The step, such as `DNS`, `TLS` or `login`.
    pub step: String,
    /// The cause of its failure.
    pub error: Option<String>,
}

/// A reason for which a node does not run with the cluster configuration as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigProblem {
    /// Concurrent changes contradict each other, so all nodes use only the one with this number.
    Conflict(u64, String),
    /// The node cannot apply it, for this reason.
    NotApplied(String),
    /// The node's own configuration sets this entry to another value, at this place.
    Overridden(String, String),
}
