//! `GET /api/v1/live`: a sample of the messages that are published anywhere in the cluster, as server-sent events.
//!
//! Each node watches the messages that are published at it, and the node with the stream collects a few of them
//! several times a second. The other messages are only counted, and never cross a link for the watcher.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use axum::response::Response;
use flockmq_api::messages::live::{GetLiveBatch, LiveBatch, LiveEvent, LiveMessage, LiveRate, WatchMessages};
use flockmq_api::{ApiError, ErrorCode, Unreachable};
use flockmq_broker::{PayloadListing, TapQuery, Tapped};
use flockmq_cluster::NodeStatus;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use futures_util::future::join_all;

use crate::executor::context::Context;
use crate::executor::event_stream::{EventSource, stream_events, write_event};
use crate::executor::peers::ask_peer;
use crate::state::State;
use crate::state::monitor::unix_ms_of;

/// Most messages that a stream shows within any second.
const SHOWN_MAX: usize = 20;
const SECOND: Duration = Duration::from_secs(1);
/// Interval between collections. It grows by itself for each [`PEERS_PER_PAUSE`] peers, up to a second.
const PAUSE: Duration = Duration::from_millis(250);
const PEERS_PER_PAUSE: usize = 8;
/// Time that a collection waits for a peer.
const PEER_TIME_MAX: Duration = Duration::from_secs(2);
const PAYLOAD_BYTES_DEFAULT: u64 = 1_024;
const PAYLOAD_BYTES_MAX: u64 = 16 << 10;
/// Longest filter. Encoded, it must fit into a query to a peer.
const FILTER_BYTES_MAX: usize = 4_096;

pub(super) async fn watch(context: Context, request: WatchMessages) -> Result<Response, ApiError> {
    let request =
        GetLiveBatch { watch: Some(rand::random()), filter: request.filter, payload: request.payload };
    let wanted = tap_query(&request)?;
    let slot = context.streams.for_messages(context.extensions())?;
    own_batch(&context, &wanted)?;
    let watcher = MessageWatcher {
        context,
        wanted,
        request,
        pause: Duration::ZERO,
        shown_at: VecDeque::new(),
        rate: LiveRate::default(),
        reported_at: None,
        is_busy: false,
    };
    Ok(stream_events(slot, watcher))
}

pub(super) async fn get_batch(context: Context, request: GetLiveBatch) -> Result<LiveBatch, ApiError> {
    own_batch(&context, &tap_query(&request)?)
}

fn tap_query(request: &GetLiveBatch) -> Result<TapQuery, ApiError> {
    let filter = request.filter.as_deref().unwrap_or("#");
    let payload_bytes = sampled_payload_bytes(request.payload)?;
    if FILTER_BYTES_MAX < filter.len() {
        return Err(ApiError::bad_request(format!("filter can have at most {FILTER_BYTES_MAX} bytes")));
    }
    TapQuery::new(request.watch.unwrap_or_default(), filter, payload_bytes)
        .map_err(|error| ApiError::bad_field("filter", error))
}

/// Reads the parameter `payload` of a request that shows the beginning of each payload by default.
pub(crate) fn sampled_payload_bytes(parameter: Option<u64>) -> Result<usize, ApiError> {
    let bytes = parameter.unwrap_or(PAYLOAD_BYTES_DEFAULT);
    if PAYLOAD_BYTES_MAX < bytes {
        return Err(ApiError::bad_request(format!(
            "payload must be a number of bytes, at most {PAYLOAD_BYTES_MAX}"
        )));
    }
    Ok(bytes as usize)
}

fn own_batch(state: &State, wanted: &TapQuery) -> Result<LiveBatch, ApiError> {
    let read = state.broker.admin().tap.read(clock::now(), wanted);
    let (matched, kept) =
        read.map_err(|error| ApiError::new(ErrorCode::TooManyRequests, error.to_string()))?;
    let clocks @ (_, now_ms) = clock::both();
    let message = |Tapped { at, topic, qos, retain, publisher, payload_bytes, payload }| {
        let PayloadListing { text, base64, is_truncated } = PayloadListing::new(&payload, payload_bytes);
        LiveMessage {
            at_ms: unix_ms_of(at, clocks),
            node: state.identity.name.clone(),
            topic,
            qos,
            retain,
            publisher,
            payload_bytes,
            payload: text,
            payload_base64: base64,
            payload_truncated: is_truncated,
        }
    };
    Ok(LiveBatch { now_ms, matched, messages: kept.into_iter().map(message).collect() })
}

