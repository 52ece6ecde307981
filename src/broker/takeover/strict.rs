//! The broker's side of Raft mode: its answers about clients, and the connections that it closes.

use std::sync::Arc;

use flockmq_cluster::{Presence, RaftHost};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::ClientId;

use crate::clients::Clients;

/// The clients of this node, as Raft mode sees them.
pub(crate) struct StrictClients(pub(crate) Arc<Clients>);

impl RaftHost for StrictClients {
    fn clients(&self) -> Vec<ClientId> {
        self.0.all().iter().map(|client| client.id().clone()).collect()
    }

    fn presence(&self, client: &ClientId) -> Option<Presence> {
        self.0.find(client)?.with_state(|state| {
            let (is_connected, is_persistent) =
                (state.is_connected() && !state.closing, state.session.is_persistent());
            state.is_here().then_some(Presence { is_connected, is_persistent })
        })
    }

    fn close_displaced(&self, client: &ClientId) {
        if let Some(client) = self.0.find(client) {
            client.close_because(
                client.generation(),
                ReasonCode::SessionTakenOver,
                &"another node has claimed its session",
            );
        }
    }

    fn close_isolated(&self, client: &ClientId) {
        if let Some(client) = self.0.find(client) {
            client.close_isolated();
        }
    }
}
