//! The bridge to another MQTT broker: one connection for both directions. The protocol is in [`relay`]; this file is its
//! driver.

mod deadline;
mod handshake;
mod inbound;
mod link;
mod local;
mod outbound;
mod packets;
mod probe;
mod relay;
mod requests;
mod retained;
mod throttle;

use std::convert::Infallible;
use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{SessionClosed, WorkerSession};
use futures_util::FutureExt as _;
use futures_util::future::{Fuse, FusedFuture as _};
use link::Link;
use packets::{Failure, Terms};
use relay::Relay;

use crate::connector::Driver;
use crate::context::{BridgeContext, BridgeError};
use crate::delivery::Errands;
use crate::intake::Intake;
use crate::probe::ProbeFailure;
use crate::record::Record;
use crate::server::Server;
use crate::settings::MqttSettings;
use crate::worker::Worker;

/// The driver of `type = "mqtt"`.
struct MqttBridge {
    context: Arc<BridgeContext>,
    own: MqttSettings,
}

pub(crate) fn open(context: Arc<BridgeContext>) -> Result<Box<dyn Driver>, BridgeError> {
    Ok(Box::new(MqttBridge { own: context.settings.own.mqtt().cloned().unwrap_or_default(), context }))
}

#[async_trait]
impl Driver for MqttBridge {
    async fn run(&self, worker: &Worker, session: &dyn WorkerSession) {
        let intake = Intake::new(worker, session);
        let (mut relay, mut link) = (Relay::new(worker, &self.own, session, &intake), None);
        let Err(SessionClosed) = self.drive(worker, session, &mut relay, &mut link).await;
        if let Some(mut link) = link {
            relay.on_stop(&mut link.output);
            link.close().await;
        }
    }

    async fn probe(&self, server: Option<&Server>, sample: Option<&Record>) -> Result<(), ProbeFailure> {
        let Some(server) = server else { return Ok(()) };
        probe::run(&self.context, &self.own, server, sample).await
    }
}

impl MqttBridge {
    /// Everything that can take long is a branch of the one `select!`, so that neither direction holds up the other.
    async fn drive(
        &self,
        worker: &Worker,
        session: &dyn WorkerSession,
        relay: &mut Relay<'_>,
        link: &mut Option<Link>,
    ) -> Result<Infallible, SessionClosed> {
        let mut connecting = pin!(self.connect_after(Duration::ZERO).fuse());
        let intake = relay.local.intake;
        let (mut starting, mut errands) = (pin!(intake.start().fuse()), Errands::new(worker, session));
        let mut retrying = pin!(intake.review_dead_letters());
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let (mut publishing, mut replaying) = (Fuse::terminated(), Fuse::terminated());
        let (mut scanning, mut storing) = (pin!(Fuse::terminated()), pin!(Fuse::terminated()));
        let (mut steps, mut failure) = (Vec::new(), None);
        loop {
            let now = clock::now();
            relay.render_arrivals(now);
            if let Some(open) = link.as_mut().filter(|_| failure.is_none()) {
                open.progress.last().into_iter().for_each(|at| relay.on_progress(at));
                failure = relay.transmit(now, &mut open.output).err();
            }
            if let Some(failure) = failure.take() {
                *link = None;
                connecting.set(self.connect_after(relay.on_failure(now, &failure)).fuse());
            }
            if publishing.is_terminated() {
                let messages = relay.local_messages(now);
                if !messages.is_empty() {
                    publishing = session.send(messages).fuse();
                }
            }
            if storing.is_terminated() && !relay.local.letters.is_empty() {
                let (numbers, letters): (Vec<_>, _) = take(&mut relay.local.letters).into_iter().unzip();
                storing.set(intake.store(letters).map(|stored| stored.map(|()| numbers)).fuse());
            }
            if replaying.is_terminated()
                && let Some(replay) = relay.due_replay(now)
            {
                replaying = session.queue_retained(replay.topics()).fuse();
            }
            errands.start(relay.outbound.delivery.errands(now));
            let acknowledgements = relay.acknowledgements();
            if !acknowledgements.is_empty() {
                session.send(acknowledgements).await?;
            }
            let deadline = relay.deadline(now, link.as_ref().is_some_and(|it| it.output.is_empty()));
            if let Some(deadline) = deadline {
                timer.as_mut().reset(deadline.into());
            }
            tokio::select! {
                received = session.receive(&mut steps) => {
                    received?;
                    let now = clock::now();
                    steps.drain(..).for_each(|step| relay.on_step(now, step));
                }
                exchanged = exchange(link, relay) => failure = exchanged.err(),
                published = &mut publishing => published?,
                report = errands.next() => relay.outbound.delivery.on_report(clock::now(), report?),
                stored = &mut storing => relay.local.stored.extend(stored?.into_iter().flatten()),
                scanned = &mut scanning => relay.retained.on_scanned(scanned?),
                replayed = &mut replaying => replayed?,
                connected = &mut connecting => match connected {
                    Ok((open, terms)) => {
                        *link = Some(open);
                        let (now, unix_us) = clock::both_us();
                        let unix_ns = unix_us.saturating_mul(1_000);
                        if relay.on_connected(now, unix_ns, terms) {
                            scanning.set(retained::scan(&self.context, session, unix_ns).fuse());
                        }
                    }
                    Err(cause) => failure = Some(Failure::Other(cause)),
                },
                started = &mut starting => started.map(|()| relay.on_start_delay_passed())?,
                ended = &mut retrying => return ended,
                () = &mut timer, if deadline.is_some() => {}
            }
        }
    }

    async fn connect_after(&self, pause: Duration) -> Result<(Link, Terms), String> {
        tokio::time::sleep(pause).await;
        let connect = |server| async move {
            handshake::connect(&self.context, &self.own, server).await.map_err(|failure| failure.cause)
        };
        self.context.first_server(connect).await
    }
}

/// Writes and reads once, and hands all complete packets to the relay. Cancelling the call loses nothing.
async fn exchange(link: &mut Option<Link>, relay: &mut Relay<'_>) -> Result<(), Failure> {
    let Some(link) = link else { return std::future::pending().await };
    if link.exchange(relay.has_room()).await? {
        let (now, unix_us) = clock::both_us();
        relay.on_bytes(now);
        if !link.has_packet() {
            // Answers wait behind the large packet that is coming in.
            relay.on_progress(now);
        }
        while let Some(packet) = link.next_packet()? {
            relay.on_packet(now, unix_us.saturating_mul(1_000), packet)?;
        }
    }
    Ok(())
}
