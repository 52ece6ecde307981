//! Traces: each step of one client, or of one Topic Filter, for a limited time.
//!
//! Every node records its own steps. `server` reports the packets, and `messages` follows the black box. A task sorts
//! both by time into a bounded buffer. A reader gets one page from each node, and [`merge`] joins the pages.

pub mod merge;
mod messages;
mod step;
mod target;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flockmq_mqtt::sorting::SortCold as _;
use messages::{Followed, Records};
use parking_lot::Mutex;
pub use step::{TraceStep, shortened};
pub use target::Target;
use tokio::sync::Notify;

use crate::black_box::BlackBox;
use crate::net::clock;
use crate::tasks::Tasks;

/// Traces that run at a time.
pub const RUNNING_MAX: usize = 8;
/// Traces that are kept, the running ones included.
const KEPT_MAX: usize = 16;
/// Time for which an ended trace can be read.
const KEPT_TIME: Duration = Duration::from_secs(60 * 60);
/// Memory of one trace's steps. Newer steps overwrite the oldest.
const BYTES_MAX: usize = 8 << 20;
/// Interval at which the steps are collected.
const COLLECT_PAUSE: Duration = Duration::from_millis(100);
/// Age at which a step is sorted in. The black box gets some steps a moment after their time.
const SETTLE: Duration = Duration::from_millis(50);

/// The traces of a node.
pub struct Tracer {
    /// 0 while no trace runs; otherwise a number that differs from that of the last time that any ran.
    round: AtomicU32,
    running: ArcSwap<Vec<Arc<Trace>>>,
    kept: Mutex<Kept>,
    /// The reader of the black box, while a trace runs. Locked before `kept`.
    records: Mutex<Option<Records>>,
    started: Notify,
    black_box: BlackBox,
    /// The zero of the steps' times, which a change of the wall clock does not move.
    began: Instant,
}

#[derive(Default)]
struct Kept {
    /// Oldest first.
    traces: Vec<Arc<Trace>>,
    rounds: u32,
}

/// One trace at this node.
pub struct Trace {
    /// The name of the trace on all nodes.
    pub id: u64,
    /// The client or the topics.
    pub target: Target,
    /// The start at this node.
    pub started: Instant,
    /// The length that was asked for.
    pub length: Duration,
    /// The position of the first step. A restarted node begins at a higher one, so cursors stay valid.
    origin: u64,
    packets: Mutex<Packets>,
    followed: Mutex<Followed>,
    buffer: Mutex<Buffer>,
}

/// The steps of connections that are not sorted in yet.
#[derive(Default)]
struct Packets {
    steps: Vec<(Instant, TraceStep)>,
    bytes: usize,
    lost: u64,
}

struct Buffer {
    until: Instant,
    /// The time up to which all steps are here; `None` once that is the end.
    complete: Option<Instant>,
    steps: VecDeque<TraceStep>,
    bytes: usize,
    overwritten: u64,
}

/// The progress of a trace at this node.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The time left; zero once the trace has ended.
    pub left: Duration,
    /// Steps so far.
    pub steps: u64,
    /// Steps that a full buffer has overwritten.
    pub overwritten: u64,
}

/// This node runs [`RUNNING_MAX`] traces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{RUNNING_MAX} traces are running, which is the limit: `flockmq trace --list` shows them, --stop ID stops one"
)]
pub struct TooMany;

impl Tracer {
    /// Creates a tracer without traces. [`Tracer::run`] collects their steps.
    #[must_use]
    pub fn new(black_box: BlackBox) -> Arc<Self> {
        Arc::new(Self {
            round: AtomicU32::new(0),
            running: ArcSwap::default(),
            kept: Mutex::default(),
            records: Mutex::default(),
            started: Notify::new(),
            black_box,
            began: clock::now(),
        })
    }

    /// A number for the present time of tracing; `None` while no trace runs.
    #[inline]
    #[must_use]
    pub fn round(&self) -> Option<u32> {
        Some(self.round.load(Ordering::Relaxed)).filter(|round| *round != 0)
    }

    /// The traces that take steps.
    #[must_use]
    pub fn running(&self) -> Arc<Vec<Arc<Trace>>> {
        self.running.load_full()
    }

    /// Whether a running trace passes the test.
    pub fn any(&self, test: impl Fn(&Target) -> bool) -> bool {
        self.running.load().iter().any(|trace| test(&trace.target))
    }

    /// Records a step of a connection in each running trace that passes the test.
    pub fn record(&self, test: impl Fn(&Target) -> bool, step: &TraceStep) {
        for trace in self.running.load().iter().filter(|trace| test(&trace.target)) {
            let mut packets = trace.packets.lock();
            if BYTES_MAX < packets.bytes + step.bytes() {
                packets.lost += 1;
            } else {
                packets.bytes += step.bytes();
                packets.steps.push((clock::now(), step.clone()));
            }
        }
    }

