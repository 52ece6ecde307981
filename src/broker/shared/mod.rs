//! Messages of shared subscriptions: one member each, and another one when that member goes.

mod redispatch;
mod remote;

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::Instant;

use parking_lot::Mutex;

use super::clients::{Burst, Client, ClientState, Offered};
use super::context::Context;
use super::subscriptions::{Placed, Sink, Subscriptions, Target};
use crate::cluster::Rejections;
use crate::message::Receipt;
use crate::metrics::{Departure, DropReason};
use crate::session::{Copies, Delivery, Returned, Room};
use crate::topic::SubscriptionFilter;
use redispatch::Redispatch;
pub(super) use remote::{DispatchState, Foreseen};

/// Messages of a member that are given to others at once.
const RETURNED_AT_ONCE: usize = 1_000;

/// The work that one of them is, in units of a [`Burst`].
const DISPATCH_WORK: usize = 10;

/// What is asked of a member.
#[derive(Clone, Copy)]
pub(super) struct Ask<'a> {
    /// The least place that it must have for the message.
    pub(super) least: Room,
    /// To be held as long as somebody else has to care for the message.
    pub(super) receipt: Option<&'a Arc<Receipt>>,
}

impl Ask<'_> {
    /// Take it, or drop it and count that.
    const FORCED: Self = Self { least: Room::Full, receipt: None };
}

/// Gives each message of a shared subscription to one member.
pub(super) struct Dispatcher {
    context: Context,
    subscriptions: Arc<Subscriptions>,
    /// Members of shared subscriptions whose messages are read for other members.
    redispatches: Mutex<Vec<Redispatch>>,
}

impl Dispatcher {
    pub(super) fn new(context: &Context, subscriptions: &Arc<Subscriptions>) -> Self {
        Self {
            context: context.clone(),
            subscriptions: Arc::clone(subscriptions),
            redispatches: Mutex::default(),
        }
    }

    /// The sink that gives the copies of a message to the clients of this node.
    pub(super) fn sink<'a, 'm>(
        &'a self,
        now: Instant,
        copies: &'a mut Copies<'m>,
        burst: &'a mut Burst,
    ) -> ClientSink<'a, 'm> {
        ClientSink { dispatcher: self, now, copies, receipt: None, burst }
    }

    /// A message was put somewhere. When it waits for a member that is away, it is given out again if somebody has come in the
    /// meantime, or is there elsewhere.
    fn on_placed(
        &self,
        now: Instant,
        placed: Placed,
        share: &SubscriptionFilter,
        is_wanted_elsewhere: impl FnOnce() -> bool,
        burst: &mut Burst,
    ) {
        let Placed::Away { client, asked } = placed else { return };
        // A member came in the meantime, and saw nothing waiting.
        let came_here = self.call_members(share) && !asked;
        if came_here || is_wanted_elsewhere() {
            self.give_back(now, &client, share, burst);
        }
    }

    /// Gives a message to a member that has a place as good as is asked for. `None` when nobody has; with
    /// [`Ask::FORCED`], when there is no member.
    fn place(
        &self,
        now: Instant,
        copies: &mut Copies<'_>,
        share: &SubscriptionFilter,
        ask: Ask<'_>,
        burst: &mut Burst,
    ) -> Option<Placed> {
        let chosen = self.subscriptions.choose(share, copies.publication())?;
        let mut sink = ClientSink { dispatcher: self, now, copies, receipt: ask.receipt, burst };
        chosen.place(&self.subscriptions, ask.least, &mut sink)
    }

    /// Something waits for a member that is away: whoever is connected, but busy, looks for it once it is not.
    /// True when somebody is connected and not even busy.
    fn call_members(&self, share: &SubscriptionFilter) -> bool {
        // Either this sees a member that is just coming, or that one sees what waits.
        fence(Ordering::SeqCst);
        let mut somebody_is_idle = false;
        self.subscriptions.for_each_connected(share, |client| match client.member_load().acknowledged {
            Room::Now => somebody_is_idle = true,
            _ => client.is_called.store(true, Ordering::Relaxed),
        });
        somebody_is_idle
    }

    /// An acknowledgement or room in the socket may have made a member idle that was called.
    pub(super) fn answer_call(&self, now: Instant, client: &Arc<Client>, burst: &mut Burst) {
        let is_idle = client.member_load().acknowledged == Room::Now;
        if is_idle && client.is_called.swap(false, Ordering::Relaxed) {
            self.on_member_back(now, client, burst);
        }
    }

    /// Chooses again for messages that a member did not get: it has left, or its session has ended.
    pub(super) fn redispatch(
        &self,
        now: Instant,
        messages: impl IntoIterator<Item = Returned>,
        burst: &mut Burst,
    ) {
        for returned in messages {
            if let Some(cluster) = &self.context.cluster {
                self.redispatch_in_cluster(now, cluster, returned, Rejections::default(), burst);
                continue;
            }
            let mut copies = Copies::of(&returned.message, now);
            let placed = self.place(now, &mut copies, &returned.share, Ask::FORCED, burst);
            match placed {
                Some(Placed::Done) => {}
                Some(Placed::Away { .. }) => _ = self.call_members(&returned.share),
                None => _ = self.context.metrics.dropped(DropReason::SessionEnded).inc(), // The last member is gone.
            }
        }
    }

