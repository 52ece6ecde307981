//! The peer queue: state of the spooled messages exchanged with one peer for persistent sessions. Outlives
//! the links to that peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::congestion::Congestion;
use super::spool::{Progress, Spool, SpooledMessage};
use super::watermark::Watermark;
use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::log_position::LogPosition;
use crate::metrics::{Account, Arrival, Departure};
use crate::session::ClientId;
use crate::topic::SubscriptionFilter;

type Call = Box<dyn FnOnce() + Send>;

/// The spool store: persists messages for other nodes. Implemented by the broker. A ticket identifies a
/// commit; ticket 0 needs no waiting. Calls never block on the disk.
pub trait SpoolStore: Send + Sync {
    /// Persists a message for this peer and returns its ticket.
    fn keep(&self, peer: NodeId, message: &SpooledMessage) -> u64;

    /// Deletes the messages at these positions.
    fn let_go(&self, peer: NodeId, marks: &[LogPosition]);

    /// Persists changes to the subscriptions of a peer's persistent sessions, in order: each filter, and
    /// whether it is subscribed. `at` is the position in the peer's route log after the changes.
    fn note_wanted(&self, peer: NodeId, at: LogPosition, changes: Vec<(SubscriptionFilter, bool)>);

    /// Deletes the peer's subscriptions that were last recorded before this position of its route log.
    fn forget_wanted(&self, peer: NodeId, before: LogPosition);

    /// Records that the Will of another node's client, for the session with this epoch, no longer needs to be
    /// published.
    fn note_spent_will(&self, owner: NodeId, client: &ClientId, epoch: Stamp);

    /// Deletes the record of a spent Will once its owner has learned of it.
    fn forget_spent_will(&self, owner: NodeId, client: &ClientId);

    /// Whether acknowledgements wait for the disk.
    fn is_waited_for(&self) -> bool;

    /// Whether the store is currently refusing all writes.
    fn is_failing(&self) -> bool;

    /// Whether the store is so full that incoming spooled messages must wait at their senders.
    fn is_full(&self) -> bool;
}

/// This node's state for spooled messages to and from one peer.
pub(in crate::cluster) struct PeerQueue {
    pub(in crate::cluster) peer: NodeId,
    spool: Mutex<Spool>,
    /// Accounts for the messages in the spool. Locked only while holding the spool's lock.
    account: Mutex<Account>,
    /// Whether publishers wait for room in the spool.
    pub(in crate::cluster) congestion: Congestion,
    /// Whether the spool has unsent messages. Written under the spool's lock, read without it.
    is_behind: AtomicBool,
    /// Whether the spool has messages for shared subscriptions. Written under the spool's lock, read without
    /// it.
    waits_for_groups: AtomicBool,
    /// Watermark for this incarnation: messages up to it are stored by the peer, on this node's disk, or no
    /// longer needed.
    pub(in crate::cluster) durable: Arc<Watermark>,
    intake: Mutex<Intake>,
    /// Notified when more of the peer's messages are durable here and can be acknowledged.
    pub(in crate::cluster) bell: Notify,
    /// The peer's flush markers, each with the newest spooled position when it arrived. A marker is answered
    /// once that position has been sent.
    flush_markers: Mutex<BTreeMap<u64, LogPosition>>,
}

/// This node's progress in receiving the peer's spooled messages.
#[derive(Clone, Copy, Debug, Default)]
struct Intake {
    progress: Progress,
    /// Last position that is durable on this node.
    kept: LogPosition,
    /// The ticket and position to wait for after the current wait ends.
    next: Option<(u64, LogPosition)>,
    is_waiting: bool,
}

impl PeerQueue {
    pub(in crate::cluster) fn new(
        peer: NodeId,
        spool: Spool,
        account: Account,
        congestion: Congestion,
    ) -> Self {
        Self {
            peer,
            spool: Mutex::new(spool),
            account: Mutex::new(account),
            congestion,
            is_behind: AtomicBool::new(false),
            waits_for_groups: AtomicBool::new(false),
            durable: Arc::default(),
            intake: Mutex::default(),
            bell: Notify::new(),
            flush_markers: Mutex::default(),
        }
    }

