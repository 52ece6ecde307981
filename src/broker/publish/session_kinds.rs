//! The kinds of session that get a message from a peer. After a fault, that is not always all of them.

use crate::clients::Client;

/// A selection of this node's subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionKinds {
    pub(crate) persistent: bool,
    pub(crate) clean: bool,
}

impl SessionKinds {
    pub(crate) const ALL: Self = Self { persistent: true, clean: true };
    /// For a spooled message that arrives late. The clean sessions may not have existed when it was published.
    pub(crate) const PERSISTENT: Self = Self { persistent: true, clean: false };
    /// For a message that a failover has passed on as a late one, and that its publisher's node then sends itself.
    pub(crate) const CLEAN: Self = Self { persistent: false, clean: true };
    pub(super) const NONE: Self = Self { persistent: false, clean: false };

    pub(super) fn include(self, client: &Client) -> bool {
        if self.persistent == self.clean {
            return self.persistent;
        }
        client.with_state(|state| state.session.is_persistent()) == self.persistent
    }
}
