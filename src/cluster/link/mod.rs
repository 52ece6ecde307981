//! The link to one peer. Each node dials every other node twice, for a control stream and a data stream. A
//! node sends on the connections that it dialed and receives the answers on the same ones. The two directions
//! are therefore independent, and simultaneous dials need no tie-break.

mod channel;
pub(super) mod endpoint;
pub(super) mod handshake;
pub(super) mod invitation;
pub(super) mod probe;
pub(super) mod release;
pub(super) mod session_sender;
pub(super) mod socket;
mod states;
pub(super) mod stream;
pub(super) mod table;
mod transfer_budget;

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;

use self::channel::RecordError;
use self::handshake::StreamKind;
use self::session_sender::SessionSender;
use self::states::LinkStates;
use self::stream::StreamError;
use super::forwarding::peer_queue::PeerQueue;
use super::forwarding::queue::NeverSent;
use super::frame::FrameError;
use super::frame::feature_bits::{FEATURE_COPIED, FEATURE_DISK, FEATURE_FETCH, FEATURE_SESSIONS};
use super::node_id::NodeId;
use super::routing::snapshot::AssemblyError;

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
    #[error("a frame of kind {0} is unexpected here")]
    Misplaced(&'static str),
    #[error("the peer was silent for too long")]
    Silent,
    #[error("the control connection to the peer was reopened")]
    Outdated,
    #[error("buffered messages were dropped")]
    Cut,
    #[error("the disk has room again for the messages that the peer has spooled")]
    Refused,
    #[error(
        "the peer authenticated with a secret or certificate that this node no longer accepts: finish its rotation"
    )]
    Retired,
    #[error("this node was paused")]
    Paused,
    #[error("the peer's sessions have failed over, and it has not reconciled with their new owner")]
    Sealed,
}

impl LinkError {
    /// The metric label of a protocol violation by the peer; `None` for other failures.
    pub(super) fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Stream(StreamError::Record(RecordError)) => Some("mesh_record"),
            Self::Stream(_) | Self::Silent | Self::Outdated | Self::Cut | Self::Refused => None,
            Self::Paused | Self::Sealed => None,
            Self::Frame(_) | Self::Misplaced(_) => Some("mesh_frame"),
            Self::Snapshot(_) => Some("mesh_snapshot"),
            Self::Retired => Some("mesh_retired"),
            Self::Ack(_) => Some("mesh_ack"),
        }
    }
}

/// The receive position in the numbering of the peer's data stream. Kept across connections.
#[derive(Debug, Default)]
pub(super) struct Received {
    numbering: u64,
    pub(super) through: u64,
}

/// Everything between this node and one peer.
pub(super) struct Link {
    pub(super) peer: NodeId,
    pub(super) queue: Arc<PeerQueue>,
    /// Identifies the data stream's frame numbering, so the peer can tell when it starts over.
    numbering: u64,
    /// The address to dial; `None` while the peer must not be dialed.
    address: watch::Sender<Option<String>>,
    /// Cuts the dial backoff short because a client is waiting for the peer's answer.
    hurried: Notify,
    /// The start of the newest dialed control connection, and the end of the one before it.
    control_times: watch::Sender<(Option<Instant>, Option<Instant>)>,
    /// Wakes the control stream's writer when routes change or pulls are queued.
    control_wake: Notify,
    /// Whether the peer has sent timestamps that were rejected as too far ahead.
    is_ahead: AtomicBool,
    /// The feature bits from the peer's latest hello.
    features: AtomicU64,
    /// Cancels every connection to the peer's current incarnation.
    life: Mutex<CancellationToken>,
    /// The connections that the peer dialed: a newer one ends the one before.
    accepted: Mutex<[Option<CancellationToken>; 2]>,
    received: Arc<tokio::sync::Mutex<Received>>,
    /// A copy of `received` as of the last burst, readable without the connection's lock.
    taken: Mutex<Option<(u64, u64)>>,
    /// The session sender for the control stream that this node dials.
    pub(super) session_sender: SessionSender,
    said_bye: AtomicBool,
    /// The protocol version of the newest connection; 0 before the first.
    version: AtomicU8,
    states: LinkStates,
    stop: CancellationToken,
}

/// The `node.zone` that a link's peer has named.
#[derive(Default)]
struct Zone(Mutex<Option<Arc<str>>>);

impl Link {
    pub(super) fn zone(&self) -> Option<Arc<str>> {
        self.state::<Zone>().0.lock().clone()
    }

    pub(super) fn set_zone(&self, zone: Option<Arc<str>>) {
        *self.state::<Zone>().0.lock() = zone;
    }

