//! This node's lifecycle: its earlier incarnations as peers recorded them, catching up at startup, draining,
//! waiting for a majority, leaving and restarting.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::{now, unix_ms};
use flockmq_runtime::{error, warn};

use super::MembershipDriver;
use crate::membership::frame::FEATURE_PAST;
use crate::membership::past::EarlierLife;
use crate::membership::twins::Renewal;
use crate::node_id::NodeId;

/// Operator advice for a forgotten node. A node with a data directory restarts by itself.
pub const FORGOTTEN_ADVICE: &str = "the cluster has forgotten this node: restart it to rejoin as a new node, which \
     loses the sessions that are only in its memory";
const REMOVED_ADVICE: &str = "this node was removed from its cluster, and refuses clients: stop it, or bring it \
     back with `flockmq cluster join HOST:PORT`";

impl MembershipDriver {
    /// This node's record of a peer's previous incarnation.
    pub(super) fn earlier_life(&self, peer: NodeId) -> Option<EarlierLife> {
        self.with_peers(|peers| peers.earlier_life(peer))
    }

    /// Handles a peer's record of this node's previous incarnation.
    pub(super) fn on_earlier_life(&self, peer: NodeId, life: Option<EarlierLife>) {
        let (now, unix_ms) = (now(), unix_ms());
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let born_ms = unix_ms.saturating_sub(ms(now.saturating_duration_since(self.born_at)));
        let out_of_date = self.past.lock().on_told(peer, life, born_ms);
        if let Some(out_of_date) = out_of_date {
            if out_of_date.is_restored {
                warn!(
                    peer = self.context.name_of(peer),
                    "the data directory is an earlier copy: the peers' state takes precedence"
                );
            } else {
                warn!(
                    peer = self.context.name_of(peer),
                    "this node was offline for a long time or was removed: the peers' state takes precedence"
                );
            }
            let ago = Duration::from_millis(unix_ms.saturating_sub(out_of_date.until_ms));
            if let Some(inbound) = self.context.inbound() {
                inbound.on_out_of_date(now, now.checked_sub(ago), out_of_date);
            }
        }
        self.context.links.wake_control();
    }

    /// Whether every present peer has reported this node's previous incarnation, or never will. Until then no
    /// retained digest is sent, because peers could mistake outdated messages for new ones.
    pub(crate) fn knows_its_past(&self) -> bool {
        if self.has_been_ready() || self.context.is_grace_over() {
            return true;
        }
        let present: Vec<NodeId> = self.with_peers(|peers| peers.present().collect());
        let past = self.past.lock();
        let is_silent = |peer: &NodeId| {
            !past.has_heard(*peer)
                && self.context.links.get(*peer).is_none_or(|link| link.may_have(FEATURE_PAST))
        };
        !present.iter().any(is_silent)
    }

    /// Whether this node has caught up with the cluster. Once it has, that holds until it leaves, also
    /// during a partition.
    pub(crate) fn is_ready(&self, seeds_are_known: bool, has_retained: impl FnOnce(bool) -> bool) -> bool {
        if self.is_leaving()
            || self.is_draining()
            || self.is_forgotten()
            || !self.membership_started.load(Ordering::Acquire)
        {
            return false;
        }
        if self.has_been_ready() {
            return true;
        }
        let grace_is_over = self.context.is_grace_over();
        if !has_retained(grace_is_over) || self.awaits_failover() {
            return false;
        }
        let state = self.state.lock();
        // A rolling restart stops the next node as soon as this one is ready, and then needs its vote.
        let has_vote =
            state.peers.tally(self.responses_count_from(now())).is_none_or(|tally| tally.has_own_vote());
        let is_ready = (seeds_are_known && state.peers.all_synced() && has_vote)
            || (grace_is_over && state.peers.none_awaited(now()));
        if is_ready {
            self.was_ready.store(true, Ordering::Release);
            drop(state);
            self.readiness_changed.wake();
        }
        is_ready
    }

