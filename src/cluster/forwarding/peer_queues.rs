//! The table of the queues to all peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;

use super::congestion::Congestion;
use super::peer_queue::PeerQueue;
use super::spool::Spool;
use crate::cluster::node_id::NodeId;
use crate::log_position::LogPosition;
use crate::metrics::{Account, Metrics, Place};

/// The queue of each peer, with or without a link to it.
pub(in crate::cluster) struct PeerQueues {
    /// The peer queues for spooled messages. They outlive the links.
    queues: Mutex<BTreeMap<NodeId, Arc<PeerQueue>>>,
    /// Number of congested queues to peers.
    congested: Arc<AtomicUsize>,
    incarnation: u64,
    spool_bytes_max: usize,
    metrics: Arc<Metrics>,
}

impl PeerQueues {
    pub(in crate::cluster) fn new(incarnation: u64, spool_bytes_max: usize, metrics: Arc<Metrics>) -> Self {
        Self { queues: Mutex::default(), congested: Arc::default(), incarnation, spool_bytes_max, metrics }
    }

    /// Returns the peer queue, creating it if needed. Independent of the link.
    pub(in crate::cluster) fn get_or_create(&self, peer: NodeId) -> Arc<PeerQueue> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(peer).or_insert_with(|| {
            let spool = Spool::new(self.incarnation, self.spool_bytes_max);
            let congestion = Congestion::new(self.spool_bytes_max, Arc::clone(&self.congested));
            Arc::new(PeerQueue::new(peer, spool, Account::new(&self.metrics, Place::Spools), congestion))
        });
        Arc::clone(queue)
    }

    pub(in crate::cluster) fn get(&self, peer: NodeId) -> Option<Arc<PeerQueue>> {
        self.queues.lock().get(&peer).map(Arc::clone)
    }

    pub(in crate::cluster) fn all(&self) -> Vec<Arc<PeerQueue>> {
        self.queues.lock().values().map(Arc::clone).collect()
    }

    /// Takes a peer's queue out of the table, unless it records messages that were received from the peer. Returns it in both cases.
    pub(in crate::cluster) fn retire(&self, peer: NodeId) -> Option<Arc<PeerQueue>> {
        let mut queues = self.queues.lock();
        // Keep the receive position, to deduplicate the peer's spooled messages if it returns.
        match queues.get(&peer).is_some_and(|queue| queue.standing().0 == LogPosition::default()) {
            true => queues.remove(&peer),
            false => queues.get(&peer).map(Arc::clone),
        }
    }

    /// The number of outboxes and spools that publishers wait for.
    pub(in crate::cluster) fn congested(&self) -> &Arc<AtomicUsize> {
        &self.congested
    }
}
