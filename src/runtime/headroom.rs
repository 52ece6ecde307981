//! The memory that is really left for large messages.
//!
//! Each queue has a limit, but each limit must fit one message of the largest size. On a small node, a few such messages in
//! different queues exceed the memory. So a large message enters the memory only if the process has room for it at that
//! moment, whether it comes from a client, a peer, a bridge or the disk.
//!
//! The copies of a message for the store and for peers are made by other threads, a little later. A *claim* keeps their
//! room until the measurement shows them.

mod copies;

use std::any::Any;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::{LazyLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub use self::copies::Copies;
use crate::os::memory;
use crate::warn;

/// Messages up to this size need no check. The limits of the queues bound their memory.
pub const SMALL_BYTES_MAX: usize = 256 << 10;
/// The pause between two checks of a message that waits.
pub const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The time for which an [`Arrival`] waits for the room for its whole claim, beside the records of bridges.
const FULL_CLAIM_TIME: Duration = Duration::from_secs(3);
/// The time after which it counts as stalled.
const STALL_TIME: Duration = Duration::from_millis(500);
/// The time after which it makes do with the room for its frame and one copy.
const ARRIVAL_WAIT_MAX: Duration = Duration::from_secs(30);
/// The time without any read from the disk after which the waiting ones count as stalled. It is long, because they hold up only
/// their own clients, and the downloads that have the memory may just be slow.
const READ_STALL_TIME: Duration = Duration::from_secs(30);
/// A claim lasts for as long as its bytes take to be copied and stored at this rate: about a second for the largest message.
const CLAIMED_BYTES_PER_MS: usize = 128 << 10;
/// This fraction of the memory stays free for small messages and for the kernel.
const MARGIN_DIVISOR: usize = 16;
const MARGIN_BYTES_MAX: usize = 64 << 20;
/// The time for which a measurement of the used memory is valid.
const USAGE_AGE_MAX: Duration = Duration::from_millis(1);
/// The time for which a reading of the limit is valid. It takes several files, and changes only when a container is resized.
const LIMIT_AGE_MAX: Duration = Duration::from_secs(5);
/// A shortage is logged when it has lasted this long, and then at this interval.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

static SHARED: LazyLock<Headroom> = LazyLock::new(|| {
    let size = |bytes: Option<u64>| usize::try_from(bytes?).ok();
    Headroom::new(
        Box::new(move || size(memory::limit_with_swap())),
        Box::new(move || size(memory::anonymous())),
    )
});

/// The clock of all waits for memory: the time since its first reading.
#[must_use]
pub fn uptime() -> Duration {
    #[expect(clippy::disallowed_methods, reason = "the memory of the process is real, also in a simulation")]
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Measures a size in bytes; `None` if it is unknown.
type Probe = Box<dyn Fn() -> Option<usize> + Send + Sync>;

/// The free memory of this process, less the recent claims.
pub struct Headroom {
    state: Mutex<State>,
    deferred: Mutex<Deferred>,
}

struct State {
    limit: Measurement,
    usage: Measurement,
    /// The end and the size of each claim.
    claims: BinaryHeap<Reverse<(Duration, usize)>>,
    claimed_bytes: usize,
    /// For each kind of [`Work`], the number of holds by size.
    holds: [BTreeMap<usize, usize>; 3],
    shortage: Option<Shortage>,
    /// Whether an [`Arrival`] or the reads from the disk have stalled, since the last look.
    has_stalled: bool,
}

struct Measurement {
    probe: Probe,
    age_max: Duration,
    last: Option<(Duration, Option<usize>)>,
}

/// A time in which requests have been turned down again and again.
struct Shortage {
    warns_at: Duration,
    last_refusal: Duration,
}

/// The work that waits for memory, oldest first. Each connection or query has at most one entry.
#[derive(Default)]
struct Deferred {
    jobs: Vec<Job>,
    has_thread: bool,
}

struct Job {
    message_bytes: usize,
    requester: Weak<dyn Any + Send + Sync>,
    run: Box<dyn FnOnce() + Send>,
}

impl Headroom {
    /// The headroom of this process.
    #[must_use]
    pub fn shared() -> &'static Self {
        &SHARED
    }

    fn new(limit: Probe, usage: Probe) -> Self {
        let state = State {
            limit: Measurement { probe: limit, age_max: LIMIT_AGE_MAX, last: None },
            usage: Measurement { probe: usage, age_max: USAGE_AGE_MAX, last: None },
            claims: BinaryHeap::new(),
            claimed_bytes: 0,
            holds: Default::default(),
            shortage: None,
            has_stalled: false,
        };
        Self { state: Mutex::new(state), deferred: Mutex::default() }
    }

    /// Whether this many bytes are free. Where the memory cannot be measured, they are.
    #[must_use]
    pub fn has(&self, bytes: usize) -> bool {
        self.state.lock().has(uptime(), bytes)
    }

    /// Like [`Self::has`], for the work of a [`Hold`], which may use the held memory.
    #[must_use]
    pub fn has_for_held_work(&self, bytes: usize) -> bool {
        self.state.lock().has_beside(uptime(), &[], bytes)
    }

    /// Whether a link, a bridge or the reads from the disk have stalled for lack of memory since the last call.
    #[must_use]
    pub fn take_stall(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_stalled)
    }

    /// Makes a claim for the most that a message may take, if the bytes that it needs are free.
    #[must_use]
    pub fn claim(&self, needed: usize, most: usize) -> bool {
        self.state.lock().claim(uptime(), needed, most)
    }

    fn claim_for_read(&self, message_bytes: usize) -> bool {
        let times = |factor| message_bytes.saturating_mul(factor);
        self.claim(times(Copies::READ.most), times(Copies::READ.claimed))
    }

    /// Counts this many bytes as used until the result is dropped, whether or not they are free. Of the holds for one kind
    /// of work only the largest counts, because that work is done one at a time while memory is short.
    pub fn hold(&'static self, work: Work, bytes: usize) -> Hold {
        *self.state.lock().holds[work as usize].entry(bytes).or_default() += 1;
        Hold { headroom: self, work, bytes }
    }

    /// Calls `run` when there is room to read a message of this size from the disk: at once if possible, and otherwise
    /// later on another thread. Dropping the `requester` cancels the call.
    pub fn when_message_fits(
        &'static self,
        message_bytes: usize,
        requester: Weak<dyn Any + Send + Sync>,
        run: impl FnOnce() + Send + 'static,
    ) {
        if message_bytes <= SMALL_BYTES_MAX || self.claim_for_read(message_bytes) {
            return run();
        }
        let mut deferred = self.deferred.lock();
        deferred.jobs.push(Job { message_bytes, requester, run: Box::new(run) });
        if !deferred.has_thread {
            // If this fails, the next job tries again.
            let spawned = thread::Builder::new().name("headroom".to_owned()).spawn(|| self.run_deferred());
            deferred.has_thread =
                spawned.inspect_err(|error| warn!(%error, "a thread cannot be started")).is_ok();
        }
    }

    /// Runs the deferred jobs as they fit, and returns when none is left.
    fn run_deferred(&self) {
        let mut progress_at = uptime();
        loop {
            thread::sleep(RETRY_PAUSE);
            let is_cancelled = |job: &Job| job.requester.strong_count() == 0;
            let (ended, is_last) = {
                let mut deferred = self.deferred.lock();
                let ends = |job: &mut Job| is_cancelled(job) || self.claim_for_read(job.message_bytes);
                let ended: Vec<Job> = deferred.jobs.extract_if(.., ends).collect();
                deferred.has_thread = !deferred.jobs.is_empty();
                (ended, !deferred.has_thread)
            };
            if !ended.is_empty() {
                progress_at = uptime();
            } else if progress_at + READ_STALL_TIME <= uptime() {
                self.state.lock().has_stalled = true;
            }
            for job in ended.into_iter().filter(|job| !is_cancelled(job)) {
                (job.run)();
            }
            if is_last {
                return;
            }
        }
    }
}

