//! Order over the connections of one client: another node lets it in only when all peers have received what the client had
//! published here, and its Will. The cluster waits for that; the broker says whose connection ends, and what was last.

use std::sync::atomic::Ordering;

use super::Broker;
use super::client::Client;
use super::publish::Burst;
use crate::cluster::Cluster;

/// A connection or a session of the client ends while this exists, and its Will may be published. Take it before the session is
/// looked at, and drop it behind the burst: another node that asks for the client is answered after that.
pub(super) struct LastPublishes<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
}

impl Drop for LastPublishes<'_> {
    fn drop(&mut self) {
        self.cluster
            .publish_order()
            .end_parting(self.client.id(), self.client.covered_by.load(Ordering::Relaxed));
    }
}

impl Broker {
    /// `None` where clients do not come to other nodes.
    pub(super) fn last_publishes<'a>(&'a self, client: &'a Client) -> Option<LastPublishes<'a>> {
        let cluster = self.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions())?;
        cluster.publish_order().begin_parting(client.id());
        Some(LastPublishes { cluster, client })
    }

    /// The client has published something, which is on the links of `burst` if it is for other nodes.
    pub(super) fn note_publish(&self, client: &Client, burst: &mut Burst) {
        if let Some(cluster) = &self.cluster
            && !burst.links().is_empty()
        {
            client.covered_by.store(cluster.publish_order().next_checkpoint(), Ordering::Relaxed);
        }
    }
}
