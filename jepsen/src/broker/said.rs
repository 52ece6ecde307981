//! Cluster status and metrics, as reported by the nodes.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::Result;
use serde::Deserialize;

use crate::history::Node;
use crate::{http, net};

/// Timeout for one HTTP request to a node.
const ASK_PATIENCE: Duration = Duration::from_millis(1_500);

/// One node's entry in a cluster status.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Peer {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) state: String,
    pub(crate) incarnation: u64,
    #[serde(rename = "self")]
    pub(crate) is_self: bool,
    pub(crate) digest_agrees: bool,
    /// `None` for a node that is down.
    pub(crate) retained_agrees: Option<bool>,
}

/// The cluster status that a node reports.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Status {
    pub(crate) ready: bool,
    pub(crate) nodes: Vec<Peer>,
}

impl Status {
    /// Whether exactly `nodes` nodes are live and have the same routes.
    pub(crate) fn agrees_on_routes(&self, nodes: usize) -> bool {
        let live = self.nodes.iter().filter(|node| node.state == "live").count();
        self.ready && live == nodes && self.nodes.iter().all(|node| node.digest_agrees)
    }

    /// Whether the nodes also have the same retained messages. Briefly false during retained writes.
    pub(super) fn agrees(&self, nodes: usize) -> bool {
        let mut live = self.nodes.iter().filter(|node| node.state == "live");
        self.agrees_on_routes(nodes) && live.all(|node| node.retained_agrees == Some(true))
    }
}

/// Fetches a node's cluster status. An error of kind `InvalidData` means that the response is malformed.
pub(crate) fn status(node: Node) -> std::io::Result<Status> {
    let body = http::get((net::client_address(node), 8080).into(), "/api/v1/cluster", ASK_PATIENCE)?;
    serde_json::from_str(&body).map_err(|error| std::io::Error::new(ErrorKind::InvalidData, error))
}

/// Whether a node is ready and has all the copies that it asks for.
pub(super) fn has_copies(node: Node) -> bool {
    #[derive(Deserialize)]
    struct Health {
        below_copies: bool,
    }
    let body = http::get((net::client_address(node), 8080).into(), "/health/ready", ASK_PATIENCE);
    body.is_ok_and(|body| serde_json::from_str::<Health>(&body).is_ok_and(|health| !health.below_copies))
}

/// Whether a node leads a Raft group.
pub(crate) fn leads(node: Node) -> bool {
    let body = http::get((net::client_address(node), 8080).into(), "/metrics", ASK_PATIENCE);
    body.is_ok_and(|body| body.lines().any(|line| line == "flockmq_raft_leader 1"))
}

/// A node's counters since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counted {
    /// Copies that it has dropped, by reason.
    pub(crate) dropped: BTreeMap<String, u64>,
    /// Route tables that differed from their owner's at the same log position.
    pub(crate) alarms: u64,
}

/// Fetches a node's counters.
pub(crate) fn counted(node: Node) -> Result<Counted> {
    let body = http::get((net::client_address(node), 8080).into(), "/metrics", ASK_PATIENCE)?;
    let alarms = by_reason(&body, "flockmq_cluster_repairs_total").remove("digest").unwrap_or(0);
    Ok(Counted { dropped: by_reason(&body, "flockmq_messages_dropped_total"), alarms })
}

/// The samples of a counter by their reason, without those that are 0.
fn by_reason(metrics: &str, name: &str) -> BTreeMap<String, u64> {
    let samples = metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix("{reason=\""));
    let counts = samples.filter_map(|sample| {
        let (reason, count) = sample.split_once("\"}")?;
        Some((reason.to_owned(), count.trim().parse().ok()?))
    });
    counts.filter(|(_, count)| *count > 0).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn drops_are_read_by_reason() {
        let metrics = "# HELP x\nflockmq_messages_dropped_total{reason=\"peer_down\"} 12\n\
                       flockmq_messages_dropped_total{reason=\"offline\"} 0\nflockmq_sessions 3\n";
        assert_eq!(
            super::by_reason(metrics, "flockmq_messages_dropped_total").into_iter().collect::<Vec<_>>(),
            [("peer_down".to_owned(), 12)]
        );
    }
}
