//! Shared subscriptions across nodes: who has members, how they stand, and the messages that are given to other nodes
//! for theirs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tracing::debug;

use super::Mesh;
use crate::cluster::forward::Touched;
use crate::cluster::frame::{self, GroupStates, Publish, SETTLED_MAX, STATES_MAX, SettledOrders};
use crate::cluster::groups::{
    GroupSnapshot, GroupState, Lost, RemoteGroup, SharedDeliveries, SharedDelivery,
};
use crate::cluster::link::Link;
use crate::cluster::node_id::NodeId;
use crate::cluster::outbox::Claim;
use crate::cluster::routes::{Holders, Shared};
use crate::cluster::spool::Purpose;
use crate::message::{DeliveryOutcome, Keep, Message, Publication, Qos, Room};
use crate::metrics::{Account, Arrival, Departure, DropReason};
use crate::net::clock::{now, unix_ms};
use crate::topic::{SubscriptionFilter, TopicRef};

/// How often the members of this node are looked at. Peers believe what they were told for so long.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// Looking takes one part in so many of the time at most.
const LOOK_SHARE: u32 = 20;
/// Looks from one forgetting of groups that are gone to the next.
const LOOKS_PER_SWEEP: u32 = 200;
/// Orders that are chosen for again before others have their turn.
const RETURNED_PER_TURN: usize = 256;
/// Texts of one frame of states, but for the last group.
const STATES_BYTES_MAX: usize = 64 * 1_024;

impl Mesh {
    /// The groups that get a message and have members at other nodes. What has QoS 0 waits for nobody who is away.
    pub(in crate::cluster) fn groups_elsewhere(&self, topic: TopicRef<'_>, qos: Qos) -> Vec<RemoteGroup> {
        let shared = self.routes.read().shared(topic);
        let of_table =
            shared.into_iter().map(|Shared { share, holders }| self.of_holders(Arc::new(share), holders));
        let mut groups: Vec<RemoteGroup> = of_table.collect();
        let absent = self.absent.load();
        for (share, peer) in absent.groups(topic) {
            if groups.iter().all(|group| *group.share != share) {
                groups.push(RemoteGroup { share: Arc::new(share), nodes: SmallVec::new(), away: Some(peer) });
            }
        }
        groups.retain(|group| !group.nodes.is_empty() || (group.away.is_some() && qos != Qos::AtMostOnce));
        groups
    }

    /// The other nodes that have members of a group; perhaps none.
    pub(in crate::cluster) fn elsewhere(&self, share: &Arc<SubscriptionFilter>) -> RemoteGroup {
        let holders = self.routes.read().holders(share);
        self.of_holders(Arc::clone(share), holders)
    }

    fn of_holders(&self, share: Arc<SubscriptionFilter>, holders: Holders) -> RemoteGroup {
        let Holders { live, has_own, durable } = holders;
        let nodes: SmallVec<[NodeId; 4]> =
            live.iter().copied().filter(|node| self.knows_groups(*node)).collect();
        let is_deserted = nodes.is_empty() && !has_own;
        let away = is_deserted.then(|| self.chosen_of_away(&live, &durable)).flatten();
        let away = away.or_else(|| self.absent.load().holder(&share).filter(|_| is_deserted));
        RemoteGroup { share, nodes, away }
    }

    /// The same one for all messages, so that they stay in their order; one whose sessions come back with it, if there is any.
    fn chosen_of_away(&self, live: &[NodeId], durable: &[NodeId]) -> Option<NodeId> {
        // Whom this node has not met since its start is not known to be away.
        let is_away = |node: &&NodeId| {
            !live.contains(node) || self.known_link(**node).is_none_or(|link| link.version().is_none())
        };
        let returns = |node: &&NodeId| self.known_link(**node).is_none_or(|link| link.may_keep_sessions());
        let mut away = durable.iter().filter(is_away);
        away.clone().find(returns).or_else(|| away.next()).copied()
    }

    pub(in crate::cluster) fn knows_groups(&self, peer: NodeId) -> bool {
        self.known_link(peer).is_some_and(|link| link.knows_groups())
    }

    pub(in crate::cluster) fn roll(&self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        self.groups.lock().roll(group, has_own, lane)
    }

    pub(in crate::cluster) fn look_at_group(
        &self,
        group: &RemoteGroup,
        has_own: bool,
        lane: usize,
    ) -> GroupSnapshot {
        self.groups.lock().look(group, has_own, lane)
    }

    pub(in crate::cluster) fn has_connected(&self, group: &RemoteGroup) -> bool {
        !group.nodes.is_empty() && self.groups.lock().has_connected(group)
    }

    pub(in crate::cluster) fn retell(&self, share: &SubscriptionFilter) {
        self.groups.lock().retell(share);
    }

