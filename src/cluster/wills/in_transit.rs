//! Keeps the replicas of a Will that its owner has published, until all peers have received the message.
//!
//! The message and the revocation take different connections. If the revocation went first and the owner then failed, some
//! nodes would never get the Will. The holders may thus publish it a second time, which [`super::WillId`] makes harmless.
//!
//! The Wills wait in rounds, so that one look at the links serves many of them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_mqtt::session::ClientId;

use super::WillReplica;
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The longest time for which a round waits for a peer that is alive and receives nothing.
pub(super) const ROUND_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum number of a client's earlier Wills that stay in its replica.
const EARLIER_MAX: usize = 8;
/// Memory overhead of an entry, in addition to the Will.
const OVERHEAD: usize = size_of::<Published>() + 64;

/// The state of this node's queue to a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueProgress {
    /// The number of the last entry.
    pub(super) last: u64,
    /// The peer has received every entry up to this number.
    pub(super) received: u64,
}

/// The Wills that this node has published, and that some peer may lack.
#[derive(Debug, Default)]
pub(super) struct InTransit {
    wills: BTreeMap<ClientId, Published>,
    bytes: usize,
    round: Option<Round>,
    /// The Wills whose clients have connected again, oldest first. Those beyond [`EARLIER_MAX`] have no bytes.
    earlier: BTreeMap<ClientId, Vec<Published>>,
}

/// The clients of the Wills that all peers have received.
#[derive(Debug, Default)]
pub(super) struct Received {
    /// Their replicas can be revoked.
    pub(super) last: Vec<ClientId>,
    /// Their replicas have earlier Wills that are no longer needed.
    pub(super) earlier: Vec<ClientId>,
}

#[derive(Debug)]
struct Published {
    /// Kept for a holder whose link is renewed.
    replica: WillReplica,
    /// Whether it was published before the current round began.
    is_in_round: bool,
}

#[derive(Debug)]
struct Round {
    /// The last entry of each peer's queue when the round began.
    awaited: BTreeMap<NodeId, u64>,
    deadline: Instant,
}

impl Published {
    fn cost(&self) -> usize {
        OVERHEAD + self.replica.bytes.len()
    }

    fn has_will(&self) -> bool {
        !self.replica.bytes.is_empty()
    }
}

impl Round {
    fn is_over(&self, now: Instant, queues: &BTreeMap<NodeId, QueueProgress>) -> bool {
        let is_pending = |(peer, entry): (&NodeId, &u64)| {
            queues.get(peer).is_some_and(|queue| queue.received < *entry && *entry <= queue.last)
        };
        self.deadline <= now || !self.awaited.iter().any(is_pending)
    }
}

impl InTransit {
    pub(super) fn is_empty(&self) -> bool {
        self.wills.is_empty() && self.earlier.is_empty()
    }

    pub(super) fn replica(&self, client: &ClientId) -> Option<&WillReplica> {
        self.wills.get(client).map(|published| &published.replica)
    }

    /// The Wills of the client's earlier connections that some peer may lack, oldest first.
    pub(super) fn earlier(&self, client: &ClientId) -> impl Iterator<Item = (Stamp, &[u8])> {
        let wills = self.earlier.get(client).into_iter().flatten().filter(|published| published.has_will());
        wills.map(|published| (published.replica.epoch, &published.replica.bytes[..]))
    }

    /// The client and the epoch of each Will.
    pub(super) fn connections(&self) -> impl Iterator<Item = (&ClientId, Stamp)> {
        let current = self.wills.iter().filter(|(_, published)| published.has_will());
        let earlier =
            self.earlier.iter().flat_map(|(client, wills)| wills.iter().map(move |will| (client, will)));
        current.chain(earlier).map(|(client, published)| (client, published.replica.epoch))
    }

    /// Adds a Will, unless all together would take more memory than `bytes_max`.
    pub(super) fn add(&mut self, client: &ClientId, replica: WillReplica, bytes_max: usize) {
        self.replace(client);
        let published = Published { replica, is_in_round: false };
        if self.bytes + published.cost() <= bytes_max {
            self.bytes += published.cost();
            self.wills.insert(client.clone(), published);
        }
    }

    /// Notes that a newer Will takes the place of the client's published one.
    pub(super) fn replace(&mut self, client: &ClientId) {
        let Some(mut published) = self.wills.remove(client) else { return };
        if !published.has_will() {
            self.bytes -= published.cost();
            return;
        }
        let earlier = self.earlier.entry(client.clone()).or_default();
        if EARLIER_MAX <= earlier.len() {
            self.bytes -= std::mem::take(&mut published.replica.bytes).len();
        }
        earlier.push(published);
    }

    /// Returns a replica with this epoch and no Will of its own, which carries the client's earlier Wills from now on. `None` if
    /// there are none.
    pub(super) fn keep_earlier(&mut self, client: &ClientId, epoch: Stamp) -> Option<WillReplica> {
        let is_in_round = self.earlier.get(client)?.last()?.is_in_round;
        let replica = WillReplica { epoch, wait: Duration::ZERO, is_away: false, bytes: Vec::new() };
        let published = Published { replica: replica.clone(), is_in_round };
        self.bytes += published.cost();
        self.wills.insert(client.clone(), published);
        Some(replica)
    }

    fn begin_round(&mut self, now: Instant, queues: &BTreeMap<NodeId, QueueProgress>) -> Round {
        for published in self.wills.values_mut().chain(self.earlier.values_mut().flatten()) {
            published.is_in_round = true;
        }
        let awaited = queues.iter().map(|(peer, queue)| (*peer, queue.last)).collect();
        Round { awaited, deadline: now + ROUND_TIME_MAX }
    }

    /// Removes the Wills that all of these peers have received, and returns their clients.
    pub(super) fn take_received(
        &mut self,
        now: Instant,
        queues: &BTreeMap<NodeId, QueueProgress>,
    ) -> Received {
        let mut received = Received::default();
        while !self.is_empty() {
            let round = self.round.take().unwrap_or_else(|| self.begin_round(now, queues));
            if !round.is_over(now, queues) {
                self.round = Some(round);
                return received;
            }
            for (client, published) in self.wills.extract_if(.., |_, published| published.is_in_round) {
                self.bytes -= published.cost();
                received.last.push(client);
            }
            self.earlier.retain(|client, wills| {
                let freed: usize =
                    wills.extract_if(.., |will| will.is_in_round).map(|will| will.cost()).sum();
                if 0 < freed {
                    self.bytes -= freed;
                    received.earlier.push(client.clone());
                }
                !wills.is_empty()
            });
        }
        self.round = None;
        received
    }
}
