//! The task that finds this node's group, opens and discards its log, and tells the peers its standing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{error, info, warn};
use tokio::time::sleep;

use super::disk::{RaftDisk, RaftFile};
use super::engine::Stored;
use super::member::Member;
use super::upkeep::Upkeep;
use super::{Order, RaftDriver, Seeds, TICK};
use crate::node_id::NodeId;
use crate::raft::command::GroupId;
use crate::raft::compression::decompress;
use crate::raft::founding::{Standing, Step, next_step};
use crate::raft::frame::RaftFrame;
use crate::raft::journal::{Damaged, Identity, Journal, decode_snapshot};
use crate::raft::log;
use crate::raft::roles::voter_count;
use crate::raft::table::{Mode, Table};

/// Pause before a log that has failed is opened again.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);
/// Connections that are closed before other tasks get their turn.
const CLOSED_PER_TURN: usize = 256;

pub(super) struct Lifecycle<'a> {
    driver: &'a RaftDriver,
    running: Option<(Arc<Member>, Upkeep)>,
    /// The number of members that this incarnation has been.
    runs: u32,
    /// The time at which to read the log; `None` once that has succeeded.
    opens_at: Option<Instant>,
    /// The incarnation that had last opened the log.
    log_of: u64,
    /// The group whose id this incarnation has drawn.
    offered: Option<GroupId>,
    is_lenient: bool,
    /// The clients have been closed since the lease ended.
    has_closed_clients: bool,
    had_lease: bool,
    sent_at: Instant,
}

impl<'a> Lifecycle<'a> {
    pub(super) fn new(driver: &'a RaftDriver) -> Self {
        Self {
            driver,
            running: None,
            runs: 0,
            opens_at: Some(now()),
            log_of: 0,
            offered: None,
            is_lenient: false,
            has_closed_clients: false,
            had_lease: false,
            sent_at: now(),
        }
    }

    pub(super) async fn run(mut self, seeds: impl Fn() -> Seeds) {
        // A tick is not cancelled, so that a member that has started is also ended.
        while !self.driver.parts.context.stop.is_cancelled() {
            if let Err(error) = self.on_tick(&seeds).await {
                let problem = format!("the Raft log cannot be used: {error}");
                if self.driver.state.lock().waiting != problem {
                    error!("{problem}");
                }
                self.close().await;
                self.driver.state.lock().waiting = problem;
                self.opens_at = Some(now() + REOPEN_PAUSE);
            }
            self.driver.parts.context.stop.run_until_cancelled(sleep(TICK)).await;
        }
        self.close().await;
    }

    fn member(&self) -> Option<&Arc<Member>> {
        self.running.as_ref().map(|(member, _)| member)
    }

    async fn on_tick(&mut self, seeds: &impl Fn() -> Seeds) -> io::Result<()> {
        self.follow_lease().await;
        if self.opens_at.is_some_and(|at| at <= now()) {
            self.open().await?;
            self.opens_at = None;
        }
        if self.opens_at.is_some() {
            return Ok(());
        }
        if let Some(failure) = self.member().and_then(|member| member.engine.failure()) {
            return Err(io::Error::other(failure));
        }
        let order = self.driver.state.lock().order.take();
        if let Some(order) = order {
            self.obey(order).await?;
        }
        let mut nodes = self.driver.parts.standings();
        self.follow_mode(&nodes);
        let (own, missing) = self.standing(&nodes, seeds);
        self.send_standing(&own);
        nodes.insert(self.driver.parts.context.me(), own);
        self.take_step(&nodes, missing).await?;
        let may_join = !self.driver.state.lock().is_leaving
            && (self.has_closed_clients || !self.driver.parts.lease.forbids_writes());
        if let Some((member, upkeep)) = &mut self.running {
            upkeep.on_tick(member, may_join).await;
        }
        Ok(())
    }

