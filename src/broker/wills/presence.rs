//! EMQX's presence topics, `$SYS/brokers/NODE/clients/ID/connected` and `…/disconnected`.
//!
//! They follow a Will's path: a client's next node waits until they have reached all peers, and other nodes hold a record
//! of each connection in case this one dies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flockmq_cluster::{Stamp, WillReplica};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{Publication, Tag};
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::workers::{Event, EventKind, emqx};
use parking_lot::Mutex;
use serde_json::json;

use crate::capture::envelope;
use crate::clients::{Burst, Clients, client_events};
use crate::context::Context;
use crate::events::is_of_worker;
use crate::publish::FanOut;

/// A connection that is younger than this has begun after the pause that has just ended.
const RESUMED_MS: u64 = 1_200;

/// Most deferred events that one tick publishes.
const PUBLISHED_AT_ONCE: usize = 1_024;

/// Publishes the presence topics of this node's clients, and those of a failed peer's.
pub(crate) struct Presence {
    context: Context,
    clients: Arc<Clients>,
    fan_out: Arc<FanOut>,
    /// The value of `emqx.client_events`. A node without it still publishes for its peers.
    pub(super) is_on: bool,
    /// The disconnects from just after a pause, which wait for the news that a peer has published them. Each delays its
    /// client's claims. There is at most one for each connection from before the pause.
    deferred: Mutex<BTreeMap<ClientId, Event>>,
}

impl Presence {
    pub(crate) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        fan_out: &Arc<FanOut>,
        is_on: bool,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            fan_out: Arc::clone(fan_out),
            is_on,
            deferred: Mutex::default(),
        });
        if is_on {
            let weak = Arc::downgrade(&this);
            let observer = move |now, event: &Event, burst: &mut Burst| {
                if let Some(this) = weak.upgrade().filter(|_| !event.is_superseded) {
                    this.on_event(now, event, burst);
                }
            };
            fan_out
                .capture
                .observe(&[EventKind::ClientConnected, EventKind::ClientDisconnected], Arc::new(observer));
        }
        this
    }

    fn on_event(&self, now: Instant, event: &Event, burst: &mut Burst) {
        let client = event.client_id.as_deref().and_then(|it| ClientId::parse(it, usize::MAX).ok());
        if let Some((cluster, client)) = self.context.cluster.as_ref().zip(client) {
            let earlier = self.deferred.lock().remove(&client);
            earlier.inspect(|earlier| self.release(now, &client, earlier, burst));
            let is_old =
                event.connection.is_some_and(|it| it.connected_ms + RESUMED_MS <= event.unix_ns / 1_000_000);
            if event.kind == EventKind::ClientDisconnected && is_old && cluster.wills().may_be_outrun(now) {
                cluster.publish_order().begin_parting(&client);
                self.deferred.lock().insert(client, event.clone());
                return;
            }
        }
        self.publish(now, self.fan_out.capture.node(), event, burst);
    }

    /// Publishes the deferred events once the peers have had time to object. Returns whether more are due.
    pub(crate) fn publish_deferred(&self, now: Instant, burst: &mut Burst) -> bool {
        // Locked throughout, so that a client's next `connected` cannot overtake its event.
        let mut deferred = self.deferred.lock();
        if deferred.is_empty()
            || self.context.cluster.as_ref().is_some_and(|it| it.wills().may_be_outrun(now))
        {
            return false;
        }
        for (client, event) in std::iter::from_fn(|| deferred.pop_first()).take(PUBLISHED_AT_ONCE) {
            self.release(now, &client, &event, burst);
        }
        !deferred.is_empty()
    }

    fn release(&self, now: Instant, client: &ClientId, event: &Event, burst: &mut Burst) {
        self.publish(now, self.fan_out.capture.node(), event, burst);
        if let Some(order) = self.context.cluster.as_ref().map(|it| it.publish_order()) {
            order.end_parting(client, order.next_checkpoint());
        }
    }

    /// The record of the client's connection, if it has one.
    pub(crate) fn record_of(&self, client: &ClientId) -> Option<WillReplica> {
        let client = self.clients.find(client).filter(|it| self.is_on && !is_of_worker(it.id().as_str()))?;
        let state = client.state.lock();
        (state.is_connected() && !state.rare.is_superseded).then(|| {
            let node = self.fan_out.capture.node().to_owned();
            let event =
                Event { kind: EventKind::ClientDisconnected, node, ..client_events::describe(&state) };
            WillReplica {
                epoch: state.epoch,
                wait: Duration::ZERO,
                is_away: false,
                bytes: envelope::encode(&event),
            }
        })
    }

    /// Publishes the end of a connection whose node is gone.
    pub(crate) fn publish_record(&self, now: Instant, client: &ClientId, record: &[u8]) {
        let Some(event) = envelope::decode(&Bytes::copy_from_slice(record)) else {
            self.context.metrics.dropped(DropReason::Unreadable).inc();
            return;
        };
        let (unix_ns, reason) = (self.context.events.next_ns(), Some(emqx::NODE_DOWN.to_owned()));
        let event = Event { unix_ns, reason, ..event };
        let (_transaction, mut burst) = (self.context.transaction(), Burst::default());
        self.publish(now, &event.node, &event, &mut burst);
        burst.flush(&self.context);
        self.context.cluster.iter().for_each(|it| it.publish_order().note_publish(client));
    }

    /// Keeps this node from publishing the end of a connection once more, which could follow the client's next `connected`.
    pub(crate) fn on_published_elsewhere(&self, client: &ClientId, epoch: Stamp) {
        let is_meant =
            |_: &ClientId, it: &mut Event| it.connection.is_some_and(|it| it.epoch_time == epoch.time);
        if self.deferred.lock().extract_if(client..=client, is_meant).next().is_some() {
            self.context.cluster.iter().for_each(|it| it.publish_order().end_parting(client, 0));
        }
        if let Some(client) = self.clients.find(client) {
            client.with_state(|state| {
                if state.epoch == epoch && state.is_connected() {
                    state.rare.is_superseded = true;
                }
            });
        }
    }

    fn publish(&self, now: Instant, node: &str, event: &Event, burst: &mut Burst) {
        let (topic, payload) = message(node, event);
        let Ok(topic) = TopicRef::parse(&topic) else {
            self.context.metrics.dropped(DropReason::TopicRefused).inc();
            return;
        };
        let publication = Publication {
            topic,
            payload: payload.as_bytes(),
            qos: Qos::AtMostOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            // So that the strategy `hash_clientid` keeps a client's events with one member.
            publisher: event.client_id.as_deref(),
            tag: Tag::NONE,
        };
        self.fan_out.publish_event(now, &publication, burst);
    }
}

