//! A node's failure domains, over which the copies of sessions are spread.

use std::sync::Arc;

use flockmq_mqtt::seeded_bugs::{self, Bug};

use crate::hash::{FNV_OFFSET, fnv};

/// The zone and the host of a node. An unknown one is shared with no other node.
#[derive(Clone, Debug, Default)]
pub(super) struct Location {
    zone: Option<Arc<str>>,
    /// A hash of the host in the node's address.
    host: Option<u64>,
}

impl Location {
    /// Takes `node.zone` and the advertised `host:port`.
    pub(super) fn new(zone: Option<Arc<str>>, address: &str) -> Self {
        let host = address.rsplit_once(':').map(|(host, _)| fnv(FNV_OFFSET, host.as_bytes()));
        Self { zone, host }
    }

    pub(super) fn shares_zone(&self, other: &Self) -> bool {
        self.zone.is_some() && self.zone == other.zone && !seeded_bugs::has(Bug::ZoneIgnored)
    }

    pub(super) fn shares_host(&self, other: &Self) -> bool {
        self.host.is_some() && self.host == other.host
    }
}
