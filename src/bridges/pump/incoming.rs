//! Takes messages from a source, which is acknowledged only when the broker has stored them.

use std::convert::Infallible;
use std::time::Duration;

use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::SessionClosed;

use super::Ended;
use super::publisher::Publisher;
use crate::connector::{Connector, Received, STALLED};
use crate::context::within;
use crate::health::Direction;
use crate::intake::{Admission, Intake};
use crate::pacer::Pacer;
use crate::worker::Worker;

/// The time that a source may wait for messages, in addition to `timeout`.
const POLL_MAX: Duration = Duration::from_secs(2);
/// The growth of the time limit after a download has run out of time, and its largest factor.
const SLOWNESS_STEP: u32 = 8;
const SLOWNESS_MAX: u32 = 64;

/// The reason for which a client is dropped.
enum Interruption {
    Source(String),
    Session(SessionClosed),
}

/// What the earlier clients have shown.
struct History {
    backoff: Backoff,
    /// The factor of `timeout`. The libraries hide the progress of a download, so it grows until the link is fast enough.
    slowness: u32,
}

pub(super) async fn run(
    connector: &dyn Connector,
    worker: &Worker,
    intake: &Intake<'_>,
    publisher: &Publisher<'_>,
) -> Ended {
    let mut history = History { backoff: worker.backoff(), slowness: 1 };
    loop {
        let Err(interruption) = consume(connector, worker, intake, publisher, &mut history).await;
        match interruption {
            Interruption::Source(error) => worker.on_failure(Direction::In, &error),
            Interruption::Session(closed) => return Err(closed),
        }
        tokio::time::sleep(history.backoff.next_pause()).await;
    }
}

/// Makes a client, and uses it until it fails.
async fn consume(
    connector: &dyn Connector,
    worker: &Worker,
    intake: &Intake<'_>,
    publisher: &Publisher<'_>,
    history: &mut History,
) -> Result<Infallible, Interruption> {
    let settings = &worker.context.settings;
    let (pacer, slowness) = (Pacer::new(settings), std::mem::replace(&mut history.slowness, 1));
    let (count_max, timeout) =
        (pacer.burst_max().min(settings.inflight_max.into()), settings.timeout * slowness);
    // The client is made before the delay, so that a new group does not miss the messages of that time.
    let source =
        within(worker.context.connect_timeout() * slowness, connector.source(worker.number, timeout)).await;
    let mut source = source.flatten().map_err(Interruption::Source)?;
    if worker.health.outcome(Direction::In).is_none() {
        worker.health.on_success(Direction::In);
    }
    intake.start().await.map_err(Interruption::Session)?;
    loop {
        let began = clock::now();
        let batch =
            within(timeout + POLL_MAX, source.receive(count_max)).await.flatten().map_err(|error| {
                // A server that accepts a client and then delivers nothing may be behind a slow link.
                if error == STALLED || began + timeout / 2 <= clock::now() {
                    history.slowness = SLOWNESS_MAX.min(slowness * SLOWNESS_STEP);
                }
                Interruption::Source(error)
            })?;
        if !batch.is_empty() {
            pacer.admit(batch.len()).await;
            publish(intake, publisher, batch).await.map_err(Interruption::Session)?;
            within(timeout, source.commit()).await.flatten().map_err(Interruption::Source)?;
        }
        worker.health.on_success(Direction::In);
        history.backoff.reset();
        tokio::task::yield_now().await;
    }
}

/// Stores each message or its dead letter.
async fn publish(
    intake: &Intake<'_>,
    publisher: &Publisher<'_>,
    batch: Vec<Received>,
) -> Result<(), SessionClosed> {
    let (mut originals, mut messages, mut letters) = (Vec::new(), Vec::new(), Vec::new());
    for received in batch {
        match intake.admit(received) {
            Admission::Publish(message, original) => {
                originals.push(Some(original));
                messages.push(message);
            }
            Admission::Skipped => {}
            Admission::Rejected(letter) => letters.push(letter),
        }
    }
    let refused = publisher.store(&messages, Direction::In).await?;
    intake.on_published(messages.len() - refused.len());
    for (index, rejection) in refused {
        letters
            .extend(originals[index].take().map(|it| intake.reject(it, &rejection, Some(&messages[index]))));
    }
    intake.store(letters).await
}
