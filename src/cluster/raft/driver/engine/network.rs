//! Sends the library's requests over the links.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::debug;
use flockmq_runtime::net::clock::now;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::VoteOf;
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::running::{Snapshot, Types};
use super::timer::ElectionTimer;
use crate::context::Context;
use crate::node_id::NodeId;
use crate::raft::command::{GroupId, RaftId};
use crate::raft::driver::lease::Lease;
use crate::raft::driver::peers::Peers;
use crate::raft::frame::{Answer, Question, Request};
use crate::raft::log::{Member, Position, Vote};
use crate::settings::{Isolated, RaftSettings};

type Outcome<T> = Result<T, RPCError<Types>>;

#[derive(Clone)]
pub(super) struct Network {
    context: Arc<Context>,
    peers: Arc<Peers>,
    group: GroupId,
    confirmed: Arc<Mutex<Confirmed>>,
    lease: Arc<Lease>,
    timer: Arc<Mutex<ElectionTimer>>,
}

/// The last index that each member has confirmed to this leader.
#[derive(Default)]
struct Confirmed {
    leader: Option<Vote>,
    indexes: BTreeMap<RaftId, u64>,
}

impl Confirmed {
    fn of(&mut self, leader: Vote) -> &mut BTreeMap<RaftId, u64> {
        if self.leader.replace(leader) != Some(leader) {
            self.indexes.clear();
        }
        &mut self.indexes
    }
}

impl Network {
    pub(super) fn new(
        context: &Arc<Context>,
        peers: &Arc<Peers>,
        lease: &Arc<Lease>,
        timer: &Arc<Mutex<ElectionTimer>>,
        group: GroupId,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            peers: Arc::clone(peers),
            group,
            confirmed: Arc::default(),
            lease: Arc::clone(lease),
            timer: Arc::clone(timer),
        }
    }

    /// Whether this leader is starved or receives nothing, and sends no appends so that the others elect a new one in time.
    ///
    /// A leader that runs for a moment now and then sends a heartbeat each time, which restarts the election timers. But a
    /// lease takes it several steps, and so is granted too late. A leader that can only send grants none at all.
    ///
    /// The silence begins when its own lease has not been renewed for a third of its length, and ends with that lease, so a
    /// leader that nobody can replace goes on. It is worth an election only where the end of the leases would close the clients,
    /// and where two followers can hold one.
    fn is_silent(&self, vote: Vote) -> bool {
        let settings = &self.context.settings;
        let is_starved = || self.context.was_paused() && !seeded_bugs::has(Bug::StarvedLeaderStays);
        let is_deaf = || {
            self.peers.standings(settings.dead_after / 3).is_empty()
                && !seeded_bugs::has(Bug::DeafLeaderStays)
        };
        settings.raft.isolated == Isolated::Close
            && self.lease.outlasts(Duration::ZERO)
            && !self.lease.outlasts(settings.dead_after * 2 / 3)
            && (is_starved() || is_deaf())
            && 2 <= self.confirmed.lock().of(vote).len()
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Channel;

    async fn new_client(&mut self, id: RaftId, member: &Member) -> Channel {
        Channel { network: self.clone(), id, node: member.node }
    }
}

/// The way to one member.
pub(super) struct Channel {
    network: Network,
    id: RaftId,
    node: NodeId,
}

fn unreachable() -> Unreachable<Types> {
    Unreachable::new(&io::Error::from(io::ErrorKind::NotConnected))
}

impl Channel {
    /// The library never ends a request, so each one has a limit here.
    async fn ask(&self, limit: Duration, request: Request) -> Answer {
        let question = Question::Protocol(self.id, request);
        let answer = self.network.peers.ask(self.node, self.network.group, question);
        timeout(limit, answer).await.unwrap_or(Answer::Refused)
    }
}

impl RaftNetworkV2<Types> for Channel {
    type SnapshotData = Arc<[u8]>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Outcome<AppendResult<Types>> {
        let (vote, previous): (Vote, Option<Position>) =
            (request.vote.into(), request.prev_log_id.map(Into::into));
        if self.network.is_silent(vote) {
            return Err(unreachable().into());
        }
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let confirmed = self.network.confirmed.lock().of(vote).get(&self.id).copied();
        let entries = request.entries.into_iter().map(Into::into).collect();
        let committed = request.leader_commit.map(Into::into);
        let limit = self.network.context.settings.raft.request_timeout();
        match self.ask(limit, Request::Append { vote, previous, entries, committed }).await {
            Answer::Done => {
                if let Some(last) = last {
                    let mut confirmed = self.network.confirmed.lock();
                    let known = confirmed.of(vote).entry(self.id).or_default();
                    *known = last.index.max(*known);
                }
                Ok(Ok(last))
            }
            // The member has lost entries, which the library takes for a bug.
            Answer::Conflict
                if previous.map(|it| it.index) <= confirmed && !seeded_bugs::has(Bug::ForgetfulVoter) =>
            {
                self.network.peers.outdate(self.node, self.id);
                Err(unreachable().into())
            }
            Answer::Conflict => {
                // An append at the start of the log cannot conflict.
                let log_id = request.prev_log_id.ok_or_else(unreachable)?;
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            Answer::Vote(higher) => Ok(Err(AppendError::HigherVote(higher.into()))),
            _ => Err(unreachable().into()),
        }
    }

    /// A voter refuses every candidate for one election timeout after it has heard a leader, also during a leadership
    /// transfer. The request is repeated until that is over, or until its time is up.
    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Outcome<VoteResponse<Types>> {
        let (wanted, own_last): (Vote, Option<Position>) =
            (request.vote.into(), request.last_log_id.map(Into::into));
        let settings = &self.network.context.settings.raft;
        let deadline = now() + RaftSettings::REQUEST_HEARTBEATS * settings.election_min;
        loop {
            let limit = deadline.saturating_duration_since(now());
            let Answer::Ballot { vote, is_granted, last } =
                self.ask(limit, Request::Vote { vote: wanted, last: own_last }).await
            else {
                return Err(unreachable().into());
            };
            debug!(
                voter = self.network.context.name_of(self.node),
                ?wanted,
                ?vote,
                is_granted,
                "a voter has answered"
            );
            let response = VoteResponse::new(VoteOf::<Types>::from(vote), last.map(Into::into), is_granted);
            if request.last_log_id < response.last_log_id {
                self.network.timer.lock().on_longer_log(wanted);
            }
            let is_too_early =
                vote.is_won && vote.term < wanted.term && response.last_log_id <= request.last_log_id;
            if !is_too_early || deadline <= now() {
                return Ok(response);
            }
            sleep(settings.heartbeat_interval / 3).await;
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let settings = &self.network.context.settings.raft;
        let send = async {
            let mut offset = 0;
            for piece in snapshot.snapshot.chunks(settings.message_bytes_max) {
                let end = offset + piece.len();
                let head = (end == snapshot.snapshot.len()).then(|| (&snapshot.meta).into());
                let request = Request::Snapshot {
                    vote: vote.into(),
                    offset: offset as u64,
                    bytes: piece.to_vec(),
                    head,
                };
                match self.ask(settings.timeout, request).await {
                    Answer::Done => offset = end,
                    Answer::Vote(vote) => return Ok(SnapshotResponse::new(vote.into())),
                    _ => break,
                }
            }
            Err(unreachable().into())
        };
        tokio::select! {
            sent = send => sent,
            closed = cancel => Err(closed.into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.network.context.settings.raft.heartbeat_interval)))
    }
}
