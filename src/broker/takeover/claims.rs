//! The start of a takeover: a CONNECT whose session may be at another node.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use crate::broker::access::Access;
use crate::broker::clients::{Client, Clients};
use crate::broker::context::Context;
use crate::cluster::{self, Claimant, Claimed, Cluster, Demand, Stamp};
use crate::session::{ClientId, Negotiated};

/// Most times that a claim is repeated because a standby knows of its session.
const REPETITIONS_MAX: u8 = 2;

/// A claim in progress. Dropping it ends the claim. Keep it until the client is connected, so that a competing
/// request is served afterwards.
pub struct Claim {
    /// The request to the peers; `None` if there was nobody to ask.
    asking: Option<cluster::Claim>,
    /// Set in a cluster with standbys.
    repetition: Option<Box<Repetition>>,
}

/// The means to claim again, after an adoption.
struct Repetition {
    cluster: Arc<Cluster>,
    clients: Arc<Clients>,
    client: ClientId,
    demand: Demand,
    claimant: Claimant,
    left: u8,
    /// The wait for the standbys' word on whether another claim would find the session.
    inquiry: Option<Pin<Box<dyn Future<Output = bool> + Send + Sync>>>,
}

impl Repetition {
    /// Starts to wait for adoptions. `is_missing` if a claim has found nothing.
    fn inquire(&mut self, is_missing: bool) {
        let (cluster, client) = (Arc::clone(&self.cluster), self.client.clone());
        self.inquiry = Some(Box::pin(async move {
            let is_found = !is_missing || cluster.standby().await_session(&client).await;
            if is_found && cluster.standby().expects_two_copies() {
                cluster.standby().await_copies(&client).await;
            }
            is_found
        }));
    }
}

impl Claim {
    /// The epoch under which peers are asked; `None` when it is over.
    #[must_use]
    pub fn epoch(&self) -> Option<Stamp> {
        self.asking.as_ref()?.epoch()
    }

    /// Records that the client has sent more packets or has disconnected.
    pub fn note(&mut self, claimant: Claimant) {
        self.asking.iter().for_each(|claim| claim.note(claimant));
        self.repetition.iter_mut().for_each(|repetition| repetition.claimant = claimant);
    }

    /// Waits for the claim's outcome. A claim that finds nothing waits for a session that is being adopted, instead of
    /// letting the client begin an empty one. Cancel safe.
    pub async fn settled(&mut self) -> Claimed {
        loop {
            if let Some(it) = &mut self.repetition
                && let Some(inquiry) = &mut it.inquiry
            {
                let is_found = inquiry.await;
                it.inquiry = None;
                if !is_found {
                    return Claimed::Settled;
                }
                self.asking = None;
                if !it.clients.has_session(&it.client) {
                    self.asking = it.cluster.takeover().claim_for(&it.client, it.demand.clone(), it.claimant);
                }
            }
            let claimed = match &mut self.asking {
                Some(claim) => claim.settled().await,
                None => Claimed::Settled,
            };
            let Some(it) = self.repetition.as_mut().filter(|it| claimed == Claimed::Settled && 0 < it.left)
            else {
                return claimed;
            };
            let standby = it.cluster.standby();
            let is_missing = standby.is_in_doubt() && it.clients.find(&it.client).is_none();
            // This node may have adopted the session while the claim waited for a second dead node.
            let is_early =
                self.asking.is_some() && standby.has_unused(&it.client) && standby.expects_two_copies();
            if !is_missing && !is_early {
                return claimed;
            }
            it.inquire(is_missing);
            it.left -= 1;
        }
    }
}

/// Claims the session of a connecting client from other nodes.
pub struct Claims {
    context: Context,
    clients: Arc<Clients>,
    access: Arc<Access>,
}

impl Claims {
    pub(in crate::broker) fn new(context: &Context, clients: &Arc<Clients>, access: &Arc<Access>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients), access: Arc::clone(access) }
    }

    /// Whether an admitted client may have a session on another node, which [`Claims::claim`] would take
    /// over.
    #[must_use]
    pub fn may_claim(&self, negotiated: &Negotiated) -> bool {
        let (client, cluster) = (&negotiated.client_id, self.context.cluster.as_ref());
        let may_lack_a_copy = |cluster: &Arc<Cluster>| {
            let is_unused = |it: Arc<Client>| !it.with_state(|state| state.has_been_connected());
            cluster.standby().is_used()
                && self.clients.find(client).is_some_and(is_unused)
                && cluster.standby().expects_two_copies()
        };
        !negotiated.is_assigned()
            && cluster.is_some_and(|cluster| !self.clients.has_session(client) || may_lack_a_copy(cluster))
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
        let cluster = self.context.cluster.as_ref().filter(|_| self.may_claim(negotiated))?;
        let by = self.access.applicant(negotiated.user.as_ref());
        let (client, demand) = (&negotiated.client_id, Demand { clean: negotiated.clean_start, by });
        let mut repetition = cluster.standby().is_used().then(|| Repetition {
            cluster: Arc::clone(cluster),
            clients: Arc::clone(&self.clients),
            client: client.clone(),
            demand: demand.clone(),
            claimant,
            left: REPETITIONS_MAX,
            inquiry: None,
        });
        if let Some(mut repetition) = repetition.take_if(|_| cluster.standby().expects_two_copies()) {
            repetition.inquire(false);
            return Some(Claim { asking: None, repetition: Some(Box::new(repetition)) });
        }
        let asking = cluster.takeover().claim_for(client, demand, claimant);
        (asking.is_some() || cluster.standby().is_in_doubt())
            .then(|| Claim { asking, repetition: repetition.map(Box::new) })
    }
}
