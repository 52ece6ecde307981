//! A configured bridge with the names and limits of its workers.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use flockmq_mqtt::session::{self, Session};
use flockmq_runtime::workers::{Bridge, EventKind, QueueDrop};

use super::address::{ExactTopic, WorkerAddress, bridge_of};
use crate::clients::Clients;
use crate::events::STREAM_MARK;

/// The most that an envelope and its packet add to a message.
pub(super) const OVERHEAD_BYTES_MAX: usize = 1 << 20;
/// The smallest automatic limit on the length of a queue.
const QUEUE_LEN_MIN: usize = 100_000;
/// The fill, in percent, from which `queue_drop = "never"` refuses messages.
const REFUSING_PERCENT: u64 = 90;
/// The fill, in percent, up to which dead letters return to a queue.
const RETRYING_PERCENT: u64 = 80;

/// A limit that no queue reaches, and to which others can be added.
const UNLIMITED: usize = usize::MAX / 4;

/// A bridge of this node's configuration.
pub(crate) struct ConfiguredBridge {
    pub(crate) bridge: Arc<dyn Bridge>,
    /// At least one.
    pub(crate) workers: Vec<ConfiguredWorker>,
    /// Each node with this bridge has a route for this topic.
    pub(crate) presence: ExactTopic,
    /// Each node with the same configuration of the bridge has a route for this topic.
    pub(crate) version: ExactTopic,
    /// Each node has a route for each of its rules.
    pub(crate) rules: Vec<ExactTopic>,
    /// The limits of each worker's session.
    pub(crate) limits: Arc<session::Settings>,
    /// The limits of the sessions that hold dead letters. They drop nothing: see [`Self::takes_dead_letter`].
    pub(crate) dead_letter_limits: Arc<session::Settings>,
    queue_len_max: usize,
    queue_bytes_max: usize,
}

/// One worker of a configured bridge, on whichever node it runs.
pub(crate) struct ConfiguredWorker {
    pub(crate) address: WorkerAddress,
    /// The session that holds its dead letters. It begins with the first one.
    pub(crate) dead_letters: WorkerAddress,
    /// Whether the worker's node has last said that messages are to be refused.
    pub(crate) is_full: AtomicBool,
}

