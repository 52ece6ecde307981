//! Knocks at a listener as clients without credentials do, and tells how it answers. Publishes nothing.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Connect, ProtocolVersion};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use crate::cli::probe_tls::ChainCounter;

/// Longest wait for each answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// Longest answer to the request for WebSocket.
const HEAD_BYTES_MAX: usize = 8 << 10;
const UPGRADE: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

/// The socket and the transport of a listener.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    /// The path of a Unix socket, in place of the address.
    pub(super) path: Option<PathBuf>,
    pub(super) has_tls: bool,
    pub(super) is_websocket: bool,
}

/// A kind of client.
pub(super) struct Probe {
    pub(super) name: &'static str,
    version: ProtocolVersion,
    has_client_id: bool,
    has_user: bool,
}

const ANONYMOUS: Probe = Probe {
    name: "an anonymous client",
    version: ProtocolVersion::V311,
    has_client_id: true,
    has_user: false,
};

pub(super) const PROBES: &[Probe] = &[
    ANONYMOUS,
    Probe { name: "an anonymous MQTT 3.1 client", version: ProtocolVersion::V31, ..ANONYMOUS },
    Probe { name: "an anonymous MQTT 5 client", version: ProtocolVersion::V5, ..ANONYMOUS },
    Probe { name: "a client without a client ID", has_client_id: false, ..ANONYMOUS },
    Probe { name: "an unknown user", has_user: true, ..ANONYMOUS },
];

/// The end of a probe. Brokers refuse in different ways, which all count as the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Unreachable,
    Answered {
        is_admitted: bool,
        /// The length of the server's chain, without a root.
        certificates: usize,
    },
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Answered { is_admitted, certificates } = *self else {
            return f.write_str("is not served");
        };
        f.write_str(if is_admitted { "is accepted" } else { "is refused" })?;
        if certificates == 0 { Ok(()) } else { write!(f, " after a certificate chain of {certificates}") }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => f.write_str(&super::shown(path)),
            None => write!(f, "{}", self.address),
        }
    }
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

impl Endpoint {
    pub(super) fn probe(&self, probe: &Probe) -> Outcome {
        let Ok(stream) = self.open() else { return Outcome::Unreachable };
        let counter = Arc::new(ChainCounter::default());
        let stream =
            if self.has_tls { encrypted(stream, &counter).map_err(io::Error::other) } else { Ok(stream) };
        let is_admitted = stream.and_then(|mut it| self.connect(&mut *it, probe)).unwrap_or(false);
        Outcome::Answered { is_admitted, certificates: counter.certificates() }
    }

    fn open(&self) -> io::Result<Box<dyn Stream>> {
        if let Some(path) = &self.path {
            let stream = UnixStream::connect(path)?;
            stream.set_read_timeout(Some(PATIENCE))?;
            return Ok(Box::new(stream));
        }
        let mut address = self.address;
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }

    /// Returns whether the CONNECT is accepted.
    fn connect(&self, stream: &mut dyn Stream, probe: &Probe) -> io::Result<bool> {
        // A random name takes over no device's session.
        let name = format!("flockmq-probe-{:08x}", rand::random::<u32>());
        let user_name = probe.has_user.then_some(name.as_str());
        let plain = Connect::new(probe.version, if probe.has_client_id { &name } else { "" });
        let connect = Connect { keep_alive: 10, user_name, password: user_name.map(str::as_bytes), ..plain };
        let mut packet = Vec::new();
        connect.encode(probe.version, &mut packet).map_err(io::Error::other)?;
        if self.is_websocket {
            upgrade(stream)?;
        }
        self.send(stream, &packet)?;
        // A frame of more than 125 bytes has its length in two further bytes.
        if self.is_websocket && read::<2>(stream)?[1] == 126 {
            read::<2>(stream)?;
        }
        let is_connack = read(stream)? == [0x20];
        if 0x80 <= read::<1>(stream)?[0] {
            read::<1>(stream)?;
        }
        let is_admitted = is_connack && read::<2>(stream)?[1] == 0;
        if is_admitted && self.send(stream, &[0xE0, 0]).is_ok() && !self.is_websocket {
            // Waits for the close after the DISCONNECT, so that the next probe finds the same free places.
            _ = io::copy(&mut stream.take(HEAD_BYTES_MAX as u64), &mut io::sink());
        }
        Ok(is_admitted)
    }

    /// Sends a packet of at most 125 bytes.
    fn send(&self, stream: &mut dyn Stream, packet: &[u8]) -> io::Result<()> {
        let frame = [0x82, 0x80 | u8::try_from(packet.len()).map_err(io::Error::other)?, 0, 0, 0, 0];
        stream.write_all(&[if self.is_websocket { &frame[..] } else { &[] }, packet].concat())?;
        stream.flush()
    }
}

fn read<const N: usize>(stream: &mut dyn Stream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

fn upgrade(stream: &mut dyn Stream) -> io::Result<()> {
    stream.write_all(UPGRADE)?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
        head.extend(read::<1>(stream)?);
    }
    if head.starts_with(b"HTTP/1.1 101") { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

fn encrypted(stream: Box<dyn Stream>, counter: &Arc<ChainCounter>) -> Result<Box<dyn Stream>, rustls::Error> {
    let connection = ClientConnection::new(counter.client_config()?, ServerName::from(Ipv4Addr::LOCALHOST))?;
    Ok(Box::new(StreamOwned::new(connection, stream)))
}
