//! This node's watermarks in the queue that a peer has for it.

use std::sync::Arc;

use flockmq_mqtt::log_position::LogPosition;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::queue::spool::Progress;

type Call = Box<dyn FnOnce() + Send>;

/// The receiving end of one peer's durable entries. Outlives the links to that peer.
#[derive(Default)]
pub(crate) struct Incoming {
    positions: Mutex<Positions>,
    /// Notified when more of the peer's messages are durable here and can be acknowledged.
    pub(crate) bell: Notify,
}

/// This node's progress in receiving the peer's spooled messages.
#[derive(Clone, Copy, Debug, Default)]
struct Positions {
    progress: Progress,
    /// Last position that is durable on this node.
    kept: LogPosition,
    /// The ticket and position to wait for after the current wait ends.
    next: Option<(u64, LogPosition)>,
    is_waiting: bool,
}

impl Incoming {
    /// Restores the position that the previous incarnation had received.
    pub(crate) fn recover(&self, taken: LogPosition) {
        *self.positions.lock() =
            Positions { progress: Progress::recovered(taken), kept: taken, ..Positions::default() };
    }

    /// Whether to accept a spooled message from the peer. If so, advances the received position.
    pub(crate) fn takes(&self, position: LogPosition, before: LogPosition) -> bool {
        self.takes_run(position, 0, before)
    }

    /// Like [`Incoming::takes`], for a message together with `followers` more at the next positions.
    pub(crate) fn takes_run(&self, first: LogPosition, followers: u64, before: LogPosition) -> bool {
        let progress = &mut self.positions.lock().progress;
        let last = LogPosition { seq: first.seq + followers, ..first };
        progress.take(first, before) && (followers == 0 || progress.take(last, first))
    }

    /// Whether received messages wait to become durable.
    pub(crate) fn is_waiting(&self) -> bool {
        self.positions.lock().is_waiting
    }

    /// Returns the received and the durable position.
    pub(crate) fn watermarks(&self) -> (LogPosition, LogPosition) {
        let positions = self.positions.lock();
        (positions.progress.taken(), positions.kept)
    }

    /// Records that this ticket's commit covers everything received so far. `when_written` calls back once
    /// the commit is on disk. Only one ticket is awaited at a time, which batches the acknowledgements.
    pub(crate) fn on_taken(
        self: &Arc<Self>,
        ticket: u64,
        when_written: Arc<dyn Fn(u64, Call) + Send + Sync>,
    ) {
        let taken = {
            let mut positions = self.positions.lock();
            let taken = positions.progress.taken();
            if positions.is_waiting {
                positions.next = Some((ticket, taken));
                return;
            }
            positions.is_waiting = true;
            taken
        };
        self.await_written(ticket, taken, when_written);
    }

    fn await_written(
        self: &Arc<Self>,
        ticket: u64,
        taken: LogPosition,
        when_written: Arc<dyn Fn(u64, Call) + Send + Sync>,
    ) {
        let (this, again) = (Arc::clone(self), Arc::clone(&when_written));
        let written = move || {
            let next = {
                let mut positions = this.positions.lock();
                positions.kept = positions.kept.max(taken);
                positions.is_waiting = positions.next.is_some();
                positions.next.take()
            };
            this.bell.notify_one();
            if let Some((ticket, taken)) = next {
                this.await_written(ticket, taken, again);
            }
        };
        when_written(ticket, Box::new(written));
    }
}
