//! The start of a takeover: a CONNECT whose session may be at another node.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::{self as cluster, Claimant, Claimed, Cluster, Demand, RaftClaim, Stamp, Unavailable};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::{ClientId, Negotiated};

use crate::access::Access;
use crate::clients::{Client, Clients};
use crate::context::Context;

/// Most times that a claim is repeated because a node knows of its session. The client is refused after that.
const REPETITIONS_MAX: u8 = 2;

/// A claim in progress. Dropping it ends the claim. Keep it until the client is connected, so that a competing
/// request is served afterwards.
pub struct Claim {
    search: Search,
    /// Set in Raft mode.
    strict: Option<Box<Strict>>,
}

/// The claim in the Raft log. The search for the session begins when it is this claim's turn.
struct Strict {
    claim: Result<RaftClaim, Unavailable>,
    wanted: Wanted,
    is_searching: bool,
    /// The outcome of the search.
    found: Option<Claimed>,
}

/// The search for a session on other nodes.
#[derive(Default)]
struct Search {
    /// The request to the peers; `None` if there was nobody to ask.
    asking: Option<cluster::Claim>,
    /// Set in a cluster with standbys.
    repetition: Option<Box<Repetition>>,
}

/// The session that a client wants, and the means to look for it.
#[derive(Clone)]
struct Wanted {
    cluster: Arc<Cluster>,
    clients: Arc<Clients>,
    client: ClientId,
    demand: Demand,
    claimant: Claimant,
}

impl Wanted {
    /// Starts the search. Returns `None` if there is nobody to ask or to wait for.
    fn search(&self) -> Option<Search> {
        let standby = self.cluster.standby();
        let mut repetition = standby.is_used().then(|| Repetition {
            wanted: self.clone(),
            left: REPETITIONS_MAX,
            began_in_doubt: standby.is_in_doubt(),
            is_missing: false,
            inquiry: None,
        });
        if let Some(mut repetition) = repetition.take_if(|_| standby.may_have_two_copies(&self.client)) {
            repetition.inquire(false);
            return Some(Search { asking: None, repetition: Some(Box::new(repetition)) });
        }
        let asking = self.ask();
        (asking.is_some() || standby.is_in_doubt())
            .then(|| Search { asking, repetition: repetition.map(Box::new) })
    }

    fn ask(&self) -> Option<cluster::Claim> {
        self.cluster.takeover().claim_for(&self.client, self.demand.clone(), self.claimant)
    }
}

/// Whether the client's session, or a copy of it, may be on another node.
fn may_be_elsewhere(cluster: &Cluster, clients: &Clients, client: &ClientId) -> bool {
    // This is wider than `has_unused`: a session that was recovered or has moved here may lack a copy too.
    let has_had_no_connection = |it: Arc<Client>| !it.with_state(|state| state.has_been_connected());
    let may_lack_a_copy = || {
        cluster.standby().is_used()
            && clients.find(client).is_some_and(has_had_no_connection)
            && cluster.standby().may_have_two_copies(client)
    };
    !clients.has_session(client) || may_lack_a_copy()
}

/// The means to claim again, after an adoption.
struct Repetition {
    wanted: Wanted,
    left: u8,
    /// A slow claim can outlast the doubt, and then ends with answers from before an adoption.
    began_in_doubt: bool,
    /// Whether the last inquiry was for a session that no claim had found.
    is_missing: bool,
    /// The wait for the standbys' word on whether another claim would find the session.
    inquiry: Option<Pin<Box<dyn Future<Output = bool> + Send + Sync>>>,
}

impl Repetition {
    /// Starts to wait for an adoption if the session `is_missing`, and otherwise for the merge of its copies.
    fn inquire(&mut self, is_missing: bool) {
        let (cluster, client) = (Arc::clone(&self.wanted.cluster), self.wanted.client.clone());
        let patience = self.wanted.demand.clean.then(|| cluster.standby().clean_start_patience());
        let inquiry = async move {
            if is_missing {
                return cluster.standby().await_session(&client).await;
            }
            cluster.standby().await_copies(&client).await;
            true
        };
        self.is_missing = is_missing;
        self.inquiry = Some(Box::pin(async move {
            match patience {
                Some(patience) => tokio::time::timeout(patience, inquiry).await.unwrap_or(!is_missing),
                None => inquiry.await,
            }
        }));
    }
}

impl Claim {
    /// The epoch under which peers are asked; `None` when it is over.
    #[must_use]
    pub fn epoch(&self) -> Option<Stamp> {
        self.search.asking.as_ref()?.epoch()
    }

