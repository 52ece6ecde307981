//! The end of a connection whose client has closed it or comes back on another one: what had arrived is handled first.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use super::{Conversation, End, SCRATCH};
use crate::broker::{Attached, Burst};
use crate::net::clock;

/// Bytes of one connection that are read at most before another one takes its place: more than a socket holds with the
/// system's usual limits.
const LAST_BYTES_MAX: usize = 8 << 20;
/// The same for a client whose messages or bytes per second are limited. They are handled at once, whatever its rates.
const LIMITED_LAST_BYTES_MAX: usize = 64 << 10;

impl Conversation {
    /// Handles everything that has arrived, then lets those go on who wait to take this connection's place.
    pub(super) async fn take_last_packets(&mut self) -> Result<(), End> {
        let Some(&Attached { ref client, generation }) = self.attached() else { return Ok(()) };
        let client = Arc::clone(client);
        let newcomers = client.take_newcomers(generation);
        let handled = self.handle_arrived().await;
        if handled.is_err() && !newcomers.is_empty() {
            // Its Will goes out before anything that the next connection says.
            self.shared.broker.lifecycle().on_closed(clock::now(), &client, generation);
        }
        client.let_in(generation, newcomers);
        handled
    }

    /// The client has closed while it was held back. Its Will and its place must not wait until all that it has sent is within
    /// its rate: what was read counts, and a last part of the rest, and that at once.
    pub(super) async fn on_hung_up(&mut self) -> End {
        match self.handle_arrived().await {
            Ok(()) => End::Network,
            Err(end) => end,
        }
    }

    /// Nothing was heard of the client for too long. Perhaps it is this node that has not listened: what has arrived counts.
    pub(super) async fn on_silence(&mut self) -> Result<(), End> {
        if self.attached().is_some() && !self.shared.tasks.stopping().is_cancelled() {
            self.handle_arrived().await?;
            if self.connection.forgive(self.shared.ms(clock::now())) {
                self.shared.watch(&self.connection);
                return Ok(());
            }
        }
        Err(self.on_overdue())
    }

    /// Reads until the socket is empty and handles it, up to [`LAST_BYTES_MAX`] or [`LIMITED_LAST_BYTES_MAX`]. The client's rates
    /// do not count meanwhile, and nothing waits for room behind this node.
    async fn handle_arrived(&mut self) -> Result<(), End> {
        self.end_hold(clock::now());
        let throttle = self.throttle.take();
        self.takes_all = true;
        let mut left = if throttle.is_some() { LIMITED_LAST_BYTES_MAX } else { LAST_BYTES_MAX };
        let handled = loop {
            match self.in_burst(|this, now, burst| this.handle_some(now, burst, &mut left)) {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => break Ok(()),
                Err(end) => break Err(end),
            }
        };
        self.throttle = throttle;
        self.takes_all = false;
        handled
    }

    /// Handles as much as others can wait for. False when there is nothing more, or no more is read.
    fn handle_some(&mut self, now: Instant, burst: &mut Burst, left: &mut usize) -> Result<bool, End> {
        self.on_backlog(now, burst)?;
        while !self.has_backlog && !burst.is_spent() {
            let read = SCRATCH.with_borrow_mut(|scratch| {
                let room = scratch.len().min(*left);
                let read = self.read_arrived(&mut scratch[..room])?;
                self.on_read(now, &scratch[..read], burst).map(|()| read)
            })?;
            if read == 0 {
                return Ok(false);
            }
            *left -= read;
        }
        Ok(true)
    }

    /// Reads what has come behind the CONNECT, and notes whether that was all.
    pub(super) fn look_for_end(&mut self) {
        let mut left = LIMITED_LAST_BYTES_MAX;
        let has_end = SCRATCH.with_borrow_mut(|scratch| {
            loop {
                let room = scratch.len().min(left);
                match self.read_arrived(&mut scratch[..room]) {
                    Ok(0) => return false,
                    Ok(read) => {
                        self.tail.extend_from_slice(&scratch[..read]);
                        left -= read;
                    }
                    Err(_) => return true,
                }
            }
        });
        self.entrance.iter_mut().for_each(|entrance| entrance.has_end = Some(has_end));
    }

    /// Returns 0 when there is nothing more, or no room for it.
    fn read_arrived(&self, into: &mut [u8]) -> Result<usize, End> {
        loop {
            match self.connection.read_arrived(into) {
                Ok(0) if !into.is_empty() => return Err(End::Network),
                Ok(read) => return Ok(read),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(0),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return Err(End::Network),
            }
        }
    }
}
