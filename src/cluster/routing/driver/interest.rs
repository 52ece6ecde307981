//! The subscriptions of peers beyond plain live routes: shared groups, and persistent sessions of peers that are offline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::Qos;
use flockmq_mqtt::topic::{SubscriptionFilter, TopicRef, Walk};
use flockmq_runtime::info;
use smallvec::SmallVec;

use super::RoutingDriver;
use crate::forwarding::spool_store::SpoolStore;
use crate::frame::feature_bits::{FEATURE_COPIED, FEATURE_GROUPS_COPIED};
use crate::link::Link;
use crate::membership::peers::{PeerState, Peers};
use crate::node_id::NodeId;
use crate::routing::offline_interest::{OfflineInterest, PeerInterest};
use crate::routing::table::{Change, Delta, Holders, NodeSet, RouteRef, Shared};
use crate::shared::RemoteGroup;

/// Number of slices of the table that are searched at once when a peer leaves. A task searches the rest.
const PROMPT_SLICES: usize = 16;

impl RoutingDriver {
    /// The subscriptions of persistent sessions at peers that have left.
    pub(crate) fn offline_interest(&self) -> arc_swap::Guard<Arc<OfflineInterest>> {
        self.offline.load()
    }

    /// The matching groups with members on other nodes. For QoS 0, groups whose nodes are all offline are
    /// omitted.
    #[must_use]
    pub fn remote_groups(&self, topic: TopicRef<'_>, qos: Qos) -> Vec<RemoteGroup> {
        let shared = self.routes.read().shared(topic);
        let of_table =
            shared.into_iter().map(|Shared { share, holders }| self.of_holders(Arc::new(share), holders));
        let mut groups: Vec<RemoteGroup> = of_table.collect();
        let offline = self.offline.load();
        for (share, peer) in offline.groups(topic) {
            if groups.iter().all(|group| *group.share != share) && !self.is_adopted(peer) {
                groups.push(RemoteGroup { share: Arc::new(share), nodes: SmallVec::new(), away: Some(peer) });
            }
        }
        groups.retain(|group| !group.nodes.is_empty() || (group.away.is_some() && qos != Qos::AtMostOnce));
        groups
    }

    /// Whether a live peer has a route that matches the topic, other than that of a group.
    #[doc(hidden)]
    #[must_use]
    pub fn has_live_route(&self, topic: TopicRef<'_>) -> bool {
        let (mut live, mut durable) = (NodeSet::new(), NodeSet::new());
        self.routes.read().nodes(topic, &mut live, &mut durable);
        !live.is_empty()
    }

    /// The other nodes that have members of a group; perhaps none.
    #[must_use]
    pub fn remote_group(&self, share: &Arc<SubscriptionFilter>) -> RemoteGroup {
        let holders = self.routes.read().holders(share);
        self.of_holders(Arc::clone(share), holders)
    }

    /// Whether a message for this node's members of a group travels by the spool, because their sessions have copies.
    ///
    /// At QoS 1 a node that also has clean members gets an order instead, which is repeated if such a member is lost.
    pub(crate) fn has_copied_members(&self, node: NodeId, share: &SubscriptionFilter, qos: Qos) -> bool {
        if qos == Qos::AtMostOnce {
            return false;
        }
        let [has_clean, has_persistent] = self.routes.read().member_classes(node, share);
        has_persistent
            && (qos == Qos::ExactlyOnce || !has_clean)
            && self
                .context
                .links
                .get(node)
                .is_some_and(|link| link.has(FEATURE_COPIED) && link.has(FEATURE_GROUPS_COPIED))
    }

    /// Whether the routes of an adopter stand in for those of this node.
    fn is_adopted(&self, node: NodeId) -> bool {
        self.context.queues.get(node).is_some_and(|queue| queue.is_adopted.load(Ordering::Acquire))
    }

