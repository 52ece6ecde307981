//! The little that remains of a conversation while its connection is [parked](crate::parking).

use std::sync::Arc;

use flockmq_broker::{Attached, Client, Generation};
use flockmq_mqtt::codec::ProtocolVersion;
use flockmq_mqtt::session::Settings;
use flockmq_runtime::tasks::ReadCount;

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
    reads: ReadCount,
    has_published: bool,
}

impl Parked {
    /// Starts a task that continues the conversation.
    pub(crate) fn resume(self, shared: &Arc<Shared>) {
        shared.tasks.spawn_unboxed("connection", self.into_conversation(shared).run());
    }

    pub(crate) fn into_conversation(self, shared: &Arc<Shared>) -> Box<Conversation> {
        let Self {
            connection,
            client,
            generation,
            settings,
            version,
            throttle,
            reloads,
            reads,
            has_published,
        } = self;
        let mut conversation = Conversation::new(Arc::clone(shared), settings, connection, reloads, None);
        conversation.stage = Stage::Attached(Attached { client, generation });
        (conversation.version, conversation.throttle, conversation.reads) = (version, throttle, reads);
        conversation.has_published = has_published;
        Box::new(conversation)
    }
}

/// Whether the connection needs no task for this wait.
pub(super) fn may_park(conversation: &Conversation, wants: Wants) -> bool {
    !conversation.connection.activity().is_busy()
        && wants == Wants::BYTES
        && conversation.tail.is_empty()
        // Held output wakes the task within milliseconds.
        && conversation.attached().is_some_and(|it| !it.client.is_held())
}

/// Parks the connection. Dropping the conversation does not close it afterwards.
pub(super) fn park(conversation: &mut Conversation) {
    let Stage::Attached(Attached { client, generation }) =
        std::mem::replace(&mut conversation.stage, Stage::Refused)
    else {
        return;
    };
    let parked = Parked {
        connection: Arc::clone(&conversation.connection),
        client,
        generation,
        settings: Arc::clone(&conversation.settings),
        version: conversation.version,
        throttle: conversation.throttle.take(),
        reloads: conversation.reloads,
        reads: conversation.reads,
        has_published: conversation.has_published,
    };
    if let Some(refused) = conversation.shared.parking.park(parked) {
        refused.resume(&conversation.shared);
    }
}
