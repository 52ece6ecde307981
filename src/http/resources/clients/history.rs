//! `GET /api/v1/clients/{id}/history`: one client's connections, last refusal and queue over all nodes.

use std::time::Duration;

use flockmq_api::ApiError;
use flockmq_api::clients::history::{
    ClientEvent, ClientHistory, ClientQueue, ClientRefusal, GetClientHistory,
};
use flockmq_runtime::incidents::{Change, JournalEntry, Kind, remedy};
use flockmq_runtime::net::clock;

use crate::executor::context::Context;
use crate::executor::targets::TargetNodes;
use crate::state::State;
use crate::state::monitor::{Sighting, unix_ms_of};

pub(super) async fn get_history(
    context: Context,
    request: GetClientHistory,
) -> Result<ClientHistory, ApiError> {
    let local = async { Ok(read_locally(&context, &request.id)) };
    let mut history = TargetNodes::select(&context, &request.targets)?.run(&request, local).await?;
    if request.targets.are_all() {
        for sighting in context.monitor.sightings(&request.id) {
            add_sighting(&mut history.events, sighting);
        }
        history.sort_events();
    }
    Ok(history)
}

fn read_locally(state: &State, client: &str) -> ClientHistory {
    let (incidents, admin) = (&state.metrics.incidents, state.broker.admin());
    let (node_id, node) = (state.identity.id, &state.identity.name);
    let entries = incidents.journal.of(client);
    let clocks @ (now, now_ms) = clock::both();
    let event = |JournalEntry { at, change, reason, address }: &JournalEntry| {
        let kind = match change {
            Change::Connected => ClientEvent::CONNECTED,
            Change::Disconnected => ClientEvent::DISCONNECTED,
            Change::Refused => ClientEvent::REFUSED,
        };
        let address = address.map(|address| address.to_string());
        ClientEvent { address, ..ClientEvent::new(unix_ms_of(*at, clocks), node_id, node, kind, reason) }
    };
    let mut events: Vec<ClientEvent> = entries.iter().map(event).collect();
    // The journal may have lost the beginning of a connection that lasts.
    if events.iter().all(|event| event.kind != ClientEvent::CONNECTED)
        && let Some(connection) = admin.listings.find_session(now, client).and_then(|it| it.connection)
    {
        let age = Duration::from_secs(connection.connected_seconds.unwrap_or_default());
        let at_ms = unix_ms_of(now.checked_sub(age).unwrap_or(now), clocks);
        events.push(ClientEvent {
            address: connection.address,
            ..ClientEvent::new(at_ms, node_id, node, ClientEvent::CONNECTED, "")
        });
    }
    let last_refusal = events.iter().rfind(|event| event.kind == ClientEvent::REFUSED).map(|event| {
        let trouble = incidents.last_of(client).filter(|trouble| trouble.kind == Kind::Refused);
        let (detail, user) = trouble.map(|trouble| (trouble.detail, trouble.user)).unwrap_or_default();
        let (reason, address) = (event.reason.clone(), event.address.clone());
        let remedy = remedy(&reason).to_owned();
        ClientRefusal {
            at_ms: event.at_ms,
            node: node.clone(),
            node_id,
            reason,
            detail,
            remedy,
            user,
            address,
        }
    });
    let queue = admin.backlogs.longest_queues(now_ms, client);
    let queue = queue.into_iter().map(|(at_ms, longest)| ClientQueue { at_ms, longest }).collect();
    ClientHistory {
        id: node_id,
        name: node.clone(),
        now_ms,
        client: client.to_owned(),
        events,
        last_refusal,
        queue,
        unreachable: Vec::new(),
    }
}

/// Adds a connection at a node that cannot tell of it, because that node has died or restarted since.
fn add_sighting(events: &mut Vec<ClientEvent>, Sighting { node_id, node, at_ms, end }: Sighting) {
    let until_ms = end.map_or(u64::MAX, |(end_ms, _)| end_ms);
    if events.iter().any(|event| event.node_id == node_id && event.at_ms <= until_ms) {
        return;
    }
    // The client can be back at another node before the death is noticed.
    let back_ms = events
        .iter()
        .filter(|it| it.kind == ClientEvent::CONNECTED && at_ms < it.at_ms)
        .map(|it| it.at_ms)
        .min();
    events.push(ClientEvent::new(at_ms, node_id, &node, ClientEvent::CONNECTED, ""));
    if let Some((end_ms, reason)) = end {
        let end_ms = back_ms.map_or(end_ms, |back_ms| end_ms.min(back_ms - 1));
        events.push(ClientEvent::new(end_ms, node_id, &node, ClientEvent::DISCONNECTED, reason));
    }
}
