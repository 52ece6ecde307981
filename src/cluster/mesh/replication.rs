//! Routes in both directions: the own ones and who has acknowledged them, and those of others.

use tokio::sync::oneshot;
use tracing::error;

use super::Mesh;
use crate::cluster::link::Pull;
use crate::cluster::node_id::NodeId;
use crate::cluster::reach::{Done, Ended, Reach};
use crate::cluster::routes::{Applied, Delta, Digest, RouteKey, Routes, Snapshot};
use crate::cluster::settings::SubackMode;
use crate::cluster::sync::Action;
use crate::log_position::LogPosition;
use crate::metrics::ReasonLabel;
use crate::net::clock::now;
use crate::seeded_bugs::{self, Bug};

/// Routes that are taken in at once: less than a millisecond of work.
const LOAD_SLICE: usize = 1_024;

impl Mesh {
    pub(in crate::cluster) fn advertise(&self, key: &RouteKey) -> LogPosition {
        let position = self.routes.write().advertise(key);
        self.wake_control();
        position
    }

    pub(in crate::cluster) fn withdraw(&self, key: &RouteKey) -> LogPosition {
        let position = self.routes.write().withdraw(key);
        self.wake_control();
        position
    }

    pub(in crate::cluster) fn wake_control(&self) {
        for link in self.by_index.load().iter().flatten() {
            link.wake_control();
        }
    }

    pub(in crate::cluster) fn reach(&self, position: LogPosition, done: Done) {
        if self.settings.suback == SubackMode::Local || seeded_bugs::has(Bug::EarlySuback) {
            done(Reach::default());
            return;
        }
        self.reach_peers(position, done);
    }

    /// The same, whatever SUBACKs wait for.
    pub(super) fn reach_peers(&self, position: LogPosition, done: Done) {
        let deadline = now() + self.settings.suback_timeout;
        let (ended, is_first) = {
            let barriers = &mut self.state.lock().barriers;
            let nobody_waited = barriers.deadline().is_none();
            let ended = barriers.wait(position, deadline, done);
            (ended, nobody_waited && barriers.deadline().is_some())
        };
        if is_first {
            self.barriers_changed.notify_one();
        }
        ended.run();
    }

