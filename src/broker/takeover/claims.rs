//! The start of a takeover: a CONNECT whose session may be at another node.

use std::sync::Arc;
use std::time::Instant;

pub use flockmq_cluster::Acquisition as Claim;
use flockmq_cluster::{Claimant, Cluster, Demand};
use flockmq_mqtt::session::Negotiated;

use crate::access::Access;
use crate::context::Context;

/// Claims the session of a connecting client from other nodes.
pub struct Claims {
    context: Context,
    access: Arc<Access>,
}

impl Claims {
    pub(crate) fn new(context: &Context, access: &Arc<Access>) -> Self {
        Self { context: context.clone(), access: Arc::clone(access) }
    }

    /// Whether an admitted client may have a session on another node, which [`Claims::claim`] would take
    /// over.
    #[must_use]
    pub fn may_claim(&self, negotiated: &Negotiated) -> bool {
        let is_needed = |cluster: &Arc<Cluster>| cluster.locator().is_needed(&negotiated.client_id);
        !negotiated.is_assigned() && self.context.cluster.as_ref().is_some_and(is_needed)
    }

    /// Whether Raft mode refuses all clients now.
    #[must_use]
    pub fn lacks_lease(&self) -> bool {
        self.context.lacks_lease()
    }

    /// Whether a CONNECT read now may be stale, because the process was paused or the connection, accepted at
    /// `came`, had to wait.
    #[must_use]
    pub fn may_be_old(&self, now: Instant, came: Instant) -> bool {
        self.context.cluster.as_ref().is_some_and(|cluster| cluster.takeover().may_be_old(now, came))
    }

    /// Whether there are nodes that [`Claims::claim`] would ask.
    #[must_use]
    pub fn has_peers_to_ask(&self) -> bool {
        self.context.cluster.as_ref().is_some_and(|cluster| cluster.takeover().has_peers_to_ask())
    }

    /// Claims an admitted client's session from the peers. Returns `None` if no claim is needed: the session
    /// is on this node or cannot exist.
    #[must_use]
    pub fn claim(&self, negotiated: &Negotiated) -> Option<Claim> {
        self.claim_for(negotiated, Claimant::default())
    }

    /// Claims a session for a client that is not simply waiting for its CONNACK; `claimant` describes its
    /// situation.
    #[must_use]
    pub fn claim_for(&self, negotiated: &Negotiated, claimant: Claimant) -> Option<Claim> {
        let cluster = self.context.cluster.as_ref()?;
        cluster.wills().on_presence_claim(&negotiated.client_id, cluster.identity().id);
        if !self.may_claim(negotiated) {
            return None;
        }
        let by = self.access.applicant(negotiated.user.as_ref()).at(negotiated.mountpoint());
        let demand = Demand { clean: negotiated.clean_start, by };
        cluster.locator().acquire(&negotiated.client_id, demand, claimant, negotiated.expiry.is_persistent())
    }
}
