//! The offline sessions that have large messages in flight. Those messages cannot spill, so they are
//! [queued again](crate::clients::shedding) when they take too much memory.

use std::collections::BTreeSet;

use flockmq_mqtt::session::ClientId;
use parking_lot::Mutex;

/// The Client Identifiers of those sessions, and of some that have changed since their report.
#[derive(Default)]
pub(crate) struct Unacknowledged(Mutex<Sessions>);

#[derive(Default)]
struct Sessions {
    ids: BTreeSet<ClientId>,
    has_new: bool,
}

impl Unacknowledged {
    pub(crate) fn report(&self, client: &ClientId) {
        let mut sessions = self.0.lock();
        sessions.ids.insert(client.clone());
        sessions.has_new = true;
    }

    /// Whether a session has been reported since the last [`Self::take`].
    pub(crate) fn has_new(&self) -> bool {
        self.0.lock().has_new
    }

    /// Takes all sessions. Those that still have large messages in flight must be [restored](Self::restore).
    pub(crate) fn take(&self) -> BTreeSet<ClientId> {
        std::mem::take(&mut *self.0.lock()).ids
    }

    pub(crate) fn restore(&self, clients: impl IntoIterator<Item = ClientId>) {
        self.0.lock().ids.extend(clients);
    }
}
