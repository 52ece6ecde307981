//! Deadlines persisted by an earlier incarnation. They use the wall clock, which can be wrong at startup: a
//! machine without a battery-backed clock gets the time from the network a few seconds later.
//!
//! Deadlines in memory use the monotonic clock, so all recovered deadlines are rescheduled when the wall
//! clock jumps. Deadlines that seem long past at startup are postponed by a few seconds, in case the clock is
//! ahead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::session::ClientId;
use flockmq_runtime::info;
use flockmq_storage::{Moment, Planned};
use parking_lot::Mutex;

use crate::clients::{Client, ClientState, Clients, Due, Generation};
use crate::clock_jump::Jump;

/// Minimum offset between the wall clock and the monotonic clock that triggers rescheduling.
const JUMP_MS_MIN: u64 = 50;

/// Smaller jumps count as clock slew, not as the clock being set.
const SET_MIN: Duration = Duration::from_secs(1);

/// Assumed duration of a restart: deadlines within this time before startup fire at once.
const RESTART_MAX: Duration = Duration::from_secs(3);

/// Delay after startup for deadlines that seem to have passed earlier.
const DOUBT_PAUSE: Duration = Duration::from_secs(10);

struct Known {
    started_at: Instant,
    /// The clock reading from which all deadlines were computed.
    planned: Moment,
    /// Will and session expiry deadlines of clients that were offline when the node stopped, soonest first.
    ends: BTreeMap<(Instant, u64), End>,
    next_serial: u64,
}

/// A recovered deadline of a session, cancelled if its client reconnects.
struct End {
    client: ClientId,
    generation: Generation,
    due: Due,
    planned: Planned,
    not_before: Instant,
}

impl Known {
    /// Returns the cutoff, shortly before startup, for deadlines that are not trusted at first.
    fn doubted_before(&self) -> Option<Instant> {
        self.started_at.checked_sub(RESTART_MAX)
    }

    fn add(&mut self, end: End) -> Instant {
        let Planned { at, at_most } = end.planned;
        let is_doubted = self.doubted_before().is_some_and(|before| at < before);
        let least = if is_doubted { self.started_at + DOUBT_PAUSE } else { end.not_before };
        let at = at.min(at_most).max(end.not_before).max(least);
        self.next_serial += 1;
        self.ends.insert((at, self.next_serial), end);
        at
    }

    /// Takes note of a jump of the wall clock since everything was planned, if there was one.
    fn take_jump(&mut self, now: Instant, unix_ms: u64) -> Option<Jump> {
        let passed = now.saturating_duration_since(self.planned.now).as_millis();
        let expected = self.planned.unix_ms.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX));
        let by = unix_ms.abs_diff(expected);
        if by < JUMP_MS_MIN {
            return None;
        }
        self.planned = Moment { now, unix_ms };
        Some(Jump { by: Duration::from_millis(by), is_ahead: expected < unix_ms })
    }
}

/// The node's view of the wall clock; empty without a data directory.
pub(crate) struct WallClock {
    clients: Arc<Clients>,
    known: Mutex<Option<Known>>,
}

impl WallClock {
    pub(crate) fn new(clients: &Arc<Clients>) -> Self {
        Self { clients: Arc::clone(clients), known: Mutex::default() }
    }

    /// Records the start time and the clock reading at which the disk was read.
    pub(crate) fn start(&self, now: Instant, planned: Moment) {
        *self.known.lock() = Some(Known { started_at: now, planned, ends: BTreeMap::new(), next_serial: 0 });
    }

    /// Shortly after startup, returns the cutoff: earlier deadlines must not fire yet. Only recovered
    /// deadlines can be that early.
    pub(crate) fn doubted_before(&self, now: Instant) -> Option<Instant> {
        let known = self.known.lock();
        known.as_ref().filter(|known| now < known.started_at + DOUBT_PAUSE)?.doubted_before()
    }

    /// Schedules a deadline, no earlier than `not_before`, for a session that was offline when the node
    /// stopped.
    pub(crate) fn plan_end_of_away(
        &self,
        client: &Client,
        generation: Generation,
        due: Due,
        planned: Planned,
        not_before: Instant,
    ) {
        self.plan_end(client, End { client: client.id().clone(), generation, due, planned, not_before });
    }

    /// Removes the next due deadline of a recovered offline session.
    pub(crate) fn pop_end_of_away(&self, now: Instant) -> Option<(Arc<Client>, Generation, Due)> {
        loop {
            let End { client, generation, due, .. } = {
                let mut known = self.known.lock();
                let first = known.as_mut()?.ends.first_entry();
                first.filter(|first| first.key().0 <= now)?.remove()
            };
            if let Some(client) = self.clients.get(client.as_str()) {
                return Some((client, generation, due));
            }
        }
    }

    fn plan_end(&self, client: &Client, end: End) {
        let (generation, due) = (end.generation, end.due);
        let Some(at) = self.known.lock().as_mut().map(|known| known.add(end)) else { return };
        client.with_state(|state| match (due, &mut state.rare.pending_will) {
            _ if state.generation != generation => {}
            (Due::Will, Some(pending)) => pending.at = Some(at),
            (Due::SessionEnd, _) => state.rare.ends_at = Some(at),
            (Due::Will | Due::Announce, _) => {}
        });
    }

    pub(crate) fn plan_sessions_anew(&self, jump: Jump) {
        let ends = self.known.lock().as_mut().map(|known| std::mem::take(&mut known.ends));
        for end in ends.into_iter().flat_map(BTreeMap::into_values) {
            let client = self.clients.get(end.client.as_str());
            if let Some(client) = client.filter(|client| client.generation() == end.generation) {
                let planned = Planned { at: jump.plan(end.planned.at), ..end.planned };
                self.plan_end(&client, End { planned, ..end });
                if SET_MIN <= jump.by {
                    // The session may have been persisted since startup with the wrong clock, so write it
                    // again.
                    client.with_state(ClientState::on_other_head);
                }
            }
        }
    }

    /// Returns the jump of the wall clock since the last call, if there was one.
    pub(crate) fn take_jump(&self, now: Instant, unix_ms: u64) -> Option<Jump> {
        let jump = self.known.lock().as_mut().and_then(|known| known.take_jump(now, unix_ms))?;
        if SET_MIN <= jump.by {
            let Jump { by, is_ahead } = jump;
            info!(?by, is_ahead, "the clock was set: deadlines in the data directory are recalculated");
        }
        Some(jump)
    }
}
