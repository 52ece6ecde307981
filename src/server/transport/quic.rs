//! MQTT over QUIC: the first bidirectional stream of a connection carries all packets.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use atomic_waker::AtomicWaker;
use flockmq_runtime::tls::{Certificates, Loaded, UserNameField};
use parking_lot::Mutex;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    Connection, ConnectionError, Endpoint, RecvStream, SendStream, ServerConfig, TransportConfig, VarInt,
};
use rustls::pki_types::CertificateDer;

use super::tls::describe_certificate;
use super::{Security, Violation, take_held};
use crate::socket::{Socket, UNSENT_BYTES_MAX};

/// Bytes in flight in each direction of a connection. They take the place of TCP's socket buffers.
const WINDOW_BYTES: u32 = 256 << 10;
/// A ping in this interval keeps NAT bindings open, and clients within their own idle timeout, often 30 s.
const PING_PAUSE: Duration = Duration::from_secs(20);
/// A connection whose pings go unanswered for this long is lost.
const IDLE_MS_MAX: u32 = 90_000;
/// Bytes that are read ahead in order to look at them.
const PEEK_BYTES: usize = 256;

/// An open UDP port.
pub(crate) struct Port {
    endpoint: Endpoint,
    certificates: Arc<Certificates>,
}

/// A connection, from its first datagram on.
struct Stream {
    state: Mutex<State>,
    user_name: Option<UserNameField>,
    readable: Arc<Readiness>,
    writable: Arc<Readiness>,
}

enum State {
    /// The handshake runs, or the client has not opened its stream.
    Opening(Pin<Box<dyn Future<Output = Result<Open, ConnectionError>> + Send>>),
    Open(Open),
    Failed,
}

struct Open {
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
    /// Bytes that were read ahead.
    held: Vec<u8>,
    /// The current limit of written bytes that the client has not acknowledged.
    send_window: u64,
}

/// Turns quinn's wake-ups into readiness, so that any task may read or write without a waker of its own.
#[derive(Default)]
struct Readiness {
    is_blocked: AtomicBool,
    task: AtomicWaker,
}

impl Port {
    pub(crate) fn bind(address: SocketAddr, certificates: Arc<Certificates>) -> io::Result<Self> {
        Ok(Self { endpoint: Endpoint::server(config(&certificates.loaded())?, address)?, certificates })
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.endpoint.local_addr()
    }

    /// Waits for a client that has proved its address, so that forged datagrams take no handshake slot.
    pub(crate) async fn accept(&self) -> io::Result<(Box<dyn Socket>, SocketAddr)> {
        loop {
            let incoming = self.endpoint.accept().await.ok_or(io::ErrorKind::NotConnected)?;
            if !incoming.remote_address_validated() {
                // A client that was sent a Retry already is refused by dropping it.
                _ = incoming.retry();
                continue;
            }
            let (address, loaded) = (incoming.remote_address(), self.certificates.loaded());
            let config = Arc::new(config(&loaded)?);
            let opening = Box::pin(async move {
                let connection = incoming.accept_with(config)?.await?;
                let (send, receive) = connection.accept_bi().await?;
                Ok(Open { connection, send, receive, held: Vec::new(), send_window: WINDOW_BYTES.into() })
            });
            let stream = Stream {
                state: Mutex::new(State::Opening(opening)),
                user_name: loaded.settings().user_name(),
                readable: Arc::default(),
                writable: Arc::default(),
            };
            return Ok((Box::new(stream), address));
        }
    }
}

/// Takes no more connections. The open ones keep the endpoint alive.
impl Drop for Port {
    fn drop(&mut self) {
        self.endpoint.set_server_config(None);
    }
}

fn config(loaded: &Loaded) -> io::Result<ServerConfig> {
    let crypto = QuicServerConfig::try_from(loaded.server_config()).map_err(io::Error::other)?;
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(1_u8.into())
        .max_concurrent_uni_streams(0_u8.into())
        .datagram_receive_buffer_size(None)
        .stream_receive_window(WINDOW_BYTES.into())
        .receive_window(WINDOW_BYTES.into())
        .send_window(WINDOW_BYTES.into())
        .keep_alive_interval(Some(PING_PAUSE))
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_MS_MAX).into()));
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(Arc::new(transport));
    Ok(config)
}

