//! The bridges of a node, as the broker sees them.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use flockmq_mqtt::codec::Qos;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{
    Bridge, Event, EventKind, Selection, WorkerSession, WorkerSettings, WorkerStatus,
};
use parking_lot::Mutex;

use crate::connector::Driver;
use crate::context::{BridgeContext, BridgeError};
use crate::pump::Pumps;
use crate::settings::{BridgeKind, BridgeSettings, TypeSettings};
use crate::template::{Scope, topic_of};
use crate::worker::{Host, Worker};
use crate::{BridgeCounters, BridgeMetrics, marks, rules};

/// Builds the driver of a bridge's type. It opens no connection, and needs no runtime.
fn driver(context: &Arc<BridgeContext>) -> Result<Box<dyn Driver>, BridgeError> {
    let shared = Arc::clone(context);
    Ok(match &context.settings.own {
        TypeSettings::Mqtt(own) => Box::new(crate::mqtt::MqttBridge { context: shared, own: own.clone() }),
        TypeSettings::Webhook(own) => crate::webhook::open(shared, own)?,
        TypeSettings::InfluxDb => Box::new(Pumps(crate::influxdb::InfluxDb(shared))),
        #[cfg(feature = "postgres")]
        TypeSettings::Postgres => Box::new(Pumps(crate::postgres::Postgres(shared))),
        #[cfg(feature = "kafka")]
        TypeSettings::Kafka(own) => Box::new(Pumps(crate::kafka::Kafka::open(shared, own)?)),
        #[cfg(feature = "pulsar")]
        TypeSettings::Pulsar(own) => Box::new(Pumps(crate::pulsar::Pulsar::open(shared, own)?)),
        #[allow(unreachable_patterns, reason = "a build may have every type")]
        other => {
            return Err(BridgeError::new(
                "type",
                format!("this program has no client for {}", other.kind().name()),
            ));
        }
    })
}

/// A bridge whose files have been read, and which is not yet in force.
pub struct OpenedBridge {
    pub(crate) context: Arc<BridgeContext>,
    pub(crate) driver: Box<dyn Driver>,
}

impl OpenedBridge {
    /// Reads the files that the settings name, so it blocks.
    ///
    /// # Errors
    /// The first file or setting that cannot be used.
    pub fn open(settings: BridgeSettings) -> Result<Self, BridgeError> {
        let context = Arc::new(BridgeContext::open(settings)?);
        Ok(Self { driver: driver(&context)?, context })
    }
}

/// The bridges that are in force.
pub struct Bridges {
    host: Arc<Host>,
    metrics: BridgeMetrics,
    active: Mutex<Vec<Arc<ActiveBridge>>>,
}

impl Bridges {
    /// Begins without bridges.
    #[must_use]
    pub fn new(node_name: String, metrics: BridgeMetrics) -> Self {
        Self {
            host: Arc::new(Host { name: node_name, ..Host::default() }),
            metrics,
            active: Mutex::default(),
        }
    }

    /// Notes that clients can connect from now on, which starts `start_delay`.
    pub fn on_listening(&self) {
        _ = self.host.started.set(clock::now());
    }

    /// Puts these bridges in force. One whose settings and files are unchanged keeps its `Arc`.
    pub fn replace(&self, opened: Vec<OpenedBridge>) -> Vec<Arc<dyn Bridge>> {
        let mut active = self.active.lock();
        let before = std::mem::take(&mut *active);
        for new in opened {
            let is_same = |old: &BridgeContext| {
                old.settings == new.context.settings && old.tls_digest == new.context.tls_digest
            };
            let kept = before.iter().find(|old| is_same(&old.opened.context)).cloned();
            active.push(kept.unwrap_or_else(|| Arc::new(self.activate(new))));
        }
        active.iter().map(|bridge| Arc::clone(bridge) as Arc<dyn Bridge>).collect()
    }

