//! The state of the group for operators, and their commands.

use std::sync::Arc;

use flockmq_mqtt::sorting::SortCold as _;
use serde::Serialize;
use tokio::time::{sleep, timeout};
use utoipa::ToSchema;

use super::member::Member;
use super::upkeep::unlinked;
use super::{Order, RaftDriver, TICK};
use crate::node_id::NodeId;
use crate::raft::command::{Command, GroupId};
use crate::raft::frame::Question;
use crate::raft::roles::{is_wanted, majority_zone};
use crate::raft::table::{Mode, NodeRecord, NodeState};

/// The group as one node sees it.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct RaftStatus {
    /// `starting`, `strict` or `disabled`.
    pub mode: &'static str,
    /// The group's id; `None` until this node has a log.
    pub group: Option<String>,
    /// The current term.
    pub term: u64,
    /// The leader, while this node hears it.
    pub leader: Option<NodeId>,
    /// Whether this node has a lease.
    pub has_lease: bool,
    /// The reason for a missing lease; otherwise empty.
    pub reason: String,
    /// A problem that needs an operator, with its remedy; otherwise empty.
    pub alarm: String,
    /// The index of the last entry that this node has applied.
    pub applied: u64,
    /// A hash of the applied entries, which is equal on all nodes at equal indexes.
    pub digest: String,
    /// The number of clients that have an owner.
    pub claims: usize,
    /// The approximate size of the log since the last snapshot.
    pub log_bytes: usize,
    /// The members, and the nodes that are out.
    pub nodes: Vec<RaftNode>,
}

/// One node of the group.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct RaftNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// `voter`, `learner` or `none`.
    pub role: &'static str,
    /// `in`, `out` or `forgotten`.
    pub state: &'static str,
    /// Whether the reporting node has a link to this member.
    pub is_linked: bool,
    /// The number of entries that the member lacks; known to the leader only.
    pub lag: Option<u64>,
    /// The node that has taken over its sessions.
    pub adopter: Option<NodeId>,
}

/// The reason for which a command is refused, or has not taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftError {
    /// No node has this name or id.
    #[error("the Raft group has no node {0:?}: see flockmq cluster raft status")]
    Unknown(String),
    /// The command does not fit the state of the group.
    #[error("{0}")]
    Refused(String),
}

fn refused<T>(reason: impl Into<String>) -> Result<T, RaftError> {
    Err(RaftError::Refused(reason.into()))
}

/// The operator's view of a node in Raft mode.
pub struct RaftOperator<'a>(pub(super) &'a RaftDriver);

