//! The replicas that this node keeps as a standby.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::session_log::Replica;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;
use parking_lot::Mutex;

use crate::context::Context;
use crate::frame::FrameError;
use crate::node_id::NodeId;
use crate::standby::frame::{Assembly, Piece, Progress};

/// A node and its incarnation.
pub(super) type Life = (NodeId, u64);

/// The standby's driver.
pub(super) struct Replicas {
    context: Arc<Context>,
    held: Mutex<BTreeMap<Life, Held>>,
}

#[derive(Default)]
struct Held {
    stream: u64,
    /// The last batch that was applied.
    through: u64,
    replica: Replica,
    assembly: Assembly,
    is_refused: bool,
}

impl Replicas {
    pub(super) fn new(context: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self { context: Arc::clone(context), held: Mutex::default() })
    }

    /// Takes a piece of an owner's log. Returns true if the owner must be told the progress.
    pub(super) fn on_piece(
        &self,
        owner: Life,
        stream: u64,
        before: u64,
        piece: Piece,
    ) -> Result<bool, FrameError> {
        // Declared before the lock, so that a large replica is freed after it.
        let mut _dropped = None;
        let mut all = self.held.lock();
        if before == 0 && all.get(&owner).is_none_or(|held| held.stream < stream) {
            _dropped = all.insert(owner, Held { stream, ..Held::default() });
        }
        let others: usize =
            all.iter().filter(|(life, _)| **life != owner).map(|(_, held)| held.bytes()).sum();
        // Any other piece is a repetition, or belongs to a replica that is gone.
        let is_next = |held: &&mut Held| (held.stream, held.through) == (stream, before) && !held.is_refused;
        let Some(held) = all.get_mut(&owner).filter(is_next) else { return Ok(false) };
        let number = piece.number;
        if let Some(batch) = held.assembly.add(piece)? {
            if let Err(error) = held.replica.apply(now(), &batch) {
                warn!(owner = self.context.name_of(owner.0), %error, "the replica of a node is dropped");
                self.context.count_rejected("mesh_log");
                _dropped = Some(held.refuse());
                return Ok(true);
            }
            held.through = number;
        }
        let bytes_max = self.context.settings.copy_bytes_max;
        if bytes_max < others + held.bytes() {
            warn!(
                owner = self.context.name_of(owner.0),
                bytes_max, "the replica of a node is dropped: raise sessions.max_copy_bytes"
            );
            self.context.copies_counters.refused.inc();
            _dropped = Some(held.refuse());
        }
        Ok(held.through == number || held.is_refused)
    }

    /// The report for an owner.
    pub(super) fn progress(&self, owner: Life) -> Progress {
        let none = Progress { life: owner.1, ..Progress::default() };
        self.held.lock().get(&owner).map_or(none, |Held { stream, through, replica, is_refused, .. }| {
            Progress {
                stream: *stream,
                through: *through,
                is_full: replica.is_full(),
                is_refused: *is_refused,
                ..none
            }
        })
    }

    /// The owners, each with the last batch if the replica is full.
    pub(super) fn owners(&self) -> Vec<(Life, Option<u64>)> {
        let all = self.held.lock();
        all.iter().map(|(owner, held)| (*owner, held.replica.is_full().then_some(held.through))).collect()
    }

    /// The last batch of a full replica.
    pub(super) fn through(&self, owner: Life) -> Option<u64> {
        self.held.lock().get(&owner).filter(|held| held.replica.is_full()).map(|held| held.through)
    }

    /// The owners whose full replicas have a session of this client.
    pub(super) fn owners_of(&self, client: &ClientId) -> Vec<Life> {
        let all = self.held.lock();
        all.iter()
            .filter(|(_, it)| it.replica.is_full() && it.replica.has(client))
            .map(|(owner, _)| *owner)
            .collect()
    }

    pub(super) fn discard(&self, owner: Life) {
        let _dropped = self.held.lock().remove(&owner);
    }

    /// Takes a full replica out, with its last batch. `announce` runs first, so that no question finds its sessions
    /// in neither place.
    pub(super) fn take(&self, owner: Life, announce: impl FnOnce(&Replica, u64)) -> Option<(Replica, u64)> {
        let mut all = self.held.lock();
        let held = all.get(&owner).filter(|held| held.replica.is_full())?;
        announce(&held.replica, held.through);
        all.remove(&owner).map(|held| (held.replica, held.through))
    }

    pub(super) fn update_metrics(&self) {
        let (all, metrics) = (self.held.lock(), &self.context.copies_counters);
        metrics.held_sessions.set(all.values().map(|held| held.replica.sessions()).sum::<usize>() as i64);
        metrics.held_bytes.set(all.values().map(Held::bytes).sum::<usize>() as i64);
    }
}

impl Held {
    fn bytes(&self) -> usize {
        self.replica.bytes() + self.assembly.len()
    }

    /// Gives the stream up, and returns what it held.
    fn refuse(&mut self) -> Self {
        std::mem::replace(self, Self { stream: self.stream, is_refused: true, ..Self::default() })
    }
}
