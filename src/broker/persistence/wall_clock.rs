//! Times that an earlier life of the node has written down. They are by the wall clock, which can be wrong when a node starts:
//! a machine without a battery clock learns the time from the network some seconds later.
//!
//! Whatever waits in memory does so by the clock that only grows. So when the wall clock jumps, everything that was read
//! from the disk is planned anew. What seems to have been over for long when the node starts is left alone for some
//! seconds, in case that the clock is ahead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::info;

use crate::broker::clients::{Client, ClientState, Clients, Due, Generation};
use crate::broker::clock_jump::Jump;
use crate::session::ClientId;
use crate::storage::{Moment, Planned};

/// The wall clock may be so far from where the other one puts it before anything is planned anew.
const JUMP_MS_MIN: u64 = 50;

/// By less the clock is not set, but only goes at another pace for a while.
const SET_MIN: Duration = Duration::from_secs(1);

/// Time that a restart takes: whatever was due within it before the start comes at once.
const RESTART_MAX: Duration = Duration::from_secs(3);

/// Pause after the start before anything ends that seems to have been over for longer.
const DOUBT_PAUSE: Duration = Duration::from_secs(10);

struct Known {
    started_at: Instant,
    /// The moment by which everything is planned.
    planned: Moment,
    /// Wills and ends of sessions whose clients were away when the node stopped, soonest first.
    ends: BTreeMap<(Instant, u64), End>,
    next_serial: u64,
}

/// Something that is due for a session, unless its client comes back.
struct End {
    client: ClientId,
    generation: Generation,
    due: Due,
    planned: Planned,
    not_before: Instant,
}

impl Known {
    /// Before this time nothing ends or is published that was over when the node started, but for what became due just then.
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

/// The wall clock as this node knows it; nothing without a data directory.
pub(in crate::broker) struct WallClock {
    clients: Arc<Clients>,
    known: Mutex<Option<Known>>,
}

impl WallClock {
    pub(in crate::broker) fn new(clients: &Arc<Clients>) -> Self {
        Self { clients: Arc::clone(clients), known: Mutex::default() }
    }

    /// The node has started, and what is on the disk was read at this moment.
    pub(in crate::broker) fn start(&self, now: Instant, planned: Moment) {
        *self.known.lock() = Some(Known { started_at: now, planned, ends: BTreeMap::new(), next_serial: 0 });
    }

    /// Nothing ends for now that was over before this time. Only something from the disk can be.
    pub(in crate::broker) fn doubted_before(&self, now: Instant) -> Option<Instant> {
        let known = self.known.lock();
        known.as_ref().filter(|known| now < known.started_at + DOUBT_PAUSE)?.doubted_before()
    }

    /// Something is due for the session of a client that was away when the node stopped; never `not_before` this time.
    pub(in crate::broker) fn plan_end_of_away(
        &self,
        client: &Client,
        generation: Generation,
        due: Due,
        planned: Planned,
        not_before: Instant,
    ) {
        self.plan_end(client, End { client: client.id().clone(), generation, due, planned, not_before });
    }

    /// The next thing that is due for such a session.
    pub(in crate::broker) fn pop_end_of_away(&self, now: Instant) -> Option<(Arc<Client>, Generation, Due)> {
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
        client.with_state(|state| match (due, &mut state.pending_will) {
            _ if state.generation != generation => {}
            (Due::Will, Some(pending)) => pending.at = Some(at),
            (Due::SessionEnd, _) => state.ends_at = Some(at),
            (Due::Will | Due::Announce, _) => {}
        });
    }

    pub(in crate::broker) fn plan_sessions_anew(&self, jump: Jump) {
        let ends = self.known.lock().as_mut().map(|known| std::mem::take(&mut known.ends));
        for end in ends.into_iter().flat_map(BTreeMap::into_values) {
            let client = self.clients.get(end.client.as_str());
            if let Some(client) = client.filter(|client| client.generation() == end.generation) {
                let planned = Planned { at: jump.plan(end.planned.at), ..end.planned };
                self.plan_end(&client, End { planned, ..end });
                if SET_MIN <= jump.by {
                    // The session may have been written down since the start, by the clock of then.
                    client.with_state(ClientState::on_other_head);
                }
            }
        }
    }

    /// Returns the jump of the wall clock since the last call, if there was one.
    pub(in crate::broker) fn take_jump(&self, now: Instant, unix_ms: u64) -> Option<Jump> {
        let jump = self.known.lock().as_mut().and_then(|known| known.take_jump(now, unix_ms))?;
        if SET_MIN <= jump.by {
            let Jump { by, is_ahead } = jump;
            info!(?by, is_ahead, "the clock was set: what waits in the data directory is planned anew");
        }
        Some(jump)
    }
}