impl RaftOperator<'_> {
    /// The group as this node sees it.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let has_lease = self.0.parts.lease.is_valid();
        let reason = if has_lease { String::new() } else { self.reason() };
        let status =
            RaftStatus { mode: "starting", has_lease, reason, alarm: self.alarm(), ..RaftStatus::default() };
        let Some(member) = self.member_with_log() else { return status };
        let nodes = nodes(&member);
        let table = &member.replicated.replica.lock().table;
        RaftStatus {
            mode: match table.head.mode {
                Mode::Starting => "starting",
                Mode::Strict => "strict",
                Mode::Disabled => "disabled",
            },
            group: Some(member.identity.group.to_string()),
            term: member.engine.progress().term,
            leader: member
                .engine
                .leader()
                .filter(|_| member.hears_leader() && (has_lease || has_quorum(&nodes)))
                .map(|leader| leader.node),
            applied: table.head.applied,
            digest: format!("{:016x}", table.head.digest),
            claims: table.claim_count(),
            log_bytes: member.engine.log_bytes().0,
            nodes,
            ..status
        }
    }

    /// Whether the other voters to which this node has a link are a quorum.
    pub(crate) fn has_quorum_without_me(&self) -> bool {
        let mut voters = self.status().nodes;
        voters.retain(|node| node.role == "voter");
        let me = self.0.parts.context.me();
        voters.len() < 2 * voters.iter().filter(|voter| voter.id != me && voter.is_linked).count()
    }

    /// The reason for which clients are refused, if they are.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        self.0.parts.lease.is_missing().then(|| self.reason())
    }

    /// A problem that needs an operator, with its remedy; otherwise empty.
    #[must_use]
    pub fn alarm(&self) -> String {
        let Some((name, _)) = self.other_group() else { return String::new() };
        format!(
            "{name} is in another Raft group: run flockmq cluster raft join --discard on a node of the smaller one"
        )
    }

    fn member_with_log(&self) -> Option<Arc<Member>> {
        self.0.member.load_full().filter(|member| member.engine.has_log())
    }

    /// The zone that has a majority of the voters. Only the leader of several nodes reports one.
    #[doc(hidden)]
    #[must_use]
    pub fn majority_zone(&self) -> Option<String> {
        let member =
            self.member_with_log().filter(|it| it.engine.leader().is_some_and(|leader| leader.is_me))?;
        let roster = Some(member.engine.progress().roster).filter(|roster| 1 < roster.members.len())?;
        let voters = roster.members.iter().filter(|(id, _)| roster.is_voter(**id));
        let zones: Vec<_> = voters.map(|(_, it)| member.parts.context.zone_of(it.node)).collect();
        majority_zone(&zones).map(ToString::to_string)
    }

    fn other_group(&self) -> Option<(String, GroupId)> {
        let own = self.member_with_log()?.identity;
        self.0.parts.standings().into_values().find_map(|it| {
            let group = it.group.filter(|group| it.has_log && *group != own.group)?;
            (Some(group) != own.replaces && it.replaces != Some(own.group)).then_some((it.name, group))
        })
    }

    fn reason(&self) -> String {
        let Some(member) = self.member_with_log() else {
            let waiting = self.0.state.lock().waiting.clone();
            return if waiting.is_empty() {
                "waiting for the Raft leader to add this node".to_owned()
            } else {
                waiting
            };
        };
        let nodes = nodes(&member);
        let missing =
            nodes.iter().filter(|it| it.role == "voter" && !it.is_linked).map(|it| it.name.as_str());
        match (member.hears_leader(), unlinked(&member)) {
            _ if !has_quorum(&nodes) => {
                format!(
                    "this node cannot reach a Raft quorum: these voters are missing: {}",
                    missing.collect::<Vec<_>>().join(", ")
                )
            }
            (false, _) => "the Raft group is electing a leader".to_owned(),
            (true, names) if names.is_empty() => "waiting for a lease from the Raft leader".to_owned(),
            (true, names) => format!("no Raft lease without links to these nodes: {}", names.join(", ")),
        }
    }

    /// The member of a node that can commit commands.
    fn serving(&self) -> Result<Arc<Member>, RaftError> {
        match self.member_with_log().filter(|_| self.0.parts.lease.is_valid()) {
            Some(member) => Ok(member),
            None => refused(format!("this node has no lease: {}", self.reason())),
        }
    }

    /// Waits for at most `cluster.raft.timeout` until the status shows an outcome.
    async fn await_status(
        &self,
        is_done: impl Fn(&RaftStatus) -> bool,
        otherwise: &str,
    ) -> Result<(), RaftError> {
        let done = async {
            while !is_done(&self.status()) {
                sleep(TICK).await;
            }
        };
        timeout(self.0.parts.settings().timeout, done).await.or_else(|_| refused(otherwise))
    }

    /// Makes a node a voter.
    ///
    /// # Errors
    /// The node is unknown, has no data directory, or has not become a voter in time.
    pub async fn add(&self, name: &str) -> Result<(), RaftError> {
        let member = self.serving()?;
        let node = find(&member, name)?;
        if !member.replicated.with_head(|head| head.nodes.get(&node.id).is_some_and(|it| it.has_disk)) {
            return refused(format!("{} cannot vote: it has no data_dir, or has not joined yet", node.name));
        }
        member.replicated.propose(Command::Prefer { node: node.id, is_voter: true });
        let is_done =
            |status: &RaftStatus| status.nodes.iter().any(|it| it.id == node.id && it.role == "voter");
        self.await_status(
            is_done,
            "the request is recorded, but the node is not a voter yet: it must be linked, and \
             the number of voters stays odd",
        )
        .await
    }

    /// Makes a voter a learner. A node that is out and has no link is removed with its claims.
    ///
    /// # Errors
    /// The node is unknown, no learner can take its vote, or it is still a voter after the timeout.
    pub async fn remove(&self, name: &str) -> Result<(), RaftError> {
        let member = self.serving()?;
        let RaftNode { id: node, name, role, state, is_linked, .. } = find(&member, name)?;
        let is_gone = !is_linked;
        if is_gone && state == "in" {
            return refused(format!("the lease of {name} has not expired yet: try again in a few seconds"));
        }
        let may_vote = |it: &RaftNode| {
            let listed = &self.0.parts.settings().voters;
            let is_eligible =
                |record: &NodeRecord| record.has_disk && is_wanted(record.preference, &it.name, listed);
            it.role == "learner"
                && it.is_linked
                && member.replicated.with_head(|head| head.nodes.get(&it.id).is_some_and(is_eligible))
        };
        if !is_gone && role == "voter" && !nodes(&member).iter().any(may_vote) {
            return refused(format!(
                "no learner can take the vote of {name}: start one with a data_dir, choose one with flockmq cluster \
                 raft add, or stop {name} first"
            ));
        }
        member.replicated.propose(if is_gone {
            Command::Forget { node }
        } else {
            Command::Prefer { node, is_voter: false }
        });
        let stays = |it: &RaftNode| it.id == node && (is_gone || it.role == "voter");
        let is_done = |status: &RaftStatus| !status.nodes.iter().any(stays);
        self.await_status(
            is_done,
            "the request is recorded, but the node is still a voter: no other node can take its place",
        )
        .await
    }

    /// Moves the leadership to a voter.
    ///
    /// # Errors
    /// The node is no linked voter, or has not been elected in time.
    pub async fn transfer(&self, name: &str) -> Result<(), RaftError> {
        let member = self.serving()?;
        let node = find(&member, name)?;
        if node.role != "voter" || !node.is_linked {
            return refused(format!(
                "{} cannot lead: it is not a voter, or has no link to this node",
                node.name
            ));
        }
        let ask = async {
            loop {
                if let Some(leader) = member.engine.leader().filter(|leader| leader.node != node.id) {
                    member.ask(leader.node, Question::Transfer(node.id)).await;
                }
                sleep(self.0.parts.settings().election_max).await;
            }
        };
        tokio::select! {
            outcome = self.await_status(|it| it.leader == Some(node.id), "the node was not elected in time") => outcome,
            never = ask => never,
        }
    }

    /// Founds a new group with this node as its voter, after the old one has lost its quorum for good.
    ///
    /// # Errors
    /// The group still has a lease or a linked quorum, or this node has no data directory.
    pub async fn recover(&self) -> Result<(), RaftError> {
        if self.0.parts.disk.get().is_none() {
            return refused("this node has no data_dir: recover on a node that has one");
        }
        let before = self.status();
        if has_quorum(&before.nodes) {
            return refused("most voters are linked to this node: there is nothing to recover");
        }
        if before.has_lease || self.0.parts.standings().values().any(|it| it.has_lease) {
            return refused(
                "a node still has a lease, so the group may have a quorum: try again in a few seconds",
            );
        }
        self.0.state.lock().order = Some(Order::Recover);
        self.await_status(
            |it| it.has_lease && it.group != before.group,
            "the new group has not granted this node a lease yet",
        )
        .await
    }

    /// Makes this node's group discard its log and join the other one.
    ///
    /// # Errors
    /// No linked node is in another group.
    pub async fn join(&self) -> Result<(), RaftError> {
        let Some((_, group)) = self.other_group() else {
            return refused(
                "no linked node is in another Raft group: link the clusters first with flockmq cluster join",
            );
        };
        self.0.state.lock().order = Some(Order::Join(group));
        let is_done = |it: &RaftStatus| it.has_lease && it.group == Some(group.to_string());
        self.await_status(is_done, "the other group has not granted this node a lease yet").await
    }

    /// Ends the promises of Raft mode, so that the nodes can be restarted in gossip mode.
    ///
    /// # Errors
    /// The command has not been committed in time.
    pub async fn disable(&self) -> Result<(), RaftError> {
        self.serving()?.replicated.propose(Command::Disable);
        self.await_status(
            |it| it.mode == "disabled",
            "the command is not committed yet, but may still take effect",
        )
        .await
    }
}

