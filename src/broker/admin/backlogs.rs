//! Finds slow subscribers, and keeps the longest queue of each five minutes for clients that had one.
//!
//! A sweep visits only the clients whose backlog has changed since the previous one, and those that were behind then.
//! Clients without a backlog cost nothing.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flockmq_mqtt::hashing::HashMap;
use flockmq_mqtt::session::{ClientId, Session};
use flockmq_runtime::incidents::{Fingerprint, Kind, Who};
use parking_lot::Mutex;

use crate::clients::{Client, Clients};
use crate::context::Context;

/// Time for which a connected client must be behind to count as slow.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// The percentage of its limit from which a queue is nearly full.
const FILLING_PERCENT: usize = 80;
const SLOT_MS: u64 = 300_000;
/// Slots of a day.
const SLOTS: u32 = 288;
/// Most clients with a queue history, and most entries of all of them.
const HISTORIES_MAX: usize = 20_000;
const ENTRIES_MAX: usize = 250_000;

/// The slow subscribers of this node, and the history of its queues.
pub struct Backlogs {
    context: Context,
    clients: Arc<Clients>,
    /// The clients that were behind at the last sweep.
    behind: ArcSwap<HashMap<ClientId, Behind>>,
    /// The clients whose queues were nearly full at the last sweep, each with the percentage of its limit.
    filling: ArcSwap<HashMap<ClientId, usize>>,
    queues: Mutex<QueueHistories>,
}

#[derive(Clone, Copy)]
struct Behind {
    since: Instant,
    is_slow: bool,
}

/// The queue lengths of clients, by slots of five minutes.
#[derive(Default)]
struct QueueHistories {
    by_client: HashMap<Fingerprint, VecDeque<Slot>>,
    entries: usize,
}

/// A slot in which a queue has changed. In the slots up to the next entry it stayed at `last`.
#[derive(Clone, Copy)]
struct Slot {
    number: u32,
    longest: u32,
    last: u32,
}

