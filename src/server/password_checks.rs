//! Runs password checks, which are deliberately slow, off the threads that serve clients. Concurrency and
//! queue length are bounded, so a flood of CONNECTs neither stalls the node nor exhausts its memory.
//! [`Logins`] decides the order.

use std::hash::BuildHasher as _;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flockmq_broker::UserName;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::hashing::RandomState;
use flockmq_runtime::net::places::Source;
use flockmq_runtime::tasks::Tasks;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::login_backoff::LoginBackoff;
use super::logins::{Full, Logins, Presenter};

/// Most clients waiting for a check; further ones are refused with Server Busy.
const WAITING_MAX: usize = 1_024;

type Check = Box<dyn FnOnce() -> Option<UserName> + Send>;

/// The node's pool for password checks.
pub(super) struct PasswordChecks {
    this: Weak<Self>,
    tasks: Tasks,
    hasher: RandomState,
    state: Mutex<State>,
}

struct State {
    logins: Logins<Waiting>,
    backoff: LoginBackoff,
    /// Number of idle threads available for checks.
    free: usize,
}

struct Waiting {
    check: Check,
    /// Closed when the client has gone.
    tell: oneshot::Sender<Result<Option<UserName>, ReasonCode>>,
}

impl PasswordChecks {
    /// Uses half of the machine's threads, and at least one, leaving the rest for connected clients.
    pub(super) fn new(tasks: Tasks) -> Arc<Self> {
        let threads = std::thread::available_parallelism().map_or(1, |threads| threads.get() / 2).max(1);
        Self::with_bounds(tasks, threads, WAITING_MAX)
    }

    fn with_bounds(tasks: Tasks, threads: usize, places: usize) -> Arc<Self> {
        let state = Mutex::new(State {
            logins: Logins::new(places),
            backoff: LoginBackoff::default(),
            free: threads,
        });
        Arc::new_cyclic(|this| Self { this: Weak::clone(this), tasks, hasher: RandomState::default(), state })
    }

    /// Queues a check for `user` from `source` and returns its outcome. Dropping the future cancels a queued
    /// check; one that has started runs to completion.
    ///
    /// # Errors
    /// The queue is full, or the node is stopping.
    pub(super) async fn run(
        &self,
        source: Source,
        user: &str,
        check: impl FnOnce() -> Option<UserName> + Send + 'static,
    ) -> Result<Option<UserName>, ReasonCode> {
        let presenter = Presenter { source, user: self.hasher.hash_one(user) };
        let (tell, told) = oneshot::channel();
        let waiting = Waiting { check: Box::new(check), tell };
        // Dropping an evicted entry notifies its waiter.
        let displaced = self.state.lock().logins.join(presenter, waiting);
        drop(displaced.map_err(|Full| ReasonCode::ServerBusy)?);
        self.go_on();
        told.await.unwrap_or(Err(ReasonCode::ServerBusy))
    }

    /// Counts a wrong password and returns the pause before its refusal.
    pub(super) fn on_failure(&self, now: Instant, source: Source) -> Duration {
        self.state.lock().backoff.on_failure(now, source)
    }

    /// Starts queued checks while threads are free.
    fn go_on(&self) {
        let Some(this) = self.this.upgrade() else { return };
        let mut state = self.state.lock();
        while 0 < state.free {
            let Some((presenter, waiting)) = state.logins.next() else { break };
            let Waiting { check, tell } = waiting;
            if tell.is_closed() {
                continue; // Nobody waits for the outcome any more.
            }
            state.free -= 1;
            let this = Arc::clone(&this);
            self.tasks.spawn("login", async move {
                let outcome = this.tasks.compute("password check", check).await;
                if let Some(user) = &outcome {
                    this.state.lock().logins.on_checked(presenter, user.is_some());
                }
                // The client may have gone.
                _ = tell.send(outcome.ok_or(ReasonCode::ServerUnavailable));
                this.state.lock().free += 1;
                this.go_on();
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    fn user(name: &str) -> Option<UserName> {
        Some(UserName::parse(name).unwrap())
    }

    fn source(host: u8) -> Source {
        Source::of([192, 0, 2, host].into())
    }

    #[tokio::test]
    async fn password_check_threads_and_queue_are_bounded_and_released() {
        let checks = PasswordChecks::with_bounds(Tasks::new(), 1, 1);
        let (release, held) = sync_channel::<()>(1);
        let first = checks.run(source(1), "first", move || {
            held.recv().unwrap();
            user("first")
        });
        let second = checks.run(source(1), "second", || user("second"));
        tokio::pin!(first, second);
        // After one poll the first check runs, the second is queued, and the queue has no room for a third.
        for _ in 0..2 {
            tokio::select! {
                biased;
                outcome = &mut first => panic!("{outcome:?}"),
                outcome = &mut second => panic!("{outcome:?}"),
                outcome = checks.run(source(1), "third", || user("third")) => {
                    assert_eq!(outcome, Err(ReasonCode::ServerBusy));
                }
            }
        }
        release.send(()).unwrap();
        assert_eq!(first.await, Ok(user("first")));
        assert_eq!(second.await, Ok(user("second")));
        assert_eq!(checks.run(source(1), "fourth", || user("fourth")).await, Ok(user("fourth")));
    }

    #[tokio::test]
    async fn panicked_or_cancelled_password_check_frees_its_slot() {
        let checks = PasswordChecks::with_bounds(Tasks::new(), 1, 1);
        let broken = checks.run(source(1), "broken", || panic!("on purpose")).await;
        assert_eq!(broken, Err(ReasonCode::ServerUnavailable));
        let (release, held) = sync_channel::<()>(1);
        let begun = checks.run(source(1), "begun", move || {
            held.recv().unwrap();
            None
        });
        tokio::pin!(begun);
        for _ in 0..2 {
            // Each of these is cancelled at once and never runs.
            let given_up = checks.run(source(1), "given up", || panic!("nobody waits for it"));
            tokio::select! {
                biased;
                outcome = &mut begun => panic!("{outcome:?}"),
                outcome = given_up => assert_eq!(outcome, Err(ReasonCode::ServerBusy)),
                () = tokio::task::yield_now() => {}
            }
        }
        release.send(()).unwrap();
        assert_eq!(begun.await, Ok(None));
        assert_eq!(checks.run(source(1), "next", || user("next")).await, Ok(user("next")));
    }
}
