//! The calls to the worker's session that take time, and run beside the sending.

use flockmq_runtime::workers::{DeadLetter, Preview, SessionClosed, SetAside, Stored, WorkerSession};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::UNKNOWN_RULE;
use crate::record::Record;
use crate::worker::Worker;

/// A call that a [`Delivery`](super::Delivery) asks for. It has at most one of each kind under way.
pub(crate) enum Errand {
    SetAside(Vec<SetAside>),
    Preview(u64),
    Fetch(Vec<u64>),
    /// Retries the dead letters that the templates now make something else of.
    RetryChanged,
    /// Retries the dead letters from this time on, in nanoseconds since 1970; if not certain, each only once.
    RetrySince {
        unix_ns: u64,
        is_certain: bool,
    },
}

/// The result of an errand, or an operator's order.
pub(crate) enum Report {
    Stored(Stored),
    Previewed(u64, Preview),
    Fetched(bool),
    Retried,
    Skip,
}

pub(crate) struct Errands<'a> {
    worker: &'a Worker,
    session: &'a dyn WorkerSession,
    running: FuturesUnordered<BoxFuture<'a, Result<Report, SessionClosed>>>,
}

impl<'a> Errands<'a> {
    pub(crate) fn new(worker: &'a Worker, session: &'a dyn WorkerSession) -> Self {
        let errands = Self { worker, session, running: FuturesUnordered::new() };
        errands.await_order();
        errands
    }

    pub(crate) fn start(&mut self, errands: Vec<Errand>) {
        self.running.extend(errands.into_iter().map(|errand| run(self.worker, self.session, errand).boxed()));
    }

    /// Cancelling the call loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Report, SessionClosed> {
        let report = self.running.next().await.ok_or(SessionClosed)??;
        if matches!(report, Report::Skip) {
            self.await_order();
        }
        Ok(report)
    }

    fn await_order(&self) {
        self.running.push(self.worker.skips.notified().map(|()| Ok(Report::Skip)).boxed());
    }
}

async fn run(worker: &Worker, session: &dyn WorkerSession, errand: Errand) -> Result<Report, SessionClosed> {
    Ok(match errand {
        Errand::SetAside(letters) => Report::Stored(session.set_aside(letters).await?),
        Errand::Preview(after) => Report::Previewed(after, session.preview(after).await?),
        Errand::Fetch(positions) => Report::Fetched(session.fetch(positions).await?),
        Errand::RetryChanged => {
            let is_changed = |letter: &DeadLetter| {
                !letter.is_incoming
                    && Record::render(&worker.context, &letter.event)
                        .is_ok_and(|it| it.digest() != letter.digest)
            };
            session.retry(&is_changed).await?;
            Report::Retried
        }
        Errand::RetrySince { unix_ns, is_certain } => {
            let is_doubtful = |letter: &DeadLetter| {
                let was_sent = !letter.is_incoming && letter.error != UNKNOWN_RULE;
                was_sent && unix_ns <= letter.failed_ns && (is_certain || !letter.event.is_retried)
            };
            session.retry(&is_doubtful).await?;
            Report::Retried
        }
    })
}
