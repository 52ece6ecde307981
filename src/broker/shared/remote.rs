//! Shared subscriptions with members on several nodes: exactly one member, on any node, is given each
//! message.
//!
//! The publishing node chooses the target node. A message for members whose sessions have copies travels by the
//! spool. Any other is kept until the target reports an outcome, and is redispatched if the member or its node leaves.

use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::{
    Cluster, GroupSnapshot, GroupState, Members, NodeId, Purpose, Rejections, RemoteGroup, SharedDelivery,
    SpooledMessage, Takers,
};
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{MessageId, Publication, Qos, Receipt, Room};
use flockmq_mqtt::session::{Copies, Returned};
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::metrics::DropReason;

use super::{Ask, Dispatcher};
use crate::clients::Burst;
use crate::strategy::{MessageKey, Pick, lane, pick};

/// State carried over from earlier attempts to dispatch a message.
#[derive(Default)]
pub(crate) struct DispatchState {
    /// The nodes that rejected the message.
    tried: Rejections,
    /// Held until the delivery has an outcome.
    pub(super) receipt: Option<Arc<Receipt>>,
    /// Whether the publisher has its acknowledgement, so that nobody else would send the message again.
    is_acknowledged: bool,
}

impl Dispatcher {
    /// Gives a message to one member of a group, here or elsewhere.
    pub(crate) fn deliver_in_cluster(
        &self,
        now: Instant,
        cluster: &Arc<Cluster>,
        copies: &mut Copies<'_>,
        group: &RemoteGroup,
        dispatch_state: DispatchState,
        burst: &mut Burst,
    ) {
        let DispatchState { mut tried, mut receipt, is_acknowledged } = dispatch_state;
        let qos = copies.publication().qos;
        // Only an order can be refused, which a message needs that has not fitted into any queue here.
        let may_spool =
            !is_acknowledged || tried.of(cluster.identity().id).is_none_or(|room| Room::Away < room);
        let (share, me) = (&group.share, cluster.identity().id);
        let has_own = self.subscriptions.has_members(share);
        let chooser = self.subscriptions.chooser();
        let message_key = MessageKey::of(copies.publication());
        let mut snapshot = cluster.shared().next_snapshot(group, has_own, lane(chooser, message_key));
        let mut was_tried = !tried.is_empty();
        while let Some(Pick { node, least }) =
            pick(chooser, message_key, copies.publication().qos, me, &snapshot, &tried)
        {
            if node != me {
                if may_spool && cluster.shared().is_spooled(node, share, qos) {
                    if cluster.shared().deliver_spooled(
                        node,
                        share,
                        &copies.message(),
                        is_acknowledged,
                        burst.links(),
                    ) {
                        receipt.into_iter().for_each(|receipt| self.context.drop_when_written(receipt));
                        return;
                    }
                } else {
                    let order = SharedDelivery {
                        share: Arc::clone(share),
                        message: copies.message(),
                        tried,
                        receipt,
                    };
                    match cluster.shared().deliver(now, node, least, order, burst.links()) {
                        Ok(()) => return,
                        Err(order) => SharedDelivery { tried, receipt, .. } = order,
                    }
                }
                // The node is unreachable, so the capacity of its members is irrelevant.
                was_tried = true;
                snapshot.views.retain(|view| view.node != node);
                continue;
            }
            let ask = Ask { least, receipt: receipt.as_ref() };
            match self.place(now, copies, share, ask, burst) {
                Some(placed) => {
                    let is_wanted = || !was_tried && cluster.shared().has_connected(group);
                    return self.on_placed(now, placed, share, is_wanted, burst);
                }
                None => tried.note(me, least),
            }
        }
        let reason = match group.away.filter(|_| copies.publication().qos != Qos::AtMostOnce) {
            Some(away) => {
                if cluster.shared().spool_for_group(away, share, &copies.message(), burst.links()) {
                    self.context.drop_when_written(receipt);
                    return;
                }
                DropReason::SpoolFull
            }
            None if group.nodes.is_empty() => DropReason::SessionEnded,
            // Every node has reached its limit of unsettled deliveries. A QoS 0 message needs no tracking, so
            // send it anyway and let the receiver decide.
            None if copies.publication().qos == Qos::AtMostOnce => {
                if cluster.shared().deliver_untracked(now, group, copies.publication(), burst.links()) {
                    return;
                }
                DropReason::LinkFull
            }
            // Spool a QoS 1 or 2 message, as for nodes that are down.
            None if group.nodes.iter().any(|node| {
                cluster.shared().spool_for_group(*node, share, &copies.message(), burst.links())
            }) =>
            {
                self.context.drop_when_written(receipt);
                return;
            }
            // The group has members, but none could be reached.
            None => DropReason::LinkFull,
        };
        self.context.drop_copies(&share.to_string(), [copies.publication().tag], reason);
    }

