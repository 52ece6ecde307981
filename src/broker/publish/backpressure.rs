//! Backpressure: pauses publishers that send faster than the store or a peer accepts messages.
//!
//! The contract for the owner of a queue that publishers can fill:
//!
//! 1. A queue that is too full is a [`Bottleneck`]. Before a message is accepted,
//!    [`Backpressure::bottleneck`] returns the bottleneck that it would enter. The check runs for every
//!    PUBLISH, so it starts with a single atomic load.
//! 2. The PUBLISH stays in the connection's buffer and the client's socket is no longer read. The client's
//!    session and outgoing traffic continue, and its Keep Alive is suspended. Other clients are unaffected.
//! 3. When the queue has room again, its owner calls [`Backpressure::resume`] with no lock held. The message
//!    of each resumed client is checked again and may have to wait again.
//! 4. The owner bounds the wait. A stalled queue stops being a bottleneck and also calls `resume`. From then
//!    on the owner refuses or drops messages that do not fit, and counts them.
//! 5. A message that passed the check is queued even if other threads have filled the queue since. So are the
//!    last packets of a connection, which skip the check: see
//!    [`Duty::TakeLastPackets`](crate::Duty::TakeLastPackets).

use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use flockmq_cluster::NodeId;
use flockmq_cluster::forwarding::driver::Recipients;
use flockmq_mqtt::codec::{Publish, Qos};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::headroom::Copies;
use flockmq_runtime::metrics::{DropReason, Metrics, ReasonLabel};
use parking_lot::Mutex;

use super::{Origin, PublishHandler, heading};
use crate::clients::{Client, Generation, PublishHold, PublishHolds};
use crate::context::Context;

/// A queue that has reached its backpressure threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Bottleneck {
    /// The writes that wait for the disk.
    Store,
    /// The part of the session log that a standby has not confirmed.
    Standby,
    /// The outgoing queue to this peer.
    Peer(NodeId),
    /// The time after a pause of this node in which a retained message may be stale.
    StaleInput,
}

impl Bottleneck {
    /// The label value in metrics.
    fn name(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Standby => "standby",
            Self::Peer(_) => "link",
            Self::StaleInput => "pause",
        }
    }
}

/// A client whose next message waits.
struct PausedPublisher {
    client: Arc<Client>,
    generation: Generation,
    since: Instant,
}

/// The paused publishers of this node, in one FIFO queue per bottleneck.
#[derive(Default)]
struct PausedPublishers {
    publishers: Mutex<BTreeMap<Bottleneck, VecDeque<PausedPublisher>>>,
    /// Number of paused publishers, readable without the lock.
    count: AtomicUsize,
}

impl PausedPublishers {
    fn add(&self, bottleneck: Bottleneck, publisher: PausedPublisher) {
        let mut publishers = self.publishers.lock();
        publishers.entry(bottleneck).or_default().push_back(publisher);
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    /// Removes up to `max` of the publishers that have waited longest for this bottleneck.
    fn take(&self, bottleneck: Bottleneck, max: usize) -> Vec<PausedPublisher> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return Vec::new();
        }
        let mut publishers = self.publishers.lock();
        let Some(waiting) = publishers.get_mut(&bottleneck) else { return Vec::new() };
        let first: Vec<PausedPublisher> = waiting.drain(..max.min(waiting.len())).collect();
        if waiting.is_empty() {
            publishers.remove(&bottleneck);
        }
        self.count.fetch_sub(first.len(), Ordering::SeqCst);
        first
    }

    fn resume(&self, metrics: &Metrics, now: Instant, bottleneck: Bottleneck, max: usize) {
        for PausedPublisher { client, generation, since } in self.take(bottleneck, max) {
            let waited = now.saturating_duration_since(since);
            metrics.throttled_seconds.inc_by(waited.as_secs_f64());
            client.with_connected(generation, |state| {
                state.is_waiting = false;
                state.wake();
            });
        }
    }
}

/// Pauses publishers while the store or a link is too full.
pub struct Backpressure {
    context: Context,
    publish: Arc<PublishHandler>,
    /// Publishers paused by backpressure.
    paused: Arc<PausedPublishers>,
}

impl Backpressure {
    pub(crate) fn new(context: &Context, publish: &Arc<PublishHandler>) -> Self {
        Self { context: context.clone(), publish: Arc::clone(publish), paused: Arc::default() }
    }

    /// Whether this PUBLISH must wait. If so, the caller submits it again, ahead of any later packet, once
    /// the connection is woken and [`Client::duty`] allows reading.
    pub fn must_wait(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        publish: &Publish<'_>,
    ) -> bool {
        if let Some(hold) = PublishHolds::pause(client, generation) {
            // The close that follows a gap has a counter of its own.
            if hold == PublishHold::Route {
                self.context.metrics.throttled.get_or_create(&ReasonLabel { reason: "route" }).inc();
            }
            return true;
        }
        let Some(bottleneck) = self.bottleneck(client, generation, publish) else { return false };
        let is_waiting = self.pause(now, client, generation, bottleneck);
        // The bottleneck may have cleared before this publisher was registered.
        if is_waiting && !self.is_bottleneck(bottleneck) {
            self.resume(now, bottleneck, usize::MAX);
        }
        is_waiting
    }

    /// Whether a PUBLISH that can wait no longer, because its connection ends, must be discarded. Subscribers on other nodes
    /// have missed its predecessors, and would see the gap. At QoS 1 and 2 the client gets no acknowledgement, and so still has
    /// the message.
    #[doc(hidden)]
    #[must_use]
    pub fn discards(&self, client: &Client, generation: Generation, publish: &Publish<'_>) -> bool {
        let is_stopped =
            PublishHolds::are_stopped(client, generation) && !seeded_bugs::has(Bug::LastPacketsCrossGap);
        if is_stopped && publish.qos == Qos::AtMostOnce {
            self.context.metrics.dropped(DropReason::PeerDown).inc();
        }
        is_stopped
    }

