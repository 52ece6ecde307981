//! Lets a session with a long queue arrive on the disk.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::session::QueueStore;

use super::{Phase, Stage};
use crate::frame::PIECE_BYTES_MAX;
use crate::node_id::NodeId;
use crate::takeover::{SESSION_BYTES_MAX, Takeover};

/// Bytes that are staged after each piece. Being more than a piece brings, they also empty the memory.
const STEP_BYTES: usize = 16 * PIECE_BYTES_MAX;

impl Takeover {
    /// Writes messages of an arriving session to the store, once it has exceeded `bytes_max`. Call after each piece.
    /// Returns true if any were written.
    pub(crate) fn stage_arrival(
        &mut self,
        from: NodeId,
        request: u64,
        bytes_max: usize,
        store: impl FnOnce() -> Option<Arc<dyn QueueStore>>,
    ) -> bool {
        let arrival = self.claims.get_mut(&request).and_then(|claim| claim.arrivals.get_mut(&from));
        let Some(arrival) = arrival.filter(|it| it.stage == Stage::Arriving && it.snapshot.is_session())
        else {
            return false;
        };
        if arrival.bytes <= bytes_max.min(SESSION_BYTES_MAX - STEP_BYTES)
            && arrival.snapshot.staged().is_none()
        {
            return false;
        }
        let Some(store) = store().filter(|store| store.disk_state().has_room()) else { return false };
        let staged = arrival.snapshot.stage(&store, STEP_BYTES);
        arrival.bytes = arrival.bytes.saturating_sub(staged);
        0 < staged
    }

    /// Keeps the client of a session that is being installed waiting, because its queue is on its way to the standbys.
    pub(crate) fn prolong_installation(&mut self, request: u64, until: Instant) {
        if let Some(claim) = self.claims.get_mut(&request).filter(|claim| claim.phase == Phase::Installing) {
            claim.deadline = until + self.timeout;
        }
    }
}
