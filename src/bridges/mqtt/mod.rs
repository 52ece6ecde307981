//! The bridge to another MQTT broker: one connection for both directions. The protocol is in [`relay`]; this file is its
//! driver.

mod handshake;
mod inbound;
mod link;
mod local;
mod outbound;
mod packets;
mod probe;
mod relay;
mod requests;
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
use crate::context::BridgeContext;
use crate::probe::ProbeFailure;
use crate::record::Record;
use crate::server::Server;
use crate::settings::MqttSettings;
use crate::worker::Worker;

/// The driver of `type = "mqtt"`.
pub(crate) struct MqttBridge {
    pub(crate) context: Arc<BridgeContext>,
    pub(crate) own: MqttSettings,
}

#[async_trait]
impl Driver for MqttBridge {
    async fn run(&self, worker: &Worker, session: &dyn WorkerSession) {
        let (mut relay, mut link) = (Relay::new(worker, &self.own, session.may_have_twin()), None);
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
        let mut start_delay = pin!(worker.start_delay().fuse());
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let (mut publishing, mut replaying) = (Fuse::terminated(), Fuse::terminated());
        let (mut steps, mut failure) = (Vec::new(), None);
        loop {
            let now = clock::now();
            if let Some(open) = link.as_mut().filter(|_| failure.is_none()) {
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
            if !relay.local.acknowledgements.is_empty() {
                session.send(take(&mut relay.local.acknowledgements)).await?;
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
                replayed = &mut replaying => replayed?,
                connected = &mut connecting => match connected {
                    Ok((open, terms)) => {
                        *link = Some(open);
                        if relay.on_connected(clock::now(), terms) {
                            replaying = session.queue_retained().fuse();
                        }
                    }
                    Err(cause) => failure = Some(Failure::Other(cause)),
                },
                () = &mut start_delay => relay.on_start_delay_passed(),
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
        while let Some(packet) = link.next_packet()? {
            relay.on_packet(now, unix_us.saturating_mul(1_000), packet)?;
        }
    }
    Ok(())
}
