//! The loops that move messages between a worker's session and a [`Connector`].

mod incoming;
mod local;
mod outgoing;
mod publisher;

use std::convert::Infallible;

use async_trait::async_trait;
use flockmq_runtime::workers::{FromBroker, SessionClosed, ToBroker, WorkerSession};
pub(crate) use local::Republisher;
use outgoing::Outgoing;
use publisher::Publisher;
pub(crate) use publisher::is_temporary;
use tokio::sync::mpsc;

use crate::connector::{Connector, Driver};
use crate::delivery::Arrival;
use crate::intake::Intake;
use crate::probe::ProbeFailure;
use crate::record::Record;
use crate::server::Server;
use crate::worker::Worker;

/// The outcome of a loop that runs as long as the session.
type Ended = Result<Infallible, SessionClosed>;

/// The driver of a connector.
pub struct Pumps<C>(pub C);

#[async_trait]
impl<C: Connector> Driver for Pumps<C> {
    async fn run(&self, worker: &Worker, session: &dyn WorkerSession) {
        run(&self.0, worker, session, &Publisher::new(worker, session)).await;
    }

    async fn probe(&self, server: Option<&Server>, sample: Option<&Record>) -> Result<(), ProbeFailure> {
        self.0.probe(server, sample).await
    }
}

async fn run(
    connector: &dyn Connector,
    worker: &Worker,
    session: &dyn WorkerSession,
    publisher: &Publisher<'_>,
) {
    let outgoing = Outgoing::new(connector, worker, session);
    let intake = Intake::new(worker, session);
    // There is room for every Packet Identifier, so the answers to the publisher never wait behind events.
    let (sender, deliveries) = mpsc::channel(u16::MAX.into());
    let has_incoming = !worker.context.settings.incoming.is_empty();
    tokio::select! {
        // Queued events arrive first, so that a worker with a backlog does not check its target as an idle one.
        biased;
        _ = dispatch(session, publisher, sender) => {}
        _ = outgoing.run(deliveries) => {}
        _ = incoming::run(connector, worker, &intake, publisher), if has_incoming => {}
        _ = intake.review_dead_letters() => {}
    }
}

/// Hands each step of the broker to the loop that waits for it.
async fn dispatch(
    session: &dyn WorkerSession,
    publisher: &Publisher<'_>,
    outgoing: mpsc::Sender<Vec<Arrival>>,
) -> Ended {
    let mut steps = Vec::new();
    loop {
        session.receive(&mut steps).await?;
        let mut deliveries = Vec::new();
        for step in steps.drain(..) {
            match step {
                FromBroker::Deliver { id, is_repeat, event, .. } => {
                    deliveries.push(Arrival { id, is_exactly_once: false, is_repeat, event });
                }
                FromBroker::Published(id, code) => publisher.on_answer(id, code),
                // An MQTT bridge of the same name may have left events of QoS 2.
                FromBroker::Release(id) => session.send(vec![ToBroker::Complete(id)]).await?,
                FromBroker::Completed(_) => {}
            }
        }
        if !deliveries.is_empty() {
            outgoing.send(deliveries).await.map_err(|_| SessionClosed)?;
        }
    }
}
