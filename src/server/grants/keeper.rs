//! The task that keeps one connection's grant up to date.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_broker::external::{ClientGrant, Grant, SourceFailure};
use flockmq_broker::{Attached, Burst};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_runtime::debug;
use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::net::clock;
use tokio::sync::{mpsc, oneshot};

use super::{Keepers, ask_all, renew};

/// Shortest time between two rounds, whatever validity a source gives its answers.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The first and the longest pause after a round in which a source has failed.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// A request to renew everything now. The reply says whether all sources have answered.
pub(super) type Refresh = oneshot::Sender<bool>;

pub(super) struct Keeper {
    keepers: Arc<Keepers>,
    attached: Attached,
    grant: Arc<ClientGrant>,
    backoff: Backoff,
    /// The earliest time of the next round that nobody has asked for.
    not_before: Instant,
}

impl Keeper {
    pub(super) fn new(keepers: Arc<Keepers>, attached: Attached, grant: Arc<ClientGrant>) -> Self {
        let backoff = Backoff::new(RETRY_MIN, RETRY_MAX, rand::random());
        Self { keepers, attached, grant, backoff, not_before: clock::now() }
    }

    /// Runs until the connection or its grant ends.
    pub(super) async fn run(mut self, mut refreshes: mpsc::Receiver<Refresh>) {
        let keepers = Arc::clone(&self.keepers);
        loop {
            // The end of the grant does not wait for a source that hangs.
            tokio::select! {
                biased;
                () = sleep_until(self.grant.current().ends_at) => {
                    let detail = "its token or login has expired";
                    return keepers.broker.grants().close(&self.attached, ReasonCode::MaximumConnectTime, detail);
                }
                () = keepers.tasks.stopping().cancelled() => return,
                goes_on = self.next_round(&mut refreshes) => if !goes_on { return },
            }
        }
    }

    /// Waits until something is due, and renews it. Returns false when the connection has ended.
    async fn next_round(&mut self, refreshes: &mut mpsc::Receiver<Refresh>) -> bool {
        let due = self.grant.deadline(clock::now()).map(|due| due.max(self.not_before));
        let refresh = tokio::select! {
            refresh = refreshes.recv() => if refresh.is_some() { refresh } else { return false },
            () = poll_fn(|context| self.grant.poll_moved(context)) => return true,
            () = sleep_until(due) => None,
        };
        if refresh.is_some() {
            self.grant.refresh(clock::now());
        }
        // Boxed, so that a waiting keeper stays small.
        let outcome = Box::pin(self.renew_all()).await;
        let pause = match &outcome {
            Ok(()) => {
                self.backoff.reset();
                PAUSE_MIN
            }
            Err(failure) => {
                debug!(client = %self.attached.client.id(), %failure, "a client keeps its previous permissions for \
                     now");
                self.backoff.next_pause()
            }
        };
        self.not_before = clock::now() + pause;
        if let Some(refresh) = refresh {
            // The requester may have gone.
            _ = refresh.send(outcome.is_ok());
        }
        true
    }

    /// Renews the grant and the answers that are due. The failure of one source does not hold up another's changes.
    async fn renew_all(&self) -> Result<(), SourceFailure> {
        let (broker, grant) = (&self.keepers.broker, &self.grant);
        let renewed = self.renew_grant().await;
        let questions =
            grant.due_questions(clock::now(), broker.grants().questions_of_session(&self.attached, grant));
        let answered = ask_all(broker, grant, questions, Some(&self.keepers.renewals)).await;
        if grant.take_change() {
            let mut burst = Burst::default();
            broker.grants().enforce(clock::now(), &self.attached, Some(grant), &mut burst);
            broker.flush(&mut burst);
            // Shared subscriptions and stream readers go on after a suspension.
            broker.on_writable(clock::now(), &self.attached.client, self.attached.generation);
        }
        renewed.and(answered)
    }

    async fn renew_grant(&self) -> Result<(), SourceFailure> {
        let (broker, current) = (&self.keepers.broker, self.grant.current());
        if current.renews_at.is_none_or(|at| clock::now() < at) {
            return Ok(());
        }
        let _turn = self.keepers.renewals.acquire().await;
        match renew(broker, self.grant.login(), &current).await? {
            Some(grant) => {
                let failure = grant.failure.clone();
                let renews_at = if failure.is_some() { Some(clock::now()) } else { grant.renews_at };
                self.grant.on_renewed(Grant { renews_at, ..grant });
                return failure.map_or(Ok(()), Err);
            }
            None => {
                let detail = "its auth source no longer has its user, or was removed";
                broker.grants().close(&self.attached, ReasonCode::NotAuthorized, detail);
            }
        }
        Ok(())
    }
}

async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => pending().await,
    }
}
