//! Takes messages from a source, which is acknowledged only when the broker has stored them.

use std::convert::Infallible;
use std::time::Duration;

use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::workers::SessionClosed;

use super::Ended;
use super::publisher::Publisher;
use crate::connector::{Connector, Received};
use crate::context::within;
use crate::health::Direction;
use crate::pacer::Pacer;
use crate::worker::{Admission, Worker};

/// The time that a source may wait for messages, in addition to `timeout`.
const POLL_MAX: Duration = Duration::from_secs(2);

/// The reason for which a client is dropped.
enum Interruption {
    Source(String),
    Session(SessionClosed),
}

pub(super) async fn run(connector: &dyn Connector, worker: &Worker, publisher: &Publisher<'_>) -> Ended {
    let mut backoff = worker.backoff();
    loop {
        let Err(interruption) = consume(connector, worker, publisher, &mut backoff).await;
        match interruption {
            Interruption::Source(error) => worker.on_failure(Direction::In, &error),
            Interruption::Session(closed) => return Err(closed),
        }
        tokio::time::sleep(backoff.next_pause()).await;
    }
}

/// Makes a client, and uses it until it fails.
async fn consume(
    connector: &dyn Connector,
    worker: &Worker,
    publisher: &Publisher<'_>,
    backoff: &mut Backoff,
) -> Result<Infallible, Interruption> {
    let settings = &worker.context.settings;
    let pacer = Pacer::new(settings);
    let count_max = pacer.burst_max().min(settings.inflight_max.into());
    // The client is made before the delay, so that a new group does not miss the messages of that time.
    let source = within(worker.context.connect_timeout(), connector.source(worker.number)).await;
    let mut source = source.flatten().map_err(Interruption::Source)?;
    if worker.health.outcome(Direction::In).is_none() {
        worker.health.on_success(Direction::In);
    }
    worker.start_delay().await;
    loop {
        let batch = within(settings.timeout + POLL_MAX, source.receive(count_max)).await;
        let batch = batch.flatten().map_err(Interruption::Source)?;
        if !batch.is_empty() {
            pacer.admit(batch.len()).await;
            publish(worker, publisher, batch).await.map_err(Interruption::Session)?;
            within(settings.timeout, source.commit()).await.flatten().map_err(Interruption::Source)?;
        }
        worker.health.on_success(Direction::In);
        backoff.reset();
        tokio::task::yield_now().await;
    }
}

/// Stores each message or its dead letter.
async fn publish(
    worker: &Worker,
    publisher: &Publisher<'_>,
    batch: Vec<Received>,
) -> Result<(), SessionClosed> {
    let (mut originals, mut messages, mut letters) = (Vec::new(), Vec::new(), Vec::new());
    for received in batch {
        let Admission { event, local } = worker.admit(received);
        match local {
            Ok(Some(message)) => {
                originals.push(event);
                messages.push(message);
            }
            Ok(None) => {}
            Err(rejection) => letters.extend(worker.reject(&event, &rejection)),
        }
    }
    let rejected = publisher.store(Direction::In, &messages).await?;
    worker.counters.received.inc_by((messages.len() - rejected.len()) as u64);
    worker.counters.skipped.inc_by(rejected.len() as u64);
    letters.extend(
        rejected.iter().filter_map(|(index, rejection)| worker.reject(&originals[*index], rejection)),
    );
    publisher.store_dead_letters(Direction::In, &letters).await
}
