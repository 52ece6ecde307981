//! The one judgement of whether this node may decide without the peers that it does not hear: serve clients, replace a
//! standby, or seal an owner. The evidence is a majority's responses, or in Raft mode with `isolated = "close"` the lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};

use crate::context::Context;
use crate::frame::feature_bits::FEATURE_MINORITY_WAIT;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::{MajorityStatus, PeerState};
use crate::node_id::NodeId;
use crate::raft::driver::{Lease, RaftDriver};
use crate::standby::failover::owner::Quorum;
use crate::standby::failover::timer::FailoverTimer;

/// This node's view of the majority.
pub(super) struct Majority {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    raft: Option<Arc<RaftDriver>>,
    /// The wait for a majority is over, so none is needed until one is heard again.
    is_waived: AtomicBool,
}

impl Majority {
    pub(super) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        raft: Option<Arc<RaftDriver>>,
    ) -> Self {
        let (context, membership) = (Arc::clone(context), Arc::clone(membership));
        Self { context, membership, raft, is_waived: AtomicBool::new(false) }
    }

    /// Whether a majority has responded after this time, or none is needed.
    pub(super) fn is_heard_since(&self, now: Instant, since: Instant) -> bool {
        match self.lease() {
            // A lease counts from its request.
            Some(lease) => {
                lease.outlasts((since + self.context.settings.dead_after).saturating_duration_since(now))
            }
            None => {
                self.is_waived.load(Ordering::Acquire)
                    || self.wait().is_none()
                    || self.membership.with_peers(|peers| peers.hears_majority(since))
            }
        }
    }

    /// The majority counts as lost before any peer can declare this node down.
    pub(super) fn quorum(&self, now: Instant) -> Quorum {
        // Nobody would get the messages that a removed node accepts.
        if self.membership.is_removed() {
            return Quorum::NoLease;
        }
        if let Some(lease) = self.lease() {
            return if lease.is_missing() { Quorum::NoLease } else { Quorum::Held };
        }
        let Some(wait) = self.wait() else { return Quorum::Held };
        let since = self.membership.responses_count_from(now);
        match self.membership.with_peers(|peers| peers.hears_majority(since)) {
            true => Quorum::Held,
            false => Quorum::NoMajority(wait),
        }
    }

    /// Whether an incarnation needs no seal. One whose port refuses dials may be waiting behind a firewall, or may
    /// not even have noticed that yet.
    pub(super) fn has_ended(&self, (owner, incarnation): (NodeId, u64)) -> bool {
        let may_wait = self.lease().is_some() || self.wait().is_some();
        self.membership.with_peers(|peers| {
            peers.get(owner).is_none_or(|it| {
                let is_refusal_trusted =
                    !may_wait && !it.is_down_early || seeded_bugs::has(Bug::RefusalTrusted);
                incarnation < it.incarnation
                    || it.state() == PeerState::Left
                    || is_refusal_trusted && it.has_ended()
            })
        })
    }

    pub(super) fn set_waived(&self, is_waived: bool) {
        self.is_waived.store(is_waived, Ordering::Release);
    }

    /// The lease, if it takes the place of the count of members.
    pub(super) fn lease(&self) -> Option<&Lease> {
        self.raft.as_ref()?.fencing_lease()
    }

    /// `cluster.minority_wait`, unless it is zero or a member does not support it.
    fn wait(&self) -> Option<Duration> {
        let wait = self.context.settings.minority_wait;
        if wait.is_zero() || seeded_bugs::has(Bug::MinorityServes) {
            return None;
        }
        self.older_members().is_empty().then_some(wait)
    }

    /// The members whose release does not support `cluster.minority_wait`.
    pub(super) fn older_members(&self) -> Vec<NodeId> {
        let mut older = self.context.links.peers_where(|link| !link.may_have(FEATURE_MINORITY_WAIT));
        older.retain(|id| self.membership.with_peers(|it| it.members().any(|(member, _)| member == *id)));
        older
    }

    /// `None` unless the count of members decides whether this node serves.
    pub(super) fn status(&self, now: Instant) -> Option<MajorityStatus> {
        self.wait().filter(|_| self.lease().is_none())?;
        let since = self.membership.responses_count_from(now);
        Some(self.membership.with_peers(|peers| peers.majority_status(since)))
    }

    /// The zone without which the members in other zones would have no majority. At most one zone can be that large.
    pub(super) fn decisive_zone(&self, now: Instant) -> Option<Arc<str>> {
        self.wait().filter(|_| self.lease().is_none())?;
        let peers: Vec<NodeId> =
            self.membership.with_peers(|peers| peers.members().map(|(id, _)| id).collect());
        let zone_of = |peer: NodeId| Some((peer, self.context.links.get(peer)?.zone()?));
        let mut zones: BTreeMap<NodeId, Arc<str>> = peers.into_iter().filter_map(zone_of).collect();
        zones.extend(self.context.settings.zone.as_deref().map(|zone| (self.context.me(), Arc::from(zone))));
        let names: BTreeSet<&Arc<str>> = zones.values().collect();
        let since = self.membership.responses_count_from(now);
        let is_decisive = |name: &&Arc<str>| {
            !self
                .membership
                .with_peers(|peers| peers.keeps_majority_without(since, |id| zones.get(&id) == Some(*name)))
        };
        // Nobody expects a cluster in one zone to survive its loss.
        (1 < names.len()).then(|| names.into_iter().find(is_decisive).cloned())?
    }

    /// Whether the members that may be waiting in a minority could have all replicas of a session.
    pub(super) fn may_lack_sessions(&self, now: Instant, is_adopted: impl Fn(NodeId) -> bool) -> bool {
        let Some(wait) = self.wait().filter(|_| !self.is_waived.load(Ordering::Acquire)) else {
            return false;
        };
        let settings = &self.context.settings;
        let silence = FailoverTimer::Freeze.duration(settings)..wait.saturating_add(settings.dead_after);
        let silent = self.membership.with_peers(|peers| peers.members_silent_for(now, &silence));
        settings.copies <= silent.len() && !silent.into_iter().all(is_adopted)
    }
}
