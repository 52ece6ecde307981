//! Networking shared by client connections and cluster links: sockets, clock, backoff, and HTTP requests to
//! other nodes and systems.

pub mod ask;
pub mod backoff;
pub mod bodies;
pub mod clock;
pub mod descriptors;
pub mod http_client;
pub mod mesh;
pub mod names;
pub mod places;
pub mod progress;
pub mod seeds;
pub mod splice;
pub mod turns;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpSocket;
pub use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_rustls::TlsConnector;
pub use tokio_rustls::client::TlsStream;

use crate::os;

/// The listen backlog. When all clients of a failed node reconnect at once, any beyond it wait a second or
/// more for a SYN retransmission. `net.core.somaxconn` may cap it.
pub const BACKLOG: u32 = 4_096;

/// A connection with any layers.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Listens for clients.
///
/// # Errors
/// The address is in use, not one of this machine's, or not allowed.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    listen_in(address, false)
}

/// Like `listen`. With `is_split`, an IPv6 listener is IPv6-only and leaves IPv4 to another listener.
///
/// # Errors
/// As for `listen`.
pub fn listen_in(address: SocketAddr, is_split: bool) -> io::Result<TcpListener> {
    open_listener(address, is_split, false)
}

/// Like `listen_in`, for an address that overlaps those of `own` listeners which are about to close, such as `0.0.0.0`
/// in place of `127.0.0.1`. The port is never closed in between.
///
/// # Errors
/// As for `listen`.
pub fn listen_over(own: &[&TcpListener], address: SocketAddr, is_split: bool) -> io::Result<TcpListener> {
    let share = |socket: &TcpListener, is_shared| SockRef::from(socket).set_reuse_port(is_shared);
    let opened =
        own.iter().try_for_each(|it| share(it, true)).and_then(|()| open_listener(address, is_split, true));
    own.iter().copied().chain(&opened).try_for_each(|it| share(it, false))?;
    opened
}

fn open_listener(address: SocketAddr, is_split: bool, is_shared: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Lets a restarted node rebind its port at once.
    socket.set_reuseaddr(true)?;
    if is_shared {
        SockRef::from(&socket).set_reuse_port(true)?;
    }
    if is_split && address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(true)?;
    }
    // On Linux, accepted connections inherit this.
    socket.set_nodelay(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Has writes wait while a socket has this many unsent bytes. Only Linux does so.
pub fn limit_unsent(socket: &TcpStream, bytes_max: u32) {
    os::socket::limit_unsent(&SockRef::from(socket), bytes_max);
}

/// Like [`limit_unsent`], for each connection that the listener accepts from now on.
pub fn limit_unsent_of_accepted(listener: &TcpListener, bytes_max: u32) {
    os::socket::limit_unsent(&SockRef::from(listener), bytes_max);
}

/// Runs a client's TLS handshake on a connection to `address`, which is `host:port`.
///
/// # Errors
/// The handshake fails, for example because the certificate is not valid for the host.
pub async fn dial_tls(
    config: Arc<ClientConfig>,
    address: &str,
    stream: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    dial_tls_over(config, address, stream).await
}

/// Like `dial_tls`, on any stream.
///
/// # Errors
/// As for `dial_tls`.
pub async fn dial_tls_over<S: Stream>(
    config: Arc<ClientConfig>,
    address: &str,
    stream: S,
) -> io::Result<TlsStream<S>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(config).connect(name, stream).await
}