    /// A member has left the group, but its session goes on: what was never sent to it goes to the others.
    /// Without others it is still the client's own [MQTT5-3.10.4].
    pub(super) fn on_left(
        &self,
        now: Instant,
        client: &Arc<Client>,
        share: &SubscriptionFilter,
        burst: &mut Burst,
    ) {
        if self.has_members(share) {
            self.give_back(now, client, share, burst);
        }
    }

    /// Whether the group has a member anywhere.
    fn has_members(&self, share: &SubscriptionFilter) -> bool {
        let has_others = self.context.cluster.as_ref().is_some_and(|cluster| {
            let group = cluster.routing().remote_group(&Arc::new(share.clone()));
            !group.nodes.is_empty()
        });
        has_others || self.subscriptions.has_members(share)
    }

    /// Whether it has one anywhere that is there.
    fn has_connected(&self, share: &SubscriptionFilter) -> bool {
        let mut somebody_is_there = false;
        self.subscriptions.for_each_connected(share, |_| somebody_is_there = true);
        somebody_is_there || self.has_connected_elsewhere(share)
    }

    /// The client's connection has ended, its session has not: what it was never sent goes to members that are
    /// there. What is unacknowledged waits for the client.
    pub(super) fn on_member_away(&self, now: Instant, client: &Arc<Client>, burst: &mut Burst) {
        for share in shares(client) {
            if self.has_connected(&share) {
                self.give_back(now, client, &share, burst);
            }
        }
    }

    /// The client is there: it gets what waits for members of its groups that are away.
    pub(super) fn on_member_back(&self, now: Instant, client: &Arc<Client>, burst: &mut Burst) {
        for share in shares(client) {
            self.on_joined(now, &share, burst);
        }
    }

    /// A group has a member that is there: what waits for members that are away is dispatched again.
    pub(super) fn on_joined(&self, now: Instant, share: &SubscriptionFilter, burst: &mut Burst) {
        fence(Ordering::SeqCst);
        for away in self.subscriptions.away_with_messages(share) {
            self.give_back(now, &away, share, burst);
        }
    }

    fn give_back(&self, now: Instant, client: &Arc<Client>, share: &SubscriptionFilter, burst: &mut Burst) {
        // There may be hundreds of thousands, and others want their turn: the rest follows with the ticks.
        let max = if burst.is_spent() { 0 } else { RETURNED_AT_ONCE };
        // What is on its way to or from another node stays together: its messages are counted.
        let take = |state: &mut ClientState| {
            if state.moving.is_some() {
                return (Vec::new(), 0, false);
            }
            let has_spilled = !state.session.spilled_of(Some(share), 1).is_empty();
            let taken = state.session.take_waiting(share, max);
            state.queue_metrics.account().remove(Departure::Returned, taken.len());
            let left = if taken.len() == max { state.session.queued().0 } else { 0 };
            (taken, left, has_spilled)
        };
        let (messages, left, has_spilled) = client.with_state(take);
        burst.spend(messages.len() * DISPATCH_WORK);
        self.redispatch(now, messages, burst);
        if 0 < left || has_spilled {
            self.redispatch_later(client, Some(share), left);
        }
    }
}

/// Appends copies to the sessions of clients, and notes in the burst which clients need a flush.
pub(super) struct ClientSink<'a, 'm> {
    dispatcher: &'a Dispatcher,
    now: Instant,
    copies: &'a mut Copies<'m>,
    receipt: Option<&'a Arc<Receipt>>,
    burst: &'a mut Burst,
}

impl<'a> ClientSink<'a, '_> {
    fn delivery<'t>(&self, target: &'t Target, share: Option<&'t Arc<SubscriptionFilter>>) -> Delivery<'t>
    where
        'a: 't,
    {
        Delivery {
            qos_max: target.options.qos,
            retain: self.copies.publication().retain && target.options.retain_as_published,
            subscription_ids: &target.ids,
            share,
            receipt: self.receipt,
        }
    }
}

impl Sink for ClientSink<'_, '_> {
    #[inline]
    fn deliver(&mut self, target: &Target, share: Option<&Arc<SubscriptionFilter>>) {
        let delivery = self.delivery(target, share);
        if target.client.deliver(self.now, self.copies, &delivery) {
            self.burst.touch(&target.client);
        }
    }

    fn offer(&mut self, member: &Target, share: &Arc<SubscriptionFilter>, least: Room) -> bool {
        let delivery = self.delivery(member, Some(share));
        match member.client.offer(self.now, self.copies, &delivery, least) {
            Offered::Refused => return false,
            Offered::Taken { must_flush: true } => self.burst.touch(&member.client),
            Offered::Taken { must_flush: false } => {}
        }
        true
    }

    fn on_placed(&mut self, share: &SubscriptionFilter, placed: Placed) {
        self.dispatcher.on_placed(self.now, placed, share, || false, self.burst);
    }
}

fn shares(client: &Client) -> Vec<SubscriptionFilter> {
    client.with_state(|state| state.session.shared_filters().cloned().collect())
}
