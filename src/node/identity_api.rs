//! Gives the HTTP API the node's chain of sources and the keepers of its grants.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use flockmq_api::auth::{SourceReport, TrialAccess, TrialOutcome};
use flockmq_auth::external::{AccessQuestion, Grant, Login, LoginOutcome, SourceFailure};
use flockmq_http::{IdentitySources, TrialClient};
use flockmq_identity::{SourceState, SourceStatus};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock;
use flockmq_server::{GrantKeepers, Listeners, LoginTrial};

use super::identity_sources::ChainInForce;

pub(super) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

pub(super) struct IdentityApi {
    pub(super) chain: ChainInForce,
    pub(super) grants: GrantKeepers,
    pub(super) listeners: Listeners,
}

impl IdentityApi {
    fn login(&self, client: TrialClient) -> Result<Login, String> {
        let listeners = self.listeners.names();
        if let Some(name) = client.listener.as_ref().filter(|name| !listeners.contains(name)) {
            return Err(format!("unknown listener {name:?}; the listeners are: {}", listeners.join(", ")));
        }
        let client_id = ClientId::parse(&client.client_id, u16::MAX.into())
            .map_err(|error| format!("client: {error}"))?;
        let certified = client.user.as_deref().filter(|_| client.has_certificate);
        Ok(Login {
            cert_common_name: certified.map(Box::from),
            cert_subject: certified.map(|user| format!("CN={user}").into()),
            user_name: client.user.filter(|user| !user.is_empty()).map(Arc::from),
            password: client.password.map(|password| password.into_bytes().into()),
            address: Some(client.address),
            listener: client.listener.or_else(|| listeners.first().cloned()).map(Arc::from),
            ..Login::new(client_id)
        })
    }
}

impl IdentitySources for IdentityApi {
    fn status(&self) -> Vec<SourceReport> {
        self.chain.get().status().into_iter().map(report).collect()
    }

    fn try_login(
        &self,
        client: TrialClient,
        question: Option<AccessQuestion>,
    ) -> Boxed<'_, Result<TrialOutcome, String>> {
        Box::pin(async move {
            let action =
                if question.as_ref().is_some_and(|it| it.retain.is_some()) { "publish" } else { "subscribe" };
            let LoginTrial { login, access } = self.grants.try_login(self.login(client)?, question).await;
            let access = access.map(|access| {
                let (result, by) = match access {
                    Ok(decision) if decision.is_allowed => ("allow", decision.by),
                    Ok(decision) => ("deny", decision.by),
                    Err(failure) => ("error", failure.to_string()),
                };
                TrialAccess { action: action.to_owned(), result: result.to_owned(), by }
            });
            Ok(TrialOutcome { access, ..describe_login(login) })
        })
    }

    fn refresh<'a>(&'a self, user: Option<&'a str>) -> Boxed<'a, (usize, usize)> {
        Box::pin(async move {
            self.chain.get().forget(user);
            let renewed = self.grants.refresh(user).await;
            (renewed.clients, renewed.failed)
        })
    }
}

impl fmt::Debug for IdentityApi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdentityApi").finish_non_exhaustive()
    }
}

fn report(status: SourceStatus) -> SourceReport {
    let SourceStatus {
        settings,
        state,
        last_error,
        pending,
        cached,
        requests: [allowed, denied, ignored, failed],
    } = status;
    let (failed_at, last_error) = last_error.unzip();
    let state = match state {
        SourceState::Unused => "unused",
        SourceState::Up => "up",
        SourceState::Failing => "failing",
        SourceState::Down => "down",
    };
    SourceReport {
        name: settings.common.name.to_string(),
        type_name: settings.common.type_name.to_owned(),
        location: settings.own.location(),
        state: state.to_owned(),
        last_error,
        last_error_seconds_ago: failed_at.map(|at| clock::now().saturating_duration_since(at).as_secs()),
        pending,
        cached,
        allowed,
        denied,
        ignored,
        failed,
    }
}

fn describe_login(outcome: Result<LoginOutcome, SourceFailure>) -> TrialOutcome {
    let (login, source, cause) = match outcome {
        Ok(LoginOutcome::Allow(grant)) => return describe_grant(&grant),
        Ok(LoginOutcome::Deny { source, cause }) => ("deny", Some(source).filter(|it| !it.is_empty()), cause),
        Ok(LoginOutcome::Ignore) => ("deny", None, "no source knows the client".to_owned()),
        Err(SourceFailure::Failed { name, cause }) => ("error", Some(name), cause),
        Err(busy @ SourceFailure::Busy) => ("error", None, busy.to_string()),
    };
    TrialOutcome {
        login: login.to_owned(),
        source: source.map(|it| it.to_string()),
        cause: Some(cause),
        ..TrialOutcome::default()
    }
}

fn describe_grant(grant: &Grant) -> TrialOutcome {
    let rules = grant.rules.iter().flat_map(|list| {
        list.rules().iter().zip(1..).map(move |(rule, number)| format!("{} {number}: {rule}", list.source()))
    });
    TrialOutcome {
        login: "allow".to_owned(),
        source: Some(grant.source.as_deref().unwrap_or("local").to_owned()),
        user: grant.user.as_ref().map(ToString::to_string),
        groups: grant.groups.iter().map(ToString::to_string).collect(),
        superuser: grant.is_superuser,
        seconds_left: grant.ends_at.map(|end| end.saturating_duration_since(clock::now()).as_secs()),
        rules: rules.collect(),
        ..TrialOutcome::default()
    }
}
