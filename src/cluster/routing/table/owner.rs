//! Per-owner metadata of the route table. The routes themselves are in the matching index.

use flockmq_mqtt::log_position::LogPosition;

use super::key::{Change, Delta, RouteRef};
use super::log::{Log, LogHold};
use super::position::Digest;
use crate::node_id::NodeId;

/// Maximum encoded size of the routes in one delta or snapshot chunk. A single route may exceed it.
pub const DELTA_BYTES_MAX: usize = 256 * 1_024;

/// The update that a peer at some log position needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tail {
    /// The peer has everything that this table has.
    UpToDate,
    /// The next piece of the log; not always all of the rest.
    Delta(Delta),
    /// The log does not reach back far enough, or a delta would expose a half-loaded new incarnation.
    SnapshotNeeded,
}

/// One owner's log position, digest and recent changes.
#[derive(Clone, Debug)]
pub(super) struct Owner {
    pub(super) id: NodeId,
    /// The prefix of the log that the table holds the result of.
    pub(super) position: LogPosition,
    /// The highest incarnation seen. While it exceeds `position.incarnation`, the old routes stay in use, but
    /// only the new incarnation's deltas and snapshots are accepted.
    pub(super) announced: u64,
    pub(super) count: u64,
    /// Whether the replica is known to have diverged from the owner's routes.
    pub(super) is_wrong: bool,
    hash: u64,
    log: Log,
}

impl Owner {
    pub(super) fn new(id: NodeId, announced: u64, log_len_max: usize) -> Self {
        let log = Log::new(log_len_max);
        Self { id, position: LogPosition::NONE, announced, count: 0, is_wrong: false, hash: 0, log }
    }

    pub(super) fn digest(&self) -> Digest {
        Digest { position: self.position, count: self.count, hash: self.hash }
    }

    /// The changes after number `seq`, or `None` when the first of them is gone.
    pub(super) fn changes_after(&self, seq: u64) -> Option<impl Iterator<Item = &Change>> {
        self.log.after(seq)
    }

    /// The changes after `position`, if the replica has diverged and can be rebuilt from a snapshot at that
    /// position.
    pub(super) fn changes_to_repair(&self, position: LogPosition) -> Option<impl Iterator<Item = &Change>> {
        let may_repair = self.is_wrong && position.incarnation == self.position.incarnation;
        self.log.after(position.seq).filter(|_| may_repair)
    }

    pub(super) fn hold_log(&self) -> LogHold {
        self.log.hold()
    }

    pub(super) fn release_log(&mut self, hold: LogHold) {
        self.log.release(hold);
    }

    #[cfg(test)]
    pub(super) fn is_log_held(&self) -> bool {
        self.log.is_held()
    }

    pub(super) fn share_log(&mut self, peers: usize, own_len_max: usize) {
        self.log.share_among(peers, own_len_max);
    }

    /// The set gained a route.
    pub(super) fn count_in(&mut self, key: RouteRef<'_>) {
        self.count += 1;
        self.hash = self.hash.wrapping_add(key.hash64());
    }

    /// The set lost a route.
    pub(super) fn count_out(&mut self, key: RouteRef<'_>) {
        self.count -= 1;
        self.hash = self.hash.wrapping_sub(key.hash64());
    }

    /// The next change happened.
    pub(super) fn record(&mut self, change: Change) {
        self.position.seq = self.position.seq.saturating_add(1);
        self.log.push(change);
    }

    /// The set is now empty and stands at `position`; the log starts after it.
    pub(super) fn restart_at(&mut self, position: LogPosition) {
        self.position = position;
        self.announced = self.announced.max(position.incarnation);
        self.count = 0;
        self.hash = 0;
        self.log.restart_after(position.seq);
    }

    /// The log's length and capacity.
    #[cfg(test)]
    pub(super) fn log_held(&self) -> (usize, usize) {
        self.log.held()
    }

    pub(super) fn tail(&self, since: LogPosition, changes_max: usize) -> Tail {
        if self.position <= since {
            return Tail::UpToDate;
        }
        let is_new_life = since.incarnation < self.position.incarnation;
        let since = if is_new_life { LogPosition::start_of(self.position.incarnation) } else { since };
        let missing = self.position.seq - since.seq;
        let Some(newer) = self.log.after(since.seq) else { return Tail::SnapshotNeeded };
        let mut bytes = 0;
        let mut changes = Vec::new();
        for change in newer.take(changes_max) {
            bytes += change.key().encoded_len_max();
            if !changes.is_empty() && DELTA_BYTES_MAX < bytes {
                break;
            }
            changes.push(change.clone());
        }
        // The receiver drops the old incarnation's routes on the first delta of the new one. A single delta
        // makes the swap atomic; several would expose a partial set.
        if is_new_life && (changes.len() as u64) < missing {
            return Tail::SnapshotNeeded;
        }
        Tail::Delta(Delta { owner: self.id, since, changes })
    }
}
