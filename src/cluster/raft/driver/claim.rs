//! The claim of a connecting client: from its proposal until no other node has the client connected.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::debug;
use flockmq_runtime::net::clock::now;
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout_at};

use super::TICK;
use super::member::Member;
use crate::raft::claims::{Grant, Predecessor};
use crate::raft::command::{Ownership, Seat};
use crate::raft::frame::{Answer, Question, Whereabouts};
use crate::raft::proposals::Ticket;
use crate::raft::replica::Replica;
use crate::stamp::Stamp;

/// Most predecessors that are asked in turn. A longer chain, or a cycle, ends with a request to all nodes.
const HOPS_MAX: u8 = 8;

/// The reason for which a client is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// This node has no lease.
    NoLease,
    /// Too many claims wait, or this one has taken longer than `cluster.raft.try_lock_timeout`.
    ClaimTimeout,
    /// The client's session is on a node that cannot be reached, and has no adopter.
    SessionAway,
}

impl Unavailable {
    /// The reason in the log.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoLease => "no_lease",
            Self::ClaimTimeout => "claim_timeout",
            Self::SessionAway => "session_away",
        }
    }
}

/// A claim in the log. Keep it until the client is connected. Both waits are cancel safe.
pub struct RaftClaim {
    member: Arc<Member>,
    ticket: Ticket,
    /// The index at which this node had joined when the claim began.
    since: u64,
    deadline: Instant,
    committed: oneshot::Receiver<Option<Grant>>,
    grant: Option<Grant>,
    /// The predecessor to ask next.
    next: Predecessor,
    hops: u8,
    /// The last owner in the chain, and whether it has answered.
    last_owner: Option<(Ownership, bool)>,
    /// The nodes that had the client connected, with their claims if they were in the chain.
    rivals: Vec<(Seat, Option<Ownership>)>,
    /// An owner has reported a persistent session.
    expects_session: bool,
    is_exclusive: bool,
}

impl RaftClaim {
    pub(super) fn new(
        member: Arc<Member>,
        client: &ClientId,
        is_persistent: bool,
    ) -> Result<Self, Unavailable> {
        let (key, stamp) = (member.key(client), member.parts.context.stamp().time);
        let (tell, committed) = oneshot::channel();
        let (since, ticket) = {
            let mut replica = member.replicated.replica.lock();
            let since = replica.since().ok_or(Unavailable::NoLease)?;
            let ticket = replica.claim(key, client, stamp, is_persistent).ok_or(Unavailable::ClaimTimeout)?;
            member.replicated.waiters.lock().insert(ticket, tell);
            (since, ticket)
        };
        member.replicated.has_commands.notify_one();
        Ok(Self {
            deadline: now() + member.parts.settings().claim_timeout,
            member,
            ticket,
            since,
            committed,
            grant: None,
            next: Predecessor::None,
            hops: 0,
            last_owner: None,
            rivals: Vec::new(),
            expects_session: false,
            is_exclusive: false,
        })
    }

    /// Waits until the claim is committed, and all earlier claims have ended or their nodes are out. The session can be
    /// fetched after that.
    ///
    /// # Errors
    /// The lease or the time has ended.
    pub async fn await_turn(&mut self) -> Result<(), Unavailable> {
        if seeded_bugs::has(Bug::EarlyClaim) {
            return Ok(());
        }
        let (member, deadline) = (Arc::clone(&self.member), self.deadline);
        within(&member, deadline, self.follow_predecessors()).await?
    }

    /// Waits until no other node has the client connected. `lacks_session` if the client wants to resume a session,
    /// and none was found.
    ///
    /// # Errors
    /// The lease or the time has ended, or the session exists and is out of reach.
    pub async fn await_exclusive(&mut self, lacks_session: bool) -> Result<(), Unavailable> {
        if lacks_session && self.is_session_away() {
            return Err(Unavailable::SessionAway);
        }
        let (member, deadline) = (Arc::clone(&self.member), self.deadline);
        within(&member, deadline, self.await_rivals()).await?;
        if member.replicated.since() != Some(self.since) || member.stop.is_cancelled() {
            return Err(Unavailable::NoLease);
        }
        self.is_exclusive = self.grant.is_some();
        Ok(())
    }

    async fn follow_predecessors(&mut self) -> Result<(), Unavailable> {
        let grant = match self.grant {
            Some(grant) => grant,
            None => {
                let grant = (&mut self.committed).await.ok().flatten().ok_or(Unavailable::NoLease)?;
                let context = &self.member.parts.context;
                context.observe(context.me(), Stamp { time: grant.epoch, node: context.me() });
                debug!(claim = ?self.ticket, ?grant, "claim committed");
                self.next = grant.before;
                *self.grant.insert(grant)
            }
        };
        loop {
            match self.next {
                Predecessor::None => return Ok(()),
                Predecessor::Unknown(_) => {
                    self.fence_all(grant).await;
                    self.next = Predecessor::None;
                }
                Predecessor::Owner(_) if HOPS_MAX <= self.hops => {
                    self.next = Predecessor::Unknown(grant.index)
                }
                Predecessor::Owner(owner) => {
                    self.last_owner = Some((owner, false));
                    let answer = self.fence(grant, owner.seat).await;
                    debug!(index = grant.index, ?owner, ?answer, "earlier owner settled");
                    self.hops += 1;
                    self.next = answer.map_or(Predecessor::None, |it| it.before);
                    self.last_owner = Some((owner, answer.is_some()));
                    self.on_fenced(owner.seat, Some(owner), answer);
                }
            }
        }
    }