    /// Logs the lease's beginning and end, and closes the clients if the settings ask for that.
    async fn follow_lease(&mut self) {
        let (context, lease) = (&self.driver.parts.context, &self.driver.parts.lease);
        let has_lease = lease.is_valid();
        context.raft_counters.has_lease.set(i64::from(has_lease));
        match (std::mem::replace(&mut self.had_lease, has_lease), has_lease) {
            (false, true) => info!("this node has a Raft lease"),
            (true, false) if lease.is_needed() && !self.driver.state.lock().is_leaving => {
                context.raft_counters.leases_lost.inc();
                warn!("this node has lost its Raft lease: clients and subscriptions are refused");
            }
            _ => {}
        }
        let is_forbidden = lease.forbids_writes();
        if !std::mem::replace(&mut self.has_closed_clients, is_forbidden)
            && is_forbidden
            && let Some(host) = context.raft_host()
        {
            for clients in host.clients().chunks(CLOSED_PER_TURN) {
                clients.iter().for_each(|client| host.close_isolated(client));
                tokio::task::yield_now().await;
            }
        }
    }

    fn follow_mode(&mut self, peers: &BTreeMap<NodeId, Standing>) {
        let parts = &self.driver.parts;
        let mode =
            self.member().map_or(Mode::Starting, |member| member.replicated.with_head(|head| head.mode));
        let gossip_peers = parts.gossip_peers();
        let is_switching = !gossip_peers.is_empty() || peers.values().any(|it| it.is_lenient);
        let may_be_lenient = mode == Mode::Starting && !peers.values().any(|it| it.is_strict);
        // A node that has served in gossip mode goes on until the log says otherwise, so its clients stay connected.
        let was_lenient = self.is_lenient && mode == Mode::Starting;
        self.is_lenient = was_lenient || may_be_lenient && is_switching;
        let is_needed = mode == Mode::Strict || mode == Mode::Starting && !self.is_lenient;
        if is_needed != parts.lease.is_needed() {
            parts.lease.set_needed(is_needed);
            info!(is_strict = is_needed, "the guarantees of Raft mode were switched on or off");
        }
        for (peer, _) in gossip_peers.iter().filter(|_| mode == Mode::Strict) {
            parts.context.links.get(*peer).inspect(|link| link.restart_connections());
        }
    }

    /// This node's standing, and the reason for which its founding set is not known.
    fn standing(&self, peers: &BTreeMap<NodeId, Standing>, seeds: &impl Fn() -> Seeds) -> (Standing, String) {
        let (parts, member) = (&self.driver.parts, self.member());
        let has_log = member.is_some_and(|member| member.engine.has_log());
        let founding_set = if has_log { Err(String::new()) } else { self.founding_set(peers, seeds) };
        let (is_alone, is_strict) = member.map_or((false, false), |member| {
            let (nodes, mode) = member.replicated.with_head(|head| (head.nodes.len(), head.mode));
            (nodes <= 1 && member.engine.progress().roster.members.len() == 1, mode == Mode::Strict)
        });
        let standing = Standing {
            name: parts.context.identity.name.clone(),
            has_disk: parts.disk.get().is_some(),
            raft_id: member.map_or(0, |member| member.identity.raft_id),
            log_of: self.log_of,
            group: member.map(|member| member.identity.group),
            replaces: member.and_then(|member| member.identity.replaces),
            has_log,
            is_alone,
            founding_set: founding_set.clone().ok(),
            is_lenient: self.is_lenient,
            is_strict,
            has_lease: parts.lease.is_valid(),
            hears_leader: member.is_some_and(|member| member.hears_leader()),
        };
        (standing, founding_set.err().unwrap_or_default())
    }

