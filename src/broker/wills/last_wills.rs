//! Recovered Wills of non-persistent sessions. Each Will is stored while its client is connected, so it
//! survives a crash of the node. After the restart it is delayed, because the client may reconnect or a peer
//! may have published it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flockmq_cluster::{Stamp, WillReplica};
use flockmq_mqtt::session::{ClientId, Mountpoint, Snapshot, Will};
use flockmq_runtime::debug;
use flockmq_storage::{LastWill, Store, WillWrite, Write};
use parking_lot::Mutex;

use super::{WillDate, Wills};
use crate::clients::{Burst, Client};

/// Minimum delay between catching up with the cluster and publishing the Wills of an earlier incarnation:
/// peers may be about to publish them.
const PEERS_PAUSE: Duration = Duration::from_secs(5);

/// The Wills that the store had when the node started.
#[derive(Default)]
pub(super) struct LastWills {
    waiting: Mutex<BTreeMap<ClientId, RecoveredWill>>,
    /// Whether no Wills are waiting. Read without the lock, written with it.
    is_over: AtomicBool,
}

struct RecoveredWill {
    /// Its number in the store.
    number: u64,
    /// When and where the client connected.
    epoch: Stamp,
    will: Box<Will>,
    /// When it is published.
    at: Instant,
}

impl LastWills {
    /// Takes out the client's Will if `is_void` says so of its epoch.
    fn take(&self, client: &ClientId, is_void: impl FnOnce(Stamp) -> bool) -> Option<RecoveredWill> {
        if self.is_over.load(Ordering::Acquire) {
            return None;
        }
        let mut waiting = self.waiting.lock();
        waiting.get(client).filter(|it| is_void(it.epoch))?;
        let taken = waiting.remove(client);
        self.is_over.store(waiting.is_empty(), Ordering::Release);
        taken
    }

    fn next_due(&self, now: Instant) -> Option<ClientId> {
        let waiting = self.waiting.lock();
        waiting.iter().find(|(_, it)| it.at <= now).map(|(client, _)| client.clone())
    }
}

impl Wills {
    /// Restores the Wills loaded from disk.
    pub(crate) fn recover_last_wills(&self, now: Instant, store: &Arc<Store>, wills: Vec<LastWill>) {
        let mut waiting = self.last_wills.waiting.lock();
        let at = now + self.clients.settings().will_after_restart;
        // If a client has two Wills, the newer one wins.
        for LastWill { number, client, epoch, snapshot } in wills.into_iter().rev() {
            let (mut epoch, Some((will, _))) = (Stamp::from(epoch), snapshot.will) else { continue };
            match waiting.entry(client) {
                Entry::Occupied(_) => _ = store.push(Write::Will(WillWrite::Over { number })),
                Entry::Vacant(place) => {
                    if let Some(cluster) = &self.context.cluster {
                        epoch = cluster.context().recover_stamp(epoch);
                        cluster.session_registry().note_session(place.key(), epoch);
                    }
                    place.insert(RecoveredWill { number, epoch, will, at });
                }
            }
        }
        self.last_wills.is_over.store(waiting.is_empty(), Ordering::Release);
        let clients: Vec<ClientId> = waiting.keys().cloned().collect();
        drop(waiting);
        clients.iter().for_each(|client| self.replicate(now, client));
    }

    /// Whether a recovered Will of this name waits, and is of another tenant than `mountpoint`.
    pub(crate) fn is_last_will_of_another(&self, client: &ClientId, mountpoint: Option<&Mountpoint>) -> bool {
        let differs = |it: &RecoveredWill| Mountpoint::differ(it.will.mountpoint(), mountpoint);
        !self.last_wills.is_over.load(Ordering::Acquire)
            && self.last_wills.waiting.lock().get(client).is_some_and(differs)
    }

    /// Cancels a recovered Will because its client has reconnected to this node.
    pub(crate) fn void_last_will(&self, client: &ClientId) {
        if let Some(will) = self.last_wills.take(client, |_| true) {
            self.forget_last_will(&will);
        }
    }

    /// Cancels a recovered Will that is not newer than `epoch`: another node has seen the client's session
    /// under that epoch, or has published the Will.
    pub(crate) fn void_last_will_before(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        if let Some(will) = self.last_wills.take(client, |own| own <= epoch) {
            debug!(%client, "the client has since connected to another node, or its Will was published there");
            self.forget_last_will(&will);
            self.on_session_gone(now, client, will.epoch);
        }
    }

    fn forget_last_will(&self, will: &RecoveredWill) {
        if let Some(store) = &self.context.store {
            store.push(Write::Will(WillWrite::Over { number: will.number }));
        }
    }

    /// Returns the replica of a recovered Will, for peers to publish if this node dies again.
    pub(super) fn replica_of_last_will(&self, now: Instant, client: &ClientId) -> Option<WillReplica> {
        if self.last_wills.is_over.load(Ordering::Acquire) {
            return None;
        }
        let waiting = self.last_wills.waiting.lock();
        let RecoveredWill { epoch, will, at, .. } = waiting.get(client)?;
        let least = if self.may_publish_late_wills(now) { Duration::ZERO } else { PEERS_PAUSE };
        let wait = at.saturating_duration_since(now).max(least);
        Some(WillReplica { epoch: *epoch, wait, is_away: true, bytes: Snapshot::encode_will(now, will) })
    }

    /// Clients whose Wills wait, and their epochs.
    pub(crate) fn last_wills(&self) -> Vec<(ClientId, Stamp)> {
        self.last_wills.waiting.lock().iter().map(|(client, it)| (client.clone(), it.epoch)).collect()
    }

    /// Whether the Wills of an earlier incarnation may be published. Until then a peer may publish them, or
    /// may have done so without reporting it yet.
    fn may_publish_late_wills(&self, now: Instant) -> bool {
        let is_settled = |since: &Instant| PEERS_PAUSE <= now.saturating_duration_since(*since);
        self.context.cluster.is_none() || self.catch_up.done_at().is_some_and(is_settled)
    }

    /// Whether the client has a recovered Will that may not be published yet.
    pub(crate) fn is_early_for_will(&self, now: Instant, client: &Client) -> bool {
        !self.may_publish_late_wills(now)
            && client.with_state(|state| state.rare.pending_will.is_some() && !state.has_been_connected())
    }

    /// Publishes the Wills of clients that did not reconnect in time. Returns true if more are due.
    pub(crate) fn publish_last_wills(&self, now: Instant, burst: &mut Burst) -> bool {
        if self.last_wills.is_over.load(Ordering::Acquire) || !self.may_publish_late_wills(now) {
            return false;
        }
        while let Some(client) = self.last_wills.next_due(now) {
            if burst.is_spent() {
                return true;
            }
            self.publish_last_will(now, &client, burst);
        }
        false
    }

    /// Publishes all recovered Wills at shutdown, due or not, since the node may never return. If peers may
    /// still publish them or may have done so, leaves them for the next start.
    pub(crate) fn publish_all_last_wills(&self, now: Instant, burst: &mut Burst) {
        if !self.may_publish_late_wills(now) {
            return;
        }
        for (client, _) in self.last_wills() {
            self.publish_last_will(now, &client, burst);
        }
    }

    fn publish_last_will(&self, now: Instant, client: &ClientId, burst: &mut Burst) {
        if let Some(will) = self.last_wills.take(client, |_| true) {
            self.publish(now, client, will.epoch, &will.will, WillDate::Connect, burst);
            self.forget_last_will(&will);
            self.on_session_gone(now, client, will.epoch);
        }
    }
}
