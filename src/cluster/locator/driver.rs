//! Drives the search for a session through the Raft log, takeover with its registry, and the standbys.

use std::pin::Pin;
use std::sync::Arc;

use flockmq_mqtt::session::ClientId;
use tokio::time::timeout;

use super::{Evidence, Facts, Located, Refusal, Search, Step};
use crate::context::Context;
use crate::raft::driver::{RaftClaim, RaftDriver, Unavailable};
use crate::stamp::Stamp;
use crate::standby::Finding;
use crate::standby::driver::StandbyDriver;
use crate::takeover::driver::{Claim, TakeoverDriver};
use crate::takeover::sessions::{Claimant, LocalSession};
use crate::takeover::{Claimed, Demand};

/// Finds the session of a connecting client, and brings it to this node.
pub struct SessionLocator {
    pub(crate) context: Arc<Context>,
    pub(crate) takeover: Arc<TakeoverDriver>,
    pub(crate) standby: Arc<StandbyDriver>,
    pub(crate) raft: Option<Arc<RaftDriver>>,
}

impl SessionLocator {
    /// Whether the client must call [`Self::acquire`] before it attaches.
    #[must_use]
    pub fn is_needed(&self, client: &ClientId) -> bool {
        self.raft().is_some() || self.may_be_elsewhere(client)
    }

    /// Starts the search. Returns `None` if there is nobody to ask or to wait for.
    #[must_use]
    pub fn acquire(
        self: &Arc<Self>,
        client: &ClientId,
        demand: Demand,
        claimant: Claimant,
        is_persistent: bool,
    ) -> Option<Acquisition> {
        let wanted = Wanted { locator: Arc::clone(self), client: client.clone(), demand, claimant };
        let mut acquisition = Acquisition { claim: None, turn: None, wanted, wait: Wait::Turn };
        match self.raft().map(|raft| raft.claim(client, is_persistent)) {
            Some(Ok(turn)) => acquisition.turn = Some(Box::new(turn)),
            Some(Err(reason)) => acquisition.wait = Wait::refused(reason),
            None => {
                acquisition.wait = acquisition.start();
                if let Wait::Exclusive(located) = acquisition.wait {
                    acquisition.wanted.count_if_presumed_absent(located);
                    return None;
                }
            }
        }
        Some(acquisition)
    }

    /// Raft, if its log orders the connections.
    fn raft(&self) -> Option<&RaftDriver> {
        self.raft.as_deref().filter(|raft| raft.lease().is_needed())
    }

    fn local(&self, client: &ClientId) -> LocalSession {
        self.context.with_sessions(|sessions| sessions.local(client)).unwrap_or(LocalSession::None)
    }

    fn may_be_elsewhere(&self, client: &ClientId) -> bool {
        match self.local(client) {
            LocalSession::None | LocalSession::Moving => true,
            LocalSession::Unused => self.may_have_duplicate(client),
            LocalSession::Used => false,
        }
    }

    fn may_have_duplicate(&self, client: &ClientId) -> bool {
        self.standby.is_used() && self.standby.may_have_two_copies(client)
    }
}

/// A search in progress. Dropping it ends the search. Keep it until the client is attached, so that a competing request
/// is served afterwards.
pub struct Acquisition {
    claim: Option<Claim>,
    /// The place in the Raft log.
    turn: Option<Box<RaftClaim>>,
    wanted: Wanted,
    wait: Wait,
}

type Pending<T> = Pin<Box<dyn Future<Output = T> + Send + Sync>>;

/// The event for which an acquisition waits.
enum Wait {
    /// The end of the client's earlier entries in the Raft log.
    Turn,
    Claim(Search),
    Inquiry(Search, Pending<Finding>),
    Merge(Search, Pending<()>),
    /// In Raft mode, the end of the client's connections to other nodes.
    Exclusive(Located),
    Over(Located),
}

impl Wait {
    fn refused(reason: Unavailable) -> Self {
        Self::Over(Located::Refused(Refusal::Unavailable(reason.as_str())))
    }
}

impl Acquisition {
    /// Waits for the result. Cancel safe.
    pub async fn located(&mut self) -> Located {
        loop {
            self.wait = match &mut self.wait {
                Wait::Turn => self.await_turn().await.unwrap_or_else(Wait::refused),
                Wait::Claim(search) => {
                    let (mut search, mut claimed, mut evidence) = (search.clone(), Claimed::Settled, None);
                    if let Some(claim) = &mut self.claim {
                        claimed = claim.settled().await;
                        evidence =
                            Some(if claim.lacks_answer() { Evidence::TimedOut } else { Evidence::Denied });
                    }
                    let step = search.on_claimed(claimed, evidence, &self.wanted);
                    self.perform(search, step)
                }
                Wait::Inquiry(search, finding) => {
                    let (step, search) = (search.on_inquired(finding.await, &self.wanted), search.clone());
                    self.perform(search, step)
                }
                Wait::Merge(search, merged) => {
                    merged.await;
                    let search = search.clone();
                    self.perform(search, Step::Claim)
                }
                &mut Wait::Exclusive(located) => {
                    self.await_exclusive(located).await.unwrap_or_else(Wait::refused)
                }
                Wait::Over(located) => return *located,
            };
        }
    }