    /// Starts a trace, unless one with this id is known.
    ///
    /// # Errors
    /// Too many traces run.
    pub fn start(&self, id: u64, target: Target, length: Duration) -> Result<Arc<Trace>, TooMany> {
        let (mut records, mut kept) = (self.records.lock(), self.kept.lock());
        if let Some(known) = kept.traces.iter().find(|trace| trace.id == id) {
            return Ok(Arc::clone(known));
        }
        let now = clock::now();
        if RUNNING_MAX <= kept.traces.iter().filter(|trace| !trace.progress(now).left.is_zero()).count() {
            return Err(TooMany);
        }
        if KEPT_MAX <= kept.traces.len()
            && let Some(oldest) = kept.traces.iter().position(|trace| trace.progress(now).left.is_zero())
        {
            kept.traces.remove(oldest);
        }
        records.get_or_insert_with(|| Records::new(&self.black_box));
        let buffer = Buffer {
            until: now + length,
            complete: Some(now),
            steps: VecDeque::new(),
            bytes: 0,
            overwritten: 0,
        };
        let trace = Arc::new(Trace {
            id,
            target,
            started: now,
            length,
            origin: self.unix_us(now),
            packets: Mutex::default(),
            followed: Mutex::default(),
            buffer: Mutex::new(buffer),
        });
        kept.traces.push(Arc::clone(&trace));
        self.renew_running(&mut kept);
        self.started.notify_one();
        Ok(trace)
    }

    /// All traces that can be read, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Trace>> {
        let (now, mut kept) = (clock::now(), self.kept.lock());
        kept.traces.retain(|trace| now < trace.buffer.lock().until + KEPT_TIME);
        kept.traces.clone()
    }

    /// The trace with this id.
    #[must_use]
    pub fn find(&self, id: u64) -> Option<Arc<Trace>> {
        self.all().into_iter().find(|trace| trace.id == id)
    }

    /// A moment on this node's wall clock, in microseconds since 1970.
    #[must_use]
    pub fn unix_us(&self, at: Instant) -> u64 {
        self.black_box.unix_us(at)
    }

    /// Reads up to `limit` steps from a position on.
    #[must_use]
    pub fn read(&self, trace: &Trace, from: u64, limit: usize) -> merge::Page {
        let zero_us = self.unix_us(self.began);
        let buffer = trace.buffer.lock();
        let oldest = trace.origin + buffer.overwritten;
        // A position beyond the end is from a life of this node in which its clock was ahead.
        let from =
            if oldest + (buffer.steps.len() as u64) < from { trace.origin } else { from.max(trace.origin) };
        let skipped = from.saturating_sub(oldest) as usize;
        let steps = buffer.steps.range(skipped..).take(limit);
        let steps: Vec<TraceStep> =
            steps.map(|step| TraceStep { time_us: zero_us + step.time_us, ..step.clone() }).collect();
        merge::Page {
            first: from.max(oldest),
            missed: oldest.saturating_sub(from),
            has_more: skipped + steps.len() < buffer.steps.len(),
            complete_us: buffer.complete.map(|at| self.unix_us(at)),
            steps,
        }
    }

    /// Collects the steps of the running traces, until the node stops.
    pub async fn run(self: Arc<Self>, tasks: Tasks) {
        let collect = async {
            loop {
                if self.round().is_none() {
                    tokio::select! {
                        () = self.started.notified() => {}
                        // Frees the traces whose time to be read is over.
                        () = tokio::time::sleep(KEPT_TIME) => drop(self.all()),
                    }
                    continue;
                }
                tokio::time::sleep(COLLECT_PAUSE).await;
                let this = Arc::clone(&self);
                tasks.compute("trace", move || this.collect(clock::now())).await;
            }
        };
        tasks.stopping().run_until_cancelled(collect).await;
    }

    /// Moves the settled steps into the buffers, and ends the traces whose time is over.
    fn collect(&self, now: Instant) {
        let mut records = self.records.lock();
        let settled = now.checked_sub(SETTLE).unwrap_or(now);
        let zero_us = self.unix_us(self.began);
        let time = |at: Instant| self.unix_us(at).saturating_sub(zero_us);
        let running = self.running();
        let Some(batch) = records.as_mut().map(|records| records.read(&running, zero_us, time(settled)))
        else {
            return;
        };
        for trace in running.iter() {
            let (mut steps, lost) = trace.take_packets(settled, time);
            steps.extend(trace.followed.lock().steps(&trace.target, &batch, &self.black_box));
            // The sort is stable, so a packet stays before the steps of its message.
            steps.sort_cold_by_key(|step| step.time_us);
            let mut buffer = trace.buffer.lock();
            let times = time(trace.started)..=time(buffer.until);
            steps.into_iter().filter(|step| times.contains(&step.time_us)).for_each(|step| buffer.push(step));
            if 0 < lost || batch.has_gap {
                let detail = "steps are missing here: they occurred faster than the trace could record them";
                buffer.push(TraceStep { time_us: time(settled), ..TraceStep::new("gap", detail) });
            }
            buffer.complete = (settled < buffer.until).then_some(settled);
            if buffer.complete.is_none() {
                *trace.followed.lock() = Followed::default();
                *trace.packets.lock() = Packets::default();
            }
        }
        self.renew_running(&mut self.kept.lock());
        if self.round().is_none() {
            *records = None;
        }
    }

    fn renew_running(&self, kept: &mut Kept) {
        let running = kept.traces.iter().filter(|trace| trace.buffer.lock().complete.is_some());
        let running: Vec<Arc<Trace>> = running.cloned().collect();
        if self.round().is_none() {
            kept.rounds = kept.rounds.wrapping_add(1).max(1);
        }
        let round = if running.is_empty() { 0 } else { kept.rounds };
        self.running.store(Arc::new(running));
        self.round.store(round, Ordering::Relaxed);
    }
}

