//! The byte stream between a client and a node's server. Bytes that the client sends are in the node's socket at once, and the node's
//! runtime notices them a little later, as on a busy machine.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flockmq_mqtt::codec::Packet;
use flockmq_server::Socket;
use parking_lot::Mutex;

use crate::line::V5;

/// Both ends of one connection.
#[derive(Debug, Default)]
pub struct Stream(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Bytes that the client has sent and the node has not read.
    arrived: Vec<u8>,
    /// The client has closed.
    is_closed: bool,
    /// Time at which the node notices the bytes, or the end, that have arrived since it last emptied the socket.
    noticed_at: Option<Duration>,
    is_noticed: bool,
    /// Bytes that the node has written and the client has not read.
    written: Vec<u8>,
    /// Time of the node's first write to a client that had closed. Later writes fail.
    refuses_from: Option<Duration>,
    /// The node has shut down its direction of the connection, or has dropped its end.
    is_over: bool,
    /// The most bytes in `written`, if the client is on a slow line.
    capacity: Option<usize>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// Waker of the task that waits only for the client to close.
    watcher: Option<Waker>,
}

impl Stream {
    /// A connection that takes only a few kilobytes which the client has not read.
    pub fn with_small_buffer() -> Self {
        Self(Mutex::new(State { capacity: Some(8 << 10), ..State::default() }))
    }

    /// The node's end.
    pub fn server_end(self: &Arc<Self>) -> ServerEnd {
        ServerEnd(Arc::clone(self))
    }

    /// Sends bytes, which the node notices at the given time.
    pub fn send(&self, bytes: &[u8], noticed_at: Duration) {
        let mut state = self.0.lock();
        state.arrived.extend_from_slice(bytes);
        state.noticed_at.get_or_insert(noticed_at);
    }

    /// Sends a packet, which the node notices at the given time.
    pub fn send_packet(&self, packet: &Packet<'_>, noticed_at: Duration) {
        let mut bytes = Vec::new();
        if packet.encode(V5, &mut bytes).is_ok() {
            self.send(&bytes, noticed_at);
        }
    }

    /// Ends the connection. Bytes that were sent stay in the node's socket.
    pub fn close(&self, noticed_at: Duration) {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.noticed_at.get_or_insert(noticed_at);
    }

    /// Wakes the node when it is time to notice something.
    pub fn advance(&self, now: Duration) {
        let mut state = self.0.lock();
        if !state.is_noticed && state.noticed_at.is_some_and(|at| at <= now) {
            state.is_noticed = true;
            let wakers = [state.reader.take(), state.watcher.take()];
            wakers.into_iter().flatten().for_each(Waker::wake);
        }
    }

    /// Takes the bytes that the node has written since the last call.
    pub fn take(&self) -> Vec<u8> {
        self.take_up_to(usize::MAX)
    }

    /// Like [`Stream::take`], for at most so many bytes.
    pub fn take_up_to(&self, bytes_max: usize) -> Vec<u8> {
        let mut state = self.0.lock();
        let len = bytes_max.min(state.written.len());
        state.writer.take_if(|_| 0 < len).into_iter().for_each(Waker::wake);
        state.written.drain(..len).collect()
    }

    /// Whether the node has read everything that was sent.
    pub fn is_read(&self) -> bool {
        self.0.lock().arrived.is_empty()
    }

    /// Whether the node has closed the connection.
    pub fn is_over(&self) -> bool {
        self.0.lock().is_over
    }
}

impl State {
    fn room(&self) -> usize {
        self.capacity.filter(|_| !self.is_closed).map_or(usize::MAX, |capacity| capacity - self.written.len())
    }

    fn has_news(&self) -> bool {
        self.is_noticed && (self.is_closed || !self.arrived.is_empty())
    }

    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.arrived.is_empty() && !self.is_closed {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let read = self.arrived.len().min(into.len());
        into[..read].copy_from_slice(&self.arrived[..read]);
        self.arrived.drain(..read);
        if self.arrived.is_empty() && !self.is_closed {
            (self.is_noticed, self.noticed_at) = (false, None);
        }
        Ok(read)
    }
}

/// The node's end of a connection.
#[derive(Debug)]
pub struct ServerEnd(Arc<Stream>);

impl Socket for ServerEnd {
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.0.lock();
        if state.has_news() {
            return Poll::Ready(Ok(()));
        }
        state.reader = Some(context.waker().clone());
        Poll::Pending
    }

    fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(poll_fn(|context| {
            let mut state = self.0.0.lock();
            if state.is_noticed && state.is_closed {
                return Poll::Ready(());
            }
            state.watcher = Some(context.waker().clone());
            Poll::Pending
        }))
    }

    fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.0.lock();
        if 0 < state.room() {
            return Poll::Ready(Ok(()));
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let mut state = self.0.0.lock();
        if !state.has_news() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.read(into)
    }

    fn has_bytes(&self) -> bool {
        !self.0.0.lock().arrived.is_empty()
    }

    fn look_at_bytes(&self, into: &mut [u8]) -> usize {
        let state = self.0.0.lock();
        let arrived = state.arrived.len().min(into.len());
        into[..arrived].copy_from_slice(&state.arrived[..arrived]);
        arrived
    }

    fn read_arrived(&self, into: &mut [u8]) -> io::Result<usize> {
        self.0.0.lock().read(into)
    }

    /// As with TCP, the first write to a closed client succeeds and later writes fail.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.0.0.lock();
        let now = turmoil::sim_elapsed().unwrap_or_default();
        if state.is_closed && *state.refuses_from.get_or_insert(now) < now {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let len = bytes.len().min(state.room());
        if len == 0 && !bytes.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.written.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn finish(&self) {
        self.0.0.lock().is_over = true;
    }
}

impl Drop for ServerEnd {
    fn drop(&mut self) {
        self.0.0.lock().is_over = true;
    }
}
