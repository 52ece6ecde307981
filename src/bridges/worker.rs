//! The services that every type of bridge gets for one of its workers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::Qos;
use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::workers::{Content, Event, EventKind, WORKER_PREFIX};
use tokio::sync::SetOnce;

use crate::connector::{Received, Rejection};
use crate::context::BridgeContext;
use crate::health::{Direction, Health};
use crate::rules::{InRule, overlap};
use crate::settings::BridgeKind;
use crate::template::Scope;
use crate::{BridgeCounters, marks, record};

const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);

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
    /// The bridge's counters. A driver counts `sent` and `received`, and the methods here count the others.
    pub counters: BridgeCounters,
    /// The state that listings show.
    pub health: Health,
    host: Arc<Host>,
}

/// The decision of the rules `in` on a message.
#[derive(Debug)]
pub struct Admission {
    /// The message as it came, for [`Worker::reject`].
    pub event: Event,
    /// The message to publish; `None` if no rule wants it, or if it has passed this bridge before.
    pub local: Result<Option<Content>, Rejection>,
}

impl Worker {
    pub(crate) fn new(
        number: u16,
        context: Arc<BridgeContext>,
        counters: BridgeCounters,
        host: Arc<Host>,
    ) -> Self {
        Self { number, health: Health::new(context.settings.name.clone(), number), context, counters, host }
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

    /// Shows and logs a rejection. Returns the dead letter, which has to be stored before the original is acknowledged.
    #[must_use]
    pub fn reject(&self, event: &Event, rejection: &Rejection) -> Option<Content> {
        self.health.on_rejection(rejection);
        record::dead_letter(&self.context, event, rejection)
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

    /// Applies the rules `in`, and counts a message that is not to be published.
    #[must_use]
    pub fn admit(&self, received: Received) -> Admission {
        let Received { id, unix_ns, key, mut content } = received;
        // The headers of other systems may hold more than a User Property can.
        let fits = |text: &str| u16::try_from(text.len()).is_ok() && !text.contains('\0');
        content.properties.user.retain(|(name, value)| fits(name) && fits(value));
        let event = Event {
            id,
            unix_ns,
            node: self.host.name.clone(),
            client_id: Some(format!("{WORKER_PREFIX}{}/{}", self.context.settings.name, self.number)),
            message: Some(content),
            ..Event::default()
        };
        let local = self.local_message(&event, key.as_deref()).transpose();
        if !matches!(local, Ok(Some(_))) {
            self.counters.skipped.inc();
        }
        Admission { event, local }
    }

    fn local_message(&self, event: &Event, key: Option<&[u8]>) -> Option<Result<Content, Rejection>> {
        let settings = &self.context.settings;
        let message = event.message.as_ref().filter(|_| !marks::has_passed(event, &self.context.via))?;
        let covers = |rule: &InRule| match settings.own.kind() {
            BridgeKind::Mqtt => overlap(rule.mapping.filter(), &message.topic),
            _ => rule.mapping.source == message.topic,
        };
        let mut scope = Scope::new(event);
        scope.key = key;
        let rule = settings.incoming.iter().find(|rule| covers(rule) && rule.mapping.accepts(&mut scope))?;
        Some(record::local_message(&self.context, rule, &scope, message))
    }
}
