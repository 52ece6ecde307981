//! Offline interest: the subscriptions of persistent sessions stored on peers that have left. A peer's routes
//! are removed from the route table when it says goodbye, so this index decides which messages to spool until
//! the peer returns.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_mqtt::topic::{FilterIndex, FilterRef, PackedIndex, ShareName, SubscriptionFilter, TopicRef};
use smallvec::SmallVec;

use crate::node_id::NodeId;

/// Offline interest by peer. Cheap to clone, so it can be replaced while readers use it.
#[derive(Clone, Default)]
pub(crate) struct OfflineInterest(BTreeMap<NodeId, Arc<PeerInterest>>);

/// The subscriptions of one peer's persistent sessions.
#[derive(Default)]
pub(crate) struct PeerInterest {
    /// The filters of the subscriptions that are not shared.
    plain: PackedIndex<()>,
    groups: FilterIndex<Vec<ShareName>>,
}

impl PeerInterest {
    fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.groups.is_empty()
    }

    pub(crate) fn add(&mut self, filter: FilterRef<'_>, share: Option<&ShareName>) {
        match share {
            Some(share) => self.groups.get_or_insert_with(&filter.to_filter(), Vec::new).push(share.clone()),
            None => _ = self.plain.get_or_insert_with(filter.unshared(), || ()),
        }
    }
}

impl OfflineInterest {
    /// Records the subscriptions of the persistent sessions of a peer that has left.
    pub(crate) fn insert(&mut self, peer: NodeId, filters: impl IntoIterator<Item = SubscriptionFilter>) {
        let mut wants = PeerInterest::default();
        filters.into_iter().for_each(|it| wants.add(FilterRef::from(&it.filter), it.share()));
        self.set(peer, Arc::new(wants));
    }

    /// Records a peer's interest, unless that is empty.
    fn set(&mut self, peer: NodeId, wants: Arc<PeerInterest>) {
        if !wants.is_empty() {
            self.0.insert(peer, wants);
        }
    }

    /// Counts a peer as offline while its interest is still being collected.
    pub(crate) fn reserve(&mut self, peer: NodeId) {
        self.0.entry(peer).or_default();
    }

    /// Ends a reservation. A peer that was removed meanwhile, as after its adoption, stays removed.
    pub(crate) fn fill(&mut self, peer: NodeId, wants: Arc<PeerInterest>) {
        if let Some(earlier) = self.0.remove(&peer) {
            self.set(peer, if wants.is_empty() { earlier } else { wants });
        }
    }

    /// Removes a peer that has returned or is no longer expected.
    pub(crate) fn remove(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    pub(crate) fn contains(&self, peer: NodeId) -> bool {
        self.0.contains_key(&peer)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any offline peer has shared subscriptions.
    pub(crate) fn has_groups(&self) -> bool {
        self.0.values().any(|wants| !wants.groups.is_empty())
    }

    /// The offline peers with a non-shared subscription that matches this topic.
    pub(crate) fn peers(&self, topic: TopicRef<'_>) -> SmallVec<[NodeId; 2]> {
        let wants_it = |wants: &PeerInterest| {
            let mut is_plain = false;
            wants.plain.for_each_match(topic, |()| is_plain = true);
            is_plain
        };
        self.0.iter().filter(|(_, wants)| wants_it(wants)).map(|(peer, _)| *peer).collect()
    }

    /// The shared subscriptions that match this topic, each with the first offline peer that has a member.
    pub(crate) fn groups(&self, topic: TopicRef<'_>) -> BTreeMap<SubscriptionFilter, NodeId> {
        let mut groups = BTreeMap::new();
        for (peer, _) in self.0.iter().filter(|(_, wants)| !wants.groups.is_empty()) {
            let shared = self.filters(*peer, topic).into_iter().filter(|filter| filter.share().is_some());
            shared.for_each(|share| _ = groups.entry(share).or_insert(*peer));
        }
        groups
    }

    /// The first peer that has members of this group.
    pub(crate) fn holder(&self, share: &SubscriptionFilter) -> Option<NodeId> {
        let name = share.share()?;
        let has = |wants: &PeerInterest| {
            wants.groups.get(&share.filter).is_some_and(|shares| shares.contains(name))
        };
        self.0.iter().find(|(_, wants)| has(wants)).map(|(peer, _)| *peer)
    }

    /// The peer's subscriptions that match this topic.
    pub(crate) fn filters(&self, peer: NodeId, topic: TopicRef<'_>) -> Vec<SubscriptionFilter> {
        let mut filters = Vec::new();
        let Some(wants) = self.0.get(&peer) else { return filters };
        wants.plain.for_each_matching_filter(topic, |filter, ()| {
            filters.push(SubscriptionFilter::from(filter.to_filter()))
        });
        wants.groups.for_each_matching_filter(topic, |filter, shares| {
            filters.extend(
                shares.iter().map(|share| SubscriptionFilter::new(Some(share.clone()), filter.clone())),
            );
        });
        filters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_interest_of_a_peer_matches_until_it_returns() {
        let filter = |text| SubscriptionFilter::parse(text).unwrap();
        let peers = |offline: &OfflineInterest, topic| {
            offline.peers(TopicRef::parse(topic).unwrap()).iter().map(|id| id.as_u128()).collect::<Vec<_>>()
        };
        let mut offline = OfflineInterest::default();
        let groups = ["$share/g/#", "$share/h/#", "$share/g/c"].map(filter);
        offline.insert(NodeId::new(1), [filter("a/+"), filter("b"), groups[0].clone(), groups[1].clone()]);
        offline.insert(NodeId::new(2), [filter("#"), groups[1].clone(), groups[2].clone()]);
        offline.insert(NodeId::new(3), []);
        assert!(!offline.contains(NodeId::new(3)), "who wants nothing is not missed");
        assert_eq!((peers(&offline, "a/x"), peers(&offline, "c")), (vec![1, 2], vec![2]));
        let topic = TopicRef::parse("b").unwrap();
        assert_eq!(offline.filters(NodeId::new(2), topic), [filter("#"), groups[1].clone()]);
        let found: Vec<_> =
            offline.groups(topic).into_iter().map(|(share, peer)| (share, peer.as_u128())).collect();
        assert_eq!(found, [(groups[0].clone(), 1), (groups[1].clone(), 1)]);
        assert_eq!(
            groups.each_ref().map(|share| offline.holder(share).map(NodeId::as_u128)),
            [1, 1, 2].map(Some)
        );
        offline.remove(NodeId::new(2));
        assert_eq!((peers(&offline, "a/x"), peers(&offline, "c")), (vec![1], vec![]));
        offline.remove(NodeId::new(1));
        assert!(offline.is_empty());
    }
}
