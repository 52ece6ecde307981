//! Sends the batches of a [`Delivery`] to a sink, with a time limit on each call.

use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::budget::Budget;
use flockmq_runtime::net::clock;
use flockmq_runtime::net::progress::Upload;
use flockmq_runtime::workers::{Event, SessionClosed, WorkerSession};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, mpsc};

use super::Ended;
use crate::connector::{Connector, Rejection, SendError, Sink};
use crate::context::{silence, within};
use crate::delivery::{Arrival, Attempt, Batch, Delivery, Errands};
use crate::health::Direction;
use crate::pacer::Pacer;
use crate::policy::slowest;
use crate::record::Record;
use crate::worker::Worker;

/// Time between the checks of a target that gets nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct Outgoing<'a> {
    connector: &'a dyn Connector,
    worker: &'a Worker,
    session: &'a dyn WorkerSession,
    pacer: Pacer,
    client: Mutex<Arc<Client>>,
}

/// The client that all open batches share. A failure replaces it by one that is not made yet.
struct Client {
    sink: OnceCell<Box<dyn Sink>>,
    /// The time limit that it is made for.
    timeout: Duration,
}

impl Client {
    fn new(timeout: Duration) -> Arc<Self> {
        Arc::new(Self { sink: OnceCell::new(), timeout })
    }
}

impl<'a> Outgoing<'a> {
    pub(super) fn new(
        connector: &'a dyn Connector,
        worker: &'a Worker,
        session: &'a dyn WorkerSession,
    ) -> Self {
        let pacer = Pacer::new(&worker.context.settings);
        Self {
            connector,
            worker,
            session,
            pacer,
            client: Mutex::new(Client::new(worker.context.settings.timeout)),
        }
    }

    pub(super) async fn run(&self, mut arrivals: mpsc::Receiver<Vec<Arrival>>) -> Ended {
        let mut limits = self.connector.batching();
        limits.records_max = limits.records_max.min(self.pacer.burst_max());
        let mut delivery = Delivery::new(self.worker, self.session, limits, false);
        let (mut sending, mut errands) = (FuturesUnordered::new(), Errands::new(self.worker, self.session));
        let has_rules = !self.worker.context.settings.outgoing.is_empty();
        loop {
            let now = clock::now();
            delivery.render_arrivals(now, false, |_, _| Ok(()));
            while let Some(batch) = delivery.next(now, |first, next| self.connector.can_batch(first, next)) {
                let limit = delivery.time_limit(&batch);
                sending.push(self.send(batch, limit));
            }
            errands.start(delivery.errands(now));
            let deadline = delivery.deadline(now);
            if !delivery.steps.is_empty() {
                self.session.send(std::mem::take(&mut delivery.steps)).await?;
            }
            let due = async { tokio::time::sleep_until(deadline.unwrap_or(now).into()).await };
            tokio::select! {
                biased;
                report = errands.next() => delivery.on_report(clock::now(), report?),
                arrived = arrivals.recv() => {
                    for arrival in arrived.ok_or(SessionClosed)? {
                        delivery.on_arrival(arrival);
                    }
                }
                Some((batch, attempt)) = sending.next() => delivery.on_attempt(clock::now(), batch, attempt, |_| ()),
                () = due, if deadline.is_some() => {}
                () = self.watch(), if delivery.is_empty() && has_rules => {}
            }
        }
    }

    async fn send(&self, batch: Batch, limit: Duration) -> (Batch, Attempt) {
        self.pacer.admit(batch.jobs.len()).await;
        let attempt = match &batch.jobs[..] {
            [job] if let Some(discarded) = &job.item.discarded => {
                Box::pin(self.send_large(&job.item.event, discarded.attempt_bytes, limit)).await
            }
            jobs => {
                let records: Vec<&Record> = jobs.iter().map(|job| &job.item.record).collect();
                self.attempt(&records, limit).await
            }
        };
        (batch, attempt)
    }

