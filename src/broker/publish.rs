//! One message in, copies out: to this node's clients, and to the peers that have a route.

use std::sync::Arc;
use std::time::Instant;

use super::Broker;
use super::across::Care;
use super::client::Client;
use super::delayed::{Delay, NoDelay};
use super::subscriptions::{Sharing, Targets};
use crate::cluster::{self, Stamp};
use crate::codec::ReasonCode;
use crate::message::{MessageId, Publication};
use crate::metrics::DropReason;
use crate::session::{Copies, Delivery};
use crate::topic::{SubscriptionFilter, TopicRef};

/// The work of one burst. One client's packets are at most so much ahead of those of others, and a subscriber's
/// copies are written together as far as this goes.
const WORK_MAX: usize = 32 << 10;
/// Bytes of a packet that count as one unit of work.
const BYTES_PER_WORK: usize = 64;

/// A flush of so many clients takes about a tenth of a millisecond.
const CLIENTS_AT_ONCE: usize = 16;

/// Whom a run of messages has touched; each is flushed once at its end. It has to end when so much work is done
/// that others should get their turn.
#[derive(Default)]
pub struct Burst {
    clients: Vec<Arc<Client>>,
    links: cluster::Touched,
    /// What was done, in units of about a tenth of a microsecond.
    work: usize,
    /// Messages that clients have published, and the bytes of their payloads: counted for the node at the end.
    received: (u64, u64),
}

impl Burst {
    /// The links that it touches.
    pub(super) fn links(&mut self) -> &mut cluster::Touched {
        &mut self.links
    }

    /// A packet of so many bytes was taken.
    pub fn on_taken(&mut self, bytes: usize) {
        self.spend(1 + bytes / BYTES_PER_WORK);
    }

    /// Whether it is time to flush, and to let others work.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.work >= WORK_MAX
    }

    /// Whether flushing takes so long that others should have their turn before.
    #[must_use]
    pub fn is_large(&self) -> bool {
        CLIENTS_AT_ONCE < self.clients.len() || self.is_spent()
    }

    /// A client has published a message with so many bytes of payload.
    pub(super) fn on_received(&mut self, payload_bytes: usize) {
        self.received.0 += 1;
        self.received.1 += payload_bytes as u64;
    }

    /// So many copies were made, or subscriptions looked at.
    pub(super) fn spend(&mut self, work: usize) {
        self.work = self.work.saturating_add(work);
    }

    /// Sees to it that the client is flushed with the others.
    pub(super) fn touch(&mut self, client: &Arc<Client>) {
        self.clients.push(Arc::clone(client));
    }
}

/// Where a message of a client goes. Whoever has one may publish it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Destination<'a> {
    /// To everybody who wants it.
    Now,
    /// The same, later.
    Later(Delay<'a>),
}

/// How many copies of a message were made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reached {
    /// For clients of this node.
    pub(super) here: usize,
    /// For peers, one each.
    pub(super) peers: usize,
}

/// What was made of a message for the clients of this node.
pub(super) struct FanOut<'a> {
    /// The number of copies.
    pub(super) reached: usize,
    /// Groups that were only to be named.
    pub(super) named: Vec<Arc<SubscriptionFilter>>,
    pub(super) copies: Copies<'a>,
}