    /// Whether this node is starting, and still lacks the routes of a running peer or of sessions that are about to fail over.
    pub(crate) fn lacks_routes(&self) -> bool {
        let is_owed_routes = || self.with_peers(|peers| peers.iter().any(|(_, peer)| peer.owes_routes()));
        !self.has_been_ready() && (is_owed_routes() || self.awaits_failover())
    }

    /// Whether this starting node lacks the routes of one running peer, and waits for no other peer.
    pub(crate) fn awaits_only(&self, peer: NodeId) -> bool {
        self.context.is_grace_over()
            && self.with_peers(|peers| {
                let mut awaited = peers.iter().filter(|(_, other)| other.is_awaited(now()));
                peers.get(peer).is_some_and(|peer| peer.owes_routes()) && awaited.all(|(id, _)| id == peer)
            })
    }

    /// Keeps a starting node from becoming ready until this time, unless it gets to know the owner.
    pub(crate) fn await_failover(&self, owner: NodeId, until: Instant) {
        if !self.has_been_ready() {
            self.state.lock().awaited_failovers.insert(owner, until);
        }
    }

    /// Notes that this node has the routes of the owner's sessions, or needs none.
    pub(crate) fn stop_awaiting_failover(&self, owner: NodeId) {
        self.state.lock().awaited_failovers.remove(&owner);
    }

    /// Whether this node waits for the failover of a node that it has never met.
    pub(crate) fn awaits_failover(&self) -> bool {
        let state = self.state.lock();
        state
            .awaited_failovers
            .iter()
            .any(|(owner, until)| now() < *until && state.peers.get(*owner).is_none())
    }

    /// Names the first peer that this starting node waits for, and the state of the link to it.
    pub(crate) fn awaited_peer(&self) -> Option<String> {
        let (id, link_up, error) = self.with_peers(|peers| {
            let (id, peer) = peers.iter().find(|(_, peer)| peer.is_awaited(now()))?;
            Some((id, peer.link_up, peer.link_error.clone()))
        })?;
        let name = self.context.name_of(id);
        Some(match error {
            _ if link_up => format!("synchronising with {name}"),
            Some(error) => format!("there is no link to {name} ({error})"),
            None => format!("there is no link to {name} yet"),
        })
    }

    /// Whether this node has ever been ready.
    pub(crate) fn has_been_ready(&self) -> bool {
        self.was_ready.load(Ordering::Acquire)
    }

    pub(crate) fn set_draining(&self) {
        self.is_draining.store(true, Ordering::Release);
        self.readiness_changed.wake();
    }

    /// Whether this node is being drained.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    pub(crate) fn set_leaving(&self) {
        self.is_leaving.store(true, Ordering::Release);
        self.readiness_changed.wake();
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// Whether the cluster forgot this node while it was running. A forgotten node serves only its own
    /// clients until it restarts.
    #[must_use]
    pub fn is_forgotten(&self) -> bool {
        self.is_forgotten.load(Ordering::Acquire)
    }

