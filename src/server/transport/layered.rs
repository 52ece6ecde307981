//! The driver of a [`Layer`]: a socket on top of another socket.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;

use super::{Layer, Security, Violation, discard};
use crate::socket::Socket;

/// Most bytes that are encoded before the socket has taken the earlier ones.
const WRITE_BYTES: usize = 64 << 10;
/// Most unsent bytes. Only answers to pings and key updates can exceed two writes.
const UNSENT_BYTES_MAX: usize = 4 * WRITE_BYTES;
/// Most reads without a result before [`Socket::read_arrived`] gives up, so that endless pings hold no thread.
const EMPTY_READS_MAX: usize = 64;

/// A socket that speaks one more protocol than the socket below it.
pub(super) struct Layered<L: Layer> {
    below: Box<dyn Socket>,
    state: Mutex<State<L>>,
    /// Copies of the state, so that polling takes no lock.
    has_unsent: AtomicBool,
    is_readable: AtomicBool,
    /// See [`Socket::take_held_growth`].
    held_growth: AtomicU32,
}

struct State<L> {
    layer: L,
    /// Encoded bytes that the socket below has not taken.
    unsent: Vec<u8>,
    /// The stream has ended: the socket below is finished once `unsent` is empty.
    is_finished: bool,
    /// A write has failed without reporting it.
    is_broken: bool,
}

impl<L: Layer> Layered<L> {
    pub(super) fn new(below: Box<dyn Socket>, layer: L) -> Self {
        let state = Mutex::new(State { layer, unsent: Vec::new(), is_finished: false, is_broken: false });
        Self {
            below,
            state,
            has_unsent: AtomicBool::new(false),
            is_readable: AtomicBool::new(false),
            held_growth: AtomicU32::new(0),
        }
    }

    /// Reads once; `None` if the bytes held nothing for the caller.
    fn read(
        &self,
        into: &mut [u8],
        read: fn(&dyn Socket, &mut [u8]) -> io::Result<usize>,
    ) -> io::Result<Option<usize>> {
        let state = &mut *self.state.lock();
        // After the end, input is only discarded.
        if state.is_finished || into.is_empty() {
            return read(&*self.below, into).map(Some);
        }
        let unsent_before = state.unsent.len();
        let held_before = state.layer.held_bytes();
        let outcome = state.layer.read(&mut |into| read(&*self.below, into), into, &mut state.unsent);
        if matches!(outcome, Ok(None)) {
            // One read is far below 4 GiB.
            let growth = state.layer.held_bytes().saturating_sub(held_before) as u32;
            self.held_growth.fetch_add(growth, Ordering::Relaxed);
        }
        state.layer.settle_address(|| self.below.client_address());
        self.is_readable.store(state.layer.is_readable(), Ordering::Release);
        // Only a new answer is sent here. Older bytes wait for room, in `poll_flush`.
        if unsent_before < state.unsent.len() {
            // A failed write shows at a later read, after the bytes that had arrived.
            _ = self.send(state);
        }
        if UNSENT_BYTES_MAX < state.unsent.len() {
            return Err(Violation::new("unread_answers", "").into());
        }
        outcome
    }

    /// Writes the unsent bytes. `WouldBlock` means that some are left.
    fn send(&self, state: &mut State<L>) -> io::Result<()> {
        if state.unsent.is_empty() {
            return Ok(());
        }
        let mut sent = 0;
        let outcome = loop {
            match self.below.try_write(&state.unsent[sent..]) {
                Ok(0) => break Err(io::Error::from(io::ErrorKind::WriteZero)),
                Ok(len) if sent + len < state.unsent.len() => sent += len,
                Ok(_) => break Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break Err(error),
            }
        };
        let is_blocked = outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        discard(&mut state.unsent, if is_blocked { sent } else { usize::MAX });
        self.has_unsent.store(is_blocked, Ordering::Release);
        if state.is_finished && !is_blocked {
            self.below.finish();
        }
        outcome
    }
}

