//! The names of nodes for log lines. The table has a lock of its own, so a line can be written under any other.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::node_id::NodeId;

/// Number of names beyond which those of former peers are dropped. Until then they stay, for the lines that follow
/// a peer's removal.
const NAMES_MAX: usize = 4_096;

/// The last known name of each peer.
#[derive(Default)]
pub(crate) struct NodeNames(Mutex<BTreeMap<NodeId, String>>);

impl NodeNames {
    /// Takes the names of all present peers.
    pub(crate) fn update<'a>(&self, peers: impl Iterator<Item = (NodeId, &'a str)>) {
        let mut names = self.0.lock();
        if NAMES_MAX < names.len() {
            names.clear();
        }
        for (id, name) in peers.filter(|(_, name)| !name.is_empty()) {
            name.clone_into(names.entry(id).or_default());
        }
    }

    /// The peer's name, or its short id if it has never told one.
    pub(crate) fn get(&self, peer: NodeId) -> String {
        self.0.lock().get(&peer).cloned().unwrap_or_else(|| peer.short())
    }
}
