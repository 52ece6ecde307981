//! One member of a group, as openraft runs it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use openraft::{ChangeMembers, Config, Raft, ServerState, Snapshot, SnapshotPolicy};
use parking_lot::Mutex;

use super::log_store::LogStore;
use super::network::Network;
use super::runtime::Runtime;
use super::state_machine::{Machine, Snapshots};
use super::{Leader, Progress, StateMachine, Stored, convert};
use crate::context::Context;
use crate::raft::command::{Proposal, RaftId};
use crate::raft::compression::SNAPSHOT_BYTES_MAX;
use crate::raft::driver::disk::{RaftDisk, RaftFile};
use crate::raft::driver::lease::Lease;
use crate::raft::driver::peers::Peers;
use crate::raft::frame::{Answer, Request};
use crate::raft::log::{Member, Vote};
use crate::raft::roles::Change;

/// Entries that stay in the log after a snapshot, for followers that lag a little.
const ENTRIES_KEPT: u64 = 256;

openraft::declare_raft_types!(
    pub(super) Types: D = Proposal, R = (), NodeId = RaftId, Node = Member, SnapshotData = Arc<[u8]>, AsyncRuntime = Runtime
);

/// One running member of a group.
pub(in crate::raft::driver) struct Engine {
    raft: Raft<Types>,
    id: RaftId,
    log: LogStore,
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
        // The library draws one timeout for its lifetime, from a generator that a simulation cannot seed.
        let timeout = rand::random_range(ms(settings.election_min)..ms(settings.election_max));
        let config = Config {
            heartbeat_interval: ms(settings.heartbeat_interval),
            election_timeout_min: timeout,
            election_timeout_max: timeout + 1,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: ENTRIES_KEPT,
            enable_elect: false,
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(io::Error::other)?);
        let snapshots = Snapshots::new(context, identity.raft_id, disk.clone());
        let machine = Machine::new(machine, &snapshots, snapshot);
        let log = LogStore::new(journal, disk, snapshots, settings.message_bytes_max);
        let network = Network::new(context, peers, lease, identity.group);
        let raft = Raft::new(identity.raft_id, config, network, log.clone(), machine).await;
        Ok(Self {
            raft: raft.map_err(io::Error::other)?,
            id: identity.raft_id,
            log,
            arriving: Mutex::default(),
        })
    }

    pub(in crate::raft::driver) async fn stop(&self) {
        _ = self.raft.shutdown().await; // A failure has been reported by `failure`.
    }

    /// The reason for which the protocol has stopped, if it has.
    pub(in crate::raft::driver) fn failure(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let error = metrics.borrow().running_state.as_ref().err().map(ToString::to_string);
        error.or_else(|| metrics.has_changed().err().map(|_| "its task has ended".to_owned()))
    }

    pub(in crate::raft::driver) fn leader(&self) -> Option<Leader> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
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
        let metrics = metrics.borrow();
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
        let metrics = metrics.borrow();
        let applied = metrics.last_applied.map_or(0, |at| at.index);
        metrics.last_log_index.unwrap_or_default().saturating_sub(applied)
    }

    /// Begins the log of a new group.
    pub(in crate::raft::driver) async fn found(&self, voters: BTreeMap<RaftId, Member>) -> bool {
        self.raft.initialize(voters).await.is_ok()
    }

    /// Appends an entry on the leader, and waits until it is applied. Without a quorum, this waits for ever.
    pub(in crate::raft::driver) async fn write(&self, proposal: Proposal) -> bool {
        self.raft.client_write(proposal).await.is_ok()
    }

    /// Has a quorum confirm this leader, and waits until everything that was committed by then is applied.
    pub(in crate::raft::driver) async fn confirm(&self) -> bool {
        self.raft.ensure_linearizable().await.is_ok()
    }

    pub(in crate::raft::driver) async fn change(&self, change: Change) -> bool {
        let change = match change {
            Change::AddLearner(id, member) => ChangeMembers::AddNodes(BTreeMap::from([(id, member)])),
            Change::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
            Change::RemoveLearners(learners) => ChangeMembers::RemoveNodes(learners),
        };
        self.raft.change_membership(change, true).await.is_ok()
    }

    pub(in crate::raft::driver) fn allow_elections(&self, are_allowed: bool) {
        self.raft.runtime_config().elect(are_allowed);
    }

    pub(in crate::raft::driver) async fn elect(&self) {
        _ = self.raft.trigger().elect().await; // A failure is reported by `failure`.
    }

    pub(in crate::raft::driver) async fn take_snapshot(&self) {
        _ = self.raft.trigger().snapshot().await; // A failure is reported by `failure`.
    }

    /// Answers a request of another member; `None` if the protocol has stopped or the request does not fit.
    pub(in crate::raft::driver) async fn answer(&self, request: Request) -> Option<Answer> {
        Some(match request {
            Request::Append { vote, previous, entries, committed } => {
                let request = AppendEntriesRequest {
                    vote: vote.into(),
                    prev_log_id: previous.map(Into::into),
                    entries: entries.into_iter().map(Into::into).collect(),
                    leader_commit: committed.map(Into::into),
                };
                match self.raft.append_entries(request).await.ok()? {
                    AppendEntriesResponse::Success => Answer::Done,
                    AppendEntriesResponse::Conflict => Answer::Conflict,
                    AppendEntriesResponse::HigherVote(vote) => Answer::Vote(vote.into()),
                    AppendEntriesResponse::PartialSuccess(_) => return None,
                }
            }
            Request::Vote { vote, last } => {
                let ballot =
                    self.raft.vote(VoteRequest::new(vote.into(), last.map(Into::into))).await.ok()?;
                let last = ballot.last_log_id.map(Into::into);
                Answer::Ballot { vote: ballot.vote.into(), is_granted: ballot.vote_granted, last }
            }
            Request::Snapshot { vote, offset, bytes, head } => {
                let whole = self.add_piece(vote, offset, &bytes, head.is_some())?;
                let Some(head) = head else { return Some(Answer::Done) };
                let snapshot = Snapshot { meta: head.into(), snapshot: Box::new(whole.into()) };
                Answer::Vote(self.raft.install_full_snapshot(vote.into(), snapshot).await.ok()?.vote.into())
            }
        })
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