    /// Whether an operator has removed this node from its cluster. It then refuses clients until it is joined again.
    #[doc(hidden)]
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.removal_floor.get().is_some()
    }

    /// Operator advice for a node that [is forgotten](Self::is_forgotten).
    pub(crate) fn forgotten_advice(&self) -> &'static str {
        if self.is_removed() { REMOVED_ADVICE } else { FORGOTTEN_ADVICE }
    }

    /// Lets this node return if it finds during its start that it was removed. Call before [`crate::Cluster::start`].
    #[doc(hidden)]
    pub fn set_invited(&self) {
        self.is_invited.store(true, Ordering::Release);
    }

    pub(super) fn on_removed(&self) {
        if self.is_invited.load(Ordering::Acquire) && !self.has_been_ready() {
            self.return_after_removal();
        } else {
            error!("{REMOVED_ADVICE}");
        }
    }

    /// Requests a restart with an incarnation that the cluster accepts. Does nothing unless this node was removed.
    pub(super) fn return_after_removal(&self) {
        if let Some(floor) = self.removal_floor.get() {
            self.restart_because(
                "it was removed, and is asked to join again",
                Renewal::LaterLife { above: *floor },
            );
        }
    }

    /// Requests a restart of the node. Only the first request is signalled and logged.
    pub(crate) fn start_anew(&self, renewal: Renewal) {
        let reason = match renewal {
            Renewal::LaterLife { .. } => "its peers have declared it down",
            Renewal::OtherNode { .. } => "another running node has its node ID",
        };
        self.restart_because(reason, renewal);
    }

    /// Requests a restart that looks like a crash. A goodbye would make the peers drop the Wills of this node's clients.
    pub(crate) fn restart_for_repair(&self) {
        self.gossip.omit_goodbye();
        self.restart_because(
            "its store is damaged",
            Renewal::LaterLife { above: self.context.identity.incarnation },
        );
    }

    fn restart_because(&self, reason: &str, renewal: Renewal) {
        if self.renewal.send_if_modified(|known| known.replace(renewal).is_none()) {
            warn!(reason, "this node is restarting automatically to rejoin its cluster");
        }
    }

    /// Waits until this node must restart to rejoin its cluster, and returns the kind of restart.
    pub async fn renewal(&self) -> Renewal {
        let mut renewal = self.renewal.subscribe();
        let renewal = renewal.wait_for(Option::is_some).await.ok().and_then(|renewal| *renewal);
        match renewal {
            Some(renewal) => renewal,
            // The sender lives in the driver itself, so it cannot be gone.
            None => std::future::pending().await,
        }
    }

    /// Counts the peers of this node's last run towards the majority, if one is required.
    pub(crate) fn expect_members(&self, peers: BTreeSet<NodeId>) {
        if !self.context.settings.minority_wait.is_zero() {
            self.state.lock().peers.expect_members(peers);
        }
    }

    /// Stops or resumes declaring peers down. Call at each tick.
    pub(crate) fn suspend_verdicts(&self, now: Instant, is_suspended: bool) {
        if !is_suspended && self.suspension.lock().take().is_none() {
            return;
        }
        self.state.lock().peers.set_suspended(is_suspended);
        if !is_suspended {
            return;
        }
        let silent = BTreeSet::from_iter(self.silent_members(now, self.context.settings.dead_after));
        let closed = self.suspension.lock().replace(silent.clone()).unwrap_or_default();
        // Frames that wait in these sockets may since have gone to an adopter.
        let links = silent.difference(&closed).filter_map(|peer| self.context.links.get(*peer));
        links.for_each(|link| link.restart_connections());
    }

    /// Whether this node waits for a majority, or is rejoining one.
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspension.lock().is_some()
    }

    /// Whether this node lacks a majority that it requires. It then waits, or serves alone.
    #[must_use]
    pub fn is_in_minority(&self) -> bool {
        0 < self.context.counters.cluster_minority.get()
    }

    /// The reason for which a node without a majority is not ready.
    pub(crate) fn minority_obstacle(&self) -> Option<String> {
        let settings = &self.context.settings;
        let is_waiting =
            self.context.is_fenced() || !settings.minority_wait.is_zero() && self.context.is_frozen();
        if !is_waiting {
            return None;
        }
        let since = now().checked_sub(settings.dead_after / 2).unwrap_or_else(now);
        let missing =
            self.with_peers(|peers| Some(peers.tally(since)?.silent_voters())).unwrap_or_else(|| {
                let mut members = self.silent_members(now(), settings.dead_after / 2);
                self.with_peers(|peers| members.extend(peers.unmet()));
                members.into_iter().map(|id| self.context.name_of(id)).collect()
            });
        if missing.is_empty() || self.hears_majority(now()) {
            return Some("this node is rejoining its cluster".to_owned());
        }
        let names = Vec::from_iter(BTreeSet::from_iter(missing)).join(", ");
        Some(format!("this node cannot reach a majority of its cluster; these members are missing: {names}"))
    }

    fn silent_members(&self, now: Instant, time: Duration) -> Vec<NodeId> {
        self.with_peers(|peers| peers.members_silent_for(now, &(time..Duration::MAX)))
    }
}
