//! Drives standbys: composes the owner's, the standby's and the adopter's drivers.

mod absences;
mod adopter;
mod comeback;
mod doubts;
mod frames;
mod inquiry;
mod long_queues;
mod majority;
mod merges;
mod missing;
mod questions;
mod records;
mod relay;
mod remembered;
mod replicas;
mod responses;
mod resumption;
mod sealer;
mod sender;
mod settling;
mod spool_fill;
mod spreader;
mod startup;
mod tails;
mod time_share;
mod waits;
mod writer;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::{ClientId, QueueStore};
use flockmq_mqtt::session_log::Entry;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;

use self::absences::Absences;
use self::adopter::Adopter;
use self::comeback::Comeback;
use self::doubts::Doubts;
use self::inquiry::Inquiries;
use self::majority::Majority;
use self::missing::MissingSessions;
use self::questions::{Questions, Reply, Respondent};
use self::records::Records;
use self::relay::Relay;
use self::replicas::{Life, Provenance, Replicas};
pub use self::resumption::ServeAloneError;
use self::resumption::{Resumption, ResumptionState};
use self::sealer::Sealer;
use self::sender::LogSender;
use self::startup::Startup;
pub use self::startup::Verdict;
use self::tails::Tails;
use self::writer::StandbyWriter;
use super::CopiesStatus;
use super::failover::fencing::Fencing;
use super::frame::{FEATURE_STANDBY, Question, StandbyFrame};
use crate::context::{Context, Wakeup};
use crate::continuity::driver::ContinuityDriver;
use crate::feature::{ControlWriter, Feature};
use crate::forwarding::driver::ForwardingDriver;
use crate::forwarding::queue::spool::SpooledMessage;
use crate::frame::feature_bits::{FEATURE_COPIED, FEATURE_DISK};
use crate::frame::{ControlFrame, Kinds};
use crate::link::endpoint::Connection;
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::membership::gossip::{Member, Membership};
use crate::membership::peers::MajorityStatus;
use crate::node_id::NodeId;
use crate::raft::driver::RaftDriver;
use crate::routing::driver::RoutingDriver;
use crate::stamp::Stamp;
use crate::takeover::driver::TakeoverDriver;
use crate::wills::driver::WillDriver;

/// Longest time for which a stopping node waits until other nodes have what it alone has.
const RETIRE_MAX: Duration = Duration::from_secs(10);
/// Longest time for which forgetting a node waits for its adoption.
const FORGET_WAIT_MAX: Duration = Duration::from_secs(4);
/// Time after an absence or a timeout in which a claim may have missed a session.
const DOUBT_MAX: Duration = Duration::from_secs(10);
/// Operator advice while copies are missing.
const SHORT_ADVICE: &str = "the sessions of this node have fewer replicas than sessions.copies requires: start more \
     nodes, upgrade older ones, give them disk space, or raise their sessions.max_copy_bytes";
/// Operator advice while copies could be lost together.
const ZONE_ADVICE: &str = "replicas of this node's sessions share a zone, and could be lost together: start a node \
     with a different node.zone";

/// Keeps this node's sessions at other nodes, and theirs here.
pub struct StandbyDriver {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    forwarding: Arc<ForwardingDriver>,
    wills: Arc<WillDriver>,
    questions: Arc<Questions>,
    sender: Arc<LogSender>,
    sealer: Arc<Sealer>,
    resumption: Arc<Resumption>,
    replicas: Arc<Replicas>,
    relay: Arc<Relay>,
    doubts: Arc<Doubts>,
    records: Arc<Records>,
    startup: Startup,
    adopter: Arc<Adopter>,
    comeback: Arc<Comeback>,
    tails: Tails,
    absences: Absences,
    missing: MissingSessions,
    inquiries: Inquiries,
    /// Woken after each frame about standbys, such as a confirmation of the log or the end of an adoption.
    heard: Wakeup,
    /// Whether any peer has ever wanted standbys. Until then claims and ticks cost nothing.
    is_used: AtomicBool,
    is_retiring: AtomicBool,
    stays_for_adoption: AtomicBool,
}