impl<L: Layer> Socket for Layered<L> {
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_readable.load(Ordering::Acquire) {
            return Poll::Ready(Ok(()));
        }
        self.below.poll_read_ready(context)
    }

    fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        self.below.hung_up()
    }

    fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_flush(context));
        self.below.poll_write_ready(context)
    }

    fn poll_flush(&self, context: &mut Context<'_>) -> Poll<()> {
        while self.has_unsent.load(Ordering::Acquire) {
            // Errors show at the next read or write.
            _ = ready!(self.below.poll_write_ready(context));
            _ = self.send(&mut self.state.lock());
        }
        self.below.poll_flush(context)
    }

    fn has_unsent(&self) -> bool {
        self.has_unsent.load(Ordering::Acquire) || self.below.has_unsent()
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        // The socket below stays ready if it has more.
        self.read(into, |below, into| below.try_read(into))?.ok_or_else(|| io::ErrorKind::WouldBlock.into())
    }

    fn read_arrived(&self, into: &mut [u8]) -> io::Result<usize> {
        for _ in 0..EMPTY_READS_MAX {
            if let Some(read) = self.read(into, |below, into| below.read_arrived(into))? {
                return Ok(read);
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn has_bytes(&self) -> bool {
        self.is_readable.load(Ordering::Acquire) || self.below.has_bytes()
    }

    fn may_have_earlier_bytes(&self) -> bool {
        self.is_readable.load(Ordering::Acquire) || self.below.may_have_earlier_bytes()
    }

    /// Shows encoded bytes. They parse as no CONNECT, so the caller waits until their connection has read them.
    fn look_at_bytes(&self, into: &mut [u8]) -> usize {
        self.below.look_at_bytes(into)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if L::IS_TRANSPARENT {
            return self.below.try_write(bytes);
        }
        self.try_write_pieces(&[IoSlice::new(bytes)])
    }

    fn try_write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        if L::IS_TRANSPARENT {
            return self.below.try_write_pieces(pieces);
        }
        let state = &mut *self.state.lock();
        if state.is_finished || state.is_broken {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.send(state)?;
        let mut taken = 0;
        let mut chunks = pieces.iter().flat_map(|piece| piece.chunks(WRITE_BYTES)).peekable();
        while let Some(chunk) = chunks.next() {
            state.layer.write(chunk, &mut state.unsent)?;
            taken += chunk.len();
            if WRITE_BYTES <= state.unsent.len() || chunks.peek().is_none() {
                match self.send(state) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // An error would hide that whole packets have gone out. The next write reports it.
                    Err(_) if 2 * WRITE_BYTES < taken => {
                        state.is_broken = true;
                        break;
                    }
                    sent => sent?,
                }
            }
        }
        Ok(taken)
    }

    fn keep_alive(&self) {
        self.below.keep_alive();
    }

    fn finish(&self) {
        let state = &mut *self.state.lock();
        if std::mem::replace(&mut state.is_finished, true) {
            return;
        }
        self.is_readable.store(false, Ordering::Release);
        state.layer.finish(&mut state.unsent);
        if state.unsent.is_empty() {
            self.below.finish();
        }
        // The rest follows in `poll_flush`, or the connection is broken.
        _ = self.send(state);
    }

    fn held_bytes(&self) -> usize {
        let own = self.state.lock().layer.held_bytes();
        own + self.below.held_bytes()
    }

    fn take_held_growth(&self) -> usize {
        self.held_growth.swap(0, Ordering::Relaxed) as usize + self.below.take_held_growth()
    }

    fn framing_bytes(&self) -> usize {
        let state = self.state.lock();
        if state.is_finished { 0 } else { state.layer.framing_bytes() }
    }

    fn client_address(&self) -> Option<SocketAddr> {
        let own = self.state.lock().layer.client_address();
        own.or_else(|| self.below.client_address())
    }

    fn describe(&self, security: &mut Security) -> io::Result<()> {
        self.below.describe(security)?;
        Ok(self.state.lock().layer.describe(security)?)
    }
}

/// Answers the client's close frame or `close_notify`, once nothing else is left to write.
impl<L: Layer> Drop for Layered<L> {
    fn drop(&mut self) {
        if !L::IS_TRANSPARENT {
            self.finish();
        }
    }
}
