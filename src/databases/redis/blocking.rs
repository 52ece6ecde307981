//! Connections for threads that block, such as the store's. They need no runtime.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use flockmq_runtime::net::Stream;
use futures_util::FutureExt as _;
use redis::{Cmd, Value};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection::{RedisConnection, RedisFailure, SILENT};
use crate::Address;

/// Most bytes of one read. The buffer has to be initialised that far each time.
const READ_BYTES_MAX: usize = 64 << 10;

/// A [`RedisConnection`] whose requests block.
pub struct BlockingConnection(pub(super) RedisConnection);

impl BlockingConnection {
    /// Sends a command and reads its response.
    ///
    /// # Errors
    /// See [`RedisFailure`].
    pub fn ask(&mut self, command: &Cmd) -> Result<Value, RedisFailure> {
        finish(self.0.ask(command))
    }
}

/// Runs a future that uses only the streams of [`dial`].
pub(super) fn finish<T>(request: impl Future<Output = T>) -> T {
    request.now_or_never().expect("a blocking stream is never pending")
}

/// Opens a stream, and also returns its socket, for the time limits.
pub(super) fn dial(
    address: &Address,
    tls: Option<&Arc<ClientConfig>>,
    timeout: Duration,
) -> io::Result<(Box<dyn Stream>, TcpStream)> {
    let mut socket = Err(io::Error::other("the host has no address"));
    for found in (address.host.as_str(), address.port).to_socket_addrs()? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&found, timeout));
    }
    let socket = socket?;
    socket.set_nodelay(true)?;
    socket.set_write_timeout(Some(timeout))?;
    let Some(tls) = tls else { return Ok((Box::new(Blocking(socket.try_clone()?)), socket)) };
    let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
    let client = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
    Ok((Box::new(Blocking(StreamOwned::new(client, socket.try_clone()?))), socket))
}

/// A stream that blocks where another would be pending.
struct Blocking<S>(S);

impl<S: Read + Unpin> AsyncRead for Blocking<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.initialize_unfilled_to(buffer.remaining().min(READ_BYTES_MAX));
        complete(|| self.0.read(room)).map_ok(|len| buffer.advance(len))
    }
}

impl<S: Write + Unpin> AsyncWrite for Blocking<S> {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        complete(|| self.0.write(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        complete(|| self.0.flush())
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

/// Repeats a call that a signal has interrupted. `WouldBlock` is the end of the socket's time limit.
fn complete<T>(mut call: impl FnMut() -> io::Result<T>) -> Poll<io::Result<T>> {
    Poll::Ready(loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                break Err(io::Error::new(io::ErrorKind::TimedOut, SILENT));
            }
            outcome => break outcome,
        }
    })
}
