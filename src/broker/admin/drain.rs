//! Draining: before it leaves, the node redirects its clients and hands all state that only it holds to its
//! peers.
//!
//! The remaining state is found by repeated scans. State that arrives during the drain is therefore not
//! missed, and anything that one peer did not take is offered to the next.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_cluster::{Cluster, NodeId, Stamp, VoteHandover};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::ClientId;
use parking_lot::Mutex;
use serde::Serialize;
use tokio_util::sync::CancellationToken;
use utoipa::ToSchema;

use crate::clients::{Client, Clients};
use crate::context::Context;
use crate::publish::DelayedMessages;

/// Time that a disconnected client has to claim its session from another node before the session is offered
/// to a peer.
const RETURN_MAX: Duration = Duration::from_secs(1);

/// Maximum number of outstanding session offers.
const OFFERED_MAX: usize = 256;

/// Timeout for a peer to start fetching an offered session; then the next peer is asked.
const OFFER_MAX: Duration = Duration::from_secs(5);

/// Interval between scans of all clients.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// The request to drain a node and its progress, shared by the tasks that request, run and report the drain.
#[derive(Debug, Default)]
pub struct DrainOrder {
    given: CancellationToken,
    report: Mutex<Option<DrainReport>>,
    end_is_known: CancellationToken,
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct DrainReport {
    /// All state held only by this node has been handed over.
    pub done: bool,
    /// Number of live peers that can take over state.
    pub peers: usize,
    /// The state still on this node.
    #[serde(flatten)]
    pub remains: Remains,
}

/// Counts of the state that only this node holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Remains {
    /// Clients that are connected.
    pub connections: u64,
    /// Sessions, those of connected clients included.
    pub sessions: u64,
    /// Whether any session is still moving.
    pub moving: bool,
    /// Delayed messages.
    pub delayed: u64,
    /// Messages on their way to live peers that they have not acknowledged.
    pub unacknowledged: u64,
    /// Retained messages, until a peer confirms that it has the same set.
    pub retained: u64,
    /// Whether the Raft group may still count on this node's vote.
    pub vote: bool,
}

impl Remains {
    /// Whether there is nothing.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        *self == Self::default()
    }
}

impl DrainOrder {
    /// Requests the drain. Idempotent.
    pub fn give(&self) {
        self.given.cancel();
    }

    /// Waits until the drain is requested.
    pub async fn given(&self) {
        self.given.cancelled().await;
    }

    /// Updates the progress.
    pub fn set_report(&self, report: DrainReport) {
        *self.report.lock() = Some(report);
    }

    /// Returns the progress; `None` before the drain starts.
    #[must_use]
    pub fn report(&self) -> Option<DrainReport> {
        self.report.lock().clone()
    }

    /// Records that the requester has seen the drain complete, so the node need not wait any longer.
    pub fn on_end_known(&self) {
        self.end_is_known.cancel();
    }

    /// Waits until the requester has seen the drain complete.
    pub async fn end_known(&self) {
        self.end_is_known.cancelled().await;
    }
}

/// A running drain. Its owner calls [`Drain::turn`] every few milliseconds.
pub struct Drain {
    context: Context,
    clients: Arc<Clients>,
    delayed: Arc<DelayedMessages>,
    cluster: Arc<Cluster>,
    /// Time credit of the rate limiter; each redirected client uses a fraction of a second.
    unused: Duration,
    turned_at: Instant,
    /// Clients that were connected at the last scan and have not been redirected yet.
    connected: Vec<Arc<Client>>,
    looked_at: Option<Instant>,
    /// The offered sessions and the time of each offer.
    offered: BTreeMap<ClientId, Instant>,
    /// Round-robin counter for choosing peers.
    next: usize,
    retained_is_elsewhere: bool,
}

