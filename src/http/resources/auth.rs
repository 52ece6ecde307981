//! `/api/v1/auth`: the state of the auth sources, trials of a login, and the refresh of their caches.

use std::time::Duration;

use flockmq_api::auth::{
    AuthRefreshed, AuthStatus, AuthTrial, GetAuthStatus, RefreshAuth, RefreshOfNode, SourcesOfNode,
    TrialOutcome, TryLogin,
};
use flockmq_api::{ApiError, ErrorCode, Raw};
use flockmq_broker::external::AccessQuestion;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use tokio::time::timeout;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;
use crate::state::hooks::{IdentitySources, TrialClient};

/// Time that a refresh waits for the renewals; shorter than the time limit of a peer's answer.
const RENEWAL_WAIT_MAX: Duration = Duration::from_secs(2);
/// Time limit of a trial; shorter than that of a request.
const TRIAL_TIME_MAX: Duration = Duration::from_secs(8);

pub(super) fn register(routes: &mut Routes) {
    routes.add(get_status);
    routes.add(try_login);
    routes.add(refresh);
}

async fn get_status(context: Context, request: GetAuthStatus) -> Result<AuthStatus, ApiError> {
    let local = async {
        let sources = context.changes.identity.iter().flat_map(|sources| sources.status()).collect();
        let row =
            SourcesOfNode { node: context.identity.name.clone(), node_id: context.identity.id, sources };
        Ok(AuthStatus { nodes: vec![Raw::new(&row)], unreachable: Vec::new() })
    };
    TargetNodes::select(&context, &request.targets)?.run(&request, local).await
}

async fn try_login(context: Context, request: TryLogin) -> Result<TrialOutcome, ApiError> {
    let trial = request.body;
    let question = action_of(&trial)?;
    let AuthTrial { user, password, certificate, client, address, listener, .. } = trial;
    if certificate && user.is_none() {
        return Err(ApiError::bad_request("certificate needs a user"));
    }
    let client_id = client.unwrap_or_else(|| "auth-try".to_owned());
    let client = TrialClient {
        user,
        password,
        has_certificate: certificate,
        client_id,
        address: address.unwrap_or([127, 0, 0, 1].into()),
        listener,
    };
    let outcome =
        timeout(TRIAL_TIME_MAX, sources(&context)?.try_login(client, question)).await.unwrap_or_else(|_| {
            let cause = Some(format!("the sources have not decided within {TRIAL_TIME_MAX:?}"));
            Ok(TrialOutcome { login: "error".to_owned(), cause, ..TrialOutcome::default() })
        });
    outcome.map_err(ApiError::bad_request)
}

/// The action that a trial asks about, if it has a topic.
fn action_of(trial: &AuthTrial) -> Result<Option<AccessQuestion>, ApiError> {
    if 2 < trial.qos {
        return Err(ApiError::bad_request("qos must be 0, 1 or 2"));
    }
    let Some(topic) = &trial.topic else { return Ok(None) };
    let usual = if topic.contains(['+', '#']) { "subscribe" } else { "publish" };
    match trial.action.as_deref().unwrap_or(usual) {
        "publish" => {
            let topic = TopicRef::parse(topic).map_err(ApiError::bad_request)?;
            Ok(Some(AccessQuestion::publish(topic, trial.qos, trial.retain)))
        }
        "subscribe" => {
            let filter = TopicFilter::parse(topic).map_err(ApiError::bad_request)?;
            Ok(Some(AccessQuestion::subscription(&filter, trial.qos)))
        }
        _ => Err(ApiError::bad_request("action must be publish or subscribe")),
    }
}

async fn refresh(context: Context, request: RefreshAuth) -> Result<AuthRefreshed, ApiError> {
    let nodes = TargetNodes::select(&context, &request.targets)?;
    let sources = sources(&context)?;
    let local = async {
        let renewal = sources.refresh(request.body.user.as_deref());
        let (clients, failed) = timeout(RENEWAL_WAIT_MAX, renewal).await.ok().unzip();
        let row = RefreshOfNode {
            node: context.identity.name.clone(),
            node_id: context.identity.id,
            clients,
            failed,
        };
        Ok(AuthRefreshed { nodes: vec![Raw::new(&row)], unreachable: Vec::new() })
    };
    nodes.run(&request, local).await
}

fn sources(state: &State) -> Result<&dyn IdentitySources, ApiError> {
    state
        .changes
        .identity
        .as_deref()
        .ok_or_else(|| ApiError::new(ErrorCode::NotEnabled, "this node has no listeners"))
}
