//! Order over the connections of one client: another node lets it in only when all peers have received what the client had
//! published here, and its Will. The cluster waits for that; the broker says whose connection ends, and what was last.

use std::sync::atomic::Ordering;

use super::client::Client;
use crate::cluster::Cluster;

/// A connection or a session of the client ends while this exists, and its Will may be published. Take it before the session is
/// looked at, and drop it behind the burst: another node that asks for the client is answered after that.
pub(in crate::broker) struct LastPublishes<'a> {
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