/// Work that the messages in the node will cause, and that cannot be refused.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// The store waits for the memory to merge tables. An [`Arrival`] may use that memory, because its sender cannot free
    /// its own until the message has arrived, and may be waiting in the same way.
    DueMerge,
    /// The store merges tables with huge values.
    Merge,
    /// A bridge renders and sends a large record.
    Record,
}

/// Memory that is kept for some [`Work`].
#[must_use]
pub struct Hold {
    headroom: &'static Headroom,
    work: Work,
    bytes: usize,
}

impl Drop for Hold {
    fn drop(&mut self) {
        let holds = &mut self.headroom.state.lock().holds[self.work as usize];
        if let Some(others) = holds.remove(&self.bytes).map(|count| count - 1).filter(|others| 0 < *others) {
            holds.insert(self.bytes, others);
        }
    }
}

/// The wait of a message that comes from a peer or from a bridge.
///
/// Other messages wait behind it, and they may be the ones that hold the memory. So it asks for less as time goes on.
#[derive(Debug, Default)]
pub struct Arrival {
    waits_since: Option<Duration>,
}

impl Arrival {
    /// Claims the room for a message of this size. If that fails, try again after [`RETRY_PAUSE`].
    #[inline]
    pub fn claim(&mut self, message_bytes: usize) -> bool {
        if message_bytes <= SMALL_BYTES_MAX {
            self.waits_since = None;
            return true;
        }
        self.claim_from(Headroom::shared(), uptime(), message_bytes)
    }