    /// The copies that this node may make of a client's message.
    #[doc(hidden)]
    #[must_use]
    pub fn copies(&self) -> Copies {
        if self.context.cluster.is_some() || self.publish.admission.capacity.capture.is_on() {
            Copies::DISTRIBUTED
        } else if self.context.store.is_some() {
            Copies::STORED
        } else {
            Copies::IN_MEMORY
        }
    }

    /// Stops reading from the client until [`Backpressure::resume`]. Returns false if the connection is about
    /// to close; the handler of its next packet reports that.
    pub(crate) fn pause(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        bottleneck: Bottleneck,
    ) -> bool {
        let is_waiting = client.with_connected(generation, |state| state.is_waiting = true).is_some();
        if is_waiting {
            self.context.metrics.throttled.get_or_create(&ReasonLabel { reason: bottleneck.name() }).inc();
            let publisher = PausedPublisher { client: Arc::clone(client), generation, since: now };
            self.paused.add(bottleneck, publisher);
            if let (Bottleneck::Store, Some(store)) = (bottleneck, &self.context.store) {
                let (backpressure, metrics) = (Arc::clone(&self.paused), Arc::clone(&self.context.metrics));
                let clock = store.clock();
                store.on_next_commit(Box::new(move || {
                    backpressure.resume(&metrics, clock().now, bottleneck, usize::MAX);
                }));
            }
        }
        is_waiting
    }

    /// Returns the queue that needs room before this message is accepted; `None` if all have room.
    fn bottleneck(
        &self,
        client: &Client,
        generation: Generation,
        publish: &Publish<'_>,
    ) -> Option<Bottleneck> {
        if publish.retain
            && let Some(cluster) = &self.context.cluster
        {
            let epoch = client.state.lock().epoch;
            if cluster.retained().suspects(epoch) {
                return Some(Bottleneck::StaleInput);
            }
        }
        let is_store_behind = self.is_bottleneck(Bottleneck::Store);
        let cluster = self.context.cluster.as_ref().filter(|cluster| cluster.forwarding().is_congested());
        if !is_store_behind && cluster.is_none() {
            return None;
        }
        let admission = &self.publish.admission;
        let topic = client.with_connection(generation, |session, _| session.topic_of(publish))??;
        let (qos, retain, mut rewritten) = (publish.qos, publish.retain, None);
        let mut publication = heading(topic.as_ref(), qos, retain, Some(client.id().as_str()));
        // A message without a valid topic is refused later, when it is processed.
        let destination =
            admission.resolve(Origin::Client(client, None), &mut publication, &mut rewritten).ok()?;
        let (topic, is_delayed) = (publication.topic, destination.is_delayed());
        let workers = admission.capacity.capture.candidates(topic, publication.publisher);
        let may_be_kept = qos != Qos::AtMostOnce || retain || is_delayed || !workers.is_empty();
        let looked_up = OnceCell::new();
        let look_up = || admission.capacity.recipients(&publication);
        let peers = || looked_up.get_or_init(look_up).as_ref();
        if (is_store_behind || self.is_bottleneck(Bottleneck::Standby))
            && may_be_kept
            && (admission.capacity.needs_disk(Some(client), &publication, is_delayed, peers())
                || peers().is_some_and(Recipients::are_lagging))
        {
            return Some(if is_store_behind { Bottleneck::Store } else { Bottleneck::Standby });
        }
        let forwarding = cluster.filter(|_| !is_delayed)?.forwarding();
        let of_workers =
            || workers.iter().find_map(|it| forwarding.congested(it.topic(), Qos::AtLeastOnce, false));
        looked_up
            .into_inner()
            .unwrap_or_else(look_up)?
            .congested(retain)
            .or_else(of_workers)
            .map(Bottleneck::Peer)
    }

    /// Whether the client may have moved unnoticed during a pause that has just ended. If it hangs up while it waits, its
    /// last packets must be handled at once, so that its retained messages are backdated.
    #[must_use]
    pub fn may_have_moved(&self, client: &Client) -> bool {
        self.suspects_input() && self.publish.fan_out.retaining(client).is_some_and(|it| !it.has_copies)
    }

    fn suspects_input(&self) -> bool {
        self.context.cluster.as_ref().is_some_and(|cluster| cluster.retained().has_just_paused())
    }

    /// Resumes the publishers of retained messages once the node has run for long enough after a pause.
    pub(crate) fn on_serving(&self, now: Instant) {
        if !self.suspects_input() {
            self.resume(now, Bottleneck::StaleInput, usize::MAX);
        }
    }

    pub(crate) fn is_bottleneck(&self, bottleneck: Bottleneck) -> bool {
        match bottleneck {
            Bottleneck::Store => self.context.store.as_ref().is_some_and(|store| store.is_behind()),
            Bottleneck::Standby => {
                self.context.cluster.as_ref().is_some_and(|it| it.forwarding().is_standby_behind())
            }
            Bottleneck::StaleInput => self.suspects_input(),
            Bottleneck::Peer(peer) => {
                self.context.cluster.as_ref().is_some_and(|it| it.forwarding().is_congested_to(peer))
            }
        }
    }

    /// Resumes up to `max` publishers, longest waiting first, now that the queue has room again.
    pub(crate) fn resume(&self, now: Instant, bottleneck: Bottleneck, max: usize) {
        self.paused.resume(&self.context.metrics, now, bottleneck, max);
    }
}