    /// Gives a message to a node for one of its members.
    pub(in crate::cluster) fn give_order(
        &self,
        now: Instant,
        to: NodeId,
        least: Room,
        order: SharedDelivery,
        touched: &mut Touched,
    ) -> Result<(), SharedDelivery> {
        if let Some(Err(_)) = order.message.remaining_expiry(now) {
            self.metrics.dropped(DropReason::Expired).inc();
            return Ok(());
        }
        let link = self.known_link(to).filter(|link| link.knows_groups());
        let (Some(link), Some(share)) = (link, order.share.share().cloned()) else { return Err(order) };
        let group = Arc::clone(&order.share);
        let is_acknowledged = order.message.qos() != Qos::AtMostOnce;
        let mut given_as = None;
        // Number and frame under one lock, so that whoever ends the orders of a node ends those that are on the way.
        let mut orders = self.orders.lock();
        let given = orders.give(to, least, order, |number, order| {
            let publication = order.message.publication();
            let publish = Publish::new(self.next_message_seq(), &publication, || now).ok()?;
            let filter = order.share.filter.clone();
            let order = frame::Order { number, least, share, filter, publish };
            let mut frame = Vec::with_capacity(order.encoded_len());
            order.encode(&mut frame).ok()?;
            given_as = link.outbox.push_numbered(&frame, touched.claim).ok();
            given_as
        });
        given.inspect(|()| self.settle_orders(&orders, |account| account.add(Arrival::Published, 1)))?;
        drop(orders);
        self.groups.lock().on_given(&group, to);
        self.metrics.messages_forwarded.inc();
        self.metrics.group_orders.inc();
        touched.touch(&link);
        // From then on either node may die.
        if let Some(number) = given_as.filter(|_| is_acknowledged && self.awaits_disk()) {
            touched.durability_wait().add(Arc::clone(&link.arrived) as Arc<dyn Keep>, number);
        }
        Ok(())
    }

    pub(in crate::cluster) fn pass_order(
        &self,
        now: Instant,
        group: &RemoteGroup,
        publication: &Publication<'_>,
        touched: &mut Touched,
    ) -> bool {
        let links = group.nodes.iter().filter_map(|node| self.known_link(*node));
        let links: Vec<Arc<Link>> = links.filter(|link| link.knows_groups()).collect();
        let Some(share) = group.share.share() else { return false };
        let Ok(publish) = Publish::new(self.next_message_seq(), publication, || now) else {
            self.metrics.dropped(DropReason::Expired).inc();
            return true;
        };
        // With the lock held, as its number is to be above those before it on the link.
        let mut orders = self.orders.lock();
        let filter = group.share.filter.clone();
        let order =
            frame::Order { number: orders.skip(), least: Room::Full, share: share.clone(), filter, publish };
        let mut frame = Vec::with_capacity(order.encoded_len());
        let is_encoded = order.encode(&mut frame).is_ok();
        let taker = links.iter().find(|link| is_encoded && link.outbox.push(&frame, touched.claim).is_ok());
        drop(orders);
        if let Some(link) = taker {
            self.metrics.messages_forwarded.inc();
            touched.touch(link);
        }
        taker.is_some()
    }

    /// Keeps a message until a node has it for its members. False when there is no room, or the node is of an earlier release.
    pub(in crate::cluster) fn keep_for_group(
        &self,
        node: NodeId,
        share: &Arc<SubscriptionFilter>,
        message: &Arc<Message>,
        touched: &mut Touched,
    ) -> bool {
        let (link, purpose) = (self.link(node), Purpose::Share(Arc::clone(share)));
        if link.version().is_some() && !link.keeps_for_groups() {
            return false;
        }
        let claim = self.routes.read().is_live(node).then_some(touched.claim);
        let (id, durability_wait) = (self.name_message(), touched.durability_wait());
        let is_kept = self.entrust(&link, id, purpose, message, claim, durability_wait);
        if is_kept {
            touched.touch(&link);
        }
        is_kept
    }

    /// A peer says what became of orders.
    pub(in crate::cluster) fn on_settled(&self, peer: NodeId, told: &SettledOrders) {
        let mut refused = 0;
        let (ended, lost) = {
            let mut orders = self.orders.lock();
            let lost = orders.on_lost(peer, told.lost, u64::MAX);
            let settled = told.settled.iter();
            let ended: Vec<_> =
                settled.filter_map(|(number, how)| orders.on_settled(peer, *number, *how)).collect();
            // What was refused waits until somebody else is chosen.
            let seen_to =
                ended.iter().filter(|ended| !matches!(ended.settled, DeliveryOutcome::Refused(_))).count();
            self.settle_orders(&orders, |account| {
                account.remove(Departure::Delivered, seen_to);
                account.remove(Departure::Dropped, lost.given_up);
            });
            (ended, lost)
        };
        {
            let mut groups = self.groups.lock();
            for ended in &ended {
                groups.on_done(&ended.share, peer);
                if let DeliveryOutcome::Refused(best) = ended.settled {
                    refused += 1;
                    groups.on_refused(&ended.share, peer, best, ended.qos);
                }
            }
        }
        self.metrics.group_orders_refused.inc_by(refused);
        self.count_lost(peer, lost);
        if 0 < refused || 0 < lost.returned {
            self.orders_returned.notify_one();
        }
    }

