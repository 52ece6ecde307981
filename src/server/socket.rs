//! The transport interface of a connection: non-blocking reads and writes, and readiness notification.

use std::io::{self, IoSlice, Read as _};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use flockmq_runtime::net::TcpStream;
use flockmq_runtime::os::socket::{HANG_UP, SHORT_READ_DRAINS};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;

use super::transport::Security;

/// Idle time before TCP keepalive probes start.
const PROBE_AFTER: Duration = Duration::from_secs(60);

/// The most bytes that wait in a client's socket and are not yet in transit. The rest waits in the outbox, where a PINGRESP
/// can overtake it.
pub(super) const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// One client's stream of bytes.
pub trait Socket: Send + Sync + 'static {
    /// Ready when bytes, an EOF or an error can be read.
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Waits until the peer has closed its side or the connection is broken, even if unread bytes remain.
    /// Used only while reading is paused.
    fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;

    /// Ready when bytes can be written, or an error shows.
    fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Reads without waiting; 0 at the end of the stream.
    ///
    /// # Errors
    /// `WouldBlock` when nothing has come, anything else when the connection is broken.
    fn try_read(&self, into: &mut [u8]) -> io::Result<usize>;

    /// Whether there are unread bytes, including any that the runtime has not yet been notified of.
    fn has_bytes(&self) -> bool;

    /// Whether there may be bytes that arrived before the latest ones that any socket has read. Cheaper than
    /// `has_bytes`: the runtime learns of arrivals in their order, so its record suffices.
    fn may_have_earlier_bytes(&self) -> bool {
        self.has_bytes()
    }

    /// Peeks at unread bytes and returns how many were copied; 0 if peeking is unsupported.
    fn look_at_bytes(&self, into: &mut [u8]) -> usize;

    /// Like `try_read`, but also reads bytes that the runtime has not yet been notified of.
    ///
    /// # Errors
    /// As for `try_read`.
    fn read_arrived(&self, into: &mut [u8]) -> io::Result<usize> {
        self.try_read(into)
    }

    /// Writes without waiting.
    ///
    /// # Errors
    /// `WouldBlock` when there is no room, anything else when the connection is broken.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Vectored form of `try_write`.
    ///
    /// # Errors
    /// As for `try_write`.
    fn try_write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        pieces.first().map_or(Ok(0), |first| self.try_write(first))
    }

    /// Enables TCP keepalive probes.
    fn keep_alive(&self) {}

    /// Shuts down the write side, so that the peer reads all written bytes and then EOF.
    fn finish(&self);

    /// Whether the transport holds written bytes that the system has not taken yet.
    fn has_unsent(&self) -> bool {
        false
    }

    /// Writes those bytes. Ready when none are left.
    fn poll_flush(&self, _context: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Bytes that the transport has read and not passed on.
    fn held_bytes(&self) -> usize {
        0
    }

    /// The bytes that reads have added to [`Self::held_bytes`] since the last call, such as a part of a TLS record.
    fn take_held_growth(&self) -> usize {
        0
    }

    /// Bytes of WebSocket headers and control frames that the last read has used up. Together with the bytes that it
    /// returned, they are at most as many as its buffer holds.
    fn framing_bytes(&self) -> usize {
        0
    }

    /// The client's address, once a load balancer has reported it.
    fn client_address(&self) -> Option<SocketAddr> {
        None
    }

    /// Adds the transport's facts about the client. Called once, at the CONNECT.
    ///
    /// # Errors
    /// The client's certificate is to prove a user name and has none, or its load balancer reports too little protection.
    fn describe(&self, _security: &mut Security) -> io::Result<()> {
        Ok(())
    }
}

/// The runtime's streams have the same methods and no common trait.
macro_rules! impl_socket {
    ($stream:ty) => {
        impl Socket for $stream {
            fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                Self::poll_read_ready(self, context)
            }

            fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
                Box::pin(async {
                    // A failed wait shows at the next read.
                    _ = self.ready(HANG_UP).await;
                })
            }

            fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                Self::poll_write_ready(self, context)
            }

            fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
                if !SHORT_READ_DRAINS {
                    return Self::try_read(self, into);
                }
                // A short read has drained the socket. Clearing the runtime's readiness then saves a system call
                // that would find nothing.
                let mut read = 0;
                let outcome = self.try_io(Interest::READABLE, || {
                    read = (&*SockRef::from(self)).read(into)?;
                    if (1..into.len()).contains(&read) {
                        Err(io::ErrorKind::WouldBlock.into())
                    } else {
                        Ok(())
                    }
                });
                if read == 0 { outcome.map(|()| 0) } else { Ok(read) }
            }

            fn has_bytes(&self) -> bool {
                SockRef::from(self).peek(&mut [MaybeUninit::uninit()]).is_ok_and(|bytes| bytes > 0)
            }

            fn may_have_earlier_bytes(&self) -> bool {
                self.try_io(tokio::io::Interest::READABLE, || Ok(())).is_ok()
            }

            fn look_at_bytes(&self, into: &mut [u8]) -> usize {
                rustix::net::recv(self, into, rustix::net::RecvFlags::PEEK).map_or(0, |(arrived, _)| arrived)
            }

            /// Bypasses the runtime, whose `try_read` misses bytes that arrived since it last polled for events.
            fn read_arrived(&self, into: &mut [u8]) -> io::Result<usize> {
                (&*SockRef::from(self)).read(into)
            }

            fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
                Self::try_write(self, bytes)
            }

            fn try_write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
                self.try_write_vectored(pieces)
            }

            fn keep_alive(&self) {
                let probes = TcpKeepalive::new().with_time(PROBE_AFTER);
                // If this fails, a vanished client stays connected indefinitely, as its Keep Alive of 0 allows.
                _ = SockRef::from(self).set_tcp_keepalive(&probes);
            }

            fn finish(&self) {
                // Fails only if the connection is already broken, which has the same effect.
                _ = SockRef::from(self).shutdown(Shutdown::Write);
            }
        }
    };
}

impl_socket!(TcpStream);
impl_socket!(tokio::net::UnixStream);
