//! The limits on streams of server-sent events, in number and in time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::Extensions;
use flockmq_api::{ApiError, ErrorCode};
use flockmq_runtime::net::clock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::settings::CONNECTIONS_MAX;

/// Most streams of `/api/v1/events`, and of `/api/v1/live` and traces together.
const FOLLOWERS_MAX: usize = 64;
const WATCHERS_MAX: usize = 16;
/// Time after which a stream ends. Its reader then logs in again, so an expired key does not last.
const STREAM_TIME: Duration = Duration::from_secs(100);

const _: () = assert!(FOLLOWERS_MAX + WATCHERS_MAX <= CONNECTIONS_MAX / 2, "streams are not evicted");

/// An extension of each request from a connection: cancelled when that connection is to close.
#[derive(Clone, Debug, Default)]
pub(crate) struct Closing(pub(crate) CancellationToken);

/// An extension of a request with a login: cancelled when users, tokens or keys change, so that the login is repeated.
#[derive(Clone, Debug, Default)]
pub(crate) struct Renewal(pub(crate) CancellationToken);

/// The free slots for streams.
#[derive(Clone, Debug)]
pub(crate) struct StreamSlots {
    followers: Arc<Semaphore>,
    watchers: Arc<Semaphore>,
}

/// The right to run one stream.
pub(crate) struct StreamSlot {
    _permit: OwnedSemaphorePermit,
    pub(crate) closing: CancellationToken,
    pub(crate) renewal: CancellationToken,
    pub(crate) until: Instant,
}

impl Default for StreamSlots {
    fn default() -> Self {
        Self {
            followers: Arc::new(Semaphore::new(FOLLOWERS_MAX)),
            watchers: Arc::new(Semaphore::new(WATCHERS_MAX)),
        }
    }
}

impl StreamSlots {
    /// Takes a slot for a stream of the cluster's events.
    pub(crate) fn for_events(&self, request: &Extensions) -> Result<StreamSlot, ApiError> {
        take(&self.followers, FOLLOWERS_MAX, request)
    }

    /// Takes a slot for a stream of live messages, or of the steps of a trace.
    pub(crate) fn for_messages(&self, request: &Extensions) -> Result<StreamSlot, ApiError> {
        take(&self.watchers, WATCHERS_MAX, request)
    }
}

fn take(free: &Arc<Semaphore>, max: usize, request: &Extensions) -> Result<StreamSlot, ApiError> {
    let Some(Closing(closing)) = request.get() else {
        return Err(ApiError::bad_request(
            "an event stream is not forwarded between nodes: every node serves it for the whole cluster",
        ));
    };
    let permit = Arc::clone(free).try_acquire_owned().map_err(|_| {
        let error = format!("this node has {max} such streams open: close one, or use another node");
        ApiError::new(ErrorCode::TooManyRequests, error)
    })?;
    let Renewal(renewal) = request.get().cloned().unwrap_or_default();
    Ok(StreamSlot { _permit: permit, closing: closing.clone(), renewal, until: clock::now() + STREAM_TIME })
}