    pub(in crate::cluster) fn spool(&self) -> MutexGuard<'_, Spool> {
        self.spool.lock()
    }

    /// Counts messages added to the spool.
    pub(in crate::cluster) fn on_added(&self, _: &Spool, way: Arrival, messages: usize) {
        self.account.lock().add(way, messages);
    }

    /// Counts messages removed from the spool.
    pub(in crate::cluster) fn on_removed(&self, _: &Spool, way: Departure, messages: usize) {
        self.account.lock().remove(way, messages);
    }

    /// Updates the account, the congestion state and the flags. Call before releasing the spool's lock.
    pub(in crate::cluster) fn note_standing(&self, spool: &Spool) {
        let (messages, bytes) = spool.size();
        self.account.lock().settle(messages);
        self.congestion.on_level(bytes);
        self.is_behind.store(spool.is_behind() && 0 < messages, Ordering::Release);
        self.waits_for_groups.store(spool.has_shared(), Ordering::Release);
    }

    /// Whether the spool has messages for shared subscriptions.
    pub(in crate::cluster) fn waits_for_groups(&self) -> bool {
        self.waits_for_groups.load(Ordering::Acquire)
    }

    /// Whether the spool has unsent messages. Later messages must not overtake them.
    pub(in crate::cluster) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    /// Restores the position that the previous incarnation had received.
    pub(in crate::cluster) fn recover(&self, taken: LogPosition) {
        *self.intake.lock() =
            Intake { progress: Progress::recovered(taken), kept: taken, ..Intake::default() };
    }

    /// Whether to accept a spooled message from the peer. If so, advances the received position.
    pub(in crate::cluster) fn takes(&self, mark: LogPosition, before: LogPosition) -> bool {
        self.intake.lock().progress.take(mark, before)
    }

    /// Returns the received and the durable position.
    pub(in crate::cluster) fn standing(&self) -> (LogPosition, LogPosition) {
        let intake = self.intake.lock();
        (intake.progress.taken(), intake.kept)
    }

    /// Records that this ticket's commit covers everything received so far. `when_written` calls back once
    /// the commit is on disk. Only one ticket is awaited at a time, which batches the acknowledgements.
    pub(in crate::cluster) fn on_taken(
        self: &Arc<Self>,
        ticket: u64,
        when_written: Arc<dyn Fn(u64, Call) + Send + Sync>,
    ) {
        let taken = {
            let mut intake = self.intake.lock();
            let taken = intake.progress.taken();
            if intake.is_waiting {
                intake.next = Some((ticket, taken));
                return;
            }
            intake.is_waiting = true;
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
                let mut intake = this.intake.lock();
                intake.kept = intake.kept.max(taken);
                intake.is_waiting = intake.next.is_some();
                intake.next.take()
            };
            this.bell.notify_one();
            if let Some((ticket, taken)) = next {
                this.await_written(ticket, taken, again);
            }
        };
        when_written(ticket, Box::new(written));
    }

    /// Registers a flush marker: the peer wants an answer once everything now spooled for it has been sent.
    pub(in crate::cluster) fn add_flush_marker(&self, number: u64) {
        let newest = self.spool().newest();
        self.flush_markers.lock().insert(number, newest);
    }

    /// Takes the flush markers that can be answered. Messages spooled after a marker do not delay it, since
    /// the spool may never be empty.
    pub(in crate::cluster) fn take_flush_markers(&self) -> Vec<u64> {
        if self.flush_markers.lock().is_empty() {
            return Vec::new();
        }
        let unsent = self.spool().first_unsent();
        let is_up = |_: &u64, newest: &mut LogPosition| unsent.is_none_or(|unsent| *newest < unsent);
        self.flush_markers.lock().extract_if(.., is_up).map(|(number, _)| number).collect()
    }
}
