//! What peers remember of this node's earlier lives, and whether its data directory is older than those. Sans-io.
//!
//! A node may get an earlier copy of its directory back, or return after so long, or forgotten, that the others have let go of
//! deletions that it has not seen. What it has of the flock's is out of date then, and what the others have counts.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::node_id::NodeId;
use crate::cluster::retained::ABSENCE_MAX;

/// The last life of a node before its present one, as a peer remembers it. The two were in step then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierLife {
    /// Its incarnation.
    pub incarnation: u64,
    /// How long nothing was heard of the node between the two.
    pub absence: Duration,
    /// The peer has not waited for the node: it was forgotten, cleaned away or replaced.
    pub is_given_up: bool,
}

/// The data directory with which this node has begun is out of date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfDate {
    /// When the flock last had this node before its present life, in milliseconds since 1970.
    pub until_ms: u64,
    /// The node has lived on after the directory was in this state: it is an earlier copy.
    pub is_restored: bool,
}

/// A node notes once a minute that it lives. When the last note is so much older than the node was, the directory is an earlier copy.
const NOTE_AGE_MAX_MS: u64 = 5 * 60_000;

/// What is known of this node's earlier lives.
#[derive(Debug)]
pub(in crate::cluster) struct Past {
    /// The life that had written the data directory; 0 when there was none.
    data_of: u64,
    /// When it last noted there that it lived, in milliseconds since 1970; 0 when that is not known.
    data_until_ms: u64,
    /// Peers that have said what they remember.
    told: BTreeSet<NodeId>,
    /// Some peer has known this node as it was, so nobody else's absence makes it out of date.
    is_confirmed: bool,
    is_out_of_date: bool,
}

impl Past {
    pub(in crate::cluster) fn new(data_of: u64, data_until_ms: u64) -> Self {
        Self { data_of, data_until_ms, told: BTreeSet::new(), is_confirmed: false, is_out_of_date: false }
    }

    /// Whether the peer has said what it remembers, or nothing can be out of date.
    pub(in crate::cluster) fn has_heard(&self, peer: NodeId) -> bool {
        self.data_of == 0 || self.told.contains(&peer)
    }

    /// A peer says what it remembers. Only its first word counts: later ones are about a link that was broken. The present life began at
    /// `born_ms`, in milliseconds since 1970.
    pub(in crate::cluster) fn on_told(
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

    /// The directory was written by life 5, which noted at this time that it lived. What peers say, one after the other.
    #[track_caller]
    fn check(noted_ms: u64, said: &[Option<EarlierLife>], expected: Option<OutOfDate>) {
        let mut past = Past::new(5, noted_ms);
        let told = said.iter().zip(1..);
        let verdicts = told.filter_map(|(life, peer)| past.on_told(NodeId::new(peer), *life, BORN_MS));
        assert_eq!(verdicts.collect::<Vec<_>>(), Vec::from_iter(expected));
    }

    #[test]
    fn a_data_directory_is_out_of_date_when_the_node_lived_on_or_nobody_has_waited() {
        let out_of_date = |ago_ms, is_restored| Some(OutOfDate { until_ms: BORN_MS - ago_ms, is_restored });
        check(0, &[], None);
        check(0, &[None, life(5, SECOND, false)], None);
        check(0, &[life(4, ABSENCE_MAX, true)], None);
        check(0, &[life(6, SECOND, false)], out_of_date(1_000, true));
        check(0, &[None, life(5, SECOND, false), life(6, SECOND, false)], out_of_date(1_000, true));
        check(0, &[life(5, SECOND, true)], out_of_date(1_000, false));
        check(0, &[life(5, ABSENCE_MAX, false)], out_of_date(LONG_MS, false));
        // It was away from one peer only, or is told once more.
        check(0, &[life(5, SECOND, false), life(5, ABSENCE_MAX, false)], None);
        check(0, &[life(6, SECOND, false), life(7, SECOND, false)], out_of_date(1_000, true));
    }

    /// As of a machine that runs.
    #[test]
    fn a_copy_that_was_made_while_the_node_lived_is_known_by_its_note() {
        let hour = Duration::from_secs(3_600);
        let went_ms = BORN_MS - 3_600_000;
        check(went_ms - 60_000, &[life(5, hour, false)], None);
        let expected = OutOfDate { until_ms: went_ms, is_restored: true };
        check(went_ms - 600_000, &[life(5, hour, false)], Some(expected));
    }

    #[test]
    fn only_the_first_word_of_a_peer_counts_and_none_without_earlier_data() {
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
