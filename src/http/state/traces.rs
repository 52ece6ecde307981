//! The tracer, and what this node knows of its peers' parts in the traces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::NodeId;
use flockmq_runtime::trace::Tracer;
use flockmq_runtime::trace::merge::Offset;
use parking_lot::Mutex;

#[derive(Clone)]
pub(crate) struct TraceState {
    pub(crate) tracer: Arc<Tracer>,
    /// The last measurement of each peer's clock, and its time.
    pub(crate) offsets: Arc<Mutex<BTreeMap<NodeId, (Offset, Instant)>>>,
    /// The peers that have been notified of each trace that this node has started for the whole cluster.
    pub(crate) notified: Arc<Mutex<BTreeMap<u64, BTreeSet<NodeIncarnation>>>>,
}

type NodeIncarnation = (NodeId, u64);

impl TraceState {
    pub(crate) fn new(tracer: Arc<Tracer>) -> Self {
        Self { tracer, offsets: Arc::default(), notified: Arc::default() }
    }
}
