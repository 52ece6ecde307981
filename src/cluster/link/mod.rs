//! The links to one peer. Each node dials every other one, twice: a control stream and a data stream. What a
//! node has to say travels on the connections that it dialed; the answers come back on the same ones. So the
//! two directions between two nodes are independent, and nothing has to decide which connection wins.

mod accept;
mod channel;
mod control;
mod courier;
mod data;
mod desk;
mod dial;
mod features;
mod handshake;
mod snapshot;
mod stream;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;

pub(super) use self::accept::run_listener;
pub(super) use self::courier::Missing;
pub(super) use self::dial::ProbeError;
pub(super) use self::dial::{probe, probe_twin};
pub(super) use self::features::{Abilities, Release, features_wanted};
#[cfg(test)]
pub(super) use self::handshake::Versions;
pub(super) use self::handshake::{Credentials, Hello, cluster_hash};

use self::channel::RecordError;
use self::courier::SessionSender;
use self::desk::DeliveryReceipts;
use self::handshake::{
    FEATURE_DISK, FEATURE_DRAIN, FEATURE_ENTRUST, FEATURE_FETCH, FEATURE_GROUPS, FEATURE_GROUPS_KEPT,
    FEATURE_OWNERS, FEATURE_PAST, FEATURE_QUESTIONS, FEATURE_RETAINED, FEATURE_SESSIONS, StreamKind,
};
use self::stream::StreamError;
use super::depot::PeerQueue;
use super::frame::{
    Applicant, Assembly, AssemblyError, FrameError, PrivateFetch, SessionFrame, SnapshotFrames,
};
use super::mesh::Mesh;
use super::node_id::NodeId;
use super::outbox::{NeverSent, Outbox};
use super::retained::{Answer, Ask, FetchAnswer};
use super::safe::Watermark;
use crate::log_position::LogPosition;

/// The longest that a connection may take to prove itself.
const HANDSHAKE_MAX: Duration = Duration::from_secs(3);
/// Pulls that wait to be sent or answered; the asker repeats what does not fit.
const PULLS_MAX: usize = 64;
/// Questions of new subscriptions that wait for their answers. A peer asks fewer at a time; of more, those that have waited
/// longest are not waited for any longer.
const FETCHES_MAX: usize = 1_024;

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("a frame is malformed: {0}")]
    Frame(#[from] FrameError),
    #[error("a snapshot is malformed: {0}")]
    Snapshot(#[from] AssemblyError),
    #[error("{0}")]
    Ack(#[from] NeverSent),
    #[error("a frame of kind {0} has no place here")]
    Misplaced(&'static str),
    #[error("nothing came from the peer for too long")]
    Silent,
    #[error("buffered messages were given up")]
    Cut,
    #[error("the disk has room again for messages that had to wait at the peer")]
    Refused,
}

impl LinkError {
    /// The word under which the peer's fault is counted; `None` when the network is to blame.
    fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Stream(StreamError::Record(RecordError)) => Some("mesh_record"),
            Self::Stream(_) | Self::Silent | Self::Cut | Self::Refused => None,
            Self::Frame(_) | Self::Misplaced(_) => Some("mesh_frame"),
            Self::Snapshot(_) => Some("mesh_snapshot"),
            Self::Ack(_) => Some("mesh_ack"),
        }
    }
}

/// A request for a part of some owner's log, on its way to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pull {
    pub(super) owner: NodeId,
    /// What this node has; `None` asks for a snapshot in any case.
    pub(super) since: Option<LogPosition>,
}

/// How far a peer's publishes were taken, by the numbering of its outbox. It outlives connections.
#[derive(Debug, Default)]
struct Received {
    numbering: u64,
    through: u64,
}

