//! The interface of one source. A source only asks its system: the chain has the cache, the time limit, the bound on
//! waiting requests, the log lines and the metrics.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_auth::hashes::StoredHash;
use flockmq_auth::{Permission, RuleSettings};

use crate::settings::CommonSettings;
use crate::template::{Facts, Placeholders};

/// Size limit of one answer of a source.
pub const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The checked settings of one type of source. Their `Debug` shows no secret.
pub trait SourceType: Send + Sync + fmt::Debug {
    /// The requests that a source with these settings answers.
    fn duties(&self) -> Duties;

    /// The server or file, for `flockmq auth status`. It has no secret.
    fn location(&self) -> String;

    /// Creates the source at the start, at each reload and for `check-config`. It may read files, but connects to
    /// nothing and needs no runtime.
    ///
    /// # Errors
    /// A file cannot be used.
    fn open(&self, common: &CommonSettings) -> Result<Box<dyn Source>, OpenError>;
}

/// The requests that a source answers. The chain makes no others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Duties {
    /// Whether it answers [`Source::log_in`]. Otherwise its permissions apply to every client.
    pub logs_in: bool,
    /// Whether it answers [`Source::look_up`].
    pub looks_up: bool,
    /// Whether it answers [`Source::rules`].
    pub lists_rules: bool,
    /// Whether it is configured to give rules with each login.
    pub gives_rules: bool,
    /// Whether it has rules for anonymous clients too, for which [`Facts::name`] is empty.
    pub restricts_anonymous: bool,
    /// Whether it answers [`Source::ask`].
    pub asks: bool,
    /// Whether it can know a client by a token alone, so that clients without a valid name are asked about too.
    pub names_user: bool,
    /// Whether it also decides on clients without a name or a password.
    pub logs_in_anonymous: bool,
    /// The facts that its answers depend on, beside [`Facts::name`] and the password. They key the cache.
    pub placeholders: Placeholders,
}

/// One system that knows users or permissions. Any request may be dropped at any `await`.
#[async_trait]
pub trait Source: Any + Send + Sync {
    /// Whether the credentials have a form that the source could know. Others pass it, even while it is down.
    fn is_for(&self, _facts: &Facts<'_>) -> bool {
        true
    }

    /// Whether its answers to logins are cached.
    fn is_cached(&self) -> bool {
        true
    }

    /// Finds the user, and either checks the password or returns [`Account::hash`].
    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError>;

    /// Finds the user of a connected client again, without a password. Anything but an account disconnects the
    /// client. The default suits a source that leaves the password to [`Account::hash`].
    async fn look_up(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        self.log_in(facts).await
    }

    /// Checks a client that was let in otherwise, by its verified name. Only the groups and rules of an account count.
    async fn screen(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        self.look_up(facts).await
    }

    /// Fetches the rules of a client that has been let in. The facts have the user as the grant spells it.
    async fn rules(&self, _facts: &Facts<'_>) -> Result<Vec<RuleSettings>, SourceError> {
        Ok(Vec::new())
    }

    /// Decides on [`Facts::question`].
    async fn ask(&self, _facts: &Facts<'_>) -> Result<Ruling, SourceError> {
        Ok(Ruling::default())
    }

    /// Tries the parts of its system that the requests for an unknown user do not reach.
    async fn probe(&self, _facts: &Facts<'_>) -> Result<(), SourceError> {
        Ok(())
    }

    /// Marks the data that the source keeps by itself as outdated, for `flockmq auth refresh`. It must not block.
    fn refresh(&self) {}

    /// Takes over data from the source that had this name before a reload.
    fn inherit(&self, _earlier: &dyn Source) {}
}

/// A source's answer about a user.
#[derive(Clone, Debug)]
pub enum Finding {
    /// The user exists, and is let in unless the password differs from [`Account::hash`].
    Account(Account),
    /// The client is refused for this cause, such as "the user is disabled". It has no secret.
    Deny(String),
    /// The client is refused for this cause, unless a later source of the same type knows it: a token of another issuer.
    Foreign(String),
    /// The source does not know the user, and the next one is asked.
    Ignore,
}

/// A user as a source has it.
#[derive(Clone, Debug, Default)]
pub struct Account {
    /// The name as the source spells it; `None` for [`Facts::name`], and empty for a client without a name.
    pub user: Option<String>,
    /// The hash that the password must match; `None` if the source has checked the password by itself.
    pub hash: Option<Arc<dyn PasswordHash>>,
    /// The user's groups.
    pub groups: Vec<Box<str>>,
    /// Whether everything is allowed that no local rule denies. [`Source::rules`] is then not called.
    pub is_superuser: bool,
    /// Whether the answer that has made it no superuser is ambiguous.
    pub may_be_superuser: bool,
    /// The rules that came with the account. They decide before those of [`Source::rules`].
    pub rules: Option<Vec<RuleSettings>>,
    /// The time at which the connection is closed.
    pub ends_at_unix_ms: Option<u64>,
}

/// A stored password. The chain checks it after the request, outside the source's time limit.
pub trait PasswordHash: Send + Sync {
    /// Whether the check takes so long that it needs a thread of its own.
    fn is_slow(&self) -> bool;

    /// Whether the password is right. A missing password is checked as an empty one.
    fn matches(&self, password: &[u8]) -> bool;
}

impl PasswordHash for StoredHash {
    fn is_slow(&self) -> bool {
        self.is_slow()
    }

    fn matches(&self, password: &[u8]) -> bool {
        self.matches(password)
    }
}

impl fmt::Debug for dyn PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

/// A source's answer about one action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ruling {
    /// The permission; `None` leaves the action to the next source.
    pub permission: Option<Permission>,
    /// The time for which it holds, in place of `cache`; [`Duration::MAX`] for the whole connection.
    pub valid_for: Option<Duration>,
    /// Whether the answer may come from something else than the service, such as a proxy without a route.
    pub is_ambiguous: bool,
    /// Whether it also says that there is no such resource, as the status 404 does.
    pub is_not_found: bool,
}

/// The reason for which a source has no answer. The text is for operators, and has no password, hash or token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// The source fails for every client, as when it is away. Five of these in a row mark it as down.
    #[error("{0}")]
    Unavailable(String),
    /// The source works, but not for this client, as with an invalid rule or hash, or a name that a column refuses.
    #[error("{0}")]
    BadAnswer(String),
    /// The source declines a request about this client, which says nothing about its rights.
    #[error("{0}")]
    Declined(String),
}

impl SourceError {
    pub(crate) fn timed_out(limit: Duration) -> Self {
        Self::Unavailable(format!("timeout: no response within {limit:?}"))
    }

    /// Describes a library's error with all its causes.
    #[must_use]
    pub fn unavailable(error: &(dyn Error + 'static)) -> Self {
        let mut text = error.to_string();
        for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        Self::Unavailable(text)
    }
}

/// The reason for which a source cannot be created. It names the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OpenError(pub String);
