//! The cluster as this node sees it. A standalone node is a cluster of one.

use flockmq_cluster::{CopiesStatus, NodeId, NodeStatus, Status};

use super::State;

impl State {
    /// The status of the cluster, with the readiness of `/health/ready`.
    pub(crate) fn cluster_status(&self) -> Status {
        let ready = self.readiness.obstacles().is_empty();
        match &self.cluster {
            Some(cluster) => Status { ready, ..cluster.admin().status() },
            None => standalone_status(self, ready),
        }
    }

    /// The other nodes, including those that are down or have left.
    pub(crate) fn peers(&self) -> Vec<NodeStatus> {
        let nodes = self.cluster.iter().flat_map(|cluster| cluster.admin().status().nodes);
        nodes.filter(|node| !node.is_self).collect()
    }

    /// Whether a link can carry a request to this peer.
    pub(crate) fn is_linked_to(&self, peer: NodeId) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.queries().can_ask(peer))
    }
}

/// The status of a standalone node: a cluster of one, always converged.
fn standalone_status(state: &State, ready: bool) -> Status {
    let identity = &state.identity;
    let node = NodeStatus {
        id: identity.id,
        name: identity.name.clone(),
        address: String::new(),
        http: String::new(),
        is_self: true,
        incarnation: identity.incarnation,
        state: "live",
        state_for_ms: 0,
        link: "self",
        protocol: None,
        routes: 0,
        lag: 0,
        digest: format!("{:016x}", 0),
        digest_agrees: true,
        retained_agrees: Some(true),
        seen_ms_ago: 0,
        unacked: 0,
        reason: String::new(),
        alarm: "".into(),
    };
    Status {
        cluster: String::new(),
        id: identity.id,
        name: identity.name.clone(),
        ready,
        converged: true,
        partition_suspected: false,
        shared_names: Vec::new(),
        copies: CopiesStatus {
            wanted: 1,
            present: 1,
            sessions: state.metrics.sessions.get(),
            delayed: state.metrics.delayed.get(),
            ..CopiesStatus::default()
        },
        nodes: vec![node],
    }
}
