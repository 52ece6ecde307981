//! Tries a login and one action without a connection, for `flockmq auth try`.

use std::sync::Arc;

use flockmq_broker::external::{
    AccessQuestion, ClientGrant, Grant, HashPool as _, Login, LoginOutcome, SourceFailure,
};
use flockmq_broker::{Denied, Proof, UserName};
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use flockmq_runtime::net::clock;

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

/// The decision on the action of a trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessTrial {
    /// Whether the action is allowed.
    pub is_allowed: bool,
    /// The rule, source or setting that has decided.
    pub by: String,
}

impl GrantKeepers {
    /// Decides on a login as for a CONNECT, and then on an action, whose topic is taken as final.
    pub async fn try_login(&self, login: Login, question: Option<AccessQuestion>) -> LoginTrial {
        let outcome = self.decide_login(&login).await;
        let access = match (&outcome, question) {
            (Ok(LoginOutcome::Allow(grant)), Some(question)) => {
                self.decide_action(&Arc::new(ClientGrant::new(login, grant.clone())), &question).await
            }
            _ => None,
        };
        LoginTrial { login: outcome, access }
    }

    async fn decide_login(&self, login: &Login) -> Result<LoginOutcome, SourceFailure> {
        let (broker, checks) = (&self.0.broker, &self.0.password_checks);
        let deny = |cause: &str| LoginOutcome::Deny { source: LOCAL.into(), cause: cause.to_owned() };
        let wrong = || deny("the user name or the password is wrong");
        let outcome = match broker.grants().local_proof(login) {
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
        Ok(grant.map_or(LoginOutcome::Ignore, LoginOutcome::Allow))
    }

    async fn decide_action(
        &self,
        grant: &Arc<ClientGrant>,
        question: &AccessQuestion,
    ) -> Option<Result<AccessTrial, SourceFailure>> {
        let grants = self.0.broker.grants();
        let rights = grants.rights_with(grant)?;
        let judge = || match question.retain {
            Some(retain) => {
                Some(rights.to_publish(TopicRef::parse(&question.topic).ok()?, question.qos, retain))
            }
            None => Some(rights.to_add_subscription(
                &TopicFilter::parse(&question.topic).ok()?,
                question.qos,
                false,
            )),
        };
        let mut answered_by = None;
        if judge()?.is_unanswered() {
            let reply = match grants.chain()?.ask(grant.login(), &grant.current(), question).await {
                Ok(reply) => reply,
                Err(failure) => return Some(Err(failure)),
            };
            grant.on_reply(clock::now(), question.clone(), &reply);
            answered_by = reply.decision.map(|(_, source)| format!("the answer of source {source}"));
        }
        let verdict = judge()?;
        let by = answered_by.unwrap_or_else(|| rights.describe(verdict));
        Some(Ok(AccessTrial { is_allowed: verdict.is_allowed, by }))
    }
}
