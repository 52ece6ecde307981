//! The progress of a restore, as entries of the access registry. They are stored and replicated with it, so a node that
//! restarts or joins later knows whether its cluster has been restored. No entry is ever removed.

use flockmq_auth::managed::split_key;
use flockmq_cluster::AccessRegistry;

const KIND: &str = "restore";

/// A point that a restore has passed.
#[derive(Clone, Copy)]
pub(super) enum RestoreMark {
    /// A node has been given records.
    Begun,
    /// Every node has stored all of its records.
    Ended,
}

impl RestoreMark {
    /// Whether an entry is a mark. Marks describe one cluster, so they pass neither into a backup nor out of one.
    pub(super) fn is_key(key: &str) -> bool {
        split_key(key).0 == KIND
    }

    pub(super) fn is_set(self, registry: &AccessRegistry) -> bool {
        registry.list(KIND, "", usize::MAX).iter().any(|entry| entry.key == self.key())
    }

    pub(super) fn set(self, registry: &AccessRegistry) -> Result<(), String> {
        if self.is_set(registry) {
            return Ok(());
        }
        let (written, _) = registry.edit(|edit| edit.write(self.key(), Some(String::new())));
        written.map_err(|error| error.to_string())
    }

    fn key(self) -> &'static str {
        match self {
            Self::Begun => "restore:begun",
            Self::Ended => "restore:ended",
        }
    }
}
