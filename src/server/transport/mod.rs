//! The transports between a socket and MQTT: PROXY header, TLS and WebSocket, in that order.
//!
//! Each is a sans-io [`Layer`], which [`Layered`] turns into a [`Socket`] again. A handshake happens inside the
//! first reads, so the listener's timeout and handshake limits cover it as they cover the CONNECT. An idle layer
//! holds no buffer.

mod client_hello;
mod layered;
mod proxy;
#[cfg(feature = "quic")]
pub(super) mod quic;
#[cfg(test)]
mod tests;
mod tls;
mod websocket;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::{fmt, io};

use flockmq_runtime::tls::Certificates;
use layered::Layered;
use proxy::Proxy;
pub(super) use proxy::is_in;
use tls::Tls;
use websocket::WebSocket;

use super::settings::Listener;
use super::socket::Socket;

/// Most characters of a detail in a log line. Clients and libraries supply the text.
const DETAIL_CHARS_MAX: usize = 200;

/// The facts that a transport has learned about its client, besides the address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// The version of TLS, such as `TLSv1.3`.
    pub tls_version: Option<String>,
    /// The host name that the client asked a load balancer for.
    pub authority: Option<String>,
    /// The Common Name of the client's verified certificate.
    pub common_name: Option<String>,
    /// The subject of that certificate, unless a load balancer has verified it.
    pub subject: Option<String>,
    /// The user name that the client's certificate proves.
    pub user_name: Option<String>,
}

/// The reason for which a transport ends a connection. It travels inside an [`io::Error`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {detail}")]
pub(super) struct Violation {
    /// The name in metrics and logs.
    pub(super) reason: &'static str,
    pub(super) detail: String,
}

impl Violation {
    fn new(reason: &'static str, detail: impl fmt::Display) -> Self {
        Self { reason, detail: detail.to_string().chars().take(DETAIL_CHARS_MAX).collect() }
    }

    /// The violation inside an error, if there is one.
    pub(super) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<Violation> for io::Error {
    fn from(violation: Violation) -> Self {
        Self::new(io::ErrorKind::InvalidData, violation)
    }
}

/// Reads from the layer below: 0 at the end of the stream, `WouldBlock` when nothing has come.
type Source<'a> = &'a mut dyn FnMut(&mut [u8]) -> io::Result<usize>;

/// One protocol between two streams of bytes.
trait Layer: Send + 'static {
    /// Whether written bytes pass unchanged, so that they need no copy.
    const IS_TRANSPARENT: bool = false;

    /// Reads from `source` at most once, and decodes into `into`, which is not empty. Appends the protocol's own
    /// answers to `out`. Returns `None` if the bytes held nothing for the layer above, and 0 at the end.
    fn read(&mut self, source: Source<'_>, into: &mut [u8], out: &mut Vec<u8>) -> io::Result<Option<usize>>;

    /// Encodes all of `bytes` and appends them to `out`.
    fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()>;

    /// Appends the protocol's end of the stream to `out`.
    fn finish(&mut self, _out: &mut Vec<u8>) {}

    /// Whether the next read has a result without new bytes from below.
    fn is_readable(&self) -> bool;

    /// Bytes that were read from below and not passed on.
    fn held_bytes(&self) -> usize;

    /// See [`Socket::framing_bytes`].
    fn framing_bytes(&self) -> usize {
        0
    }

    /// Called after each read. `reported` gives the client's address according to the layers below.
    fn settle_address(&mut self, _reported: impl FnOnce() -> Option<SocketAddr>) {}

    /// The client's address, if the protocol reports one.
    fn client_address(&self) -> Option<SocketAddr> {
        None
    }

    /// Adds the protocol's facts about the client. Called once, at the CONNECT.
    fn describe(&mut self, _security: &mut Security) -> Result<(), Violation> {
        Ok(())
    }
}

/// Puts the layers of a listener on a new connection. `certificates` are those of a listener with TLS over TCP.
#[must_use]
pub fn wrap(
    socket: Box<dyn Socket>,
    listener: &Listener,
    certificates: Option<&Certificates>,
) -> Box<dyn Socket> {
    wrap_from(socket, None, listener, certificates)
}

/// Like [`wrap`], for a connection from `peer`. Only a known peer can be a trusted HTTP proxy.
pub(super) fn wrap_from(
    mut socket: Box<dyn Socket>,
    peer: Option<IpAddr>,
    listener: &Listener,
    certificates: Option<&Certificates>,
) -> Box<dyn Socket> {
    if !listener.proxies.is_empty() {
        let proxy = Proxy::new(listener.trusts_proxied_name).requiring(listener.proxy_requirement);
        socket = Box::new(Layered::new(socket, proxy));
    }
    if let Some(certificates) = certificates {
        let tls = Tls::new(&certificates.loaded()).with_record_bytes_max(listener.record_bytes_max);
        socket = Box::new(Layered::new(socket, tls));
    }
    if let Some(settings) = &listener.websocket {
        let mut websocket = WebSocket::new(Arc::clone(settings));
        if let Some((forwarded, peer)) = listener.forwarded.clone().zip(peer) {
            websocket.trust_proxies(forwarded, peer);
        }
        socket = Box::new(Layered::new(socket, websocket));
    }
    socket
}

/// Recognizes a protocol from its first bytes. The result names it in logs.
pub(super) fn protocol_of(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        // The record of a ClientHello.
        [0x16, 0x03, ..] => Some("tls"),
        [b'G', b'E', b'T', b' ', ..] | [b'P', b'O', b'S', b'T', ..] | [b'H', b'E', b'A', b'D', ..] => {
            Some("http")
        }
        [b'P', b'R', b'O', b'X', b'Y', ..] | [b'\r', b'\n', b'\r', b'\n', 0, ..] => Some("proxy"),
        _ => None,
    }
}

/// Moves as many bytes as fit from the front of `held` to `into`, and frees `held` once it is empty.
fn take_held(held: &mut Vec<u8>, into: &mut [u8]) -> usize {
    let len = held.len().min(into.len());
    into[..len].copy_from_slice(&held[..len]);
    discard(held, len);
    len
}

/// Removes bytes from the front of a buffer, and frees it once it is empty.
fn discard(buffer: &mut Vec<u8>, len: usize) {
    if len < buffer.len() {
        buffer.drain(..len);
    } else {
        *buffer = Vec::new();
    }
}
