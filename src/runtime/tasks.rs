//! The one place that spawns tasks: each has a name, all stop together, and an essential one that ends
//! early stops the node loudly.

mod batching;

use std::cell::Cell;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use pin_project_lite::pin_project;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::batching::{BATCH_INTERVAL, Batching, ReadCount};
use crate::{error, warn};

/// Work on fewer entries than this takes only milliseconds.
const BULK_MIN: usize = 20_000;

/// The name of a thread of the runtime that has no lasting job.
pub const BLOCKING_THREAD: &str = "blocking";

/// A handle to the node's tasks; clones share them.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stopping: CancellationToken,
    failed: Arc<AtomicBool>,
    batching: Arc<Batching>,
}

impl Tasks {
    /// No tasks yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`Tasks::new`], with this `node.batch_interval`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_batch_interval(interval: Duration) -> Self {
        Self { batching: Arc::new(Batching::new(interval)), ..Self::default() }
    }

    /// Whether these tasks handle their events in batches at present.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn batching(&self) -> &Arc<Batching> {
        &self.batching
    }

    /// Runs a task whose panic harms only itself: it is logged and the node carries on.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.run_boxed(name, false, Box::pin(task));
    }

    /// Like [`Tasks::spawn`], with one allocation less, for tasks that start on the path of a message.
    #[doc(hidden)]
    pub fn spawn_unboxed(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.run(name, false, task);
    }

    /// Runs a task that the node cannot do without: when it ends before the node stops, by panic or by
    /// return, the node stops and [`Tasks::failed`] says so.
    pub fn spawn_essential(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.run_boxed(name, true, Box::pin(task));
    }

    /// Not generic, so that Tokio's task machinery is compiled once instead of once for each future.
    fn run_boxed(&self, name: &'static str, essential: bool, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.run(name, essential, task);
    }

    fn run(&self, name: &'static str, essential: bool, task: impl Future<Output = ()> + Send + 'static) {
        #[cfg(feature = "simulation")]
        let task = crate::simulated::inherit(task);
        let node = essential.then(|| Box::new(self.clone()));
        #[expect(clippy::disallowed_methods, reason = "the one place that spawns")]
        self.tracker.spawn(Guarded { task, name, node });
    }

    /// Runs `work` on a blocking thread. The caller must bound the concurrency. Returns `None` if it
    /// panicked, which is logged, or if the runtime is gone.
    pub async fn compute<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let outcome = self.tracker.spawn_blocking(work).await;
        outcome.inspect_err(|error| error!(task = name, %error, "computation failed")).ok()
    }

    /// Cancelled once the node is to stop.
    #[must_use]
    pub fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    /// Asks every task to stop.
    pub fn stop(&self) {
        self.stopping.cancel();
    }

    /// Whether an essential task ended early.
    #[must_use]
    pub fn failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }

    /// Asks every task to stop and waits for them, at most `grace`. True when all have ended.
    pub async fn shutdown(&self, grace: Duration) -> bool {
        self.stop();
        self.tracker.close();
        let ended = tokio::time::timeout(grace, self.tracker.wait()).await.is_ok();
        if !ended {
            warn!(tasks = self.tracker.len(), "tasks still running after the grace period");
        }
        ended
    }
}

/// Runs work on this many entries that cannot be done in slices. If they are many, another thread takes over this one's
/// tasks, sockets and timers meanwhile, so that heartbeats go on.
pub fn in_bulk<T>(entries: usize, work: impl FnOnce() -> T) -> T {
    if needs_own_thread(entries) {
        name_thread(BLOCKING_THREAD);
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Names this thread for its present job, for `top` and profilers on Linux. Returns its former name. Tokio takes all its
/// threads from one pool, so their jobs are unknown when they start.
pub fn name_thread(name: &'static str) -> &'static str {
    thread_local! {
        static NAME: Cell<&'static str> = const { Cell::new(BLOCKING_THREAD) };
    }
    let former = NAME.replace(name);
    // Threads of an embedding program keep their names.
    if former != name && std::thread::current().name() == Some(BLOCKING_THREAD) {
        crate::os::set_thread_name(name);
    }
    former
}

/// Runs long work under a thread name of its own.
pub fn with_thread_name<T>(name: &'static str, work: impl FnOnce() -> T) -> T {
    let former = name_thread(name);
    let result = work();
    name_thread(former);
    result
}

/// Frees a value with this many entries, on another thread if they are many.
pub fn drop_in_bulk(entries: usize, value: impl Send + 'static) {
    if needs_own_thread(entries) {
        tokio::task::spawn_blocking(move || drop(value));
    }
}

/// A runtime with a single thread, as in the simulation, gets no further one.
fn needs_own_thread(entries: usize) -> bool {
    BULK_MIN <= entries
        && Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Spawns a task for a library that waits for its own tasks, and ends them.
pub fn spawn_for_library<F: Future<Output: Send + 'static> + Send + 'static>(
    task: F,
) -> tokio::task::JoinHandle<F::Output> {
    #[cfg(feature = "simulation")]
    let task = crate::simulated::inherit(task);
    #[expect(clippy::disallowed_methods, reason = "the library tracks its tasks")]
    tokio::spawn(task)
}

pin_project! {
    /// Wraps a task to contain its panics. Every connection has one, so it is kept small: an `async` block
    /// would store the task twice.
    struct Guarded<F> {
        #[pin]
        task: F,
        name: &'static str,
        // Set for essential tasks.
        node: Option<Box<Tasks>>,
    }
}

impl<F: Future<Output = ()>> Future for Guarded<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        match catch_unwind(AssertUnwindSafe(|| this.task.poll(cx))) {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(())) => {}
            Err(_) => error!(task = this.name, "task panicked"),
        }
        if let Some(node) = this.node.take_if(|node| !node.stopping.is_cancelled()) {
            error!(task = this.name, "essential task ended, stopping the node");
            node.failed.store(true, Ordering::SeqCst);
            node.stopping.cancel();
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_bulk_work() {
        let worker = spawn_for_library(async {
            let (beat, heard) = std::sync::mpsc::sync_channel(1);
            spawn_for_library(async move { beat.send(()) });
            in_bulk(BULK_MIN, || heard.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(worker.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn a_panic_in_an_ordinary_task_stops_nothing() {
        let tasks = Tasks::new();
        tasks.spawn("faulty", async { panic!("on purpose") });
        tokio::task::yield_now().await;
        assert!(!tasks.stopping().is_cancelled());
        assert!(tasks.shutdown(Duration::from_secs(5)).await);
        assert!(!tasks.failed());
    }

    #[tokio::test]
    async fn a_panic_in_a_computation_stops_nothing() {
        let tasks = Tasks::new();
        assert_eq!(tasks.compute("sum", || 1 + 1).await, Some(2));
        let broken: Option<()> = tasks.compute("broken", || panic!("on purpose")).await;
        assert_eq!(broken, None);
        assert!(!tasks.stopping().is_cancelled());
    }

    #[tokio::test]
    async fn a_panic_in_an_essential_task_stops_the_node() {
        let tasks = Tasks::new();
        tasks.spawn_essential("faulty", async { panic!("on purpose") });
        tasks.stopping().cancelled().await;
        assert!(tasks.failed());
    }

    #[tokio::test]
    async fn an_essential_task_may_end_when_the_node_stops() {
        let tasks = Tasks::new();
        let stopping = tasks.stopping().clone();
        tasks.spawn_essential("loop", async move { stopping.cancelled().await });
        assert!(tasks.shutdown(Duration::from_secs(5)).await);
        assert!(!tasks.failed());
    }
}