impl Trace {
    /// Ends the trace now. Its steps stay readable.
    pub fn stop(&self) {
        let mut buffer = self.buffer.lock();
        buffer.until = buffer.until.min(clock::now());
    }

    /// The time left and the number of steps.
    #[must_use]
    pub fn progress(&self, now: Instant) -> Progress {
        let buffer = self.buffer.lock();
        let (left, overwritten) = (buffer.until.saturating_duration_since(now), buffer.overwritten);
        Progress { left, steps: overwritten + buffer.steps.len() as u64, overwritten }
    }

    /// Takes the steps of connections up to `settled`, and the number of those that found no room.
    fn take_packets(&self, settled: Instant, time: impl Fn(Instant) -> u64) -> (Vec<TraceStep>, u64) {
        let (taken, lost) = {
            let mut packets = self.packets.lock();
            let count = packets.steps.partition_point(|(at, _)| *at <= settled);
            let later = packets.steps.split_off(count);
            packets.bytes = later.iter().map(|(_, step)| step.bytes()).sum();
            (std::mem::replace(&mut packets.steps, later), std::mem::take(&mut packets.lost))
        };
        (taken.into_iter().map(|(at, step)| TraceStep { time_us: time(at), ..step }).collect(), lost)
    }
}

impl Buffer {
    fn push(&mut self, mut step: TraceStep) {
        step.seq = self.overwritten + self.steps.len() as u64;
        step.time_us = step.time_us.max(self.steps.back().map_or(0, |last| last.time_us));
        self.bytes += step.bytes();
        self.steps.push_back(step);
        while BYTES_MAX < self.bytes
            && let Some(oldest) = self.steps.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.overwritten += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lamp() -> Target {
        Target::Client("lamp".into())
    }

    #[test]
    fn a_trace_is_bounded_and_says_what_it_has_lost() {
        let tracer = Tracer::new(BlackBox::default());
        let trace = tracer.start(1, lamp(), Duration::from_secs(600)).unwrap();
        let step = TraceStep::new("packet_in", &"x".repeat(1_000));
        let fitting = BYTES_MAX / step.bytes();
        let record = |count: usize| {
            (0..count).for_each(|_| tracer.record(|_| true, &step));
            tracer.collect(clock::now() + SETTLE);
        };
        record(10);
        let page = tracer.read(&trace, 0, 4);
        assert_eq!((page.steps.len(), page.has_more, page.missed), (4, true, 0));
        record(fitting + 1);
        let rest = tracer.read(&trace, page.first + 4, usize::MAX);
        assert_eq!(rest.steps.last().unwrap().kind, "gap");
        assert!(6 <= rest.missed);
        assert_eq!(rest.steps[0].seq, 4 + rest.missed);
    }

    #[test]
    fn tracing_is_off_again_when_the_last_trace_ends() {
        let black_box = BlackBox::default();
        let tracer = Tracer::new(black_box.clone());
        let start = |id| tracer.start(id, lamp(), Duration::from_secs(600));
        let traces: Vec<_> = (0..RUNNING_MAX as u64).map(|id| start(id).unwrap()).collect();
        assert_eq!((start(0).err(), start(99).err()), (None, Some(TooMany)));
        let round = tracer.round();
        assert!(round.is_some() && black_box.is_on());
        traces.iter().for_each(|trace| trace.stop());
        tracer.collect(clock::now() + SETTLE);
        assert!(tracer.round().is_none() && !black_box.is_on());
        (100..200).for_each(|id| start(id).unwrap().stop());
        assert_eq!(tracer.all().len(), KEPT_MAX);
        assert_ne!(tracer.round(), round);
    }
}