impl Open {
    /// Lets at most [`UNSENT_BYTES_MAX`] wait beyond what the line carries at once. quinn has no limit for unsent bytes alone.
    fn limit_unsent(&mut self) {
        let in_transit_max = self.connection.stats().path.cwnd;
        let window = (in_transit_max + u64::from(UNSENT_BYTES_MAX)).min(WINDOW_BYTES.into());
        if window != self.send_window {
            self.send_window = window;
            self.connection.set_send_window(window);
        }
    }
}

impl Stream {
    fn read(&self, state: &mut State, into: &mut [u8]) -> io::Result<usize> {
        if let State::Opening(opening) = state {
            match self.readable.attempt(|context| opening.as_mut().poll(context))? {
                Ok(open) => *state = State::Open(open),
                Err(error) => {
                    *state = State::Failed;
                    return Err(Violation::new("quic_handshake", error).into());
                }
            }
        }
        let State::Open(open) = state else { return Ok(0) };
        Ok(self.readable.attempt(|context| open.receive.poll_read(context, into))??)
    }

    /// Reads ahead on an open stream, and shows the bytes that wait.
    fn peek<T>(&self, look: impl FnOnce(&[u8]) -> T) -> T {
        let State::Open(open) = &mut *self.state.lock() else { return look(&[]) };
        if open.held.is_empty() {
            let mut bytes = [0; PEEK_BYTES];
            let read = self.readable.attempt(|context| open.receive.poll_read(context, &mut bytes));
            open.held.extend_from_slice(&bytes[..read.ok().and_then(Result::ok).unwrap_or(0)]);
            self.readable.wake_by_ref();
        }
        look(&open.held)
    }

    fn connection(&self) -> Option<Connection> {
        if let State::Open(open) = &*self.state.lock() { Some(open.connection.clone()) } else { None }
    }
}

impl Socket for Stream {
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.readable.poll(context)
    }

    fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {
            match self.connection() {
                Some(connection) => _ = connection.closed().await,
                None => std::future::pending().await,
            }
        })
    }

    fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writable.poll(context)
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        match &mut *self.state.lock() {
            State::Open(open) if !open.held.is_empty() => Ok(take_held(&mut open.held, into)),
            state => self.read(state, into),
        }
    }

    fn has_bytes(&self) -> bool {
        self.peek(|bytes| !bytes.is_empty())
    }

    fn look_at_bytes(&self, into: &mut [u8]) -> usize {
        self.peek(|bytes| take_held(&mut bytes.to_vec(), into))
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let State::Open(open) = &mut *self.state.lock() else { return Err(io::ErrorKind::BrokenPipe.into()) };
        open.limit_unsent();
        Ok(self.writable.attempt(|context| Pin::new(&mut open.send).poll_write(context, bytes))??)
    }

    fn finish(&self) {
        if let State::Open(open) = &mut *self.state.lock() {
            // Fails only if the stream has ended already.
            _ = open.send.finish();
        }
    }

    fn describe(&self, security: &mut Security) -> io::Result<()> {
        security.tls_version = Some("TLSv1.3".to_owned());
        let identity = self.connection().and_then(|connection| connection.peer_identity());
        let chain =
            identity.and_then(|it| it.downcast::<Vec<CertificateDer<'static>>>().ok()).unwrap_or_default();
        Ok(describe_certificate(&chain, self.user_name, security)?)
    }
}

impl Readiness {
    /// Polls an operation once; `WouldBlock` if it is pending.
    fn attempt<T>(self: &Arc<Self>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> io::Result<T> {
        // Set first: a wake-up may come before the operation returns.
        self.is_blocked.store(true, Ordering::SeqCst);
        let Poll::Ready(outcome) = poll(&mut Context::from_waker(&Waker::from(Arc::clone(self)))) else {
            return Err(io::ErrorKind::WouldBlock.into());
        };
        self.is_blocked.store(false, Ordering::SeqCst);
        Ok(outcome)
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A client that always has bytes must not keep the thread, as with the runtime's own sockets.
        let budget = std::task::ready!(tokio::task::coop::poll_proceed(context));
        self.task.register(context.waker());
        if self.is_blocked.load(Ordering::SeqCst) {
            return Poll::Pending;
        }
        budget.made_progress();
        Poll::Ready(Ok(()))
    }
}

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_blocked.store(false, Ordering::SeqCst);
        self.task.wake();
    }
}