impl StandbyDriver {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it calls")]
    pub(crate) fn new(
        context: &Arc<Context>,
        gossip: Arc<dyn Membership>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
        forwarding: &Arc<ForwardingDriver>,
        takeover: &Arc<TakeoverDriver>,
        wills: &Arc<WillDriver>,
        continuity: &Arc<ContinuityDriver>,
        raft: Option<Arc<RaftDriver>>,
        address: &str,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this: &Weak<Self>| {
            let questions = Questions::new(context, membership, this.clone());
            let replicas = Replicas::new(context);
            let records = Records::new(context, membership);
            let startup = Startup::new(context, gossip, &records);
            let relay = Relay::new(context, membership, routing, forwarding, &questions);
            let majority = Majority::new(context, membership, raft.clone());
            let sender = Arc::new(LogSender::new(context, membership, majority, address));
            let sealer = Arc::new(Sealer {
                context: Arc::clone(context),
                membership: Arc::clone(membership),
                questions: Arc::clone(&questions),
                replicas: Arc::clone(&replicas),
                sender: Arc::clone(&sender),
                fences: Fencing::new((context.me(), context.identity.incarnation)).into(),
            });
            let doubts = Arc::new(Doubts {
                context: Arc::clone(context),
                membership: Arc::clone(membership),
                forwarding: Arc::clone(forwarding),
                questions: Arc::clone(&questions),
                relay: Arc::clone(&relay),
            });
            let adopter = Arc::new(Adopter {
                context: Arc::clone(context),
                membership: Arc::clone(membership),
                routing: Arc::clone(routing),
                takeover: Arc::clone(takeover),
                wills: Arc::clone(wills),
                questions: Arc::clone(&questions),
                replicas: Arc::clone(&replicas),
                relay: Arc::clone(&relay),
                records: Arc::clone(&records),
                sealer: Arc::clone(&sealer),
                raft,
                state: parking_lot::Mutex::default(),
            });
            let comeback = Arc::new(Comeback {
                context: Arc::clone(context),
                membership: Arc::clone(membership),
                takeover: Arc::clone(takeover),
                questions: Arc::clone(&questions),
                running: AtomicUsize::new(0),
            });
            let absences = Absences {
                context: Arc::clone(context),
                membership: Arc::clone(membership),
                takeover: Arc::clone(takeover),
                questions: Arc::clone(&questions),
                gone: tokio::sync::Notify::new(),
            };
            let resumption = Arc::new(Resumption {
                context: Arc::clone(context),
                membership: Arc::clone(membership),
                sender: Arc::clone(&sender),
                comeback: Arc::clone(&comeback),
                questions: Arc::clone(&questions),
                forwarding: Arc::clone(forwarding),
                takeover: Arc::clone(takeover),
                continuity: Arc::clone(continuity),
                is_superseded: AtomicBool::new(false),
                state: parking_lot::Mutex::new(ResumptionState::new(context)),
            });
            let tails = Tails {
                transfers: Arc::default(),
                context: Arc::clone(context),
                forwarding: Arc::clone(forwarding),
                takeover: Arc::clone(takeover),
                questions: Arc::clone(&questions),
            };
            let missing = MissingSessions::new(context, membership, routing, &relay, &replicas);
            Self {
                context: Arc::clone(context),
                membership: Arc::clone(membership),
                forwarding: Arc::clone(forwarding),
                wills: Arc::clone(wills),
                questions,
                sender,
                sealer,
                resumption,
                replicas,
                relay,
                doubts,
                records,
                startup,
                adopter,
                comeback,
                tails,
                absences,
                missing,
                inquiries: Inquiries::default(),
                heard: Wakeup::default(),
                is_used: AtomicBool::new(false),
                is_retiring: AtomicBool::new(false),
                stays_for_adoption: AtomicBool::new(false),
            }
        })
    }

    /// Runs until the cluster stops.
    pub(crate) async fn run(&self) {
        if let Some(log) = self.context.standby_host().and_then(|host| host.log()) {
            self.sender.start(log);
        }
        let ticks = async {
            loop {
                let is_used = self.is_used.load(Ordering::Relaxed);
                let ticks = self.context.ticker.tick(self.context.settings.tick()).await;
                if !self.is_idle() {
                    self.context.ticker.on_activity();
                }
                let judges_peers = self.resumption.on_tick(ticks, || !self.adopter.running().is_empty());
                let now = now();
                if is_used {
                    self.comeback.on_tick(now);
                    if judges_peers {
                        self.absences.on_tick(now);
                    }
                    self.adopter.on_tick(now);
                    self.sealer.on_tick(now);
                    self.relay.on_tick(now);
                    self.doubts.on_tick();
                    self.replicas.on_tick(now, ticks, |owner| self.membership.hears(owner));
                }
            }
        };
        let all = async {
            let sender = &self.sender;
            tokio::join!(
                ticks,
                self.absences.run(),
                self.replicas.run_files(),
                sender.run_fills(),
                sender.run_supplies(),
                sender.run_delayed()
            )
        };
        self.context.stop.run_until_cancelled(all).await;
    }

    /// Whether no timeout of a failover is running or about to start.
    fn is_idle(&self) -> bool {
        let is_steady = !self.context.is_frozen() && self.adopter.raft.is_none() && self.sender.is_flushed();
        is_steady && self.adopter.running().is_empty() && self.membership.are_all_punctual(now())
    }

    /// Whether this incarnation has left everything to its adopter. It must then stop as if it were killed.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.resumption.is_superseded()
    }

    /// Stops this node as if it were killed and requests its restart, so that its standbys take over. Returns false, and does
    /// nothing, unless the cluster is healthy enough for that.
    #[doc(hidden)]
    pub fn resign(&self) -> bool {
        // A silent peer may be another one that has resigned, and this one may have its last replica.
        let has_settled_peers = self.unadopted_peers().is_empty();
        let is_serving =
            self.membership.has_been_ready() && !self.membership.is_leaving() && !self.context.is_frozen();
        let is_replicated =
            1 < self.context.settings.copies && !self.status().is_below() && self.sender.is_complete();
        // The majority of `cluster.minority_wait` is no condition. The others regain it when this node is back, whereas
        // going on with the damage would lose messages.
        let keeps_quorum =
            self.adopter.raft.as_ref().is_none_or(|raft| raft.operator().has_quorum_without_me());
        let may_resign = has_settled_peers
            && keeps_quorum
            && is_serving
            && is_replicated
            && !self.relay.is_passing_on(None);
        if may_resign {
            self.resumption.resign();
        }
        may_resign
    }

    /// Waits until gossip shows a complete failover of this node that has this batch, and not from before `since_unix_ms`.
    /// Returns the addresses of the peers, or `None` if no such failover is coming.
    ///
    /// Call instead of [`crate::Cluster::start`], on a node without a usable store.
    #[doc(hidden)]
    pub async fn await_own_failover(
        &self,
        incarnation: u64,
        batch: u64,
        since_unix_ms: u64,
    ) -> Option<Vec<String>> {
        self.startup.await_own_failover(LogPosition { incarnation, seq: batch }, since_unix_ms).await
    }

    /// Ends this node's wait for a majority. It serves alone until it hears one again.
    ///
    /// # Errors
    /// The node does not wait, or needs a Raft lease.
    pub fn serve_alone(&self) -> Result<(), ServeAloneError> {
        self.resumption.serve_alone()
    }

    /// The majority, while `cluster.minority_wait` is in effect.
    #[must_use]
    pub fn majority(&self) -> Option<MajorityStatus> {
        self.sender.majority.status(now())
    }

    /// The zone whose loss would leave the other zones without the majority that `cluster.minority_wait` requires.
    #[must_use]
    pub fn decisive_zone(&self) -> Option<Arc<str>> {
        self.sender.majority.decisive_zone(now())
    }

    /// The names of the members whose older release keeps a configured `cluster.minority_wait` from taking effect.
    #[must_use]
    pub fn members_without_minority_wait(&self) -> Vec<String> {
        if self.context.settings.minority_wait.is_zero() {
            return Vec::new();
        }
        self.sender.majority.older_members().into_iter().map(|id| self.context.name_of(id)).collect()
    }

    /// Whether unreachable members that may be waiting in a minority could have all replicas of a session.
    #[must_use]
    pub fn may_be_with_a_minority(&self) -> bool {
        self.sender.majority.may_lack_sessions(now(), |peer| self.relay.is_adopted(peer))
    }

    pub(crate) fn free_replicas(&self) {
        self.replicas.owners().into_iter().for_each(|(owner, _)| self.replicas.discard(owner));
    }

    /// Restores the record of adopted nodes and of the members. Call before [`crate::Cluster::start`].
    pub fn recover(&self, adoptions: &[u8]) {
        self.records.recover(adoptions);
        for (node, floor) in self.membership.forgotten().1 {
            self.adopter.routing.forget_lives(node, floor);
        }
        self.membership.expect_members(self.records.stored_peers());
        if !self.membership.failed_over().is_empty() {
            self.relay.recover_failovers();
            self.is_used.store(true, Ordering::Relaxed);
        }
    }

    /// Reads the replicas of missing nodes from the disk. Long queues go to `store`. Call after [`Self::await_last_peers`],
    /// and before [`crate::Cluster::start`], so that this node never denies having a session that is in its files.
    #[doc(hidden)]
    pub async fn restore_replicas(&self, store: Option<Arc<dyn QueueStore>>) {
        let streams = self.replicas.list_files().await;
        let missing = self.startup.find_missing(streams.owners()).await;
        if !missing.nodes.is_empty() {
            self.is_used.store(true, Ordering::Relaxed);
            // Large files take longer than a health check waits.
            self.startup.delayed.cancel();
            self.replicas.restore(streams, missing, store).await;
        }
    }

    /// Lets the standbys take over first, if this node has run before. `has_all_seeds` says whether these members are all
    /// that the seeds stand for.
    pub(crate) async fn await_standbys(&self, has_all_seeds: impl Fn(&[&Member]) -> bool) {
        let settings = &self.context.settings;
        if 1 < settings.copies && settings.keeps_sessions && settings.data_of != 0 {
            // The store of a standalone node has no coverage either. Its first start in a cluster must not wait for the seeds.
            if settings.has_stored_replicas_before {
                self.startup.await_seeds(has_all_seeds).await;
            }
            self.startup.await_standbys().await;
        }
    }

    /// Makes the start wait for the peers of this earlier incarnation, which may have newer states of its sessions. Call
    /// after [`Self::recover`].
    pub fn expect_last_peers(&self, life: u64) {
        self.startup.expect_last_peers(life);
    }

    /// Waits until gossip hears all the expected peers, or one that has finished its start. Call after
    /// [`Self::settle`], and before [`crate::Cluster::start`].
    pub async fn await_last_peers(&self) {
        self.startup.await_last_peers().await;
    }

    /// Returns once the start has taken its usual time, and still waits for other nodes.
    pub async fn start_delayed(&self) {
        self.startup.delayed.cancelled().await;
    }

    /// Finds out whether a replica of this node with at least this position has been adopted. Call before
    /// [`crate::Cluster::start`].
    pub async fn await_verdict(&self, covered_from: LogPosition) -> Option<Verdict> {
        self.startup.await_verdict(covered_from).await
    }

    /// Tells the standbys not to adopt this node's incarnations up to this one; 0 for none. Call before
    /// [`crate::Cluster::start`].
    pub async fn settle(&self, life: u64) {
        self.startup.settle(life).await;
    }

    /// Whether this node had learnt of that adoption before it stopped.
    #[must_use]
    pub fn knows_own_adoption(&self, covered_from: LogPosition) -> bool {
        self.records.knows_own_adoption(covered_from)
    }

    /// Learns of the adoptions of an incarnation of this node that had no coverage. Call after [`Self::settle`].
    pub async fn learn_adoptions(&self, life: u64) {
        self.startup.learn_adoptions(life).await;
    }

    /// The serial number up to which the adopter of a partial replica has this incarnation's delayed messages.
    #[must_use]
    pub fn adopted_delayed(&self, life: u64) -> Option<u64> {
        self.records.get(self.context.me())?.delayed_through(life)
    }

    /// The last spooled message of a node that the latest failover of that node has passed on.
    #[doc(hidden)]
    #[must_use]
    pub fn passed_on_through(&self, origin: NodeId) -> Option<LogPosition> {
        self.records.get(origin)?.passed_on_through()
    }

    /// Makes this node stay after its goodbye until it has learnt of its adoption.
    pub fn stay_for_adoption(&self) {
        self.stays_for_adoption.store(self.context.settings.keeps_sessions, Ordering::Relaxed);
    }

    /// Does what [`Self::stay_for_adoption`] has asked for.
    pub(crate) async fn await_own_adoption(&self) {
        if self.stays_for_adoption.load(Ordering::Relaxed) {
            let standbys: Vec<NodeId> = self.sender.status().standbys.iter().map(|it| it.id).collect();
            self.startup.await_own_adoption(&standbys).await;
        }
    }

    /// Whether a claim that has found no session may have missed one: its node is or was silent, or has just been
    /// adopted.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        if !self.is_used() {
            return false;
        }
        let had_absence = self.context.awaited.lock().had_absence(now(), DOUBT_MAX);
        had_absence
            || self.adopter.takeover.had_doubt(now(), DOUBT_MAX)
            || !(self.relay.fresh_adoptions().is_empty() && self.unadopted_peers().is_empty())
    }

    /// Whether this node or a running peer knows of a missing node whose sessions have not failed over.
    pub(crate) fn may_miss_sessions(&self) -> bool {
        self.missing.are_known()
    }

    /// Whether a tail that has been missing since then may still come, from its old node or from an adopter.
    #[must_use]
    pub fn may_get_tail(&self, now: Instant, since: Instant) -> bool {
        let time = self.context.settings.session_timeout;
        let is_quiet = || self.context.awaited.lock().is_quiet(now, time);
        now < since + self.context.wait_max() && (now < since + time || !is_quiet())
    }

    /// Longest time for which a client with Clean Start waits for a session that it will only discard.
    #[must_use]
    pub fn clean_start_patience(&self) -> Duration {
        2 * self.context.settings.session_timeout
    }

    /// Whether a session may exist twice: two nodes are gone together, one has two adopters, or one has returned.
    #[must_use]
    pub fn expects_two_copies(&self) -> bool {
        if !self.is_used() {
            return false;
        }
        if self.sealer.is_handing_back() {
            return true;
        }
        let (silent, mut adoptions) = (self.unadopted_peers(), self.relay.fresh_adoptions());
        // An adoption has merged by now, unless a node was already silent then.
        let since = silent.iter().map(|(_, last_sign)| *last_sign).min().unwrap_or_else(now);
        adoptions.retain(|(_, at)| since < *at + self.context.settings.session_timeout);
        let is_due = |(peer, _): &&(NodeId, Instant)| adoptions.iter().all(|(owner, _)| owner != peer);
        1 < adoptions.len() + silent.iter().filter(is_due).count()
    }

    /// Whether this node has adopted the client's session, and the client has not connected to it yet.
    #[must_use]
    pub fn has_unused(&self, client: &ClientId) -> bool {
        self.adopter.has_unused(client)
    }

    /// The silent peers that may have standbys and are not adopted yet, each with its last sign of life.
    fn unadopted_peers(&self) -> Vec<(NodeId, Instant)> {
        let silent = self.silent_peers(now()).into_iter().map(|((peer, _), last_sign)| (peer, last_sign));
        silent.filter(|(peer, _)| self.may_be_copied(*peer) && !self.relay.is_adopted(*peer)).collect()
    }

    /// Whether any node may have standbys.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Longest time for which a move waits for the adoption of a silent node; `None` if no node has standbys.
    #[must_use]
    pub fn adoption_time(&self) -> Option<Duration> {
        self.is_used().then(|| self.context.wait_max())
    }

    /// Waits until the nodes that have just fallen silent are adopted. Call before a node is forgotten, which drops the
    /// messages that wait for it.
    pub async fn await_adoptions(&self) {
        // The operator's command must not time out, so it proceeds in any case.
        let adopted = self.heard.come_true(|| !self.expects_adoptions());
        _ = tokio::time::timeout(FORGET_WAIT_MAX, adopted).await;
    }

    /// Whether the adoption of a silent peer is running, or may still begin.
    fn expects_adoptions(&self) -> bool {
        let running = self.membership.running_peers();
        let is_expected = |&(peer, _): &(NodeId, Instant)| {
            running.contains(&peer)
                || self.relay.adoption_of(peer).is_some()
                || self.context.awaited.lock().contains(peer)
        };
        self.is_used() && self.unadopted_peers().iter().any(is_expected)
    }

    /// The peers that are not heard, each with its last sign of life.
    fn silent_peers(&self, now: Instant) -> Vec<(Life, Instant)> {
        self.membership.with_peers(|peers| {
            let silent = peers.iter().filter(|(_, peer)| !self.membership.is_heard(now, peer));
            silent.map(|(id, peer)| ((id, peer.incarnation), peer.last_sign)).collect()
        })
    }

    fn may_be_copied(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_none_or(|link| link.may_have(FEATURE_COPIED))
    }

    /// Cancels the Will that other nodes hold for a client that has connected to its adopted session.
    pub fn note_connected(&self, client: &ClientId, epoch: Stamp) {
        if self.is_used() && self.adopter.takes_will(client) {
            self.questions
                .tell(&self.questions.audience(), &Question::Connected(client.as_str().to_owned(), epoch));
        }
    }

    pub(crate) fn remember_peers(&self) {
        remembered::remember_peers(self);
        self.missing.review();
    }

    /// Writes the roster to the disk, if there is one. Returns false if the node stops first.
    pub(crate) async fn store_roster(&self) -> bool {
        waits::written(&self.context, self.records.store_roster()).await
    }

    /// The members from earlier runs of this node that have not been heard of in this run. They may be down, or on the
    /// other side of a partition.
    #[doc(hidden)]
    #[must_use]
    pub fn unmet_members(&self) -> Vec<NodeId> {
        self.records.unmet_members()
    }

    /// The copies of this node's sessions.
    #[must_use]
    pub fn status(&self) -> CopiesStatus {
        let metrics = &self.context.metrics;
        CopiesStatus {
            sessions: metrics.sessions.get(),
            delayed: metrics.delayed.get(),
            adopting: if self.is_used() { self.adopter.awaited() + self.comeback.running() } else { 0 },
            ..self.sender.status()
        }
    }

    /// The reason why some sessions, or messages for them, are not with a running node; `None` if all are.
    #[must_use]
    pub fn sessions_out_of_reach(&self) -> Option<String> {
        if 0 < self.status().adopting || self.relay.is_passing_on(None) {
            return Some("the sessions of another node are failing over".to_owned());
        }
        let absent: Vec<NodeId> = self.adopter.routing.offline_interest().ids().collect();
        let keeps =
            |peer: &NodeId| !self.relay.is_adopted(*peer) || self.forwarding.has_spooled_for_sessions(*peer);
        let name = self.context.name_of(absent.into_iter().find(keeps)?);
        Some(format!(
            "{name} is unreachable and has sessions: start it, or remove it with `flockmq cluster forget {name}`"
        ))
    }

    /// The bytes of the queues that this node keeps on its disk as a standby.
    #[doc(hidden)]
    #[must_use]
    pub fn replica_disk_bytes(&self) -> usize {
        usize::try_from(self.context.copies_counters.disk_bytes.get()).unwrap_or_default()
    }

    /// Whether two copies of this node's sessions are in one zone.
    #[must_use]
    pub fn shares_zone(&self) -> bool {
        self.sender.shares_zone()
    }

    /// Operator advice if copies have been missing for a while or share a zone; otherwise empty.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        if self.sender.is_short() {
            SHORT_ADVICE
        } else if self.sender.shares_zone() {
            ZONE_ADVICE
        } else {
            ""
        }
    }

    /// Operator advice after a start without the peers of the last run; otherwise empty.
    pub(crate) fn start_advice(&self) -> String {
        self.startup.advice()
    }

    pub(crate) fn on_round(&self, members: &[Member]) {
        self.records.on_members(members);
        self.startup.on_round(|peer| self.relay.is_adopted(peer));
    }

    /// The record of adoptions for gossip.
    pub(crate) fn advertised(&self) -> Option<Vec<u8>> {
        let full = self.replicas.owners().into_iter().filter_map(|(owner, through)| through.map(|_| owner));
        let replicas = full.map(|owner| match self.replicas.provenance(owner) {
            Provenance::Stream => owner,
            Provenance::File { .. } => (owner.0, startup::RESTORED),
        });
        let mut pending: Vec<_> = replicas.chain(self.adopter.running()).collect();
        pending.retain(|(owner, _)| {
            self.context.links.get(*owner).is_none_or(|link| link.may_have(FEATURE_DISK))
        });
        self.records.advertised(pending)
    }

    /// Handles a peer's new incarnation. Returns true if the frames in flight must not reach it.
    pub(crate) fn on_peer_restarted(&self, link: &Link, life: u64) -> bool {
        self.relay.apply_failovers();
        self.doubts.on_restarted(link, life)
    }

    /// Handles a peer whose routes have arrived.
    pub(crate) fn on_peer_live(&self) {
        self.relay.apply_failovers();
    }

    /// Handles a peer that was down and shows signs of life.
    pub(crate) fn on_peer_back(&self, peer: NodeId) {
        self.relay.on_returned(peer);
    }

    /// Prepares this node's end: waits until its owners have other standbys and its own have everything.
    pub(crate) async fn retire(&self) {
        if !self.is_used() && self.context.settings.copies == 1 || self.context.is_fenced() {
            return;
        }
        self.is_retiring.store(true, Ordering::Release);
        self.context.links.wake_control();
        let is_spare = || {
            let audience = self.questions.audience();
            // The full replica of a silent owner may be the last copy, until it is adopted.
            self.replicas
                .owners()
                .iter()
                .all(|((owner, _), full)| full.is_none() && !audience.contains(owner))
                && self.replicas.are_files_written()
                && self.adopter.running().is_empty()
                && !self.relay.is_passing_on(None)
                && self.sender.is_complete()
        };
        if tokio::time::timeout(RETIRE_MAX, self.heard.come_true(is_spare)).await.is_err() {
            warn!("stopping although this leaves some sessions under-replicated");
        }
    }

    /// Gives the standbys the last entries. From now on nothing is acknowledged without them.
    pub(crate) async fn hand_over(&self) {
        if self.context.settings.copies == 1 {
            return;
        }
        self.sender.make_final();
        self.forwarding.store_spools();
        self.heard.come_true(|| self.sender.flush()).await;
    }
}

