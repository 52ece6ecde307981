//! Sends a worker's events to a sink. An event is acknowledged only when the target has it, or its dead letter is stored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::PacketId;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{Event, EventKind, SessionClosed, Settlement, ToBroker, WorkerSession};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, mpsc};

use super::Ended;
use super::publisher::Publisher;
use super::window::{Job, Lane, Window};
use crate::connector::{Connector, Rejection, SendError, Sink};
use crate::context::within;
use crate::health::Direction;
use crate::pacer::Pacer;
use crate::record::Record;
use crate::worker::Worker;

/// Time between the checks of a target that gets nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

pub(super) type Deliveries = Vec<(PacketId, Box<Event>)>;

pub(super) struct Outgoing<'a> {
    connector: &'a dyn Connector,
    worker: &'a Worker,
    session: &'a dyn WorkerSession,
    publisher: &'a Publisher<'a>,
    pacer: Pacer,
    /// The client that all open batches share. A failure replaces the cell by an empty one.
    client: Mutex<Arc<OnceCell<Box<dyn Sink>>>>,
}

/// The outcome of sending a batch once.
enum Attempt {
    /// The target has stored all records but these.
    Answered(Vec<(usize, Rejection)>),
    /// The target has rejected one of several records, and does not say which.
    Rejected,
    Failed,
    TimedOut,
}

/// Events that leave the queue.
#[derive(Default)]
struct Settled {
    acknowledgements: Vec<ToBroker>,
    rejected: Vec<(PacketId, Box<Event>, Rejection)>,
}

impl<'a> Outgoing<'a> {
    pub(super) fn new(
        connector: &'a dyn Connector,
        worker: &'a Worker,
        session: &'a dyn WorkerSession,
        publisher: &'a Publisher<'a>,
    ) -> Self {
        let pacer = Pacer::new(&worker.context.settings);
        Self { connector, worker, session, publisher, pacer, client: Mutex::default() }
    }

    pub(super) async fn run(&self, mut deliveries: mpsc::Receiver<Deliveries>) -> Ended {
        let mut limits = self.connector.batching();
        limits.records_max = limits.records_max.min(self.pacer.burst_max());
        let mut window = Window::new(limits);
        let (mut sending, mut settling) = (FuturesUnordered::new(), FuturesUnordered::new());
        let has_rules = !self.worker.context.settings.outgoing.is_empty();
        loop {
            while let Some((batch, lanes)) = window.open(|first, next| self.connector.can_batch(first, next))
            {
                sending.push(self.deliver(batch, lanes));
            }
            let is_idle = sending.is_empty();
            tokio::select! {
                biased;
                Some(settled) = settling.next() => settled?,
                arrived = deliveries.recv() => {
                    // An idle worker tries whatever arrives, since the target may be back.
                    let is_away = !is_idle && self.worker.health.outcome(Direction::Out) == Some(false);
                    settling.push(self.settle(self.render(arrived.ok_or(SessionClosed)?, is_away, &mut window)));
                }
                Some(lanes) = sending.next() => window.close(lanes?),
                () = self.watch(), if is_idle && has_rules => {}
            }
        }
    }

    /// Puts events into the window, and returns those that will not be sent.
    fn render(&self, deliveries: Deliveries, is_away: bool, window: &mut Window) -> Settled {
        let (mut settled, now) = (Settled::default(), clock::now());
        for (id, event) in deliveries {
            if is_away && self.worker.is_volatile(&event) {
                settled.acknowledgements.push(ToBroker::Acknowledge(id, Settlement::Offline));
                continue;
            }
            let expires = expiry_of(now, &event);
            match Record::render(&self.worker.context, &event) {
                Ok(record) => window.push(Job { id, event, record, expires }),
                Err(rejection) => settled.rejected.push((id, event, rejection)),
            }
        }
        settled
    }

