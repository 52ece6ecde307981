//! Server-sent events: bounded in number and in time, and ended in good order when their connection closes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{Extensions, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flockmq_runtime::net::clock;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::changes::Refusal;
use super::settings::CONNECTIONS_MAX;

/// Most streams of `/api/v1/events`, and of `/api/v1/live` and traces together.
const FOLLOWERS_MAX: usize = 64;
const WATCHERS_MAX: usize = 16;
/// Time after which a stream ends. Its reader then logs in again, so an expired key does not last.
const STREAM_TIME: Duration = Duration::from_secs(100);
/// The first lines of a stream, with the milliseconds after which a browser opens the next.
const PREAMBLE: &[u8] = b"retry: 500\n\n";

const _: () = assert!(FOLLOWERS_MAX + WATCHERS_MAX <= CONNECTIONS_MAX / 2, "streams are not evicted");

/// An extension of each request from a connection: cancelled when that connection is to close.
#[derive(Clone, Debug, Default)]
pub(super) struct Closing(pub(super) CancellationToken);

/// An extension of a request with a login: cancelled when users, tokens or keys change, so that the login is repeated.
#[derive(Clone, Debug, Default)]
pub(super) struct Renewal(pub(super) CancellationToken);

/// An extension of a response that is a stream of this module.
#[derive(Clone, Copy, Debug)]
pub(super) struct Streaming;

/// The free places for streams.
#[derive(Clone, Debug)]
pub(super) struct Streams {
    followers: Arc<Semaphore>,
    watchers: Arc<Semaphore>,
}

/// The right to run one stream.
pub(super) struct Place {
    _permit: OwnedSemaphorePermit,
    closing: CancellationToken,
    renewal: CancellationToken,
    until: Instant,
}

/// The producer of a stream's events.
pub(super) trait Source: Send + 'static {
    /// Waits for the next events and appends them. It is called only as fast as the reader takes them.
    fn next(&mut self, out: &mut Vec<u8>) -> impl Future<Output = ()> + Send;

    /// Whether no further event will come.
    fn has_ended(&self) -> bool {
        false
    }
}

impl Default for Streams {
    fn default() -> Self {
        Self {
            followers: Arc::new(Semaphore::new(FOLLOWERS_MAX)),
            watchers: Arc::new(Semaphore::new(WATCHERS_MAX)),
        }
    }
}

impl Streams {
    /// Takes a place for a stream of the flock's events.
    pub(super) fn for_events(&self, request: &Extensions) -> Result<Place, Refusal> {
        take(&self.followers, FOLLOWERS_MAX, request)
    }

    /// Takes a place for a stream of live messages, or of the steps of a trace.
    pub(super) fn for_messages(&self, request: &Extensions) -> Result<Place, Refusal> {
        take(&self.watchers, WATCHERS_MAX, request)
    }
}

fn take(free: &Arc<Semaphore>, max: usize, request: &Extensions) -> Result<Place, Refusal> {
    let Some(Closing(closing)) = request.get() else {
        return Err(Refusal::wrong(
            "an event stream is not forwarded between nodes: every node serves it for the whole cluster",
        ));
    };
    let permit = Arc::clone(free).try_acquire_owned().map_err(|_| {
        let error = format!("this node has {max} such streams open: close one, or use another node");
        Refusal::new(StatusCode::TOO_MANY_REQUESTS, error)
    })?;
    let Renewal(renewal) = request.get().cloned().unwrap_or_default();
    Ok(Place { _permit: permit, closing: closing.clone(), renewal, until: clock::now() + STREAM_TIME })
}

/// Answers with the events of `source`. The connection closes after them.
pub(super) fn respond(place: Place, source: impl Source) -> Response {
    let start = (place, source, PREAMBLE.to_vec());
    let events = futures_util::stream::unfold(start, |(place, mut source, mut out)| async move {
        let left = place.until.saturating_duration_since(clock::now());
        let written = async {
            source.next(&mut out).await;
            while out.is_empty() && !source.has_ended() {
                source.next(&mut out).await;
            }
        };
        let written = place.closing.run_until_cancelled(place.renewal.run_until_cancelled(written));
        tokio::time::timeout(left, written).await.ok().flatten().flatten()?;
        (!out.is_empty()).then_some((Ok::<_, Infallible>(out), (place, source, Vec::new())))
    });
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CONNECTION, "close"),
        // nginx would otherwise collect the events in its buffer.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    let mut response = (headers, Body::from_stream(events)).into_response();
    response.extensions_mut().insert(Streaming);
    response
}

/// Appends one event. JSON has its line breaks escaped, so no user's text can end the event or begin another.
pub(super) fn write_event(out: &mut Vec<u8>, name: &str, data: &impl Serialize) {
    if let Ok(data) = serde_json::to_string(data) {
        out.extend_from_slice(format!("event: {name}\ndata: {data}\n\n").as_bytes());
    }
}