    fn founding_set(
        &self,
        peers: &BTreeMap<NodeId, Standing>,
        seeds: &impl Fn() -> Seeds,
    ) -> Result<BTreeSet<NodeId>, String> {
        let parts = &self.driver.parts;
        let (me, settings) = (parts.context.me(), parts.settings());
        let (kind, listed) = match settings.voters.is_empty() {
            true => ("founders", &settings.founders),
            false => ("voters", &settings.voters),
        };
        let in_gossip_mode: Vec<String> = parts.gossip_peers().into_iter().map(|(_, name)| name).collect();
        if !in_gossip_mode.is_empty() {
            return Err(waiting_for("nodes that run in gossip mode", &in_gossip_mode));
        }
        let set = match seeds() {
            _ if !listed.is_empty() => {
                let names = peers.iter().map(|(node, it)| (&it.name, *node));
                let nodes: BTreeMap<&String, NodeId> =
                    names.chain([(&parts.context.identity.name, me)]).collect();
                let missing: Vec<String> =
                    listed.iter().filter(|name| !nodes.contains_key(name)).cloned().collect();
                if !missing.is_empty() {
                    return Err(waiting_for(kind, &missing));
                }
                listed.iter().filter_map(|name| nodes.get(name).copied()).collect()
            }
            Seeds::Found(mut nodes) => {
                nodes.insert(me);
                nodes
            }
            Seeds::Missing(seeds) => return Err(waiting_for("seeds", &seeds)),
            Seeds::Ambiguous(seed) => {
                return Err(format!(
                    "the seed {seed} has several addresses: list the nodes in cluster.raft.founders or \
                     cluster.raft.voters"
                ));
            }
        };
        if set.len() == 1 && set.contains(&me) && !parts.context.is_grace_over() {
            return Err("the Raft group will be bootstrapped after cluster.join_grace".to_owned());
        }
        Ok(set)
    }

    fn send_standing(&mut self, own: &Standing) {
        let parts = &self.driver.parts;
        // Without a leader, the voters need fresh standings to begin an election.
        let pause = match own.has_log && !own.hears_leader {
            true => parts.settings().heartbeat_interval,
            false => parts.context.settings.heartbeat_interval,
        };
        let is_new = self.driver.state.lock().standing.replace(own.clone()).as_ref() != Some(own);
        if is_new || self.sent_at + pause <= now() {
            self.sent_at = now();
            for peer in parts.raft_peers() {
                parts.peers.send(peer, RaftFrame::Standing(own.clone()));
            }
        }
    }

    async fn take_step(&mut self, nodes: &BTreeMap<NodeId, Standing>, mut waiting: String) -> io::Result<()> {
        let me = self.driver.parts.context.me();
        match next_step(me, nodes, self.offered) {
            Step::Stay => {}
            Step::Follow { group, is_replacement } => {
                let own = self.member().map(|member| member.identity.group);
                if nodes.get(&me).is_some_and(|own| own.has_log) {
                    warn!(%group, "this node is discarding its Raft log to join another group");
                }
                self.begin(group, own.filter(|_| is_replacement)).await?;
            }
            Step::Offer => _ = self.offer(None).await?,
            Step::Found(mut founders) => {
                founders.truncate(voter_count(founders.len(), &self.driver.parts.settings().voters));
                let voter = |node: NodeId| {
                    let Standing { raft_id, name, has_disk, .. } = nodes.get(&node)?.clone();
                    Some((raft_id, log::Member { node, name, has_disk }))
                };
                self.found(founders.into_iter().filter_map(voter).collect()).await;
            }
            Step::Wait(missing) => {
                let name = |node: &NodeId| nodes.get(node).map_or_else(|| node.short(), |it| it.name.clone());
                waiting = waiting_for("founders", &missing.iter().map(name).collect::<Vec<_>>());
            }
            Step::LacksDisk => waiting = "the Raft group needs a voter with a data_dir".to_owned(),
        }
        let mut state = self.driver.state.lock();
        if state.waiting != waiting && !waiting.is_empty() && self.driver.parts.context.is_grace_over() {
            info!("{waiting}");
        }
        state.waiting = waiting;
        Ok(())
    }

    async fn obey(&mut self, order: Order) -> io::Result<()> {
        let identity = self.member().map(|member| member.identity);
        match order {
            Order::Renew(raft_id) => {
                let Some(Identity { group, replaces, .. }) = identity.filter(|it| it.raft_id == raft_id)
                else {
                    return Ok(());
                };
                warn!("the Raft log is older than the group expects: this node restarts as a learner");
                self.begin(group, replaces).await
            }
            Order::Join(group) => self.begin(group, identity.map(|it| it.group)).await,
            Order::Recover => {
                let member = self.offer(identity.map(|it| it.group)).await?;
                let name = self.driver.parts.context.identity.name.clone();
                let only_voter = log::Member { node: member.identity.node, name, has_disk: true };
                self.found(BTreeMap::from([(member.identity.raft_id, only_voter)])).await;
                Ok(())
            }
        }
    }