impl Broker {
    /// Decides about the Topic Name that a client publishes to, by PUBLISH or by Will: what begins with `$` is the
    /// node's own [MQTT5-4.7.2-1], but for `$delayed/…`. A message that is refused is counted.
    ///
    /// # Errors
    /// The code to acknowledge the message with.
    pub(super) fn destination<'a>(&self, topic: TopicRef<'a>) -> Result<Destination<'a>, ReasonCode> {
        let destination = self.look_up_destination(topic);
        if destination.is_err() {
            self.metrics.dropped(DropReason::TopicRefused).inc();
        }
        destination
    }

    /// The same, and nothing is counted: no message is at hand.
    pub(super) fn look_up_destination<'a>(&self, topic: TopicRef<'a>) -> Result<Destination<'a>, ReasonCode> {
        if !topic.is_dollar() {
            return Ok(Destination::Now);
        }
        match Delay::parse(topic, &self.delayed_settings) {
            Some(Ok(delay)) => Ok(Destination::Later(delay)),
            Some(Err(NoDelay)) => Err(ReasonCode::TopicNameInvalid),
            None => Err(ReasonCode::NotAuthorized),
        }
    }

    /// Publishes a message of one of this node's clients, or keeps it for later with its `author`. Returns the code to
    /// acknowledge it with.
    pub(super) fn publish(
        &self,
        now: Instant,
        destination: &Destination<'_>,
        publication: &Publication<'_>,
        author: impl FnOnce() -> Option<Arc<str>>,
        burst: &mut Burst,
    ) -> ReasonCode {
        match destination {
            Destination::Now => match self.publish_now(now, publication, burst) {
                Reached { here: 0, peers: 0 } => ReasonCode::NoMatchingSubscribers,
                Reached { .. } => ReasonCode::Success,
            },
            Destination::Later(delay) => self.delay(now, delay, publication, author()),
        }
    }

    /// Publishes a message whose topic is no `$` topic: to the clients here and once to each peer with a matching
    /// route, or to each that is to retain it. Returns the numbers of copies that somebody wants.
    pub(super) fn publish_now(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) -> Reached {
        // Kept before it is delivered: a replay must not send an older message after this one.
        let stamp = if publication.retain { self.retain(now, publication) } else { None };
        self.spread(now, publication, stamp, burst)
    }

    /// Sends a message to everybody who wants it. `stamp` is the one with which it was retained, if it was.
    pub(super) fn spread(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        stamp: Option<Stamp>,
        burst: &mut Burst,
    ) -> Reached {
        let Some(cluster) = &self.cluster else {
            return Reached { here: self.publish_here(now, publication, burst), peers: 0 };
        };
        let id = cluster.context().name_message();
        // Here before the routes are looked up: a session that is on its way to another node collects here until every
        // peer has its route there. The other way round, a message could miss it in both places.
        let mut fan_out = self.fan_out(now, Some(id), publication, Sharing::Named, burst);
        let peers = match stamp {
            Some(stamp) => cluster.forwarding().forward_retained(id, publication, stamp, &mut burst.links),
            None => cluster.forwarding().forward(id, publication, &mut burst.links),
        };
        let groups = burst.links.take_groups();
        for share in std::mem::take(&mut fan_out.named) {
            if groups.iter().all(|group| group.share != share)
                && let Some(chosen) = self.subscriptions.choose(&share, publication)
            {
                self.deliver_shared(now, &mut fan_out.copies, &chosen, burst);
                fan_out.reached += 1;
            }
        }
        for group in &groups {
            self.deliver_across(now, cluster, &mut fan_out.copies, group, Care::default(), burst);
        }
        burst.spend(peers + groups.len());
        Reached { here: fan_out.reached, peers: peers + groups.len() }
    }

    /// Publishes a message to the clients of this node only. Returns the number of copies.
    pub(super) fn publish_here(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) -> usize {
        self.fan_out(now, None, publication, Sharing::Here, burst).reached
    }

    /// Makes the copies for the clients of this node. `id` names the message in the cluster.
    pub(super) fn fan_out<'a>(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'a>,
        sharing: Sharing,
        burst: &mut Burst,
    ) -> FanOut<'a> {
        let targets = self.subscriptions.targets(publication, sharing);
        self.copy_to(now, id, publication, targets, burst)
    }

    /// Delivers what a peer's client published while this node was away, to persistent sessions only: whoever else
    /// subscribes now did not when it was new.
    pub(super) fn publish_late(
        &self,
        now: Instant,
        id: MessageId,
        publication: &Publication<'_>,
        burst: &mut Burst,
    ) {
        let mut targets = self.subscriptions.targets(publication, Sharing::Nobody);
        targets.plain.retain(|target| target.client.with_state(|state| state.session.is_persistent()));
        self.copy_to(now, Some(id), publication, targets, burst);
    }

    fn copy_to<'a>(
        &self,
        now: Instant,
        id: Option<MessageId>,
        publication: &Publication<'a>,
        targets: Targets,
        burst: &mut Burst,
    ) -> FanOut<'a> {
        burst.spend(targets.looked_at);
        let mut copies = Copies::new(*publication, now, targets.len()).named(id);
        for target in &targets.plain {
            let delivery = Delivery {
                qos_max: target.options.qos,
                retain: publication.retain && target.options.retain_as_published,
                subscription_ids: &target.ids,
                share: None,
                receipt: None,
            };
            if target.client.deliver(now, &mut copies, &delivery) {
                burst.touch(&target.client);
            }
        }
        for chosen in &targets.shared {
            self.deliver_shared(now, &mut copies, chosen, burst);
        }
        FanOut { reached: targets.len(), named: targets.named, copies }
    }

    /// Writes what a burst has appended: each touched client and link once. Messages are counted before that, so that nobody who
    /// has got one finds it missing in a figure.
    pub fn flush(&self, burst: &mut Burst) {
        let (messages, payload_bytes) = std::mem::take(&mut burst.received);
        if 0 < messages {
            self.count_received(messages, payload_bytes);
        }
        for client in burst.clients.drain(..) {
            client.flush();
        }
        if let Some(cluster) = &self.cluster {
            cluster.forwarding().flush(&mut burst.links);
        }
    }
}
