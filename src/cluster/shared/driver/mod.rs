//! Drives shared subscriptions across nodes: finds the nodes with members, exchanges their load and
//! dispatches shared deliveries.

mod receipts;
mod redispatch;
mod spooling;

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::message::{DeliveryOutcome, Keep, MessageId, Publication, Qos, Receipt, Room, Step, Tag};
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::debug;
use flockmq_runtime::metrics::{Account, Arrival, Departure, DropReason, Place};
use flockmq_runtime::net::clock::{now, unix_ms};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::receipts::{receipts_of, renew_receipts};
use super::frame::{
    FEATURE_GROUP_QOS, GroupStates, Order, SETTLED_MAX, STATES_MAX, SettledOrders, SharedData, SharedFrame,
};
use super::{GroupSnapshot, GroupState, Lost, RemoteGroup, SharedDeliveries, SharedDelivery, States};
use crate::context::Context;
use crate::feature::{ControlWriter, Feature};
use crate::forwarding::driver::ForwardingDriver;
use crate::forwarding::driver::forward::Touched;
use crate::forwarding::queue::Claim;
use crate::frame::publish::Publish;
use crate::frame::{ControlFrame, Kinds};
use crate::intake::Intake;
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::node_id::{NodeId, first_number};
use crate::routing::driver::RoutingDriver;

/// Interval for sampling the load of local members. Peers' views may be stale for this long.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// The pause is at least this many times the duration of a sample, which bounds the CPU share.
const LOOK_SHARE: u32 = 20;
/// Number of samples between searches for messages that wait for an offline member in vain.
const LOOKS_PER_REVIEW: u32 = 20;
/// Number of samples between sweeps of unused groups.
const LOOKS_PER_SWEEP: u32 = 200;
/// Number of deliveries to redispatch before yielding to other tasks.
const RETURNED_PER_TURN: usize = 256;
/// Maximum bytes of text in one frame of group states, excluding the last group.
const STATES_BYTES_MAX: usize = 64 * 1_024;

/// Delivers the messages of shared subscriptions to members at other nodes.
pub struct SharedDriver {
    context: Arc<Context>,
    routing: Arc<RoutingDriver>,
    forwarding: Arc<ForwardingDriver>,
    /// The member load of shared subscriptions. Never held together with another lock.
    groups: Mutex<States>,
    /// Outstanding shared deliveries. Lock order: before a peer's queue.
    deliveries: Mutex<SharedDeliveries>,
    /// Accounts for the messages in `deliveries`. Locked only while holding that lock.
    deliveries_account: Mutex<Account>,
    deliveries_returned: Notify,
}

