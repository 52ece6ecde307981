//! Tests of the cluster ports of peers and seeds, for `flockmq doctor`.

use std::time::Duration;

use flockmq_runtime::net::clock::now;
use tokio::time::timeout;

use crate::context::Context;
use crate::link::endpoint::DialError;
use crate::link::handshake::HandshakeError;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;

/// Shorter than the time for which a node waits for the answer of a peer that probes.
const PROBE_MAX: Duration = Duration::from_secs(2);

/// The reason why no node of this cluster answers at an address.
#[derive(Debug)]
pub enum PortProblem {
    /// The connection fails, breaks or stays silent.
    Unreachable(String),
    /// A program takes the connection, and the handshake with it fails.
    Handshake(String),
}

/// Tests ports, and changes nothing at the other end.
pub struct PortProbe<'a> {
    pub(crate) context: &'a Context,
    pub(crate) membership: &'a MembershipDriver,
}

impl PortProbe<'_> {
    /// Returns the node of this cluster that answers a new TCP connection to the address. It may be this node.
    ///
    /// # Errors
    /// The reason why the connection or the handshake has failed.
    pub async fn identify(&self, address: &str) -> Result<NodeId, PortProblem> {
        let asked = timeout(PROBE_MAX, self.context.endpoint.ask(address)).await;
        let hello =
            asked.map_err(|_| PortProblem::Unreachable(format!("no response within {PROBE_MAX:?}")))?;
        hello.map(|hello| hello.node).map_err(|error| match &error {
            DialError::Handshake(cause) if !matches!(cause, HandshakeError::Io(_)) => {
                PortProblem::Handshake(error.to_string())
            }
            _ => PortProblem::Unreachable(error.to_string()),
        })
    }

    /// The time since the peer's last gossip heartbeat, if that is overdue.
    #[must_use]
    pub fn gossip_overdue(&self, peer: NodeId) -> Option<Duration> {
        let silence = self.membership.with_peers(|peers| peers.gossip_silence(peer, now()))?;
        (2 * self.context.settings.dead_after < silence).then_some(silence)
    }
}
