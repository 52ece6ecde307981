//! Whether another node may have a session that is here, too.
//!
//! While some node does not answer, or is expected back with its sessions, one that begins here may be a client's second. It
//! remembers more of its messages then, so that none comes twice when the two become one. That memory is given back when all
//! nodes have been there for a while.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::broker::clients::Clients;
use crate::broker::context::Context;

/// How long all nodes have to be there: by then sessions that two had have become one, with what still followed them.
const SETTLED_AFTER: Duration = Duration::from_secs(60);

/// Since when there is no doubt.
#[derive(Debug, Default)]
enum DedupPhase {
    /// No session is in doubt.
    #[default]
    None,
    /// Some node is not there.
    Present,
    /// All have been there since then, and sessions still remember more.
    OverSince(Instant),
}

/// Tracks whether any session has a widened deduplication window, and narrows them all again.
pub(in crate::broker) struct DedupWindow {
    context: Context,
    clients: Arc<Clients>,
    phase: Mutex<DedupPhase>,
}

impl DedupWindow {
    pub(in crate::broker) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients), phase: Mutex::default() }
    }

    /// Whether some node is out of reach, so that copies of messages may come after a session has gone on.
    pub(in crate::broker) fn must_widen(&self, now: Instant) -> bool {
        let must_widen =
            self.context.cluster.as_ref().is_some_and(|cluster| !cluster.takeover().hears_everybody(now));
        if must_widen {
            *self.phase.lock() = DedupPhase::Present;
        }
        must_widen
    }

    /// Some session remembers more.
    pub(in crate::broker) fn on_widened(&self) {
        let mut phase = self.phase.lock();
        if matches!(*phase, DedupPhase::None) {
            *phase = DedupPhase::Present;
        }
    }

    /// To be called now and then.
    pub(in crate::broker) fn narrow_when_settled(&self, now: Instant) {
        let is_over = match *self.phase.lock() {
            DedupPhase::None => return,
            DedupPhase::Present => None,
            DedupPhase::OverSince(at) => Some(SETTLED_AFTER <= now.saturating_duration_since(at)),
        };
        if self.must_widen(now) {
            return;
        }
        let next = match is_over {
            None => DedupPhase::OverSince(now),
            Some(false) => return,
            Some(true) => {
                let clients = self.clients.all();
                clients
                    .iter()
                    .for_each(|client| client.with_state(|state| state.session.narrow_dedup_window()));
                DedupPhase::None
            }
        };
        *self.phase.lock() = next;
    }
}
