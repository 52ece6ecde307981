//! This node's watermarks in the queue that a peer has for it.

use std::sync::Arc;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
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
    relayed: Option<Relayed>,
}

/// The messages that have come only by way of a failover of the peer, and so have reached only persistent sessions.
///
/// The peer may be alive, and go on with its later messages. It must send these again first, or the clean sessions would see
/// a gap.
#[derive(Clone, Copy, Debug)]
struct Relayed {
    /// The last position that the peer has sent itself.
    after: LogPosition,
    through: LogPosition,
}

impl Incoming {
    /// Restores the position that the previous incarnation had received.
    pub(crate) fn recover(&self, taken: LogPosition) {
        *self.positions.lock() =
            Positions { progress: Progress::recovered(taken), kept: taken, ..Positions::default() };
    }

    /// Whether to accept a spooled message from the peer, together with `followers` more at the next positions. If so,
    /// advances the received position.
    pub(crate) fn takes_run(&self, first: LogPosition, followers: u64, before: LogPosition) -> bool {
        let Positions { progress, relayed, .. } = &mut *self.positions.lock();
        let last = LogPosition { seq: first.seq + followers, ..first };
        let is_taken = progress.take(first, before) && (followers == 0 || progress.take(last, first));
        if is_taken {
            *relayed = None;
        }
        is_taken
    }

    /// Like [`Incoming::takes_run`], for one message that the new owner of the peer's sessions passes on.
    pub(crate) fn takes_relayed(&self, position: LogPosition) -> bool {
        let Positions { progress, relayed, .. } = &mut *self.positions.lock();
        let after = relayed.map_or(progress.taken(), |relayed| relayed.after);
        let is_taken = progress.take(position, LogPosition::NONE);
        if is_taken && !seeded_bugs::has(Bug::RelayedMessagesSkipped) {
            *relayed = Some(Relayed { after, through: position });
        }
        is_taken
    }

    /// Whether a message from the peer has so far only been relayed. Returns true once for each position.
    pub(crate) fn takes_again(&self, position: LogPosition) -> bool {
        let relayed = &mut self.positions.lock().relayed;
        let is_in_range = |relayed: &Relayed| relayed.after < position && position <= relayed.through;
        let Some(Relayed { through, .. }) = relayed.filter(is_in_range) else { return false };
        *relayed = (position < through).then_some(Relayed { after: position, through });
        true
    }

    /// The watermarks to report to this incarnation of the peer. They leave out its relayed messages, so that it sends them.
    pub(crate) fn watermarks_for(&self, incarnation: u64) -> (LogPosition, LogPosition) {
        let positions = self.positions.lock();
        match positions.relayed.filter(|relayed| relayed.through.incarnation == incarnation) {
            Some(Relayed { after, .. }) => (after, positions.kept.min(after)),
            None => (positions.progress.taken(), positions.kept),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    const INCARNATION: u64 = 7;

    fn at(seq: u64) -> LogPosition {
        LogPosition { incarnation: INCARNATION, seq }
    }

    /// The peer has sent message 1 itself, and a failover has passed on 2 and 3. All are on the disk.
    fn after_failover() -> Arc<Incoming> {
        let incoming = Arc::new(Incoming::default());
        assert!(incoming.takes_run(at(1), 0, LogPosition::NONE));
        assert_eq!([1, 2, 3].map(|seq| incoming.takes_relayed(at(seq))), [false, true, true]);
        incoming.on_taken(0, Arc::new(|_, written| written()));
        incoming
    }

    #[test]
    fn a_returning_peer_is_asked_for_its_relayed_messages_once() {
        let incoming = after_failover();
        assert_eq!(incoming.watermarks_for(INCARNATION), (at(1), at(1)));
        assert!(!incoming.takes_run(at(2), 0, LogPosition::NONE), "persistent sessions have it");
        assert_eq!([1, 2, 2].map(|seq| incoming.takes_again(at(seq))), [false, true, false]);
        assert_eq!(incoming.watermarks_for(INCARNATION), (at(2), at(2)));
        assert!(incoming.takes_again(at(3)));
        assert_eq!(incoming.watermarks_for(INCARNATION), (at(3), at(3)));
    }

    #[test]
    fn a_restarted_peer_is_not_asked() {
        assert_eq!(after_failover().watermarks_for(INCARNATION + 1), (at(3), at(3)));
    }

    #[test]
    fn a_later_message_ends_the_wait_for_those_that_have_expired() {
        let incoming = after_failover();
        assert!(incoming.takes_run(at(4), 0, LogPosition::NONE));
        assert_eq!(incoming.watermarks_for(INCARNATION), (at(4), at(3)));
    }
}