    /// Renders an event whose record was not kept, and sends it.
    async fn send_large(&self, event: &Event, attempt_bytes: usize, limit: Duration) -> Attempt {
        let _reservation = Budget::for_records().reserve(attempt_bytes).await;
        match Record::render(&self.worker.context, event) {
            Ok(record) => self.attempt(&[&record], limit).await,
            Err(rejection) => Attempt::Failed(SendError::Rejected(rejection)),
        }
    }

    /// Checks an idle target, so that its state is known before a message needs it.
    async fn watch(&self) {
        let mut backoff = self.worker.backoff();
        loop {
            match self.worker.health.outcome(Direction::Out) {
                Some(true) => {
                    backoff.reset();
                    tokio::time::sleep(CHECK_INTERVAL).await;
                }
                Some(false) => tokio::time::sleep(backoff.next_pause()).await,
                None => {}
            }
            self.attempt(&[], self.worker.context.settings.timeout).await;
        }
    }

    /// Sends the records once, or checks the target if there are none. Makes a client if needed.
    async fn attempt(&self, records: &[&Record], limit: Duration) -> Attempt {
        let (used, context) = (self.client_for(limit), &self.worker.context);
        let connecting = used.sink.get_or_try_init(|| self.connector.sink(used.timeout));
        let attempt = match within(context.connect_timeout(), connecting).await.flatten() {
            Ok(sink) => call(&**sink, records, limit).await,
            Err(error) => Attempt::Failed(SendError::Failed(error)),
        };
        match &attempt {
            Attempt::Failed(SendError::Failed(error) | SendError::Overloaded(error, _))
            | Attempt::TimedOut(error) => {
                self.worker.on_failure(Direction::Out, error);
            }
            Attempt::Answered(..) => self.worker.health.on_success(Direction::Out),
            _ => self.worker.health.on_answer(Direction::Out),
        }
        if matches!(
            attempt,
            Attempt::Failed(SendError::Failed(_) | SendError::Denied(_)) | Attempt::TimedOut(_)
        ) {
            let mut client = self.client.lock();
            if Arc::ptr_eq(&client, &used) {
                *client = Client::new(context.settings.timeout);
            }
        }
        attempt
    }

    /// Replaces a client whose own time limits would end before this one.
    fn client_for(&self, limit: Duration) -> Arc<Client> {
        let mut client = self.client.lock();
        if client.timeout < limit {
            *client = Client::new(limit.saturating_mul(2));
        }
        Arc::clone(&client)
    }
}

async fn call(sink: &dyn Sink, records: &[&Record], limit: Duration) -> Attempt {
    let began = clock::now();
    let outcome = match records {
        [] => within(limit, sink.check()).await.map(|it| it.map(|()| Vec::new()).map_err(SendError::Failed)),
        _ => send(sink, records, limit).await,
    };
    let took = clock::now() - began;
    match outcome {
        Ok(Ok(rejected)) => Attempt::Answered(rejected, took),
        // The libraries have time limits of their own, which end a little earlier.
        Ok(Err(SendError::Failed(error))) if limit / 2 <= took => Attempt::TimedOut(error),
        Ok(Err(error)) => Attempt::Failed(error),
        Err(silence) => Attempt::TimedOut(silence),
    }
}

/// Gives up `limit` after the last progress of this upload, or earlier if the link is too slow to count as alive.
async fn send(
    sink: &dyn Sink,
    records: &[&Record],
    limit: Duration,
) -> Result<Result<Vec<(usize, Rejection)>, SendError>, String> {
    let upload = Upload::default();
    let began = clock::now();
    let mut sending = sink.send(records, &upload);
    let mut since = began;
    loop {
        if let Ok(outcome) = tokio::time::timeout_at((since + limit).into(), &mut sending).await {
            return Ok(outcome);
        }
        let latest = began + slowest(records.iter().map(|record| record.size()).sum());
        let progress = upload.last_progress().map(|at| at.min(latest));
        since = progress.filter(|at| since < *at).ok_or_else(|| silence(limit))?;
    }
}