    /// Accepts or rejects a peer's shared delivery for one of this node's members.
    pub(crate) fn take_delivery(
        &self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        ask: Ask<'_>,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) {
        let mut copies = Copies::new(*publication, now, 1).named(Some(id));
        match self.place(now, &mut copies, share, ask, burst) {
            Some(placed) => {
                self.on_placed(now, placed, share, || self.has_connected_elsewhere(share), burst);
            }
            None => {
                let best = self.subscriptions.best_room(share, publication.qos);
                ask.receipt.into_iter().for_each(|receipt| receipt.refuse(best));
                self.context.cluster.iter().for_each(|cluster| cluster.shared().retell(share));
            }
        }
    }

    /// Accepts a message that was spooled for this node's members of a group. If none has room, spools it for another
    /// node in the same transaction.
    pub(crate) fn take_spooled_delivery(
        &self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) {
        let Some(cluster) = &self.context.cluster else { return };
        let mut copies = Copies::new(*publication, now, 1).named(Some(id));
        // The sender has added the message to its estimate of the load, and gets no outcome that would subtract it.
        cluster.shared().retell(share);
        if let Some(placed) =
            self.place(now, &mut copies, share, Ask { least: Room::Away, receipt: None }, burst)
        {
            return self.on_placed(now, placed, share, || self.has_connected_elsewhere(share), burst);
        }
        let (group, me) = (cluster.routing().remote_group(share), cluster.identity().id);
        // A node that reports room must not spool the message onwards, or it could circulate for ever.
        let is_full = self.subscriptions.best_room(share, publication.qos) == Room::Full;
        let roomiest = cluster.shared().roomiest(&group).filter(|_| is_full);
        if roomiest.is_none() && self.subscriptions.has_members(share) {
            let mut state = DispatchState { is_acknowledged: true, ..DispatchState::default() };
            state.tried.note(me, Room::Away);
            return self.deliver_in_cluster(now, cluster, &mut copies, &group, state, burst);
        }
        let sender =
            || Some(NodeId::new(id.node)).filter(|it| *it != me && self.may_lack_routes(now, cluster));
        let reason = match roomiest.or(group.nodes.first().copied()).or(group.away).or_else(sender) {
            Some(node) if cluster.shared().spool_for_group(node, share, &copies.message(), burst.links()) => {
                return;
            }
            Some(_) => DropReason::SpoolFull,
            None => DropReason::SessionEnded,
        };
        self.context.drop_copies(&share.to_string(), [copies.publication().tag], reason);
    }

    /// Whether a group without routes here may still have members, so that its messages go back to their sender. Each
    /// condition is temporary, or two nodes would exchange the messages of an ended group for ever.
    fn may_lack_routes(&self, now: Instant, cluster: &Cluster) -> bool {
        !self.catch_up.is_done() || self.context.is_frozen() || cluster.membership().is_converging(now)
    }

    /// Redispatches a message that a member did not receive because it left or its session ended.
    pub(super) fn redispatch_in_cluster(
        &self,
        now: Instant,
        cluster: &Arc<Cluster>,
        returned: Returned,
        tried: Rejections,
        burst: &mut Burst,
    ) {
        let Returned { share, message, receipt } = returned;
        let group = cluster.routing().remote_group(&share);
        // Two copies of a session are merged by the ids of their messages.
        let mut copies = Copies::of(&message, now).named(Some(cluster.shared().rename(now, message.tag())));
        let state = DispatchState { tried, receipt, is_acknowledged: true };
        self.deliver_in_cluster(now, cluster, &mut copies, &group, state, burst);
        if message.qos() == Qos::ExactlyOnce {
            // An adopter would still find the message with its first member.
            self.context.note_unrepeatable();
        }
    }

