//! Collects one owner's routes a slice at a time, so the table's lock can be released in between.

use std::collections::BTreeMap;
use std::mem;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::topic::Walk;

use super::Routes;
use super::key::{Change, RouteKey, Snapshot};
use super::nodes::NodeIdx;
use super::position::Digest;
use crate::node_id::NodeId;

/// Number of restarts allowed when more changes arrive during a scan than the log keeps. The next attempt
/// runs without pausing.
const OVERTAKEN_MAX: u32 = 2;

/// A scan in progress.
///
/// The scan may or may not see concurrent changes. Replaying the owner's log at the end makes the result
/// consistent.
#[derive(Debug)]
pub struct Scan {
    owner: NodeId,
    node: NodeIdx,
    /// The owner's position when the scan began.
    since: LogPosition,
    walk: Walk,
    keys: Vec<RouteKey>,
    /// The changes made during the scan, and the resulting digest. Set after the last slice.
    changes: Vec<Change>,
    end: Digest,
    overtaken: u32,
}

/// The progress of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scanned {
    /// Call again.
    More,
    /// [`Scan::take_snapshot`] has everything.
    All,
    /// Nothing is known of the owner any more.
    Gone,
}

impl Routes {
    /// Begins to collect an owner's routes; `None` when nothing of it was applied.
    #[must_use]
    pub fn start_scan(&self, owner: NodeId) -> Option<Scan> {
        let end = self.digest(owner)?;
        let since = end.position;
        let node = self.index(owner)?;
        let keys = Vec::with_capacity(self.routes_of(owner));
        let (changes, walk) = (Vec::new(), Walk::default());
        Some(Scan { owner, node, since, walk, keys, changes, end, overtaken: 0 })
    }

    /// Looks at the next slice of the table: about a thousand filters. Not to be called after it was the last one.
    pub fn scan(&self, scan: &mut Scan) -> Scanned {
        let is_same = self.index(scan.owner) == Some(scan.node);
        if !is_same && !self.restart_scan(scan) {
            return Scanned::Gone;
        }
        loop {
            let is_last = !self.scan_slice(scan);
            if is_last && self.end_scan(scan) {
                return Scanned::All;
            }
            if is_last && !self.restart_scan(scan) {
                return Scanned::Gone;
            }
            if scan.overtaken <= OVERTAKEN_MAX {
                return Scanned::More;
            }
        }
    }

    /// True when there is more to look at.
    fn scan_slice(&self, scan: &mut Scan) -> bool {
        let Scan { walk, keys, node, .. } = scan;
        self.index.walk(walk, |filter, leaf| {
            leaf.for_each(|other, share, durable| {
                if other == *node {
                    keys.push(RouteKey { filter: filter.clone(), share: share.cloned(), durable });
                }
            });
        })
    }

    /// False when the log does not reach back to the begin of the scan.
    fn end_scan(&self, scan: &mut Scan) -> bool {
        let Some(owner) = self.owner(scan.owner) else { return false };
        let is_same_life = owner.position.incarnation == scan.since.incarnation;
        let Some(changes) = owner.changes_after(scan.since.seq).filter(|_| is_same_life) else {
            return false;
        };
        scan.changes = changes.cloned().collect();
        scan.end = owner.digest();
        true
    }

    /// False when there is nothing to collect any more.
    fn restart_scan(&self, scan: &mut Scan) -> bool {
        let Some(fresh) = self.start_scan(scan.owner) else { return false };
        *scan = Scan { overtaken: scan.overtaken + 1, ..fresh };
        true
    }
}

impl Scan {
    /// The owner's incrementally maintained digest as of the last slice.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.end
    }

    /// The owner's routes at the position where the table stood at the last slice.
    #[must_use]
    pub fn take_snapshot(&mut self) -> Snapshot {
        let (mut keys, changes) = (mem::take(&mut self.keys), mem::take(&mut self.changes));
        let is_there: BTreeMap<&RouteKey, bool> =
            changes.iter().map(|change| (change.key(), matches!(change, Change::Advertise(_)))).collect();
        if !is_there.is_empty() {
            keys.retain(|key| !is_there.contains_key(key));
            keys.extend(is_there.into_iter().filter(|(_, is_there)| *is_there).map(|(key, _)| key.clone()));
        }
        Snapshot { owner: self.owner, position: self.end.position, keys }
    }
}
