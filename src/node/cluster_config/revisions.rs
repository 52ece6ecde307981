//! The revisions of the cluster configuration, and their merge. Sans-io.
//!
//! A revision never changes, and has the whole configuration, so it applies completely or not at all. Each entry
//! carries the id of the revision that last wrote it. The current configuration has the latest write of each entry in
//! any revision, which makes it a function of the set of revisions: nodes that have the same set agree.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::config::managed::{Entries, Entry, check_together};

/// Most revisions that are kept.
const KEPT_MAX: usize = 50;
/// Most removed entries that are remembered beyond the kept revisions, against a peer with an older concurrent change.
const REMOVALS_MAX: usize = 1_000;

/// The number of a revision, which is above all that its node knew, and a random one that orders concurrent revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::node) struct RevisionId(pub(super) u64, pub(super) u32);

impl fmt::Display for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.0, self.1)
    }
}

/// The origin of a revision.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Author {
    pub(super) at_ms: u64,
    pub(super) node: String,
    pub(super) user: String,
    pub(super) action: String,
}

/// The configuration after one change, as its node saw it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Revision {
    pub(super) id: RevisionId,
    pub(super) author: Author,
    writes: Writes,
}

/// The latest write of each entry; `None` is its removal.
type Writes = BTreeMap<String, (RevisionId, Option<Entry>)>;

/// The revisions that a node has completely.
#[derive(Clone, Debug, Default)]
pub(super) struct History(BTreeMap<RevisionId, Revision>);

/// The configuration that all nodes with the same revisions apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Current {
    pub(super) entries: Entries,
    /// The problem of the merge, if only the newest revision counts because of it.
    pub(super) conflict: Option<String>,
}

impl Revision {
    pub(super) fn entries(&self) -> Entries {
        entries_of(&self.writes)
    }
}

fn entries_of(writes: &Writes) -> Entries {
    writes.iter().filter_map(|(name, (_, entry))| Some((name.clone(), entry.clone()?))).collect()
}

impl History {
    pub(super) fn add(&mut self, revision: Revision) {
        self.0.insert(revision.id, revision);
    }

    /// The revisions, oldest first.
    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = &Revision> {
        self.0.values()
    }

    pub(super) fn newest(&self) -> RevisionId {
        self.0.keys().next_back().copied().unwrap_or_default()
    }

    pub(super) fn current(&self) -> Current {
        let (merged, newest) = (entries_of(&self.merged()), self.all().next_back().map(Revision::entries));
        let newest = newest.unwrap_or_default();
        match (merged != newest).then(|| check_together(&merged).err()).flatten() {
            Some(problem) => Current { entries: newest, conflict: Some(problem) },
            None => Current { entries: merged, conflict: None },
        }
    }

    fn merged(&self) -> Writes {
        let mut merged = Writes::new();
        for (name, write) in self.all().rev().flat_map(|it| &it.writes) {
            if merged.get(name).is_none_or(|known| known.0 < write.0) {
                merged.insert(name.clone(), write.clone());
            }
        }
        merged
    }

    /// The entries of the revision with this number, or else of the one before the newest.
    pub(super) fn earlier(&self, number: Option<u64>) -> Result<Entries, String> {
        let found = match number {
            Some(number) => self.all().rev().find(|it| it.id.0 == number),
            None => self.all().rev().nth(1),
        };
        match (found, number) {
            (Some(revision), _) => Ok(revision.entries()),
            (None, Some(0)) => Ok(Entries::new()),
            (None, None) if self.newest().0 == 1 => Ok(Entries::new()),
            (None, None) => Err("there is no change to undo".to_owned()),
            (None, Some(number)) => {
                Err(format!("there is no revision {number}: the last {KEPT_MAX} are kept"))
            }
        }
    }

