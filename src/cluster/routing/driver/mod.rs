//! Route replication: sends this node's routes, tracks their acknowledgements and applies the routes of other
//! nodes.

mod anti_entropy;
mod interest;
mod outgoing;
pub(crate) mod stream;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::{Notify, oneshot};

use self::stream::RouteLink;
use super::offline_interest::OfflineInterest;
use super::suback_barrier::{Done, Reach};
use super::sync::{self, AntiEntropy};
use super::table::{Applied, Delta, Digest, PackedSnapshot, RouteKey, RouteRef, Routes};
use crate::context::Context;
use crate::feature::Feature;
use crate::frame::Kinds;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::settings::SubackMode;

/// Number of routes loaded per slice, which takes less than a millisecond.
const LOAD_SLICE: usize = 1_024;
/// The size of a flock from which pushes are paced, and the frames that they may then take on all links together.
const PACED_NODES_MIN: usize = 16;
const PUSHED_FRAMES_PER_TICK: u32 = 80;
/// Keeps the pause between two pushes well below `cluster.suback_timeout`.
const PUSHES_PER_TIMEOUT_MIN: u32 = 10;
/// Ticks for which a lag is left to pushes, before routes are pulled.
const LAG_GRACE_TICKS: u32 = 10;

/// Owns the route table, and keeps it equal on all nodes.
pub struct RoutingDriver {
    /// For the callbacks and tasks that this driver starts.
    this: Weak<Self>,
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routes: RwLock<Routes>,
    /// Locked after the peers and before `routes`.
    sync: Mutex<AntiEntropy>,
    /// The offline interest of peers that have left.
    offline: ArcSwap<OfflineInterest>,
    /// Set for good before the table or the offline interest first names a peer.
    has_known_peers: AtomicBool,
    sync_changed: Notify,
    sweep_wanted: Notify,
    push_wanted: Notify,
    /// The peers that the lag metric has a series for.
    shown_lags: Mutex<BTreeSet<String>>,
}

