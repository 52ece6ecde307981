//! Persistence of the spool: messages that wait for peers, and this node's watermark in each peer's spool.

use std::collections::BTreeMap;

use flockmq_cluster::{NodeId, SpoolStore, SpooledMessage, Stamp};
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_storage::{SpentWill, Spooled, WillWrite, Write};

use crate::context::{Context, stored_stamp};

/// Writes the cluster's spooled messages and their positions to the store.
pub(crate) struct DiskSpool {
    context: Context,
}

impl SpoolStore for DiskSpool {
    fn keep(&self, peer: NodeId, message: &SpooledMessage) -> u64 {
        let Some(store) = &self.context.store else { return 0 };
        store.push(Write::Spooled(message.to_logged(peer))).number()
    }

    fn let_go(&self, peer: NodeId, positions: &[LogPosition]) {
        let Some(store) = &self.context.store else { return };
        for position in positions {
            store.push(Write::Unspooled { peer: peer.as_u128(), place: *position });
        }
    }

    fn read(
        &self,
        peer: NodeId,
        positions: Vec<LogPosition>,
        then: Box<dyn FnOnce(Vec<SpooledMessage>) + Send>,
    ) {
        let Some(store) = self.context.disk() else { return then(Vec::new()) };
        store.read_spooled(peer.as_u128(), positions, |read| {
            then(read.into_iter().map(SpooledMessage::from_logged).collect())
        });
    }

    fn takes_overflow(&self) -> bool {
        self.context.disk().is_some_and(|store| store.takes_messages())
    }

    fn note_wanted(&self, peer: NodeId, at: LogPosition, changes: Vec<(SubscriptionFilter, bool)>) {
        if let Some(store) = &self.context.store {
            store.push(Write::Wanted { peer: peer.as_u128(), place: at, changes });
        }
    }

    fn forget_wanted(&self, peer: NodeId, before: LogPosition) {
        if let Some(store) = &self.context.store {
            store.push(Write::Unwanted { peer: peer.as_u128(), before });
        }
    }

    fn note_spent_will(&self, owner: NodeId, client: &ClientId, epoch: Stamp) {
        if let Some(store) = &self.context.store {
            let (owner, client, epoch) = (owner.as_u128(), client.clone(), stored_stamp(epoch));
            store.push(Write::Will(WillWrite::Spent(SpentWill { owner, client, epoch })));
        }
    }

    fn forget_spent_will(&self, owner: NodeId, client: &ClientId) {
        if let Some(store) = &self.context.store {
            let (owner, client) = (owner.as_u128(), client.clone());
            store.push(Write::Will(WillWrite::Told { owner, client }));
        }
    }

    fn has_disk(&self) -> bool {
        self.context.disk().is_some()
    }

    fn is_waited_for(&self) -> bool {
        self.context.store.as_ref().is_some_and(|store| store.is_waited_for())
    }

    fn is_failing(&self) -> bool {
        self.context.store.as_ref().is_some_and(|store| store.is_failing())
    }

    fn is_failing_but_copied(&self) -> bool {
        self.context.store.as_ref().is_some_and(|store| store.is_failing_but_copied())
    }

    fn is_full(&self) -> bool {
        self.context.store.as_ref().is_some_and(|store| store.is_full())
    }
}

impl DiskSpool {
    pub(crate) fn new(context: &Context) -> Self {
        Self { context: context.clone() }
    }

    /// Restores the cluster's record of the Wills that an earlier incarnation published for other nodes.
    pub(crate) fn recover_spent_wills(&self, spent: Vec<SpentWill>) {
        if let Some(cluster) = &self.context.cluster {
            cluster.wills().recover_spent_wills(
                spent.into_iter().map(|SpentWill { owner, client, epoch }| {
                    (NodeId::new(owner), client, Stamp::from(epoch))
                }),
            );
        }
    }

    /// Restores the cluster's spool, watermarks and offline interest from an earlier incarnation.
    pub(crate) fn recover(
        &self,
        spooled: Vec<Spooled>,
        overflow: Vec<(u128, LogPosition, usize)>,
        taken: Vec<(u128, LogPosition)>,
        wanted: Vec<(u128, SubscriptionFilter)>,
    ) {
        let Some(cluster) = &self.context.cluster else { return };
        let mut by_peer: BTreeMap<NodeId, Vec<SubscriptionFilter>> = BTreeMap::new();
        for (peer, filter) in wanted {
            by_peer.entry(NodeId::new(peer)).or_default().push(filter);
        }
        cluster.routing().recover_wanted(by_peer);
        let to_spooled = |it: Spooled| (NodeId::new(it.peer), SpooledMessage::from_logged(it));
        cluster.forwarding().recover_spool(spooled.into_iter().map(to_spooled).collect());
        cluster
            .forwarding()
            .overflows()
            .recover(overflow.into_iter().map(|(peer, at, bytes)| (NodeId::new(peer), at, bytes)));
        for (from, place) in taken {
            cluster.forwarding().recover_taken(NodeId::new(from), place);
        }
    }
}
