//! One message in, copies out: to this node's clients, and to the peers that have a route.

mod wills;

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::retained::RetainingClient;
use flockmq_cluster::{PublishRun, RemoteGroup, Stamp, WillId};
use flockmq_mqtt::codec::{Qos, ReasonCode, Sequel};
use flockmq_mqtt::message::{MessageId, Publication, Step};
use flockmq_mqtt::session::{Copies, Delivery};
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::workers::EventKind;
use parking_lot::Mutex;

pub(crate) use self::wills::Retention;
use super::delivered_wills::DeliveredWills;
use super::session_kinds::SessionKinds;
use super::tap::Tap;
use super::will_messages::WillMessages;
use crate::capture::{Capture, Publisher};
use crate::clients::{Burst, Client, Clients};
use crate::context::Context;
use crate::retained::Retained;
use crate::shared::{DispatchState, Dispatcher};
use crate::subscriptions::{SharedTarget, Sharing, Subscriptions, Target, Targets};

/// Copies an accepted message to local subscribers and to peers.
pub(crate) struct FanOut {
    context: Context,
    clients: Arc<Clients>,
    retained: Arc<Retained>,
    subscriptions: Arc<Subscriptions>,
    dispatcher: Arc<Dispatcher>,
    pub(crate) tap: Arc<Tap>,
    pub(crate) capture: Arc<Capture>,
    delivered_wills: Mutex<DeliveredWills>,
    pub(crate) will_messages: Arc<WillMessages>,
}

/// The facts about a single message that the peers need beside its contents.
#[derive(Clone, Copy, Debug, Default)]
struct Labels {
    /// The stamp with which it was retained, if it was.
    stamp: Option<Stamp>,
    /// Its ID, if it is a Will that another node may publish too.
    will: Option<WillId>,
}

/// The number of copies made of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reached {
    /// For clients of this node.
    pub(crate) here: usize,
    /// For peers, one each.
    pub(crate) peers: usize,
    /// The part of both numbers that is for bridges and streams.
    pub(crate) for_workers: usize,
}

impl Reached {
    /// The code with which the publisher is answered.
    pub(crate) fn reason(self) -> ReasonCode {
        if self == Self::default() { ReasonCode::NoMatchingSubscribers } else { ReasonCode::Success }
    }
}

