//! Server-sent events. A stream ends in good order when its time is over, its connection closes or the accounts change.

use std::convert::Infallible;
use std::future::Future;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use flockmq_runtime::net::clock;
use serde::Serialize;

use crate::state::stream_slots::StreamSlot;

/// The first lines of a stream, with the milliseconds after which a browser opens the next.
const PREAMBLE: &[u8] = b"retry: 500\n\n";

/// An extension of a response that is a stream of this module.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Streaming;

/// The producer of a stream's events.
pub(crate) trait EventSource: Send + 'static {
    /// Waits for the next events and appends them. It is called only as fast as the reader takes them.
    fn next(&mut self, out: &mut Vec<u8>) -> impl Future<Output = ()> + Send;

    /// Whether no further event will come.
    fn has_ended(&self) -> bool {
        false
    }
}

/// Answers with the events of `source`. The connection closes after them.
pub(crate) fn stream_events(slot: StreamSlot, source: impl EventSource) -> Response {
    let start = (slot, source, PREAMBLE.to_vec());
    let events = futures_util::stream::unfold(start, |(slot, mut source, mut out)| async move {
        let left = slot.until.saturating_duration_since(clock::now());
        let written = async {
            source.next(&mut out).await;
            while out.is_empty() && !source.has_ended() {
                source.next(&mut out).await;
            }
        };
        let written = slot.closing.run_until_cancelled(slot.renewal.run_until_cancelled(written));
        tokio::time::timeout(left, written).await.ok().flatten().flatten()?;
        (!out.is_empty()).then_some((Ok::<_, Infallible>(out), (slot, source, Vec::new())))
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
pub(crate) fn write_event(out: &mut Vec<u8>, name: &str, data: &impl Serialize) {
    if let Ok(data) = serde_json::to_string(data) {
        out.extend_from_slice(format!("event: {name}\ndata: {data}\n\n").as_bytes());
    }
}
