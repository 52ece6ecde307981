//! Limits how many connections handle an event between two turns of any other task.
//!
//! One commit, or one confirmation from a standby, can release the acknowledgements of thousands of connections. The
//! runtime's queue has no priorities, so timers and heartbeats would wait until all of them are written.

use std::future::poll_fn;
use std::pin::pin;

use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

/// The size of the budget for each worker thread.
pub(super) const EVENTS_PER_WORKER: usize = 64;

/// The events that connections may still handle before they have to let the runtime's queue drain.
pub(super) struct EventBudget {
    left: Semaphore,
    size: usize,
    is_wanted: Notify,
}

impl EventBudget {
    pub(super) fn new(workers: usize) -> Self {
        let size = EVENTS_PER_WORKER * workers;
        Self { left: Semaphore::new(size), size, is_wanted: Notify::new() }
    }

    /// Charges one event. Returns false if the caller has to [`wait`](Self::wait) instead.
    #[inline]
    pub(super) fn try_take(&self) -> bool {
        self.left.try_acquire().map(SemaphorePermit::forget).is_ok()
    }

    /// Charges one event after all earlier callers. A stopping server has no limit.
    pub(super) async fn wait(&self) {
        let mut acquiring = pin!(self.left.acquire());
        let permit = poll_fn(|context| {
            let poll = acquiring.as_mut().poll(context);
            // An earlier request could be served, and the budget spent again, before this caller is in the queue.
            if poll.is_pending() {
                self.is_wanted.notify_one();
            }
            poll
        });
        _ = permit.await.map(SemaphorePermit::forget);
    }

    /// Renews a spent budget once the other tasks have had their turn, until the server stops.
    pub(super) async fn run(&self, stopping: &CancellationToken) {
        while stopping.run_until_cancelled(self.is_wanted.notified()).await.is_some() {
            tokio::task::yield_now().await;
            self.left.add_permits(self.size - self.left.available_permits());
            if self.left.available_permits() == 0 {
                self.is_wanted.notify_one();
            }
        }
        self.left.close();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use flockmq_runtime::tasks::Tasks;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn other_tasks_run_between_the_batches_of_a_crowd() {
        const CROWD: usize = 20 * EVENTS_PER_WORKER;
        let (budget, handled) = (Arc::new(EventBudget::new(1)), Arc::new(AtomicUsize::new(0)));
        let (tasks, renewed) = (Tasks::new(), Arc::clone(&budget));
        tasks.spawn("budget", async move { renewed.run(&CancellationToken::new()).await });
        for _ in 0..CROWD {
            let (budget, handled) = (Arc::clone(&budget), Arc::clone(&handled));
            tasks.spawn("connection", async move {
                if !budget.try_take() {
                    budget.wait().await;
                }
                handled.fetch_add(1, Ordering::Relaxed);
            });
        }
        let (report, steps) = tokio::sync::oneshot::channel();
        tasks.spawn("bystander", async move {
            let mut steps = Vec::new();
            for _ in 0..CROWD {
                steps.push(handled.swap(0, Ordering::Relaxed));
                tokio::task::yield_now().await;
            }
            report.send(steps).unwrap();
        });
        let steps = steps.await.unwrap();
        assert_eq!(steps.iter().sum::<usize>(), CROWD);
        assert!(steps.iter().all(|step| *step <= 2 * EVENTS_PER_WORKER), "{steps:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopping_server_has_no_limit() {
        let (budget, stopping) = (EventBudget::new(1), CancellationToken::new());
        while budget.try_take() {}
        stopping.cancel();
        let waiting = async { tokio::join!(budget.wait(), budget.run(&stopping)) };
        tokio::time::timeout(std::time::Duration::from_secs(1), waiting).await.unwrap();
    }
}
