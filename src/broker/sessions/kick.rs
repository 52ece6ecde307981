//! Disconnects clients at an operator's request.

use std::time::Instant;

use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Closing;

use super::Lifecycle;
use crate::clients::Burst;
use crate::wills::WillDate;

/// The scope of a kick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kick {
    /// Only the connection; the session expires as after any disconnect.
    Connection,
    /// The session as well, with its subscriptions and messages.
    Session,
}

/// The result of a kick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kicked {
    /// The client had a connection.
    pub was_connected: bool,
    /// Its session ends.
    pub session_ended: bool,
}

impl Lifecycle {
    /// Disconnects a client with 0x98. This counts as an abnormal disconnect, so its Will is published.
    /// Returns `None` if the client has no session on this node.
    pub fn kick(&self, now: Instant, client_id: &str, kick: Kick) -> Option<Kicked> {
        let client = self.clients.get(client_id)?;
        let (was_connected, is_persistent) =
            client.with_state(|state| (state.is_connected(), state.session.is_persistent()));
        match kick {
            Kick::Connection => {
                client.close(client.generation(), ReasonCode::AdministrativeAction);
                Some(Kicked { was_connected, session_ended: was_connected && !is_persistent })
            }
            Kick::Session => {
                let _last_publishes = self.clients.last_publishes(&client);
                let _transaction = self.context.transaction();
                let reason = Some(ReasonCode::AdministrativeAction);
                let (farewell, generation) =
                    client.with_state(|state| (state.detach(now, Closing::Ended, reason), state.generation));
                let was_connected = farewell.is_some();
                let mut burst = Burst::default();
                if let Some(farewell) = farewell {
                    self.context.metrics.connections.dec();
                    // The end of the session also ends the Will delay [MQTT5-3.1.2-8].
                    if let Some((will, _)) = farewell.will {
                        self.wills.publish(
                            now,
                            client.id(),
                            farewell.epoch,
                            &will,
                            WillDate::Now,
                            &mut burst,
                        );
                    }
                }
                self.end_session(now, &client, generation, &mut burst);
                burst.flush(&self.context);
                Some(Kicked { was_connected, session_ended: true })
            }
        }
    }
}
