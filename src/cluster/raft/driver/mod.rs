//! Drives Raft mode. A node in gossip mode has no driver.

mod barriers;
mod claim;
mod disk;
mod elections;
mod engine;
mod fences;
mod leader;
mod lease;
mod lifecycle;
mod member;
mod operator;
mod peers;
mod replicated;
mod resignation;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::barriers::Spread;
pub use self::claim::{RaftClaim, Unavailable};
pub use self::disk::{RaftDirectory, RaftDisk, RaftFile};
pub use self::lease::Lease;
use self::lifecycle::Lifecycle;
use self::member::Member;
pub use self::operator::{RaftError, RaftNode, RaftOperator, RaftStatus};
use self::peers::{Peers, speaks_for_member};
pub use self::resignation::VoteHandover;
use super::command::{Command, GroupId, RaftId};
use super::founding::Standing;
use super::frame::{Answer, RaftFrame};
use super::table::Mode;
use crate::context::Context;
use crate::feature::Feature;
use crate::frame::feature_bits::FEATURE_RAFT;
use crate::frame::{ControlFrame as _, FrameError, Kinds};
use crate::inbound::Presence;
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::membership::seeds::Seeds;
use crate::node_id::NodeId;
use crate::routing::detour::driver::DetourDriver;
use crate::routing::driver::RoutingDriver;
use crate::settings::{Isolated, RaftSettings};

/// Interval of the periodic work, and pause before a question is repeated.
const TICK: Duration = Duration::from_millis(50);

/// The reason for which a strict flock refuses a node.
const GOSSIP_NODE_ADVICE: &str = "the node runs in gossip mode and the cluster in Raft mode: set its \
     cluster.consistency to \"raft\", or run flockmq cluster raft disable";

/// The parts that outlive a member.
struct Parts {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    detours: Arc<DetourDriver>,
    peers: Arc<Peers>,
    lease: Arc<Lease>,
    disk: OnceLock<Arc<dyn RaftDisk>>,
    /// The nodes that gossip has given up and the log has not.
    ended: Mutex<BTreeSet<NodeId>>,
    drain_begun: CancellationToken,
}

impl Parts {
    fn settings(&self) -> &RaftSettings {
        &self.context.settings.raft
    }

    fn presence(&self, client: &ClientId) -> Option<Presence> {
        self.context.raft_host()?.presence(client)
    }

    /// The standings of the linked peers.
    fn standings(&self) -> BTreeMap<NodeId, Standing> {
        self.peers.standings(self.context.settings.dead_after)
    }

    fn raft_peers(&self) -> Vec<NodeId> {
        self.context.links.peers_where(|link| link.has(FEATURE_RAFT))
    }

    /// The linked peers that run in gossip mode, with their names.
    fn gossip_peers(&self) -> Vec<(NodeId, String)> {
        let peers = self.context.links.peers_where(|link| link.is_greeted() && !link.has(FEATURE_RAFT));
        self.membership.with_peers(|known| {
            let name = |peer| known.get(peer).filter(|it| it.link_up).map(|it| (peer, it.name.clone()));
            peers.into_iter().filter_map(name).collect()
        })
    }
}

/// A reason to discard the log.
#[derive(Clone, Copy)]
enum Order {
    /// The log under this id has lost entries.
    Renew(RaftId),
    Join(GroupId),
    Recover,
}

#[derive(Default)]
struct State {
    /// The standing that the peers were last told.
    standing: Option<Standing>,
    /// The reason for which this node has no log.
    waiting: String,
    order: Option<Order>,
    is_leaving: bool,
}

/// This node's part in Raft mode.
pub struct RaftDriver {
    parts: Arc<Parts>,
    member: ArcSwapOption<Member>,
    state: Mutex<State>,
}

