//! Keeps from a client the messages that its rights do not allow.
//!
//! A denial drops a message. After an ambiguous answer of a source the message is *suspended*: it stays in the queue,
//! behind the session's gate, until the source allows or denies it.

use std::cell::Cell;
use std::sync::Arc;

use flockmq_auth::Rights;
use flockmq_mqtt::message::Message;
use flockmq_mqtt::session::Gate;
use flockmq_mqtt::topic::TopicRef;

use super::ClientState;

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

    fn needs_gate(&self) -> bool {
        self.has_suspended.get() || self.rights.as_ref().is_some_and(|rights| rights.is_in_doubt())
    }
}

impl ClientState {
    /// Sets the rights of a new connection and drops the queued messages that they do not allow.
    pub(crate) fn withhold(&mut self, rights: Option<Arc<Rights>>) {
        // Equal rights stay, because they know whether the subscriptions need filtering.
        if self.rights != rights {
            self.set_rights(rights);
            self.drop_forbidden();
        }
    }

    /// A gate stays until [`ClientState::drop_forbidden`] has judged the messages behind it.
    pub(crate) fn set_rights(&mut self, rights: Option<Arc<Rights>>) {
        self.replays.iter_mut().for_each(|replays| replays.set_rights(rights.clone()));
        self.rights = rights;
        if self.session.has_gate() || self.rights.as_ref().is_some_and(|rights| rights.is_in_doubt()) {
            self.renew_gate();
        }
    }

    /// Drops the queued messages that the client's rights deny.
    pub(crate) fn drop_forbidden(&mut self) {
        if self.rights.is_none() {
            return;
        }
        let screen = Screen::new(self.rights.clone());
        self.session.withhold(|message| screen.keeps(message), &mut self.outbox);
        if let Some(kept) = &mut self.kept {
            kept.holdings.withheld_through = self.session.spilled_through();
        }
        if screen.needs_gate() { self.close_gate() } else { self.session.set_gate(None) }
    }

    /// Must follow the use of a screen, before any of its messages can be sent.
    pub(crate) fn close_gate_for(&mut self, screen: &Screen) {
        if screen.needs_gate() {
            self.close_gate();
        }
    }

    pub(super) fn close_gate(&mut self) {
        if !self.session.has_gate() {
            self.renew_gate();
        }
    }

    /// The gate stops denied messages too, since an answer changes before the queue is judged again.
    fn renew_gate(&mut self) {
        let gate =
            self.rights.clone().map(|rights| Gate::new(move |topic| !rights.to_receive(topic).is_allowed));
        self.session.set_gate(gate);
    }
}
