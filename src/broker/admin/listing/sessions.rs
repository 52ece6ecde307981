//! Clients and their sessions, in the order of the Client Identifiers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_mqtt::session::{Expiry, Overview};
use serde::Serialize;
use utoipa::ToSchema;

use super::message::MessageListing;
use super::page::{Listed, Page, Sheet};
use super::pattern::Pattern;
use super::{InOrder, Listings};
use crate::clients::{Client, Survey};

/// Approximate size of a row, excluding its names.
const ROW_BYTES: usize = 400;

/// Which sessions are wanted; by default all.
#[derive(Clone, Debug, Default)]
pub struct SessionQuery {
    /// By Client Identifier.
    pub client: Option<Pattern>,
    /// By authenticated user name.
    pub user: Option<Pattern>,
    /// Those with a connection only, or those without.
    pub connected: Option<bool>,
    /// Slow subscribers only, or all others.
    pub slow: Option<bool>,
}

/// The numbers of sessions by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounts {
    /// Sessions with a connection.
    pub connected: u64,
    /// Sessions without one.
    pub away: u64,
    /// Slow subscribers, which also count as connected.
    pub slow: u64,
}

/// One session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SessionListing {
    /// The Client Identifier.
    pub client: String,
    /// The authenticated user name; `None` for an anonymous client.
    pub user: Option<String>,
    /// Time and node of the client's latest CONNECT. If two nodes have a session for one client, the epoch
    /// that sorts higher as text wins. `None` on a standalone node.
    pub epoch: Option<String>,
    /// Whether it has a connection.
    pub connected: bool,
    /// Session Expiry Interval in seconds: 0 if the session ends with its connection, `None` if it never
    /// expires.
    pub expiry_seconds: Option<u32>,
    /// Seconds since the client went offline.
    pub away_seconds: Option<u64>,
    /// Seconds until an offline client's session expires.
    pub expires_in_seconds: Option<u64>,
    /// Subscriptions.
    pub subscriptions: usize,
    /// Messages that wait for the client.
    pub queued: usize,
    /// The limit on queued messages.
    pub queued_max: usize,
    /// Memory of the waiting messages, in bytes.
    pub queued_bytes: usize,
    /// QoS 1 and 2 messages to the client that are sent and not acknowledged.
    pub in_flight: usize,
    /// QoS 2 messages of the client that wait for its PUBREL.
    pub in_flight_in: usize,
    /// Seconds for which a slow subscriber has been behind; `null` for any other client.
    pub slow_seconds: Option<u64>,
    /// PUBLISH packets from the client since its session came to this node.
    #[schema(required = false)]
    pub messages_received: u64,
    /// Messages that were sent to the client in that time, without repeats.
    #[schema(required = false)]
    pub messages_delivered: u64,
    /// The present connection.
    pub connection: Option<ConnectionListing>,
}

/// One connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct ConnectionListing {
    /// `3.1`, `3.1.1` or `5.0`.
    pub version: String,
    /// The client's address; behind a load balancer, the one that the load balancer reports.
    pub address: Option<String>,
    /// Seconds since the client connected.
    pub connected_seconds: Option<u64>,
    /// The time at which it connected, in milliseconds since 1970.
    pub connected_ms: Option<u64>,
    /// Seconds of the keep alive in effect; 0 is off.
    pub keep_alive: Option<u16>,
    /// Clean Start of its CONNECT.
    pub clean_start: Option<bool>,
    /// Maximum QoS 1 and 2 messages in flight: the client's Receive Maximum, or this node's limit.
    pub in_flight_max: u16,
    /// Bytes that wait for the client's socket.
    pub outbox_bytes: usize,
}

