//! Detects an outdated data directory from the peers' records of this node's earlier incarnations. Sans-io.
//!
//! A node may be restored from an older copy of its directory. It may also return after a long absence, or
//! after being forgotten, when its peers have already collected tombstones that it never saw. Its replicated
//! state is then outdated, and the peers' state takes precedence.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::node_id::NodeId;
use crate::retained::ABSENCE_MAX;

/// A peer's record of the last earlier incarnation of a node with which it was in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierLife {
    /// The earlier incarnation.
    pub incarnation: u64,
    /// The silent period between that incarnation and the current one.
    pub absence: Duration,
    /// The peer stopped waiting for the node: it was forgotten, removed by autoclean or replaced.
    pub is_given_up: bool,
}

/// The finding that this node started from an outdated data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfDate {
    /// The time at which the cluster last saw the previous incarnation, in Unix milliseconds.
    pub until_ms: u64,
    /// The node kept running after the directory was in this state, so the directory is a restored copy.
    pub is_restored: bool,
}

/// A running node persists a liveness timestamp once a minute. If peers saw it alive this much later than the
/// last one, the directory is a restored copy.
const NOTE_AGE_MAX_MS: u64 = 5 * 60_000;

/// The evidence about this node's earlier incarnations.
#[derive(Debug)]
pub(crate) struct Past {
    /// The incarnation that last wrote the data directory; 0 if there was none.
    data_of: u64,
    /// The directory's last liveness timestamp, in Unix milliseconds; 0 if unknown.
    data_until_ms: u64,
    /// Peers that have sent their record.
    told: BTreeSet<NodeId>,
    /// A peer has confirmed the directory as current, so a long absence reported by another peer is ignored.
    is_confirmed: bool,
    is_out_of_date: bool,
}

impl Past {
    pub(crate) fn new(data_of: u64, data_until_ms: u64) -> Self {
        Self { data_of, data_until_ms, told: BTreeSet::new(), is_confirmed: false, is_out_of_date: false }
    }

    /// Whether the peer has sent its record, or there is no earlier data to check.
    pub(crate) fn has_heard(&self, peer: NodeId) -> bool {
        self.data_of == 0 || self.told.contains(&peer)
    }

    /// Handles a peer's record. Only its first report counts; later ones follow a reconnect. `born_ms` is the
    /// start of the current incarnation, in Unix milliseconds.
    pub(crate) fn on_told(
        &mut self,
        peer: NodeId,
        life: Option<EarlierLife>,
        born_ms: u64,
    ) -> Option<OutOfDate> {
        let is_first = self.told.insert(peer);
        let EarlierLife { incarnation, absence, is_given_up } = life.filter(|_| is_first)?;
        if self.data_of == 0 || incarnation < self.data_of || self.is_out_of_date {
            return None;
        }
        let until_ms = born_ms.saturating_sub(u64::try_from(absence.as_millis()).unwrap_or(u64::MAX));
        let is_older = 0 < self.data_until_ms && self.data_until_ms + NOTE_AGE_MAX_MS < until_ms;
        let is_restored = self.data_of < incarnation || is_older;
        let was_long = is_given_up || ABSENCE_MAX <= absence;
        if !is_restored && (!was_long || self.is_confirmed) {
            self.is_confirmed = true;
            return None;
        }
        self.is_out_of_date = true;
        Some(OutOfDate { until_ms, is_restored })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const BORN_MS: u64 = 1_800_000_000_000;
    const LONG_MS: u64 = ABSENCE_MAX.as_secs() * 1_000;

    fn life(incarnation: u64, absence: Duration, is_given_up: bool) -> Option<EarlierLife> {
        Some(EarlierLife { incarnation, absence, is_given_up })
    }

    /// Checks a sequence of peer reports against a directory written by incarnation 5, with liveness
    /// timestamp `noted_ms`.
    #[track_caller]
    fn check(noted_ms: u64, said: &[Option<EarlierLife>], expected: Option<OutOfDate>) {
        let mut past = Past::new(5, noted_ms);
        let told = said.iter().zip(1..);
        let verdicts = told.filter_map(|(life, peer)| past.on_told(NodeId::new(peer), *life, BORN_MS));
        assert_eq!(verdicts.collect::<Vec<_>>(), Vec::from_iter(expected));
    }

    #[test]
    fn data_directory_is_outdated_after_restore_or_long_absence() {
        let out_of_date = |ago_ms, is_restored| Some(OutOfDate { until_ms: BORN_MS - ago_ms, is_restored });
        check(0, &[], None);
        check(0, &[None, life(5, SECOND, false)], None);
        check(0, &[life(4, ABSENCE_MAX, true)], None);
        check(0, &[life(6, SECOND, false)], out_of_date(1_000, true));
        check(0, &[None, life(5, SECOND, false), life(6, SECOND, false)], out_of_date(1_000, true));
        check(0, &[life(5, SECOND, true)], out_of_date(1_000, false));
        check(0, &[life(5, ABSENCE_MAX, false)], out_of_date(LONG_MS, false));
        // A long absence from only one peer is ignored, and the finding is reported only once.
        check(0, &[life(5, SECOND, false), life(5, ABSENCE_MAX, false)], None);
        check(0, &[life(6, SECOND, false), life(7, SECOND, false)], out_of_date(1_000, true));
    }

    /// For example, a snapshot of a running machine.
    #[test]
    fn restored_live_backup_is_detected_by_its_liveness_timestamp() {
        let hour = Duration::from_secs(3_600);
        let went_ms = BORN_MS - 3_600_000;
        check(went_ms - 60_000, &[life(5, hour, false)], None);
        let expected = OutOfDate { until_ms: went_ms, is_restored: true };
        check(went_ms - 600_000, &[life(5, hour, false)], Some(expected));
    }

    #[test]
    fn only_first_incarnation_report_counts_and_none_without_data() {
        let (mut past, peer) = (Past::new(5, 0), NodeId::new(1));
        assert!(!past.has_heard(peer));
        assert_eq!(past.on_told(peer, None, BORN_MS), None);
        assert!(past.has_heard(peer));
        assert_eq!(past.on_told(peer, life(6, SECOND, false), BORN_MS), None);
        let mut new = Past::new(0, 0);
        assert!(new.has_heard(peer));
        assert_eq!(new.on_told(peer, life(6, SECOND, false), BORN_MS), None);
    }
}
