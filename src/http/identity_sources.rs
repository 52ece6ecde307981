//! The handle through which the API reaches the node's identity sources, and the values that pass it.

use std::fmt;
use std::net::IpAddr;

use flockmq_broker::external::AccessQuestion;
use futures_util::future::BoxFuture;
use serde::Serialize;
use utoipa::ToSchema;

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

/// The condition of one auth source.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct SourceReport {
    /// The source's name.
    pub name: String,
    /// Its type, such as `http`.
    #[serde(rename = "type")]
    pub type_name: &'static str,
    /// Its server or file.
    pub location: String,
    /// `up`, `failing`, `down` after five failures in a row, or `unused` before the first request.
    pub state: &'static str,
    /// The cause of its last failure or unusable response.
    pub last_error: Option<String>,
    /// Seconds since then.
    pub last_error_seconds_ago: Option<u64>,
    /// Requests that wait for it.
    pub pending: usize,
    /// Its responses in the cache.
    pub cached: usize,
    /// Requests that it has allowed.
    pub allowed: u64,
    /// Requests that it has denied.
    pub denied: u64,
    /// Requests that it has left to the next source.
    pub ignored: u64,
    /// Requests without a usable response.
    pub failed: u64,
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

/// The decisions on a login and an action.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct TrialOutcome {
    /// `allow`, `deny`, or `error` if a source has failed.
    pub login: &'static str,
    /// The source that has decided or failed; `local` for the node's own users and settings.
    pub source: Option<String>,
    /// The cause of a refusal or a failure.
    pub cause: Option<String>,
    /// The user as the source spells it; null for a client without a name.
    pub user: Option<String>,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Whether everything is allowed that no local rule denies.
    pub superuser: bool,
    /// Seconds until the connection would be closed.
    pub seconds_left: Option<u64>,
    /// The rules from the sources in their order, each with its source and number.
    pub rules: Vec<String>,
    /// The decision on the action, if there is one and the login is allowed.
    pub access: Option<TrialAccess>,
}

/// The decision on an action.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct TrialAccess {
    /// `publish` or `subscribe`.
    pub action: &'static str,
    /// `allow`, `deny`, or `error` if a source has failed.
    pub result: &'static str,
    /// The rule, source or setting that has decided, or the failure.
    pub by: String,
}