    /// Ends barriers whose time is up, until the cluster stops.
    pub(in crate::cluster) async fn run_barrier_timer(&self) {
        loop {
            let deadline = self.state.lock().barriers.deadline();
            let sleep = async {
                match deadline {
                    Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = sleep => {
                    let ended = self.state.lock().barriers.on_timeout(now());
                    self.end(ended);
                }
                () = self.barriers_changed.notified() => {}
                () = self.stop.cancelled() => break,
            }
        }
        let ended = self.state.lock().barriers.finish_all();
        ended.run();
    }

    pub(super) fn end(&self, ended: Ended) {
        let incomplete = ended.incomplete() as u64;
        if 0 < incomplete {
            self.metrics.suback_timeouts.inc_by(incomplete);
        }
        ended.run();
    }

    /// The peer has this node's routes up to `position`.
    pub(in crate::cluster) fn on_route_ack(&self, peer: NodeId, position: LogPosition) {
        let ours = self.routes.read().own_position();
        let mut events = Vec::new();
        let ended = {
            let mut state = self.state.lock();
            state.peers.on_ack(peer, position, ours, &mut events);
            let mut ended = state.barriers.on_ack(peer, position);
            ended.append(state.on_events(&events));
            ended
        };
        self.end(ended);
        self.on_events(events);
    }

    /// The peer asked for this node's routes and gets them.
    pub(in crate::cluster) fn on_told(&self, peer: NodeId) {
        self.change_peers(|peers, events| peers.on_told(peer, events));
    }

    /// What the peer says of its own routes.
    pub(in crate::cluster) fn on_claim(&self, peer: NodeId, claim: Digest) {
        let have = self.routes.read().position(peer);
        self.change_peers(|peers, events| {
            peers.on_claim(peer, claim);
            if let Some(have) = have {
                peers.on_applied(peer, have, events);
            }
        });
        self.state.lock().sync.on_digest(now(), peer, claim);
        self.sync_changed.notify_one();
    }

    /// A piece of some owner's log arrived, whichever way.
    pub(in crate::cluster) fn on_delta(&self, delta: &Delta) {
        self.on_owner(delta.owner, delta.since.incarnation);
        let applied = self.change_routes(delta.owner, |routes| {
            let applied = routes.on_delta(delta);
            // With the lock of the table, so that the last word is the same here and there.
            if matches!(applied, Applied::Advanced(_)) {
                self.note_wanted(delta);
            }
            applied
        });
        self.on_applied(delta.owner, applied);
    }

    /// Others have routes of this node, so it is a peer, though gossip may have forgotten it: else nobody would keep what its
    /// sessions want, and nobody could have it forgotten.
    fn on_owner(&self, owner: NodeId, incarnation: u64) {
        let is_news = owner != self.me()
            && self.with_peers(|peers| peers.get(owner).is_none())
            && !self.routes.read().is_forgotten(owner);
        if is_news {
            self.change_peers(|peers, events| peers.on_owner(now(), owner, incarnation, events));
        }
    }

    /// A whole table of some owner arrived. It is taken in slices, so that nobody waits long for the table; that is not
    /// to be cancelled, so it goes on even if nobody waits for its end.
    pub(in crate::cluster) async fn on_snapshot(&self, snapshot: Snapshot) {
        let Some(this) = self.this.upgrade() else { return };
        let (done, ended) = oneshot::channel();
        self.tasks.spawn("mesh-load", async move {
            let applied = this.load_routes(&snapshot).await;
            this.on_applied(snapshot.owner, applied);
            // Whoever waited may be gone.
            let _ = done.send(());
        });
        // It ends early with the node only.
        let _ = ended.await;
    }

    async fn load_routes(&self, snapshot: &Snapshot) -> Applied {
        let (owner, digest) = (snapshot.owner, snapshot.digest());
        self.on_owner(owner, digest.position.incarnation);
        let started = self.routes.write().start_load(owner, digest);
        let mut load = match started {
            Ok(load) => load,
            Err(refusal) => return refusal,
        };
        for keys in snapshot.keys.chunks(LOAD_SLICE) {
            self.routes.write().load(&mut load, keys);
            self.note_all_wanted(snapshot, keys);
            self.on_pull_progress(owner);
            tokio::task::yield_now().await;
        }
        let applied = self.change_routes(owner, |routes| routes.finish_load(load));
        self.forget_wanted(owner, snapshot.position);
        applied
    }

    /// Changes what is known of an owner's routes. The links stay in step with the indexes of their nodes.
    pub(super) fn change_routes<T>(&self, owner: NodeId, change: impl FnOnce(&mut Routes) -> T) -> T {
        let (result, is_sweeping) = {
            let mut routes = self.routes.write();
            let before = routes.index(owner);
            let result = change(&mut routes);
            let index = routes.index(owner);
            // Under the lock, so that nobody finds the node by an index that has no link. The index of before keeps
            // its link until it is swept out, for whoever has just looked it up.
            if before != index
                && let Some(index) = index
                && let Some(link) = self.known_link(owner)
            {
                self.place_link(index, Some(link));
            }
            (result, routes.is_sweeping())
        };
        if is_sweeping {
            self.sweep_wanted.notify_one();
        }
        result
    }

    /// Takes out what nobody owns any more, a slice at a time, until the cluster stops.
    pub(in crate::cluster) async fn run_sweeps(&self) {
        loop {
            tokio::select! {
                () = self.sweep_wanted.notified() => {}
                () = self.stop.cancelled() => return,
            }
            while self.sweep() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// True when there is more.
    fn sweep(&self) -> bool {
        let mut routes = self.routes.write();
        if let Some(free) = routes.sweep() {
            // Before another node can get the index.
            self.place_link(free, None);
        }
        routes.is_sweeping()
    }

    pub(super) fn on_applied(&self, owner: NodeId, applied: Applied) {
        let position = match applied {
            Applied::Advanced(position) | Applied::Duplicate(position) => position,
            // Anti-entropy compares claims and table by itself, so a gap needs no message.
            Applied::Gap { .. } | Applied::Stale | Applied::Own | Applied::Forgotten | Applied::Full => {
                return;
            }
        };
        self.change_peers(|peers, events| peers.on_applied(owner, position, events));
        if matches!(applied, Applied::Advanced(_)) {
            self.on_pull_progress(owner);
            if let Some(link) = self.known_link(owner) {
                link.wake_answers();
            }
        }
    }

    /// A part of what was pulled arrived.
    pub(in crate::cluster) fn on_pull_progress(&self, owner: NodeId) {
        let mut state = self.state.lock();
        state.sync.on_progress(now(), owner);
        if state.sync.deadline().is_some() {
            self.sync_changed.notify_one();
        }
    }

    pub(in crate::cluster) fn on_pull_refused(&self, peer: NodeId, owner: NodeId) {
        self.state.lock().sync.on_refused(now(), peer, owner);
        self.sync_changed.notify_one();
    }

    /// Pulls what pushes lost, until the cluster stops.
    pub(in crate::cluster) async fn run_sync(&self) {
        loop {
            let deadline = self.state.lock().sync.deadline();
            let sleep = async {
                match deadline {
                    Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = sleep => self.look_for_lags(),
                () = self.sync_changed.notified() => {}
                () = self.stop.cancelled() => return,
            }
        }
    }

    pub(super) fn look_for_lags(&self) {
        let mut actions = Vec::new();
        {
            let mut state = self.state.lock();
            let routes = self.routes.read();
            state.sync.on_timeout(now(), &routes, &mut actions);
        }
        for Action::Pull { from, owner, since } in actions {
            let kind = if since.is_some() { "pull" } else { "digest" };
            self.metrics.cluster_repairs.get_or_create(&ReasonLabel { reason: kind }).inc();
            if since.is_none() {
                error!(owner = %owner.short(), "routes differ from their owner's at the same position");
                self.routes.write().doubt(owner);
            }
            if let Some(link) = self.known_link(from) {
                link.pull(Pull { owner, since });
            }
        }
    }
}