    /// Like [`Self::located`], for a caller that only needs to know whether it may attach.
    pub async fn settled(&mut self) -> Claimed {
        match self.located().await {
            Located::Here | Located::Absent(_) => Claimed::Settled,
            Located::Refused(Refusal::Superseded) => Claimed::Lost,
            Located::Refused(Refusal::OtherUser) => Claimed::NotTheirs,
            Located::Refused(Refusal::Unavailable(reason)) => Claimed::Unavailable(reason),
        }
    }

    /// The epoch under which peers are asked; `None` when it is over.
    #[must_use]
    pub fn epoch(&self) -> Option<Stamp> {
        self.claim.as_ref()?.epoch()
    }

    /// Records that the client has sent more packets or has disconnected.
    pub fn note(&mut self, claimant: Claimant) {
        self.wanted.claimant = claimant;
        self.claim.iter().for_each(|claim| claim.note(claimant));
    }

    async fn await_turn(&mut self) -> Result<Wait, Unavailable> {
        if let Some(turn) = &mut self.turn {
            turn.await_turn().await?;
        }
        let may_be_elsewhere = self.wanted.locator.may_be_elsewhere(&self.wanted.client);
        Ok(if may_be_elsewhere { self.start() } else { Wait::Exclusive(Located::Here) })
    }

    async fn await_exclusive(&mut self, located: Located) -> Result<Wait, Unavailable> {
        let resumes = !self.wanted.demand.clean;
        if let Some(turn) = &mut self.turn {
            turn.await_exclusive(resumes && located != Located::Here).await?;
        }
        self.wanted.count_if_presumed_absent(located);
        Ok(Wait::Over(located))
    }

    fn start(&mut self) -> Wait {
        let (search, step) = Search::start(!self.wanted.demand.clean, &self.wanted);
        self.perform(search, step)
    }

    fn perform(&mut self, mut search: Search, step: Step) -> Wait {
        let Wanted { locator, client, demand, claimant } = &self.wanted;
        match step {
            Step::Claim => {
                // A new claim would join the one that is still open.
                self.claim = None;
                if matches!(locator.local(client), LocalSession::None | LocalSession::Moving) {
                    self.claim = locator.takeover.claim_for(client, demand.clone(), *claimant);
                }
                if self.claim.is_some() {
                    return Wait::Claim(search);
                }
                let step = search.on_claimed(Claimed::Settled, None, &self.wanted);
                self.perform(search, step)
            }
            Step::Inquire => {
                let (standby, client) = (Arc::clone(&locator.standby), client.clone());
                let finding = async move { standby.inquire(&client).await };
                Wait::Inquiry(search, self.wanted.bounded(finding, Finding::Unanswered))
            }
            Step::AwaitMerge => {
                self.claim = None;
                let (standby, client) = (Arc::clone(&locator.standby), client.clone());
                Wait::Merge(
                    search,
                    self.wanted.bounded(async move { standby.await_copies(&client).await }, ()),
                )
            }
            Step::Done(refused @ Located::Refused(_)) => Wait::Over(refused),
            Step::Done(located) => Wait::Exclusive(located),
        }
    }
}

/// The session that a client wants.
struct Wanted {
    locator: Arc<SessionLocator>,
    client: ClientId,
    demand: Demand,
    claimant: Claimant,
}

impl Wanted {
    /// Counts a client that gets a new session although its old one may still exist.
    fn count_if_presumed_absent(&self, located: Located) {
        if let Located::Absent(evidence) = located
            && !self.demand.clean
            && (evidence == Evidence::TimedOut || self.locator.standby.may_miss_sessions())
        {
            self.locator.context.counters.sessions_presumed_absent.inc();
        }
    }

    /// Limits the wait of a client with Clean Start, which will only discard the session.
    fn bounded<T: Send + Sync + 'static>(
        &self,
        wait: impl Future<Output = T> + Send + Sync + 'static,
        overdue: T,
    ) -> Pending<T> {
        if !self.demand.clean {
            return Box::pin(wait);
        }
        let limit = self.locator.standby.clean_start_patience();
        Box::pin(async move { timeout(limit, wait).await.unwrap_or(overdue) })
    }
}

impl Facts for Wanted {
    fn local(&self) -> LocalSession {
        self.locator.local(&self.client)
    }

    fn is_in_doubt(&self) -> bool {
        self.locator.standby.is_in_doubt()
    }

    fn may_have_duplicate(&self) -> bool {
        self.locator.may_have_duplicate(&self.client)
    }

    fn may_be_with_a_minority(&self) -> bool {
        self.locator.takeover.moves_sessions() && self.locator.standby.may_be_with_a_minority()
    }

    fn awaits_other_failover(&self) -> bool {
        let standby = &self.locator.standby;
        standby.is_used() && standby.has_unused(&self.client) && standby.expects_two_copies()
    }
}