    /// A link that is not dialed yet.
    pub(super) fn new(queue: Arc<PeerQueue>, numbering: u64, stop: CancellationToken) -> Self {
        Self {
            peer: queue.peer,
            queue,
            numbering,
            address: watch::Sender::new(None),
            hurried: Notify::new(),
            control_times: watch::Sender::default(),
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

    /// Records a new control connection, with the end of the one that it replaces.
    pub(super) fn on_control_made(&self, now: Instant, lost_at: Option<Instant>) {
        self.control_times.send_replace((Some(now), lost_at));
    }

    /// Waits until a control connection has been made after this time.
    pub(super) async fn control_made_since(&self, since: Instant) {
        // The sender lives in the link itself, so it cannot be gone.
        _ = self.control_times.subscribe().wait_for(|(made_at, _)| Some(since) < *made_at).await;
    }

    /// Waits until a control connection has ended after this time, and has been replaced.
    pub(super) async fn control_replaced_since(&self, since: Instant) {
        // The sender lives in the link itself, so it cannot be gone.
        _ = self.control_times.subscribe().wait_for(|(_, lost_at)| Some(since) < *lost_at).await;
    }

    /// Waits for [`Link::wake_control`].
    pub(super) async fn control_woken(&self) {
        self.control_wake.notified().await;
    }

    /// Waits for [`Link::stop`].
    pub(super) async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    /// Sets the address at which to dial the peer.
    pub(super) fn dial(&self, address: String) {
        self.address.send_if_modified(|known| {
            let is_new = known.as_ref() != Some(&address);
            *known = Some(address);
            is_new
        });
    }

    /// Redials the peer soon, regardless of the backoff.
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

    /// Records the feature bits of the peer's hello.
    pub(super) fn note_features(&self, features: u64) {
        self.features.store(features, Ordering::Release);
    }

    /// Whether the peer has announced this feature bit. False before the first handshake.
    pub(super) fn has(&self, bit: u64) -> bool {
        self.features.load(Ordering::Acquire) & bit != 0
    }

    /// Like [`Link::has`], but true before the first handshake.
    pub(super) fn may_have(&self, bit: u64) -> bool {
        self.version().is_none() || self.has(bit)
    }

    /// Whether the peer supports session takeover. Assumed true before the first handshake.
    pub(super) fn may_move_sessions(&self) -> bool {
        self.may_have(FEATURE_SESSIONS)
    }

    /// Whether the peer's persistent sessions survive its end: on its disk, or at a standby that has not yet taken its
    /// messages.
    pub(super) fn keeps_sessions(&self) -> bool {
        let awaits_adopter = || {
            !self.queue.is_adopted.load(Ordering::Acquire) || self.queue.read(|queue| !queue.spool.is_empty())
        };
        self.has(FEATURE_DISK) || self.has(FEATURE_COPIED) && awaits_adopter()
    }

    /// Whether the peer's persistent sessions survive its restart. Assumed true before the first handshake.
    pub(super) fn may_keep_sessions(&self) -> bool {
        self.version().is_none() || self.keeps_sessions()
    }

    /// Whether the peer keeps only the retained messages that were published there.
    pub(super) fn keeps_own_retained(&self) -> bool {
        self.has(FEATURE_FETCH)
    }

    pub(super) fn set_ahead(&self, is_ahead: bool) {
        self.is_ahead.store(is_ahead, Ordering::Release);
    }

    /// Whether the peer has sent timestamps that were rejected as too far ahead.
    pub(super) fn is_ahead(&self) -> bool {
        self.is_ahead.load(Ordering::Acquire)
    }

    /// Records that the goodbye frame has been sent.
    pub(super) fn said_bye(&self) {
        self.said_bye.store(true, Ordering::Release);
    }

    /// Whether the goodbye frame has been sent.
    pub(super) fn has_said_bye(&self) -> bool {
        self.said_bye.load(Ordering::Acquire)
    }

    /// The id of the frame numbering on the data stream to the peer.
    pub(super) fn numbering(&self) -> u64 {
        self.numbering
    }

    /// The receive position on the peer's data stream: its numbering, and the number of the last frame.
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

    /// Registers an accepted connection and cancels the previous one of the same kind.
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

    /// Locks the receive position. Waits for the previous data connection to release it, so frames are never
    /// processed out of order.
    pub(super) async fn take_received(&self, numbering: u64) -> OwnedMutexGuard<Received> {
        let mut received = Arc::clone(&self.received).lock_owned().await;
        if received.numbering != numbering {
            *received = Received { numbering, through: 0 };
        }
        received
    }
}
