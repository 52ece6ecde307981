//! One message in, copies out: to this node's clients, and to the peers that have a route.

use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::Stamp;
use flockmq_cluster::retained::RetainingClient;
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{MessageId, Publication, Step};
use flockmq_mqtt::session::Copies;
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::workers::EventKind;

use super::tap::Tap;
use crate::capture::{Capture, Publisher};
use crate::clients::{Burst, Client, Clients};
use crate::context::Context;
use crate::retained::Retained;
use crate::shared::{DispatchState, Dispatcher};
use crate::subscriptions::{Sharing, Subscriptions, Targets};

/// Copies an accepted message to local subscribers and to peers.
pub(crate) struct FanOut {
    context: Context,
    clients: Arc<Clients>,
    retained: Arc<Retained>,
    subscriptions: Arc<Subscriptions>,
    dispatcher: Arc<Dispatcher>,
    pub(crate) tap: Arc<Tap>,
    pub(crate) capture: Arc<Capture>,
}

/// The number of copies made of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reached {
    /// For clients of this node.
    pub(crate) here: usize,
    /// For peers, one each.
    pub(crate) peers: usize,
}

/// The result of fanning a message out to this node's clients.
pub(crate) struct LocalCopies<'a> {
    /// The number of copies.
    reached: usize,
    /// Matching groups, left for the caller to dispatch to.
    named: Vec<Arc<SubscriptionFilter>>,
    pub(crate) copies: Copies<'a>,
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
        if self.context.events.wants(EventKind::MessagePublish) {
            return self.capture_and_send(now, *id, publication, publisher, stamp, burst);
        }
        self.send(now, *id, publication, stamp, burst)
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

    /// Sends a message to everybody who wants it. `stamp` is the one with which it was retained, if it was.
    pub(crate) fn spread(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        stamp: Option<Stamp>,
        burst: &mut Burst,
    ) -> Reached {
        let (id, publication) = self.accept(now, publication);
        self.capture_and_send(now, id, &publication, publisher, stamp, burst)
    }

    /// Makes the copies for bridges first, so that the message's event precedes those of its deliveries.
    #[inline(never)]
    fn capture_and_send(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        stamp: Option<Stamp>,
        burst: &mut Burst,
    ) -> Reached {
        let publication = &self.capture.tagged(id, publication);
        let captured = self.capture.on_published(now, publication, publisher, burst);
        let Reached { here, peers } = self.send(now, id, publication, stamp, burst);
        burst.links().durability_wait().extend(&captured.durability_wait);
        Reached { here: here + captured.here, peers: peers + captured.peers }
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

    fn send(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'_>,
        stamp: Option<Stamp>,
        burst: &mut Burst,
    ) -> Reached {
        let Some((cluster, id)) = self.context.cluster.as_ref().zip(id) else {
            return Reached { here: self.publish_here(now, publication, burst), peers: 0 };
        };
        // Deliver locally before looking up routes. A moving session collects here until every peer has its
        // new route; in the opposite order a message could miss the session on both nodes.
        let mut fan_out = self.copy_locally(now, Some(id), publication, Sharing::Named, burst);
        let peers = match stamp {
            Some(stamp) => cluster.forwarding().forward_retained(id, publication, stamp, burst.links()),
            None => cluster.forwarding().forward(id, publication, burst.links()),
        };
        let groups = burst.links().take_groups();
        for share in std::mem::take(&mut fan_out.named) {
            if groups.iter().all(|group| group.share != share)
                && let Some(chosen) = self.subscriptions.choose(&share, publication)
            {
                chosen
                    .deliver(&self.subscriptions, &mut self.dispatcher.sink(now, &mut fan_out.copies, burst));
                fan_out.reached += 1;
            }
        }
        for group in &groups {
            self.dispatcher.deliver_in_cluster(
                now,
                cluster,
                &mut fan_out.copies,
                group,
                DispatchState::default(),
                burst,
            );
        }
        burst.spend(peers + groups.len());
        Reached { here: fan_out.reached, peers: peers + groups.len() }
    }

    /// Publishes a message to the clients of this node only. Returns the number of copies.
    pub(crate) fn publish_here(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) -> usize {
        self.copy_locally(now, None, publication, Sharing::Here, burst).reached
    }

    /// Makes the copies for the clients of this node. `id` names the message in the cluster.
    pub(crate) fn copy_locally<'a>(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'a>,
        sharing: Sharing,
        burst: &mut Burst,
    ) -> LocalCopies<'a> {
        let targets = self.subscriptions.targets(publication, sharing);
        self.copy_to(now, id, publication, targets, burst)
    }

    /// Delivers a message that was published while this node was down. Only persistent sessions get it, since
    /// the other subscriptions did not exist then.
    pub(crate) fn publish_late(
        &self,
        now: Instant,
        id: MessageId,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) {
        let mut targets = self.subscriptions.targets(publication, Sharing::Nobody);
        targets.plain.retain(|target| target.client.with_state(|state| state.session.is_persistent()));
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
        let holds = self.clients.holds();
        if publication.qos != Qos::AtMostOnce && holds.expects_copies() {
            targets.plain.iter().for_each(|target| holds.before_delivery(&target.client));
        }
        self.copy_to(now, Some(id), publication, targets, burst);
    }

    fn copy_to<'a>(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'a>,
        targets: Targets,
        burst: &mut Burst,
    ) -> LocalCopies<'a> {
        burst.spend(targets.looked_at);
        let mut copies = Copies::new(*publication, now, targets.len()).named(id);
        targets.deliver(&self.subscriptions, &mut self.dispatcher.sink(now, &mut copies, burst));
        LocalCopies { reached: targets.len(), named: targets.named, copies }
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