    fn of_holders(&self, share: Arc<SubscriptionFilter>, holders: Holders) -> RemoteGroup {
        let Holders { live, has_own, durable } = holders;
        let nodes: SmallVec<[NodeId; 4]> = live
            .iter()
            .copied()
            .filter(|node| self.context.links.get(*node).is_some_and(|link| link.is_greeted()))
            .collect();
        let is_deserted = nodes.is_empty() && !has_own;
        let away = is_deserted.then(|| self.chosen_of_away(&live, &durable)).flatten();
        let away = away
            .or_else(|| self.offline.load().holder(&share).filter(|it| is_deserted && !self.is_adopted(*it)));
        RemoteGroup { share, nodes, away }
    }

    /// Chooses the offline node to spool for. The choice is stable, to keep messages in order, and prefers a
    /// node whose sessions survive a restart.
    fn chosen_of_away(&self, live: &[NodeId], durable: &[NodeId]) -> Option<NodeId> {
        // A peer not met since this node started counts as offline, even if its routes are not masked yet.
        let is_away = |node: &&NodeId| {
            !live.contains(node) || self.context.links.get(**node).is_none_or(|link| link.version().is_none())
        };
        let returns =
            |node: &&NodeId| self.context.links.get(**node).is_none_or(|link| link.may_keep_sessions());
        let mut away = durable.iter().filter(is_away).filter(|node| !self.is_adopted(**node));
        away.clone().find(returns).or_else(|| away.next()).copied()
    }

    /// Replaces the routes of a peer that has left by its offline interest, so messages are spooled until its
    /// persistent sessions return.
    pub(crate) fn on_peer_left(&self, peer: NodeId) {
        if !self.context.links.get_or_create(peer).keeps_sessions() {
            self.forget_wanted(peer, LogPosition::MAX);
            return self.drop_routes(peer);
        }
        self.change_offline(|offline| offline.reserve(peer));
        let (mut walk, mut interest) = (Walk::default(), PeerInterest::default());
        let has_more = (0..PROMPT_SLICES).all(|_| self.collect_interest(peer, &mut walk, &mut interest));
        if !has_more {
            return self.replace_routes(peer, interest);
        }
        let left_life = move |peers: &Peers| {
            peers.get(peer).filter(|it| it.state() == PeerState::Left).map(|it| it.incarnation)
        };
        let (Some(this), Some(life)) = (self.this.upgrade(), self.membership.with_peers(left_life)) else {
            return;
        };
        // Until the task is done, messages are spooled by the masked routes, as for a peer that is down.
        self.set_live(peer, false);
        self.context.tasks.spawn("mesh-interest", async move {
            while this.collect_interest(peer, &mut walk, &mut interest) {
                if this.context.stop.is_cancelled() {
                    return;
                }
                tokio::task::yield_now().await;
            }
            // The lock keeps the peer from returning or being forgotten between the check and the change.
            this.membership.with_peers(|peers| {
                if left_life(peers) == Some(life) {
                    this.replace_routes(peer, interest);
                }
            });
        });
    }

    /// Adds the routes of a peer's persistent sessions from one slice of the table. Returns true if there are more.
    fn collect_interest(&self, peer: NodeId, walk: &mut Walk, interest: &mut PeerInterest) -> bool {
        self.routes.read().walk_owner(peer, walk, |route| {
            if route.durable {
                interest.add(route.filter, route.share);
            }
        })
    }

    fn replace_routes(&self, peer: NodeId, interest: PeerInterest) {
        let interest = Arc::new(interest);
        self.change_offline(|offline| offline.fill(peer, Arc::clone(&interest)));
        self.drop_routes(peer);
    }

    /// Removes a peer's offline interest, because its routes are back or it is no longer expected.
    pub(crate) fn drop_offline_interest(&self, peer: NodeId) {
        if self.offline.load().contains(peer) {
            self.change_offline(|offline| offline.remove(peer));
        }
    }

    fn change_offline(&self, change: impl Fn(&mut OfflineInterest)) {
        self.offline.rcu(|offline| {
            let mut offline = OfflineInterest::clone(offline);
            change(&mut offline);
            offline
        });
    }