/// Everything between this node and one peer.
pub(super) struct Link {
    pub(super) peer: NodeId,
    /// What the two nodes have to keep for each other.
    pub(super) depot: Arc<PeerQueue>,
    pub(super) outbox: Outbox,
    /// Which frames of the outbox the peer has taken, or nobody waits for.
    pub(super) arrived: Arc<Watermark>,
    /// Up to which frame the peer had taken them, and the last one, at each of the latest calls of [`Link::end_waits`].
    looks: Mutex<VecDeque<(u64, u64)>>,
    /// This node's table, as long as the peer may not have got all of it.
    cut_off: Mutex<Option<SnapshotFrames>>,
    /// What has come of the peer's. The connection on which it comes has the lock.
    partial: Arc<tokio::sync::Mutex<Option<Assembly>>>,
    /// For how many calls of [`Link::age_tables`] nobody has gone on with them.
    idle_looks: AtomicU32,
    /// Names the numbering of the outbox, so that a peer never takes one that starts over for the old one.
    numbering: u64,
    /// Where to dial the peer; `None` while it is not to be dialed.
    address: watch::Sender<Option<String>>,
    /// A client waits for what the peer has to say.
    hurried: Notify,
    /// Something for the control stream: routes changed, or pulls wait.
    control_wake: Notify,
    pulls: Mutex<VecDeque<Pull>>,
    /// A question about retained messages that waits to be sent.
    ask: Mutex<Option<Ask>>,
    /// The answer to the peer's last such question, as far as it is still to be sent.
    answer: Mutex<Option<Answer>>,
    /// What the peer is to be told of the orders that it has given to this node.
    desk: Mutex<Arc<DeliveryReceipts>>,
    /// Questions of new subscriptions that wait to be sent.
    fetches: Mutex<VecDeque<PrivateFetch>>,
    /// The answers to such questions of the peer, as far as they are still to be sent.
    fetch_answers: Mutex<VecDeque<FetchAnswer>>,
    /// Whether the log says that the peer keeps retained messages in another way.
    differs_in_retained: AtomicBool,
    /// Whether the peer has sent times that are not kept.
    is_ahead: AtomicBool,
    /// What the peer's present life is able to do, as it said last.
    features: AtomicU64,
    /// Routes of the peer were applied, so the control stream that it dialed has something to acknowledge.
    answer_wake: Notify,
    /// Ends every connection to the peer's present life.
    life: Mutex<CancellationToken>,
    /// The connections that the peer dialed: a newer one ends the one before.
    accepted: Mutex<[Option<CancellationToken>; 2]>,
    received: Arc<tokio::sync::Mutex<Received>>,
    /// The same as it was after the last publishes, for those who do not have the connection.
    taken: Mutex<Option<(u64, u64)>>,
    /// What the control stream that this node dials has to say about sessions.
    pub(super) courier: SessionSender,
    said_bye: AtomicBool,
    /// The protocol version of the newest connection; 0 before the first.
    version: AtomicU8,
    stop: CancellationToken,
}

impl Link {
    /// A link that is not dialed yet.
    pub(super) fn new(
        depot: Arc<PeerQueue>,
        outbox: Outbox,
        numbering: u64,
        stop: CancellationToken,
    ) -> Self {
        let desk = Mutex::new(new_desk(&outbox));
        Self {
            peer: depot.peer,
            depot,
            outbox,
            arrived: Arc::default(),
            looks: Mutex::default(),
            cut_off: Mutex::default(),
            partial: Arc::default(),
            idle_looks: AtomicU32::new(0),
            desk,
            numbering,
            address: watch::Sender::new(None),
            hurried: Notify::new(),
            control_wake: Notify::new(),
            pulls: Mutex::default(),
            ask: Mutex::default(),
            answer: Mutex::default(),
            fetches: Mutex::default(),
            fetch_answers: Mutex::default(),
            differs_in_retained: AtomicBool::new(false),
            is_ahead: AtomicBool::new(false),
            features: AtomicU64::new(0),
            answer_wake: Notify::new(),
            life: Mutex::new(stop.child_token()),
            accepted: Mutex::default(),
            received: Arc::default(),
            taken: Mutex::default(),
            courier: SessionSender::default(),
            said_bye: AtomicBool::new(false),
            version: AtomicU8::new(0),
            stop,
        }
    }

