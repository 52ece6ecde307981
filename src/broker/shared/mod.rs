//! Dispatches each shared subscription message to one member, and redispatches it if that member leaves or
//! falls behind.

mod backlog;
mod redispatch;
mod remote;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::Instant;

use backlog::BacklogWatch;
use flockmq_cluster::Rejections;
use flockmq_mqtt::message::Receipt;
use flockmq_mqtt::session::{ClientId, Copies, Delivery, Returned, Room};
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::metrics::{Departure, DropReason};
use parking_lot::Mutex;
use redispatch::{DeferredMember, Redispatch};
pub(super) use remote::{DispatchState, Foreseen};

use super::clients::{Burst, Client, ClientState, Clients, Offered};
use super::context::Context;
use super::retained::CatchUp;
use super::subscriptions::{Placed, Sink, Subscriptions, Target};

/// Maximum messages of one member that are redispatched in a batch.
const RETURNED_AT_ONCE: usize = 1_000;

/// The cost of redispatching one message, in work units of a [`Burst`].
const DISPATCH_WORK: usize = 10;

/// The conditions of an offer to a member.
#[derive(Clone, Copy)]
pub(super) struct Ask<'a> {
    /// The minimum room that the member must have.
    pub(super) least: Room,
    /// Held as long as the sending node must keep the message.
    pub(super) receipt: Option<&'a Arc<Receipt>>,
}

impl Ask<'_> {
    /// An offer that cannot be refused: the member takes the message, or drops and counts it.
    const FORCED: Self = Self { least: Room::Full, receipt: None };
}

/// Gives each message of a shared subscription to one member.
pub(super) struct Dispatcher {
    context: Context,
    subscriptions: Arc<Subscriptions>,
    clients: Arc<Clients>,
    catch_up: Arc<CatchUp>,
    /// Members of shared subscriptions whose remaining messages are being redispatched.
    redispatches: Mutex<Vec<Redispatch>>,
    /// Offline members that keep their messages for now.
    deferred: Mutex<BTreeMap<ClientId, DeferredMember>>,
    backlogs: Mutex<BacklogWatch>,
}