    /// The revision that makes `entries` current, and the ones that are no longer kept with it.
    pub(super) fn next(&self, entries: &Entries, author: Author, random: u32) -> (Revision, Vec<RevisionId>) {
        let (id, mut writes) = (RevisionId(self.newest().0.saturating_add(1), random), self.merged());
        let names: BTreeSet<String> = writes.keys().chain(entries.keys()).cloned().collect();
        for name in names {
            let entry = entries.get(&name);
            if writes.get(&name).and_then(|(_, it)| it.as_ref()) != entry {
                writes.insert(name, (id, entry.cloned()));
            }
        }
        let dropped: Vec<RevisionId> = self.0.keys().rev().skip(KEPT_MAX - 1).copied().collect();
        let old = writes.iter().filter(|(_, (at, entry))| entry.is_none() && Some(at) <= dropped.first());
        let old: BTreeSet<(RevisionId, String)> = old.map(|(name, (at, _))| (*at, name.clone())).collect();
        old.iter().rev().skip(REMOVALS_MAX).for_each(|(_, name)| drop(writes.remove(name)));
        (Revision { id, author, writes }, dropped)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config::managed::{set, unset};

    const KEYS: [&str; 3] = ["mqtt.min_keep_alive", "mqtt.max_keep_alive", "mqtt.max_inflight"];

    /// Changes a key as a node would, which refuses an invalid result.
    fn change(history: &mut History, key: &str, value: Option<u8>, random: u32) -> Vec<RevisionId> {
        let current = history.current().entries;
        let entries = value.map_or_else(|| unset(&current, key), |it| set(&current, key, &it.to_string()));
        let Some(entries) = entries.ok().filter(|it| check_together(it).is_ok()) else { return Vec::new() };
        let (revision, dropped) = history.next(&entries, Author::default(), random);
        history.add(revision);
        history.0.retain(|id, _| !dropped.contains(id));
        assert_eq!(history.current(), Current { entries, conflict: None });
        dropped
    }

    fn join(a: &History, b: &History) -> History {
        History(a.0.clone().into_iter().chain(b.0.clone()).collect())
    }

    #[test]
    fn concurrent_changes_merge_unless_they_contradict_each_other() {
        let [mut a, mut b, mut c] = [(); 3].map(|()| History::default());
        change(&mut a, KEYS[0], Some(9), 1);
        change(&mut b, KEYS[1], Some(8), 2);
        change(&mut c, KEYS[2], Some(7), 3);
        assert_eq!(join(&a, &c).current().entries.len(), 2);
        let mut both = join(&a, &b);
        let Current { entries, conflict } = both.current();
        assert!(entries == b.current().entries && conflict.unwrap().contains("max_keep_alive"));
        assert_eq!(both.earlier(None), Ok(a.current().entries));
        change(&mut both, KEYS[2], Some(7), 0);
        assert!(!both.current().entries.contains_key(KEYS[0]));
    }

    proptest! {
        /// Three nodes make changes, and hear of single revisions and of dropped ones in any order.
        #[test]
        fn every_node_has_a_valid_configuration_and_all_end_with_the_same(
            steps in prop::collection::vec((0..3_usize, 0..4_usize, prop::option::of(1..9_u8), any::<u32>()), 0..160),
        ) {
            let (mut nodes, mut dropped) = ([(); 3].map(|()| History::default()), BTreeSet::new());
            for (node, key, value, random) in steps {
                if let Some(key) = KEYS.get(key) {
                    dropped.extend(change(&mut nodes[node], key, value, random));
                } else {
                    let heard = nodes[(node + 1) % 3].all().rev().nth(value.unwrap_or(0).into()).cloned();
                    heard.into_iter().for_each(|heard| nodes[node].add(heard));
                }
                prop_assert_eq!(check_together(&nodes[node].current().entries), Ok(()));
            }
            let mut all = join(&join(&nodes[0], &nodes[1]), &nodes[2]);
            let with_dropped = all.current();
            all.0.retain(|id, _| !dropped.contains(id));
            prop_assert_eq!(all.current(), with_dropped, "a dropped revision has nothing that the others lack");
        }
    }
}
