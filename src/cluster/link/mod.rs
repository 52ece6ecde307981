//! The links to one peer. Each node dials every other one, twice: a control stream and a data stream. What a
//! node has to say travels on the connections that it dialed; the answers come back on the same ones. So the
//! two directions between two nodes are independent, and nothing has to decide which connection wins.

mod channel;
pub(super) mod handshake;
pub(super) mod probe;
pub(super) mod release;
pub(super) mod session_sender;
mod states;
pub(super) mod stream;
pub(super) mod table;

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;

use self::channel::RecordError;
use self::handshake::StreamKind;
use self::session_sender::SessionSender;
use self::states::LinkStates;
use self::stream::StreamError;
use super::forwarding::outbox::{NeverSent, Outbox};
use super::forwarding::peer_queue::PeerQueue;
use super::forwarding::watermark::Watermark;
use super::frame::FrameError;
use super::frame::feature_bits::{
    FEATURE_DISK, FEATURE_ENTRUST, FEATURE_FETCH, FEATURE_GROUPS, FEATURE_GROUPS_KEPT, FEATURE_OWNERS,
    FEATURE_PAST, FEATURE_RETAINED, FEATURE_SESSIONS,
};
use super::node_id::NodeId;
use super::routing::snapshot::AssemblyError;
use super::takeover::frame::{Applicant, SessionFrame};

/// The longest that a connection may take to prove itself.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(3);

/// The bits of the features whose frames may wait in an outbox.
const BUFFERED_FEATURES: u64 = FEATURE_RETAINED | FEATURE_GROUPS | FEATURE_ENTRUST | FEATURE_GROUPS_KEPT;

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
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
    pub(super) fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Stream(StreamError::Record(RecordError)) => Some("mesh_record"),
            Self::Stream(_) | Self::Silent | Self::Cut | Self::Refused => None,
            Self::Frame(_) | Self::Misplaced(_) => Some("mesh_frame"),
            Self::Snapshot(_) => Some("mesh_snapshot"),
            Self::Ack(_) => Some("mesh_ack"),
        }
    }
}

/// How far a peer's publishes were taken, by the numbering of its outbox. It outlives connections.
#[derive(Debug, Default)]
pub(super) struct Received {
    numbering: u64,
    pub(super) through: u64,
}

/// Everything between this node and one peer.
pub(super) struct Link {
    pub(super) peer: NodeId,
    /// What the two nodes have to keep for each other.
    pub(super) queue: Arc<PeerQueue>,
    pub(super) outbox: Outbox,
    /// Which frames of the outbox the peer has taken, or nobody waits for.
    pub(super) arrived: Arc<Watermark>,
    /// Up to which frame the peer had taken them, and the last one, at each of the latest calls of [`Link::end_waits`].
    looks: Mutex<VecDeque<(u64, u64)>>,
    /// Names the numbering of the outbox, so that a peer never takes one that starts over for the old one.
    numbering: u64,
    /// Where to dial the peer; `None` while it is not to be dialed.
    address: watch::Sender<Option<String>>,
    /// A client waits for what the peer has to say.
    hurried: Notify,
    /// Something for the control stream: routes changed, or pulls wait.
    control_wake: Notify,
    /// Whether the peer has sent times that are not kept.
    is_ahead: AtomicBool,
    /// What the peer's present life is able to do, as it said last.
    features: AtomicU64,
    /// Ends every connection to the peer's present life.
    life: Mutex<CancellationToken>,
    /// The connections that the peer dialed: a newer one ends the one before.
    accepted: Mutex<[Option<CancellationToken>; 2]>,
    received: Arc<tokio::sync::Mutex<Received>>,
    /// The same as it was after the last publishes, for those who do not have the connection.
    taken: Mutex<Option<(u64, u64)>>,
    /// What the control stream that this node dials has to say about sessions.
    pub(super) session_sender: SessionSender,
    said_bye: AtomicBool,
    /// The protocol version of the newest connection; 0 before the first.
    version: AtomicU8,
    states: LinkStates,
    stop: CancellationToken,
}

impl Link {
    /// A link that is not dialed yet.
    pub(super) fn new(
        queue: Arc<PeerQueue>,
        outbox: Outbox,
        numbering: u64,
        stop: CancellationToken,
    ) -> Self {
        Self {
            peer: queue.peer,
            queue,
            outbox,
            arrived: Arc::default(),
            looks: Mutex::default(),
            numbering,
            address: watch::Sender::new(None),
            hurried: Notify::new(),
            control_wake: Notify::new(),
            is_ahead: AtomicBool::new(false),
            features: AtomicU64::new(0),
            life: Mutex::new(stop.child_token()),
            accepted: Mutex::default(),
            received: Arc::default(),
            taken: Mutex::default(),
            session_sender: SessionSender::default(),
            said_bye: AtomicBool::new(false),
            version: AtomicU8::new(0),
            states: LinkStates::default(),
            stop,
        }
    }

