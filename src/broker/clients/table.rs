//! The clients by their identifiers. No step of the table's growth, or of a walk through it, depends on its size.

use std::hash::BuildHasher;
use std::sync::Arc;

use dashmap::DashMap;
use flockmq_mqtt::hashing::{Cursor, RandomState, SplitTable};

use super::Client;

/// The number of sections. Threads rarely need the same one.
const SECTIONS: u8 = 64;
/// A slice has at least this many clients, unless it is the last.
const SLICE_MIN: usize = 4_096;

/// A concurrent set of clients, with one for each identifier.
#[derive(Default)]
pub(super) struct ClientTable {
    sections: DashMap<u8, SplitTable<Arc<Client>>, RandomState>,
    hasher: RandomState,
}

/// The position of a walk through the clients. It meets each client once that is in the table all the while.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Walk {
    section: u8,
    part: Cursor,
}

impl Walk {
    pub(crate) fn is_over(self) -> bool {
        self.section == SECTIONS
    }
}

impl ClientTable {
    pub(super) fn len(&self) -> usize {
        self.sections.iter().map(|section| section.value().len()).sum()
    }

    pub(super) fn get(&self, id: &str) -> Option<Arc<Client>> {
        let hash = self.hash(id);
        self.sections.get(&section_of(hash))?.find(hash, |client| client.id().as_str() == id).cloned()
    }

    /// Adds a client and calls `then` under the same lock. Returns false if the identifier is taken.
    pub(super) fn insert(&self, client: &Arc<Client>, then: impl FnOnce()) -> bool {
        let hash = self.hash(client.id().as_str());
        let mut section = self.sections.entry(section_of(hash)).or_default();
        if section.find(hash, |other| other.id() == client.id()).is_some() {
            return false;
        }
        section.insert_unique(hash, Arc::clone(client), |other| self.hash(other.id().as_str()));
        then();
        true
    }

    /// Removes this very client, and calls `then` under the same lock if it was there.
    pub(super) fn remove(&self, client: &Arc<Client>, then: impl FnOnce()) {
        let hash = self.hash(client.id().as_str());
        if let Some(mut section) = self.sections.get_mut(&section_of(hash))
            && section.remove(hash, |other| Arc::ptr_eq(other, client)).is_some()
        {
            then();
        }
    }

    /// Frees the empty sections.
    pub(super) fn shrink_to_fit(&self) {
        self.sections.retain(|_, section| !section.is_empty());
    }

    /// Copies the next few thousand clients out. The slice is empty only if the walk is over.
    pub(super) fn next_slice(&self, walk: &mut Walk) -> Vec<Arc<Client>> {
        let mut slice = Vec::new();
        while slice.len() < SLICE_MIN && !walk.is_over() {
            let next = self.sections.get(&walk.section).and_then(|section| {
                let (clients, next) = section.part(walk.part);
                slice.extend(clients.cloned());
                next
            });
            walk.section += u8::from(next.is_none());
            walk.part = next.unwrap_or_default();
        }
        slice
    }

    fn hash(&self, id: &str) -> u64 {
        self.hasher.hash_one(id)
    }
}

/// Uses bits of the hash that choose no bucket within the section.
fn section_of(hash: u64) -> u8 {
    (hash >> 40) as u8 % SECTIONS
}