    fn activate(&self, opened: OpenedBridge) -> ActiveBridge {
        let settings = worker_settings(&opened.context.settings);
        let counters = BridgeCounters::new(&self.metrics, &settings.name);
        let worker = |number| {
            Worker::new(number, Arc::clone(&opened.context), counters.clone(), Arc::clone(&self.host))
        };
        ActiveBridge { workers: (0..settings.workers).map(worker).collect(), opened, settings, counters }
    }
}

struct ActiveBridge {
    opened: OpenedBridge,
    settings: WorkerSettings,
    counters: BridgeCounters,
    workers: Vec<Worker>,
}

#[async_trait]
impl Bridge for ActiveBridge {
    fn settings(&self) -> &WorkerSettings {
        &self.settings
    }

    fn may_select(&self, kind: EventKind, topic: Option<&str>) -> bool {
        self.opened.context.settings.outgoing.iter().any(|rule| rule.covers(kind, topic))
    }

    fn selects(&self, event: &Event) -> Selection {
        let BridgeContext { settings, via, .. } = &*self.opened.context;
        let mut covering =
            settings.outgoing.iter().filter(|rule| rule.covers(event.kind, topic_of(event))).peekable();
        // A bridge for both directions meets its own messages all the time, so these are not counted as a loop.
        if covering.peek().is_none() || marks::publishing_bridge(event) == Some(&settings.name) {
            return Selection::Skip;
        }
        let mut scope = Scope::new(event);
        let Some(rule) = covering.find(|rule| rule.mapping.accepts(&mut scope)) else {
            self.counters.skipped.inc();
            return Selection::Skip;
        };
        let relays_qos2 = settings.own.kind() == BridgeKind::Mqtt && rule.mapping.qos == Qos::ExactlyOnce;
        match event.message.as_ref().filter(|_| event.kind == EventKind::MessagePublish) {
            Some(_) if marks::has_passed(event, via) => Selection::Loop,
            Some(message) if relays_qos2 && message.qos == Qos::ExactlyOnce => Selection::ExactlyOnce,
            _ => Selection::AtLeastOnce,
        }
    }

    async fn run(&self, number: u16, session: Arc<dyn WorkerSession>) {
        if let Some(worker) = self.workers.get(usize::from(number)) {
            worker.health.on_start();
            self.opened.driver.run(worker, &*session).await;
        }
    }

    fn status(&self, number: u16) -> WorkerStatus {
        self.workers.get(usize::from(number)).map(|worker| worker.health.status()).unwrap_or_default()
    }
}

fn worker_settings(settings: &BridgeSettings) -> WorkerSettings {
    let batch = if let TypeSettings::Webhook(own) = &settings.own { own.batch } else { 1 };
    WorkerSettings {
        name: settings.name.clone(),
        kind: settings.own.kind().name(),
        workers: settings.workers,
        inflight_max: settings.inflight_max.saturating_mul(batch),
        queue_len_max: settings.queue_len_max,
        queue_bytes_max: settings.queue_bytes_max,
        queue_drop: settings.queue_drop,
        queue_qos0: settings.queue_qos0,
        retry_delay_max: settings.retry_delay_max,
        opened_levels: opened_levels(settings).into_iter().collect(),
        digest: settings.digest.wrapping_add(settings.workers.into()),
    }
}

/// The first levels with a `$` of the local topics that the bridge names.
fn opened_levels(settings: &BridgeSettings) -> BTreeSet<String> {
    let sources = settings.outgoing.iter().map(|rule| rule.mapping.source.clone());
    let targets = settings.incoming.iter().map(|rule| rule.mapping.image(&rule.target));
    let topics = sources.chain(targets).chain(settings.dead_letter.clone());
    let levels = topics.filter_map(|topic| topic.split('/').next().map(str::to_owned));
    levels
        .filter(|it| {
            it.starts_with('$') && !it.contains(['+', '#']) && !rules::is_reserved(&format!("{it}/"))
        })
        .collect()
}
