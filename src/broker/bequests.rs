//! Wills for the case that a node dies: what the others are told of this node's clients, and those that this node
//! publishes in the place of a dead one.

use std::time::Instant;

use tracing::{debug, warn};

use super::Broker;
use super::client::{PendingWill, State};
use super::publish::Burst;
use crate::cluster::{Stamp, WillReplica};
use crate::seeded_bugs::{self, Bug};
use crate::session::{ClientId, Snapshot, Will};

impl State {
    /// What is left behind if this node dies now.
    fn bequest(&self, now: Instant) -> Option<WillReplica> {
        if self.ended || seeded_bugs::has(Bug::WillUntold) {
            return None;
        }
        let pending = self.pending_will.as_deref().and_then(|PendingWill { will, at }| Some((will, (*at)?)));
        let pending = pending.map(|(will, at)| (&**will, at.saturating_duration_since(now), true));
        let (will, wait, is_away): (&Will, _, _) =
            pending.or_else(|| self.session.armed_will().map(|(will, wait)| (will, wait, false)))?;
        Some(WillReplica { epoch: self.epoch, wait, is_away, bytes: Snapshot::encode_will(now, will) })
    }
}

impl Broker {
    /// Tells the others what the client leaves behind, after it may have changed. Not to be called with the client's
    /// lock held.
    pub(super) fn tell_will(&self, now: Instant, client: &ClientId) {
        let Some(cluster) = self.cluster.as_ref().filter(|cluster| cluster.takeover().moves_sessions())
        else {
            return;
        };
        // So that what was found last is told last.
        let _turn = self.will_turn.lock();
        cluster.wills().replicate(client, self.bequest_of(now, client));
    }

    pub(super) fn bequest_of(&self, now: Instant, client: &ClientId) -> Option<WillReplica> {
        let known = self.client(client.as_str());
        let bequest = known.and_then(|client| client.with_state(|state| state.bequest(now)));
        bequest.or_else(|| self.bequest_of_last_will(now, client))
    }

    /// Publishes the Will of another node's client.
    pub(super) fn publish_bequest(&self, now: Instant, client: &ClientId, bytes: &[u8]) {
        let mut snapshot = Snapshot::default();
        let will = snapshot.take_piece(now, bytes).ok().and(snapshot.will);
        let Some((will, _)) = will else {
            warn!(%client, "a Will that another node entrusted is malformed");
            return;
        };
        let mut burst = Burst::default();
        self.publish_will(now, client, &will, &mut burst);
        self.flush(&mut burst);
    }

    /// The Will was published elsewhere, while this node was cut off.
    pub(super) fn disarm(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        self.void_last_will_before(now, client, epoch);
        if let Some(found) = self.client(client.as_str()) {
            found.with_state(|state| {
                if !state.ended && state.epoch == epoch {
                    debug!(%client, "the Will was published elsewhere");
                    self.take_will(state);
                    state.session.disarm_will();
                    state.on_other_head();
                }
            });
        }
        self.tell_will(now, client);
    }
}