    /// Starts the two tasks that keep the dialed connections up.
    pub(super) fn spawn(self: &Arc<Self>, mesh: &Arc<Mesh>) {
        mesh.tasks.spawn("mesh-control", dial::run(Arc::clone(mesh), Arc::clone(self), StreamKind::Control));
        mesh.tasks.spawn("mesh-data", dial::run(Arc::clone(mesh), Arc::clone(self), StreamKind::Data));
    }

    /// Dials the peer there from now on.
    pub(super) fn dial(&self, address: String) {
        self.address.send_if_modified(|known| {
            let is_new = known.as_ref() != Some(&address);
            *known = Some(address);
            is_new
        });
    }

    /// Dials the peer again soon, however often that was in vain.
    pub(super) fn hurry(&self) {
        self.hurried.notify_one();
    }

    /// Stops dialing the peer.
    pub(super) fn hang_up(&self) {
        self.address.send_replace(None);
    }

    /// Ends all connections; those that are still wanted are made anew.
    pub(super) fn restart_connections(&self) {
        let ended = std::mem::replace(&mut *self.life.lock(), self.stop.child_token());
        ended.cancel();
    }

    /// Ends the link for good.
    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    /// Wakes the control stream's writer.
    pub(super) fn wake_control(&self) {
        self.control_wake.notify_one();
    }

    /// Wakes the writer that acknowledges the peer's routes.
    pub(super) fn wake_answers(&self) {
        self.answer_wake.notify_one();
    }

    /// Whether publishers wait for a queue to the peer.
    pub(super) fn is_congested(&self) -> bool {
        self.outbox.congestion.is_on() || self.depot.congestion.is_on()
    }

    /// Asks the peer for routes. Dropped when too many requests wait: they are repeated.
    pub(super) fn pull(&self, pull: Pull) {
        {
            let mut pulls = self.pulls.lock();
            pulls.retain(|waiting| waiting.owner != pull.owner);
            if PULLS_MAX <= pulls.len() {
                return;
            }
            pulls.push_back(pull);
        }
        self.control_wake.notify_one();
    }

    /// What the peer is able to do. False when it no longer takes frames that the outbox may hold.
    pub(super) fn note_features(&self, features: u64) -> bool {
        let before = self.features.swap(features, Ordering::AcqRel);
        (before & !features) & (FEATURE_RETAINED | FEATURE_GROUPS | FEATURE_ENTRUST | FEATURE_GROUPS_KEPT)
            == 0
    }

    /// Whether sessions can move between the peer and this node, as far as it has said what it is able to do.
    pub(super) fn may_move_sessions(&self) -> bool {
        self.version().is_none() || self.features.load(Ordering::Acquire) & FEATURE_SESSIONS != 0
    }

    /// Whether the peer takes messages for its members of shared subscriptions.
    pub(super) fn knows_groups(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_GROUPS != 0
    }

    /// Whether the peer says what it keeps for persistent sessions, as far as it has said what it is able to do.
    pub(super) fn knows_entrusting(&self) -> bool {
        self.version().is_none() || self.features.load(Ordering::Acquire) & FEATURE_ENTRUST != 0
    }

    /// Whether the peer takes what waited for its groups.
    pub(super) fn keeps_for_groups(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_GROUPS_KEPT != 0
    }

    /// Whether the persistent sessions of the peer return with it.
    pub(super) fn keeps_sessions(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_DISK != 0
    }

    /// The same, as far as the peer has said what it is able to do.
    pub(super) fn may_keep_sessions(&self) -> bool {
        self.version().is_none() || self.keeps_sessions()
    }

    /// To be called at even intervals. Tables that were cut off wait for the next connection for so many calls.
    pub(super) fn age_tables(&self, looks_max: u32) {
        let mut partial = self.partial.try_lock().ok();
        let mut cut_off = self.cut_off.lock();
        let is_waiting = cut_off.is_some() || partial.as_ref().is_some_and(|partial| partial.is_some());
        let looks = if is_waiting { self.idle_looks.load(Ordering::Relaxed) + 1 } else { 0 };
        self.idle_looks.store(looks, Ordering::Relaxed);
        if looks_max < looks {
            *cut_off = None;
            partial.iter_mut().for_each(|partial| **partial = None);
        }
    }

