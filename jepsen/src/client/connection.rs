//! One connection to a broker: packets in, packets out.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::codec::{self, Connect, Packet, Version};

/// Timeout for one write, because a paused node does not read.
const WRITE_PATIENCE: Duration = Duration::from_secs(10);

/// A connection whose CONNECT was accepted.
#[derive(Debug)]
pub(crate) struct Link {
    stream: TcpStream,
    version: Version,
    received: Vec<u8>,
}

/// A CONNECT that was not accepted.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// A CONNACK with this reason.
    Reason(u8),
    /// No answer, or another one than CONNACK.
    Failed(io::Error),
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Reason(reason) => write!(f, "CONNACK {reason:#04x}"),
            Self::Failed(error) => write!(f, "{error}"),
        }
    }
}

impl Link {
    /// Connects and waits up to `patience` for the CONNACK. Also returns Session Present.
    pub(crate) async fn open(
        address: SocketAddr,
        connect: &Connect,
        patience: Duration,
    ) -> Result<(Self, bool), Refusal> {
        let opening = async {
            let begun = Self::begin(address, connect.version, &codec::connect(connect)).await;
            let mut link = begun.map_err(Refusal::Failed)?;
            let present = link.accepted().await?;
            Ok((link, present))
        };
        let late = || Refusal::Failed(io::Error::new(io::ErrorKind::TimedOut, "no CONNACK"));
        timeout(patience, opening).await.unwrap_or_else(|_| Err(late()))
    }

    /// Connects and sends a CONNECT, with whatever follows it, without waiting for the answer.
    pub(crate) async fn begin(address: SocketAddr, version: Version, bytes: &[u8]) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut link = Self { stream, version, received: Vec::new() };
        link.send(bytes).await?;
        Ok(link)
    }

    /// Waits for the CONNACK and returns Session Present.
    pub(crate) async fn accepted(&mut self) -> Result<bool, Refusal> {
        match self.next().await.map_err(Refusal::Failed)? {
            Packet::Connack { present, reason: 0 } => Ok(present),
            Packet::Connack { reason, .. } => Err(Refusal::Reason(reason)),
            _ => Err(Refusal::Failed(invalid("another packet than CONNACK"))),
        }
    }

    pub(crate) fn version(&self) -> Version {
        self.version
    }

    /// Reads the next packet. Cancel-safe.
    pub(crate) async fn next(&mut self) -> io::Result<Packet> {
        loop {
            if let Some((packet, size)) = codec::decode(self.version, &self.received).map_err(invalid)? {
                self.received.drain(..size);
                return Ok(packet);
            }
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Writes a packet. The connection is of no use after an error or when the future was dropped.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match timeout(WRITE_PATIENCE, self.stream.write_all(bytes)).await {
            Ok(written) => written,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the node does not read")),
        }
    }

    /// Shuts down the write half. The node's packets can still be read.
    pub(crate) async fn finish(&mut self) {
        // An error means that the node has already closed the connection.
        _ = self.stream.shutdown().await;
    }

    /// DISCONNECT, then the end of the stream.
    pub(crate) async fn disconnect(mut self) {
        // Errors are ignored: the connection ends either way.
        let _ = self.send(&codec::DISCONNECT).await;
        let _ = timeout(Duration::from_millis(200), self.stream.shutdown()).await;
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