    /// Persists the subscriptions of a peer's persistent sessions, since this node may restart while the peer
    /// is offline.
    pub(super) fn note_wanted(&self, delta: &Delta) {
        let Some(spool_store) = self.spool_store_for(delta.owner) else { return };
        if delta.since.seq == 0 {
            spool_store.forget_wanted(delta.owner, delta.since);
        }
        let wanted = |change: &Change| {
            let filter = wanted_by_sessions(change.key().borrowed())?;
            Some((filter, matches!(change, Change::Advertise(_))))
        };
        let changes: Vec<_> = delta.changes.iter().filter_map(wanted).collect();
        if !changes.is_empty() {
            spool_store.note_wanted(delta.owner, delta.end(), changes);
        }
    }

    /// Persists the subscriptions of persistent sessions from one slice of a snapshot.
    pub(super) fn note_all_wanted(&self, owner: NodeId, position: LogPosition, routes: &[RouteRef<'_>]) {
        let Some(spool_store) = self.spool_store_for(owner) else { return };
        let wanted = routes.iter().copied().filter_map(wanted_by_sessions).map(|filter| (filter, true));
        spool_store.note_wanted(owner, position, wanted.collect());
    }

    pub(crate) fn forget_wanted(&self, peer: NodeId, before: LogPosition) {
        if let Some(spool_store) = self.context.spool_store() {
            spool_store.forget_wanted(peer, before);
        }
    }

    /// The spool store, unless the peer is known to have no disk and so loses its sessions on restart.
    fn spool_store_for(&self, peer: NodeId) -> Option<&dyn SpoolStore> {
        let is_lost = |link: Arc<Link>| link.version().is_some() && !link.keeps_sessions();
        self.context.spool_store().filter(|_| !self.context.links.get(peer).is_some_and(is_lost))
    }

    /// Restores the offline interest that an earlier incarnation persisted. Call before
    /// [`crate::Cluster::start`].
    ///
    /// The list is valid until the peers advertise their routes again.
    pub fn recover_wanted(&self, wanted: BTreeMap<NodeId, Vec<SubscriptionFilter>>) {
        self.has_known_peers.fetch_or(!wanted.is_empty(), Ordering::SeqCst);
        let mut offline = OfflineInterest::default();
        wanted.into_iter().for_each(|(peer, filters)| offline.insert(peer, filters));
        self.offline.store(Arc::new(offline));
    }

    /// Peers whose persistent sessions come back with them, as far as this node knows.
    pub(crate) fn returning(&self) -> BTreeSet<NodeId> {
        let mut returning: BTreeSet<NodeId> = self.offline.load().ids().collect();
        returning.extend(self.context.links.peers_where(Link::keeps_sessions));
        // An unmet peer that has routes counts too: other nodes would have dropped the routes if it were not
        // returning.
        let unmet = self.context.links.peers_where(|link| link.version().is_none());
        let routes = self.routes.read();
        returning.extend(unmet.into_iter().filter(|peer| 0 < routes.routes_of(*peer)));
        returning
    }

    /// Gives up on offline peers that have not been met within the autoclean period since startup.
    pub(crate) fn give_up_offline_peers(&self, give_up: impl Fn(NodeId)) {
        let Some(autoclean) =
            self.context.settings.autoclean.filter(|autoclean| *autoclean <= self.context.age())
        else {
            return;
        };
        let offline: Vec<NodeId> = self.offline.load().ids().collect();
        let unmet = |peer: &NodeId| self.membership.with_peers(|peers| peers.get(*peer).is_none());
        for peer in offline.into_iter().filter(unmet) {
            info!(peer = self.context.name_of(peer), after = ?autoclean, "peer not seen since startup: no messages \
                 are spooled for it");
            give_up(peer);
        }
    }
}

/// The subscription of this route, if a persistent session holds it.
fn wanted_by_sessions(key: RouteRef<'_>) -> Option<SubscriptionFilter> {
    key.durable.then(|| SubscriptionFilter::new(key.share.cloned(), key.filter.to_filter()))
}
