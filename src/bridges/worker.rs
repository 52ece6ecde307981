//! The services that every type of bridge gets for one of its workers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::Qos;
use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{DeadLetter, Event, EventKind, SetAside, WORKER_PREFIX};
use tokio::sync::{Notify, SetOnce};

use crate::connector::{Received, Rejection};
use crate::context::BridgeContext;
use crate::health::{Direction, Health};
use crate::intake::Incoming;
use crate::policy::RETRY_DELAY_MIN;
use crate::{BridgeCounters, marks, record};

/// The node on which the workers run.
#[derive(Debug, Default)]
pub(crate) struct Host {
    pub(crate) name: String,
    /// The time from which clients could connect.
    pub(crate) started: SetOnce<Instant>,
}

/// One worker of a bridge. It outlives the connections to its session.
#[derive(Debug)]
pub struct Worker {
    /// The worker's number, from 0.
    pub number: u16,
    /// The bridge's settings and files.
    pub context: Arc<BridgeContext>,
    /// The bridge's counters.
    pub counters: BridgeCounters,
    /// The state that listings show.
    pub health: Health,
    /// An operator's order to set aside the messages that are failing.
    pub(crate) skips: Notify,
    host: Arc<Host>,
}

impl Worker {
    pub(crate) fn new(
        number: u16,
        context: Arc<BridgeContext>,
        counters: BridgeCounters,
        host: Arc<Host>,
    ) -> Self {
        Self {
            number,
            health: Health::new(context.settings.name.clone(), number),
            context,
            counters,
            skips: Notify::new(),
            host,
        }
    }

    /// The pauses between attempts, which grow to `max_retry_delay`.
    #[must_use]
    pub fn backoff(&self) -> Backoff {
        let max = self.context.settings.retry_delay_max;
        Backoff::new(RETRY_DELAY_MIN.min(max), max, rand::random())
    }

    /// Counts, shows and logs a failed attempt.
    pub fn on_failure(&self, direction: Direction, error: &str) {
        self.counters.retries.inc();
        self.health.on_failure(direction, error);
    }

    /// Counts, shows and logs the refusal of a message that will be tried again.
    pub(crate) fn on_refusal(&self, error: &str) {
        self.counters.retries.inc();
        self.health.on_error(error);
    }

    /// The name of the worker's node.
    pub(crate) fn node(&self) -> &str {
        &self.host.name
    }

    /// The time for which clients have been able to connect to this node.
    pub(crate) fn uptime(&self, now: Instant) -> Duration {
        self.host.started.get().map_or(Duration::ZERO, |started| now.saturating_duration_since(*started))
    }

    /// Makes the dead letter of an event, which has to be stored before the original is acknowledged.
    pub(crate) fn letter(&self, event: &Event, rejection: &Rejection, digest: u64) -> SetAside {
        let (error, failed_ns) = (rejection.to_string(), clock::unix_us().saturating_mul(1_000));
        SetAside {
            notice: record::dead_letter(&self.context, event, rejection),
            letter: DeadLetter { event: event.clone(), error, failed_ns, digest, ..DeadLetter::default() },
        }
    }

    /// Whether the event is dropped while the target is away.
    pub(crate) fn is_volatile(&self, event: &Event) -> bool {
        !self.context.settings.queue_qos0
            && event.kind == EventKind::MessagePublish
            && event.message.as_ref().is_some_and(|message| message.qos == Qos::AtMostOnce)
    }

    /// Waits until clients have had `start_delay` to connect to this node.
    pub async fn start_delay(&self) {
        let started = *self.host.started.wait().await;
        tokio::time::sleep_until((started + self.context.settings.start_delay).into()).await;
    }

    /// Makes an event of a message from the other system.
    pub(crate) fn incoming(&self, Received { id, unix_ns, key, mut content }: Received) -> Incoming {
        // The headers of other systems may hold more than a User Property can.
        let fits = |text: &str| u16::try_from(text.len()).is_ok() && !text.contains('\0');
        content.properties.user.retain(|(name, value)| fits(name) && fits(value));
        let mut event = Event {
            id,
            unix_ns,
            node: self.host.name.clone(),
            client_id: Some(format!("{WORKER_PREFIX}{}/{}", self.context.settings.name, self.number)),
            message: Some(content),
            ..Event::default()
        };
        // An answer that has inherited the id of its request is no repeat of that.
        if marks::is_changed(&event) {
            event.message.iter_mut().for_each(|it| it.properties.user.retain(|(name, _)| name != marks::ID));
        }
        Incoming { event, key }
    }
}
