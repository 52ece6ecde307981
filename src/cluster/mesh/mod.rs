//! The cluster's state and what each event does to it. Its methods do not wait: links, listener and ticker
//! call them, and none calls out while it holds a lock.

mod bans;
mod congestion;
mod directory;
mod drain;
mod groups;
mod handout;
mod links;
mod past;
mod peering;
mod publishers;
mod questions;
mod readiness;
mod replication;
mod retained;
mod sessions;
mod spools;
mod stamps;
mod upkeep;
mod wills;

use self::publishers::PublishOrder;
pub(in crate::cluster) use self::retained::is_fetch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::Inbound;
use super::absent::OfflineInterest;
use super::depot::PeerQueue;
use super::directory::Directory;
use super::fence::FlushMarkers;
use super::groups::{SharedDeliveries, States};
use super::link::{Credentials, Link};
use super::node_id::{NodeId, first_number};
use super::outbox::Claim;
use super::past::Past;
use super::peers::Peers;
use super::pulse::Pulse;
use super::questions::{OpenQueries, QueryHandler};
use super::reach::SubackBarriers;
use super::retained::Repair;
#[cfg(test)]
use super::routes;
use super::routes::{Digest, Routes};
use super::settings::{Identity, Settings};
use super::stamp::StampClock;
use super::sync::{self, AntiEntropy};
use super::takeover::{Claimed, Takeover, Ticket};
use super::twins::Renewal;
use super::wills::Wills;
use crate::message::MessageId;
use crate::metrics::{Account, Metrics, Place, ReasonLabel};
use crate::net::clock::now;
use crate::tasks::Tasks;

/// The pause between two warnings about strangers.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// Everything that the links share.
///
/// Where two locks are held at once, the order is `state`, then `routes`.
pub(in crate::cluster) struct Mesh {
    /// For the tasks that this spawns.
    this: Weak<Mesh>,
    pub(in crate::cluster) settings: Settings,
    pub(in crate::cluster) identity: Identity,
    pub(in crate::cluster) credentials: Credentials,
    pub(in crate::cluster) metrics: Arc<Metrics>,
    pub(in crate::cluster) tasks: Tasks,
    /// Cancelled when this cluster stops, also without the rest of the node.
    pub(in crate::cluster) stop: CancellationToken,
    pub(in crate::cluster) inbound: OnceLock<Arc<dyn Inbound>>,
    pub(in crate::cluster) routes: RwLock<Routes>,
    state: Mutex<State>,
    /// Orders what this node writes among what it has heard of.
    stamps: StampClock,
    /// Held alone.
    repair: Mutex<Repair>,
    links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
    /// The same links by the route table's index of the node, for the hot path.
    by_index: ArcSwap<Vec<Option<Arc<Link>>>>,
    /// Peers that have left and are to get messages when they are back.
    pub(in crate::cluster) absent: ArcSwap<OfflineInterest>,
    /// What peers have to keep, and what this node has to keep for them. It outlives links.
    depots: Mutex<BTreeMap<NodeId, Arc<PeerQueue>>>,
    /// Queues to peers that publishers wait for.
    congested: Arc<AtomicUsize>,
    /// Numbers the messages that peers have to keep.
    entrusted_seq: AtomicU64,
    barriers_changed: Notify,
    sync_changed: Notify,
    sweep_wanted: Notify,
    message_seq: AtomicU64,
    /// How the members of shared subscriptions stand. Held alone.
    groups: Mutex<States>,
    /// Held while a frame is put into an outbox, else alone.
    orders: Mutex<SharedDeliveries>,
    /// Of what is in `orders`. Locked only with that.
    orders_account: Mutex<Account>,
    orders_returned: Notify,
    /// What clients have published that may come to another node.
    publish_order: PublishOrder,
    /// Numbers the questions of new subscriptions for retained messages.
    fetch_seq: AtomicU64,
    takeover: Mutex<Takeover>,
    /// Held alone.
    pulse: Mutex<Pulse>,
    /// Who waits for a claim. Locked after `takeover` where both are.
    claimants: Mutex<BTreeMap<Ticket, oneshot::Sender<Claimed>>>,
    fences: Mutex<FlushMarkers>,
    /// Peers that were missing and are being asked whether they have sent everything that they had kept.
    hearing: Mutex<BTreeSet<NodeId>>,
    /// Locked after `takeover` where both are.
    directory: Mutex<Directory>,
    /// When a peer last let a claim wait in vain.
    unanswered_at: Mutex<Option<Instant>>,
    wills: Mutex<Wills>,
    /// Held alone.
    questions: Mutex<OpenQueries>,
    /// Answers those of peers.
    pub(in crate::cluster) answerer: OnceLock<Arc<dyn QueryHandler>>,
    /// Rounds so far.
    rounds: AtomicU64,
    warned_at: Mutex<Option<Instant>>,
    /// The peers that the lag metric has a series for.
    shown_lags: Mutex<BTreeSet<String>>,
    /// Names that several nodes had at the last round.
    shared_names: Mutex<BTreeSet<String>>,
    /// Where another process runs with this node's identity.
    pub(in crate::cluster) twin: Mutex<Option<String>>,
    /// How the node has to start anew, once it has to.
    pub(in crate::cluster) renewal: watch::Sender<Option<Renewal>>,
    past: Mutex<Past>,
    /// When this life was heard of first.
    born_at: Instant,
    started_at: OnceLock<Instant>,
    membership_started: AtomicBool,
    is_draining: AtomicBool,
    is_leaving: AtomicBool,
    /// The cluster says that this life of this node is over.
    is_forgotten: AtomicBool,
    was_ready: AtomicBool,
}