impl Backlogs {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            behind: ArcSwap::default(),
            filling: ArcSwap::default(),
            queues: Mutex::default(),
        }
    }

    /// Whether [`Self::sweep`] has any client to visit.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.behind.load().is_empty()
            || !self.filling.load().is_empty()
            || self.context.metrics.backlogs.has_changed()
    }

    /// Looks at the clients with a backlog. Meant to be called once a second, by one thread.
    pub fn sweep(&self, now: Instant, unix_ms: u64) {
        let (before, slot) = (self.behind.load_full(), slot_of(unix_ms));
        let mut clients = match self.context.metrics.backlogs.take_changed() {
            Some(names) => {
                let find = |name: &str| {
                    let client = self.clients.get(name);
                    if client.is_none() {
                        self.queues.lock().note(Fingerprint::of(name), slot, 0, 0);
                    }
                    client
                };
                names.iter().filter_map(|name| find(name)).collect()
            }
            None => self.clients.all(),
        };
        clients.extend(before.keys().filter_map(|id| self.clients.find(id)));
        clients.extend(self.filling.load().keys().filter_map(|id| self.clients.find(id)));
        clients.sort_unstable_by_key(Arc::as_ptr);
        clients.dedup_by_key(|client| Arc::as_ptr(client));

        let (mut behind, mut filling) = (HashMap::default(), HashMap::default());
        for client in clients {
            let look = client.state.lock().look_at_backlog();
            self.queues.lock().note(Fingerprint::of(client.id().as_str()), slot, look.longest, look.queued);
            let percent = if look.queued == 0 || client.is_worker() {
                0
            } else {
                fill_percent(&client.state.lock().session)
            };
            if FILLING_PERCENT <= percent {
                filling.insert(client.id().clone(), percent);
            }
            if !look.is_behind {
                continue;
            }
            let old = before.get(client.id()).filter(|_| !look.has_caught_up);
            let since = old.map_or(now, |old| old.since);
            let is_slow = since + SLOW_AFTER <= now;
            if is_slow && !old.is_some_and(|old| old.is_slow) {
                self.tell_slow(&client);
            }
            behind.insert(client.id().clone(), Behind { since, is_slow });
        }
        let slow = behind.values().filter(|it: &&Behind| it.is_slow).count();
        self.behind.store(Arc::new(behind));
        self.context.counters.queues_filling.set(filling.len() as i64);
        self.filling.store(Arc::new(filling));
        self.context.metrics.backlogs.slow.set(slow as i64);
    }

    fn tell_slow(&self, client: &Client) {
        let Some(survey) = client.survey() else { return };
        let (backlog, address) = (survey.overview.backlog, survey.arrival.map(|arrival| arrival.address));
        let who = Who { client: client.id().as_str(), user: survey.user.as_deref(), address };
        let detail = format!(
            "{} messages queued, {} in flight, {} bytes in its send buffer",
            backlog.queued, backlog.unacknowledged, backlog.outbox_bytes
        );
        self.context.metrics.incidents.tell(Kind::Slow, who, "slow_subscriber", &detail);
    }

    /// The time since which a slow subscriber has been behind; `None` for any other client.
    pub(super) fn slow_since(&self, client: &str) -> Option<Instant> {
        self.behind.load().get(client).filter(|it| it.is_slow).map(|it| it.since)
    }

    /// The names of the subscribers that have been slow longest, at most `limit`.
    #[must_use]
    pub fn slowest(&self, limit: usize) -> Vec<String> {
        let behind = self.behind.load();
        let mut slow: Vec<_> =
            behind.iter().filter(|(_, it)| it.is_slow).map(|(id, it)| (it.since, id)).collect();
        if limit < slow.len() {
            slow.select_nth_unstable(limit);
            slow.truncate(limit);
        }
        slow.sort_unstable();
        slow.into_iter().map(|(_, id)| id.as_str().to_owned()).collect()
    }

    /// The number of queues that are nearly full, and the clients and percentages of the `limit` fullest.
    #[doc(hidden)]
    #[must_use]
    pub fn fullest(&self, limit: usize) -> (usize, Vec<(String, usize)>) {
        let filling = self.filling.load();
        let mut fullest: Vec<_> = filling.iter().map(|(id, percent)| (Reverse(*percent), id)).collect();
        if limit < fullest.len() {
            fullest.select_nth_unstable(limit);
            fullest.truncate(limit);
        }
        fullest.sort_unstable();
        (
            filling.len(),
            fullest.into_iter().map(|(Reverse(percent), id)| (id.as_str().to_owned(), percent)).collect(),
        )
    }

    /// The percentage of the disk's share that queues beyond their automatic limits use; `None` if there are none.
    #[doc(hidden)]
    #[must_use]
    pub fn overflow_percent(&self) -> Option<i64> {
        let counters = &self.context.counters;
        let (used, max) = (counters.queue_overflow_bytes.get(), counters.queue_overflow_limit_bytes.get());
        (0 < used).then(|| used.saturating_mul(100) / max.max(used))
    }

    /// The start, in Unix milliseconds, and the longest queue of each slot of the last day in which messages waited.
    #[must_use]
    pub fn longest_queues(&self, unix_ms: u64, client: &str) -> Vec<(u64, u32)> {
        let is_here = self.clients.get(client).is_some();
        self.queues.lock().of(Fingerprint::of(client), slot_of(unix_ms), is_here)
    }
}

impl QueueHistories {
    fn note(&mut self, client: Fingerprint, number: u32, longest: usize, last: usize) {
        let [longest, last] = [longest, last].map(|len| u32::try_from(len).unwrap_or(u32::MAX));
        let known = self.by_client.get(&client).and_then(VecDeque::back);
        if longest == 0 && known.is_none_or(|slot| slot.last == 0) {
            return;
        }
        if HISTORIES_MAX <= self.by_client.len() || ENTRIES_MAX <= self.entries {
            self.forget_half(number);
        }
        let slots = self.by_client.entry(client).or_insert_with(|| VecDeque::with_capacity(1));
        match slots.back_mut() {
            Some(slot) if number <= slot.number => {
                (slot.longest, slot.last) = (slot.longest.max(longest), last)
            }
            earlier => {
                let longest = longest.max(earlier.map_or(0, |slot| slot.last));
                slots.push_back(Slot { number, longest, last });
                self.entries += 1;
            }
        }
        // The entry before the day's first says how long the queue was at its beginning.
        while slots.get(1).is_some_and(|second| second.number.saturating_add(SLOTS) <= number) {
            slots.pop_front();
            self.entries -= 1;
        }
    }

