//! Handles a data directory that is older than the cluster's knowledge of this node, so that state removed
//! since is not resurrected.

use std::time::Instant;

use flockmq_cluster::OutOfDate;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::warn;

use super::Recovery;

/// Messages retained within this time before the node went down are kept, since they may not have been
/// replicated. Does not apply to a node with standbys, nor to a restored backup, after which the node ran on.
const LAST_WORDS_MS: u64 = 60_000;

impl Recovery {
    /// Discards state that peers hold in a newer version, and work that an earlier incarnation has already
    /// done. Sessions stay: this may be their only copy, and a duplicate on another node absorbs them.
    pub(crate) fn on_out_of_date(
        &self,
        now: Instant,
        until: Option<Instant>,
        OutOfDate { until_ms, is_restored }: OutOfDate,
    ) {
        let _transaction = self.context.transaction();
        let mut retained = 0;
        // In fetch mode no peer has this node's retained messages.
        if !self.retained.settings().is_fetched() {
            let has_standbys = self.context.cluster.as_ref().is_some_and(|cluster| 1 < cluster.copies());
            let last_words_ms = if is_restored || has_standbys { 0 } else { LAST_WORDS_MS };
            retained = self.retained.let_go_before(until_ms.saturating_sub(last_words_ms));
            self.retained.update_gauges();
        }
        let (mut delayed, mut wills) = (0, 0);
        if is_restored {
            delayed = until.map_or(0, |until| self.delayed.drop_until(until));
            self.context.metrics.dropped(DropReason::OutOfDate).inc_by(delayed as u64);
            wills = self.wills.void_recovered_wills(now);
        }
        warn!(retained, delayed, wills, "discarded outdated entries of the data directory");
    }
}