/// The source of `/api/v1/live`.
struct MessageWatcher {
    context: Context,
    wanted: TapQuery,
    /// The request for the peers' messages.
    request: GetLiveBatch,
    pause: Duration,
    /// The times at which the messages of the last second were shown.
    shown_at: VecDeque<Instant>,
    /// The counts since `reported_at`.
    rate: LiveRate,
    reported_at: Option<Instant>,
    /// Whether more messages matched in the last second than can be shown.
    is_busy: bool,
}

impl MessageWatcher {
    async fn peer_batch(&self, peer: &NodeStatus) -> Result<LiveBatch, String> {
        if ["down", "suspect"].contains(&peer.state) {
            return Err(peer.state.to_owned());
        }
        let response =
            tokio::time::timeout(PEER_TIME_MAX, ask_peer(&self.context, peer, &self.request)).await;
        let response = response.map_err(|_| format!("no response within {} s", PEER_TIME_MAX.as_secs()))?;
        let part = response.map_err(|failure| failure.node.reason)?;
        let behind_ms = part.clock_behind_ms(part.reply.now_ms);
        let mut batch = part.reply;
        for message in &mut batch.messages {
            message.at_ms = message.at_ms.saturating_add_signed(behind_ms);
        }
        Ok(batch)
    }

    /// Shows as many of the messages as the limit allows, chosen evenly.
    fn show(&mut self, now: Instant, mut messages: Vec<LiveMessage>, out: &mut Vec<u8>) {
        self.shown_at.retain(|at| now < *at + SECOND);
        let mut room = SHOWN_MAX - self.shown_at.len();
        if self.is_busy {
            // A steady flow would otherwise be shown in one lump each second.
            room = room.min((SHOWN_MAX as f32 * self.pause.as_secs_f32()).ceil() as usize);
        }
        messages.sort_cold_by_key(|message| message.at_ms);
        let count = messages.len().min(room);
        for number in 0..count {
            let message = messages[number * messages.len() / count].clone();
            write_event(out, "message", &LiveEvent::Message(message));
            self.shown_at.push_back(now);
        }
        self.rate.shown += count;
    }
}

impl EventSource for MessageWatcher {
    async fn next(&mut self, out: &mut Vec<u8>) {
        tokio::time::sleep(self.pause).await;
        let mut peers = self.context.peers();
        peers.retain(|node| node.state != "left");
        self.pause = SECOND.min(PAUSE * (1 + peers.len() / PEERS_PER_PAUSE) as u32);
        let answers = join_all(peers.iter().map(|peer| self.peer_batch(peer))).await;
        let mut batches: Vec<LiveBatch> = own_batch(&self.context, &self.wanted).into_iter().collect();
        for (peer, answer) in peers.iter().zip(answers) {
            match answer {
                Ok(batch) => batches.push(batch),
                Err(_) if self.rate.unreachable.iter().any(|known| known.id == peer.id) => {}
                Err(reason) => self.rate.unreachable.push(Unreachable::new(peer, &reason)),
            }
        }
        let now = clock::now();
        self.rate.matched = batches.iter().fold(self.rate.matched, |sum, it| sum.saturating_add(it.matched));
        self.show(now, batches.into_iter().flat_map(|batch| batch.messages).collect(), out);
        if self.reported_at.is_none_or(|at| at + SECOND <= now) {
            let since = self.reported_at.replace(now).unwrap_or(now);
            let ms = u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX);
            let rate = LiveRate { ms, ..std::mem::take(&mut self.rate) };
            self.is_busy = (SHOWN_MAX as u64) < rate.matched;
            write_event(out, "rate", &LiveEvent::Rate(rate));
        }
    }
}
