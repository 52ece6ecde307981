//! The requests to the sources in force: logins, renewals and questions. A reload may remove the sources at any time.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, Ordering};

use flockmq_broker::external::{
    AccessQuestion, ClientGrant, Grant, HashPool, Login, LoginOutcome, Pending, SourceFailure,
};
use flockmq_broker::{Broker, UserName};
use flockmq_runtime::net::clock;
use flockmq_runtime::net::places::Source;
use futures_util::future::OptionFuture;
use futures_util::{StreamExt as _, stream};
use tokio::sync::Semaphore;

use crate::password_checks::PasswordChecks;

/// Questions of one client that wait at once.
const QUESTIONS_AT_ONCE: usize = 32;

/// Asks the sources whether a client may connect.
pub(crate) async fn log_in(
    broker: &Broker,
    checks: &PasswordChecks,
    login: &Login,
) -> Result<LoginOutcome, SourceFailure> {
    let Some(chain) = broker.grants().chain() else { return Ok(LoginOutcome::Ignore) };
    Ok(match chain.log_in(login, &Hashes::new(checks, login)).await? {
        LoginOutcome::Allow(grant) if broker.grants().names_local_user(&grant) => LoginOutcome::Deny {
            source: grant.source.unwrap_or_default(),
            cause: "its user name belongs to a built-in user or a password file".to_owned(),
        },
        outcome => outcome,
    })
}

/// Brings a grant up to date; `None` if its client must log in again.
pub(crate) async fn renew(
    broker: &Broker,
    login: &Login,
    grant: &Grant,
) -> Result<Option<Grant>, SourceFailure> {
    match broker.grants().chain() {
        Some(chain) => chain.renew(login, grant).await,
        None => Ok(grant.source.is_none().then(|| Grant::local(grant.user.clone()))),
    }
}

/// Asks questions and records the replies. A keeper passes the `turns` that its requests take. For a client that waits,
/// the first failure ends the asking.
pub(crate) async fn ask_all(
    broker: &Broker,
    grant: &ClientGrant,
    questions: Vec<AccessQuestion>,
    turns: Option<&Semaphore>,
) -> Result<(), SourceFailure> {
    let current = &grant.current();
    let ask = |question| async move {
        let _turn = OptionFuture::from(turns.map(Semaphore::acquire)).await;
        // The time precedes the choice of the chain, so that a reload in between outdates the reply.
        let asked_at = clock::now();
        let chain = broker.grants().chain().ok_or_else(|| SourceFailure::Failed {
            name: current.source.clone().unwrap_or_default(),
            cause: "a reload has removed it".to_owned(),
        })?;
        let reply = chain.ask(grant.login(), current, &question).await?;
        grant.on_reply(asked_at, question, &reply);
        Ok(())
    };
    // A keeper asks all its questions, so that one that always fails cannot keep the other answers alive. Requests that
    // have begun always end, since one of them may be the probe that finds a failed source working again.
    let has_failed = AtomicBool::new(false);
    let wanted = questions.into_iter().take_while(|_| turns.is_some() || !has_failed.load(Ordering::Relaxed));
    let mut outcomes = stream::iter(wanted).map(ask).buffer_unordered(QUESTIONS_AT_ONCE);
    let mut all = Ok(());
    while let Some(outcome) = outcomes.next().await {
        all = all.and(outcome);
        has_failed.store(all.is_err(), Ordering::Relaxed);
    }
    all
}

/// The node's password checks, as one login uses them.
pub(super) struct Hashes<'a> {
    checks: &'a PasswordChecks,
    from: Source,
}

impl<'a> Hashes<'a> {
    pub(super) fn new(checks: &'a PasswordChecks, login: &Login) -> Self {
        Self { checks, from: Source::of(login.address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED))) }
    }
}

impl HashPool for Hashes<'_> {
    fn run(&self, user: UserName, check: Box<dyn FnOnce() -> bool + Send>) -> Pending<'_, bool> {
        Box::pin(async move {
            let name = user.clone();
            let checked = self.checks.run(self.from, name.as_str(), move || check().then_some(user)).await;
            checked.map(|user| user.is_some()).map_err(|_| SourceFailure::Busy)
        })
    }
}