    /// Whether a member at another node is believed to be connected.
    pub(super) fn has_connected_elsewhere(&self, share: &SubscriptionFilter) -> bool {
        let Some(cluster) = &self.context.cluster else { return false };
        let group = cluster.routing().remote_group(&Arc::new(share.clone()));
        cluster.shared().has_connected(&group)
    }

    /// Predicts, for each matching group with remote members, the node that would be chosen now and the
    /// snapshot behind that choice.
    pub(crate) fn foresee(&self, publication: &Publication<'_>) -> Vec<Foreseen> {
        let Some(cluster) = &self.context.cluster else { return Vec::new() };
        let (me, chooser, message_key) =
            (cluster.identity().id, self.subscriptions.chooser(), MessageKey::of(publication));
        let foreseen = |group: RemoteGroup| {
            let has_own = self.subscriptions.has_members(&group.share);
            let snapshot = cluster.shared().peek_snapshot(&group, has_own, lane(chooser, message_key));
            let chosen = pick(chooser, message_key, publication.qos, me, &snapshot, &Rejections::default())?;
            Some(Foreseen { share: group.share, snapshot, node: chosen.node })
        };
        cluster
            .routing()
            .remote_groups(publication.topic, publication.qos)
            .into_iter()
            .filter_map(foreseen)
            .collect()
    }
}

/// The node that a group would choose.
pub(crate) struct Foreseen {
    pub(crate) share: Arc<SubscriptionFilter>,
    pub(crate) snapshot: GroupSnapshot,
    pub(crate) node: NodeId,
}

impl Members for Dispatcher {
    fn states(&self) -> Vec<(SubscriptionFilter, GroupState)> {
        self.subscriptions.group_states()
    }

    fn dispatch_again(&self, now: Instant, orders: Vec<SharedDelivery>) {
        let Some(cluster) = &self.context.cluster else { return };
        let mut burst = Burst::default();
        burst.links().promise_room(); // These messages are already in memory.
        let _transaction = self.context.transaction();
        for SharedDelivery { share, message, tried, receipt } in orders {
            let returned = Returned { share, message, receipt };
            self.redispatch_in_cluster(now, cluster, returned, tried, &mut burst);
        }
        burst.flush(&self.context);
    }

    fn take_kept(
        &self,
        now: Instant,
        messages: &[SpooledMessage],
        takers: Takers,
        let_go: &mut dyn FnMut(Option<LogPosition>),
    ) {
        let Some(cluster) = &self.context.cluster else { return };
        let mut burst = Burst::default();
        {
            let _transaction = self.context.transaction();
            let node = cluster.identity().id.as_u128();
            let mut take = |SpooledMessage { position, seq, message, purpose, .. }: &SpooledMessage| {
                let Purpose::Share(share) = purpose else { return false };
                let id = MessageId { node, incarnation: position.incarnation, seq: *seq };
                let mut copies = Copies::new(message.publication(), now, 1).named(Some(id));
                let mut place = |least| {
                    self.place(now, &mut copies, share, Ask { least, receipt: None }, &mut burst).is_some()
                };
                if place(takers.least) {
                    return true;
                }
                match takers.elsewhere {
                    Some(node) => cluster.shared().spool_for_group(node, share, message, burst.links()),
                    // If a member is idle, the message itself must be undeliverable: force it, so that it is
                    // dropped and counted.
                    None => {
                        self.subscriptions.best_room(share, message.qos()) == Room::Now && place(Room::Full)
                    }
                }
            };
            let_go(messages.iter().take_while(|message| take(message)).last().map(|last| last.position));
            if messages.iter().any(|it| it.message.qos() == Qos::ExactlyOnce) {
                // An adopter would still find the messages in their first spool.
                self.context.note_unrepeatable();
            }
        }
        burst.flush(&self.context);
    }

    fn on_open(&self, now: Instant, shares: &[SubscriptionFilter]) {
        let mut burst = Burst::default();
        for share in shares {
            let _transaction = self.context.transaction();
            self.on_joined(now, share, &mut burst);
        }
        burst.flush(&self.context);
    }
}