impl RaftDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
        detours: &Arc<DetourDriver>,
    ) -> Arc<Self> {
        let parts = Arc::new(Parts {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            detours: Arc::clone(detours),
            peers: Peers::new(context),
            lease: Arc::new(Lease::new(context.settings.raft.isolated == Isolated::Close)),
            disk: OnceLock::new(),
            ended: Mutex::default(),
            drain_begun: CancellationToken::new(),
        });
        Arc::new(Self { parts, member: ArcSwapOption::empty(), state: Mutex::default() })
    }

    /// Gives the node a place for its log, which lets it vote. Call before [`crate::Cluster::start`].
    pub fn set_disk(&self, disk: Arc<dyn RaftDisk>) {
        self.parts.disk.get_or_init(|| disk);
    }

    /// This node's permission to serve.
    #[must_use]
    pub fn lease(&self) -> &Arc<Lease> {
        &self.parts.lease
    }

    /// Status and commands.
    #[must_use]
    pub fn operator(&self) -> RaftOperator<'_> {
        RaftOperator(self)
    }

    /// Proposes the claim of a connecting client.
    ///
    /// # Errors
    /// The client must be refused.
    pub fn claim(&self, client: &ClientId, is_persistent: bool) -> Result<RaftClaim, Unavailable> {
        let member =
            self.member.load_full().filter(|_| self.parts.lease.is_valid()).ok_or(Unavailable::NoLease)?;
        RaftClaim::new(member, client, is_persistent)
    }

    /// Calls `done` once every node that is in has this node's routes up to `position`, or that has failed.
    pub fn spread(&self, position: LogPosition, done: Box<dyn FnOnce(Spread) + Send>) {
        let (Some(member), began) = (self.member.load_full(), now()) else { return done(Spread::Failed) };
        self.parts
            .membership
            .reach_peers(position, Box::new(move |_| member.barriers.wait(&member, position, began, done)));
    }

    /// Begins to give up this node's vote, for a drain. The node may vote again after a restart.
    pub fn resign(&self) {
        self.parts.drain_begun.cancel();
    }

    /// The progress of [`RaftDriver::resign`], or its prospects before the call.
    #[must_use]
    pub fn vote_handover(&self) -> VoteHandover {
        self.member.load_full().map_or(VoteHandover::Done, |member| member.resignation.state(&member))
    }

    /// Runs until the cluster stops.
    pub(crate) async fn run(&self, seeds: impl Fn() -> Seeds) {
        Lifecycle::new(self).run(seeds).await;
    }

    /// Drops the log and the registry of a stopped node.
    pub(crate) fn free(&self) {
        self.member.store(None);
    }

    /// Notes that a session has begun, arrived, left or ended.
    pub(crate) fn on_session(&self, client: &ClientId) {
        if let Some(member) = &*self.member.load() {
            let key = member.key(client);
            member.replicated.replica.lock().on_session(key, client);
        }
    }

    /// The peers that have left or whose lease has expired, if that makes a node close its clients and its links.
    #[doc(hidden)]
    #[must_use]
    pub fn fenced_peers(&self) -> Vec<NodeId> {
        if self.parts.settings().isolated != Isolated::Close {
            return Vec::new();
        }
        let Some(member) = &*self.member.load() else { return Vec::new() };
        let me = self.parts.context.me();
        member.replicated.with_head(|head| {
            let without_lease = head.nodes.iter().filter(|(node, record)| **node != me && !record.is_in());
            without_lease.map(|(node, _)| *node).collect()
        })
    }

    /// Notes that a peer will not return with its sessions.
    pub(crate) fn on_peer_ended(&self, peer: NodeId) {
        let is_known = |it: &Arc<Member>| it.replicated.with_head(|head| head.nodes.contains_key(&peer));
        if self.member.load().as_ref().is_some_and(is_known) {
            self.parts.ended.lock().insert(peer);
        }
    }

    /// Applies for the adoption of an incarnation, and returns whether this node may begin. A process that `has_ended`
    /// cannot serve any more, so its adoption needs no quorum.
    pub(crate) fn may_adopt(&self, node: NodeId, life: u64, has_ended: bool) -> bool {
        let (lease, me) = (&self.parts.lease, self.parts.context.me());
        let Some(member) = self.member.load_full().filter(|_| lease.is_valid()) else {
            return has_ended || !lease.is_needed();
        };
        let record = member.replicated.with_head(|head| head.nodes.get(&node).cloned());
        let Some(record) = record.filter(|record| record.joined_as.1 == life) else { return true };
        let is_taken = record.adopter.is_some_and(|it| member.replicated.with_head(|head| head.is_in(it)));
        if !is_taken && (has_ended || !record.is_in()) {
            member.replicated.propose(Command::Adopt { node, life, has_ended });
        }
        has_ended || !lease.is_needed() || record.adopter == Some(me)
    }

    /// Notes that this node has the sessions of an incarnation, so that nobody waits for its return.
    pub(crate) fn on_adopted(&self, node: NodeId, life: u64) {
        if let Some(member) = &*self.member.load() {
            member.replicated.propose(Command::Adopted { node, life });
        }
    }

    /// The lease, if its end fences this node. A node that has not had one yet has no clients, and one that gives its
    /// lease up has closed them.
    pub(crate) fn fencing_lease(&self) -> Option<&Lease> {
        let Parts { context, lease, .. } = &*self.parts;
        (lease.fences() && (context.is_fenced() || !self.state.lock().is_leaving)).then_some(lease)
    }

    /// Gives up the lease and the leadership, so that nobody waits for either to run out. The clients must be closed.
    pub(crate) async fn leave(&self) {
        self.state.lock().is_leaving = true;
        let Some(member) = self.member.load_full().filter(|_| self.parts.lease.is_valid()) else { return };
        member.replicated.propose(Command::Leave);
        let has_left = member.replicated.until(|replica| replica.since().is_none().then_some(()));
        // Without a quorum the lease runs out by itself.
        _ = timeout(self.parts.settings().election_max, has_left).await;
        if member.leadership.give_way(&member, None).await {
            // The successor needs this node's vote, and the goodbye would cut that off.
            let deadline = now() + self.parts.settings().election_max;
            while member.engine.leader().is_none() && now() < deadline {
                tokio::time::sleep(TICK / 10).await;
            }
        }
    }

    fn on_frame(&self, link: &Link, from: &Hello, frame: RaftFrame) -> Result<(), FrameError> {
        let (peers, member) = (&self.parts.peers, self.member.load_full());
        let in_group = |group| {
            let is_member = speaks_for_member(link, from.incarnation, group);
            member.as_ref().filter(|member| is_member && member.identity.group == group)
        };
        match frame {
            RaftFrame::Standing(standing) => {
                let is_outdated =
                    |it: &Arc<Member>| upkeep::is_outdated(it, link.peer, &standing, from.incarnation);
                let outdated = member.as_ref().is_some_and(is_outdated).then_some(standing.raft_id);
                peers.on_standing(link, from.incarnation, standing);
                outdated.inspect(|raft_id| peers.outdate(link.peer, *raft_id));
            }
            RaftFrame::Propose(group, batch) => {
                if batch.node != link.peer || RaftSettings::COMMANDS_MAX < batch.commands.len() {
                    return Err(FrameError::Body("batch"));
                }
                in_group(group).inspect(|member| member.leadership.on_batch(batch));
            }
            RaftFrame::Question { number, group, question } => {
                let reply = peers.reply_to(link.peer, number);
                match in_group(group) {
                    Some(member) => member.on_question(link.peer, question, reply),
                    None => reply(Answer::Refused),
                }
            }
            RaftFrame::Answer { number, answer } => peers.on_answer(link.peer, number, answer),
            RaftFrame::Outdated(raft_id) => _ = self.state.lock().order.get_or_insert(Order::Renew(raft_id)),
        }
        Ok(())
    }
}

impl Feature for RaftDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn objection(&self, peer: &Hello) -> Option<&'static str> {
        let is_strict = |it: &Arc<Member>| it.replicated.with_head(|head| head.mode == Mode::Strict);
        if peer.features & FEATURE_RAFT != 0 || !self.member.load().as_ref().is_some_and(is_strict) {
            return None;
        }
        if self.parts.context.may_warn() {
            warn!(peer = peer.name, "{GOSSIP_NODE_ADVICE}");
        }
        Some(GOSSIP_NODE_ADVICE)
    }

    fn on_control(&self, link: &Link, from: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        Ok(self.on_frame(link, from, RaftFrame::decode(kind, body)?)?)
    }

    fn on_sessions_open(&self, peer: NodeId) {
        let standing = self.state.lock().standing.clone();
        if let Some(standing) = standing {
            self.parts.peers.send(peer, RaftFrame::Standing(standing));
        }
    }

    fn on_sessions_closed(&self, peer: NodeId) {
        self.parts.peers.on_closed(peer);
    }
}
