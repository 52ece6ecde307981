//! Runs the tasks of one client. Left to themselves, they would go on reconnecting and resending after it is dropped.

use std::pin::Pin;
use std::time::Duration;

use flockmq_runtime::tasks::spawn_for_library;
use pulsar::executor::{Delay, ExecutorKind, Interval, JoinHandle};
use pulsar::{Executor, TokioExecutor};
use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Clone)]
pub(super) struct ClientTasks(CancellationToken);

impl ClientTasks {
    /// All tasks end when the guard is dropped.
    pub(super) fn new() -> (Self, DropGuard) {
        let token = CancellationToken::new();
        (Self(token.clone()), token.drop_guard())
    }
}

impl Executor for ClientTasks {
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) -> Result<(), ()> {
        if self.0.is_cancelled() {
            return Err(());
        }
        spawn_for_library(self.0.clone().run_until_cancelled_owned(task));
        Ok(())
    }

    fn spawn_blocking<F, T>(&self, call: F) -> JoinHandle<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        TokioExecutor.spawn_blocking(call)
    }

    fn interval(&self, period: Duration) -> Interval {
        TokioExecutor.interval(period)
    }

    fn delay(&self, duration: Duration) -> Delay {
        TokioExecutor.delay(duration)
    }

    fn kind(&self) -> ExecutorKind {
        ExecutorKind::Tokio
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_tasks_end_with_their_client() {
        let (tasks, guard) = ClientTasks::new();
        let (held, released) = tokio::sync::oneshot::channel::<()>();
        let endless = async move {
            let _held = held;
            std::future::pending::<()>().await;
        };
        tasks.spawn(Box::pin(endless)).unwrap();
        drop(guard);
        assert!(released.await.is_err());
    }
}