/// See [`Mesh::held`].
#[cfg(test)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Held {
    pub(in crate::cluster) routes: routes::Held,
    /// Positions of owners' logs that peers were heard to have.
    pub(in crate::cluster) positions: usize,
    pub(in crate::cluster) barriers: usize,
    pub(in crate::cluster) pulls: usize,
}

/// What changes together.
struct State {
    peers: Peers,
    barriers: SubackBarriers,
    sync: AntiEntropy,
}

impl Mesh {
    pub(in crate::cluster) fn new(
        settings: Settings,
        identity: Identity,
        credentials: Credentials,
        tasks: Tasks,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        let (me, incarnation) = (identity.id, identity.incarnation);
        let state = State {
            peers: Peers::new(me, settings.dead_after, settings.autoclean, settings.gossip_interval),
            barriers: SubackBarriers::default(),
            sync: AntiEntropy::new(me, sync::Settings::default()),
        };
        let past = Past::new(settings.data_of, settings.data_until_ms);
        let first_number = first_number(incarnation);
        let orders = SharedDeliveries::new(first_number, settings.link_buffer_bytes);
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            routes: RwLock::new(Routes::new(me, incarnation, settings.route_log_max)),
            stop: tasks.stopping().child_token(),
            stamps: StampClock::new(me),
            takeover: Mutex::new(Takeover::new(settings.session_timeout, incarnation)),
            pulse: Mutex::new(Pulse::new(now())),
            claimants: Mutex::default(),
            fences: Mutex::new(FlushMarkers::new(incarnation)),
            hearing: Mutex::default(),
            directory: Mutex::new(Directory::new(
                me,
                settings.directory_nodes_min,
                settings.session_timeout / directory::ANSWERS_PER_TIMEOUT,
                first_number,
            )),
            unanswered_at: Mutex::default(),
            wills: Mutex::new(Wills::new(me, settings.held_will_bytes_max, first_number)),
            questions: Mutex::new(OpenQueries::new(first_number)),
            answerer: OnceLock::new(),
            settings,
            identity,
            credentials,
            metrics: Arc::clone(&metrics),
            tasks,
            inbound: OnceLock::new(),
            state: Mutex::new(state),
            repair: Mutex::new(Repair::new(first_number, retained::ASK_ENTRIES_MAX)),
            links: Mutex::new(BTreeMap::new()),
            by_index: ArcSwap::default(),
            absent: ArcSwap::default(),
            depots: Mutex::default(),
            congested: Arc::default(),
            entrusted_seq: AtomicU64::new(0),
            barriers_changed: Notify::new(),
            sync_changed: Notify::new(),
            sweep_wanted: Notify::new(),
            message_seq: AtomicU64::new(0),
            groups: Mutex::new(States::new(me)),
            orders: Mutex::new(orders),
            orders_account: Mutex::new(Account::new(&metrics, Place::Orders)),
            orders_returned: Notify::new(),
            publish_order: PublishOrder::default(),
            fetch_seq: AtomicU64::new(first_number),
            rounds: AtomicU64::new(0),
            warned_at: Mutex::default(),
            shown_lags: Mutex::default(),
            shared_names: Mutex::default(),
            twin: Mutex::default(),
            renewal: watch::Sender::default(),
            past: Mutex::new(past),
            born_at: now(),
            started_at: OnceLock::new(),
            membership_started: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            is_forgotten: AtomicBool::new(false),
            was_ready: AtomicBool::new(false),
        })
    }

    pub(in crate::cluster) fn me(&self) -> NodeId {
        self.identity.id
    }

    /// Counts something that was refused.
    pub(in crate::cluster) fn count_rejected(&self, reason: &'static str) {
        self.metrics.cluster_rejected.get_or_create(&ReasonLabel { reason }).inc();
    }

    /// Whether it is time for another warning about strangers; they decide how often they come.
    pub(in crate::cluster) fn may_warn(&self) -> bool {
        let now = now();
        let mut warned_at = self.warned_at.lock();
        let may = warned_at.is_none_or(|last| WARNING_PAUSE <= now.saturating_duration_since(last));
        if may {
            *warned_at = Some(now);
        }
        may
    }

    pub(in crate::cluster) fn own_digest(&self) -> Digest {
        let routes = self.routes.read();
        let nothing = Digest { position: routes.own_position(), count: 0, hash: 0 };
        routes.digest(self.me()).unwrap_or(nothing)
    }

    pub(in crate::cluster) fn name_message(&self) -> MessageId {
        let Identity { id, incarnation, .. } = &self.identity;
        MessageId { node: id.as_u128(), incarnation: *incarnation, seq: self.next_message_seq() }
    }

    pub(in crate::cluster) fn next_message_seq(&self) -> u64 {
        self.message_seq.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Messages to a peer that it has not acknowledged.
    pub(in crate::cluster) fn unacked(&self, peer: NodeId) -> u64 {
        let sent = self.known_link(peer).map_or(0, |link| link.outbox.with(|buffer| buffer.unacked()));
        sent + self.unsent(peer)
    }

    /// Begins to join the others. Whatever the node did before, such as reading its store, takes nothing off the time for
    /// that.
    pub(in crate::cluster) fn start_joining(&self) {
        self.started_at.get_or_init(now);
    }

    /// For how long this node has been there for the others.
    pub(in crate::cluster) fn age(&self) -> Duration {
        self.started_at.get().map_or(Duration::ZERO, |at| now().saturating_duration_since(*at))
    }

    /// The protocol version that is spoken with a peer, once there was a connection.
    pub(in crate::cluster) fn protocol(&self, peer: NodeId) -> Option<u8> {
        self.known_link(peer)?.version()
    }

    /// Whether a message with so many bytes of topic, and no more, finds no room on its way to a peer.
    pub(in crate::cluster) fn is_outbox_full(&self, peer: NodeId, topic_len: usize) -> bool {
        self.known_link(peer)
            .is_some_and(|link| !link.outbox.with(|buffer| buffer.has_room(topic_len, Claim::Rest)))
    }

    /// What it keeps of anything that comes and goes.
    #[cfg(test)]
    pub(in crate::cluster) fn held(&self) -> Held {
        let links: Vec<Arc<Link>> = self.links.lock().values().map(Arc::clone).collect();
        let state = self.state.lock();
        Held {
            routes: self.routes.read().held(),
            positions: state.peers.iter().map(|(_, peer)| peer.have.len()).sum::<usize>() + state.sync.held(),
            barriers: state.barriers.held(),
            pulls: links.iter().map(|link| link.pulls_held()).sum(),
        }
    }

    /// Runs a look at the peers.
    pub(in crate::cluster) fn with_peers<T>(&self, look: impl FnOnce(&Peers) -> T) -> T {
        look(&self.state.lock().peers)
    }
}
