//! The work of the leader: it writes the nodes' batches, grants leases, declares nodes out, and chooses the voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::info;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::TICK;
use super::engine::{Leader, Progress};
use super::member::Member;
use super::peers::Reply;
use crate::node_id::NodeId;
use crate::raft::command::{Batch, Decision, Proposal, RaftId};
use crate::raft::founding::Standing;
use crate::raft::frame::{Answer, Question};
use crate::raft::leases::{LeaseRequest, Leases};
use crate::raft::log;
use crate::raft::roles::{Candidate, Change, next_change, next_leader};
use crate::raft::table::{Head, Mode};
use crate::settings::RaftSettings;

/// Most entries that wait for a quorum, so that the log of a leader that is cut off stops growing.
const BACKLOG_MAX: u64 = 8;
/// A member that lacks no more entries has caught up.
const LAG_MAX: u64 = 256;

#[derive(Default)]
pub(super) struct Leadership {
    /// The latest batch and the latest request of each node.
    batches: Mutex<BTreeMap<NodeId, Batch>>,
    requests: Mutex<BTreeMap<NodeId, (LeaseRequest, Reply)>>,
    has_batches: Notify,
    has_requests: Notify,
    /// Lock order: after the replica.
    tenure: Mutex<Option<Tenure>>,
    is_giving_way: AtomicBool,
    /// Appends in flight. The engine's progress shows their entries only after a delay.
    appends: AtomicUsize,
    /// The resigned nodes that have no vote, and get none from a change that is under way.
    released: Mutex<BTreeSet<NodeId>>,
}

/// The leases of one term.
struct Tenure {
    term: u64,
    /// The end of the log when this leader began. A leader that restarts keeps its term, and does not know which of its
    /// entries are committed.
    inherited: u64,
    leases: Leases,
}

fn as_leader(member: &Member) -> Option<Leader> {
    member.engine.leader().filter(|leader| leader.is_me)
}

impl Leadership {
    pub(super) fn on_batch(&self, batch: Batch) {
        self.batches.lock().insert(batch.node, batch);
        self.has_batches.notify_one();
    }

    pub(super) fn on_request(&self, from: NodeId, request: LeaseRequest, reply: Reply) {
        self.requests.lock().insert(from, (request, reply));
        self.has_requests.notify_one();
    }

    pub(super) fn has_released(&self, node: NodeId) -> bool {
        self.released.lock().contains(&node)
    }

    pub(super) async fn run(&self, member: &Arc<Member>) {
        tokio::join!(
            self.write_batches(member),
            self.grant_leases(member),
            self.decide(member),
            self.choose_roles(member)
        );
    }

    /// Writes all waiting batches as one entry. A batch that is not written is sent again by its node.
    async fn write_batches(&self, member: &Member) {
        loop {
            self.has_batches.notified().await;
            let (mut batches, mut commands) = (Vec::new(), 0);
            let mut waiting = std::mem::take(&mut *self.batches.lock());
            // A slow commit makes a node repeat its batch, and writing that again would slow the next commit.
            member.replicated.with_head(|head| {
                waiting.retain(|node, it| {
                    head.nodes.get(node).is_none_or(|known| known.last_batch < (it.life, it.number))
                });
            });
            for batch in waiting.into_values() {
                if RaftSettings::COMMANDS_MAX < commands + batch.commands.len() && !batches.is_empty() {
                    self.on_batch(batch);
                } else {
                    commands += batch.commands.len();
                    batches.push(batch);
                }
            }
            if !batches.is_empty() {
                self.write(member, Proposal::Batches(batches)).await;
            }
        }
    }

    async fn write(&self, member: &Member, proposal: Proposal) {
        if member.engine.backlog() < BACKLOG_MAX {
            // The outcome shows in the table.
            self.append(member.parts.settings().request_timeout(), member.engine.write(proposal)).await;
        }
    }

