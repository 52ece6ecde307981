//! The parts of a node that the handlers use, and that only the node itself can implement.

use std::fmt;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use flockmq_api::access::users::{UserFile, UserFileContents};
use flockmq_api::auth::{SourceReport, TrialOutcome};
use flockmq_api::cluster::Vitals;
use flockmq_api::cluster::members::IssuedInvitation;
use flockmq_api::config::Reloaded;
use flockmq_api::config::cluster_wide::{
    CheckedChange, ConfigChange, ConfigDifference, ConfigExport, ConfigRevision, ConfigTest, ConfigTestReport,
};
use flockmq_api::doctor::Finding;
use flockmq_broker::external::AccessQuestion;
use futures_util::future::BoxFuture;
use serde_json::Value;

/// Whether the node can take clients.
pub trait Readiness: Send + Sync + 'static {
    /// The reasons the node is not ready, each a short sentence; empty when it is ready.
    fn obstacles(&self) -> Vec<String>;
}

impl<F: Fn() -> Vec<String> + Send + Sync + 'static> Readiness for F {
    fn obstacles(&self) -> Vec<String> {
        self()
    }
}

/// Reads the node's configuration again while it runs.
pub trait Reload: fmt::Debug + Send + Sync + 'static {
    /// Applies all reloadable settings. On error, returns the problem and changes nothing.
    fn reload(&self) -> Pin<Box<dyn Future<Output = Result<Reloaded, String>> + Send>>;

    /// Finds the problem that a reload would have, and changes nothing.
    fn check(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>> {
        Box::pin(async { Err("it cannot check its configuration without applying it".to_owned()) })
    }
}

/// The process around a node, if it can replace itself.
pub trait Restart: Send + Sync + 'static {
    /// Has the installed binary check the configuration with which it would start.
    fn check(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Begins the handover, after which the process runs that binary.
    fn begin(&self);
}

/// Makes the invitations of a member of a cluster.
pub trait Inviter: Send + Sync + 'static {
    /// Opens an invitation. It reads files, so it blocks.
    ///
    /// # Errors
    /// The reason why this node's settings cannot be passed on.
    fn invite(self: Arc<Self>, lifetime: Duration) -> Result<IssuedInvitation, String>;
}

/// The checks that need the node's configuration.
pub trait Examiner: Send + Sync + 'static {
    /// Checks the limits, the disk and the files of this node. It blocks.
    fn examine(&self) -> Vec<Finding>;

    /// Tries the identity sources and the bridges. Only an operator may cause requests to the targets of bridges.
    fn probe(&self, is_operator: bool) -> BoxFuture<'_, Vec<Finding>>;

    /// Measures the use of the machine. It blocks.
    fn vitals(&self) -> Vitals;

    /// Compares the `nodes` of `GET /api/v1/config`.
    fn compare(&self, nodes: Vec<Value>) -> Vec<Finding>;
}

/// The `[[auth.source]]` of a running node.
pub trait IdentitySources: fmt::Debug + Send + Sync + 'static {
    /// The condition of each source, in their order.
    fn status(&self) -> Vec<SourceReport>;

    /// Decides on a login and an action as for a real client. An error names the invalid field.
    fn try_login(
        &self,
        client: TrialClient,
        question: Option<AccessQuestion>,
    ) -> BoxFuture<'_, Result<TrialOutcome, String>>;

    /// Empties the caches and renews the rights of connected clients, also if the caller stops waiting. Returns the
    /// number of those clients, and of those for which a source has failed.
    fn refresh<'a>(&'a self, user: Option<&'a str>) -> BoxFuture<'a, (usize, usize)>;
}

/// The client of a trial.
pub struct TrialClient {
    /// The User Name.
    pub user: Option<String>,
    /// The Password.
    pub password: Option<String>,
    /// Whether a certificate proves the user.
    pub has_certificate: bool,
    /// The Client Identifier.
    pub client_id: String,
    /// The client's address.
    pub address: IpAddr,
    /// The name of its listener; `None` for the first.
    pub listener: Option<String>,
}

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

/// Reads the bytes of a file as `flockmq users import` does. It blocks.
pub type UserFileReader = fn(&UserFile, Vec<u8>) -> Result<UserFileContents, String>;
