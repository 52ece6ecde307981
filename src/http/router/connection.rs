//! Accepting connections and keeping each within its limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue, Request, header};
use axum::response::Response;
use flockmq_api::ErrorCode;
use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::net::places::{Newcomer, Place, Places};
use flockmq_runtime::net::{TcpListener, TcpStream, clock};
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::tls::Certificates;
use flockmq_runtime::{debug, warn};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::gate::{Gate, Sender};
use crate::executor::event_stream::Streaming;
use crate::resources::health::while_starting;
use crate::responses::refuse;
use crate::settings::{
    CONNECTION_TIME_MAX, CONNECTIONS_MAX, GOODBYE_TIME_MAX, HANDSHAKE_TIME_MAX, HEADER_BYTES_MAX,
    HEADER_TIME_MAX, HEADERS_MAX, RESPONSE_TIMEOUT, STREAM_GOODBYE_TIME_MAX,
};
use crate::state::stream_slots::Closing;

/// The target of this module's log lines, which `log.level` can name.
const LOG_TARGET: &str = "flockmq::http::connection";

/// The first byte of a TLS connection: the type of a handshake record.
const TLS_HANDSHAKE: u8 = 0x16;

/// The source of the answers.
#[derive(Clone)]
pub(crate) enum Responder {
    Api(Arc<Gate>),
    /// The node's start is held up by this obstacle.
    Starting(&'static str),
}

impl Responder {
    async fn answer(&self, sender: Sender, request: Request<Incoming>) -> Response {
        match self {
            Self::Api(gate) => gate.answer(sender, request).await,
            Self::Starting(obstacle) => while_starting(request.uri().path(), obstacle),
        }
    }
}

/// Accepts until the tasks are asked to stop.
pub(crate) async fn accept(
    listener: &TcpListener,
    certificates: Option<Arc<Certificates>>,
    responder: Responder,
    tasks: Tasks,
) {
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
                    debug!(target: LOG_TARGET, %peer, "HTTP connection refused: all {CONNECTIONS_MAX} are in use");
                    continue;
                };
                displaced.inspect(CancellationToken::cancel);
                let presence = Presence {
                    place: Mutex::new(place),
                    address: peer,
                    end,
                    closing: Closing::default(),
                    is_streaming: AtomicBool::new(false),
                };
                tasks.spawn(
                    "http-connection",
                    open(stream, certificates.clone(), responder.clone(), tasks.clone(), presence),
                );
            }
            Err(error) => {
                // Mostly a lack of file descriptors: accepting at once again would burn the processor.
                warn!(target: LOG_TARGET, %error, "temporarily unable to accept HTTP connections");
                tokio::time::sleep(backoff.next_pause()).await;
            }
        }
    }
}

/// A connection's slot. The connection may be evicted while it is idle or is not reading its response, unless that is
/// one of the few streams.
struct Presence {
    place: Mutex<Place<CancellationToken>>,
    address: SocketAddr,
    /// Cancelled when the connection is evicted.
    end: CancellationToken,
    /// Tells a stream to end.
    closing: Closing,
    is_streaming: AtomicBool,
}

impl Presence {
    fn on_asked(&self) {
        // This fails only for an evicted connection, which is about to close.
        _ = self.place.lock().wait();
    }

    fn on_answered(&self) {
        self.place.lock().await_again(clock::now(), Newcomer::from(self.address.ip()), self.end.clone());
    }
}

/// A connection to a port with TLS.
enum Opened {
    Tls(Box<TlsStream<TcpStream>>),
    /// The client has begun in plain text.
    Plain(TcpStream),
}

async fn open(
    stream: TcpStream,
    certificates: Option<Arc<Certificates>>,
    responder: Responder,
    tasks: Tasks,
    presence: Presence,
) {
    // If this fails, responses are only slower.
    let _ = stream.set_nodelay(true);
    let sender = Sender { address: presence.address, lacks_tls: false };
    let Some(certificates) = certificates else {
        return converse(stream, sender, responder, tasks, presence).await;
    };
    let opened = tokio::select! {
        opened = handshake(stream, &certificates) => opened,
        () = tokio::time::sleep(HANDSHAKE_TIME_MAX) => return,
        () = presence.end.cancelled() => return,
        () = tasks.stopping().cancelled() => return,
    };
    match opened {
        Ok(Opened::Tls(stream)) => converse(stream, sender, responder, tasks, presence).await,
        Ok(Opened::Plain(stream)) => {
            converse(stream, Sender { lacks_tls: true, ..sender }, responder, tasks, presence).await;
        }
        Err(error) => {
            debug!(target: LOG_TARGET, peer = %sender.address, %error, "TLS handshake on the HTTP port failed")
        }
    }
}

async fn handshake(stream: TcpStream, certificates: &Certificates) -> io::Result<Opened> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first != [TLS_HANDSHAKE] {
        return Ok(Opened::Plain(stream));
    }
    let stream = TlsAcceptor::from(certificates.server_config()).accept(stream).await?;
    Ok(Opened::Tls(Box::new(stream)))
}

async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    sender: Sender,
    responder: Responder,
    tasks: Tasks,
    presence: Presence,
) {
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(
            TokioIo::new(stream),
            service_fn(|request| answer(&presence, &responder, sender, request)),
        );
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => {
            if let Err(error) = ended {
                debug!(target: LOG_TARGET, %error, "HTTP connection lost");
            }
            return;
        }
        () = presence.end.cancelled() => return,
        () = tokio::time::sleep(CONNECTION_TIME_MAX) => {}
        () = tasks.stopping().cancelled() => {}
    }
    presence.closing.0.cancel();
    connection.as_mut().graceful_shutdown();
    let is_streaming = presence.is_streaming.load(Ordering::Relaxed);
    let goodbye = if is_streaming { STREAM_GOODBYE_TIME_MAX } else { GOODBYE_TIME_MAX };
    // A response still unread at the timeout is abandoned.
    let _ = tokio::time::timeout(goodbye, connection).await;
}

async fn answer(
    presence: &Presence,
    responder: &Responder,
    sender: Sender,
    mut request: Request<Incoming>,
) -> Result<Response, std::convert::Infallible> {
    presence.on_asked();
    request.extensions_mut().insert(presence.closing.clone());
    let answered = tokio::time::timeout(RESPONSE_TIMEOUT, responder.answer(sender, request)).await;
    let mut response = answered.unwrap_or_else(|_| refuse(ErrorCode::Timeout, "the response took too long"));
    match response.extensions().get::<Streaming>() {
        Some(Streaming) => presence.is_streaming.store(true, Ordering::Relaxed),
        None => presence.on_answered(),
    }
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(HeaderName::from_static("x-content-type-options"), HeaderValue::from_static("nosniff"));
    Ok(response)
}