impl Drain {
    pub(crate) fn begin(
        context: &Context,
        clients: &Arc<Clients>,
        delayed: &Arc<DelayedMessages>,
        cluster: Arc<Cluster>,
        now: Instant,
    ) -> Self {
        cluster.takeover().start_draining();
        if let Some(raft) = cluster.raft() {
            raft.resign();
        }
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            delayed: Arc::clone(delayed),
            cluster,
            unused: Duration::ZERO,
            turned_at: now,
            connected: Vec::new(),
            looked_at: None,
            offered: BTreeMap::new(),
            next: 0,
            retained_is_elsewhere: false,
        }
    }

    /// Does as much as is due at `now` and says what is left.
    pub fn turn(&mut self, now: Instant) -> DrainReport {
        let heirs = self.cluster.membership().heirs();
        let is_time_to_look = self.looked_at.is_none_or(|at| LOOK_PAUSE <= now.saturating_duration_since(at));
        if is_time_to_look {
            self.looked_at = Some(now);
            Arc::clone(&self.clients).in_bulk(|| {
                let offline = self.look(now);
                self.offer(now, offline, &heirs);
            });
        }
        self.send_clients_away(now);
        self.turned_at = now;
        self.give_delayed(now, &heirs);
        let remains = self.remains();
        DrainReport { done: remains.is_nothing(), peers: heirs.len(), remains }
    }

    /// Scans the clients: refills the list of connected ones if it is empty, and returns the sessions that
    /// can be offered.
    fn look(&mut self, now: Instant) -> Vec<(ClientId, Stamp)> {
        let needs_connected = self.connected.is_empty();
        let mut offline = Vec::new();
        let clients = self.clients.all();
        for client in clients {
            let (is_staying, offer) = client.with_state(|state| {
                let is_back_late = |since: Instant| RETURN_MAX <= now.saturating_duration_since(since);
                let is_offline = !state.ended
                    && !state.is_connected()
                    && state.is_whole()
                    && state.away_since().is_none_or(is_back_late);
                (state.is_staying(), is_offline.then_some(state.epoch))
            });
            if is_staying && needs_connected {
                self.connected.push(Arc::clone(&client));
            }
            offline.extend(offer.map(|epoch| (client.id().clone(), epoch)));
        }
        offline
    }

    /// Offers sessions to the peers round-robin, up to the limit of outstanding offers.
    fn offer(&mut self, now: Instant, offline: Vec<(ClientId, Stamp)>, heirs: &[NodeId]) {
        self.offered.retain(|client, _| self.clients.get(client.as_str()).is_some());
        if heirs.is_empty() {
            return;
        }
        let mut offers: BTreeMap<NodeId, Vec<(ClientId, Stamp)>> = BTreeMap::new();
        for (client, epoch) in offline {
            let is_known = self.offered.contains_key(&client);
            let is_under_way =
                self.offered.get(&client).is_some_and(|at| now.saturating_duration_since(*at) < OFFER_MAX);
            if is_under_way || (!is_known && OFFERED_MAX <= self.offered.len()) {
                continue;
            }
            self.offered.insert(client.clone(), now);
            self.next += 1;
            offers.entry(heirs[self.next % heirs.len()]).or_default().push((client, epoch));
        }
        for (heir, sessions) in offers {
            self.cluster.takeover().offer_sessions(heir, sessions);
        }
    }

    fn send_clients_away(&mut self, now: Instant) {
        const UNUSED_MAX: Duration = Duration::from_secs(1);
        let passed = now.saturating_duration_since(self.turned_at);
        self.unused = (self.unused + passed).min(UNUSED_MAX);
        if self.connected.is_empty() {
            return;
        }
        let price = Duration::from_secs(1) / self.cluster.drain_rate().get();
        let references = self.cluster.membership().server_references();
        while price <= self.unused
            && let Some(client) = self.connected.pop()
        {
            self.unused -= price;
            self.next += 1;
            let reference = references.get(self.next % references.len().max(1));
            client.give_notice(ReasonCode::UseAnotherServer, reference.map(String::as_str));
        }
    }

    fn give_delayed(&mut self, now: Instant, heirs: &[NodeId]) {
        if heirs.is_empty() {
            return;
        }
        let (cluster, next) = (&self.cluster, &mut self.next);
        self.delayed.hand_over(now, |publication| {
            *next += 1;
            cluster.forwarding().hand_over(heirs[*next % heirs.len()], publication)
        });
    }

    fn remains(&mut self) -> Remains {
        let gauge = |value: i64| u64::try_from(value).unwrap_or_default();
        let Context { metrics, counters, .. } = &self.context;
        let connections = gauge(metrics.connections.get());
        let retained = gauge(counters.retained.get());
        // With no connections left, this node's clients cannot add retained messages.
        let may_be_elsewhere =
            connections == 0 && (retained == 0 || self.cluster.retained().retained_is_elsewhere());
        self.retained_is_elsewhere |= may_be_elsewhere;
        Remains {
            connections,
            sessions: gauge(metrics.sessions.get()),
            moving: self.cluster.takeover().is_moving_sessions(),
            delayed: gauge(metrics.delayed.get()),
            unacknowledged: self.cluster.forwarding().unacknowledged(),
            retained: if self.retained_is_elsewhere { 0 } else { retained },
            vote: self.cluster.raft().is_some_and(|raft| raft.vote_handover() != VoteHandover::Done),
        }
    }
}
