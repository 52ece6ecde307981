//! The Wills that this node has published while it was cut off from the larger side of the cluster.
//!
//! That side keeps its subscribers after the heal, so they must get each of these Wills, and only once. After a long cut the
//! holders have published them. After a short one they have not, and this node has dropped its own messages when it declared
//! the peers down. So it asks each returning peer to publish the replicas that it still holds.
//!
//! The request also tells the peer that this side has had the Will, as *done* does in the other direction. Each side then
//! leaves its own message out of the sessions that it has taken over from the other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flockmq_mqtt::session::ClientId;

use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Maximum number of recorded Wills. The first ones are kept, because only connections from before the cut have replicas.
const WILLS_MAX: usize = 1 << 16;
/// The time for which the records outlast the return of the last peer, in case a connection breaks again.
const LINGER: Duration = Duration::from_secs(30);
/// The time within which a peer returns if the cut has healed just as it was declared down.
const NEAR_MISS_MAX: Duration = Duration::from_secs(5);

/// The Wills that some peers may have missed.
#[derive(Debug, Default)]
pub(super) struct Missed {
    /// The client and the epoch of each Will.
    wills: BTreeSet<(ClientId, Stamp)>,
    /// The peers that were declared down, each with the time of its return.
    peers: BTreeMap<NodeId, Option<Instant>>,
    /// The time at which the last of them was declared down.
    cut_at: Option<Instant>,
}

impl Missed {
    /// Whether a Will that is published now misses a peer.
    pub(super) fn is_recording(&self) -> bool {
        self.peers.values().any(Option::is_none)
    }

    /// Whether the published Wills must be kept, because a peer that has only just been declared down may return without them.
    pub(super) fn keeps_wills(&self, now: Instant) -> bool {
        self.is_recording() && self.cut_at.is_some_and(|at| now < at + NEAR_MISS_MAX)
    }

    /// Whether the cut has healed before this node could declare more than half of these members down. The others have then
    /// received its messages, and their replicas are revoked.
    pub(super) fn is_near_miss(&self, members: usize) -> bool {
        2 * self.peers.len() <= members
    }

    pub(super) fn on_cut_off_from(&mut self, now: Instant, peer: NodeId) {
        self.cut_at = Some(now);
        self.peers.insert(peer, None);
    }

    pub(super) fn add(&mut self, client: &ClientId, epoch: Stamp) {
        if self.wills.len() < WILLS_MAX {
            self.wills.insert((client.clone(), epoch));
        }
    }

    /// Handles a new connection to a peer. Returns the Wills that it may have missed.
    pub(super) fn on_open(&mut self, now: Instant, peer: NodeId) -> Vec<(ClientId, Stamp)> {
        let Some(returned_at) = self.peers.get_mut(&peer) else { return Vec::new() };
        *returned_at = Some(now);
        self.wills.iter().cloned().collect()
    }

    /// Handles a peer that cannot be asked, because its process has ended or its release is too old.
    pub(super) fn forget_peer(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Forgets the Wills once all peers have been back for a while. Call periodically.
    pub(super) fn expire(&mut self, now: Instant) {
        self.peers.retain(|_, returned_at| returned_at.is_none_or(|at| now < at + LINGER));
        if self.peers.is_empty() {
            self.wills.clear();
        }
    }
}