    /// Asks every node that is in. Waiting for the watermark would deadlock: once a later claim has displaced this one,
    /// this node holds the watermark below it.
    async fn fence_all(&mut self, grant: Grant) {
        let seats: Vec<Seat> =
            self.member.replicated.with_head(|head| head.nodes_in().map(|(_, it)| it.seat).collect());
        let answers = join_all(seats.iter().map(|seat| self.fence(grant, *seat))).await;
        debug!(index = grant.index, ?answers, "all nodes settled");
        seats.into_iter().zip(answers).for_each(|(seat, answer)| self.on_fenced(seat, None, answer));
    }

    fn on_fenced(&mut self, seat: Seat, claim: Option<Ownership>, answer: Option<Whereabouts>) {
        self.rivals.extend(answer.filter(|it| it.is_connected).map(|_| (seat, claim)));
        self.expects_session |= answer.is_some_and(|it| it.has_persistent_session);
    }

    async fn await_rivals(&mut self) {
        while let Some((grant, (rival, _))) = self.grant.zip(self.rivals.last().copied()) {
            // A connection on this node is taken over when the client attaches.
            let me = self.member.identity.node;
            let is_own =
                self.member.replicated.with_head(|it| it.at_seat(rival).is_some_and(|it| it.0 == me));
            if !is_own && self.fence(grant, rival).await.is_some_and(|it| it.is_connected) {
                sleep(TICK).await;
            } else {
                self.rivals.pop();
            }
        }
    }

    /// Asks a possible earlier owner. `None` once its answer no longer matters: it is out, or the watermark has
    /// passed the claim.
    async fn fence(&self, Grant { index, epoch, .. }: Grant, seat: Seat) -> Option<Whereabouts> {
        let node_in = |replica: &Replica| {
            replica.table.head.at_seat(seat).filter(|(_, record)| record.is_in()).map(|(node, _)| node)
        };
        let node = node_in(&self.member.replicated.replica.lock());
        let answer = async {
            let Some(node) = node else { return std::future::pending().await };
            loop {
                let question = Question::Fence { client: self.ticket.0, index, epoch };
                if let Answer::Fence(whereabouts) = self.member.ask(node, question).await {
                    self.member.parts.context.observe(node, whereabouts.stamp);
                    return whereabouts;
                }
                sleep(TICK).await;
            }
        };
        // A node that is out may have left its own predecessors unsettled, and those know of it from its `Out` on.
        let is_void = |replica: &Replica| {
            let is_out = node_in(replica).is_none() && replica.table.head.changed_at <= replica.watermark;
            (is_out || index <= replica.watermark).then_some(())
        };
        tokio::select! {
            biased;
            whereabouts = answer => Some(whereabouts),
            () = self.member.replicated.until(is_void) => None,
        }
    }

    fn is_session_away(&self) -> bool {
        let is_kept = |owner: Ownership| {
            self.member
                .replicated
                .with_head(|it| it.at_seat(owner.seat).is_some_and(|(_, it)| it.keeps_sessions()))
        };
        self.last_owner.is_some_and(|(owner, has_answered)| {
            (if has_answered { self.expects_session } else { owner.is_persistent }) && is_kept(owner)
        })
    }
}

/// Runs a wait until it ends, the lease ends or the time is up.
async fn within<T>(
    member: &Member,
    deadline: Instant,
    wait: impl Future<Output = T>,
) -> Result<T, Unavailable> {
    let has_no_lease = async {
        while !member.parts.lease.is_missing() && !member.stop.is_cancelled() {
            sleep(TICK).await;
        }
    };
    tokio::select! {
        biased;
        outcome = timeout_at(deadline.into(), wait) => outcome.map_err(|_| Unavailable::ClaimTimeout),
        () = has_no_lease => Err(Unavailable::NoLease),
    }
}

impl Drop for RaftClaim {
    fn drop(&mut self) {
        let replicated = &self.member.replicated;
        let mut replica = replicated.replica.lock();
        replicated.waiters.lock().remove(&self.ticket);
        if self.is_exclusive {
            replica.finish(self.ticket);
        } else {
            let rival = self.rivals.first().and_then(|(_, claim)| *claim);
            let owner = rival.or(self.last_owner.map(|(owner, _)| owner));
            replica.abandon(self.ticket, owner.map(Predecessor::Owner));
            replica.proposals.hurry();
            replicated.has_commands.notify_one();
        }
        replicated.has_advanced.notify_one();
    }
}
