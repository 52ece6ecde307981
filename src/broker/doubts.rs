//! Whether another node may have a session that is here, too.
//!
//! While some node does not answer, or is expected back with its sessions, one that begins here may be a client's second. It
//! remembers more of its messages then, so that none comes twice when the two become one. That memory is given back when all
//! nodes have been there for a while.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Broker;

/// How long all nodes have to be there: by then sessions that two had have become one, with what still followed them.
const SETTLED_AFTER: Duration = Duration::from_secs(60);

/// Since when there is no doubt.
#[derive(Debug, Default)]
pub(super) enum Doubts {
    /// No session is in doubt.
    #[default]
    None,
    /// Some node is not there.
    Present,
    /// All have been there since then, and sessions still remember more.
    OverSince(Instant),
}

impl Broker {
    /// Whether some node is out of reach, so that copies of messages may come after a session has gone on.
    pub(super) fn is_in_doubt(&self, now: Instant) -> bool {
        let is_in_doubt =
            self.cluster.as_ref().is_some_and(|cluster| !cluster.takeover().hears_everybody(now));
        if is_in_doubt {
            *self.doubts.lock() = Doubts::Present;
        }
        is_in_doubt
    }

    /// Some session remembers more.
    pub(super) fn note_doubt(&self) {
        let mut doubts = self.doubts.lock();
        if matches!(*doubts, Doubts::None) {
            *doubts = Doubts::Present;
        }
    }

    /// To be called now and then.
    pub(super) fn settle_doubts(&self, now: Instant) {
        let is_over = match *self.doubts.lock() {
            Doubts::None => return,
            Doubts::Present => None,
            Doubts::OverSince(at) => Some(SETTLED_AFTER <= now.saturating_duration_since(at)),
        };
        if self.is_in_doubt(now) {
            return;
        }
        let next = match is_over {
            None => Doubts::OverSince(now),
            Some(false) => return,
            Some(true) => {
                let clients: Vec<_> = self.clients.iter().map(|entry| Arc::clone(entry.value())).collect();
                clients.iter().for_each(|client| client.with_state(|state| state.session.trust()));
                Doubts::None
            }
        };
        *self.doubts.lock() = next;
    }
}
