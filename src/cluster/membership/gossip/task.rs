//! The gossip task: each round passes the member list to the features and advertises this node's state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::seeds::SeedListing;
use flockmq_runtime::{info, warn};
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval, sleep_until};

use super::{Advertised, Member, Membership, RECENT_BYTES_MAX, RECENT_MAX};
use crate::access::driver::AccessDriver;
use crate::context::Context;
use crate::frame::ControlFrame;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::{Peer, PeerState};
use crate::membership::seeds::{self, Seeds, is_covered};
use crate::node_id::NodeId;
use crate::retained::driver::RetainedDriver;
use crate::routing::driver::RoutingDriver;
use crate::routing::frame::RouteFrame;
use crate::routing::table::Tail;
use crate::seed_list::SeedList;

/// A minute with the default `join_grace`.
const GRACES_BEFORE_WARNING: u32 = 30;

/// The reason for which a node is not ready after a stop of its whole flock.
pub const LAST_PEERS_OBSTACLE: &str = "this node is starting, and waits up to 30 s for the peers from its last run, which may have newer sessions";

/// Maximum number of changes in one gossiped delta; each takes at least 3 bytes.
const CHANGES_PER_DELTA_MAX: usize = RECENT_BYTES_MAX / 3;

const ROUTES_OBSTACLE: &str = "the routes of the live peers have not all arrived yet";

/// The task that runs the rounds.
pub(crate) struct Rounds {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    retained: Arc<RetainedDriver>,
    access: Arc<AccessDriver>,
    gossip: Arc<dyn Membership>,
    seeds: Arc<SeedList>,
    /// The bound address, and the advertised one both resolved and as text.
    own_addresses: [String; 3],
    seeds_are_known: AtomicBool,
    /// Whether the warning about missing seeds has been logged.
    has_noted_missing_seeds: AtomicBool,
    has_warned_of_missing_seeds: AtomicBool,
    /// Whether the warning about the peers of the last run has been logged.
    has_given_up: AtomicBool,
    http: Mutex<Option<String>>,
}

