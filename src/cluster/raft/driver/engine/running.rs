//! One member of a group, as openraft runs it.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use futures_util::FutureExt as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
use openraft::type_config::alias::SnapshotOf;
use openraft::{
    ChangeMembers, Config, LinearizerOption, Raft, ReadPolicy, ServerState, SnapshotPolicy, StepDownPolicy,
};
use parking_lot::Mutex;

use super::log_store::LogStore;
use super::network::Network;
use super::runtime::Runtime;
use super::state_machine::{Machine, Snapshots};
use super::timer::ElectionTimer;
use super::{Leader, Progress, StateMachine, Stored, convert};
use crate::context::Context;
use crate::raft::command::{Proposal, RaftId};
use crate::raft::compression::SNAPSHOT_BYTES_MAX;
use crate::raft::driver::disk::{RaftDisk, RaftFile};
use crate::raft::driver::lease::Lease;
use crate::raft::driver::peers::Peers;
use crate::raft::frame::{Answer, Request};
use crate::raft::log::{Member, Position, Vote};
use crate::raft::roles::Change;

/// Entries that stay in the log after a snapshot, for followers that lag a little.
const ENTRIES_KEPT: u64 = 256;

openraft::declare_raft_types!(
    pub(super) Types: D = Proposal, R = (), NodeId = RaftId, Node = Member, AsyncRuntime = Runtime
);

pub(super) type Snapshot = SnapshotOf<Types, Arc<[u8]>>;

/// For the library's log lines.
impl fmt::Display for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Batches(batches) => write!(formatter, "{} batches", batches.len()),
            Self::Decisions { decisions, .. } => write!(formatter, "{} decisions", decisions.len()),
        }
    }
}

/// One running member of a group.
pub(in crate::raft::driver) struct Engine {
    raft: Raft<Types, Machine>,
    id: RaftId,
    log: LogStore,
    timer: Arc<Mutex<ElectionTimer>>,
    request_timeout: Duration,
    /// The sender and the bytes of a snapshot that is arriving.
    arriving: Mutex<Option<(Vote, Vec<u8>)>>,
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Engine {
    pub(in crate::raft::driver) async fn start(
        context: &Arc<Context>,
        peers: &Arc<Peers>,
        lease: &Arc<Lease>,
        disk: Option<Arc<dyn RaftDisk>>,
        Stored { journal, snapshot }: Stored,
        machine: Arc<dyn StateMachine>,
    ) -> io::Result<Self> {
        let (settings, identity) = (&context.settings.raft, journal.identity);
        if let Some(disk) = &disk {
            // This also removes a torn record, and syncs what a failed sync has left in the page cache.
            disk.replace(RaftFile::Log, journal.encode()).await?;
        }
        let timeout = rand::random_range(ms(settings.election_min)..ms(settings.election_max));
        let timer = ElectionTimer::new(now(), Duration::from_millis(timeout), journal.vote);
        let timer = Arc::new(Mutex::new(timer));
        // See `timer`. A leader may write for this long after it has sent a request that a quorum has answered. The next
        // request follows that answer, and both may take all their time.
        let write_window = ms(2 * settings.request_timeout());
        let config = Config {
            heartbeat_interval: ms(settings.heartbeat_interval),
            election_timeout_min: write_window,
            election_timeout_max: write_window + 1,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: ENTRIES_KEPT,
            enable_elect: false,
            // A former leader that begins an election at its start could depose its successor.
            enable_leader_restore: Some(false),
            removed_leader_step_down: StepDownPolicy::After(0),
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(io::Error::other)?);
        let snapshots = Snapshots::new(context, identity.raft_id, disk.clone());
        let machine = Machine::new(machine, &snapshots, snapshot);
        let log = LogStore::new(journal, disk, snapshots, settings.message_bytes_max);
        let network = Network::new(context, peers, lease, &timer, identity.group);
        let raft = Raft::new(identity.raft_id, config, network, log.clone(), machine).await;
        Ok(Self {
            raft: raft.map_err(io::Error::other)?,
            id: identity.raft_id,
            log,
            timer,
            request_timeout: settings.request_timeout(),
            arriving: Mutex::default(),
        })
    }

    pub(in crate::raft::driver) async fn stop(&self) {
        _ = self.raft.shutdown().await; // A failure has been reported by `failure`.
    }

    /// The reason for which the protocol has stopped, if it has.
    pub(in crate::raft::driver) fn failure(&self) -> Option<String> {
        let mut metrics = self.raft.metrics();
        let error = metrics.borrow_and_update().running_state.as_ref().err().map(ToString::to_string);
        let has_ended = matches!(metrics.changed().now_or_never(), Some(Err(_)));
        error.or_else(|| has_ended.then(|| "its task has ended".to_owned()))
    }

    pub(in crate::raft::driver) fn leader(&self) -> Option<Leader> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let id = metrics.current_leader?;
        let node = metrics.membership_config.membership().get_node(&id)?.node;
        let is_me = id == self.id;
        (!is_me || metrics.state == ServerState::Leader).then_some(Leader {
            node,
            term: metrics.vote.leader_id.term,
            is_me,
        })
    }

