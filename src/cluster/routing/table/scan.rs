//! Collects one owner's routes a slice at a time, so the table's lock can be released in between.

use std::collections::BTreeMap;
use std::mem;

use flockmq_mqtt::hashing::SplitMap;
use flockmq_mqtt::topic::Walk;

use super::Routes;
use super::blocks::{Block, PackedSnapshot};
use super::key::{Change, RouteKey, RouteRef, Snapshot};
use super::nodes::NodeIdx;
use super::position::Digest;
use crate::node_id::NodeId;

/// Number of restarts allowed when more changes arrive between two slices than the log keeps. The next attempt
/// runs without pausing.
const OVERTAKEN_MAX: u32 = 2;

/// Number of changed routes that one step adds to the result.
const CHANGES_SLICE: usize = 4_096;

/// A scan in progress.
///
/// The scan may or may not see concurrent changes. Replaying the owner's log at the end makes the result
/// consistent.
#[derive(Debug)]
pub struct Scan {
    node: NodeIdx,
    walk: Walk,
    /// The routes found so far, with the owner's digest at the last slice.
    found: PackedSnapshot,
    /// The routes that have changed during the scan, and whether each is there now.
    changed: BTreeMap<RouteKey, bool>,
    /// The hashes of the changed routes, which spare most routes a search among them.
    changed_hashes: SplitMap<u64, ()>,
    /// The blocks that may still hold changed routes. Set after the last slice.
    unchecked: Vec<Block>,
    /// Whether the log has lost changes before this scan could note them.
    has_gap: bool,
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
        Some(Scan {
            node: self.index(owner)?,
            walk: Walk::default(),
            found: PackedSnapshot::new(owner, self.digest(owner)?),
            changed: BTreeMap::new(),
            changed_hashes: SplitMap::default(),
            unchecked: Vec::new(),
            has_gap: false,
            overtaken: 0,
        })
    }

    /// Looks at the next slice of the table: about a thousand filters. Not to be called after it was the last one.
    pub fn scan(&self, scan: &mut Scan) -> Scanned {
        let is_same = self.index(scan.found.owner) == Some(scan.node);
        if !is_same && !self.restart_scan(scan) {
            return Scanned::Gone;
        }
        scan.has_gap |= !self.note_changes(scan);
        loop {
            let is_last = !self.index.walk_node(scan.node, &mut scan.walk, |route| scan.found.push(route));
            if is_last && !scan.has_gap {
                if !scan.changed.is_empty() {
                    scan.unchecked = mem::take(&mut scan.found.blocks);
                }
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

    /// Calls `found` for an owner's routes in the next slice, regardless of changes. Returns true if there are more.
    pub(crate) fn walk_owner(&self, owner: NodeId, walk: &mut Walk, found: impl FnMut(RouteRef<'_>)) -> bool {
        self.index(owner).is_some_and(|node| self.index.walk_node(node, walk, found))
    }

    /// False when the log does not reach back to the previous slice.
    fn note_changes(&self, scan: &mut Scan) -> bool {
        let Some(owner) = self.owner(scan.found.owner) else { return false };
        let since = scan.found.digest.position;
        let is_same_life = owner.position.incarnation == since.incarnation;
        let Some(changes) = owner.changes_after(since.seq).filter(|_| is_same_life) else {
            return false;
        };
        for change in changes {
            scan.changed.insert(change.key().clone(), matches!(change, Change::Advertise(_)));
            scan.changed_hashes.insert(change.key().hash64(), ());
        }
        scan.found.digest = owner.digest();
        true
    }

    /// False when there is nothing to collect any more.
    fn restart_scan(&self, scan: &mut Scan) -> bool {
        let Some(fresh) = self.start_scan(scan.found.owner) else { return false };
        *scan = Scan { overtaken: scan.overtaken + 1, ..fresh };
        true
    }
}

impl Scan {
    /// The owner's incrementally maintained digest as of the last slice.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.found.digest
    }

    /// The owner's routes at the position where the table stood at the last slice.
    #[must_use]
    pub fn take_snapshot(&mut self) -> Snapshot {
        loop {
            if let Some(snapshot) = self.settle() {
                return snapshot.unpack();
            }
        }
    }

    /// Does one step of replaying the changes, after the last slice. The last step returns the result.
    pub(crate) fn settle(&mut self) -> Option<PackedSnapshot> {
        if let Some(block) = self.unchecked.pop() {
            let has_changed = |route: &RouteRef<'_>| {
                self.changed_hashes.get(&route.hash64()).is_some()
                    && self.changed.contains_key(&route.to_key())
            };
            block.routes().filter(|route| !has_changed(route)).for_each(|route| self.found.push(route));
            return None;
        }
        for _ in 0..CHANGES_SLICE {
            match self.changed.pop_first() {
                Some((key, true)) => self.found.push(key.borrowed()),
                Some((_, false)) => {}
                None => {
                    return Some(PackedSnapshot { blocks: mem::take(&mut self.found.blocks), ..self.found });
                }
            }
        }
        None
    }
}
