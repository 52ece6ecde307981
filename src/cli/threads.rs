//! The threads of a command or a node, and their sleep between two batches of events.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::turns;
use flockmq_runtime::tasks::{BLOCKING_THREAD, Batching, name_thread};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::{Builder, Runtime};

use super::console::Failure;

/// The intervals between two checks of a worker that stands by.
const STAND_BY_INTERVALS: u32 = 4;
/// It resumes if a batch has taken more intervals than this.
const BATCH_INTERVALS_MAX: u32 = 2;
/// A worker takes every second task from the global queue. A flood of events overflows into that queue, with the links'
/// events among them, and by default one task leaves it every 200 µs.
const GLOBAL_QUEUE_INTERVAL: u32 = 2;

/// Makes idle workers sleep while the node batches its events, so that no single event wakes them.
#[derive(Default)]
pub(super) struct Workers {
    /// That of the node that runs in this process at present.
    batching: RwLock<Arc<Batching>>,
    /// The start of the latest batch for which a worker has slept.
    batch_at: Mutex<Option<Instant>>,
}

impl Workers {
    /// Starts a runtime, by default with a worker for each core.
    pub(super) fn start(self: Arc<Self>, count: Option<usize>) -> Result<Runtime, Failure> {
        let mut builder = Builder::new_multi_thread();
        if let Some(count) = count {
            builder.worker_threads(count);
        }
        builder
            .enable_all()
            .global_queue_interval(GLOBAL_QUEUE_INTERVAL)
            .thread_name(BLOCKING_THREAD)
            .on_thread_park(move || self.on_idle())
            .build()
            .map_err(|error| Failure::new(format!("cannot start the threads of the runtime: {error}")))
    }

    pub(super) fn follow(&self, batching: Arc<Batching>) {
        *self.batching.write() = batching;
    }

    fn on_idle(&self) {
        name_thread("worker");
        turns::on_sleep();
        let Some(interval) = self.batching.read().interval() else { return };
        let (time, mut batch_at) = (now(), self.batch_at.lock());
        let latest = batch_at.unwrap_or(time);
        if time < latest {
            drop(batch_at);
            return self.stand_by(interval);
        }
        let pause =
            interval - Duration::from_nanos(((time - latest).as_nanos() % interval.as_nanos()) as u64);
        *batch_at = Some(time + pause);
        drop(batch_at);
        sleep(pause);
    }

    /// Sleeps for as long as another worker finishes the batches in time. Sharing a small batch costs more than it saves.
    fn stand_by(&self, interval: Duration) {
        loop {
            sleep(STAND_BY_INTERVALS * interval);
            if self.batch_at.lock().is_none_or(|at| at + BATCH_INTERVALS_MAX * interval < now()) {
                return;
            }
        }
    }
}
