//! The table of the queues to all peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::metrics::Metrics;
use parking_lot::Mutex;

use super::peer_queue::{PeerQueue, QueueLimits};
use crate::node_id::NodeId;

/// The queue of each peer, with or without a link to it.
pub(crate) struct PeerQueues {
    queues: Mutex<BTreeMap<NodeId, Arc<PeerQueue>>>,
    /// Number of congested queues to peers.
    congested: Arc<AtomicUsize>,
    incarnation: u64,
    limits: QueueLimits,
    metrics: Arc<Metrics>,
}

impl PeerQueues {
    pub(crate) fn new(incarnation: u64, limits: QueueLimits, metrics: Arc<Metrics>) -> Self {
        Self { queues: Mutex::default(), congested: Arc::default(), incarnation, limits, metrics }
    }

    /// Returns the peer queue, creating it if needed. Independent of the link.
    pub(crate) fn get_or_create(&self, peer: NodeId) -> Arc<PeerQueue> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(peer).or_insert_with(|| {
            Arc::new(PeerQueue::new(peer, self.incarnation, self.limits, &self.metrics, &self.congested))
        });
        Arc::clone(queue)
    }

    pub(crate) fn get(&self, peer: NodeId) -> Option<Arc<PeerQueue>> {
        self.queues.lock().get(&peer).map(Arc::clone)
    }

    pub(crate) fn all(&self) -> Vec<Arc<PeerQueue>> {
        self.queues.lock().values().map(Arc::clone).collect()
    }

    /// Takes a peer's queue out of the table, unless it records messages that were received from the peer. Returns it in both cases.
    pub(crate) fn retire(&self, peer: NodeId) -> Option<Arc<PeerQueue>> {
        let mut queues = self.queues.lock();
        // Keep the receive position, to deduplicate the peer's spooled messages if it returns.
        match queues.get(&peer).is_some_and(|queue| queue.incoming.watermarks().0 == LogPosition::default()) {
            true => queues.remove(&peer),
            false => queues.get(&peer).map(Arc::clone),
        }
    }

    /// The number of queue limits that publishers wait for.
    pub(crate) fn congested(&self) -> &Arc<AtomicUsize> {
        &self.congested
    }
}
