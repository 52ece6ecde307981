//! Keeps revisions in the access registry, which replicates and stores them, and puts them into backups and invitations.
//!
//! A revision is JSON, cut into parts with the keys `config:ID/INDEX/COUNT`. It counts once all its parts are there.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_cluster::{AccessEntry, AccessRegistry, NodeId};

use super::revisions::{History, Revision, RevisionId};

const KIND: &str = "config";
/// The kind of the entries in which a node notes the revision that it stays with.
const HELD: &str = "config-held";
const PART_BYTES_MAX: usize = 16 << 10;

/// The registry's entries at one moment.
#[derive(Default, PartialEq)]
pub(super) struct Parts(Vec<Arc<AccessEntry>>);

impl Parts {
    pub(super) fn of(registry: &AccessRegistry) -> Self {
        let mut parts = registry.list(KIND, "", usize::MAX);
        parts.retain(|it| it.value.is_some());
        Self(parts)
    }

    /// The complete revisions, and an error if one of them has an unknown form.
    pub(super) fn history(&self) -> (History, Result<(), String>) {
        let mut texts: BTreeMap<(&str, usize), BTreeMap<usize, &str>> = BTreeMap::new();
        for entry in &self.0 {
            if let [id, index, count] = entry.key.split('/').collect::<Vec<_>>()[..]
                && let (Ok(index), Ok(count), Some(text)) = (index.parse(), count.parse(), &entry.value)
            {
                texts.entry((id, count)).or_default().insert(index, text);
            }
        }
        let (mut history, mut outcome) = (History::default(), Ok(()));
        for ((id, _), parts) in texts.into_iter().filter(|((_, count), parts)| *count == parts.len()) {
            match serde_json::from_str(&parts.into_values().collect::<String>()) {
                Ok(revision) => history.add(revision),
                Err(_) => outcome = Err(format!("{id} is from a later release: upgrade this node")),
            }
        }
        (history, outcome)
    }

    /// Adds a revision, and removes the `dropped` ones.
    pub(super) fn write(
        &self,
        registry: &AccessRegistry,
        revision: &Revision,
        dropped: &[RevisionId],
    ) -> Result<(), String> {
        let text = serde_json::to_string(revision).map_err(|error| error.to_string())?;
        let (mut parts, mut rest) = (Vec::new(), text.as_str());
        while !rest.is_empty() {
            let part;
            (part, rest) = rest.split_at(rest.floor_char_boundary(PART_BYTES_MAX));
            parts.push(part);
        }
        let keys: Vec<String> =
            (0..parts.len()).map(|n| format!("{KIND}:{}/{n}/{}", revision.id, parts.len())).collect();
        let prefixes: Vec<String> = dropped.iter().map(|id| format!("{KIND}:{id}/")).collect();
        let mut removed = self.0.iter().filter(|it| prefixes.iter().any(|prefix| it.key.starts_with(prefix)));
        let (written, _) = registry.edit(|edit| {
            edit.reserve(keys.iter().map(String::as_str))?;
            keys.iter().zip(parts).try_for_each(|(key, part)| edit.write(key, Some(part.to_owned())))?;
            removed.try_for_each(|it| edit.write(&it.key, None))
        });
        written.map_err(|error| error.to_string())
    }
}

/// The revision that a node has stayed with, because it could not apply a later one.
pub(super) fn held(registry: &AccessRegistry, node: NodeId) -> Option<String> {
    registry.get(&format!("{HELD}:{node}"))?.value
}

pub(super) fn set_held(registry: &AccessRegistry, node: NodeId, id: Option<RevisionId>) {
    let id = id.map(|it| it.to_string());
    if held(registry, node) != id {
        // If the registry is full, the node is not ready after a restart, which is safe.
        _ = registry.edit(|edit| edit.write(&format!("{HELD}:{node}"), id));
    }
}

#[cfg(test)]
mod tests {
    use super::super::revisions::Author;
    use super::*;
    use crate::config::managed::{Entries, set};

    #[test]
    fn a_long_revision_counts_only_with_all_its_parts() {
        let registry = AccessRegistry::new(NodeId::new(1), Vec::new());
        let entries = set(&Entries::new(), "mqtt.client_id_prefix", &"ü".repeat(20_000)).unwrap();
        let (revision, _) = History::default().next(&entries, Author::default(), 7);
        Parts::default().write(&registry, &revision, &[]).unwrap();
        let mut parts = Parts::of(&registry);
        assert!(
            parts.0.len() == 3
                && parts.0.iter().all(|it| AccessEntry::fits(&it.key, it.value.as_ref().unwrap()))
        );
        assert_eq!(parts.history().0.current().entries, entries);
        parts.0.remove(1);
        let (history, outcome) = parts.history();
        assert_eq!((history.all().count(), outcome), (0, Ok(())));
    }
}