    /// Extends the log, except during a leadership transfer: a successor that lacks an entry would lose its election.
    async fn append(&self, limit: Duration, append: impl Future<Output = bool>) -> bool {
        self.appends.fetch_add(1, Ordering::SeqCst);
        let is_applied =
            !self.is_giving_way.load(Ordering::SeqCst) && timeout(limit, append).await == Ok(true);
        self.appends.fetch_sub(1, Ordering::SeqCst);
        is_applied
    }

    /// Runs `act` on this term's leases. `None` until the table has all entries of earlier leaders.
    fn with_leases<T>(
        &self,
        member: &Member,
        term: u64,
        act: impl FnOnce(&mut Leases, &Head) -> T,
    ) -> Option<T> {
        let replica = member.replicated.replica.lock();
        let (head, mut tenure) = (&replica.table.head, self.tenure.lock());
        tenure.take_if(|tenure| tenure.term != term);
        let tenure = tenure.get_or_insert_with(|| {
            let lease = member.parts.context.settings.dead_after;
            let patience = if seeded_bugs::has(Bug::LeaseIgnored) { lease / 4 } else { lease };
            let leases = Leases::new(patience + member.parts.settings().election_min);
            Tenure { term, inherited: member.engine.progress().last.unwrap_or_default(), leases }
        });
        (tenure.inherited <= head.applied).then(|| act(&mut tenure.leases, head))
    }

    /// Answers the requests that have come before a quorum confirms this leader. Any later leader is then elected after
    /// those requests, and counts from its election.
    async fn grant_leases(&self, member: &Member) {
        let settings = member.parts.settings();
        loop {
            self.has_requests.notified().await;
            let (requests, leader) = (std::mem::take(&mut *self.requests.lock()), as_leader(member));
            let is_confirmed = leader.is_some()
                && timeout(settings.request_timeout(), member.engine.confirm()).await == Ok(true)
                && as_leader(member) == leader;
            if is_confirmed {
                member.on_leader_heard();
            }
            for (node, (request, reply)) in requests {
                let grant = |leases: &mut Leases, head: &Head| {
                    let is_granted = leases.grant(now(), head, node, request);
                    Answer::Lease { is_granted, watermark: leases.watermark(now(), head) }
                };
                let answer =
                    leader.filter(|_| is_confirmed).and_then(|it| self.with_leases(member, it.term, grant));
                reply(answer.unwrap_or(Answer::Refused));
            }
            sleep(settings.heartbeat_interval / 3).await;
        }
    }

    async fn decide(&self, member: &Member) {
        loop {
            sleep(TICK).await;
            let Some(Leader { term, .. }) = as_leader(member) else { continue };
            let decide = |leases: &mut Leases, head: &Head| (leases.decisions(now(), head), head.mode);
            let Some((mut decisions, mode)) = self.with_leases(member, term, decide) else { continue };
            let has_lease = || member.present().values().all(|standing| standing.has_lease);
            if mode == Mode::Starting
                && member.parts.lease.is_valid()
                && has_lease()
                && member.parts.gossip_peers().is_empty()
            {
                decisions.push(Decision::Strict);
            }
            if !decisions.is_empty() {
                self.write(member, Proposal::Decisions { term, decisions }).await;
            }
        }
    }

