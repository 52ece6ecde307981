//! Names for nodes in reports. Nodes on one machine have the same name by default.

use flockmq_cluster::{Cluster, NodeId, NodeStatus};

/// The known nodes, including those that are down or have left.
pub(crate) struct NodeLabels(Vec<NodeStatus>);

impl NodeLabels {
    pub(crate) fn new(cluster: Option<&Cluster>) -> Self {
        Self(cluster.map(|cluster| cluster.admin().status().nodes).unwrap_or_default())
    }

    /// The node's name, followed by its short id if another node has that name too.
    pub(crate) fn of(&self, id: NodeId, name: &str) -> String {
        let is_shared = self.0.iter().any(|other| other.id != id && other.name == name);
        if is_shared { format!("{name} ({})", id.short()) } else { name.to_owned() }
    }
}
