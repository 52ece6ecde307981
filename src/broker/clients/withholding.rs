//! Keeps from a client the messages that its rights do not allow.
//!
//! A denial drops a message. After an ambiguous answer of a source the message is *suspended*: it stays in the queue,
//! behind the session's gate, until the source allows or denies it.

use std::cell::Cell;
use std::sync::Arc;

use flockmq_auth::Rights;
use flockmq_mqtt::message::Message;
use flockmq_mqtt::topic::TopicRef;

/// Whether a message of this topic is not sent now, although a subscription matches it.
#[inline]
pub(crate) fn is_withheld(rights: Option<&Rights>, topic: TopicRef<'_>) -> bool {
    rights.is_some_and(|rights| rights.filters_messages() && !rights.to_receive(topic).is_allowed)
}

/// Whether a message that [is withheld](is_withheld) may yet be allowed.
#[cold]
pub(crate) fn is_suspended(rights: Option<&Rights>, topic: TopicRef<'_>) -> bool {
    rights.is_some_and(|rights| rights.to_receive(topic).keeps())
}

/// Judges queued messages, and notes whether one of them is suspended.
pub(crate) struct Screen {
    rights: Option<Arc<Rights>>,
    has_suspended: Cell<bool>,
}

impl Screen {
    pub(crate) fn new(rights: Option<Arc<Rights>>) -> Self {
        Self { rights, has_suspended: Cell::new(false) }
    }

    pub(crate) fn keeps(&self, message: &Message) -> bool {
        let Some(rights) = &self.rights else { return true };
        let verdict = rights.to_receive(message.topic().as_ref());
        self.has_suspended.set(self.has_suspended.get() || verdict.is_suspended());
        verdict.keeps()
    }

    pub(super) fn needs_gate(&self) -> bool {
        self.has_suspended.get() || self.rights.as_ref().is_some_and(|rights| rights.is_in_doubt())
    }
}
