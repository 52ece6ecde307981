//! Sends the library's requests over the links.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::debug;
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetwork, RaftNetworkFactory, Snapshot};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::running::Types;
use crate::context::Context;
use crate::node_id::NodeId;
use crate::raft::command::{GroupId, RaftId};
use crate::raft::driver::lease::Lease;
use crate::raft::driver::peers::Peers;
use crate::raft::frame::{Answer, Question, Request};
use crate::raft::log::{Member, Position, Vote};
use crate::settings::Isolated;

type Outcome<T> = Result<T, RPCError<RaftId, Member, RaftError<RaftId>>>;

#[derive(Clone)]
pub(super) struct Network {
    context: Arc<Context>,
    peers: Arc<Peers>,
    group: GroupId,
    confirmed: Arc<Mutex<Confirmed>>,
    lease: Arc<Lease>,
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
        group: GroupId,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            peers: Arc::clone(peers),
            group,
            confirmed: Arc::default(),
            lease: Arc::clone(lease),
        }
    }

    /// Whether this leader is starved, and sends no appends so that the others elect a new one in time.
    ///
    /// A leader that runs for a moment now and then sends a heartbeat each time, which restarts the election timers. But a
    /// lease takes it several steps, and so is granted too late. The silence begins when its own lease has not been renewed
    /// for a third of its length, and ends with that lease, so a leader that nobody can replace goes on. It is worth an
    /// election only where the end of the leases would close the clients, and where two followers can hold one.
    fn is_silent(&self, vote: Vote) -> bool {
        let settings = &self.context.settings;
        settings.raft.isolated == Isolated::Close
            && self.lease.outlasts(Duration::ZERO)
            && !self.lease.outlasts(settings.dead_after * 2 / 3)
            && self.context.was_paused()
            && 2 <= self.confirmed.lock().of(vote).len()
            && !seeded_bugs::has(Bug::StarvedLeaderStays)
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

fn unreachable() -> Unreachable {
    Unreachable::new(&io::Error::from(io::ErrorKind::NotConnected))
}

impl Channel {
    async fn ask(&self, request: Request) -> Answer {
        self.network.peers.ask(self.node, self.network.group, Question::Protocol(self.id, request)).await
    }
}

impl RaftNetwork<Types> for Channel {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Outcome<AppendEntriesResponse<RaftId>> {
        let (vote, previous): (Vote, Option<Position>) =
            (request.vote.into(), request.prev_log_id.map(Into::into));
        if self.network.is_silent(vote) {
            return Err(unreachable().into());
        }
        let last = request.entries.last().map(|entry| entry.log_id.index).or(previous.map(|it| it.index));
        let confirmed = self.network.confirmed.lock().of(vote).get(&self.id).copied();
        let entries = request.entries.into_iter().map(Into::into).collect();
        let committed = request.leader_commit.map(Into::into);
        match self.ask(Request::Append { vote, previous, entries, committed }).await {
            Answer::Done => {
                if let Some(last) = last {
                    let mut confirmed = self.network.confirmed.lock();
                    let known = confirmed.of(vote).entry(self.id).or_default();
                    *known = last.max(*known);
                }
                Ok(AppendEntriesResponse::Success)
            }
            // The member has lost entries, which the library takes for a bug.
            Answer::Conflict
                if previous.map(|it| it.index) <= confirmed && !seeded_bugs::has(Bug::ForgetfulVoter) =>
            {
                self.network.peers.outdate(self.node, self.id);
                Err(unreachable().into())
            }
            Answer::Conflict => Ok(AppendEntriesResponse::Conflict),
            Answer::Vote(higher) => Ok(AppendEntriesResponse::HigherVote(higher.into())),
            _ => Err(unreachable().into()),
        }
    }

    /// A voter refuses every candidate for one election timeout after it has heard a leader, also during a leadership
    /// transfer. The request is repeated until that is over, or until the library's timeout ends it.
    async fn vote(&mut self, request: VoteRequest<RaftId>, _: RPCOption) -> Outcome<VoteResponse<RaftId>> {
        let (wanted, own_last): (Vote, Option<Position>) =
            (request.vote.into(), request.last_log_id.map(Into::into));
        loop {
            let Answer::Ballot { vote, is_granted, last } =
                self.ask(Request::Vote { vote: wanted, last: own_last }).await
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
            let response = VoteResponse::new(openraft::Vote::from(vote), last.map(Into::into), is_granted);
            let is_too_early =
                vote.is_won && vote.term < wanted.term && response.last_log_id <= request.last_log_id;
            if !is_too_early {
                return Ok(response);
            }
            sleep(self.network.context.settings.raft.heartbeat_interval / 3).await;
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: openraft::Vote<RaftId>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<RaftId>, StreamingError<Types, Fatal<RaftId>>> {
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
                match timeout(settings.timeout, self.ask(request)).await {
                    Ok(Answer::Done) => offset = end,
                    Ok(Answer::Vote(vote)) => return Ok(SnapshotResponse::new(vote.into())),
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

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.network.context.settings.raft.heartbeat_interval))
    }
}
