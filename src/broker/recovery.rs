//! What the store had when the node started: sessions with their subscriptions and messages, retained messages, and
//! those that wait for their time.

use std::sync::Arc;
use std::time::Instant;

use dashmap::Entry;
use tracing::info;

use super::Broker;
use super::client::Client;
use super::keeping::Kept;
use super::moving::end_of;
use super::timers::Due;
use crate::cluster::{NodeId, Stamp};
use crate::metrics::{Arrival, DropReason};
use crate::session::Session;
use crate::storage::{self, Recovered, RecoveredSession, Store};

impl Broker {
    /// Takes back what the node had before it stopped. To be called before anybody can connect.
    pub fn recover(&self, now: Instant, recovered: Recovered) {
        let Some(store) = &self.store else { return };
        let _turn = self.turn();
        let Recovered {
            read_at,
            sessions,
            retained,
            delayed,
            spooled,
            taken,
            wanted,
            bans,
            last_wills,
            spent_wills,
        } = recovered;
        if let Some(read_at) = read_at {
            self.wall_clock.start(now, read_at);
        }
        self.recover_bans(bans);
        self.recover_entrusted(spooled, taken, wanted);
        let (sessions_len, retained_len, delayed_len) = (sessions.len(), retained.len(), delayed.len());
        for (topic, stamp, message) in retained {
            let stamp = self.cluster.as_ref().map(|cluster| {
                // What was written by a node that stood alone is older than everything else.
                let stamp = stamp.map_or(Stamp { time: 1, node: cluster.identity().id }, cluster_stamp);
                cluster.context().recover_stamp(stamp)
            });
            self.retained.recover(now, &topic, stamp, message);
        }
        self.count_retained();
        self.retained.tell_if_beyond_limits();
        self.recover_delayed(delayed);
        // Of two of one client the newer one counts.
        for session in sessions.into_iter().rev() {
            self.recover_session(now, store, session);
        }
        self.recover_spent_wills(spent_wills);
        let wills_len = last_wills.len();
        self.recover_last_wills(now, store, last_wills);
        info!(
            sessions = sessions_len,
            retained = retained_len,
            delayed = delayed_len,
            wills = wills_len,
            "read what the data directory has"
        );
    }

    fn recover_session(&self, now: Instant, store: &Arc<Store>, recovered: RecoveredSession) {
        let RecoveredSession { number, client: id, epoch, clean_since, ends, will: will_planned, .. } =
            recovered;
        let (mut snapshot, places) = (recovered.snapshot, recovered.places);
        let recover =
            |stamp| self.cluster.as_ref().map_or(stamp, |cluster| cluster.context().recover_stamp(stamp));
        let epoch = recover(cluster_stamp(epoch));
        let will = snapshot.will.take();
        // Its client may come back, and other nodes may have published its Will. One whose client was away comes in its time.
        let is_asked = will.is_some() && (self.cluster.is_some() || will_planned.is_none());
        // A session that is over by now goes on for as long as its Will has to wait.
        let least = if is_asked { now + self.sessions_settings.will_after_restart } else { now };
        let ends_at = end_of(now, &snapshot).map(|at| at.max(least));
        if snapshot.is_doubted() {
            self.note_doubt();
        }
        let subscriptions = snapshot.subscriptions.clone();
        let outstanding = std::mem::take(&mut snapshot.outstanding);
        let session = Session::from_snapshot(id.clone(), snapshot, &self.away_limits);
        let kept = Kept::new(store, Some(number), self.sessions_settings.queue_memory_max);
        let client = Arc::new(Client::new(session, Some(kept), &self.metrics));
        let is_listed = match self.clients.entry(id.clone()) {
            Entry::Occupied(_) => false,
            Entry::Vacant(place) => {
                place.insert(Arc::clone(&client));
                true
            }
        };
        if !is_listed {
            client.with_state(|state| {
                let pending = state.session.pending();
                state.waiting.account().add(Arrival::Recovered, pending);
                state.waiting.on_dropped(DropReason::SessionEnded, pending);
                state.ended = true;
            });
            return;
        }
        let generation = client.with_state(|state| {
            state.epoch = epoch;
            state.clean_since = clean_since.map(cluster_stamp).map(recover).map(Box::new);
            state.ends_at = ends_at;
            state.waiting.account().add(Arrival::Recovered, state.session.pending());
            if let Some((will, left)) = will {
                self.keep_will(state, will, now.checked_add(left).map(|at| at.max(least)));
            }
            state.generation
        });
        if let Some(cluster) = &self.cluster {
            cluster.session_registry().note_session(&id, epoch);
        }
        self.metrics.sessions.inc();
        self.subscribe_again(&client, &subscriptions);
        client.with_state(|state| state.session.resume_changes(&places));
        self.resume_replays(now, &client, outstanding);
        if ends.is_none() && will_planned.is_none() {
            self.set_timers(&client, generation);
        }
        for (due, planned) in [(Due::Will, will_planned), (Due::SessionEnd, ends)] {
            if let Some(planned) = planned {
                self.plan_end_of_away(&client, generation, due, planned, least);
            }
        }
        self.tell_will(now, &id);
    }
}

pub(super) fn cluster_stamp(stamp: storage::Stamp) -> Stamp {
    Stamp { time: stamp.time, node: NodeId::new(stamp.node) }
}
