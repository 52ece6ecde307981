//! Copies bytes between two connections, for client libraries that take no stream of ours.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::Stream;

const BUFFER_BYTES: usize = 32 << 10;

/// Copies in both directions until either side closes. It keeps no half-closed connection, which a silent server could
/// hold open for ever.
///
/// # Errors
/// Either connection fails.
pub async fn splice(near: impl Stream, far: impl Stream) -> io::Result<()> {
    let ((from_near, to_near), (from_far, to_far)) = (tokio::io::split(near), tokio::io::split(far));
    tokio::select! {
        // A server's last words, such as a TLS alert, say more than the failed write that follows them.
        biased;
        ended = copy(from_far, to_near) => ended,
        ended = copy(from_near, to_far) => ended,
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while 0 < from.read_buf(&mut buffer).await? {
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    Ok(())
}

/// Whether TLS has ended a connection. In TLS 1.3 a server refuses the client's certificate after the handshake.
#[must_use]
pub fn is_tls_failure(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>())
}