    pub(in crate::raft::driver) fn progress(&self) -> Progress {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.iter().flatten().filter_map(|(id, at)| Some((*id, (*at)?.index)));
        Progress {
            term: metrics.current_term,
            roster: convert::roster(metrics.membership_config.membership()),
            last: metrics.last_log_index,
            matched: matched.collect(),
        }
    }

    /// Whether this member has voted or has entries.
    pub(in crate::raft::driver) fn has_log(&self) -> bool {
        self.log.has_begun()
    }

    /// The bytes of the entries in the log, and of all entries that were appended since the start.
    pub(in crate::raft::driver) fn log_bytes(&self) -> (usize, u64) {
        self.log.bytes()
    }

    /// The number of entries that are not applied yet.
    pub(in crate::raft::driver) fn backlog(&self) -> u64 {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied = metrics.last_applied.map_or(0, |at| at.index);
        metrics.last_log_index.unwrap_or_default().saturating_sub(applied)
    }

    /// Begins the log of a new group.
    pub(in crate::raft::driver) async fn found(&self, voters: BTreeMap<RaftId, Member>) -> bool {
        self.raft.initialize(voters).await.is_ok()
    }

    /// Appends an entry on the leader, and waits until it is applied. Without a quorum, this waits for ever.
    pub(in crate::raft::driver) async fn write(&self, proposal: Proposal) -> bool {
        // A new leader refuses writes until a quorum has answered it.
        let is_new = self.raft.metrics().borrow_watched().last_quorum_acked.is_none();
        if is_new && !self.confirm().await {
            return false;
        }
        self.raft.client_write(proposal).await.is_ok()
    }

    /// Has a quorum confirm this leader, and waits until everything that was committed by then is applied.
    pub(in crate::raft::driver) async fn confirm(&self) -> bool {
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(self.request_timeout);
        self.raft.ensure_linearizable(option).await.is_ok()
    }

    pub(in crate::raft::driver) async fn change(&self, change: Change) -> bool {
        let change = match change {
            Change::AddLearner(id, member) => ChangeMembers::AddNodes(BTreeMap::from([(id, member)])),
            Change::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            Change::RemoveLearners(learners) => ChangeMembers::RemoveNodes(learners),
        };
        self.raft.change_membership(change, true).await.is_ok()
    }