impl ConfiguredBridge {
    /// Returns `None` if the bridge's name is not one level of a topic.
    pub(crate) fn new(bridge: Arc<dyn Bridge>, clients: &Clients) -> Option<Self> {
        let (settings, of_clients, totals) = (bridge.settings(), clients.away_limits(), clients.settings());
        let (name, count) = (settings.name.as_str(), settings.workers.max(1));
        let worker = |number| {
            Some(ConfiguredWorker {
                address: WorkerAddress::new(name, number)?,
                dead_letters: WorkerAddress::of_dead_letters(name, number)?,
                is_full: AtomicBool::new(false),
            })
        };
        // The workers share the automatic limits, but each has room for the largest message.
        let share = |all: usize, least: usize| (all / usize::from(count)).max(least);
        let largest = of_clients.packet_size_max as usize + OVERHEAD_BYTES_MAX;
        let auto_len = share(of_clients.queue_len_max.max(totals.queued_max / 2), QUEUE_LEN_MIN);
        let auto_bytes = share(of_clients.queue_bytes_max.max(totals.queue_memory_max), largest);
        let queue_len_max = settings.queue_len_max.unwrap_or(auto_len);
        let queue_bytes_max = settings.queue_bytes_max.unwrap_or(auto_bytes);
        // The reserve takes Wills, and the messages that peers accept before they learn that the queue is full.
        let reserve = |auto| if settings.queue_drop == QueueDrop::Never { auto } else { 0 };
        let limits = Arc::new(session::Settings {
            queue_len_max: queue_len_max.saturating_add(reserve(auto_len)),
            queue_bytes_max: queue_bytes_max.saturating_add(reserve(auto_bytes)),
            queue_overflow_len: 0,
            queue_overflow_bytes: 0,
            queue_never_drops: false,
            queue_drops_oldest: settings.queue_drop == QueueDrop::Oldest,
            // The queue of a stream is never sent.
            inflight_max: if name.starts_with(STREAM_MARK) { 0 } else { settings.inflight_max.max(1) },
            inflight_bytes_max: of_clients.inflight_bytes_max.min(queue_bytes_max),
            receive_maximum: u16::MAX,
            packet_size_max: of_clients.packet_size_max,
            topic_levels_max: of_clients.topic_levels_max,
            client_id_len_max: usize::MAX,
            ..session::Settings::default()
        });
        let dead_letter_limits = Arc::new(session::Settings {
            queue_len_max: UNLIMITED,
            queue_bytes_max: UNLIMITED,
            queue_drops_oldest: false,
            inflight_max: 0,
            ..session::Settings::clone(&limits)
        });
        Some(Self {
            rules: bridge.rules().into_iter().filter_map(|rule| ExactTopic::of_rule(name, rule)).collect(),
            dead_letter_limits,
            workers: (0..count).map(worker).collect::<Option<_>>()?,
            presence: ExactTopic::of_bridge(name, "node")?,
            version: ExactTopic::of_bridge(name, &format!("node/{:016x}", settings.digest))?,
            limits,
            queue_len_max,
            queue_bytes_max,
            bridge,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.bridge.settings().name
    }

    /// The topics whose routes tell the peers how this node has configured the bridge.
    pub(crate) fn signals(&self) -> impl Iterator<Item = &ExactTopic> {
        [&self.presence, &self.version].into_iter().chain(&self.rules)
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.name().starts_with(STREAM_MARK)
    }

    pub(crate) fn never_drops(&self) -> bool {
        self.bridge.settings().queue_drop == QueueDrop::Never
    }

    /// Whether the bridge may want an event about a message. Nothing goes back through the bridge that brought it.
    pub(crate) fn may_select(&self, kind: EventKind, topic: Option<&str>, publisher: Option<&str>) -> bool {
        publisher.and_then(bridge_of) != Some(self.name()) && self.bridge.may_select(kind, topic)
    }

    /// The worker that gets a client's events. All nodes and releases must choose alike, so the hash is FNV-1a.
    pub(crate) fn worker_for(&self, client: Option<&str>) -> &ConfiguredWorker {
        let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        let hash = client.unwrap_or_default().bytes().fold(0x811c_9dc5, step);
        &self.workers[(hash ^ (hash >> 16)) as usize % self.workers.len()]
    }

    /// The part of its limits that a worker's queue uses.
    pub(crate) fn fill_percent(&self, session: &Session) -> u64 {
        let percent = |used: usize, max: usize| used as u64 * 100 / max.max(1) as u64;
        percent(session.pending(), self.queue_len_max).max(percent(session.queued().1, self.queue_bytes_max))
    }

    /// Whether a dead-letter queue has room for one more entry. It has the limits of the worker's queue, but only a
    /// quarter of the automatic bytes.
    pub(crate) fn takes_dead_letter(&self, session: &Session) -> bool {
        let bytes_max = self.bridge.settings().queue_bytes_max.unwrap_or(self.queue_bytes_max / 4);
        session.pending() < self.queue_len_max && session.queued().1 < bytes_max
    }

    /// Whether a dead letter of this size can return to the worker's queue, and neither displaces nor refuses a message.
    pub(crate) fn takes_retry(&self, session: &Session, bytes: usize) -> bool {
        let (len, queued_bytes) = session.queued();
        len == 0
            || (self.fill_percent(session) < RETRYING_PERCENT && queued_bytes + bytes < self.queue_bytes_max)
    }

    /// Whether messages for the worker with this session are to be refused.
    pub(crate) fn is_refusing(&self, session: &Session) -> bool {
        self.never_drops()
            && (REFUSING_PERCENT <= self.fill_percent(session) || self.bridge.is_behind(session.queued()))
    }
}
