//! Closes connections for the sake of a node that is in trouble.
//!
//! While its disk hangs, it sends the persistent clients to other nodes, because they would get no acknowledgement here.
//! While other messages stall for lack of memory, it closes the slow readers that hold that memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::ReasonCode;
use flockmq_runtime::headroom::Headroom;
use parking_lot::Mutex;

use super::large_messages::{LargeMessages, rank};
use super::state::Output;
use super::{Client, Clients};
use crate::context::Context;

/// Slow readers are at fault for a lack of memory if they hold this multiple of `sessions.max_outbox_memory`. They can
/// exceed that limit, because each may have one message of any size.
const OUTBOX_EXCESS: usize = 4;
/// One batch closes the readers that hold this fraction of those bytes.
const FREED_DIVISOR: usize = 3;
/// A client that has got a large message is a slow reader if it has not acknowledged it after this time.
const ACKNOWLEDGEMENT_TIME_MAX: Duration = Duration::from_secs(2);

/// Closes at most one batch of connections each second.
pub(crate) struct Shedding {
    context: Context,
    clients: Arc<Clients>,
    next_at: Mutex<Option<Instant>>,
}

impl Shedding {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients), next_at: Mutex::default() }
    }

    pub(crate) fn on_tick(&self, now: Instant) {
        let is_stalled = Headroom::shared().take_stall();
        if !is_stalled && !self.context.sheds_sessions() {
            return;
        }
        {
            let mut next_at = self.next_at.lock();
            if next_at.is_some_and(|at| now < at) {
                return;
            }
            *next_at = Some(now + Duration::from_secs(1));
        }
        if is_stalled {
            self.close_slow_readers(now);
        }
        self.send_away_persistent_clients();
    }

    fn close_slow_readers(&self, now: Instant) {
        let is_late =
            |sent_at: Option<Instant>| sent_at.is_none_or(|at| at + ACKNOWLEDGEMENT_TIME_MAX <= now);
        let mut readers = Vec::new();
        let mut messages = Vec::new();
        for client in self.clients.select(|_, client| !client.is_worker()) {
            let state = client.state.lock();
            let is_slow = state.output == Output::Blocked
                || state.session.large_in_flight().any(|(_, sent_at)| is_late(sent_at));
            if is_slow && state.is_staying() {
                let in_flight = state.session.large_in_flight().map(|(message, _)| message);
                messages.push(LargeMessages::of(in_flight.chain(state.outbox.shared_messages())));
                readers.push((Arc::clone(&client), state.generation));
            }
        }
        let ranking = rank(&messages);
        let total: usize = ranking.iter().map(|(_, bytes)| bytes).sum();
        if total / OUTBOX_EXCESS < self.clients.settings().outbox_memory_max {
            return;
        }
        let mut freed = 0;
        for (index, bytes) in ranking {
            if total / FREED_DIVISOR <= freed {
                break;
            }
            let (client, generation) = &readers[index];
            let detail = "it reads too slowly, and the node needs the memory of its messages";
            self.clients.refuse_because(client, *generation, ReasonCode::QuotaExceeded, &detail);
            freed += bytes;
        }
    }

    /// Closes at most `cluster.drain_rate` connections.
    fn send_away_persistent_clients(&self) {
        let Some(cluster) = self.context.cluster.as_ref().filter(|_| self.context.sheds_sessions()) else {
            return;
        };
        let is_due = |client: &Client| {
            let state = client.state.lock();
            state.is_connected() && !state.closing && state.session.is_persistent()
        };
        let due = self.clients.select(|_, client| !client.is_worker() && is_due(client));
        due.iter().take(cluster.drain_rate().get() as usize).for_each(|client| client.abandon("disk_hangs"));
    }
}
