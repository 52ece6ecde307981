//! Tries a login and one action without a connection, for `flockmq auth try`.

pub use flockmq_broker::AccessTrial;
use flockmq_broker::external::{AccessQuestion, Grant, HashPool as _, Login, LoginOutcome, SourceFailure};
use flockmq_broker::{Denied, Proof, UserName};

use super::requests::Hashes;
use super::{GrantKeepers, log_in, renew};

/// The name that stands for the node's password files, users of the API and bans in a refusal.
const LOCAL: &str = "local";

/// The outcome of a trial.
#[derive(Clone, Debug)]
pub struct LoginTrial {
    /// The decision on the login. A grant without a source is a local user's or an anonymous client's.
    pub login: Result<LoginOutcome, SourceFailure>,
    /// The decision on the action, if the login is allowed and an action with a valid topic was given.
    pub access: Option<Result<AccessTrial, SourceFailure>>,
}

impl GrantKeepers {
    /// Decides on a login as for a CONNECT, and then on an action, whose topic is taken as final. A login with a Common
    /// Name stands for a client whose certificate proves its user.
    pub async fn try_login(&self, login: Login, question: Option<AccessQuestion>) -> LoginTrial {
        let outcome = self.decide_login(&login).await;
        let access = match (&outcome, question) {
            (Ok(LoginOutcome::Allow(grant)), Some(question)) => {
                self.0.broker.grants().try_action(login, grant.clone(), &question).await
            }
            _ => None,
        };
        LoginTrial { login: outcome, access }
    }

    async fn decide_login(&self, login: &Login) -> Result<LoginOutcome, SourceFailure> {
        let (broker, checks) = (&self.0.broker, &self.0.password_checks);
        let deny = |cause: &str| LoginOutcome::Deny { source: LOCAL.into(), cause: cause.to_owned() };
        let is_certified = login.cert_common_name.is_some();
        let wrong = || deny("the user name or the password is wrong");
        let outcome = match broker.grants().local_proof(login) {
            _ if is_certified => match login.user_name.as_deref().map(UserName::parse) {
                Some(Ok(user)) => self.allow_local(login, Some(user)).await?,
                _ => deny("the certificate contains no valid user name"),
            },
            None => log_in(broker, checks, login).await?,
            Some(Ok(Proof::Anonymous)) => self.allow_local(login, None).await?,
            Some(Ok(Proof::Password(check))) => {
                let user = check.user().clone();
                match Hashes::new(checks, login).run(user.clone(), Box::new(|| check.run().is_some())).await?
                {
                    true => self.allow_local(login, Some(user)).await?,
                    false => wrong(),
                }
            }
            Some(Err(Denied::Anonymous)) => deny("anonymous clients are not allowed"),
            Some(Ok(Proof::Exchange(_)) | Err(Denied::BadCredentials | Denied::UnknownMethod)) => wrong(),
        };
        let LoginOutcome::Allow(grant) = &outcome else { return Ok(outcome) };
        let is_banned = |user| broker.bans().check(login.client_id.as_str(), user, login.address).is_err();
        if is_banned(login.user_name.as_deref()) || is_banned(grant.user.as_ref().map(UserName::as_str)) {
            return Ok(deny("the client, the user or the address is banned"));
        }
        Ok(outcome)
    }

    async fn allow_local(
        &self,
        login: &Login,
        user: Option<UserName>,
    ) -> Result<LoginOutcome, SourceFailure> {
        let login =
            Login { user_name: user.clone().map(UserName::into_text), password: None, ..login.clone() };
        let grant = renew(&self.0.broker, &login, &Grant::local(user)).await?;
        Ok(grant.map_or_else(
            || LoginOutcome::Deny {
                source: Default::default(),
                cause: "a source that applies to all clients refuses it".to_owned(),
            },
            LoginOutcome::Allow,
        ))
    }
}
