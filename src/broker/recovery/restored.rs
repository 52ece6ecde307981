//! A node whose data directory is older than what the flock has had of it: what has ended since does not return with it.

use std::time::Instant;

use tracing::warn;

use super::Recovery;
use crate::cluster::OutOfDate;
use crate::metrics::DropReason;

/// What was retained so shortly before the node went may not have reached anybody, unless it was there for longer.
const LAST_WORDS_MS: u64 = 60_000;

impl Recovery {
    /// Lets go of what the other nodes have in a newer state, and of what an earlier life of this node has done already. Sessions
    /// stay: nobody else may have them, and one that a client has elsewhere takes them in.
    pub(in crate::broker) fn on_out_of_date(
        &self,
        now: Instant,
        until: Option<Instant>,
        OutOfDate { until_ms, is_restored }: OutOfDate,
    ) {
        let _transaction = self.context.transaction();
        let mut retained = 0;
        // Where each node keeps its own messages, nobody else has them.
        if !self.retained.settings().is_fetched() {
            let last_words_ms = if is_restored { 0 } else { LAST_WORDS_MS };
            retained = self.retained.let_go_before(until_ms.saturating_sub(last_words_ms));
            self.retained.update_gauges();
        }
        let (mut delayed, mut wills) = (0, 0);
        if is_restored {
            delayed = until.map_or(0, |until| self.delayed.drop_until(until));
            self.context.metrics.dropped(DropReason::OutOfDate).inc_by(delayed as u64);
            wills = self.wills.void_recovered_wills(now);
        }
        warn!(retained, delayed, wills, "let go of what is out of date in the data directory");
    }
}
