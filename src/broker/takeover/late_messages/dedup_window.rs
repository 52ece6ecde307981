//! Widens the deduplication window of sessions that may also exist on another node.
//!
//! While a peer is unreachable or expected back with its sessions, a session started here may be a duplicate.
//! Such a session remembers more message ids, so that no message is delivered twice when the two are merged.
//! The windows are narrowed again once all nodes have been reachable for a while.

use std::mem::discriminant;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_cluster::Cluster;
use parking_lot::Mutex;

use crate::clients::{Clients, Walk};
use crate::context::Context;

/// Time for which all nodes must be reachable. By then duplicate sessions have been merged and their late
/// messages have arrived.
const SETTLED_AFTER: Duration = Duration::from_secs(60);
/// Time after the last node has become reachable in which duplicate sessions find each other.
const MERGED_AFTER: Duration = Duration::from_secs(3);

/// Whether sessions on this node need a wide deduplication window.
#[derive(Clone, Copy, Debug, Default)]
enum DedupPhase {
    /// No session has a wide window.
    #[default]
    None,
    /// Some node is unreachable.
    Present,
    /// All nodes have been reachable since this time; the windows are still wide.
    OverSince(Instant),
    /// The windows are being narrowed, a slice of the clients at a time.
    Narrowing(Walk),
}

/// Tracks whether any session has a widened deduplication window, and narrows them all again.
pub(crate) struct DedupWindow {
    context: Context,
    clients: Arc<Clients>,
    phase: Mutex<DedupPhase>,
    /// The last time at which some node was found unreachable, or had just left a claim unanswered.
    unheard_at: Mutex<Option<Instant>>,
}

impl DedupWindow {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            phase: Mutex::default(),
            unheard_at: Mutex::default(),
        }
    }

    /// Whether some node is unreachable, so that duplicates may arrive after a session has resumed.
    pub(crate) fn must_widen(&self, now: Instant) -> bool {
        let must_widen =
            self.context.cluster.as_ref().is_some_and(|cluster| !cluster.takeover().hears_everybody(now));
        if must_widen {
            *self.phase.lock() = DedupPhase::Present;
        }
        must_widen
    }

    /// Whether a duplicate session may still be waiting to be merged. Looks at the nodes first, since the last tick
    /// may have missed an unreachable one.
    pub(crate) fn expects_merges(&self, now: Instant) -> bool {
        self.note_unheard(now);
        self.unheard_at.lock().is_some_and(|at| now < at + MERGED_AFTER)
    }

    /// Records the time if some node is unreachable, or has just left a claim unanswered.
    fn note_unheard(&self, now: Instant) {
        let is_heard = |it: &Arc<Cluster>| it.takeover().has_heard_everybody_for(now, MERGED_AFTER);
        if !self.context.cluster.as_ref().is_none_or(is_heard) {
            *self.unheard_at.lock() = Some(now);
        }
    }

    /// Records that some session has widened its window.
    pub(crate) fn on_widened(&self) {
        let mut phase = self.phase.lock();
        if matches!(*phase, DedupPhase::None | DedupPhase::Narrowing(_)) {
            *phase = DedupPhase::Present;
        }
    }

    /// Narrows all windows once the cluster has been stable for long enough. Call periodically.
    pub(crate) fn narrow_when_settled(&self, now: Instant) {
        let phase = *self.phase.lock();
        if matches!(phase, DedupPhase::None) {
            return;
        }
        if self.must_widen(now) {
            // Late messages that come just after the node is reachable again need this time.
            self.note_unheard(now);
            return;
        }
        let next = match phase {
            DedupPhase::None | DedupPhase::Present => DedupPhase::OverSince(now),
            DedupPhase::OverSince(at) if now < at + SETTLED_AFTER => return,
            DedupPhase::OverSince(_) => self.narrow_slice(Walk::default()),
            DedupPhase::Narrowing(walk) => self.narrow_slice(walk),
        };
        let mut current = self.phase.lock();
        // A session may have widened its window during the slice.
        if discriminant(&*current) == discriminant(&phase) {
            *current = next;
        }
    }

    fn narrow_slice(&self, mut walk: Walk) -> DedupPhase {
        for client in self.clients.next_slice(&mut walk) {
            client.with_state(|state| {
                state.may_lack_history = false;
                state.session.narrow_dedup_window();
            });
        }
        if walk.is_over() { DedupPhase::None } else { DedupPhase::Narrowing(walk) }
    }
}
