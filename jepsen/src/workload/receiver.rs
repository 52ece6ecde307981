//! The receive path of every client: records and acknowledges messages.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use super::World;
use crate::client::codec::{self, Ack, Packet, Publish};
use crate::client::connection::Link;
use crate::client::payload;
use crate::history::{Client, Connection, What};

/// The receiving half of a session's state: QoS 2 identifiers that are not released. Connections of one client share it,
/// because they share the session.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unreleased(Arc<Mutex<BTreeSet<u16>>>);

impl Unreleased {
    /// Returns whether the identifier is new.
    fn insert(&self, id: u16) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(id)
    }

    fn remove(&self, id: u16) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
    }

    pub(crate) fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// One connection of a client that receives.
#[derive(Clone, Debug)]
pub(crate) struct Receiver {
    pub(crate) world: World,
    pub(crate) client: Client,
    pub(crate) connection: Connection,
    pub(crate) unreleased: Unreleased,
}

impl Receiver {
    /// Creates the receiver for a new session.
    pub(crate) fn new(world: &World, client: Client, connection: Connection) -> Self {
        Self { world: world.clone(), client, connection, unreleased: Unreleased::default() }
    }

    /// Handles PUBLISH and PUBREL, and returns other packets to the caller. An error means that the
    /// connection is unusable, and holds the node's DISCONNECT reason code, if any.
    pub(crate) async fn on_packet(
        &self,
        link: &mut Link,
        packet: Packet,
    ) -> Result<Option<Packet>, Option<u8>> {
        let answer = match packet {
            Packet::Publish(publish) => self.on_publish(&publish),
            Packet::Ack { kind: Ack::Pubrel, id, .. } => {
                self.unreleased.remove(id);
                Some((Ack::Pubcomp, id))
            }
            Packet::Disconnect { reason } => return Err(Some(reason)),
            other => return Ok(Some(other)),
        };
        if let Some((kind, id)) = answer {
            link.send(&codec::ack(kind, id)).await.map_err(|_| None)?;
        }
        Ok(None)
    }

    fn on_publish(&self, publish: &Publish) -> Option<(Ack, u16)> {
        let is_new = publish.qos < 2 || self.unreleased.insert(publish.id);
        if is_new {
            self.note(publish);
        }
        match publish.qos {
            0 => None,
            1 => Some((Ack::Puback, publish.id)),
            _ => Some((Ack::Pubrec, publish.id)),
        }
    }

    /// Records the arrival of a message.
    pub(super) fn note(&self, publish: &Publish) {
        let topic = self.world.history.text(&publish.topic);
        let Some((message, sound)) = payload::read(self.world.run, &publish.payload) else {
            let why = format!("client {} got a payload that nobody sent, for {}", self.client, publish.topic);
            self.world.history.note(What::Broken { why });
            return;
        };
        self.world.history.note(What::Delivered {
            client: self.client,
            connection: self.connection,
            message,
            topic,
            qos: publish.qos,
            dup: publish.dup,
            retained: publish.retain,
            sound,
        });
    }
}