    /// The state that a feature keeps for this link, by its type. It is made at the first call and lives as long as the link.
    pub(super) fn state<T: Any + Default + Send + Sync>(&self) -> &T {
        self.states.get()
    }

    /// Whether the peer's hello has arrived on any connection of this link.
    pub(super) fn is_greeted(&self) -> bool {
        self.features.load(Ordering::Acquire) != 0
    }

    /// Follows the address at which the peer is to be dialed.
    pub(super) fn watch_address(&self) -> watch::Receiver<Option<String>> {
        self.address.subscribe()
    }

    /// Waits for [`Link::hurry`].
    pub(super) async fn hurried(&self) {
        self.hurried.notified().await;
    }

    /// Waits for [`Link::wake_control`].
    pub(super) async fn control_woken(&self) {
        self.control_wake.notified().await;
    }

    /// Waits for [`Link::stop`].
    pub(super) async fn stopped(&self) {
        self.stop.cancelled().await;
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

    /// Whether publishers wait for a queue to the peer.
    pub(super) fn is_congested(&self) -> bool {
        self.outbox.congestion.is_on() || self.queue.congestion.is_on()
    }

    /// What the peer is able to do. False when it no longer takes frames that the outbox may hold.
    pub(super) fn note_features(&self, features: u64) -> bool {
        let before = self.features.swap(features, Ordering::AcqRel);
        (before & !features) & BUFFERED_FEATURES == 0
    }

    /// Whether sessions can move between the peer and this node, as far as it has said what it is able to do.
    pub(super) fn may_move_sessions(&self) -> bool {
        self.version().is_none() || self.features.load(Ordering::Acquire) & FEATURE_SESSIONS != 0
    }

    /// Whether the persistent sessions of the peer return with it.
    pub(super) fn keeps_sessions(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_DISK != 0
    }

    /// The same, as far as the peer has said what it is able to do.
    pub(super) fn may_keep_sessions(&self) -> bool {
        self.version().is_none() || self.keeps_sessions()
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

    /// Whether the peer says what it remembers of this node, as far as it has said what it is able to do.
    pub(super) fn may_remember(&self) -> bool {
        self.version().is_none() || self.features.load(Ordering::Acquire) & FEATURE_PAST != 0
    }

    /// Whether the peer keeps sessions for those to whom they belong.
    fn knows_owners(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_OWNERS != 0
    }

    /// A frame about sessions as the peer's release understands it.
    fn in_its_words(&self, frame: SessionFrame) -> SessionFrame {
        match frame {
            SessionFrame::Req { request, client, clean, joins, epoch, .. } if !self.knows_owners() => {
                SessionFrame::Req { request, client, clean, joins, epoch, by: Applicant::Unsaid }
            }
            frame => frame,
        }
    }

    /// Whether the peer takes part in the flock's retained messages.
    ///
    /// False until its hello has arrived.
    pub(super) fn knows_retained(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_RETAINED != 0
    }

    /// Whether the peer keeps only the retained messages that were published there.
    pub(super) fn keeps_own_retained(&self) -> bool {
        self.features.load(Ordering::Acquire) & FEATURE_FETCH != 0
    }

    pub(super) fn note_ahead(&self) {
        self.is_ahead.store(true, Ordering::Release);
    }

    /// Whether this life of the peer has sent times that are not kept.
    pub(super) fn is_ahead(&self) -> bool {
        self.is_ahead.load(Ordering::Acquire)
    }

    /// The goodbye is on its way.
    pub(super) fn said_bye(&self) {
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

    pub(super) fn set_taken(&self, numbering: u64, through: u64) {
        *self.taken.lock() = Some((numbering, through));
    }

    /// A connection was made on which both ends speak this protocol version.
    pub(super) fn agreed_on(&self, version: u8) {
        self.version.store(version, Ordering::Relaxed);
    }

    /// The protocol version that both ends have agreed on; `None` as long as they never met.
    pub(super) fn version(&self) -> Option<u8> {
        Some(self.version.load(Ordering::Relaxed)).filter(|version| 0 < *version)
    }

    pub(super) fn life(&self) -> CancellationToken {
        self.life.lock().child_token()
    }

    /// Takes the place of the connection of this kind that the peer dialed before.
    pub(super) fn take_place(&self, kind: StreamKind) -> CancellationToken {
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
    pub(super) async fn take_received(&self, numbering: u64) -> OwnedMutexGuard<Received> {
        let mut received = Arc::clone(&self.received).lock_owned().await;
        if received.numbering != numbering {
            *received = Received { numbering, through: 0 };
        }
        received
    }
}