    fn take_returned_orders(&self) -> Vec<SharedDelivery> {
        let mut orders = self.orders.lock();
        let returned = orders.take_returned(RETURNED_PER_TURN);
        self.settle_orders(&orders, |account| account.remove(Departure::Returned, returned.len()));
        returned
    }

    /// The end of every change of the orders, before their lock is let go.
    fn settle_orders(&self, orders: &SharedDeliveries, change: impl FnOnce(&mut Account)) {
        let mut account = self.orders_account.lock();
        change(&mut account);
        account.settle(orders.len());
    }

    fn count_lost(&self, peer: NodeId, lost: Lost) {
        if lost != Lost::default() {
            let Lost { returned, given_up } = lost;
            debug!(peer = %peer.short(), returned, given_up, "messages of shared subscriptions come back");
        }
        self.metrics.group_orders_lost.inc_by(lost.returned as u64);
        self.metrics.dropped(DropReason::PeerDown).inc_by(lost.given_up as u64);
    }

    /// A peer, or its present life, is gone: somebody else gets what its members had not acknowledged.
    pub(super) fn on_groups_gone(&self, peer: NodeId) {
        self.groups.lock().on_gone(peer);
        self.take_back_orders(peer);
    }

    fn take_back_orders(&self, peer: NodeId) {
        // Without the link nobody knows what was sent.
        let sent = self.known_link(peer).map_or(u64::MAX, |link| link.outbox.with(|buffer| buffer.sent()));
        let lost = {
            let mut orders = self.orders.lock();
            let lost = orders.on_lost(peer, u64::MAX, sent);
            self.settle_orders(&orders, |account| account.remove(Departure::Dropped, lost.given_up));
            lost
        };
        self.count_lost(peer, lost);
        if 0 < lost.returned {
            self.orders_returned.notify_one();
        }
    }

    /// A peer tells how its members stand.
    pub(in crate::cluster) fn on_group_states(&self, peer: NodeId, told: GroupStates) {
        let opened = {
            let mut groups = self.groups.lock();
            if told.is_first {
                groups.on_gone(peer);
            }
            groups.on_states(peer, told.states)
        };
        if !opened.is_empty()
            && let Some(members) = self.inbound.get().and_then(|inbound| inbound.members())
        {
            members.on_open(now(), &opened);
        }
    }

    /// What a peer that was told up to `told` is to be told next of this node's members, and up to where that is.
    pub(in crate::cluster) fn group_states_since(
        &self,
        told: u64,
    ) -> (Vec<(SubscriptionFilter, GroupState)>, u64) {
        self.groups.lock().changes_since(told, STATES_MAX, STATES_BYTES_MAX)
    }

    /// Buffers what a peer is to be told of its orders. True when it did: send, then call again.
    pub(in crate::cluster) fn tell_settled(&self, link: &Link) -> bool {
        let desk = link.desk();
        let Some((lost, settled)) = desk.take(SETTLED_MAX) else { return false };
        let told = SettledOrders { lost, settled };
        let mut frame = Vec::new();
        let is_buffered =
            told.encode(&mut frame).is_ok() && link.outbox.push_filler(&frame, Claim::Rest).is_ok();
        if !is_buffered {
            desk.put_back(told.settled); // After the next acknowledgement there is room.
        }
        is_buffered
    }

    /// Looks at this node's members again and again, until the cluster stops.
    pub(in crate::cluster) async fn run_groups(&self) {
        let mut looks: u32 = 0;
        let mut told = 0;
        let mut pause = LOOK_PAUSE;
        loop {
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.stop.cancelled() => return,
            }
            let started = now();
            let Some(members) = self.inbound.get().and_then(|inbound| inbound.members()) else { continue };
            let states = members.states();
            let version = self.groups.lock().set_own(unix_ms(), states);
            if version != told {
                told = version;
                self.wake_control();
            }
            looks = looks.wrapping_add(1);
            if looks.is_multiple_of(LOOKS_PER_SWEEP) {
                self.groups.lock().sweep();
            }
            self.look_after_orders();
            self.hand_out_kept(members, looks);
            pause = LOOK_PAUSE.max(now().saturating_duration_since(started) * LOOK_SHARE);
        }
    }

    /// Events take orders back at once; this makes sure that none stays with a node that is not there.
    fn look_after_orders(&self) {
        let (nodes, open): (Vec<NodeId>, usize) = {
            let orders = self.orders.lock();
            (orders.nodes().collect(), orders.len())
        };
        self.metrics.group_orders_open.set(open as i64);
        for node in nodes {
            let is_live = self.routes.read().is_live(node);
            if !is_live {
                self.take_back_orders(node);
            }
        }
    }

    /// Has somebody else chosen for what came back, until the cluster stops.
    pub(in crate::cluster) async fn run_returned_orders(&self) {
        loop {
            tokio::select! {
                () = self.orders_returned.notified() => {}
                () = self.stop.cancelled() => return,
            }
            loop {
                let orders = self.take_returned_orders();
                let members = self.inbound.get().and_then(|inbound| inbound.members());
                let (false, Some(members)) = (orders.is_empty(), members) else { break };
                members.dispatch_again(now(), orders);
                tokio::task::yield_now().await;
            }
        }
    }
}
