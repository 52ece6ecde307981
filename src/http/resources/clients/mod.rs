//! `/api/v1/clients/{id}`: one client, at whichever node it is.

mod history;
pub(crate) mod listings;
pub(crate) mod search;
pub(crate) mod subscriptions;

use std::time::Duration;

use flockmq_api::clients::listings::SessionRow;
use flockmq_api::clients::{
    ClientDetails, ClientDetailsRow, ClientFound, ClientKick, ClientKicked, FindClient, GetClientDetails,
    KickClient,
};
use flockmq_api::{ApiError, Raw, Trouble};
use flockmq_broker::Kick;
use flockmq_cluster::Identity;
use flockmq_runtime::incidents;
use flockmq_runtime::incidents::remedy;
use flockmq_runtime::net::clock;

use self::listings::session_row;
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;

pub(super) fn register(routes: &mut Routes) {
    routes.add(find_client);
    routes.add(get_details);
    routes.add(kick_client);
    routes.add(history::get_history);
    routes.add(listings::list_clients);
    routes.add(listings::list_sessions);
    routes.add(search::search_clients);
    routes.add(subscriptions::list_subscriptions);
    routes.add(subscriptions::add_subscription);
    routes.add(subscriptions::remove_subscription);
}

pub(crate) async fn find_client(context: Context, request: FindClient) -> Result<ClientFound, ApiError> {
    TargetNodes::select(&context, &request.targets)?.run(&request, find_locally(&context, &request.id)).await
}

pub(crate) async fn find_locally(state: &State, id: &str) -> Result<ClientFound, ApiError> {
    let session = state.broker.admin().listings.find_session(clock::now(), id);
    let troubles = Vec::from_iter(latest_trouble(state, id, session.is_some()));
    let Some(session) = session else {
        return Err(ApiError { troubles, ..ApiError::missing("such client") });
    };
    let is_persistent = session.expiry_seconds != Some(0);
    let replicating = state.cluster.as_ref().filter(|cluster| is_persistent && 1 < cluster.copies());
    let copies = replicating.map(|cluster| cluster.standby().status());
    let row = SessionRow { copies, ..session_row(session, &state.identity) };
    let Identity { id, name, .. } = state.identity.clone();
    Ok(ClientFound {
        id,
        name,
        clients: vec![Raw::new(&row)],
        troubles: Some(troubles),
        unreachable: Vec::new(),
    })
}

async fn get_details(context: Context, request: GetClientDetails) -> Result<ClientDetails, ApiError> {
    let local = async {
        let payload_bytes = request.payload.map(|bytes| bytes.0);
        let details =
            context.broker.admin().listings.session_details(clock::now(), &request.id, payload_bytes);
        let Identity { id, name, .. } = context.identity.clone();
        let row = details.map(|details| Raw::new(&ClientDetailsRow { node: name, node_id: id, details }));
        Ok(ClientDetails { nodes: Vec::from_iter(row), unreachable: Vec::new() })
    };
    TargetNodes::select(&context, &request.targets)?.run(&request, local).await
}

pub(crate) async fn kick_client(context: Context, request: KickClient) -> Result<ClientKicked, ApiError> {
    let kick = if request.session == Some(true) { Kick::Session } else { Kick::Connection };
    let local = async {
        let kicked = context.broker.lifecycle().kick(clock::now(), &request.id, kick);
        let kicked = kicked.ok_or_else(|| ApiError::missing("such client"))?;
        let Identity { id, name, .. } = context.identity.clone();
        let row = ClientKick {
            client: request.id.clone(),
            node: name.clone(),
            node_id: id,
            was_connected: kicked.was_connected,
            session_ended: kicked.session_ended,
        };
        Ok(ClientKicked { id, name, kicked: vec![Raw::new(&row)], unreachable: Vec::new() })
    };
    TargetNodes::select(&context, &request.targets)?.run_here_first(&request, local).await
}

/// The client's latest incident on this node, such as a refusal. A name that is no client's is taken for a user's.
fn latest_trouble(state: &State, id: &str, has_session: bool) -> Option<Raw<Trouble>> {
    let incidents = &state.metrics.incidents;
    let (subject, incidents::Trouble { kind, reason, detail, user, address, at }) =
        match incidents.last_of(id) {
            Some(trouble) => (String::new(), trouble),
            None if has_session => return None,
            None => {
                let (client, trouble) = incidents.last_of_user(id)?;
                (format!("client {client:?} of user {id:?}: "), trouble)
            }
        };
    let seconds_ago = at.map_or(0, |at| clock::now().saturating_duration_since(at).as_secs());
    let (node, remedy) = (&state.identity.name, remedy(reason));
    let ago = humantime::format_duration(Duration::from_secs(seconds_ago));
    let because = if detail.is_empty() { reason.to_owned() } else { format!("{reason} ({detail})") };
    let mut text = format!("{subject}{} {ago} ago on {node}: {because}", kind.phrase());
    if !remedy.is_empty() {
        text.extend([": ", remedy]);
    }
    Some(Raw::new(&Trouble {
        node: node.clone(),
        node_id: state.identity.id,
        kind: kind.name().to_owned(),
        reason: reason.to_owned(),
        detail,
        remedy: remedy.to_owned(),
        user,
        address: address.map(|address| address.to_string()),
        seconds_ago,
        text,
    }))
}