    /// To be called at even intervals. Nobody waits for longer than so many of them until the peer has taken a frame. When it
    /// takes none for so long, nobody waits behind the first.
    pub(super) fn end_waits(&self, looks_max: usize) {
        let (gone, last) = self.outbox.with(|buffer| (buffer.gone(), buffer.last()));
        let old = {
            let mut looks = self.looks.lock();
            looks.push_back((gone, last));
            if looks_max < looks.len() { looks.pop_front() } else { None }
        };
        if let Some((gone_then, last_then)) = old {
            let is_stuck = gone == gone_then && gone_then < last_then;
            self.arrived.reach(if is_stuck { last } else { last_then });
        }
    }

    /// Where orders of the peer's present life are settled.
    pub(super) fn desk(&self) -> Arc<DeliveryReceipts> {
        Arc::clone(&self.desk.lock())
    }

    /// A new life of the peer knows nothing of the orders of the last one.
    pub(super) fn renew_desk(&self) {
        *self.desk.lock() = new_desk(&self.outbox);
    }

    /// Whether the peer says what it remembers of this node, as far as it has said what it is able to do.
    pub(super) fn may_remember(&self) -> bool {
        self.version().is_none() || self.features.load(Ordering::Acquire) & FEATURE_PAST != 0
    }

    /// Whether the peer takes part in the flock's retained messages.
    pub(super) fn knows_retained(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_RETAINED != 0
    }

    /// Whether the peer takes over what a node has that is drained.
    pub(super) fn takes_over(&self) -> bool {
        self.courier.is_open() && self.features.load(Ordering::Acquire) & FEATURE_DRAIN != 0
    }

    /// Whether the peer can be asked what people want to know of it.
    pub(super) fn answers_questions(&self) -> bool {
        self.courier.is_open() && self.features.load(Ordering::Acquire) & FEATURE_QUESTIONS != 0
    }

    /// Whether the peer keeps sessions for those to whom they belong.
    fn knows_owners(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_OWNERS != 0
    }

    /// A frame about sessions as the peer's release understands it.
    pub(super) fn in_its_words(&self, frame: SessionFrame) -> SessionFrame {
        match frame {
            SessionFrame::Moved { request, .. } if !self.takes_over() => SessionFrame::Unknown { request },
            SessionFrame::Req { request, client, clean, joins, epoch, .. } if !self.knows_owners() => {
                SessionFrame::Req { request, client, clean, joins, epoch, by: Applicant::Unsaid }
            }
            frame => frame,
        }
    }

    /// Whether the peer keeps only the retained messages that were published there.
    pub(super) fn keeps_own_retained(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_FETCH != 0
    }

    /// Notes whether the peer keeps retained messages in another way than this node; true when that is news.
    pub(super) fn note_retained_mode(&self, differs: bool) -> bool {
        self.differs_in_retained.swap(differs, Ordering::AcqRel) != differs
    }

    /// Whether the peer keeps retained messages in another way than this node.
    pub(super) fn note_ahead(&self) {
        self.is_ahead.store(true, Ordering::Release);
    }

    /// Whether this life of the peer has sent times that are not kept.
    pub(super) fn is_ahead(&self) -> bool {
        self.is_ahead.load(Ordering::Acquire)
    }

    pub(super) fn differs_in_retained(&self) -> bool {
        self.differs_in_retained.load(Ordering::Acquire)
    }

    /// Asks the peer for what a new subscription matches.
    pub(super) fn fetch(&self, ask: PrivateFetch) {
        {
            let mut fetches = self.fetches.lock();
            if FETCHES_MAX <= fetches.len() {
                fetches.pop_front();
            }
            fetches.push_back(ask);
        }
        self.control_wake.notify_one();
    }

    /// The questions of new subscriptions that wait.
    pub(super) fn take_fetches(&self) -> VecDeque<PrivateFetch> {
        std::mem::take(&mut *self.fetches.lock())
    }