impl Rounds {
    #[expect(clippy::too_many_arguments, reason = "a round calls each of these features")]
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
        retained: &Arc<RetainedDriver>,
        access: &Arc<AccessDriver>,
        gossip: Arc<dyn Membership>,
        seeds: &Arc<SeedList>,
        own_addresses: [String; 3],
    ) -> Self {
        let has_no_other_seed = seeds.listings().all(|(seed, _)| own_addresses.iter().any(|own| own == seed));
        Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            retained: Arc::clone(retained),
            access: Arc::clone(access),
            gossip,
            seeds_are_known: AtomicBool::new(has_no_other_seed),
            has_noted_missing_seeds: AtomicBool::new(false),
            has_warned_of_missing_seeds: AtomicBool::new(false),
            has_given_up: AtomicBool::new(false),
            seeds: Arc::clone(seeds),
            own_addresses,
            http: Mutex::default(),
        }
    }

    pub(crate) fn set_http(&self, address: String) {
        *self.http.lock() = Some(address);
    }

    /// `host:port` that peers dial.
    pub(crate) fn address(&self) -> &str {
        let [.., advertised] = &self.own_addresses;
        advertised
    }

    /// Whether this node has caught up with its seeds, their routes, retained messages, users and rules.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.membership
            .is_ready(self.seeds_are_known(), |grace_is_over| self.missing_data(grace_is_over).is_none())
    }

    /// The reason for which this node has not caught up yet.
    pub(crate) fn awaited(&self) -> String {
        match self.membership.awaited_peer() {
            Some(peer) => format!("{ROUTES_OBSTACLE}: {peer}"),
            None => self.awaited_beside_routes().to_owned(),
        }
    }

    fn awaited_beside_routes(&self) -> &'static str {
        if self.context.grace_age().is_none() {
            return "this node has not reached a peer yet, and cluster.join_required is set: see `flockmq cluster \
                 seeds`";
        }
        if self.membership.awaits_failover() {
            return "the sessions of a missing node are about to fail over, and this node does not know their subscriptions yet";
        }
        let grace_is_over = self.context.is_grace_over();
        if !grace_is_over && !self.seeds_are_known() {
            return "not all seeds have responded yet: waiting for them until cluster.join_grace expires";
        }
        self.missing_data(grace_is_over).unwrap_or(ROUTES_OBSTACLE)
    }

    /// Whether no node serves yet, and one that may have newer state has not returned.
    fn lacks_last_peer(&self) -> bool {
        let is_back = |id: &NodeId| {
            self.membership.with_peers(|peers| peers.get(*id).is_some_and(|it| it.state() == PeerState::Live))
        };
        self.context.last_peers.get().is_some_and(|peers| !peers.iter().all(is_back))
            && !self.retained.has_ready_peer()
    }

    fn missing_data(&self, grace_is_over: bool) -> Option<&'static str> {
        if self.lacks_last_peer() {
            if !self.context.is_join_over() {
                return Some(LAST_PEERS_OBSTACLE);
            }
            if !self.has_given_up.swap(true, Ordering::Relaxed) {
                warn!(
                    "peers from this node's last run have not returned: no longer waiting for their sessions"
                );
            }
        }
        if !self.retained.has_retained(grace_is_over) {
            return Some("the retained messages of the live peers have not all arrived yet");
        }
        (!self.access.is_caught_up(grace_is_over))
            .then_some("the users and rules of the live peers have not all arrived yet")
    }

    /// Empty until it is set.
    pub(crate) fn http(&self) -> String {
        self.http.lock().clone().unwrap_or_default()
    }

    /// The nodes at the seeds, among this node and its linked peers.
    pub(crate) fn seed_nodes(&self) -> Seeds {
        let mut nodes: Vec<_> =
            self.own_addresses.iter().map(|own| (self.context.me(), own.clone())).collect();
        self.membership.with_peers(|peers| {
            nodes.extend(peers.iter().filter(|(_, it)| it.link_up).map(|(id, it)| (id, it.address.clone())));
        });
        let mut hosts = BTreeMap::new();
        for (seed, listing) in self.seeds.listings() {
            if self.own_addresses.iter().any(|own| own == seed) {
                continue;
            }
            match listing.hosts.len() {
                1 if !listing.is_partial => hosts.extend(listing.hosts.clone()),
                // A source that has not answered is awaited like a name that does not resolve.
                0 | 1 => _ = hosts.insert(seed.to_owned(), Vec::new()),
                _ => return Seeds::Ambiguous(seed.to_owned()),
            }
        }
        seeds::find(&hosts, &nodes)
    }

    /// Whether every seed is a peer that is in step, or this node itself.
    pub(crate) fn seeds_are_known(&self) -> bool {
        self.seeds_are_known.load(Ordering::Acquire)
    }

    /// Runs until the cluster stops.
    pub(crate) async fn run(&self, on_round: impl Fn(&[Member]), adoptions: impl Fn() -> Option<Vec<u8>>) {
        let mut rounds = interval(self.context.settings.gossip_interval);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let deadline = self.membership.with_peers(|peers| peers.next_deadline());
            let overdue = async {
                let Some(deadline) = deadline else { return std::future::pending().await };
                sleep_until(deadline.into()).await;
            };
            tokio::select! {
                _ = rounds.tick() => self.run_one(&on_round, &adoptions).await,
                // The clients of a dead node wait for the verdict, so it does not wait for the next round.
                () = overdue => on_round(&self.gossip.members().await),
                () = self.context.stop.cancelled() => return,
            }
        }
    }

    async fn run_one(&self, on_round: impl Fn(&[Member]), adoptions: impl Fn() -> Option<Vec<u8>>) {
        let members = self.gossip.members().await;
        on_round(&members);
        self.gossip.advertise(self.advertised(adoptions())).await;
        if !self.seeds_are_known() {
            self.look_for_seeds(&members);
        }
        if self.seeds_are_known() {
            self.context.begin_grace();
        }
        // Called for its side effect: readiness is latched and then reported to peers.
        let _: bool = self.is_caught_up();
    }

    fn advertised(&self, adoptions: Option<Vec<u8>>) -> Advertised {
        let me = self.context.me();
        let have = {
            let routes = self.routing.table();
            routes
                .digests()
                .into_iter()
                .filter(|(owner, _)| *owner != me)
                .map(|(owner, digest)| (owner, digest.position))
                .collect()
        };
        Advertised {
            digest: Some(self.routing.own_digest()),
            have,
            summary: Some(self.routing.summary()),
            recent: self.recent(),
            http: self.http.lock().clone(),
            forgotten: self.membership.forgotten().1,
            clients: self.context.settings.server_reference.clone(),
            draining: self.membership.is_draining(),
            leaving: self.membership.is_leaving(),
            fenced: self.context.is_fenced(),
            adoptions,
        }
    }

    /// The next route changes for the peer that lags most. This carries a few changes per round to a peer
    /// without a link. Empty when all peers are up to date, as they are while links work.
    fn recent(&self) -> Vec<Vec<u8>> {
        let (me, own) = (self.context.me(), self.routing.own_digest().position);
        let furthest_behind = self.membership.with_peers(|peers| {
            let waiting = peers.iter().filter(|(_, peer)| is_waiting(peer));
            waiting.map(|(_, peer)| acknowledged(peer, me)).filter(|acked| *acked < own).min()
        });
        let mut frames = Vec::new();
        let Some(mut since) = furthest_behind else { return frames };
        while frames.len() < RECENT_MAX
            && let Some((frame, end)) = self.small_delta(me, since)
        {
            frames.push(frame);
            since = end;
        }
        frames
    }

    /// The longest delta of this node's log after `since` that fits into gossip, and its end position.
    fn small_delta(&self, me: NodeId, since: LogPosition) -> Option<(Vec<u8>, LogPosition)> {
        let mut changes_max = CHANGES_PER_DELTA_MAX;
        while 0 < changes_max {
            let Tail::Delta(delta) = self.routing.table().tail(me, since, changes_max) else {
                return None;
            };
            let (count, end) = (delta.changes.len(), delta.end());
            let mut frame = Vec::new();
            RouteFrame::Delta(delta).encode(&mut frame).ok()?;
            if frame.len() <= RECENT_BYTES_MAX {
                return Some((frame, end));
            }
            changes_max = count / 2;
        }
        None
    }

    /// The seeds that stand for other nodes than these members and this node.
    pub(crate) fn missing_seeds(&self, members: &[&Member]) -> Vec<&str> {
        let peers = members.iter().map(|member| &member.mesh_address);
        let known: Vec<&str> = self.own_addresses.iter().chain(peers).map(String::as_str).collect();
        let missing = self.seeds.listings().filter(|(seed, listing)| !is_met(seed, listing, &known));
        missing.map(|(seed, _)| seed).collect()
    }

    fn look_for_seeds(&self, members: &[Member]) {
        let live: Vec<&Member> = self.membership.with_peers(|peers| {
            let is_live = |member: &&Member| {
                let peer = peers.get(member.id).filter(|_| peers.is_life_of(member));
                peer.is_some_and(|peer| peer.state() == PeerState::Live)
            };
            members.iter().filter(is_live).collect()
        });
        if !live.is_empty() {
            self.context.begin_grace();
        }
        let missing = self.missing_seeds(&live);
        if missing.is_empty() {
            self.seeds_are_known.store(true, Ordering::Release);
            return;
        }
        let is_first_after =
            |wait, flag: &AtomicBool| wait <= self.context.age() && !flag.swap(true, Ordering::AcqRel);
        let grace = self.context.settings.join_grace;
        let cause = "they are not started yet, or the address, cluster name or secret differs";
        // Nodes are started one after the other, so a missing seed is normal at first. Without the later warning, a
        // node with a mistyped seed or secret would look like a healthy cluster of one.
        if is_first_after(grace, &self.has_noted_missing_seeds) {
            info!(seeds = %missing.join(" "), "seeds do not respond: {cause}");
        } else if is_first_after(
            grace.saturating_mul(GRACES_BEFORE_WARNING),
            &self.has_warned_of_missing_seeds,
        ) {
            warn!(seeds = %missing.join(" "), "seeds still do not respond: {cause}");
        }
    }
}

/// Whether all nodes of a seed are at the `known` addresses. A source that lists not even this node is not up to date.
fn is_met(seed: &str, listing: &SeedListing, known: &[&str]) -> bool {
    let is_complete = !listing.is_partial && !listing.hosts.is_empty();
    known.contains(&seed)
        || (is_complete && listing.hosts.iter().all(|(host, resolved)| is_covered(host, resolved, known)))
}

/// Whether the peer is there and may lack routes.
fn is_waiting(peer: &Peer) -> bool {
    !peer.state().is_gone()
}

fn acknowledged(peer: &Peer, me: NodeId) -> LogPosition {
    let told = peer.have.get(&me).copied().unwrap_or(LogPosition::NONE);
    peer.acked.max(told)
}