/// The counters of a session since it came to its node, and its Will.
#[derive(Debug, Serialize, ToSchema)]
pub struct SessionDetails {
    /// PUBLISH packets from the client.
    received: u64,
    /// Bytes of their payloads.
    received_bytes: u64,
    /// Messages that were sent to the client, without repeats.
    delivered: u64,
    /// Messages for the client that were dropped, by reason.
    dropped: BTreeMap<String, u32>,
    /// The Will that is still to be published.
    will: Option<WillListing>,
}

/// A client's Will.
#[derive(Debug, Serialize, ToSchema)]
struct WillListing {
    /// The Topic Name.
    topic: String,
    /// Seconds from the end of the connection to the publish; for a client that is offline, the rest of them.
    delay_seconds: u64,
    #[serde(flatten)]
    message: MessageListing,
}

impl Listings {
    /// One page of this node's sessions.
    #[must_use]
    pub fn list_sessions(&self, now: Instant, query: &SessionQuery, page: &Page) -> Listed<SessionListing> {
        let after = page.after.as_deref().unwrap_or_default();
        let name_matches = |id: &str| query.client.as_ref().is_none_or(|pattern| pattern.matches(id));
        let may_be_slow = |id: &str| query.slow != Some(true) || self.backlogs.slow_since(id).is_some();
        self.fill_page(
            now,
            self.in_order(|id| after < id && name_matches(id) && may_be_slow(id)),
            query,
            page,
        )
    }

    fn fill_page(
        &self,
        now: Instant,
        clients: InOrder,
        query: &SessionQuery,
        page: &Page,
    ) -> Listed<SessionListing> {
        let mut sheet = Sheet::new(page);
        let mut last = None;
        for client in clients {
            if sheet.is_full() {
                return sheet.end(last);
            }
            sheet.look(1);
            if let Some(row) = self.list_session(now, &client).filter(|row| query.wants(row)) {
                let bytes = row.client.len() + row.user.as_ref().map_or(0, String::len) + ROW_BYTES;
                sheet.add(row, bytes);
            }
            last = Some(client.id().as_str().to_owned());
        }
        sheet.end(None)
    }

    /// Counts this node's sessions whose Client Identifier matches.
    #[must_use]
    pub fn count_sessions(&self, client: Option<&Pattern>) -> SessionCounts {
        let Some(pattern) = client else {
            let metrics = &self.context.metrics;
            let [sessions, connected, slow] =
                [&metrics.sessions, &metrics.connections, &metrics.backlogs.slow]
                    .map(|gauge| u64::try_from(gauge.get()).unwrap_or_default());
            return SessionCounts { connected, away: sessions.saturating_sub(connected), slow };
        };
        let mut counts = SessionCounts::default();
        for client in self.clients.select(|id, _| pattern.matches(id.as_str())) {
            match client.survey() {
                Some(survey) if survey.is_connected => {
                    counts.connected += 1;
                    counts.slow += u64::from(self.backlogs.slow_since(client.id().as_str()).is_some());
                }
                Some(_) => counts.away += 1,
                None => {}
            }
        }
        counts
    }

    /// Counts the sessions whose Client Identifier, user or address matches `text`, and lists those that `query` wants.
    #[must_use]
    pub fn search_sessions(
        &self,
        now: Instant,
        text: &Pattern,
        query: &SessionQuery,
        page: &Page,
    ) -> (SessionCounts, Listed<SessionListing>) {
        let (mut counts, mut found) = (SessionCounts::default(), Vec::new());
        for client in self.clients.select(|_, _| true) {
            let Some(Survey { user, arrival, is_connected, .. }) = client.survey() else { continue };
            let id = client.id().as_str();
            if !text.matches_client(id, user.as_deref(), arrival.map(|it| it.address)) {
                continue;
            }
            counts.connected += u64::from(is_connected);
            counts.away += u64::from(!is_connected);
            counts.slow += u64::from(is_connected && self.backlogs.slow_since(id).is_some());
            if page.after.as_deref().is_none_or(|after| after < id) {
                found.push(client);
            }
        }
        (counts, self.fill_page(now, InOrder { rest: found, ready: Vec::new() }, query, page))
    }