    /// Forgets the half of the clients whose queues of the last day were shortest.
    fn forget_half(&mut self, number: u32) {
        let weight = |slots: &VecDeque<Slot>| {
            let today = slots.iter().filter(|slot| number < slot.number.saturating_add(SLOTS));
            today.map(|slot| slot.longest).max().unwrap_or_default()
        };
        let mut ranks: Vec<_> =
            self.by_client.iter().map(|(client, slots)| (weight(slots), *client)).collect();
        ranks.sort_unstable();
        for (_, client) in &ranks[..ranks.len().div_ceil(2)] {
            self.entries -= self.by_client.remove(client).map_or(0, |slots| slots.len());
        }
    }

    /// Lists the slots of the day up to `number`. The last length holds until now only if the session `is_here`.
    fn of(&self, client: Fingerprint, number: u32, is_here: bool) -> Vec<(u64, u32)> {
        let Some(slots) = self.by_client.get(&client) else { return Vec::new() };
        let longest = |number: u32| {
            let after = slots.partition_point(|slot| slot.number <= number);
            let slot = slots.get(after.checked_sub(1)?)?;
            let holds = is_here || after < slots.len();
            Some(if slot.number == number { slot.longest } else { slot.last * u32::from(holds) })
        };
        let day = number.saturating_sub(SLOTS - 1)..=number;
        day.filter_map(|it| Some((u64::from(it) * SLOT_MS, longest(it).filter(|len| 0 < *len)?))).collect()
    }
}

/// The size of a queue as a percentage of `mqtt.max_queue` or `mqtt.max_queue_bytes`, whichever is more.
fn fill_percent(session: &Session) -> usize {
    let (settings, (len, bytes)) = (session.settings(), session.queued());
    let percent = |used: usize, max: usize| (used as u64 * 100 / max.max(1) as u64) as usize;
    percent(len, settings.queue_len_max).max(percent(bytes, settings.queue_bytes_max))
}

fn slot_of(unix_ms: u64) -> u32 {
    u32::try_from(unix_ms / SLOT_MS).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_does_not_change_keeps_its_length_for_a_day() {
        let (mut queues, lamp) = (QueueHistories::default(), Fingerprint::of("lamp"));
        queues.note(lamp, 1_000, 0, 0);
        assert!(queues.by_client.is_empty(), "a client without a queue has no history");
        queues.note(lamp, 1_000, 9, 4);
        let slots = |queues: &QueueHistories, number, is_here| -> Vec<(u64, u32)> {
            queues.of(lamp, number, is_here).into_iter().map(|(ms, len)| (ms / SLOT_MS, len)).collect()
        };
        assert_eq!(slots(&queues, 1_002, true), [(1_000, 9), (1_001, 4), (1_002, 4)]);
        assert_eq!(slots(&queues, 1_002, false), [(1_000, 9)]);
        assert_eq!(slots(&queues, 2_000, true).len(), SLOTS as usize);
        queues.note(lamp, 1_002, 0, 0);
        assert_eq!(slots(&queues, 1_010, true), [(1_000, 9), (1_001, 4), (1_002, 4)]);
        (1_003..2_000).for_each(|number| queues.note(lamp, number, 1, 0));
        assert_eq!(queues.entries, SLOTS as usize + 1);
    }

    #[test]
    fn the_longest_queues_stay_when_the_table_is_full() {
        let (mut queues, lamp) = (QueueHistories::default(), Fingerprint::of("lamp"));
        queues.note(lamp, 1_000, 500, 0);
        (0..2 * HISTORIES_MAX as u64).for_each(|number| queues.note(Fingerprint(number), 1_000, 1, 0));
        assert!(queues.by_client.len() <= HISTORIES_MAX && queues.entries == queues.by_client.len());
        assert_eq!(queues.of(lamp, 1_000, true), [(1_000 * SLOT_MS, 500)]);
    }
}
