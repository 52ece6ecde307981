//! The little that remains of a conversation while its connection is [parked](crate::parking).

use std::sync::Arc;

use flockmq_broker::{Attached, Client, Generation};
use flockmq_mqtt::codec::ProtocolVersion;
use flockmq_mqtt::session::Settings;

use super::{Conversation, Stage};
use crate::Shared;
use crate::connection::{Connection, Wants};
use crate::throttle::Throttle;

/// A conversation with an attached client, between two packets.
pub(crate) struct Parked {
    pub(crate) connection: Arc<Connection>,
    pub(crate) client: Arc<Client>,
    generation: Generation,
    settings: Arc<Settings>,
    version: ProtocolVersion,
    throttle: Option<Box<Throttle>>,
    reloads: u32,
}

impl Parked {
    /// Starts a task that continues the conversation.
    pub(crate) fn resume(self, shared: &Arc<Shared>) {
        shared.tasks.spawn("connection", self.into_conversation(shared).run());
    }

    pub(crate) fn into_conversation(self, shared: &Arc<Shared>) -> Box<Conversation> {
        let Self { connection, client, generation, settings, version, throttle, reloads } = self;
        let mut conversation = Conversation::new(Arc::clone(shared), settings, connection, reloads, None);
        conversation.stage = Stage::Attached(Attached { client, generation });
        (conversation.version, conversation.throttle) = (version, throttle);
        Box::new(conversation)
    }
}

impl Conversation {
    /// Whether the connection needs no task for this wait.
    pub(super) fn may_park(&self, wants: Wants) -> bool {
        !self.connection.activity().is_busy()
            && wants == Wants::BYTES
            && self.tail.is_empty()
            && self.attached().is_some()
    }

    /// Parks the connection. Dropping the conversation does not close it afterwards.
    pub(super) fn park(&mut self) {
        let Stage::Attached(Attached { client, generation }) =
            std::mem::replace(&mut self.stage, Stage::Refused)
        else {
            return;
        };
        let parked = Parked {
            connection: Arc::clone(&self.connection),
            client,
            generation,
            settings: Arc::clone(&self.settings),
            version: self.version,
            throttle: self.throttle.take(),
            reloads: self.reloads,
        };
        if let Some(refused) = self.shared.parking.park(parked) {
            refused.resume(&self.shared);
        }
    }
}