    async fn offer(&mut self, replaces: Option<GroupId>) -> io::Result<Arc<Member>> {
        let group = *self.offered.insert(GroupId(rand::random()));
        self.start_fresh(group, replaces).await
    }

    async fn found(&self, voters: BTreeMap<u64, log::Member>) {
        let mut names: Vec<String> = voters.values().map(|it| it.name.clone()).collect();
        names.sort_cold();
        if let Some(member) = self.member()
            && member.engine.found(voters).await
        {
            info!(group = %member.identity.group, voters = names.join(" "), "Raft group bootstrapped");
        }
    }

    async fn begin(&mut self, group: GroupId, replaces: Option<GroupId>) -> io::Result<()> {
        self.start_fresh(group, replaces).await.map(drop)
    }

    /// Replaces the log with an empty one, under a new Raft id.
    async fn start_fresh(&mut self, group: GroupId, replaces: Option<GroupId>) -> io::Result<Arc<Member>> {
        self.close().await;
        let context = &self.driver.parts.context;
        let (node, life) = (context.me(), context.identity.incarnation);
        let raft_id = if seeded_bugs::has(Bug::ForgetfulVoter) {
            (node.as_u128() >> 64) as u64
        } else {
            rand::random_range(1..=u64::MAX)
        };
        self.log_of = life;
        let journal = Journal::new(Identity { node, life, raft_id, group, replaces });
        self.start(Stored { journal, snapshot: None }).await
    }

    async fn open(&mut self) -> io::Result<()> {
        let parts = &self.driver.parts;
        let Some(disk) = parts.disk.get() else { return Ok(()) };
        let mut stored = match read(&**disk).await? {
            // A copied data directory has the log of another node.
            Ok(Some(stored)) if stored.journal.identity.node == parts.context.me() => stored,
            Ok(_) => return Ok(()),
            Err(Damaged) => {
                error!("the Raft log is damaged: this node restarts as a learner");
                return Ok(());
            }
        };
        self.log_of =
            std::mem::replace(&mut stored.journal.identity.life, parts.context.identity.incarnation);
        self.start(stored).await.map(drop)
    }

    async fn start(&mut self, stored: Stored) -> io::Result<Arc<Member>> {
        self.runs += 1;
        let member = Member::start(&self.driver.parts, stored, self.runs).await?;
        // Sessions that change from here on are reported, so the list below may be out of date.
        self.driver.member.store(Some(Arc::clone(&member)));
        self.running = Some((Arc::clone(&member), Upkeep::new(&member)));
        let clients = self.driver.parts.context.raft_host().map(|host| host.clients()).unwrap_or_default();
        clients.iter().for_each(|client| self.driver.on_session(client));
        Ok(member)
    }

    async fn close(&mut self) {
        self.driver.member.store(None);
        self.driver.state.lock().standing = None;
        if let Some((member, _)) = self.running.take() {
            member.end().await;
        }
    }
}

fn waiting_for(kind: &str, names: &[String]) -> String {
    let mut names = names.to_vec();
    names.sort_cold();
    format!("the Raft group is not bootstrapped yet: waiting for these {kind}: {}", names.join(", "))
}

async fn read(disk: &dyn RaftDisk) -> io::Result<Result<Option<Stored>, Damaged>> {
    let (log, snapshot) = (disk.read(RaftFile::Log).await?, disk.read(RaftFile::Snapshot).await?);
    Ok(Journal::decode(&log)
        .and_then(|journal| journal.map(|journal| with_snapshot(journal, &snapshot)).transpose()))
}

fn with_snapshot(mut journal: Journal, file: &[u8]) -> Result<Stored, Damaged> {
    let snapshot = match decode_snapshot(journal.identity.raft_id, file)? {
        Some((head, bytes)) => {
            let table = decompress(bytes).and_then(|bytes| Table::decode(&bytes)).ok_or(Damaged)?;
            Some((head, Arc::from(bytes), table))
        }
        None => None,
    };
    let covered = snapshot.as_ref().and_then(|(head, ..)| head.last);
    if let Some(last) = covered {
        journal.follow_snapshot(last);
    }
    if covered.map(|last| last.index) < journal.purged.map(|last| last.index) {
        Err(Damaged)
    } else {
        Ok(Stored { journal, snapshot })
    }
}
