//! The offline sessions that have large messages in flight. Those messages cannot spill, so they are
//! [queued again](crate::clients::requeuing) when they take too much memory.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use flockmq_mqtt::session::ClientId;
use parking_lot::Mutex;

/// The Client Identifiers of those sessions, and of some that have changed since their report.
#[derive(Default)]
pub(crate) struct Unacknowledged {
    sessions: Mutex<Sessions>,
    is_full: AtomicBool,
}

#[derive(Default)]
struct Sessions {
    ids: BTreeSet<ClientId>,
    has_new: bool,
}

impl Unacknowledged {
    pub(crate) fn report(&self, client: &ClientId) {
        let mut sessions = self.sessions.lock();
        sessions.ids.insert(client.clone());
        sessions.has_new = true;
    }

    /// Whether a session has been reported since the last [`Self::take`].
    pub(crate) fn has_new(&self) -> bool {
        self.sessions.lock().has_new
    }

    /// Takes all sessions. Those that still have large messages in flight must be [restored](Self::restore).
    pub(crate) fn take(&self) -> BTreeSet<ClientId> {
        std::mem::take(&mut *self.sessions.lock()).ids
    }

    /// Whether the messages that cannot be queued again take so much memory that no more large ones may be sent.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::SeqCst)
    }

    /// Returns whether that has changed.
    pub(crate) fn set_full(&self, is_full: bool) -> bool {
        self.is_full.swap(is_full, Ordering::SeqCst) != is_full
    }

    pub(crate) fn restore(&self, clients: impl IntoIterator<Item = ClientId>) {
        self.sessions.lock().ids.extend(clients);
    }
}
