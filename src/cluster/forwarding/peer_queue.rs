//! What two nodes have entrusted to each other for persistent sessions. It outlives their links.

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

/// The disk of this node, as far as it keeps messages for others. The broker has it. Tickets name what is written together;
/// 0 is the one that nobody has to wait for. Calls never wait for the disk.
pub trait SpoolStore: Send + Sync {
    /// Writes a message down for this peer. Returns its ticket.
    fn keep(&self, peer: NodeId, message: &SpooledMessage) -> u64;

    /// The messages at these places are not needed any more.
    fn let_go(&self, peer: NodeId, marks: &[LogPosition]);

    /// What the persistent sessions of a peer want: each filter, and whether they do, in the order of the changes. `at` is how far
    /// that brings its routes.
    fn note_wanted(&self, peer: NodeId, at: LogPosition, changes: Vec<(SubscriptionFilter, bool)>);

    /// What they wanted before the peer's routes got so far is over, unless it was noted again since.
    fn forget_wanted(&self, peer: NodeId, before: LogPosition);

    /// The Will of a client of another node, whose session there had this epoch, needs no publication any more.
    fn note_spent_will(&self, owner: NodeId, client: &ClientId, epoch: Stamp);

    /// That node knows it.
    fn forget_spent_will(&self, owner: NodeId, client: &ClientId);

    /// Whether acknowledgements wait for the disk.
    fn is_waited_for(&self) -> bool;

    /// Whether it refuses everything at present.
    fn is_failing(&self) -> bool;

    /// Whether it is so full that messages which are to be kept here have to wait where they are.
    fn is_full(&self) -> bool;
}

/// This node's side of what is between it and one peer.
pub(in crate::cluster) struct PeerQueue {
    pub(in crate::cluster) peer: NodeId,
    spool: Mutex<Spool>,
    /// Of what is in the spool. Locked only with that.
    account: Mutex<Account>,
    /// Whether publishers wait for room in the spool.
    pub(in crate::cluster) congestion: Congestion,
    /// Whether the spool has something that was not sent, for those who look without the lock. Written with it.
    is_behind: AtomicBool,
    /// Whether it has messages for shared subscriptions, in the same way.
    waits_for_groups: AtomicBool,
    /// Up to this number the peer keeps the messages of this life, or this node's disk does, or nobody needs them.
    pub(in crate::cluster) durable: Arc<Watermark>,
    intake: Mutex<Intake>,
    /// Rung when the peer can be told that more is kept here.
    pub(in crate::cluster) bell: Notify,
    /// Fences of the peer, each with the newest message that there was for it then: they are answered when that was sent.
    flush_markers: Mutex<BTreeMap<u64, LogPosition>>,
}

/// How far this node has got with what the peer has entrusted to it.
#[derive(Clone, Copy, Debug, Default)]
struct Intake {
    progress: Progress,
    /// Up to here it outlives this node, if anything does.
    kept: LogPosition,
    /// What is waited for next, if something is waited for already.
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

    /// So many messages came into the spool.
    pub(in crate::cluster) fn on_added(&self, _: &Spool, way: Arrival, messages: usize) {
        self.account.lock().add(way, messages);
    }

    /// So many messages left the spool.
    pub(in crate::cluster) fn on_removed(&self, _: &Spool, way: Departure, messages: usize) {
        self.account.lock().remove(way, messages);
    }

    /// To be called before the lock of the spool is let go.
    pub(in crate::cluster) fn note_standing(&self, spool: &Spool) {
        let (messages, bytes) = spool.size();
        self.account.lock().settle(messages);
        self.congestion.on_level(bytes);
        self.is_behind.store(spool.is_behind() && 0 < messages, Ordering::Release);
        self.waits_for_groups.store(spool.has_shared(), Ordering::Release);
    }

    /// Whether it has messages for shared subscriptions.
    pub(in crate::cluster) fn waits_for_groups(&self) -> bool {
        self.waits_for_groups.load(Ordering::Acquire)
    }

    /// Whether messages wait that were not sent yet: what follows them has to stay behind them.
    pub(in crate::cluster) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    /// How far this node had got in its life before.
    pub(in crate::cluster) fn recover(&self, taken: LogPosition) {
        *self.intake.lock() =
            Intake { progress: Progress::recovered(taken), kept: taken, ..Intake::default() };
    }

    /// Whether a message of the peer is to be taken.
    pub(in crate::cluster) fn takes(&self, mark: LogPosition, before: LogPosition) -> bool {
        self.intake.lock().progress.take(mark, before)
    }

    /// How far this node has got, and up to where it keeps what it has taken.
    pub(in crate::cluster) fn standing(&self) -> (LogPosition, LogPosition) {
        let intake = self.intake.lock();
        (intake.progress.taken(), intake.kept)
    }

    /// Everything that was taken so far is written with this ticket. `when_written` calls when that is so. One ticket at a
    /// time is waited for, so the peer hears of many messages at once.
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

    /// The peer wants to know when it has been sent everything that there is for it now.
    pub(in crate::cluster) fn add_flush_marker(&self, number: u64) {
        let newest = self.spool().newest();
        self.flush_markers.lock().insert(number, newest);
    }

    /// Those that can be answered. What has come since may still wait: there may always be something.
    pub(in crate::cluster) fn take_flush_markers(&self) -> Vec<u64> {
        if self.flush_markers.lock().is_empty() {
            return Vec::new();
        }
        let unsent = self.spool().first_unsent();
        let is_up = |_: &u64, newest: &mut LogPosition| unsent.is_none_or(|unsent| *newest < unsent);
        self.flush_markers.lock().extract_if(.., is_up).map(|(number, _)| number).collect()
    }
}
