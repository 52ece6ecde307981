//! Closes the connections whose Will another node has published, or whose session it has ended, so that their devices
//! reconnect and announce themselves again.
//!
//! The Will's holders and the session's adopter report that to the node of the connection. A retained Will also arrives as
//! a retained message, at whichever node has the client by then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flockmq_cluster::{Cluster, Stamp};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::TopicName;
use parking_lot::Mutex;

use crate::clients::{Client, Clients, Generation};
use crate::context::Context;
use crate::retained::Retained;

/// Time in which a client that has just connected can replace its retained Will by itself.
const GRACE: Duration = Duration::from_millis(500);
/// The closes of at most this long a period happen at once.
const BURST: Duration = Duration::from_millis(250);

/// The connections that are to be closed; at most one for each client.
pub(crate) struct Outlived {
    context: Context,
    clients: Arc<Clients>,
    retained: Arc<Retained>,
    state: Mutex<State>,
    /// The last round whose Wills have reached this node's subscribers. A client must not announce itself before that.
    received: Arc<AtomicU64>,
}

#[derive(Default)]
struct State {
    connections: BTreeMap<ClientId, Connection>,
    /// The last round that has begun.
    round: u64,
    /// The time up to which the rate of closes is used up.
    used_until: Option<Instant>,
}

struct Connection {
    client: Arc<Client>,
    generation: Generation,
    round: u64,
    due: Instant,
    /// The retained Will, if that is the only sign. The connection stays if the topic has changed meanwhile.
    retained: Option<(TopicName, Stamp)>,
}

impl Outlived {
    pub(super) fn new(context: &Context, clients: &Arc<Clients>, retained: &Arc<Retained>) -> Self {
        let (clients, retained) = (Arc::clone(clients), Arc::clone(retained));
        Self {
            context: context.clone(),
            clients,
            retained,
            state: Mutex::default(),
            received: Arc::default(),
        }
    }

    fn add(
        &self,
        now: Instant,
        client: Arc<Client>,
        generation: Generation,
        retained: Option<(TopicName, Stamp)>,
    ) {
        let mut state = self.state.lock();
        let is_certain = |it: &Connection| it.generation == generation && it.retained.is_none();
        if !state.connections.get(client.id()).is_some_and(is_certain) {
            let (round, due) = (state.round + 1, now + GRACE);
            state
                .connections
                .insert(client.id().clone(), Connection { client, generation, round, due, retained });
        }
    }

    /// Takes the connections whose turn has come, at `cluster.drain_rate`.
    fn take_due(&self, now: Instant, cluster: &Cluster) -> Vec<Connection> {
        let mut state = self.state.lock();
        if state.connections.is_empty() {
            return Vec::new();
        }
        let (received, interval) =
            (self.received.load(Ordering::Acquire), Duration::from_secs(1) / cluster.drain_rate().get());
        let mut used_until = state.used_until.map_or(now, |at| at.max(now));
        let turns = (now + BURST)
            .saturating_duration_since(used_until)
            .as_nanos()
            .div_ceil(interval.as_nanos().max(1));
        let is_due = |_: &ClientId, it: &mut Connection| it.round <= received && it.due <= now;
        let due: Vec<Connection> =
            state.connections.extract_if(.., is_due).take(turns as usize).map(|(_, it)| it).collect();
        used_until += interval * due.len() as u32;
        state.used_until = Some(used_until);
        if received == state.round && state.connections.values().any(|it| received < it.round) {
            state.round += 1;
            drop(state);
            let round = Arc::clone(&self.received);
            cluster.wills().when_received(Box::new(move || round.store(received + 1, Ordering::Release)));
        }
        due
    }

    /// Schedules the close of the connection with this epoch, which another node has declared over.
    pub(crate) fn on_reported(&self, now: Instant, client: &ClientId, epoch: Stamp) {
        let Some(client) = self.clients.find(client) else { return };
        let generation = client.with_state(|state| {
            let is_meant = state.epoch == epoch && state.is_connected();
            // A fenced node has closed the socket already, and would publish the Will again when it thaws.
            if is_meant && state.is_isolated {
                state.session.disarm_will();
                state.on_other_head();
            }
            is_meant.then_some(state.generation)
        });
        if let Some(generation) = generation {
            self.add(now, client, generation, None);
        }
    }

    /// Schedules a close if this retained message of another node is the Will of a client that is connected here.
    pub(crate) fn on_retained_elsewhere(&self, now: Instant, publication: &Publication<'_>, stamp: Stamp) {
        let Some(client) = publication.publisher.and_then(|publisher| self.clients.get(publisher)) else {
            return;
        };
        let generation = client.with_state(|state| {
            let will = state.session.armed_will().filter(|_| state.is_connected())?.0.publication(now, "");
            let is_same =
                will.retain && will.topic == publication.topic && will.payload == publication.payload;
            is_same.then_some(state.generation)
        });
        if let Some(generation) = generation {
            self.add(now, client, generation, Some((publication.topic.into(), stamp)));
        }
    }

    /// Closes the next connections that have outlived their Will. No second Will is published for them.
    pub(super) fn close_due(&self, now: Instant, on_disarmed: impl Fn(&ClientId)) {
        let Some(cluster) = &self.context.cluster else { return };
        for Connection { client, generation, retained, .. } in self.take_due(now, cluster) {
            let is_replaced =
                retained.is_some_and(|(topic, stamp)| self.retained.read().stamp(&topic) != Some(stamp));
            if is_replaced || seeded_bugs::has(Bug::WillOutlived) {
                continue;
            }
            let disarmed = client.with_connected(generation, |state| {
                state.session.disarm_will();
                state.on_other_head();
            });
            if disarmed.is_some() {
                on_disarmed(client.id());
                self.context.counters.connections_outlived.inc();
                let detail = "another node has published its Will or ended its session";
                client.close_because(generation, ReasonCode::ImplementationSpecificError, &detail);
            }
        }
    }
}