/// The topic and the payload of an event.
fn message(node: &str, event: &Event) -> (String, String) {
    let (client, connection) =
        (event.client_id.as_deref().unwrap_or_default(), event.connection.unwrap_or_default());
    let unix_ms = event.unix_ns / 1_000_000;
    let mut fields = json!({
        "clientid": client,
        "username": event.user.as_deref().unwrap_or(emqx::UNDEFINED),
        "ipaddress": event.address.map(|address| address.ip().to_canonical()),
        "sockport": connection.local_port,
        "protocol": "mqtt",
        "proto_name": event.protocol_level.map(emqx::protocol_name),
        "proto_ver": event.protocol_level,
        "connected_at": connection.connected_ms,
        "ts": unix_ms,
    });
    let name = if event.kind == EventKind::ClientConnected {
        fields["keepalive"] = event.keep_alive.into();
        fields["clean_start"] = event.clean_start.into();
        // Unlike in the events of its rules, EMQX gives milliseconds here.
        fields["expiry_interval"] = (u64::from(connection.session_expiry_s) * 1_000).into();
        "connected"
    } else {
        fields["reason"] = emqx::reason(event).into();
        fields["disconnected_at"] = unix_ms.into();
        "disconnected"
    };
    (format!("$SYS/brokers/{}/clients/{}/{name}", level(node), level(client)), fields.to_string())
}

/// Percent-encodes a name so that it fills exactly one level, and no client can pose as another.
fn level(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F").replace('+', "%2B").replace('#', "%23")
}
