//! Closes the connections whose Will another node has published, or whose session it has ended, so that their devices
//! reconnect and announce themselves again.
//!
//! The Will's holders and the session's adopter report that to the node of the connection. A retained Will also arrives as
//! a retained message, at whichever node has the client by then.
//!
//! Connections with a gap in their messages close at the same limited rate, and each client only once for both causes.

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
    /// The time at which its first cause was due.
    first_due: Instant,
    causes: Causes,
}

/// The reasons for which a connection is to be closed.
#[derive(Default)]
struct Causes {
    /// Another node has declared it over.
    is_reported: bool,
    /// Its Will is retained with this stamp. That no longer counts once the topic has changed.
    retained_will: Option<(TopicName, Stamp)>,
    gap: Option<GapRole>,
}

/// The end of a gap at which a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GapRole {
    Subscriber,
    Publisher,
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
        add_cause: impl FnOnce(&mut Causes),
    ) {
        let mut state = self.state.lock();
        let earlier = state.connections.remove(client.id());
        let is_same =
            |earlier: &Connection| earlier.generation == generation && Arc::ptr_eq(&earlier.client, &client);
        let mut connection = match earlier.filter(is_same) {
            Some(earlier) if earlier.causes.is_reported => earlier,
            earlier => {
                let due = now + GRACE;
                let first_due = earlier.as_ref().map_or(due, |earlier| earlier.first_due);
                let causes = earlier.map(|earlier| earlier.causes).unwrap_or_default();
                Connection { client, generation, round: state.round + 1, due, first_due, causes }
            }
        };
        add_cause(&mut connection.causes);
        state.connections.insert(connection.client.id().clone(), connection);
    }

    /// Takes the connections whose turn has come, at `cluster.drain_rate`.
    fn take_due(&self, now: Instant, cluster: &Cluster) -> Vec<Connection> {
        let mut state = self.state.lock();
        if state.connections.is_empty() {
            return Vec::new();
        }
        let received = self.received.load(Ordering::Acquire);
        let interval = Duration::from_secs(1) / cluster.drain_rate().get();
        let delay = cluster.continuity().close_delay();
        let mut used_until = state.used_until.map_or(now, |at| at.max(now));
        let turns = (now + BURST)
            .saturating_duration_since(used_until)
            .as_nanos()
            .div_ceil(interval.as_nanos().max(1));
        let is_due = |_: &ClientId, connection: &mut Connection| {
            connection.round <= received && connection.due <= now && connection.first_due + delay <= now
        };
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
        let is_frozen = self.context.is_frozen();
        let generation = client.with_state(|state| {
            let is_meant = state.epoch == epoch && state.is_connected();
            // A fenced node has closed the socket already, and would publish the Will again when it thaws.
            if is_meant && state.is_isolated {
                state.session.disarm_will();
                state.on_other_head();
            }
            // Packets that have waited in the socket during a pause would follow the Will.
            state.is_waiting |= is_meant && is_frozen;
            is_meant.then_some(state.generation)
        });
        if let Some(generation) = generation {
            self.add(now, client, generation, |causes| causes.is_reported = true);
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
            self.add(now, client, generation, |causes| {
                causes.retained_will = Some((publication.topic.into(), stamp))
            });
        }
    }

    /// Schedules the close of a connection that has missed messages, or whose messages others have missed.
    pub(crate) fn on_gap(&self, now: Instant, client: Arc<Client>, generation: Generation, role: GapRole) {
        self.add(now, client, generation, |causes| causes.gap = Some(role));
    }

    /// Closes the next connections. No second Will is published for those that have outlived theirs.
    pub(super) fn close_due(&self, now: Instant, on_disarmed: impl Fn(&ClientId)) {
        let Some(cluster) = &self.context.cluster else { return };
        for Connection { client, generation, causes, .. } in self.take_due(now, cluster) {
            let is_still_retained = |(topic, stamp)| self.retained.read().stamp(&topic) == Some(stamp);
            let is_outlived = causes.is_reported || causes.retained_will.is_some_and(is_still_retained);
            if is_outlived && seeded_bugs::has(Bug::WillOutlived) {
                continue;
            }
            if is_outlived {
                self.close_without_will(&client, generation, &on_disarmed);
            } else if let Some(role) = causes.gap {
                self.close_after_gap(&client, generation, role);
            }
        }
    }

    fn close_without_will(&self, client: &Client, generation: Generation, on_disarmed: impl Fn(&ClientId)) {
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

    fn close_after_gap(&self, client: &Client, generation: Generation, role: GapRole) {
        let (reason, detail) = match role {
            GapRole::Subscriber => {
                ("subscriber", "it may have missed messages while this node was out of reach")
            }
            GapRole::Publisher => {
                ("publisher", "other nodes may have missed its messages while this node was cut off")
            }
        };
        if client.with_connected(generation, |_| ()).is_some() {
            self.context.counters.count_close_after_gap(reason);
            client.close_because(generation, ReasonCode::ImplementationSpecificError, &detail);
        }
    }
}
