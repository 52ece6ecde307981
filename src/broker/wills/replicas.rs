//! Will replication: sends the Wills of this node's clients to peers, and publishes the Wills of a dead
//! node's clients.

use std::time::Instant;

use flockmq_cluster::{HeldWill, Stamp, WillId, WillReplica};
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_runtime::{debug, warn};

use super::Wills;
use crate::clients::Burst;
use crate::retained::Backdate;

impl Wills {
    /// Replicates the client's Will after a possible change. Must not be called with the client's lock held.
    pub(crate) fn replicate(&self, now: Instant, client: &ClientId) {
        let Some(cluster) = self.replicating_cluster() else { return };
        // Serialize reading and sending, so that the latest state is replicated last.
        let _guard = self.replication_lock.lock();
        cluster.wills().replicate(client, self.replica_of(now, client));
        if self.presence.is_on {
            cluster.wills().replicate_presence(client, self.presence.record_of(client));
        }
    }

    pub(crate) fn replica_of(&self, now: Instant, client: &ClientId) -> Option<WillReplica> {
        let known = self.clients.get(client.as_str());
        let will_replica = known.and_then(|client| client.with_state(|state| state.will_replica(now)));
        will_replica.or_else(|| self.replica_of_last_will(now, client))
    }

    /// Publishes the Will of another node's client.
    pub(crate) fn publish_replica(
        &self,
        now: Instant,
        client: &ClientId,
        bytes: &[u8],
        origin: Option<HeldWill>,
    ) {
        let mut snapshot = Snapshot::default();
        let will = snapshot.take_piece(now, bytes).ok().and(snapshot.will);
        let Some((will, _)) = will else {
            warn!(%client, "a Will replica from another node is malformed");
            return;
        };
        let mut burst = Burst::default();
        let id = origin.map(|origin| origin.id);
        // A repair may have brought the owner's own retained Will, which no subscriber here has got yet. It must not count as
        // something that the client has retained since.
        let date = origin.and_then(|origin| origin.ended_by).map(|ended_by| {
            let repaired = self.retained.stamp_if_stored(&will.publication(now, client.as_str()));
            let (stamp, stored_epoch) = match repaired {
                Some(repaired) => (ended_by.max(repaired), None),
                None => (ended_by, origin.and_then(|origin| origin.stored_epoch)),
            };
            Backdate { stamp, is_epoch: false, stored_epoch }
        });
        self.send(now, client, &will, id, date, &mut burst);
        burst.flush(&self.context);
    }

    /// Makes sure that no subscriber gets a Will whose client has returned in time, although its owner may publish it.
    pub(crate) fn on_cancelled(&self, now: Instant, will: WillId) {
        self.fan_out.cancel_will(now, will);
    }

    /// Discards a Will that a peer published while this node was partitioned.
    pub(crate) fn disarm(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        self.void_last_will_before(now, client, epoch);
        if let Some(found) = self.clients.get(client.as_str()) {
            found.with_state(|state| {
                if !state.ended && state.epoch == epoch {
                    debug!(%client, "the Will was published elsewhere");
                    self.take_pending(state);
                    state.session.disarm_will();
                    state.on_other_head();
                }
            });
        }
        self.replicate(now, client);
    }
}