impl Dispatcher {
    pub(super) fn new(
        context: &Context,
        subscriptions: &Arc<Subscriptions>,
        clients: &Arc<Clients>,
        catch_up: &Arc<CatchUp>,
    ) -> Self {
        Self {
            context: context.clone(),
            subscriptions: Arc::clone(subscriptions),
            redispatches: Mutex::default(),
            clients: Arc::clone(clients),
            catch_up: Arc::clone(catch_up),
            deferred: Mutex::default(),
            backlogs: Mutex::default(),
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

    /// Follows up a dispatch. A message queued for an offline member is redispatched if a member has
    /// connected meanwhile or is connected to another node.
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

    /// Dispatches a message to a member with the requested room. Returns `None` if no member has it or, with
    /// [`Ask::FORCED`], if the group has no members.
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

    /// Flags busy connected members, so that they fetch the messages queued for offline members once they are
    /// idle. Returns true if a connected member is already idle.
    fn call_members(&self, share: &SubscriptionFilter) -> bool {
        // Either this thread sees a connecting member, or that member sees the queued messages.
        fence(Ordering::SeqCst);
        let mut somebody_is_idle = false;
        self.subscriptions.for_each_connected(share, |client| match client.member_load().acknowledged {
            Room::Now => somebody_is_idle = true,
            _ => client.is_called.store(true, Ordering::Relaxed),
        });
        somebody_is_idle
    }

    /// Lets a flagged member fetch queued messages if an acknowledgement or a writable socket has made it
    /// idle.
    pub(super) fn answer_call(&self, now: Instant, client: &Arc<Client>, burst: &mut Burst) {
        let is_idle = client.member_load().acknowledged == Room::Now;
        if is_idle && client.is_called.swap(false, Ordering::Relaxed) {
            self.on_member_back(now, client, burst);
        }
    }

    /// Redispatches messages that a member did not receive because it left or its session ended.
    pub(super) fn redispatch(
        &self,
        now: Instant,
        messages: impl IntoIterator<Item = Returned>,
        burst: &mut Burst,
    ) {
        for returned in messages {
            self.context.backup_watch.on_redispatched(&returned);
            if let Some(cluster) = &self.context.cluster {
                self.redispatch_in_cluster(now, cluster, returned, Rejections::default(), burst);
                continue;
            }
            let mut copies = Copies::of(&returned.message, now);
            let placed = self.place(now, &mut copies, &returned.share, Ask::FORCED, burst);
            match placed {
                Some(Placed::Done) => {}
                Some(Placed::Away { .. }) => _ = self.call_members(&returned.share),
                None => {
                    // The last member is gone.
                    let (share, tag) = (returned.share.to_string(), returned.message.tag());
                    self.context.drop_copies(&share, [tag], DropReason::SessionEnded);
                }
            }
        }
    }

    /// Handles a member that leaves the group but keeps its session: its unsent messages go to the other
    /// members. Until there is one, the client keeps them [MQTT5-3.10.4].
    pub(super) fn on_left(
        &self,
        now: Instant,
        client: &Arc<Client>,
        share: &SubscriptionFilter,
        burst: &mut Burst,
    ) {
        if self.has_members(share) {
            self.give_back(now, client, share, burst);
        } else if 0 < client.state.lock().session.queued().0 {
            self.backlogs.lock().add_former_member(client, share);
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

    /// Whether the group has a connected member on any node.
    fn has_connected(&self, share: &SubscriptionFilter) -> bool {
        let mut somebody_is_there = false;
        self.subscriptions.for_each_connected(share, |_| somebody_is_there = true);
        somebody_is_there || self.has_connected_elsewhere(share)
    }

    /// Handles a member that goes offline: its unsent messages go to connected members. In-flight messages
    /// stay in its session.
    pub(super) fn on_member_away(&self, now: Instant, client: &Arc<Client>, burst: &mut Burst) {
        for share in shares(client) {
            if self.has_connected(&share) {
                self.give_back(now, client, &share, burst);
            }
        }
    }

    /// Handles a member that is available again: redispatches the messages queued for offline members of its
    /// groups.
    pub(super) fn on_member_back(&self, now: Instant, client: &Arc<Client>, burst: &mut Burst) {
        for share in shares(client) {
            self.on_joined(now, &share, burst);
        }
    }

    /// Redispatches the messages queued for offline members, now that the group has a connected one.
    pub(super) fn on_joined(&self, now: Instant, share: &SubscriptionFilter, burst: &mut Burst) {
        fence(Ordering::SeqCst);
        for away in self.subscriptions.away_with_messages(share) {
            self.give_back(now, &away, share, burst);
        }
    }

    fn give_back(&self, now: Instant, client: &Arc<Client>, share: &SubscriptionFilter, burst: &mut Burst) {
        if self.defers(client, share) {
            return;
        }
        // The messages leave this session and enter the next, or a spool, together.
        let _transaction = self.context.transaction();
        // There may be hundreds of thousands of messages; leave the rest to later ticks so that other work is
        // not starved.
        let max = if burst.is_spent() { 0 } else { RETURNED_AT_ONCE };
        // Leave a moving session's queue intact: the move relies on its message counts.
        let take = |state: &mut ClientState| {
            if state.rare.moving.is_some() || state.is_reserved {
                return (Vec::new(), 0, false);
            }
            let has_spilled = !state.session.spilled_of(Some(share), 1).is_empty();
            let taken = state.session.take_waiting(share, max);
            note_returned(state, &taken);
            let left = if taken.len() == max { state.session.queued().0 } else { 0 };
            (taken, left, has_spilled)
        };
        let (messages, left, has_spilled) = client.with_state(take);
        self.redispatch_piece(now, messages, burst);
        if 0 < left || has_spilled {
            self.redispatch_later(client, Some(share), left);
        }
    }

    /// Redispatches a piece of a member's queue, and counts the work against the burst.
    fn redispatch_piece(&self, now: Instant, messages: Vec<Returned>, burst: &mut Burst) {
        burst.spend(messages.len() * DISPATCH_WORK);
        self.redispatch(now, messages, burst);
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

/// Accounts for messages that have left a member's queue for other members.
fn note_returned(state: &mut ClientState, messages: &[Returned]) {
    state.queue_metrics.account().remove(Departure::Returned, messages.len());
    state.has_given_away |= !messages.is_empty();
}

fn shares(client: &Client) -> Vec<SubscriptionFilter> {
    client.with_state(|state| state.session.shared_filters().cloned().collect())
}
