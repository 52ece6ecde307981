//! The authenticator and the authorizer of an embedding program, as identity sources.

use std::fmt;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use async_trait::async_trait;
use flockmq_auth::Permission;
use flockmq_identity::CommonSettings;
use flockmq_identity::source::{
    Account, Duties, Finding, OpenError, Ruling, Source, SourceError, SourceType,
};
use flockmq_identity::template::Facts;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

/// The failure of a hook, which is logged. It is never taken for a permission.
pub type HookError = Box<dyn std::error::Error + Send + Sync>;

/// The answer of an authenticator or an authorizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// The client is let in under the user name that it has sent, or the action is allowed.
    Allow,
    /// The client or the action is refused.
    Deny,
    /// The next hook decides. After the last, a login is refused and an action is left to `auth.no_match`.
    Ignore,
}

/// A client that wants to connect. It has no `Debug`, because of its password.
#[derive(Clone)]
#[non_exhaustive]
pub struct LoginRequest {
    /// The Client Identifier.
    pub client_id: String,
    /// The User Name, unless it is missing or empty.
    pub user: Option<String>,
    /// The Password.
    pub password: Option<Vec<u8>>,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The Common Name of the client's verified certificate.
    pub cert_common_name: Option<String>,
}

/// A publish or a subscription of a connected client.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AccessRequest {
    /// The Client Identifier.
    pub client_id: String,
    /// The authenticated user.
    pub user: Option<String>,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The topic of a publish, or the filter of a subscription without a prefix such as `$share/GROUP/`.
    pub topic: String,
    /// Whether the client publishes. Otherwise it subscribes, and a permission covers all topics of the filter.
    pub is_publish: bool,
    /// The QoS.
    pub qos: u8,
    /// The RETAIN flag of a publish.
    pub retain: bool,
}

type Decide<R> = Arc<dyn Fn(R) -> BoxFuture<'static, Result<Decision, HookError>> + Send + Sync>;

#[derive(Clone)]
pub(super) enum Hook {
    Login(Decide<LoginRequest>),
    Access(Decide<AccessRequest>),
}

impl fmt::Debug for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hook(..)")
    }
}

impl SourceType for Hook {
    fn duties(&self) -> Duties {
        let logs_in = matches!(self, Self::Login(_));
        Duties { logs_in, logs_in_anonymous: logs_in, names_user: true, asks: !logs_in, ..Duties::default() }
    }

    fn location(&self) -> String {
        "the embedding application".to_owned()
    }

    fn open(&self, _: &CommonSettings) -> Result<Box<dyn Source>, OpenError> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Source for Hook {
    fn is_cached(&self) -> bool {
        false
    }

    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        let Self::Login(decide) = self else { return Ok(Finding::Ignore) };
        let request = LoginRequest {
            client_id: facts.login.client_id.as_str().to_owned(),
            user: user_of(facts),
            password: facts.login.password.as_deref().map(<[u8]>::to_vec),
            address: facts.login.address,
            cert_common_name: facts.login.cert_common_name.as_deref().map(str::to_owned),
        };
        Ok(match call(decide, request).await? {
            Decision::Allow => Finding::Account(Account::default()),
            Decision::Deny => Finding::Deny("the authenticator denies the login".to_owned()),
            Decision::Ignore => Finding::Ignore,
        })
    }

    async fn ask(&self, facts: &Facts<'_>) -> Result<Ruling, SourceError> {
        let (Self::Access(decide), Some(question)) = (self, facts.question) else {
            return Ok(Ruling::default());
        };
        let request = AccessRequest {
            client_id: facts.login.client_id.as_str().to_owned(),
            user: user_of(facts),
            address: facts.login.address,
            topic: question.topic.to_string(),
            is_publish: question.retain.is_some(),
            qos: question.qos,
            retain: question.retain.unwrap_or(false),
        };
        let permission = match call(decide, request).await? {
            Decision::Allow => Some(Permission::Allow),
            Decision::Deny => Some(Permission::Deny),
            Decision::Ignore => None,
        };
        Ok(Ruling { permission, ..Ruling::default() })
    }
}

/// A panic counts as a failure of the hook, and not as one of the node.
async fn call<R>(decide: &Decide<R>, request: R) -> Result<Decision, SourceError> {
    let outcome = AssertUnwindSafe(async { decide(request).await }).catch_unwind().await;
    outcome
        .unwrap_or_else(|_| Err("the hook panicked".into()))
        .map_err(|error| SourceError::unavailable(&*error))
}

fn user_of(facts: &Facts<'_>) -> Option<String> {
    Some(facts.user_name).filter(|name| !name.is_empty()).map(str::to_owned)
}
