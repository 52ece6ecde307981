//! Holds back a client's PUBLISH packets: behind its own SUBSCRIBE, and after a gap.
//!
//! Routes and messages reach a peer on different streams. Libraries do not wait for a SUBACK, so a request could overtake
//! the route for its response. And a connection whose messages were lost must send no more while it waits to be closed, or
//! subscribers would see the gap.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use super::{Client, ClientState, Generation};

/// The bit that says that the publishes may have been stopped. The client's state knows whether they still are.
const MAYBE_STOPPED: u16 = 1;
/// The other bits count the unconfirmed routes. The count may wrap.
const ONE_ROUTE: u16 = 2;

/// The reasons for which a client's next PUBLISH may have to wait. They share one word, which each PUBLISH reads.
#[derive(Default)]
pub(crate) struct PublishHolds(AtomicU16);

/// The reason for which a PUBLISH waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PublishHold {
    Route,
    Gap,
}

impl PublishHolds {
    /// Returns the reason if the client's next PUBLISH must wait. Reading then pauses until the connection is woken.
    #[inline]
    pub(crate) fn pause(client: &Client, generation: Generation) -> Option<PublishHold> {
        let word = &client.publish_holds.0;
        if word.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut state = client.lock_connected(generation)?;
        let hold = if state.rare.are_publishes_stopped {
            PublishHold::Gap
        } else if word.fetch_and(!MAYBE_STOPPED, Ordering::Relaxed) >= ONE_ROUTE {
            PublishHold::Route
        } else {
            return None;
        };
        state.is_waiting = true;
        Some(hold)
    }

    /// Whether [`Self::stop_if`] has stopped this connection.
    pub(crate) fn are_stopped(client: &Client, generation: Generation) -> bool {
        client.publish_holds.0.load(Ordering::Relaxed) & MAYBE_STOPPED != 0
            && client.lock_connected(generation).is_some_and(|state| state.rare.are_publishes_stopped)
    }

    /// Reads no further PUBLISH from the client's connection, if `is_affected` says so. The caller must close it.
    pub(crate) fn stop_if(client: &Client, is_affected: impl FnOnce(&ClientState) -> bool) {
        let mut state = client.state.lock();
        if is_affected(&state) {
            state.rare.are_publishes_stopped = true;
            client.publish_holds.0.fetch_or(MAYBE_STOPPED, Ordering::Relaxed);
        }
    }
}

/// A subscription whose route some peer may still lack. The client's publishes wait until all of these are dropped. Must
/// not be dropped under the client's lock.
pub(crate) struct UnconfirmedRoute(Arc<Client>);

impl UnconfirmedRoute {
    pub(crate) fn new(client: &Arc<Client>) -> Self {
        client.publish_holds.0.fetch_add(ONE_ROUTE, Ordering::Relaxed);
        Self(Arc::clone(client))
    }
}

impl Drop for UnconfirmedRoute {
    fn drop(&mut self) {
        // The lock orders this with `PublishHolds::pause`, so that no wake-up is lost.
        let mut state = self.0.state.lock();
        let was_last = self.0.publish_holds.0.fetch_sub(ONE_ROUTE, Ordering::Relaxed) / ONE_ROUTE == 1;
        if was_last && std::mem::take(&mut state.is_waiting) {
            state.wake();
        }
    }
}