impl SharedDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        routing: &Arc<RoutingDriver>,
        forwarding: &Arc<ForwardingDriver>,
    ) -> Arc<Self> {
        let deliveries = SharedDeliveries::new(
            first_number(context.identity.incarnation),
            context.settings.link_buffer_bytes,
        );
        Arc::new(Self {
            context: Arc::clone(context),
            routing: Arc::clone(routing),
            forwarding: Arc::clone(forwarding),
            groups: Mutex::new(States::new(context.me())),
            deliveries: Mutex::new(deliveries),
            deliveries_account: Mutex::new(Account::new(&context.metrics, Place::Orders)),
            deliveries_returned: Notify::default(),
        })
    }

    /// Returns a snapshot of a group's load on its nodes, including this one if `has_own`, and allocates the
    /// message's number in its lane.
    #[must_use]
    pub fn next_snapshot(&self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        self.groups.lock().next_snapshot(group, has_own, lane)
    }

    /// Returns a snapshot of a group's load without allocating a message number.
    #[must_use]
    pub fn peek_snapshot(&self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        self.groups.lock().look(group, has_own, lane)
    }

    /// Whether any of the other nodes is believed to have a member that is connected.
    #[must_use]
    pub fn has_connected(&self, group: &RemoteGroup) -> bool {
        !group.nodes.is_empty() && self.groups.lock().has_connected(group)
    }

    /// Whether any of the other nodes is believed to have a member that takes a message at once.
    #[doc(hidden)]
    #[must_use]
    pub fn has_idle(&self, group: &RemoteGroup) -> bool {
        let snapshot = self.peek_snapshot(group, false, 0);
        snapshot.views.iter().any(|view| view.state.best(Qos::AtLeastOnce) == Room::Now)
    }

    /// Reports a new local member with this availability and QoS. Call before its route is advertised, so that peers
    /// know the QoS when they acknowledge the route.
    pub fn on_joined(&self, share: &SubscriptionFilter, room: Room, qos: Qos) {
        let has_changed = self.groups.lock().on_joined(unix_ms(), share, room, qos);
        if has_changed {
            self.routing.push();
        }
    }

    /// Resends a group's local load after a refusal, which shows that the sender's view is stale.
    pub fn retell(&self, share: &SubscriptionFilter) {
        self.groups.lock().retell(share);
    }

    /// Dispatches a shared delivery to another node. The delivery returns through
    /// [`crate::Members::dispatch_again`] if no member's availability there reaches `least`, or if
    /// the node fails before completing it.
    ///
    /// # Errors
    /// Returns the delivery if it cannot be sent to the node now.
    pub fn deliver(
        &self,
        now: Instant,
        to: NodeId,
        least: Room,
        order: SharedDelivery,
        touched: &mut Touched,
    ) -> Result<(), SharedDelivery> {
        let tag = order.message.tag();
        if let Some(Err(_)) = order.message.remaining_expiry(now) {
            touched.note(to, tag, Step::Expired);
            self.context.metrics.dropped(DropReason::Expired).inc();
            return Ok(());
        }
        let link = self.context.links.get(to).filter(|link| link.is_greeted());
        let (Some(link), Some(share)) = (link, order.share.share().cloned()) else { return Err(order) };
        let group = Arc::clone(&order.share);
        let is_acknowledged = order.message.qos() != Qos::AtMostOnce;
        let is_downgraded =
            order.message.qos() == Qos::ExactlyOnce && self.groups.lock().is_repeatable(&group, to);
        let mut given_as = None;
        // Number and queue the delivery under one lock, so that ending a node's deliveries also covers those
        // in flight.
        let mut deliveries = self.deliveries.lock();
        let given = deliveries.give(to, least, order, |number, order| {
            let publication = order.message.publication();
            let publish = Publish::new(self.rename(now, tag).seq, &publication, || now).ok()?;
            let filter = order.share.filter.clone();
            let order = Order { number, least, share, filter, publish };
            let mut frame = Vec::with_capacity(order.encoded_len());
            order.encode(&mut frame).ok()?;
            given_as = link.queue.push_uncounted(&frame, touched.claim).ok();
            given_as
        });
        given.inspect(|()| {
            self.settle_deliveries(&deliveries, |account| account.add(Arrival::Published, 1))
        })?;
        if is_downgraded {
            deliveries.allow_repeat(to);
        }
        drop(deliveries);
        self.groups.lock().on_given(&group, to);
        self.context.metrics.messages_forwarded.inc();
        self.context.counters.group_orders.inc();
        touched.note(to, tag, Step::Forwarded);
        touched.touch(&link);
        // Acknowledge once the peer has received the frame; from then on the message survives the loss of
        // either node.
        if let Some(number) = given_as.filter(|_| is_acknowledged && self.forwarding.awaits_disk()) {
            touched
                .durability_wait()
                .add(Arc::clone(&link.queue.received_or_overdue) as Arc<dyn Keep>, number);
        }
        Ok(())
    }

    /// Sends a QoS 0 message to one of the group's nodes without tracking its outcome. That node drops and
    /// counts it if no member has room. Returns false if no link accepts it.
    pub fn deliver_untracked(
        &self,
        now: Instant,
        group: &RemoteGroup,
        publication: &Publication<'_>,
        touched: &mut Touched,
    ) -> bool {
        let links = group.nodes.iter().filter_map(|node| self.context.links.get(*node));
        let links: Vec<Arc<Link>> = links.filter(|link| link.is_greeted()).collect();
        let Some(share) = group.share.share() else { return false };
        let Ok(publish) = Publish::new(self.rename(now, publication.tag).seq, publication, || now) else {
            self.context.metrics.dropped(DropReason::Expired).inc();
            return true;
        };
        // Hold the lock, so delivery numbers increase along the link.
        let mut deliveries = self.deliveries.lock();
        let filter = group.share.filter.clone();
        let order =
            Order { number: deliveries.skip(), least: Room::Full, share: share.clone(), filter, publish };
        let mut frame = Vec::with_capacity(order.encoded_len());
        let is_encoded = order.encode(&mut frame).is_ok();
        let taker = links.iter().find(|link| is_encoded && link.queue.push(&frame, touched.claim).is_ok());
        drop(deliveries);
        if let Some(link) = taker {
            self.context.metrics.messages_forwarded.inc();
            touched.note(link.peer, publication.tag, Step::Forwarded);
            touched.touch(link);
        }
        taker.is_some()
    }

    /// Gives a delivery its own id, and tells the black box which message it belongs to.
    #[must_use]
    pub fn rename(&self, now: Instant, tag: Tag) -> MessageId {
        let id = self.context.name_message();
        self.context.metrics.black_box.record_renaming(now, tag, id.tag());
        id
    }

    /// Handles the loss or restart of a peer: redispatches the deliveries that its members had not
    /// acknowledged.
    pub(crate) fn on_peer_gone(&self, peer: NodeId) {
        self.groups.lock().on_gone(peer);
        self.take_back_deliveries(peer);
    }

    /// Handles a peer's restart with a new incarnation.
    pub(crate) fn on_peer_restarted(&self, peer: NodeId) {
        self.on_peer_gone(peer);
        renew_receipts(&self.context.links.get_or_create(peer));
    }

    /// Handles delivery outcomes reported by a peer.
    fn on_settled(&self, peer: NodeId, told: &SettledOrders) {
        let mut refused = 0;
        let (ended, lost) = {
            let mut deliveries = self.deliveries.lock();
            let lost = deliveries.on_lost(peer, told.lost, u64::MAX);
            let settled = told.settled.iter();
            let ended: Vec<_> =
                settled.filter_map(|(number, how)| deliveries.on_settled(peer, *number, *how)).collect();
            // Refused deliveries stay in the account until they are redispatched.
            let seen_to =
                ended.iter().filter(|ended| !matches!(ended.settled, DeliveryOutcome::Refused(_))).count();
            self.settle_deliveries(&deliveries, |account| {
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
        self.context.counters.group_orders_refused.inc_by(refused);
        self.count_lost(peer, lost);
        if 0 < refused || 0 < lost.returned {
            self.deliveries_returned.notify_one();
        }
    }

    fn take_returned_deliveries(&self) -> Vec<SharedDelivery> {
        let mut deliveries = self.deliveries.lock();
        let returned = deliveries.take_returned(RETURNED_PER_TURN);
        self.settle_deliveries(&deliveries, |account| account.remove(Departure::Returned, returned.len()));
        returned
    }

    /// Updates the account. Call after every change to the deliveries, before releasing their lock.
    fn settle_deliveries(&self, deliveries: &SharedDeliveries, change: impl FnOnce(&mut Account)) {
        let mut account = self.deliveries_account.lock();
        change(&mut account);
        account.settle(deliveries.len());
    }

    fn count_lost(&self, peer: NodeId, lost: Lost) {
        if lost != Lost::default() {
            let Lost { returned, given_up } = lost;
            debug!(
                peer = self.context.name_of(peer),
                returned, given_up, "messages of shared subscriptions are redispatched"
            );
        }
        self.context.counters.group_orders_lost.inc_by(lost.returned as u64);
        self.context.metrics.dropped(DropReason::PeerDown).inc_by(lost.given_up as u64);
    }

    fn take_back_deliveries(&self, peer: NodeId) {
        // Without the link, assume that every frame was sent.
        let sent =
            self.context.links.get(peer).map_or(u64::MAX, |link| link.queue.read(|queue| queue.sent()));
        let lost = {
            let mut deliveries = self.deliveries.lock();
            let lost = deliveries.on_lost(peer, u64::MAX, sent);
            self.settle_deliveries(&deliveries, |account| account.remove(Departure::Dropped, lost.given_up));
            lost
        };
        self.count_lost(peer, lost);
        if 0 < lost.returned {
            self.deliveries_returned.notify_one();
        }
    }

    /// Handles a peer's report of member load.
    fn on_group_states(&self, peer: NodeId, told: GroupStates) {
        let opened = {
            let mut groups = self.groups.lock();
            if told.is_first {
                groups.on_gone(peer);
            }
            groups.on_states(peer, told.states)
        };
        if !opened.is_empty()
            && let Some(members) = self.context.inbound().and_then(|inbound| inbound.members())
        {
            members.on_open(now(), &opened);
        }
    }

    /// Returns the next local group states for a peer at version `told`, and the new version.
    fn group_states_since(&self, told: u64) -> (Vec<(SubscriptionFilter, GroupState)>, u64) {
        self.groups.lock().changes_since(told, STATES_MAX, STATES_BYTES_MAX)
    }

    /// Queues delivery outcomes for a peer. If it returns true, send and call again.
    fn tell_settled(&self, link: &Link) -> bool {
        let receipts = receipts_of(link);
        let Some((lost, settled)) = receipts.take(SETTLED_MAX) else { return false };
        let told = SettledOrders { lost, settled };
        let mut frame = Vec::new();
        let is_buffered =
            told.encode(&mut frame).is_ok() && link.queue.push_uncounted(&frame, Claim::Rest).is_ok();
        if !is_buffered {
            receipts.put_back(told.settled); // After the next acknowledgement there is room.
        }
        is_buffered
    }

    /// Samples the load of local members periodically until the cluster stops.
    pub(crate) async fn run_groups(&self) {
        let mut looks: u32 = 0;
        let mut told = 0;
        let mut pause = LOOK_PAUSE;
        loop {
            tokio::select! {
                _ = self.context.ticker.tick(pause) => {}
                () = self.context.stop.cancelled() => return,
            }
            let started = now();
            let Some(members) = self.context.inbound().and_then(|inbound| inbound.members()) else {
                continue;
            };
            self.groups.lock().begin_sample();
            let states = members.states();
            let version = self.groups.lock().set_own(unix_ms(), states);
            if version != told {
                self.context.ticker.on_activity();
                told = version;
                self.context.links.wake_control();
            }
            looks = looks.wrapping_add(1);
            if looks.is_multiple_of(LOOKS_PER_REVIEW) {
                let open = self.groups.lock().review();
                members.on_open(now(), &open);
            }
            if looks.is_multiple_of(LOOKS_PER_SWEEP) {
                self.groups.lock().sweep();
            }
            self.look_after_deliveries();
            if !self.context.is_frozen() {
                self.redispatch_spooled(members, looks);
            }
            pause = LOOK_PAUSE
                .max(2 * self.context.settings.tick())
                .max(now().saturating_duration_since(started) * LOOK_SHARE);
        }
    }

    /// Reclaims deliveries from nodes that are not live. A safety net: peer events normally do this
    /// immediately.
    fn look_after_deliveries(&self) {
        let (nodes, open): (Vec<NodeId>, usize) = {
            let deliveries = self.deliveries.lock();
            (deliveries.nodes().collect(), deliveries.len())
        };
        self.context.counters.group_orders_open.set(open as i64);
        for node in nodes {
            let is_live = self.routing.table().is_live(node);
            if !is_live {
                self.take_back_deliveries(node);
            }
        }
    }

    /// Redispatches returned deliveries until the cluster stops.
    pub(crate) async fn run_returned_deliveries(&self) {
        loop {
            tokio::select! {
                () = self.deliveries_returned.notified() => {}
                () = self.context.stop.cancelled() => return,
            }
            loop {
                let deliveries = self.take_returned_deliveries();
                let members = self.context.inbound().and_then(|inbound| inbound.members());
                let (false, Some(members)) = (deliveries.is_empty(), members) else { break };
                members.dispatch_again(now(), deliveries);
                tokio::task::yield_now().await;
            }
        }
    }

    fn take_settled(&self, intake: &mut Intake<'_>, settled: &SettledOrders) {
        if intake.counts() {
            self.on_settled(intake.from.node, settled);
        }
    }
}

impl Feature for SharedDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, _: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        let SharedFrame::GroupStates(states) = SharedFrame::decode(kind, body)?;
        self.on_group_states(link.peer, states);
        Ok(())
    }

    fn control_writer<'a>(&'a self, _: &'a Link, peer: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        Some(Box::new(StateWriter {
            driver: self,
            told: None,
            has_qos: peer.features & FEATURE_GROUP_QOS != 0,
        }))
    }

    fn on_data(&self, intake: &mut Intake<'_>, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        match SharedData::decode(kind, body)? {
            SharedData::Order(order) => take_delivery(intake, &order),
            SharedData::Settled(settled) => self.take_settled(intake, &settled),
        }
        Ok(())
    }

    fn write_data(&self, link: &Link) -> bool {
        self.tell_settled(link)
    }

    fn has_data(&self, link: &Link) -> bool {
        receipts_of(link).has_news()
    }

    fn on_data_lost(&self, link: &Link) {
        receipts_of(link).on_lost();
    }
}