    /// The counters and the Will of one client, if its session is here.
    #[must_use]
    pub fn session_details(
        &self,
        now: Instant,
        client_id: &str,
        payload_bytes_max: Option<usize>,
    ) -> Option<SessionDetails> {
        let client = self.clients.get(client_id)?;
        let state = client.state.lock();
        let left = state.will_at().map_or(Duration::MAX, |at| at.saturating_duration_since(now));
        let will = state
            .rare
            .pending_will
            .as_ref()
            .map(|it| (&*it.will, left))
            .or_else(|| state.session.armed_will());
        let will = will.map(|(will, delay)| WillListing {
            topic: will.heading().0.as_str().to_owned(),
            delay_seconds: delay.as_secs(),
            message: MessageListing::new(now, &will.publication(now, client_id), payload_bytes_max),
        });
        let counts = state.queue_metrics.counts();
        state.is_here().then(|| SessionDetails {
            received: counts.received,
            received_bytes: counts.received_bytes,
            delivered: counts.delivered,
            dropped: counts.drops().map(|(reason, copies)| (reason.to_owned(), copies)).collect(),
            will,
        })
    }

    /// The session of one client, if it is here.
    #[must_use]
    pub fn find_session(&self, now: Instant, client_id: &str) -> Option<SessionListing> {
        self.list_session(now, &*self.clients.get(client_id)?)
    }

    pub(super) fn list_session(&self, now: Instant, client: &Client) -> Option<SessionListing> {
        let Survey { user, overview, is_connected, arrival, away_since, ends_at, epoch } = client.survey()?;
        let Overview { version, expiry, subscriptions, backlog, unreleased } = overview;
        let since = |at: Instant| now.saturating_duration_since(at).as_secs();
        let connection = version.filter(|_| is_connected).map(|version| ConnectionListing {
            version: version.to_string(),
            address: arrival.map(|arrival| arrival.address.to_string()),
            connected_seconds: arrival.map(|arrival| since(arrival.at)),
            connected_ms: arrival.map(|arrival| self.context.events.unix_ms_of(arrival.at)),
            keep_alive: arrival.map(|arrival| arrival.keep_alive),
            clean_start: arrival.map(|arrival| arrival.clean_start),
            in_flight_max: backlog.unacknowledged_max,
            outbox_bytes: backlog.outbox_bytes,
        });
        let (messages_received, messages_delivered) = {
            let state = client.state.lock();
            let counts = state.queue_metrics.counts();
            (counts.received, counts.delivered)
        };
        Some(SessionListing {
            messages_received,
            messages_delivered,
            client: client.id().as_str().to_owned(),
            user: user.map(|user| user.as_ref().to_owned()),
            epoch: self.context.cluster.as_ref().map(|_| epoch.to_string()),
            connected: is_connected,
            expiry_seconds: (expiry != Expiry::Never).then(|| expiry.seconds()),
            away_seconds: away_since.map(since),
            expires_in_seconds: ends_at.map(|at| at.saturating_duration_since(now).as_secs()),
            subscriptions,
            queued: backlog.queued,
            queued_max: backlog.queued_max,
            queued_bytes: backlog.queued_bytes,
            in_flight: backlog.unacknowledged,
            in_flight_in: unreleased,
            slow_seconds: self.backlogs.slow_since(client.id().as_str()).filter(|_| is_connected).map(since),
            connection,
        })
    }
}

impl SessionQuery {
    pub(super) fn wants(&self, row: &SessionListing) -> bool {
        let is_user = |pattern: &Pattern| row.user.as_deref().is_some_and(|user| pattern.matches(user));
        self.connected.is_none_or(|connected| connected == row.connected)
            && self.slow.is_none_or(|slow| slow == row.slow_seconds.is_some())
            && self.user.as_ref().is_none_or(is_user)
    }
}