    /// Whether the last claim has failed.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.waits_since.is_some()
    }

    fn claim_from(&mut self, headroom: &Headroom, now: Duration, message_bytes: usize) -> bool {
        let since = self.waits_since.unwrap_or(now);
        let mut state = headroom.state.lock();
        let times = |factor| message_bytes.saturating_mul(factor);
        let is_free = match now.saturating_sub(since) {
            waited if waited < FULL_CLAIM_TIME => {
                state.has_beside(now, &[Work::Merge, Work::Record], times(Copies::ARRIVING.most))
            }
            waited if waited < ARRIVAL_WAIT_MAX => {
                state.has_beside(now, &[Work::Merge], times(Copies::ARRIVING.least))
            }
            _ => state.has_using_margin(now, &[], times(Copies::BARE)),
        };
        if is_free {
            state.add_claim(now, times(Copies::ARRIVING.claimed));
        }
        state.has_stalled |= !is_free && since + STALL_TIME <= now;
        self.waits_since = (!is_free).then_some(since);
        is_free
    }
}

impl State {
    fn has(&mut self, now: Duration, bytes: usize) -> bool {
        self.has_beside(now, &[Work::DueMerge, Work::Merge, Work::Record], bytes)
    }

    fn has_beside(&mut self, now: Duration, work: &[Work], bytes: usize) -> bool {
        let margin = self.limit.get(now).map_or(0, |limit| (limit / MARGIN_DIVISOR).min(MARGIN_BYTES_MAX));
        self.has_using_margin(now, work, bytes.saturating_add(margin))
    }

    /// Whether this many bytes are free beside the holds of this work, if the margin may be used too.
    fn has_using_margin(&mut self, now: Duration, work: &[Work], bytes: usize) -> bool {
        let held: usize = work.iter().filter_map(|work| self.holds[*work as usize].keys().next_back()).sum();
        let is_free = bytes <= self.unclaimed(now).saturating_sub(held);
        if !is_free {
            self.on_refusal(now);
        }
        is_free
    }

    /// The free memory without the claims.
    fn unclaimed(&mut self, now: Duration) -> usize {
        while let Some(&Reverse((end, bytes))) = self.claims.peek()
            && end <= now
        {
            self.claims.pop();
            self.claimed_bytes = self.claimed_bytes.saturating_sub(bytes);
        }
        let Some((limit, usage)) = self.limit.get(now).zip(self.usage.get(now)) else { return usize::MAX };
        limit.saturating_sub(usage).saturating_sub(self.claimed_bytes)
    }

    fn claim(&mut self, now: Duration, needed: usize, most: usize) -> bool {
        let is_free = self.has(now, needed);
        if is_free {
            self.add_claim(now, most);
        }
        is_free
    }

    fn add_claim(&mut self, now: Duration, bytes: usize) {
        let end = now + Duration::from_millis((bytes / CLAIMED_BYTES_PER_MS) as u64);
        self.claims.push(Reverse((end, bytes)));
        self.claimed_bytes = self.claimed_bytes.saturating_add(bytes);
    }