impl RoutingDriver {
    pub(crate) fn new(context: &Arc<Context>, membership: &Arc<MembershipDriver>) -> Arc<Self> {
        let me = context.me();
        let lag_grace = LAG_GRACE_TICKS * context.settings.tick();
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routes: RwLock::new(Routes::new(
                me,
                context.identity.incarnation,
                context.settings.route_log_max,
            )),
            sync: Mutex::new(AntiEntropy::new(me, sync::Settings { lag_grace, ..sync::Settings::default() })),
            offline: ArcSwap::default(),
            has_known_peers: AtomicBool::new(false),
            sync_changed: Notify::default(),
            sweep_wanted: Notify::default(),
            push_wanted: Notify::default(),
            shown_lags: Mutex::default(),
        })
    }

    /// The route table, locked for reading.
    pub(crate) fn table(&self) -> RwLockReadGuard<'_, Routes> {
        self.routes.read()
    }

    /// Whether any lookup can find a peer.
    #[inline]
    pub(crate) fn has_known_peers(&self) -> bool {
        self.has_known_peers.load(Ordering::SeqCst)
    }

    /// Advertises a route to this node. Returns the route log position that a peer must reach to know it.
    /// Idempotent.
    pub fn advertise(&self, key: &RouteKey) -> LogPosition {
        let position = self.routes.write().advertise(key);
        self.push();
        position
    }

    /// Takes an advertised route back.
    pub fn withdraw(&self, key: &RouteKey) {
        self.routes.write().withdraw(key);
        self.push();
    }

    /// Has the links send this node's latest changes.
    pub(crate) fn push(&self) {
        if self.context.links.by_index().len() < PACED_NODES_MIN {
            self.context.links.wake_control();
        } else {
            self.push_wanted.notify_one();
        }
    }

    /// Paces the pushes of a large flock, until the cluster stops. A push costs a frame and an acknowledgement for each
    /// peer, so the changes that closely follow one share the next. A link that writes another frame sends them first.
    pub(crate) async fn run_pushes(&self) {
        let Context { settings, links, stop, .. } = &*self.context;
        while stop.run_until_cancelled(self.push_wanted.notified()).await.is_some() {
            links.wake_control();
            let pause = settings.tick() * links.by_index().len() as u32 / PUSHED_FRAMES_PER_TICK;
            tokio::time::sleep(pause.min(settings.suback_timeout / PUSHES_PER_TIMEOUT_MIN)).await;
        }
    }

    /// The current position of this node's route log.
    #[must_use]
    pub fn position(&self) -> LogPosition {
        self.own_digest().position
    }

    pub(crate) fn own_digest(&self) -> Digest {
        let routes = self.routes.read();
        let nothing = Digest { position: routes.own_position(), count: 0, hash: 0 };
        routes.digest(self.context.me()).unwrap_or(nothing)
    }

    /// Calls `done` once: when every live peer has acknowledged `position`, or after the SUBACK timeout; at
    /// once when no peer is live or SUBACKs wait for nobody. No lock of the cluster is held meanwhile.
    pub fn reach(&self, position: LogPosition, done: Done) {
        if self.context.settings.suback == SubackMode::Local || seeded_bugs::has(Bug::EarlySuback) {
            done(Reach::default());
            return;
        }
        self.membership.reach_peers(position, done);
    }

    /// The peer has this node's routes up to `position`.
    pub(crate) fn on_route_ack(&self, peer: NodeId, position: LogPosition) {
        let ours = self.routes.read().own_position();
        self.membership.on_acked(peer, position, ours);
    }

    /// Handles a peer's restart with a new incarnation.
    pub(crate) fn on_peer_restarted(&self, peer: NodeId, incarnation: u64) {
        self.routes.write().on_incarnation(peer, incarnation);
        self.set_live(peer, true);
    }

    /// Drops the routes of a node's lives up to `floor`.
    pub(crate) fn forget_lives(&self, peer: NodeId, floor: u64) {
        self.change_routes(peer, |routes| routes.forget_lives(peer, floor));
    }

    /// Masks or unmasks a peer's routes, and keeps the table of links by index right.
    pub(crate) fn set_live(&self, peer: NodeId, live: bool) {
        self.has_known_peers.store(true, Ordering::SeqCst);
        let index = {
            let mut routes = self.routes.write();
            if !(live && seeded_bugs::has(Bug::MaskKept) && routes.index(peer).is_some()) {
                routes.set_live(peer, live);
            }
            routes.index(peer)
        };
        if live && let Some(index) = index {
            self.context.links.place(index, Some(self.context.links.get_or_create(peer)));
        }
    }

    /// Drops a peer's routes. They return only with its next incarnation or when it is seen alive again.
    pub(crate) fn drop_routes(&self, peer: NodeId) {
        self.change_routes(peer, |routes| {
            // Another node may get the index next, at once if there were no routes.
            if let Some(index) = routes.index(peer) {
                self.context.links.place(index, None);
            }
            routes.forget(peer);
        });
    }

    /// Drops all routes of a stopped node.
    pub(crate) fn free(&self) {
        let (life, log_max) = (self.context.identity.incarnation, self.context.settings.route_log_max);
        *self.routes.write() = Routes::new(self.context.me(), life, log_max);
        self.offline.store(Arc::default());
    }

    /// The peer asked for this node's routes and gets them.
    fn on_told(&self, peer: NodeId) {
        self.membership.change_peers(|peers, events| peers.on_told(peer, events));
    }

    /// Handles the peer's digest of its own routes.
    pub(crate) fn on_claim(&self, peer: NodeId, claim: Digest) {
        let have = self.routes.read().position(peer);
        self.membership.change_peers(|peers, events| {
            peers.on_claim(peer, claim);
            if let Some(have) = have {
                peers.on_applied(peer, have, events);
            }
        });
        self.sync.lock().on_digest(now(), peer, claim);
        self.sync_changed.notify_one();
    }

    /// Applies a delta of any owner's log, received by push, pull or gossip.
    fn on_delta(&self, delta: &Delta) {
        self.on_owner(delta.owner, delta.since.incarnation);
        let applied = self.change_routes(delta.owner, |routes| {
            let applied = routes.on_delta(delta);
            // Persist under the table's lock, so the store sees changes in the same order as the table.
            if matches!(applied, Applied::Advanced(_)) {
                self.note_wanted(delta);
            }
            applied
        });
        self.on_applied(delta.owner, applied);
    }

    /// Adds a route owner as a peer even if gossip no longer lists it. Otherwise no messages would be spooled
    /// for its sessions, and no operator could forget it.
    fn on_owner(&self, owner: NodeId, incarnation: u64) {
        let is_news = owner != self.context.me()
            && self.membership.with_peers(|peers| peers.get(owner).is_none())
            && !self.routes.read().is_forgotten(owner);
        if is_news {
            self.membership.change_peers(|peers, events| peers.on_owner(now(), owner, incarnation, events));
        }
    }

    /// Applies an owner's snapshot in slices, so the table is never locked for long. Loading must not be
    /// cancelled, so it runs in its own task.
    pub(crate) async fn on_snapshot(&self, snapshot: PackedSnapshot) {
        let Some(this) = self.this.upgrade() else { return };
        let (done, ended) = oneshot::channel();
        self.context.tasks.spawn("mesh-load", async move {
            let owner = snapshot.owner;
            let applied = this.load_routes(snapshot).await;
            this.on_applied(owner, applied);
            // The caller may have stopped waiting.
            let _ = done.send(());
        });
        // Fails only when the node is stopping.
        let _ = ended.await;
    }

    async fn load_routes(&self, snapshot: PackedSnapshot) -> Applied {
        let PackedSnapshot { owner, digest, blocks } = snapshot;
        self.on_owner(owner, digest.position.incarnation);
        let started = self.routes.write().start_load(owner, digest);
        let mut load = match started {
            Ok(load) => load,
            Err(refusal) => return refusal,
        };
        for block in blocks {
            let routes: Vec<RouteRef<'_>> = block.routes().collect();
            for slice in routes.chunks(LOAD_SLICE) {
                {
                    let mut table = self.routes.write();
                    slice.iter().for_each(|route| table.load_route(&mut load, *route));
                }
                self.note_all_wanted(owner, digest.position, slice);
                tokio::task::yield_now().await;
            }
            self.on_pull_progress(owner);
        }
        let applied = self.change_routes(owner, |routes| routes.finish_load(load));
        self.forget_wanted(owner, digest.position);
        applied
    }

    /// Changes an owner's routes and keeps the links consistent with the node indexes.
    fn change_routes<T>(&self, owner: NodeId, change: impl FnOnce(&mut Routes) -> T) -> T {
        self.has_known_peers.store(true, Ordering::SeqCst);
        let (result, is_sweeping) = {
            let mut routes = self.routes.write();
            let before = routes.index(owner);
            let result = change(&mut routes);
            let index = routes.index(owner);
            // Update under the lock, so no lookup returns an index without a link. The old index keeps its
            // link until it is swept, for lookups that have just returned it.
            if before != index
                && let Some(index) = index
                && let Some(link) = self.context.links.get(owner)
            {
                self.context.links.place(index, Some(link));
            }
            (result, routes.is_sweeping())
        };
        if is_sweeping {
            self.sweep_wanted.notify_one();
        }
        result
    }

    /// Removes orphaned routes one slice at a time until the cluster stops.
    pub(crate) async fn run_sweeps(&self) {
        loop {
            tokio::select! {
                () = self.sweep_wanted.notified() => {}
                () = self.context.stop.cancelled() => return,
            }
            while self.sweep() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Sweeps one slice. Returns true if more remain.
    fn sweep(&self) -> bool {
        let mut routes = self.routes.write();
        if let Some(free) = routes.sweep() {
            // Before another node can get the index.
            self.context.links.place(free, None);
        }
        routes.is_sweeping()
    }

    fn on_applied(&self, owner: NodeId, applied: Applied) {
        let position = match applied {
            Applied::Advanced(position) | Applied::Duplicate(position) => position,
            // Anti-entropy compares the peers' digests with the table, so a gap need not be reported.
            Applied::Gap { .. } | Applied::Stale | Applied::Own | Applied::Forgotten | Applied::Full => {
                return;
            }
        };
        self.membership.change_peers(|peers, events| peers.on_applied(owner, position, events));
        if matches!(applied, Applied::Advanced(_)) {
            self.on_pull_progress(owner);
            if let Some(link) = self.context.links.get(owner) {
                link.state::<RouteLink>().wake_answers();
            }
        }
    }
}

/// The control stream hands route frames to [`stream`] directly, since they travel in both directions and make up the greeting.
impl Feature for RoutingDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }
}
