//! Handles the packets already received on a connection before it ends, when its client has closed it or has
//! reconnected.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use flockmq_broker::{Attached, Burst};
use flockmq_mqtt::codec::Publish;
use flockmq_runtime::net::clock;

use super::{Conversation, End, Input, SCRATCH, Wants};

/// Most bytes read from a connection before it is taken over. Larger than a socket buffer under the usual
/// system limits.
const LAST_BYTES_MAX: usize = 8 << 20;
/// The corresponding limit for a rate-limited client. These bytes are handled at once, regardless of its
/// rates.
const LIMITED_LAST_BYTES_MAX: usize = 64 << 10;

impl Conversation {
    /// Handles all received packets, then wakes the connections that are waiting to take over.
    pub(super) async fn take_last_packets(&mut self) -> Result<(), End> {
        let Some(&Attached { ref client, generation }) = self.attached() else { return Ok(()) };
        let client = Arc::clone(client);
        let newcomers = client.take_newcomers(generation);
        let handled = self.handle_arrived().await;
        if handled.is_err() && !newcomers.is_empty() {
            // Publish the Will before any message from the next connection.
            self.shared.broker.lifecycle().on_closed(clock::now(), &client, generation);
        }
        client.let_in(generation, newcomers);
        handled
    }

    /// Handles a client that closed while throttled. Its Will and its connection slot must not wait for the
    /// rate limit, so the buffered packets and a bounded amount of unread input are handled at once.
    pub(super) async fn on_hung_up(&mut self) -> End {
        match self.handle_arrived().await {
            Ok(()) => End::Network,
            Err(end) => end,
        }
    }

    /// Whether the waiting packets may have been sent during a pause of this node.
    pub(super) fn may_be_stale(&self) -> bool {
        self.has_backlog && self.may_have_moved()
    }

    fn may_have_moved(&self) -> bool {
        self.attached().is_some_and(|it| self.shared.broker.backpressure().may_have_moved(&it.client))
    }

    /// Waits for input without reading. Handles the last packets of a client that has hung up.
    pub(super) async fn next_or_hang_up(&mut self, wants: Wants) -> Result<Input, End> {
        tokio::select! {
            biased;
            () = self.connection.hung_up() => Err(self.on_hung_up().await),
            input = self.connection.next(wants) => Ok(input),
        }
    }

    /// Handles an idle timeout. This node may have been slow to read, so packets already received still count
    /// as activity.
    pub(super) async fn on_silence(&mut self) -> Result<(), End> {
        if self.attached().is_some() && !self.shared.tasks.stopping().is_cancelled() {
            match self.may_have_moved() {
                true => self.handle_after_pause()?,
                false => self.handle_arrived().await?,
            }
            if self.connection.forgive(self.shared.ms(clock::now())) {
                self.shared.watch(&self.connection);
                return Ok(());
            }
        }
        Err(self.on_overdue())
    }

    /// Looks for activity of a client whose Keep Alive has passed during a pause of this node. A retained message must
    /// wait as usual: handled now, it would be backdated, and acknowledged although an earlier one wins.
    fn handle_after_pause(&mut self) -> Result<(), End> {
        if !self.has_backlog {
            let mut left = LAST_BYTES_MAX;
            self.in_burst(|this, now, burst| this.handle_some(now, burst, &mut left))?;
        }
        if self.has_backlog {
            self.connection.on_heard(self.shared.ms(clock::now()));
        }
        Ok(())
    }

    /// Reads and handles input until the socket is empty, up to [`LAST_BYTES_MAX`] or
    /// [`LIMITED_LAST_BYTES_MAX`]. Ignores rate limits and backpressure.
    async fn handle_arrived(&mut self) -> Result<(), End> {
        self.end_hold(clock::now());
        let throttle = self.throttle.take();
        self.takes_all = true;
        let mut left = if throttle.is_some() { LIMITED_LAST_BYTES_MAX } else { LAST_BYTES_MAX };
        let handled = loop {
            if let Err(end) = self.await_thaw().await {
                break Err(end);
            }
            match self.in_burst(|this, now, burst| this.handle_some(now, burst, &mut left)) {
                Ok(true) => {
                    if self.may_have_questions() {
                        self.ask_about_packet().await;
                    }
                    tokio::task::yield_now().await;
                }
                Ok(false) => break Ok(()),
                Err(end) => break Err(end),
            }
        };
        self.throttle = throttle;
        self.takes_all = false;
        handled
    }

    /// Whether one of the last packets is a PUBLISH from behind a gap. Later packets still count, such as a DISCONNECT.
    pub(super) fn discards(&self, publish: &Publish<'_>) -> bool {
        self.attached().is_some_and(|attached| {
            self.shared.broker.backpressure().discards(&attached.client, attached.generation, publish)
        })
    }

    /// Handles one burst of input. Returns false when the socket is empty or the byte limit is reached.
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

    /// Buffers the bytes received behind the CONNECT and records whether the client has closed its side.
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

    /// Returns 0 if no bytes are available or `into` is empty.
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
