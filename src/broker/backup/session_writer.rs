//! Installs the sessions of a backup, and fills their queues message by message, so that these spill as they grow.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_cluster::{NodeId, Stamp};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::session::{Copies, Crowding, Delivery, QueueRoom, Settings, Will};
use flockmq_storage::Moment;

use super::parts::Parts;
use super::record::{SavedCopy, SavedSession, time_until};
use super::step::LeftOut;
use crate::capture::WorkerAddress;
use crate::clients::{Client, Due};

/// A limit that no queue reaches, and to which others can be added.
const UNLIMITED: usize = usize::MAX / 4;

/// The sessions of a restore.
#[derive(Default)]
pub(super) struct SessionWriter {
    /// The session that gets the next messages; `None` if it has expired.
    current: Option<Arc<Client>>,
    /// The limits under which the current session is filled, if it is a worker's. The command has checked the saved
    /// queue, which must fit also behind the worker's early messages and those that were in flight.
    lifted: Option<Arc<Settings>>,
    /// The Wills with their due times. They wait until their subscribers are restored too.
    wills: Vec<(Arc<Client>, Box<Will>, Option<Instant>)>,
}

impl SessionWriter {
    pub(super) fn begin(
        &mut self,
        parts: &Parts,
        at: Moment,
        saved: &SavedSession,
        left_out: &mut LeftOut,
    ) -> Result<(), String> {
        let (id, mut snapshot) = saved.parse(at)?;
        if snapshot.ends_in == Some(Duration::ZERO) {
            self.current = None;
            left_out.sessions += 1;
            left_out.queued += saved.copies().count() as u64;
            return Ok(());
        }
        self.current = parts.clients.find(&id);
        self.lifted = saved.is_worker().then(|| lift(&parts.clients.limits_of(&id)));
        match &self.current {
            // The worker has used Packet Identifiers of its own, so messages in flight go back into the queue.
            Some(worker) if saved.is_worker() => {
                let is_paused = |it: &WorkerAddress| {
                    snapshot.subscriptions.iter().any(|subscription| subscription.filter == it.paused.filter)
                };
                if let Some(address) = WorkerAddress::parse(&saved.client).filter(is_paused) {
                    parts.capture.queues.set_mark(&address.paused, worker, true);
                }
                return saved.copies().try_for_each(|copy| self.append(at, copy, left_out));
            }
            Some(_) => {
                return Err(format!(
                    "the client {:?} is connected, and has a session in the backup",
                    saved.client
                ));
            }
            None => {}
        }
        let (will, subscriptions) = (snapshot.will.take(), snapshot.subscriptions.len());
        let epoch = parts.context.stamp().unwrap_or(Stamp { time: 0, node: NodeId::new(0) });
        let client = parts.takeover.adopt(at.now, &id, epoch, None, snapshot);
        parts.takeover.admit(at.now, &client);
        if client.with_state(|state| state.session.subscriptions().count()) < subscriptions {
            return Err(format!("another client has an exclusive subscription of {:?}", saved.client));
        }
        if let Some((will, delay)) = will {
            let left = saved.will_at.map_or(delay, |due| time_until(at, due));
            self.wills.push((Arc::clone(&client), will, at.now.checked_add(left)));
        }
        self.current = Some(client);
        Ok(())
    }

    pub(super) fn append(&self, at: Moment, saved: &SavedCopy, left_out: &mut LeftOut) -> Result<(), String> {
        let copy = saved.parse(at)?;
        let has_expired = copy.message.expires_at().is_some_and(|end| end <= at.now);
        let Some(client) = self.current.as_ref().filter(|_| !has_expired) else {
            left_out.queued += 1;
            return Ok(());
        };
        let delivery = Delivery {
            qos_max: copy.qos,
            retain: copy.retain,
            subscription_ids: &copy.subscription_ids,
            share: copy.share.as_ref(),
            receipt: None,
        };
        let appended = client.with_state(|state| {
            if state.rare.moving.is_some() {
                return Err("has moved to another node");
            }
            if state.ended {
                left_out.queued += 1;
                return Ok(());
            }
            let (session, out) = state.session_and_outbox();
            // The command has checked the node's total. Queues must not shrink as they come near it.
            out.set_queue_room(QueueRoom::Plenty);
            out.set_overflow_full(false);
            out.set_crowding(Crowding::default());
            let before = session.pending();
            let limits = Arc::clone(session.settings());
            // A queued QoS 0 message is restored whatever `mqtt.queue_qos0` is now, and may use all of the queue.
            let lifted = self
                .lifted
                .clone()
                .or_else(|| (copy.message.qos() == Qos::AtMostOnce).then(|| lift(&limits)));
            lifted.iter().for_each(|lifted| session.set_limits(lifted));
            session.deliver(at.now, &mut Copies::of(&copy.message, at.now).named(copy.id), &delivery, out);
            lifted.iter().for_each(|_| session.set_limits(&limits));
            // Bridges have heard of this message when it was first queued.
            drop(session.observations().map(std::mem::take));
            if before < session.pending() { Ok(()) } else { Err("has no room for its messages") }
        });
        client.flush();
        appended.map_err(|problem| format!("the session {:?} {problem}", client.id().as_str()))
    }

    /// Schedules the Wills as after a restart, so that their clients have time to connect.
    pub(super) fn schedule_wills(&mut self, parts: &Parts, now: Instant) {
        let earliest = now + parts.clients.settings().will_after_restart;
        for (client, will, due) in self.wills.drain(..) {
            let _transaction = parts.context.transaction();
            let due = due.map(|due| due.max(earliest));
            let generation = client.with_state(|state| {
                (state.is_here() && !state.has_been_connected()).then(|| {
                    parts.wills.keep_pending(state, will, due);
                    state.generation
                })
            });
            if let Some((generation, due)) = generation.zip(due) {
                parts.clients.schedule(due, &client, generation, Due::Will);
                parts.wills.replicate(now, client.id());
            }
        }
    }
}

/// These settings with a queue that takes every message.
fn lift(limits: &Settings) -> Arc<Settings> {
    Arc::new(Settings {
        queue_len_max: UNLIMITED,
        queue_bytes_max: UNLIMITED,
        queue_qos0: true,
        ..limits.clone()
    })
}