impl Respondent for StandbyDriver {
    fn on_question(&self, from: NodeId, question: Question, reply: Reply) {
        responses::respond(self, from, question, reply);
    }
}

impl Feature for StandbyDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, from: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        frames::receive(self, link, from, StandbyFrame::decode(kind, body)?)
    }

    fn control_writer<'a>(&'a self, link: &'a Link, peer: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        if peer.features & self.context.endpoint.features() & FEATURE_STANDBY == 0 {
            return None;
        }
        Some(Box::new(StandbyWriter::open(self, link, peer)))
    }

    fn on_control_accepted(&self, peer: NodeId) {
        // The peer repeats its report on each connection, unless it has nothing to say.
        self.context.links.get(peer).inspect(|link| missing::on_reported(link, false));
    }

    fn on_settlement(&self, connection: &mut Option<Connection>) {
        connection.take().into_iter().for_each(|connection| self.resumption.on_call(connection));
    }

    fn on_handshake(&self, peer: NodeId) {
        let Some(link) = self.context.links.get(peer) else { return };
        self.is_used
            .fetch_or(link.has(FEATURE_COPIED) || 1 < self.context.settings.copies, Ordering::Relaxed);
        self.replicas.discard_restored(peer);
        self.relay.on_handshake(&link);
        self.adopter.on_handshake(peer);
        self.comeback.on_handshake(&link);
    }
}

fn spooled_entry(peer: NodeId, message: &SpooledMessage) -> Entry {
    Entry::Spooled(Box::new(message.to_logged(peer)))
}
