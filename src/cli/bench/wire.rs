//! A connection that is written and read in bursts, so that the bench itself costs little: many packets in one write, and
//! whatever is there in one read.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use flockmq_mqtt::codec::{Packet, ProtocolVersion, decode, peek};
use tokio::io::{AsyncReadExt, AsyncWrite};

use crate::cli::client::{Client, ClientError, Transport};

/// Buffer space reserved for each read.
const READ_BYTES: usize = 64 << 10;
/// The size of a read until one has filled the buffer. Thousands of large buffers would miss the CPU's caches.
const READ_BYTES_MIN: usize = 256;
/// Enough for one write; nothing is added beyond it.
const OUTBOX_BYTES: usize = 64 << 10;

/// A connected client's stream, with its read and write buffers.
pub(super) struct Wire {
    stream: Transport,
    version: ProtocolVersion,
    inbox: Vec<u8>,
    outbox: Vec<u8>,
    written: usize,
}

impl Wire {
    /// Takes over a client that has connected and, if needed, subscribed.
    pub(super) fn new(client: Client) -> Self {
        let (stream, version, inbox) = client.into_parts();
        Self { stream, version, inbox, outbox: Vec::new(), written: 0 }
    }

    /// Whether another packet may be added before the next turn.
    pub(super) fn has_room(&self) -> bool {
        self.outbox.len() < OUTBOX_BYTES
    }

    /// Whether the socket has taken everything.
    pub(super) fn is_written(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Appends a packet to the write buffer.
    pub(super) fn add(&mut self, packet: &Packet<'_>) -> Result<(), ClientError> {
        Ok(packet.encode(self.version, &mut self.outbox)?)
    }

    /// Writes and reads as much as the socket allows. If neither is possible, waits until one is or `wake`
    /// completes. Cancel-safe.
    pub(super) async fn turn(&mut self, wake: impl Future<Output = ()>) -> Result<(), ClientError> {
        let (mut wake, mut was_blocked) = (pin!(wake), false);
        poll_fn(|context| {
            let is_blocked = !self.is_written() && self.poll_write(context)?.is_pending();
            let has_written = std::mem::replace(&mut was_blocked, is_blocked) && !is_blocked;
            if self.poll_read(context)?.is_ready() || has_written {
                return Poll::Ready(Ok(()));
            }
            wake.as_mut().poll(context).map(Ok)
        })
        .await
    }

    /// Writes what the socket takes at once.
    pub(super) fn write(&mut self) -> Result<(), ClientError> {
        if !self.is_written() {
            _ = self.poll_write(&mut Context::from_waker(Waker::noop()))?;
        }
        Ok(())
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.outbox.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.outbox[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }
        // TLS buffers the records that the socket has not taken.
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.outbox.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        self.inbox.reserve(READ_BYTES_MIN);
        let read = ready!(pin!(self.stream.read_buf(&mut self.inbox)).poll(context))?;
        if self.inbox.len() == self.inbox.capacity() {
            self.inbox.reserve(READ_BYTES);
        }
        Poll::Ready(if read == 0 { Err(ClientError::Closed("more")) } else { Ok(()) })
    }

    /// Calls `take` for every complete packet read, with a sink for replies.
    pub(super) fn take_packets(
        &mut self,
        mut take: impl FnMut(Packet<'_>, &mut Answers<'_>) -> Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        let mut rest = self.inbox.as_slice();
        let mut answers = Answers { version: self.version, outbox: &mut self.outbox };
        while let Some(header) = peek(rest, u32::MAX)?
            && header.total_len <= rest.len()
        {
            let (frame, after) = rest.split_at(header.total_len);
            rest = after;
            match decode(self.version, frame)? {
                Packet::Disconnect(disconnect) => {
                    let text = disconnect.reason_string.unwrap_or_default().to_owned();
                    return Err(ClientError::Disconnected(disconnect.reason, text));
                }
                packet => take(packet, &mut answers)?,
            }
        }
        let used = self.inbox.len() - rest.len();
        self.inbox.drain(..used);
        Ok(())
    }
}

/// A sink for reply packets.
pub(super) struct Answers<'a> {
    version: ProtocolVersion,
    outbox: &'a mut Vec<u8>,
}

impl Answers<'_> {
    pub(super) fn add(&mut self, packet: &Packet<'_>) -> Result<(), ClientError> {
        Ok(packet.encode(self.version, self.outbox)?)
    }
}
