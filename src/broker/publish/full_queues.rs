//! `mqtt.queue_drop = "never"`: refuses the publishers of a queue that is full, on all nodes.
//!
//! The queue's node advertises each of its filters below [`FULL`]. These routes attract no messages, since no client can
//! publish there. They reach other nodes as any route does, so also around a stalled link.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flockmq_cluster::{Cluster, RouteKey};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::session::Room;
use flockmq_mqtt::topic::{SubscriptionFilter, TopicFilter, TopicRef};
use parking_lot::Mutex;

use crate::clients::{Client, Clients};
use crate::context::{Context, Recorders};
use crate::long_queues::LongQueues;
use crate::subscriptions::{Sharing, Subscriptions};

/// The prefix of the routes of full queues.
const FULL: &str = "$bridge/$full/";
/// The route of a node that has any of those. Without it, publishes need no lookup.
const ANY_FULL: &str = "$bridge/$any-full";
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// Knows the topics that have a full queue anywhere in the cluster.
pub(crate) struct FullQueues {
    context: Context,
    clients: Arc<Clients>,
    subscriptions: Arc<Subscriptions>,
    long_queues: Arc<LongQueues>,
    has_remote: AtomicBool,
    /// The time of the last look, and the filters that are advertised.
    advertised: Mutex<(Option<Instant>, BTreeSet<TopicFilter>)>,
}

impl FullQueues {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>, subscriptions: &Arc<Subscriptions>) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            subscriptions: Arc::clone(subscriptions),
            long_queues: Arc::clone(&context.metrics.extension::<Recorders>().long_queues),
            has_remote: AtomicBool::new(false),
            advertised: Mutex::default(),
        }
    }

    /// Whether any queue in the cluster may be refusing publishers.
    #[inline]
    pub(super) fn has_any(&self) -> bool {
        self.long_queues.has_refusing() || self.has_remote.load(Ordering::Relaxed)
    }

    /// Whether a message at QoS 1 or 2 would enter a queue that is full and never drops.
    pub(crate) fn refuses(&self, publication: &Publication<'_>) -> bool {
        self.long_queues.has_refusing() && self.refuses_here(publication)
            || self.has_remote.load(Ordering::Relaxed)
                && self.is_advertised(&format!("{FULL}{}", publication.topic))
    }

    fn refuses_here(&self, publication: &Publication<'_>) -> bool {
        let targets = self.subscriptions.targets(publication, Sharing::Named);
        targets.plain.iter().any(|it| it.options.qos != Qos::AtMostOnce && is_refusing(&it.client))
            || targets.named.iter().any(|share| self.is_group_full(share))
    }

    /// Whether every member that a group has here refuses, and no other node reports room.
    fn is_group_full(&self, share: &SubscriptionFilter) -> bool {
        let has_room_elsewhere = |cluster: &Arc<Cluster>| {
            cluster.shared().roomiest(&cluster.routing().remote_group(&Arc::new(share.clone()))).is_some()
        };
        self.subscriptions.best_room(share, Qos::AtLeastOnce) == Room::Full
            && self.subscriptions.members(share).iter().any(|member| is_refusing(&member.client))
            && !self.context.cluster.as_ref().is_some_and(has_room_elsewhere)
    }

    fn is_advertised(&self, topic: &str) -> bool {
        let cluster = self.context.cluster.as_ref().zip(TopicRef::parse(topic).ok());
        cluster.is_some_and(|(cluster, topic)| cluster.routing().has_live_route(topic))
    }

    /// Follows the queues of this node and the routes of its peers.
    pub(crate) fn on_tick(&self, now: Instant) {
        let (looked_at, advertised) = &mut *self.advertised.lock();
        if looked_at.is_some_and(|at| now < at + LOOK_PAUSE) {
            return;
        }
        *looked_at = Some(now);
        let filters = self.full_filters();
        let cluster = self.context.cluster.as_ref();
        let (copies, replicas) =
            cluster.map_or((1, 0), |it| (it.copies(), it.standby().replica_disk_bytes()));
        self.long_queues.set_share(self.clients.settings().overflow_bytes_max, copies, replicas);
        let (overflow, overflow_max) = self.long_queues.overflow();
        self.context.counters.queue_overflow_bytes.set(overflow);
        self.context.counters.queue_overflow_limit_bytes.set(overflow_max);
        let Some(cluster) = cluster else { return };
        let marked = filters
            .iter()
            .map(|it| format!("{FULL}{}", it.filter))
            .chain(filters.first().map(|_| ANY_FULL.to_owned()));
        let wanted: BTreeSet<TopicFilter> =
            marked.filter_map(|text| TopicFilter::parse(&text).ok()).collect();
        let key = |filter: &TopicFilter| RouteKey { filter: filter.clone(), share: None, durable: false };
        wanted.difference(advertised).for_each(|filter| _ = cluster.routing().advertise(&key(filter)));
        advertised.difference(&wanted).for_each(|filter| cluster.routing().withdraw(&key(filter)));
        *advertised = wanted;
        self.has_remote.store(self.is_advertised(ANY_FULL), Ordering::Relaxed);
    }

    /// The subscriptions whose publishers are refused. Forgets the clients that have room again.
    fn full_filters(&self) -> Vec<SubscriptionFilter> {
        let mut filters = Vec::new();
        for id in self.long_queues.refusing() {
            let Some(client) = self.clients.find(&id) else {
                self.long_queues.set_refusing(&id, false);
                continue;
            };
            let state = client.state.lock();
            if state.is_here() && state.queue_metrics.is_refusing(&state.session) {
                filters.extend(
                    state
                        .session
                        .subscriptions()
                        .filter(|it| it.options.qos != Qos::AtMostOnce)
                        .map(|it| it.filter),
                );
            } else {
                self.long_queues.set_refusing(&id, false);
            }
        }
        filters.retain(|filter| filter.share().is_none() || self.is_group_full(filter));
        filters
    }
}

fn is_refusing(client: &Client) -> bool {
    let state = client.state.lock();
    state.queue_metrics.is_refusing(&state.session)
}
