//! Message order across a client's connections: another node accepts the client only after all peers have
//! received its publishes and Will from this node. The cluster does the waiting; the broker reports which
//! connection ends and its last checkpoint.

use std::sync::atomic::Ordering;

use flockmq_cluster::Cluster;

use super::client::Client;

/// Guard held while a client's connection or session ends and its Will may be published. Take it before
/// inspecting the session and drop it after flushing the burst; claims for the client are answered only then.
pub(crate) struct LastPublishes<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) client: &'a Client,
}

impl Drop for LastPublishes<'_> {
    fn drop(&mut self) {
        self.cluster
            .publish_order()
            .end_parting(self.client.id(), self.client.covered_by.load(Ordering::Relaxed));
    }
}
