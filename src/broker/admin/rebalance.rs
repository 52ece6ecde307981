//! One node's part in a rebalance: it counts its clients, and sends some of them to other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_cluster::{NodeId, Stamp};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::ClientId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::clients::{Client, Clients};
use crate::context::Context;

/// Time without a round after which a rebalance is over.
const RUN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time in which a disconnected client may fetch its session by itself.
const OFFLINE_AFTER: Duration = Duration::from_secs(5);
/// Time that a load balancer gets to learn that this node wants no more clients, if one asks for that.
const NOTICE: Duration = Duration::from_millis(1_500);
/// Time after its latest health check for which such a load balancer is taken to exist.
const PROBE_MEMORY: Duration = Duration::from_secs(30);

/// Moves clients and offline sessions at the request of the node that leads a rebalance.
pub struct Rebalancer {
    context: Context,
    clients: Arc<Clients>,
    run: Mutex<Option<Run>>,
    probed_at: Mutex<Option<Instant>>,
}

/// The rebalance in progress.
struct Run {
    id: u64,
    began: Instant,
    renewed: Instant,
    initial: usize,
    moved: BTreeSet<ClientId>,
    /// The moves of clients that had come back.
    moved_again: usize,
    full_since: Option<Instant>,
}

/// The clients of one node, without the workers of bridges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientLoad {
    /// Connected clients.
    pub connections: usize,
    /// Sessions of clients that have been offline for some seconds.
    pub offline: usize,
    /// Connected clients at the start of the rebalance.
    pub initial: usize,
    /// Clients that the rebalance has disconnected here.
    pub moved: usize,
    /// Those of them that have come back to this node.
    pub returned: usize,
}

/// The work of one node in one round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceMoves {
    /// Whether the node has its share, and wants no new clients.
    pub is_full: bool,
    /// The number of clients to disconnect.
    pub connections: usize,
    /// The nodes to which MQTT 5 clients are referred.
    pub receivers: Vec<NodeId>,
    /// The number of offline sessions for each peer.
    pub offline: Vec<(NodeId, usize)>,
}

/// The clients among those to move that lose something by it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct AffectedClients {
    /// Those with a Will.
    pub wills: usize,
    /// Those whose session ends with the connection.
    pub clean: usize,
}

/// A connected client, with the reasons to leave it alone.
struct Connected {
    client: Arc<Client>,
    has_will: bool,
    is_clean: bool,
    since: Option<Instant>,
}

impl Rebalancer {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            run: Mutex::default(),
            probed_at: Mutex::default(),
        }
    }

    /// Counts the clients. With a `run` it also begins or continues that rebalance. Visits every client.
    #[must_use]
    pub fn load(&self, now: Instant, run: Option<u64>) -> ClientLoad {
        let (connected, offline) = self.scan(now);
        let connections = connected.len();
        let load =
            ClientLoad { connections, offline: offline.len(), initial: connections, ..ClientLoad::default() };
        let Some(id) = run else { return load };
        let mut known = self.run.lock();
        known.take_if(|run| run.id != id);
        let run = known.get_or_insert_with(|| Run {
            id,
            began: now,
            renewed: now,
            initial: connections,
            moved: BTreeSet::new(),
            moved_again: 0,
            full_since: None,
        });
        run.renewed = now;
        let back = connected.iter().filter(|it| run.moved.contains(it.client.id())).count();
        let (moved, returned) = (run.moved.len() + run.moved_again, back + run.moved_again);
        ClientLoad { initial: run.initial, moved, returned, ..load }
    }

    /// Describes the `count` clients that would be disconnected.
    #[must_use]
    pub fn preview(&self, now: Instant, count: usize) -> AffectedClients {
        let chosen = choose(self.scan(now).0, count, now);
        let count = |is_meant: fn(&&Connected) -> bool| chosen.iter().filter(is_meant).count();
        AffectedClients { wills: count(|it| it.has_will), clean: count(|it| it.is_clean) }
    }

    /// Does a round of the rebalance that [`Rebalancer::load`] has begun.
    pub fn carry_out(&self, now: Instant, moves: &RebalanceMoves) {
        let Some(cluster) = &self.context.cluster else { return };
        let is_probed = self.probed_at.lock().is_some_and(|at| now < at + PROBE_MEMORY);
        let Some((began, full_since)) = self.run.lock().as_mut().map(|run| {
            run.full_since = moves.is_full.then(|| run.full_since.unwrap_or(now));
            (run.began, run.full_since)
        }) else {
            return;
        };
        let is_known = !is_probed || full_since.is_some_and(|since| since + NOTICE <= now);
        let count = if is_known { moves.connections } else { 0 };
        if count == 0 && moves.offline.is_empty() {
            return;
        }
        let (connected, mut offline) = self.scan(now);
        let chosen = choose(connected, count, began);
        if let Some(run) = self.run.lock().as_mut() {
            run.moved_again += chosen.iter().filter(|it| !run.moved.insert(it.client.id().clone())).count();
        }
        let references = cluster.membership().server_references_of(&moves.receivers);
        for (number, Connected { client, .. }) in chosen.iter().enumerate() {
            let reference = references.get(number % references.len().max(1));
            client.give_notice(ReasonCode::UseAnotherServer, reference.map(String::as_str));
        }
        for (to, count) in &moves.offline {
            let sessions = offline.split_off(offline.len().saturating_sub(*count));
            cluster.takeover().offer_sessions(*to, sessions);
        }
    }

    /// Answers a load balancer that asks whether this node has its share in a running rebalance.
    #[must_use]
    pub fn is_full(&self, now: Instant) -> bool {
        *self.probed_at.lock() = Some(now);
        self.run.lock().as_ref().is_some_and(|run| run.full_since.is_some())
    }

    pub(crate) fn on_tick(&self, now: Instant) {
        // A round holds the lock for as long as it counts.
        let ended = self.run.try_lock().and_then(|mut it| it.take_if(|run| run.renewed + RUN_TIMEOUT <= now));
        drop(ended);
    }

    fn scan(&self, now: Instant) -> (Vec<Connected>, Vec<(ClientId, Stamp)>) {
        let (mut connected, mut offline) = (Vec::new(), Vec::new());
        for client in self.clients.all().into_iter().filter(|it| !it.is_worker()) {
            let state = client.state.lock();
            if state.is_staying() {
                let (has_will, since) = (state.session.armed_will().is_some(), state.connected_since());
                let is_clean = state.session.overview(&state.outbox).expiry.seconds() == 0;
                drop(state);
                connected.push(Connected { client, has_will, is_clean, since });
            } else if !state.ended
                && !state.is_connected()
                && state.is_whole()
                && state.away_since().is_none_or(|since| since + OFFLINE_AFTER <= now)
            {
                offline.push((client.id().clone(), state.epoch));
            }
        }
        (connected, offline)
    }
}

/// Picks the clients that a move disturbs least. Those that have come since the rebalance `began` are last.
fn choose(mut connected: Vec<Connected>, count: usize, began: Instant) -> Vec<Connected> {
    if count < connected.len() {
        connected.select_nth_unstable_by_key(count, |it| {
            (Some(began) < it.since, it.has_will, it.is_clean, it.since)
        });
        connected.truncate(count);
    }
    connected
}
