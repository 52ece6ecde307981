//! Recovery at startup: restores sessions with their subscriptions and messages, retained messages and
//! delayed messages from the store.

mod adopted;
mod restored;

use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::Stamp;
use flockmq_mqtt::session::Session;
use flockmq_runtime::info;
use flockmq_runtime::metrics::{Arrival, DropReason};
use flockmq_storage::{Recovered, RecoveredSession, Store};

use super::bans::Bans;
use super::clients::{Client, Clients, Due, Kept, end_of};
use super::context::Context;
use super::persistence::{DiskSpool, WallClock};
use super::publish::DelayedMessages;
use super::retained::Retained;
use super::subscribe::{Replayer, SubscribeHandler};
use super::takeover::{DedupWindow, LateMessages};
use super::wills::Wills;

/// Hands the contents of the data directory to the features that own them.
pub struct Recovery {
    context: Context,
    retained: Arc<Retained>,
    clients: Arc<Clients>,
    wall_clock: Arc<WallClock>,
    spool: Arc<DiskSpool>,
    bans: Arc<Bans>,
    replayer: Arc<Replayer>,
    subscribe: Arc<SubscribeHandler>,
    delayed: Arc<DelayedMessages>,
    wills: Arc<Wills>,
    dedup_window: Arc<DedupWindow>,
    late_messages: Arc<LateMessages>,
}

impl Recovery {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it calls")]
    pub(super) fn new(
        context: &Context,
        retained: &Arc<Retained>,
        clients: &Arc<Clients>,
        wall_clock: &Arc<WallClock>,
        spool: &Arc<DiskSpool>,
        bans: &Arc<Bans>,
        replayer: &Arc<Replayer>,
        subscribe: &Arc<SubscribeHandler>,
        delayed: &Arc<DelayedMessages>,
        wills: &Arc<Wills>,
        dedup_window: &Arc<DedupWindow>,
        late_messages: &Arc<LateMessages>,
    ) -> Self {
        Self {
            context: context.clone(),
            retained: Arc::clone(retained),
            clients: Arc::clone(clients),
            wall_clock: Arc::clone(wall_clock),
            spool: Arc::clone(spool),
            bans: Arc::clone(bans),
            replayer: Arc::clone(replayer),
            subscribe: Arc::clone(subscribe),
            delayed: Arc::clone(delayed),
            wills: Arc::clone(wills),
            dedup_window: Arc::clone(dedup_window),
            late_messages: Arc::clone(late_messages),
        }
    }

    /// Restores the persisted state. Must be called before clients can connect.
    pub fn recover(&self, now: Instant, recovered: Recovered) {
        let Some(store) = self.context.disk() else { return };
        let _transaction = self.context.transaction();
        let Recovered {
            read_at,
            sessions,
            retained,
            delayed,
            spooled,
            overflow,
            taken,
            wanted,
            bans,
            last_wills,
            spent_wills,
            ..
        } = recovered;
        if let Some(read_at) = read_at {
            self.wall_clock.start(now, read_at);
        }
        self.bans.recover(bans);
        self.spool.recover(spooled, overflow, taken, wanted);
        let (sessions_len, retained_len, delayed_len) = (sessions.len(), retained.len(), delayed.len());
        for (topic, stamp, message) in retained {
            let stamp = self.context.cluster.as_ref().map(|cluster| {
                // A message written by a standalone node counts as older than any other.
                let stamp = stamp.map_or(Stamp { time: 1, node: cluster.identity().id }, Stamp::from);
                cluster.context().recover_stamp(stamp)
            });
            self.retained.recover(now, &topic, stamp, message);
        }
        self.retained.update_gauges();
        self.retained.tell_if_beyond_limits();
        self.delayed.recover(delayed);
        // If a client has two sessions, the newer one wins.
        for session in sessions.into_iter().rev() {
            self.recover_session(now, store, session);
        }
        self.spool.recover_spent_wills(spent_wills);
        let wills_len = last_wills.len();
        self.wills.recover_last_wills(now, store, last_wills);
        info!(
            sessions = sessions_len,
            retained = retained_len,
            delayed = delayed_len,
            wills = wills_len,
            "loaded the data directory"
        );
    }