    fn on_refusal(&mut self, now: Duration) {
        self.shortage.take_if(|shortage| shortage.last_refusal + 5 * RETRY_PAUSE < now);
        let shortage =
            self.shortage.get_or_insert(Shortage { warns_at: now + WARNING_PAUSE, last_refusal: now });
        shortage.last_refusal = now;
        if shortage.warns_at <= now {
            shortage.warns_at = now + WARNING_PAUSE;
            warn!(
                used_mib = self.usage.get(now).map(|bytes| bytes >> 20),
                limit_mib = self.limit.get(now).map(|bytes| bytes >> 20),
                "large messages are waiting for memory: give this node more, or lower mqtt.max_packet_size"
            );
        }
    }
}

impl Measurement {
    fn get(&mut self, now: Duration) -> Option<usize> {
        self.last.take_if(|(at, _)| self.age_max <= now.abs_diff(*at));
        self.last.get_or_insert_with(|| (now, (self.probe)())).1
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, mpsc};

    use super::*;

    const MIB: usize = 1 << 20;

    /// A process with 256 MiB, and the memory that it uses.
    fn process(used_mib: usize) -> (&'static Headroom, Arc<AtomicUsize>) {
        let usage = Arc::new(AtomicUsize::new(used_mib * MIB));
        let measured = Arc::clone(&usage);
        let probe = move || Some(measured.load(Ordering::SeqCst));
        (Box::leak(Box::new(Headroom::new(Box::new(|| Some(256 * MIB)), Box::new(probe)))), usage)
    }

    #[test]
    fn a_claim_counts_until_the_measurement_can_show_it() {
        let (headroom, usage) = process(140);
        let mut state = headroom.state.lock();
        let start = Duration::from_secs(1);
        assert!(!state.claim(start, 101 * MIB, 101 * MIB), "a sixteenth stays free");
        assert!(state.claim(start, 32 * MIB, 64 * MIB));
        assert!(state.has(start, 36 * MIB) && !state.has(start, 37 * MIB));
        usage.store(155 * MIB, Ordering::SeqCst);
        let later = start + Duration::from_secs(1);
        assert!(state.has(later, 85 * MIB) && !state.has(later, 86 * MIB));
    }

    #[test]
    fn an_arrival_asks_for_less_as_time_goes_on() {
        for (used_mib, expected) in [(40, Duration::ZERO), (170, FULL_CLAIM_TIME), (220, ARRIVAL_WAIT_MAX)] {
            let (headroom, _) = process(used_mib);
            let _hold = headroom.hold(Work::Record, 100 * MIB);
            let _ignored = headroom.hold(Work::DueMerge, 100 * MIB);
            let mut arrival = Arrival::default();
            let mut times = (0..60).map(Duration::from_secs);
            assert_eq!(times.find(|now| arrival.claim_from(headroom, *now, 16 * MIB)), Some(expected));
            assert!(!arrival.is_waiting());
        }
    }

    #[test]
    fn the_largest_hold_of_each_kind_counts() {
        let (headroom, _) = process(140);
        let is_left = |mib: usize| headroom.has(mib * MIB) && !headroom.has(mib * MIB + 1);
        let _merge = headroom.hold(Work::Merge, 10 * MIB);
        let [_small, large, equal] = [20, 30, 30].map(|mib| headroom.hold(Work::Record, mib * MIB));
        drop(equal);
        assert!(is_left(60));
        drop(large);
        assert!(is_left(70));
    }

    #[test]
    fn nothing_waits_if_the_memory_is_unknown() {
        assert!(Headroom::new(Box::new(|| None), Box::new(|| Some(MIB))).has(1 << 30));
    }

    #[test]
    fn a_large_message_waits_for_memory_unless_its_requester_has_gone() {
        let (headroom, usage) = process(240);
        let (sender, done) = mpsc::sync_channel(3);
        let request = |name: &'static str, bytes| {
            let requester: Arc<dyn Any + Send + Sync> = Arc::new(());
            let sender = sender.clone();
            headroom.when_message_fits(bytes, Arc::downgrade(&requester), move || sender.send(name).unwrap());
            requester
        };
        drop(request("cancelled", MIB));
        let _large = request("large", MIB);
        let _small = request("small", SMALL_BYTES_MAX);
        assert_eq!(done.try_iter().collect::<Vec<_>>(), ["small"]);

        usage.store(100 * MIB, Ordering::SeqCst);
        drop(sender);
        assert_eq!(done.iter().collect::<Vec<_>>(), ["large"]);
    }
}
