//! Accepting connections and keeping each within its limits.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::{HeaderName, HeaderValue, Request, StatusCode, header};
use axum::response::Response;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::answer::refuse;
use super::hosts::HostNames;
use super::settings::{
    ANSWER_TIME_MAX, BODY_BYTES_MAX, CONNECTION_TIME_MAX, CONNECTIONS_MAX, GOODBYE_TIME_MAX,
    HEADER_BYTES_MAX, HEADER_TIME_MAX, HEADERS_MAX,
};
use super::token::{self, Claim, Token};
use crate::net::backoff::Backoff;
use crate::net::places::{Newcomer, Place, Places};
use crate::net::{TcpListener, TcpStream, clock};
use crate::tasks::Tasks;

/// Accepts until the tasks are asked to stop.
pub(super) async fn accept(listener: TcpListener, answers: Answers, tasks: Tasks) {
    let places = Places::without_grace(CONNECTIONS_MAX);
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1), 0);
    loop {
        let accepted = tokio::select! {
            () = tasks.stopping().cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                backoff.reset();
                let end = CancellationToken::new();
                let Some((place, displaced)) =
                    places.take(clock::now(), Newcomer::from(peer.ip()), end.clone())
                else {
                    debug!(%peer, "HTTP connection refused: all {CONNECTIONS_MAX} are in use");
                    continue;
                };
                displaced.inspect(CancellationToken::cancel);
                let presence = Presence { place: Mutex::new(place), source: peer.ip(), end };
                tasks.spawn("http-connection", converse(stream, answers.clone(), tasks.clone(), presence));
            }
            Err(error) => {
                // Mostly a lack of file descriptors: accepting at once again would burn the processor.
                warn!(%error, "cannot accept HTTP connections for the moment");
                tokio::time::sleep(backoff.next_pause()).await;
            }
        }
    }
}

/// A connection's slot. The connection may be evicted while it is idle or is not reading its response.
struct Presence {
    place: Mutex<Place<CancellationToken>>,
    source: IpAddr,
    /// Cancelled when the connection is evicted.
    end: CancellationToken,
}

impl Presence {
    fn on_asked(&self) {
        // This fails only for an evicted connection, which is about to close.
        _ = self.place.lock().wait();
    }

    fn on_answered(&self) {
        self.place.lock().await_again(clock::now(), Newcomer::from(self.source), self.end.clone());
    }
}

/// The routers, and the checks that decide which one serves a request.
#[derive(Clone)]
pub(super) struct Answers {
    router: TowerToHyperService<Router>,
    /// The router for requests with the correct token.
    trusted: TowerToHyperService<Router>,
    token: Option<Token>,
    host_names: Arc<HostNames>,
}

impl Answers {
    pub(super) fn new(host_names: HostNames, router: Router, trusted: Router, token: Option<Token>) -> Self {
        let [router, trusted] = [router, trusted].map(TowerToHyperService::new);
        Self { router, trusted, token, host_names: Arc::new(host_names) }
    }
}

async fn converse(stream: TcpStream, answers: Answers, tasks: Tasks, presence: Presence) {
    // If this fails, responses are only slower.
    let _ = stream.set_nodelay(true);
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(stream), service_fn(|request| answer(&presence, &answers, request)));
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => {
            if let Err(error) = ended {
                debug!(%error, "HTTP connection broke");
            }
            return;
        }
        () = presence.end.cancelled() => return,
        () = tokio::time::sleep(CONNECTION_TIME_MAX) => {}
        () = tasks.stopping().cancelled() => {}
    }
    connection.as_mut().graceful_shutdown();
    // A response still unread at the timeout is abandoned.
    let _ = tokio::time::timeout(GOODBYE_TIME_MAX, connection).await;
}

async fn answer(
    presence: &Presence,
    answers: &Answers,
    request: Request<Incoming>,
) -> Result<Response, std::convert::Infallible> {
    presence.on_asked();
    let claim = token::claim(answers.token.as_ref(), request.headers());
    let mut response = if let Err(host) = answers.host_names.check(request.headers()) {
        let error = format!(
            "this node has no name {host:?}: ask it by its address, or add the name to http.host_names"
        );
        refuse(StatusCode::FORBIDDEN, &error)
    } else if request.body().size_hint().lower() > BODY_BYTES_MAX as u64 {
        refuse(StatusCode::PAYLOAD_TOO_LARGE, "the request's body is too large")
    } else if claim == Claim::Wrong {
        refuse(StatusCode::UNAUTHORIZED, "the token is not that of http.token_file")
    } else {
        let router = if claim == Claim::Proven { &answers.trusted } else { &answers.router };
        let answered = tokio::time::timeout(ANSWER_TIME_MAX, router.call(request.map(Body::new))).await;
        match answered {
            Ok(Ok(response)) => response,
            Err(_) => refuse(StatusCode::SERVICE_UNAVAILABLE, "the answer took too long"),
        }
    };
    presence.on_answered();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(HeaderName::from_static("x-content-type-options"), HeaderValue::from_static("nosniff"));
    Ok(response)
}