    fn recover_session(&self, now: Instant, store: &Arc<Store>, recovered: RecoveredSession) {
        let RecoveredSession { number, client: id, epoch, clean_since, ends, will: will_planned, .. } =
            recovered;
        let (mut snapshot, places) = (recovered.snapshot, recovered.places);
        let recover = |stamp| {
            self.context.cluster.as_ref().map_or(stamp, |cluster| cluster.context().recover_stamp(stamp))
        };
        let epoch = recover(Stamp::from(epoch));
        let will = snapshot.will.take();
        // Delay the Will: the client may reconnect, or a peer may have published it. On a standalone node,
        // the Will of a client that was already offline keeps its due time.
        let is_asked = will.is_some() && (self.context.cluster.is_some() || will_planned.is_none());
        // An already expired session is kept for as long as its Will is delayed.
        let least = if is_asked { now + self.clients.settings().will_after_restart } else { now };
        let ends_at = end_of(now, &snapshot).map(|at| at.max(least));
        if snapshot.is_widened() {
            self.dedup_window.on_widened();
        }
        let subscriptions = snapshot.subscriptions.clone();
        let outstanding = std::mem::take(&mut snapshot.outstanding);
        let session = Session::from_snapshot(id.clone(), snapshot, &self.clients.limits_of(&id));
        let kept = Kept::new(store, Some(number), self.clients.settings().queue_memory_max);
        let client = Arc::new(Client::new(session, Some(kept), &self.context.metrics));
        if !self.clients.insert(&client) {
            client.with_state(|state| {
                let pending = state.session.pending();
                state.queue_metrics.account().add(Arrival::Recovered, pending);
                state.queue_metrics.on_dropped(DropReason::SessionEnded, pending);
                state.ended = true;
                drop(state.session.take_steps());
            });
            return;
        }
        let generation = client.with_state(|state| {
            state.epoch = epoch;
            state.set_clean_since(clean_since.map(Stamp::from).map(recover));
            state.rare.ends_at = ends_at;
            state.queue_metrics.account().add(Arrival::Recovered, state.session.pending());
            if let Some((will, left)) = will {
                self.wills.keep_pending(state, will, now.checked_add(left).map(|at| at.max(least)));
            }
            state.generation
        });
        if let Some(cluster) = &self.context.cluster {
            cluster.session_registry().note_session(&id, epoch);
        }
        self.context.metrics.sessions.inc();
        self.subscribe.subscribe_again(&client, &subscriptions);
        client.with_state(|state| state.session.resume_changes(&places));
        self.replayer.resume(now, &client, outstanding);
        if ends.is_none() && will_planned.is_none() {
            self.clients.set_timers(&client, generation);
        }
        for (due, planned) in [(Due::Will, will_planned), (Due::SessionEnd, ends)] {
            if let Some(planned) = planned {
                self.wall_clock.plan_end_of_away(&client, generation, due, planned, least);
            }
        }
        self.wills.replicate(now, &id);
    }

    /// Reschedules the recovered deadlines if the wall clock has jumped. Call before
    /// [`Broker::on_tick`](crate::Broker::on_tick).
    pub fn on_wall_clock(&self, now: Instant, unix_ms: u64) {
        let Some(jump) = self.wall_clock.take_jump(now, unix_ms) else { return };
        self.retained.on_jump(jump);
        self.delayed.on_jump(jump);
        self.bans.on_jump(jump);
        if let Some(cluster) = &self.context.cluster {
            cluster.forwarding().plan_spool_anew(&|at| jump.plan(at), &|message| jump.redate(message));
        }
        self.wall_clock.plan_sessions_anew(jump);
    }
}