/// Whether most voters are linked.
fn has_quorum(nodes: &[RaftNode]) -> bool {
    let voters = || nodes.iter().filter(|it| it.role == "voter");
    voters().count() < 2 * voters().filter(|it| it.is_linked).count()
}

fn nodes(member: &Member) -> Vec<RaftNode> {
    let (progress, standings) = (member.engine.progress(), member.parts.standings());
    let replica = member.replicated.replica.lock();
    let records = &replica.table.head.nodes;
    let line = |id: NodeId, name: &str, record: Option<&NodeRecord>| RaftNode {
        id,
        name: name.to_owned(),
        role: "none",
        state: match record.map_or(NodeState::Out, |record| record.state) {
            NodeState::In => "in",
            NodeState::Out => "out",
            NodeState::Forgotten => "forgotten",
        },
        is_linked: false,
        lag: None,
        adopter: record.and_then(|record| record.adopter),
    };
    let members = progress.roster.members.iter().map(|(id, it)| RaftNode {
        role: if progress.roster.is_established_voter(*id) { "voter" } else { "learner" },
        is_linked: *id == member.identity.raft_id
            || standings.get(&it.node).is_some_and(|it| it.raft_id == *id),
        lag: progress.matched.get(id).zip(progress.last).map(|(has, last)| last.saturating_sub(*has)),
        ..line(it.node, &it.name, records.get(&it.node))
    });
    let mut nodes: Vec<RaftNode> = members.collect();
    for (id, record) in records.iter().filter(|(_, record)| record.state != NodeState::Forgotten) {
        if nodes.iter().all(|node| node.id != *id) {
            nodes.push(line(*id, &record.name, Some(record)));
        }
    }
    nodes.sort_cold_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
    nodes
}

/// Finds a node by its name, its id or its short id.
fn find(member: &Member, name: &str) -> Result<RaftNode, RaftError> {
    let mut nodes = nodes(member);
    nodes.retain(|it| it.name == name || it.id.to_string() == name || it.id.short() == name);
    nodes.sort_cold_by_key(|it| (it.id, !it.is_linked));
    nodes.dedup_by_key(|it| it.id);
    match nodes.pop() {
        Some(node) if nodes.is_empty() => Ok(node),
        Some(_) => refused(format!("several nodes are named {name:?}: give the id")),
        None => Err(RaftError::Unknown(name.to_owned())),
    }
}