impl FanOut {
    pub(crate) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        retained: &Arc<Retained>,
        subscriptions: &Arc<Subscriptions>,
        dispatcher: &Arc<Dispatcher>,
        capture: Arc<Capture>,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            retained: Arc::clone(retained),
            subscriptions: Arc::clone(subscriptions),
            dispatcher: Arc::clone(dispatcher),
            tap: Arc::default(),
            capture,
            delivered_wills: Mutex::default(),
            will_messages: Arc::default(),
        }
    }

    /// Publishes a message on a non-`$` topic to local clients, and once to each peer that has a matching
    /// route or must retain it. Returns the number of copies that have subscribers.
    pub(crate) fn publish_now(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        burst: &mut Burst,
    ) -> Reached {
        let (id, publication) = &self.accept(now, publication);
        // Retain before delivering: a replay must not send an older message after this one.
        let stamp = if publication.retain { self.retain(now, publication, publisher) } else { None };
        self.send_accepted(now, *id, publication, publisher, Labels { stamp, will: None }, burst)
    }

    /// Sends a message that has its ID and has been retained, by way of the capture if that is on.
    #[inline]
    fn send_accepted(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        labels: Labels,
        burst: &mut Burst,
    ) -> Reached {
        if self.context.events.wants(EventKind::MessagePublish) {
            return self.capture_and_send(now, id, publication, publisher, labels, burst);
        }
        self.send(now, id, publication, labels, burst)
    }

    /// Whether a message is retained or captured before its subscribers are looked up, so that it is part of no run.
    #[inline]
    pub(super) fn goes_alone(&self, publication: &Publication<'_>) -> bool {
        let is_captured = || {
            self.context.events.is_observed(EventKind::MessagePublish)
                || !self.capture.candidates(publication.topic, publication.publisher).is_empty()
        };
        publication.retain || (self.capture.is_on() && is_captured())
    }

    /// Finds the subscribers and groups that a message has at this node.
    #[inline]
    pub(crate) fn look_up(&self, publication: &Publication<'_>) -> Targets {
        self.subscriptions.targets(publication, Sharing::Named)
    }

    /// Publishes a client's message and its sequels like [`FanOut::publish_now`].
    pub(crate) fn publish_run(
        &self,
        now: Instant,
        first: &Publication<'_>,
        sequels: &[Sequel<'_>],
        targets: &Targets,
        burst: &mut Burst,
    ) -> Reached {
        if sequels.is_empty() {
            let (id, publication) = self.accept(now, first);
            let mut copies = Copies::new(publication, now, targets.len()).named(id);
            return self.send_run(now, slice::from_mut(&mut copies), targets, None, burst);
        }
        self.send_run(now, &mut self.accept_run(now, first, sequels, targets.len()), targets, None, burst)
    }

    fn retain(&self, now: Instant, publication: &Publication<'_>, publisher: Publisher<'_>) -> Option<Stamp> {
        let writer = match publisher {
            Publisher::Connected(client) => self.retaining(client),
            Publisher::Absent(_) => None,
        };
        self.retained.retain_for(now, publication, writer)
    }

    /// Describes a client for the stamps of its retained messages; `None` on a node that stands alone.
    pub(super) fn retaining(&self, client: &Client) -> Option<RetainingClient> {
        let (copies, state) = (self.context.cluster.as_ref()?.copies(), client.state.lock());
        Some(RetainingClient { epoch: state.epoch, has_copies: 1 < copies && state.is_kept() })
    }

    /// Publishes the node's own message about an event. It takes no waiting events, so an observer may call it.
    pub(crate) fn publish_event(&self, now: Instant, publication: &Publication<'_>, burst: &mut Burst) {
        burst.links().promise_room(); // No publisher can be paused.
        let (id, publication) = self.accept(now, publication);
        self.capture.copy_message(now, &self.capture.bridges(), &publication, Publisher::Absent(None), burst);
        self.send(now, id, &publication, Labels::default(), burst);
    }

    /// Makes the copies for bridges first, so that the message's event precedes those of its deliveries.
    #[inline(never)]
    fn capture_and_send(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        labels: Labels,
        burst: &mut Burst,
    ) -> Reached {
        let publication = &self.capture.tagged(id, publication);
        let captured = self.capture.on_published(now, publication, publisher, burst);
        let Reached { here, peers, .. } = self.send(now, id, publication, labels, burst);
        burst.links().durability_wait().extend(&captured.durability_wait);
        Reached {
            here: here + captured.here,
            peers: peers + captured.peers,
            for_workers: captured.here + captured.peers,
        }
    }

    /// Gives a message its id in the cluster, if there is one, and its tag.
    #[inline]
    fn accept<'a>(
        &self,
        now: Instant,
        publication: &Publication<'a>,
    ) -> (Option<MessageId>, Publication<'a>) {
        self.tap.on_published(now, publication);
        let id = self.context.cluster.as_ref().map(|cluster| cluster.context().name_message());
        let accepted = self.context.record(now, id, Step::Accepted, publication);
        if id.is_some() {
            // Only a delayed message has a tag already.
            self.context.metrics.black_box.record_renaming(now, publication.tag, accepted.tag);
        }
        (id, accepted)
    }

    /// Gives the messages of a run consecutive ids, and their tags.
    fn accept_run<'a>(
        &self,
        now: Instant,
        first: &Publication<'a>,
        sequels: &[Sequel<'a>],
        recipients: usize,
    ) -> Vec<Copies<'a>> {
        let count = 1 + sequels.len();
        let payloads = (0..count).map(|at| if at == 0 { first.payload } else { sequels[at - 1].payload });
        let first_id = self.context.cluster.as_ref().map(|it| it.context().name_messages(count as u64));
        let first_tag = self.context.record_run(now, first_id, Step::Accepted, first, payloads.clone());
        let accept = |(at, payload): (usize, &'a [u8])| {
            let id = first_id.map(|id| MessageId { seq: id.seq + at as u64, ..id });
            let tag = if first_tag.is_none() { first_tag } else { first_tag.plus(at as u64) };
            let publication = Publication { payload, tag, ..*first };
            self.tap.on_published(now, &publication);
            Copies::new(publication, now, recipients).named(id)
        };
        payloads.enumerate().map(accept).collect()
    }

    fn send(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'_>,
        labels: Labels,
        burst: &mut Burst,
    ) -> Reached {
        let targets = self.look_up(publication);
        let mut copies = Copies::new(*publication, now, targets.len()).named(id);
        self.send_run(now, slice::from_mut(&mut copies), &targets, Some(&labels), burst)
    }

    /// Sends messages with the same topic, flags and publisher. Only a run of one has `labels`.
    fn send_run(
        &self,
        now: Instant,
        run: &mut [Copies<'_>],
        targets: &Targets,
        labels: Option<&Labels>,
        burst: &mut Burst,
    ) -> Reached {
        // Deliver locally before looking up routes. A moving session collects here until every peer has its
        // new route; in the opposite order a message could miss the session on both nodes.
        burst.spend(targets.looked_at * run.len());
        let chosen = self.choose_for_first(run, &targets.named);
        let forwarded = if let Some(&Labels { stamp, will: Some(will) }) = labels {
            self.send_will(now, run, &targets.plain, stamp, will, burst)
        } else {
            self.copy_run(now, &targets.plain, run, burst);
            self.forward(run, labels.and_then(|labels| labels.stamp), burst)
        };
        let groups = burst.links().take_groups();
        let mut reached = Reached {
            here: targets.plain.len() * run.len(),
            peers: forwarded + groups.len() * run.len(),
            for_workers: 0,
        };
        let arrived;
        let mut named = &targets.named;
        if self.subscriptions.has_grown_since(targets) {
            arrived = self.copy_to_arrived(now, targets, run, burst);
            reached.here += arrived.plain.len() * run.len();
            named = &arrived.named;
        }
        if !named.is_empty() || !groups.is_empty() {
            reached.here += self.dispatch(now, run, named, chosen, &groups, burst);
        }
        burst.spend(reached.peers);
        reached
    }

    /// Chooses the members for a run's first message before its other copies take their room, as `explain` predicts.
    /// In a cluster the choice must wait for the routes, which may give the message to another node.
    #[inline]
    fn choose_for_first(&self, run: &[Copies<'_>], groups: &[Arc<SubscriptionFilter>]) -> Vec<SharedTarget> {
        match run.first() {
            Some(first) if !groups.is_empty() && self.context.cluster.is_none() => groups
                .iter()
                .filter_map(|share| self.subscriptions.choose(share, first.publication()))
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Serves the clients that have subscribed since `served` was looked up, and returns them with all groups. A session
    /// may have moved here meanwhile, so that its old node had no route any more when the run was forwarded.
    #[cold]
    fn copy_to_arrived(
        &self,
        now: Instant,
        served: &Targets,
        run: &mut [Copies<'_>],
        burst: &mut Burst,
    ) -> Targets {
        let mut targets = run.first().map(|first| self.look_up(first.publication())).unwrap_or_default();
        let served: BTreeSet<&str> = served.plain.iter().map(|it| it.client.id().as_str()).collect();
        targets.plain.retain(|it| !served.contains(it.client.id().as_str()));
        burst.spend(targets.looked_at);
        self.copy_run(now, &targets.plain, run, burst);
        targets
    }

    /// Gives each target a copy of each message. The messages have the same topic, flags and publisher.
    pub(crate) fn copy_run(
        &self,
        now: Instant,
        targets: &[Target],
        run: &mut [Copies<'_>],
        burst: &mut Burst,
    ) {
        let Some(&Publication { qos, retain, .. }) = run.first().map(Copies::publication) else { return };
        if qos != Qos::AtMostOnce && targets.iter().any(|target| target.options.qos != Qos::AtMostOnce) {
            Copies::own_all(run);
        }
        // A client with a copy for each of its subscriptions must get all copies of one message before the next message.
        if 1 < run.len() && 1 < targets.len() && self.subscriptions.copies_for_each() {
            return run.chunks_mut(1).for_each(|one| self.copy_run(now, targets, one, burst));
        }
        for Target { client, options, ids } in targets {
            let retain = retain && options.retain_as_published;
            let delivery =
                Delivery { qos_max: options.qos, retain, subscription_ids: ids, share: None, receipt: None };
            if client.deliver_all(now, run, &delivery) {
                burst.touch(client);
            }
        }
    }

    /// Returns the number of copies for peers. Leaves their groups and the wait for all copies in the burst.
    fn forward(&self, run: &[Copies<'_>], stamp: Option<Stamp>, burst: &mut Burst) -> usize {
        let Some(cluster) = &self.context.cluster else { return 0 };
        let Some((first, publication)) = run.first().and_then(|it| Some((it.id()?, it.publication()))) else {
            return 0;
        };
        let (forwarding, links) = (cluster.forwarding(), burst.links());
        match stamp {
            Some(stamp) => forwarding.forward_retained(first, publication, stamp, links),
            None if run.len() == 1 => forwarding.forward(first, publication, links),
            None => {
                let payloads: Vec<&[u8]> = run.iter().map(|it| it.publication().payload).collect();
                run.len()
                    * forwarding.forward_run(&PublishRun { first, publication, payloads: &payloads }, links)
            }
        }
    }

    /// Gives each message to one member of each group. Returns the number of copies for groups that only this node has.
    fn dispatch(
        &self,
        now: Instant,
        run: &mut [Copies<'_>],
        local: &[Arc<SubscriptionFilter>],
        for_first: Vec<SharedTarget>,
        remote: &[RemoteGroup],
        burst: &mut Burst,
    ) -> usize {
        let (mut for_first, mut reached) = (for_first.into_iter().peekable(), 0);
        for copies in run {
            for share in local.iter().filter(|share| remote.iter().all(|group| group.share != **share)) {
                let chosen = for_first.next_if(|chosen| chosen.share == *share);
                if let Some(chosen) =
                    chosen.or_else(|| self.subscriptions.choose(share, copies.publication()))
                {
                    chosen.deliver(&self.subscriptions, &mut self.dispatcher.sink(now, copies, burst));
                    reached += 1;
                }
            }
            let Some(cluster) = &self.context.cluster else { continue };
            for group in remote {
                self.dispatcher.deliver_in_cluster(
                    now,
                    cluster,
                    copies,
                    group,
                    DispatchState::default(),
                    burst,
                );
            }
        }
        burst.spend(reached);
        reached
    }

    /// Publishes a message to the clients of this node only. Returns the number of copies.
    pub(crate) fn publish_here(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) -> usize {
        self.copy_locally(now, None, publication, Sharing::Here, burst)
    }

    /// Makes the copies for the clients of this node. `id` names the message in the cluster.
    pub(crate) fn copy_locally(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'_>,
        sharing: Sharing,
        burst: &mut Burst,
    ) -> usize {
        let targets = self.subscriptions.targets(publication, sharing);
        self.copy_to(now, id, publication, targets, burst)
    }

    /// Like [`FanOut::publish_from_peer`], for a Will or for a message that only some subscribers get.
    pub(crate) fn publish_to_some(
        &self,
        now: Instant,
        id: MessageId,
        publication: &Publication<'_>,
        will: Option<WillId>,
        wanted: SessionKinds,
        burst: &mut Burst,
    ) {
        let mut targets = self.subscriptions.targets(publication, Sharing::Nobody);
        let recipients =
            will.map_or(wanted, |will| self.recipients_of_will(now, will, id, wanted, &targets.plain));
        targets.plain.retain(|target| recipients.include(&target.client));
        self.copy_from_peer(now, id, publication, targets, burst);
    }

    fn copy_from_peer(
        &self,
        now: Instant,
        id: MessageId,
        publication: &Publication<'_>,
        targets: Targets,
        burst: &mut Burst,
    ) {
        self.hold_for_adopted_copies(publication.qos, &targets);
        self.copy_to(now, Some(id), publication, targets, burst);
    }

    fn hold_for_adopted_copies(&self, qos: Qos, targets: &Targets) {
        let holds = self.clients.holds();
        if qos != Qos::AtMostOnce && holds.expects_copies() {
            targets.plain.iter().for_each(|target| holds.before_delivery(&target.client));
        }
    }

    /// Like [`FanOut::publish_from_peer`] for all messages of a run, with one lookup.
    pub(crate) fn publish_run_from_peer(&self, now: Instant, run: &PublishRun<'_>, burst: &mut Burst) {
        let targets = self.subscriptions.targets(run.publication, Sharing::Nobody);
        self.hold_for_adopted_copies(run.publication.qos, &targets);
        burst.spend(targets.looked_at * run.payloads.len());
        let recipients = targets.len();
        let copies =
            run.messages().map(|(id, message)| Copies::new(message, now, recipients).named(Some(id)));
        self.copy_run(now, &targets.plain, &mut copies.collect::<Vec<_>>(), burst);
    }

    fn copy_to(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'_>,
        targets: Targets,
        burst: &mut Burst,
    ) -> usize {
        burst.spend(targets.looked_at);
        let mut copies = Copies::new(*publication, now, targets.len()).named(id);
        targets.deliver(&self.subscriptions, &mut self.dispatcher.sink(now, &mut copies, burst));
        targets.len()
    }

    /// Delivers a peer's message to this node's clients. The peer dispatches to shared subscriptions itself.
    pub(crate) fn publish_from_peer(
        &self,
        now: Instant,
        id: MessageId,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) {
        if self.context.cluster.is_some() {
            let targets = self.subscriptions.targets(publication, Sharing::Nobody);
            self.copy_from_peer(now, id, publication, targets, burst);
        }
    }
}