    /// Sends a batch until each of its events is settled, however long that takes. Hands back the lanes.
    async fn deliver(&self, batch: Vec<Job>, lanes: Vec<Lane>) -> Result<Vec<Lane>, SessionClosed> {
        let mut backoff = self.worker.backoff();
        // The parts that remain, with the next one last.
        let mut parts = vec![batch];
        while let Some(mut part) = parts.pop() {
            let now = clock::now();
            self.discard(&mut part, Settlement::Expired, |job| job.expires.is_some_and(|at| at <= now))
                .await?;
            if part.is_empty() {
                continue;
            }
            self.pacer.admit(part.len()).await;
            let attempt = self.attempt(&part).await;
            if matches!(attempt, Attempt::Failed | Attempt::TimedOut) {
                self.discard(&mut part, Settlement::Offline, |job| self.worker.is_volatile(&job.event))
                    .await?;
                tokio::time::sleep(backoff.next_pause()).await;
            }
            match attempt {
                Attempt::Answered(rejected) => {
                    backoff.reset();
                    self.settle(self.sort(part, rejected)).await?;
                }
                Attempt::Failed => parts.push(part),
                // A slow target may never finish the whole batch in time.
                Attempt::Rejected | Attempt::TimedOut => parts.extend([part.split_off(part.len() / 2), part]),
            }
        }
        Ok(lanes)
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
            self.attempt(&[]).await;
        }
    }

    /// Sends the jobs once, or checks the target if there are none. Makes a client if needed.
    async fn attempt(&self, jobs: &[Job]) -> Attempt {
        let (cell, context) = (Arc::clone(&self.client.lock()), &self.worker.context);
        let connecting = cell.get_or_try_init(|| self.connector.sink(self.worker.number));
        let records: Vec<&Record> = jobs.iter().map(|job| &job.record).collect();
        let outcome = match within(context.connect_timeout(), connecting).await.flatten() {
            Ok(sink) if records.is_empty() => {
                let checked = within(context.settings.timeout, sink.check()).await;
                checked.map(|it| it.map(|()| Vec::new()).map_err(SendError::Failed))
            }
            Ok(sink) => within(context.settings.timeout, sink.send(&records)).await,
            Err(error) => Ok(Err(SendError::Failed(error))),
        };
        let (attempt, error) = match outcome {
            Ok(Ok(rejected)) => (Attempt::Answered(rejected), None),
            Ok(Err(SendError::Rejected(only))) if jobs.len() == 1 => {
                (Attempt::Answered(vec![(0, only)]), None)
            }
            Ok(Err(SendError::Rejected(_))) => (Attempt::Rejected, None),
            Ok(Err(SendError::Failed(error))) => (Attempt::Failed, Some(error)),
            Err(error) => (Attempt::TimedOut, Some(error)),
        };
        let Some(error) = error else {
            self.worker.health.on_success(Direction::Out);
            return attempt;
        };
        self.worker.on_failure(Direction::Out, &error);
        let mut client = self.client.lock();
        if Arc::ptr_eq(&client, &cell) {
            *client = Arc::default();
        }
        attempt
    }

    /// Separates the delivered jobs of an answered batch from the rejected ones, and counts them.
    fn sort(&self, jobs: Vec<Job>, rejected: Vec<(usize, Rejection)>) -> Settled {
        let (mut settled, mut rejected) = (Settled::default(), BTreeMap::from_iter(rejected));
        for (index, job) in jobs.into_iter().enumerate() {
            match rejected.remove(&index) {
                Some(rejection) => settled.rejected.push((job.id, job.event, rejection)),
                None => settled.acknowledgements.push(ToBroker::Acknowledge(job.id, Settlement::Delivered)),
            }
        }
        self.worker.counters.sent.inc_by(settled.acknowledgements.len() as u64);
        settled
    }

    async fn discard(
        &self,
        jobs: &mut Vec<Job>,
        reason: Settlement,
        is_due: impl Fn(&Job) -> bool,
    ) -> Result<(), SessionClosed> {
        let steps =
            jobs.extract_if(.., |job| is_due(job)).map(|job| ToBroker::Acknowledge(job.id, reason)).collect();
        self.acknowledge(steps).await
    }

    async fn settle(&self, settled: Settled) -> Result<(), SessionClosed> {
        self.acknowledge(settled.acknowledgements).await?;
        let (mut letters, mut steps) = (Vec::new(), Vec::new());
        for (id, event, rejection) in settled.rejected {
            letters.extend(self.worker.reject(&event, &rejection));
            steps.push(ToBroker::Acknowledge(id, Settlement::Rejected));
        }
        self.publisher.store_dead_letters(Direction::Out, &letters).await?;
        self.acknowledge(steps).await
    }

    async fn acknowledge(&self, steps: Vec<ToBroker>) -> Result<(), SessionClosed> {
        if steps.is_empty() { Ok(()) } else { self.session.send(steps).await }
    }
}

/// The end of the Message Expiry Interval of an event that has just left the queue.
pub(crate) fn expiry_of(now: Instant, event: &Event) -> Option<Instant> {
    let message = event.message.as_ref().filter(|_| event.kind == EventKind::MessagePublish)?;
    now.checked_add(Duration::from_secs(message.properties.expiry_s?.max(1).into()))
}
