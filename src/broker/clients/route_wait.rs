//! Keeps a client's PUBLISH packets behind its own SUBSCRIBE.
//!
//! Routes and messages reach a peer on different streams. Libraries do not wait for a SUBACK, so a request could overtake
//! the route for its response.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Client, Generation};

/// A subscription whose route some peer may still lack. The client's publishes wait until all of these are dropped. Must
/// not be dropped under the client's lock.
pub(crate) struct UnconfirmedRoute(Arc<Client>);

impl UnconfirmedRoute {
    pub(crate) fn new(client: &Arc<Client>) -> Self {
        client.unconfirmed_routes.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(client))
    }

    /// Whether the client's next PUBLISH must wait for a route. If so, reading pauses until the connection is woken.
    #[inline]
    pub(crate) fn pauses(client: &Client, generation: Generation) -> bool {
        let has_unconfirmed = || client.unconfirmed_routes.load(Ordering::Relaxed) != 0;
        has_unconfirmed()
            && client.lock_connected(generation).is_some_and(|mut state| {
                let must_wait = has_unconfirmed();
                state.is_waiting |= must_wait;
                must_wait
            })
    }
}

impl Drop for UnconfirmedRoute {
    fn drop(&mut self) {
        // The lock orders this with `Self::pauses`, so that no wake-up is lost.
        let mut state = self.0.state.lock();
        let was_last = self.0.unconfirmed_routes.fetch_sub(1, Ordering::Relaxed) == 1;
        if was_last && std::mem::take(&mut state.is_waiting) {
            state.wake();
        }
    }
}