    async fn choose_roles(&self, member: &Arc<Member>) {
        let settings = member.parts.settings();
        loop {
            sleep(settings.heartbeat_interval).await;
            let is_current = |it: Leader| self.with_leases(member, it.term, |_, _| ()).is_some();
            if !as_leader(member).is_some_and(is_current) || BACKLOG_MAX <= member.engine.backlog() {
                self.released.lock().clear();
                continue;
            }
            let (progress, resigned) = (member.engine.progress(), member.parts.peers.resigned());
            let candidates = candidates(member, &progress, &resigned);
            let is_released = |node: &NodeId| {
                *node != member.identity.node
                    && !candidates.iter().any(|it| it.member.node == *node && it.is_voter)
            };
            *self.released.lock() = resigned.into_iter().filter(is_released).collect();
            if !progress.roster.is_voter(member.identity.raft_id) {
                self.give_way(member, None).await;
            } else if let Some(successor) =
                next_leader(&candidates).filter(|_| progress.roster.voters.len() == 1)
            {
                self.give_way(member, Some(successor)).await;
            } else if let Some(change) = due_change(member, &progress.roster, &candidates)
                && self.append(settings.timeout, member.engine.change(change)).await
            {
                let roster = member.engine.progress().roster;
                let names = |is_voter| {
                    let members = roster.members.iter().filter(|(id, _)| roster.is_voter(**id) == is_voter);
                    let mut names: Vec<&str> = members.map(|(_, it)| it.name.as_str()).collect();
                    names.sort_cold();
                    names.join(" ")
                };
                info!(
                    voters = names(true),
                    learners = names(false),
                    "the members of the Raft group have changed"
                );
            }
        }
    }

    /// Stops writing, and has another voter elect itself: this one, or any that is linked. Returns whether this node no longer leads.
    pub(super) async fn give_way(&self, member: &Arc<Member>, to: Option<NodeId>) -> bool {
        let roster = member.engine.progress().roster;
        let is_meant =
            |(node, it): &(NodeId, Standing)| roster.is_voter(it.raft_id) && to.is_none_or(|to| to == *node);
        let heir = member.present().into_iter().filter(is_meant).max_by_key(|(_, it)| it.has_lease);
        let Some((node, Standing { raft_id, .. })) = heir.filter(|_| as_leader(member).is_some()) else {
            return false;
        };
        self.is_giving_way.store(true, Ordering::SeqCst);
        let hand_over = async {
            let has_all = |it: Progress| it.matched.get(&raft_id).copied() == it.last;
            while 0 < self.appends.load(Ordering::SeqCst) || !has_all(member.engine.progress()) {
                sleep(TICK / 10).await;
            }
            member.parts.peers.ask(node, member.identity.group, Question::Elect).await;
            while as_leader(member).is_some() {
                sleep(TICK / 10).await;
            }
        };
        let has_given_way = timeout(member.parts.settings().election_max, hand_over).await.is_ok();
        self.is_giving_way.store(false, Ordering::SeqCst);
        has_given_way
    }
}

fn due_change(member: &Member, roster: &log::Roster, candidates: &[Candidate]) -> Option<Change> {
    if let [_, wanted] = &roster.voters[..] {
        return Some(Change::SetVoters(wanted.clone())); // An earlier leader has begun this change.
    }
    let standings = member.present();
    if let Some((node, new)) = standings.iter().find(|(_, it)| !roster.members.contains_key(&it.raft_id)) {
        let new_member = log::Member { node: *node, name: new.name.clone(), has_disk: new.has_disk };
        return Some(Change::AddLearner(new.raft_id, new_member));
    }
    next_change(candidates, &member.parts.settings().voters)
}

fn candidates(member: &Member, progress: &Progress, resigned: &BTreeSet<NodeId>) -> Vec<Candidate> {
    let (Progress { roster, last, matched, .. }, standings) = (progress, member.present());
    member.replicated.with_head(|head| {
        let candidate = |(id, it): (&RaftId, &log::Member)| {
            let (is_leader, record) = (*id == member.identity.raft_id, head.nodes.get(&it.node));
            Candidate {
                id: *id,
                member: it.clone(),
                is_leader,
                is_voter: roster.is_voter(*id),
                is_present: is_leader
                    || standings.get(&it.node).is_some_and(|standing| standing.raft_id == *id),
                is_caught_up: is_leader
                    || matched.get(id).is_some_and(|index| *last <= Some(index + LAG_MAX)),
                has_resigned: resigned.contains(&it.node),
                state: record.map(|record| record.state),
                preference: record.and_then(|record| record.preference),
                zone: member.parts.context.zone_of(it.node),
            }
        };
        roster.members.iter().map(candidate).collect()
    })
}
