//! The busiest clients. Rates come from two looks at the counters, so they cost nothing until somebody asks.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::sorting::SortCold as _;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Listings, SessionListing, SessionQuery};
use crate::clients::Client;

/// The figure by which clients are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientRank {
    /// Messages that the client publishes in a second.
    Rate,
    /// Bytes of their payloads.
    Bytes,
    /// Messages that are queued for it.
    Queued,
    /// Messages for it that were dropped.
    Dropped,
}

/// The traffic of one client.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ClientTraffic {
    /// Messages that it publishes in a second.
    pub rate: u64,
    /// Bytes of their payloads.
    pub byte_rate: u64,
    /// Messages that are sent to it in a second.
    pub delivery_rate: u64,
    /// Messages for it that were dropped since its session came to this node.
    pub dropped: u64,
}

/// The counters of the clients at the start of a measurement: messages and bytes received, and messages delivered.
pub struct TrafficCounts {
    at: Instant,
    clients: Vec<(Arc<Client>, [u64; 3])>,
}

impl ClientRank {
    /// The figure of a client with this traffic and so many queued messages.
    #[must_use]
    pub fn of(self, traffic: &ClientTraffic, queued: u64) -> u64 {
        match self {
            Self::Rate => traffic.rate,
            Self::Bytes => traffic.byte_rate,
            Self::Queued => queued,
            Self::Dropped => traffic.dropped,
        }
    }
}

impl TrafficCounts {
    /// Begins a measurement of the clients whose names `query` wants.
    #[must_use]
    pub fn new(listings: &Listings, now: Instant, query: &SessionQuery) -> Self {
        let clients =
            listings.clients.select(|id, _| query.client.as_ref().is_none_or(|it| it.matches(id.as_str())));
        let counted = |client: Arc<Client>| {
            let it = client.state.lock().queue_metrics.counts();
            (client, [it.received, it.received_bytes, it.delivered])
        };
        Self { at: now, clients: clients.into_iter().map(counted).collect() }
    }

    /// Ends the measurement, and returns the first `limit` clients, highest first.
    #[must_use]
    pub fn rank(
        self,
        listings: &Listings,
        now: Instant,
        (query, rank): (&SessionQuery, ClientRank),
        limit: usize,
    ) -> Vec<(SessionListing, ClientTraffic)> {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64().max(0.001);
        let per_second =
            |count: u64, earlier: u64| (count.saturating_sub(earlier) as f64 / seconds).round() as u64;
        let measured = |(client, [received, bytes, delivered]): (Arc<Client>, [u64; 3])| {
            let state = client.state.lock();
            let (counts, (queued, _)) = (state.queue_metrics.counts(), state.session.queued());
            drop(state);
            let traffic = ClientTraffic {
                rate: per_second(counts.received, received),
                byte_rate: per_second(counts.received_bytes, bytes),
                delivery_rate: per_second(counts.delivered, delivered),
                dropped: counts.drops().map(|(_, copies)| u64::from(copies)).sum(),
            };
            (rank.of(&traffic, queued as u64), client, traffic)
        };
        let mut ranked: Vec<_> = self.clients.into_iter().map(measured).collect();
        ranked.sort_cold_by_key(|(figure, ..)| Reverse(*figure));
        let rows = ranked
            .into_iter()
            .filter_map(|(_, client, traffic)| Some((listings.list_session(now, &client)?, traffic)));
        rows.filter(|(row, _)| query.wants(row)).take(limit).collect()
    }
}