fn take_delivery(intake: &mut Intake<'_>, order: &Order<'_>) {
    if !intake.counts() {
        return;
    }
    intake.count_message();
    let receipts = receipts_of(intake.link);
    receipts.on_shared_delivery(order.number);
    let receipt = Receipt::new(receipts, order.number);
    let share = Arc::new(SubscriptionFilter::new(Some(order.share.clone()), order.filter.clone()));
    let (id, least) = (intake.id(order.publish.seq), order.least);
    intake.hand_over(|now, burst| {
        burst.on_shared_delivery(now, id, &share, least, receipt, &order.publish.publication(now));
    });
}

/// Sends one connection the states of this node's members as they change.
struct StateWriter<'a> {
    driver: &'a SharedDriver,
    /// The version up to which the peer has been sent the member load of groups.
    told: Option<u64>,
    /// Whether the peer takes [`GroupState::is_repeatable`].
    has_qos: bool,
}

impl ControlWriter for StateWriter<'_> {
    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let is_first = self.told.is_none();
        let (mut states, told) = self.driver.group_states_since(self.told.unwrap_or(0));
        states.iter_mut().for_each(|(_, state)| state.is_repeatable &= self.has_qos);
        if is_first || !states.is_empty() {
            SharedFrame::GroupStates(GroupStates { is_first, states }).encode(out)?;
        }
        self.told = Some(told);
        Ok(())
    }
}