    /// Call at each tick. Begins an election if that is allowed, and the election timer has run out.
    pub(in crate::raft::driver) async fn elect_if_due(&self, is_allowed: bool) {
        self.follow_vote();
        let (state, is_only_voter) = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state, metrics.membership_config.membership().voter_ids().eq([self.id]))
        };
        let is_due = || match state {
            ServerState::Leader | ServerState::Shutdown => false,
            ServerState::Follower if is_only_voter => true,
            _ => self.timer.lock().take_due(now()),
        };
        if is_allowed && is_due() {
            self.elect().await;
        }
    }

    fn follow_vote(&self) {
        let vote = self.raft.server_metrics().borrow_watched().vote;
        self.timer.lock().on_vote(now(), vote.into());
    }

    pub(in crate::raft::driver) async fn elect(&self) {
        _ = self.raft.trigger().elect(false).await; // A failure is reported by `failure`.
    }

    pub(in crate::raft::driver) async fn take_snapshot(&self) {
        _ = self.raft.trigger().snapshot().await; // A failure is reported by `failure`.
    }

    /// Answers a request of another member; `None` if the protocol has stopped or the request does not fit.
    pub(in crate::raft::driver) async fn answer(&self, request: Request) -> Option<Answer> {
        Some(match request {
            Request::Append { vote, previous, entries, committed } => {
                let request = AppendEntriesRequest::<Types> {
                    vote: vote.into(),
                    prev_log_id: previous.map(Into::into),
                    entries: entries.into_iter().map(Into::into).collect(),
                    leader_commit: committed.map(Into::into),
                };
                let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
                let answer = match self.raft.append_entries(request).await.ok()? {
                    Ok(accepted) if accepted == last => Answer::Done,
                    Ok(_) => return None,
                    Err(AppendError::Conflict { .. }) => Answer::Conflict,
                    Err(AppendError::HigherVote(higher)) => return Some(Answer::Vote(higher.into())),
                };
                self.timer.lock().on_accepted(now(), vote);
                answer
            }
            Request::Vote { vote, last } => {
                self.follow_vote();
                let request = VoteRequest {
                    vote: vote.into(),
                    last_log_id: last.map(Into::into),
                    // This ends the library's loyalty to that leader, which would last much longer.
                    leadership_transfer_from: self.timer.lock().silent_leader(now()).map(Into::into),
                };
                let ballot = self.raft.vote(request).await.ok()?;
                if ballot.vote_granted {
                    self.timer.lock().on_accepted(now(), vote);
                }
                let last = ballot.last_log_id.map(Into::into);
                Answer::Ballot { vote: ballot.vote.into(), is_granted: ballot.vote_granted, last }
            }
            Request::Snapshot { vote, offset, bytes, head } => {
                let whole = self.add_piece(vote, offset, &bytes, head.is_some())?;
                let Some(head) = head else { return Some(Answer::Done) };
                if head.last.is_some_and(|last| !self.is_possible_snapshot(vote, last)) {
                    return None;
                }
                let snapshot = Snapshot { meta: head.into(), snapshot: whole.into() };
                let own = self.raft.install_full_snapshot(vote.into(), snapshot).await.ok()?.vote.into();
                if own == vote {
                    self.timer.lock().on_accepted(now(), vote);
                }
                Answer::Vote(own)
            }
        })
    }

    /// Whether a correct leader can send a snapshot that ends here. The library panics on any other.
    fn is_possible_snapshot(&self, vote: Vote, last: Position) -> bool {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        let contradicts_log =
            committed.is_some_and(|committed| committed < last.into() && last.index <= committed.index);
        (last.term, last.leader) <= (vote.term, vote.candidate) && !contradicts_log
    }

    /// Adds a piece of a snapshot. Returns all bytes after the last piece, and `None` if a piece is missing.
    fn add_piece(&self, vote: Vote, offset: u64, piece: &[u8], is_last: bool) -> Option<Vec<u8>> {
        let mut arriving = self.arriving.lock();
        if offset == 0 {
            *arriving = Some((vote, Vec::new()));
        }
        let (_, bytes) = arriving.as_mut().filter(|(from, bytes)| {
            *from == vote && bytes.len() as u64 == offset && bytes.len() + piece.len() <= SNAPSHOT_BYTES_MAX
        })?;
        bytes.extend_from_slice(piece);
        Some(arriving.take_if(|_| is_last).map(|(_, bytes)| bytes).unwrap_or_default())
    }
}
