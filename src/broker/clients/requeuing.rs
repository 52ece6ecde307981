//! Bounds the memory of the large messages that offline clients have not acknowledged.
//!
//! A message in flight cannot spill, so each device that goes offline in the middle of a download would keep its message in
//! memory. Beyond a limit, such messages go back into their queues. That is impossible for a QoS 2 message that the client may
//! have, and for a full queue. If too many of those remain, further large messages stay on the disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_runtime::{debug, info, warn};
use parking_lot::Mutex;

use super::large_messages::{LargeMessages, rank};
use super::{Client, Clients};
use crate::context::{Context, Recorders};
use crate::unacknowledged::Unacknowledged;

/// The least limit, however small `sessions.max_queue_memory` is. MQTT asks for a retransmission with the same Packet
/// Identifier, so messages are queued again only if their memory matters.
const LIMIT_BYTES_MIN: usize = 16 << 20;
/// No more large messages are sent while the remaining ones exceed this multiple of the limit.
const FULL_MULTIPLE: usize = 4;
/// One round ends after this many bytes. Each message goes to the standbys again, which takes memory for a moment.
const ROUND_BYTES: usize = 4 << 20;
const ROUND_PAUSE: Duration = Duration::from_millis(200);

pub(crate) struct Requeuing {
    context: Context,
    clients: Arc<Clients>,
    last_round: Mutex<Option<Round>>,
}

#[derive(Clone, Copy)]
struct Round {
    at: Instant,
    /// Whether another round is due although no session has been reported.
    is_unfinished: bool,
}

impl Requeuing {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients), last_round: Mutex::default() }
    }

    fn unacknowledged(&self) -> &Unacknowledged {
        &self.context.metrics.extension::<Recorders>().unacknowledged
    }

    pub(crate) fn on_tick(&self, now: Instant) {
        let last_round = *self.last_round.lock();
        let has_work = last_round.is_some_and(|round| round.is_unfinished) || self.unacknowledged().has_new();
        if has_work && last_round.is_none_or(|round| round.at + ROUND_PAUSE <= now) {
            let is_unfinished = self.run_round();
            *self.last_round.lock() = Some(Round { at: now, is_unfinished });
        }
    }

    /// Returns whether another round must follow.
    fn run_round(&self) -> bool {
        let mut holders = Vec::new();
        let mut messages = Vec::new();
        for client in self.unacknowledged().take().iter().filter_map(|id| self.clients.find(id)) {
            let state = client.state.lock();
            if !state.is_connected() && state.session.has_large_in_flight() {
                messages.push(LargeMessages::of(state.session.large_in_flight().map(|(message, _)| message)));
                holders.push(Arc::clone(&client));
            }
        }
        self.unacknowledged().restore(holders.iter().map(|client| client.id().clone()));

        let ranking = rank(&messages);
        let limit = self.clients.settings().queue_memory_max.max(LIMIT_BYTES_MIN);
        let mut held_bytes: usize = ranking.iter().map(|(_, bytes)| bytes).sum();
        let mut requeued_bytes = 0;
        for (index, bytes) in ranking {
            if held_bytes <= limit {
                break;
            }
            if ROUND_BYTES <= requeued_bytes {
                return true;
            }
            if self.requeue(&holders[index]) {
                held_bytes -= bytes;
                requeued_bytes += messages[index].bytes();
            }
        }
        let is_full = limit.saturating_mul(FULL_MULTIPLE) < held_bytes;
        self.set_full(is_full, held_bytes);
        // Nothing is reported when a client returns or its session ends.
        is_full
    }

    /// Returns whether any message was queued again.
    fn requeue(&self, client: &Client) -> bool {
        client.with_state(|state| {
            if !state.requeue_large() {
                return false;
            }
            debug!(client = %client.id(), "the large unacknowledged messages of an offline client are queued again");
            // A backup that is reading this queue must start again, as after a merge.
            self.context.backup_watch.on_arrived(client.id());
            client.keep(state);
            // A standby takes the end of the old copies for acknowledgements, until the next head replaces its list.
            state.on_other_head();
            true
        })
    }

    fn set_full(&self, is_full: bool, held_bytes: usize) {
        if !self.unacknowledged().set_full(is_full) {
            return;
        }
        if is_full {
            warn!(
                held_mib = held_bytes >> 20,
                "large messages for persistent sessions stay on the disk, because offline clients have too many in flight: \
                 delete those sessions, or raise sessions.max_queue_memory"
            );
        } else {
            info!("large messages for persistent sessions are sent again");
        }
        for client in self.clients.all() {
            client.with_state(|state| state.look_at_unacknowledged());
        }
    }
}
