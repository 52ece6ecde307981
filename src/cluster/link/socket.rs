//! A connection between two nodes: plain TCP, or mutual TLS over it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use flockmq_runtime::net::mesh::TcpStream;
use flockmq_runtime::tls::{NodeConfig, explain_to_node};
use rustls::ConnectionCommon;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::handshake::HandshakeError;

/// The label under which TLS exports the key of the Noise handshake inside it.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-flockmq-link";

/// The byte stream of a connection. Links take the TCP stream out, so they pay nothing for the choice.
pub(crate) enum Socket {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Socket {
    /// Leaves TLS, if there is any. Nothing may be in transit or unread.
    pub(crate) fn into_tcp(self) -> TcpStream {
        match self {
            Self::Tcp(stream) => stream,
            Self::Tls(stream) => match *stream {
                TlsStream::Client(stream) => stream.into_inner().0,
                TlsStream::Server(stream) => stream.into_inner().0,
            },
        }
    }
}

/// The results of a TLS handshake.
pub(super) struct Secured {
    pub(super) socket: Socket,
    /// A key that only the two ends of this TLS connection have.
    pub(super) key: [u8; 32],
    /// The other end's certificates.
    pub(super) chain: Arc<[CertificateDer<'static>]>,
}

impl Secured {
    /// Runs the client's handshake. The acceptor's verdict on this node's certificate comes with the first read.
    pub(super) async fn dial(stream: TcpStream, config: &NodeConfig) -> Result<Self, HandshakeError> {
        // An address as the name sends no Server Name Indication.
        let name = ServerName::from(stream.peer_addr()?.ip());
        let connected = TlsConnector::from(Arc::clone(&config.client)).connect(name, stream).await;
        let stream = connected.map_err(|error| match explained(error.into()) {
            HandshakeError::Io(_) => HandshakeError::TlsRefused,
            other => other,
        })?;
        let (key, chain) = results(stream.get_ref().1)?;
        Ok(Self { socket: Socket::Tls(Box::new(stream.into())), key, chain })
    }

    /// Runs the server's handshake.
    pub(super) async fn accept(stream: TcpStream, config: &NodeConfig) -> Result<Self, HandshakeError> {
        let accepted = TlsAcceptor::from(Arc::clone(&config.server)).accept(stream).await;
        let stream = accepted.map_err(|error| explained(error.into()))?;
        let (key, chain) = results(stream.get_ref().1)?;
        Ok(Self { socket: Socket::Tls(Box::new(stream.into())), key, chain })
    }
}

fn results<Side>(
    tls: &ConnectionCommon<Side>,
) -> Result<([u8; 32], Arc<[CertificateDer<'static>]>), HandshakeError> {
    let failed = |error| HandshakeError::Tls(explain_to_node(&error));
    let key = tls.export_keying_material([0; 32], EXPORTER_LABEL, None).map_err(failed)?;
    let chain = tls.peer_certificates().ok_or(rustls::Error::NoCertificatesPresented).map_err(failed)?;
    Ok((key, chain.into()))
}

/// Turns an I/O error that TLS has caused into its explanation.
pub(super) fn explained(error: HandshakeError) -> HandshakeError {
    let HandshakeError::Io(io) = &error else { return error };
    let cause = io.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    cause.map(explain_to_node).map_or(error, HandshakeError::Tls)
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(stream) => match Pin::new(stream).poll_read(cx, buffer) {
                // Nodes close without a close_notify. Frames carry their length, so a cut one is never used.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    Poll::Ready(Ok(()))
                }
                other => other,
            },
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
