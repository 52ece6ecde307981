//! Takes load off a node that is in trouble.
//!
//! While its disk hangs, it sends the persistent clients to other nodes, because they would get no acknowledgement here.
//! While a link or a bridge stalls for lack of memory, it closes the slow readers that hold that memory. And when offline
//! sessions have too many large messages in flight, it queues those again, so that they can spill to the disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::message::Message;
use flockmq_runtime::headroom::Headroom;
use flockmq_runtime::info;
use parking_lot::Mutex;

use super::state::{ClientState, Output};
use super::{Client, Clients};
use crate::context::{Context, Recorders};
use crate::unacknowledged::Unacknowledged;

/// Slow readers are at fault for a lack of memory if they hold this multiple of `sessions.max_outbox_memory`. They can
/// exceed that limit, because each may have one message of any size.
const OUTBOX_EXCESS: usize = 4;
/// One batch closes the readers that hold this fraction of those bytes.
const FREED_DIVISOR: usize = 3;
/// A client that has got a large message is a slow reader if it has not acknowledged it after this time.
const ACKNOWLEDGEMENT_TIME_MAX: Duration = Duration::from_secs(2);
/// The large messages that offline sessions may have in flight, however small `sessions.max_queue_memory` is. MQTT asks for a
/// retransmission with the same Packet Identifier, so they are queued again only if their memory matters.
const UNACKNOWLEDGED_BYTES_MIN: usize = 16 << 20;

/// Acts at most once a second.
pub(crate) struct Shedding {
    context: Context,
    clients: Arc<Clients>,
    next_at: Mutex<Option<Instant>>,
}

/// The sizes of some messages, by their addresses. Clients share a message, so it must count only once.
type Sizes = BTreeMap<usize, usize>;

fn sizes_of<'a>(messages: impl Iterator<Item = &'a Arc<Message>>) -> Sizes {
    messages.map(|message| (Arc::as_ptr(message).addr(), message.payload().len())).collect()
}

fn large_in_flight(state: &ClientState) -> Sizes {
    sizes_of(state.session.large_in_flight().map(|(message, _)| message))
}

impl Shedding {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients), next_at: Mutex::default() }
    }

    fn unacknowledged(&self) -> &Unacknowledged {
        &self.context.metrics.extension::<Recorders>().unacknowledged
    }

    pub(crate) fn on_tick(&self, now: Instant) {
        let is_stalled = Headroom::shared().take_stall();
        let has_unacknowledged = self.unacknowledged().has_new();
        if !is_stalled && !has_unacknowledged && !self.context.sheds_sessions() {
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
        if has_unacknowledged {
            self.requeue_large_messages();
        }
        self.send_away_persistent_clients();
    }

    fn close_slow_readers(&self, now: Instant) {
        let mut readers = Vec::new();
        let mut holdings = Vec::new();
        for client in self.clients.select(|_, client| !client.is_worker()) {
            let state = client.state.lock();
            let is_late =
                |sent_at: Option<Instant>| sent_at.is_none_or(|at| at + ACKNOWLEDGEMENT_TIME_MAX <= now);
            let is_slow = state.output == Output::Blocked
                || state.session.large_in_flight().any(|(_, sent_at)| is_late(sent_at));
            if is_slow && state.is_staying() {
                let mut sizes = large_in_flight(&state);
                sizes.extend(sizes_of(state.outbox.shared_messages()));
                holdings.push(sizes);
                readers.push((Arc::clone(&client), state.generation));
            }
        }
        let bytes_max = self.clients.settings().outbox_memory_max.saturating_mul(OUTBOX_EXCESS);
        for index in choose_readers(&holdings, bytes_max) {
            let (client, generation) = &readers[index];
            let detail = "it reads too slowly, and the node needs the memory of its messages";
            self.clients.refuse_because(client, *generation, ReasonCode::QuotaExceeded, &detail);
        }
    }

    fn requeue_large_messages(&self) {
        let mut holders = Vec::new();
        let mut sizes = Sizes::new();
        for client in self.unacknowledged().take().iter().filter_map(|id| self.clients.find(id)) {
            let state = client.state.lock();
            if !state.is_connected() && state.session.has_large_in_flight() {
                sizes.extend(large_in_flight(&state));
                holders.push(Arc::clone(&client));
            }
        }
        let bytes: usize = sizes.values().sum();
        if self.clients.settings().queue_memory_max.max(UNACKNOWLEDGED_BYTES_MIN) < bytes {
            let sessions = holders.iter().filter(|client| self.requeue_large_messages_of(client)).count();
            info!(bytes, sessions, "the large unacknowledged messages of offline clients are queued again");
        }
        self.unacknowledged().restore(holders.iter().map(|client| client.id().clone()));
    }

    /// Returns whether any message was queued again.
    fn requeue_large_messages_of(&self, client: &Client) -> bool {
        client.with_state(|state| {
            if !state.requeue_large() {
                return false;
            }
            // A backup that is reading this queue must start again, as after a merge.
            self.context.backup_watch.on_arrived(client.id());
            client.keep(state);
            // A standby takes the end of the old copies for acknowledgements, until the next head replaces its list.
            state.on_other_head();
            true
        })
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

/// Returns the indexes of the readers to close; none if their messages take less than `bytes_max`. A message is divided
/// among the readers that hold it, so a download that many clients share is the last to be interrupted.
fn choose_readers(holdings: &[Sizes], bytes_max: usize) -> Vec<usize> {
    let mut reader_counts: BTreeMap<usize, usize> = BTreeMap::new();
    for address in holdings.iter().flat_map(Sizes::keys) {
        *reader_counts.entry(*address).or_default() += 1;
    }
    let share_of = |sizes: &Sizes| sizes.iter().map(|(address, bytes)| bytes / reader_counts[address]).sum();
    // Readers of the same message stay together, because its memory is free only when all of them have gone.
    let mut readers: Vec<(usize, Option<&usize>, usize)> = holdings
        .iter()
        .enumerate()
        .map(|(index, sizes)| (share_of(sizes), sizes.keys().next(), index))
        .collect();
    let total: usize = readers.iter().map(|(share, ..)| share).sum();
    if total < bytes_max {
        return Vec::new();
    }
    readers.sort_unstable();
    let mut chosen = Vec::new();
    let mut freed = 0;
    while freed < total / FREED_DIVISOR
        && let Some((share, _, index)) = readers.pop()
    {
        chosen.push(index);
        freed += share;
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_message_counts_once_and_its_readers_are_closed_last() {
        let mut holdings = vec![Sizes::from([(1, 16_000)]); 100];
        assert_eq!(choose_readers(&holdings, 20_000), [0; 0]);

        holdings.extend((2..8).map(|address| Sizes::from([(address, 4_000)])));
        assert_eq!(choose_readers(&holdings, 20_000), [105, 104, 103, 102]);
    }
}