    /// Records that the client has sent more packets or has disconnected.
    pub fn note(&mut self, claimant: Claimant) {
        self.search.asking.iter().for_each(|claim| claim.note(claimant));
        self.search.repetition.iter_mut().for_each(|repetition| repetition.wanted.claimant = claimant);
        self.strict.iter_mut().for_each(|strict| strict.wanted.claimant = claimant);
    }

    /// Waits for the claim's outcome. Cancel safe.
    pub async fn settled(&mut self) -> Claimed {
        let Some(strict) = &mut self.strict else { return self.search.settled().await };
        let outcome = strict.settled(&mut self.search).await;
        outcome.unwrap_or_else(|reason| Claimed::Unavailable(reason.as_str()))
    }
}

impl Strict {
    async fn settled(&mut self, search: &mut Search) -> Result<Claimed, Unavailable> {
        let (claim, Wanted { cluster, clients, client, demand, .. }) =
            (self.claim.as_mut().map_err(|it| *it)?, &self.wanted);
        if !self.is_searching {
            claim.await_turn().await?;
            let found = may_be_elsewhere(cluster, clients, client).then(|| self.wanted.search());
            (*search, self.is_searching) = (found.flatten().unwrap_or_default(), true);
        }
        let found = match self.found {
            Some(found) => found,
            None => *self.found.insert(search.settled().await),
        };
        if found == Claimed::Settled {
            claim.await_exclusive(!demand.clean && clients.find(client).is_none()).await?;
        }
        Ok(found)
    }
}

impl Search {
    /// Waits for the outcome. A search that finds nothing waits for a session that is being adopted, instead of letting
    /// the client begin an empty one. Cancel safe.
    async fn settled(&mut self) -> Claimed {
        loop {
            if let Some(it) = &mut self.repetition
                && let Some(inquiry) = &mut it.inquiry
            {
                if !it.is_missing {
                    // An open claim defers the merge that the client waits for.
                    self.asking = None;
                }
                let is_found = inquiry.await;
                it.inquiry = None;
                if !is_found {
                    return Claimed::Settled;
                }
                if it.is_missing && it.wanted.cluster.standby().may_have_two_copies(&it.wanted.client) {
                    it.inquire(false);
                    continue;
                }
                self.asking = None;
                if !it.wanted.clients.has_session(&it.wanted.client) {
                    self.asking = it.wanted.ask();
                }
            }
            let claimed = match &mut self.asking {
                Some(claim) => claim.settled().await,
                None => Claimed::Settled,
            };
            let Some(it) = self.repetition.as_mut() else { return claimed };
            let resumes = !it.wanted.demand.clean;
            match claimed {
                Claimed::Settled => {}
                // After a pause too short to notice, the winner may be a connection that the client has given up. The
                // usual CONNACK of a loser has no Session Present, so the client would discard its own state.
                Claimed::Lost if resumes => {
                    return Claimed::Unavailable(ReasonCode::SessionTakenOver.name());
                }
                Claimed::Lost | Claimed::NotTheirs | Claimed::Unavailable(_) => return claimed,
            }
            let standby = it.wanted.cluster.standby();
            let is_missing = (it.began_in_doubt || standby.is_in_doubt())
                && it.wanted.clients.find(&it.wanted.client).is_none();
            // This node may have adopted the session while the claim waited for a second dead node.
            let is_early = self.asking.is_some()
                && standby.has_unused(&it.wanted.client)
                && standby.expects_two_copies();
            if it.left == 0 && is_missing && resumes {
                return Claimed::Unavailable(Unavailable::SessionAway.as_str());
            }
            if it.left == 0 || !is_missing && !is_early {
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
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>, access: &Arc<Access>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients), access: Arc::clone(access) }
    }

    /// Whether an admitted client may have a session on another node, which [`Claims::claim`] would take
    /// over.
    #[must_use]
    pub fn may_claim(&self, negotiated: &Negotiated) -> bool {
        let is_needed = |cluster: &Arc<Cluster>| {
            self.context.strict().is_some() || may_be_elsewhere(cluster, &self.clients, &negotiated.client_id)
        };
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
        let cluster = self.context.cluster.as_ref().filter(|_| self.may_claim(negotiated))?;
        let by = self.access.applicant(negotiated.user.as_ref()).at(negotiated.mountpoint());
        let (client, demand) = (negotiated.client_id.clone(), Demand { clean: negotiated.clean_start, by });
        let wanted = Wanted {
            cluster: Arc::clone(cluster),
            clients: Arc::clone(&self.clients),
            client,
            demand,
            claimant,
        };
        let Some(raft) = self.context.strict() else {
            return wanted.search().map(|search| Claim { search, strict: None });
        };
        let claim = raft.claim(&wanted.client, negotiated.expiry.is_persistent());
        let strict = Strict { claim, wanted, is_searching: false, found: None };
        Some(Claim { search: Search::default(), strict: Some(Box::new(strict)) })
    }
}