    /// The peer has asked for what a new subscription matches.
    pub(super) fn start_fetch_answer(&self, answer: FetchAnswer) {
        {
            let mut answers = self.fetch_answers.lock();
            if FETCHES_MAX <= answers.len() {
                answers.pop_front();
            }
            answers.push_back(answer);
        }
        self.outbox.wake();
    }

    /// Runs a piece of the answers to new subscriptions; it takes out those that are complete.
    pub(super) fn with_fetch_answers<T>(&self, act: impl FnOnce(&mut VecDeque<FetchAnswer>) -> T) -> T {
        act(&mut self.fetch_answers.lock())
    }

    /// Whether some answer to a question about retained messages is under way.
    fn is_answering(&self) -> bool {
        self.answer.lock().is_some() || !self.fetch_answers.lock().is_empty()
    }

    /// Asks the peer for retained messages, in place of the question that waits.
    pub(super) fn ask(&self, ask: Ask) {
        *self.ask.lock() = Some(ask);
        self.control_wake.notify_one();
    }

    /// The question that waits.
    pub(super) fn take_ask(&self) -> Option<Ask> {
        self.ask.lock().take()
    }

    /// The peer has asked, and an answer takes the place of the one that is under way.
    pub(super) fn start_answer(&self, answer: Answer) {
        *self.answer.lock() = Some(answer);
        self.outbox.wake();
    }

    /// Runs a piece of the answer that is under way; it ends it by taking it out.
    pub(super) fn with_answer<T>(&self, act: impl FnOnce(&mut Option<Answer>) -> T) -> T {
        act(&mut self.answer.lock())
    }

    /// The goodbye is on its way.
    fn said_bye(&self) {
        self.said_bye.store(true, Ordering::Release);
    }

    /// Whether the goodbye is on its way.
    pub(super) fn has_said_bye(&self) -> bool {
        self.said_bye.load(Ordering::Acquire)
    }

    /// Names the numbering of the publishes to the peer.
    pub(super) fn numbering(&self) -> u64 {
        self.numbering
    }

    /// How far the peer's publishes were taken: its numbering, and the number of the last one.
    pub(super) fn taken(&self) -> Option<(u64, u64)> {
        *self.taken.lock()
    }

    fn set_taken(&self, numbering: u64, through: u64) {
        *self.taken.lock() = Some((numbering, through));
    }

    /// A connection was made on which both ends speak this protocol version.
    fn agreed_on(&self, version: u8) {
        self.version.store(version, Ordering::Relaxed);
    }

    /// The protocol version that both ends have agreed on; `None` as long as they never met.
    pub(super) fn version(&self) -> Option<u8> {
        Some(self.version.load(Ordering::Relaxed)).filter(|version| 0 < *version)
    }

    #[cfg(test)]
    pub(super) fn pulls_held(&self) -> usize {
        self.pulls.lock().len()
    }

    fn take_pulls(&self) -> VecDeque<Pull> {
        std::mem::take(&mut *self.pulls.lock())
    }

    fn life(&self) -> CancellationToken {
        self.life.lock().child_token()
    }

    /// Takes the place of the connection of this kind that the peer dialed before.
    fn take_place(&self, kind: StreamKind) -> CancellationToken {
        let token = self.life();
        let place = match kind {
            StreamKind::Control => 0,
            StreamKind::Data => 1,
        };
        if let Some(before) = self.accepted.lock()[place].replace(token.clone()) {
            before.cancel();
        }
        token
    }

    /// Waits until the data connection before has let go, so that frames are never taken out of order.
    async fn take_received(&self, numbering: u64) -> OwnedMutexGuard<Received> {
        let mut received = Arc::clone(&self.received).lock_owned().await;
        if received.numbering != numbering {
            *received = Received { numbering, through: 0 };
        }
        received
    }
}

fn new_desk(outbox: &Outbox) -> Arc<DeliveryReceipts> {
    let bell = outbox.bell();
    Arc::new(DeliveryReceipts::new(move || bell.notify_one()))
}
