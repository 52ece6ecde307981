//! The interface between the cluster and the systems that know the addresses of its nodes.
//!
//! An address is only a hint: the secret or a certificate admits a node, and no source removes one.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use async_trait::async_trait;

use super::names;

/// The sources of the seeds that are not `host:port`, by the text of the seed.
pub type SeedSources = BTreeMap<String, Box<dyn SeedSource>>;

/// The system behind one seed. One task polls it, and may drop any of its futures. An error is a sentence for the
/// operator, without secrets.
#[async_trait]
pub trait SeedSource: Send {
    /// Makes this node known, if the system needs that, and returns the nodes that the system lists.
    async fn poll(&mut self, node: &LocalNode) -> Result<SeedListing, String>;

    /// Returns addresses on the network of the nodes, from which `advertise = "auto"` finds this node's own.
    async fn destinations(&mut self) -> Result<Vec<SocketAddr>, String>;

    /// Waits until the source needs a poll ahead of the regular one.
    async fn due(&mut self, _node: &LocalNode) {
        std::future::pending().await
    }

    /// Removes the entry of this node, which is stopping.
    async fn withdraw(&mut self) -> Result<(), String> {
        Ok(())
    }
}

/// This node, as a source makes it known.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// The cluster's name.
    pub cluster_name: String,
    /// The node's id in full.
    pub id: String,
    /// The `host:port` that peers dial.
    pub address: String,
    /// That address, resolved.
    pub resolved: SocketAddr,
    /// The bound cluster port.
    pub listen_port: u16,
}

/// One answer of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeedListing {
    /// Each listed `host:port` with its addresses, which are empty if the host does not resolve.
    pub hosts: BTreeMap<String, Vec<SocketAddr>>,
    /// Whether the source may have nodes that are missing here.
    pub is_partial: bool,
    /// A fault that has left the rest of the answer usable.
    pub problem: Option<String>,
}

impl SeedListing {
    /// Creates the complete listing of one `host:port`.
    #[must_use]
    pub fn of_host(host: &str, addresses: Vec<SocketAddr>) -> Self {
        Self { hosts: [(host.to_owned(), addresses)].into(), ..Self::default() }
    }

    /// The addresses of all hosts.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.hosts.values().flatten().copied()
    }
}

/// The seed `host:port`, which the system's resolver answers.
#[derive(Debug)]
pub struct HostSeed(pub String);

#[async_trait]
impl SeedSource for HostSeed {
    async fn poll(&mut self, _: &LocalNode) -> Result<SeedListing, String> {
        let addresses = self.destinations().await?;
        Ok(SeedListing::of_host(&self.0, addresses))
    }

    async fn destinations(&mut self) -> Result<Vec<SocketAddr>, String> {
        names::look_up(&self.0).await.map_err(|error| error.to_string())
    }
}
