//! Sealed records over a socket: a reader that hands out whole bursts, a writer that sends what it is given.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::channel::{Opener, RECORD_BYTES_MAX, RecordError, Sealer};

/// The most that one read takes from the socket: two of the longest records.
const READ_BYTES_MAX: usize = 2 * RECORD_BYTES_MAX;
/// The first size of the read buffer. It doubles whenever a read fills it, so a quiet link stays small.
const READ_BYTES_MIN: usize = 4 << 10;
/// A buffer that grew beyond this size for a large frame is freed once it is empty.
const KEPT_BYTES_MAX: usize = 4 * RECORD_BYTES_MAX;

/// A task that has read this many bytes at once lets others run. The runtime would allow it a hundred such turns.
const TURN_BYTES: usize = 16 << 10;

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    /// The connection broke or was closed.
    #[error("the connection was lost: {0}")]
    Io(#[from] io::Error),
    /// The peer closed it.
    #[error("the peer closed the connection")]
    Closed,
    /// A record failed authentication.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// The receiving half of a link.
pub(crate) struct Reader<R> {
    io: R,
    opener: Opener,
    sealed: Vec<u8>,
    sealed_len: usize,
    plain: Vec<u8>,
    consumed: usize,
    /// The bytes of the last read.
    last_read: usize,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(crate) fn new(io: R, opener: Opener) -> Self {
        Self {
            io,
            opener,
            sealed: vec![0; READ_BYTES_MIN],
            sealed_len: 0,
            plain: Vec::new(),
            consumed: 0,
            last_read: 0,
        }
    }

    /// Waits for bytes and decrypts the complete records into [`Reader::bytes`].
    ///
    /// Cancel safe.
    pub(crate) async fn fill(&mut self) -> Result<(), StreamError> {
        if TURN_BYTES <= std::mem::take(&mut self.last_read) {
            tokio::task::yield_now().await;
        }
        self.plain.drain(..self.consumed);
        self.consumed = 0;
        if self.plain.is_empty() && self.plain.capacity() > KEPT_BYTES_MAX {
            self.plain = Vec::new();
        }
        let read = self.io.read(&mut self.sealed[self.sealed_len..]).await?;
        self.last_read = read;
        if read == 0 {
            return Err(StreamError::Closed);
        }
        self.sealed_len += read;
        if self.sealed_len == self.sealed.len() {
            self.sealed.resize(READ_BYTES_MAX.min(2 * self.sealed_len), 0);
        }
        let taken = self.opener.open(&self.sealed[..self.sealed_len], &mut self.plain)?;
        self.sealed.copy_within(taken..self.sealed_len, 0);
        self.sealed_len -= taken;
        Ok(())
    }

    /// The decrypted bytes that have not been consumed yet.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.plain[self.consumed..]
    }

    /// Marks the first `len` of [`Reader::bytes`] as used.
    pub(crate) fn consume(&mut self, len: usize) {
        self.consumed += len;
        debug_assert!(self.consumed <= self.plain.len(), "only what is there can be consumed");
    }
}

/// The sending half of a link.
pub(crate) struct Writer<W> {
    io: W,
    sealer: Sealer,
    sealed: Vec<u8>,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(crate) fn new(io: W, sealer: Sealer) -> Self {
        Self { io, sealer, sealed: Vec::new() }
    }

    /// Writes all of `plain`. Cancelling it ends the link: half a record may have been written.
    pub(crate) async fn send(&mut self, plain: &[u8]) -> Result<(), StreamError> {
        // Encrypt one record at a time to keep the buffer small.
        for piece in plain.chunks(super::channel::PLAIN_BYTES_MAX) {
            if self.sealer.is_plain() {
                self.io.write_all(piece).await?;
                continue;
            }
            self.sealed.clear();
            self.sealer.seal(piece, &mut self.sealed);
            self.io.write_all(&self.sealed).await?;
        }
        // TLS may hold back the end of a write. For TCP this does nothing.
        self.io.flush().await?;
        Ok(())
    }
}
