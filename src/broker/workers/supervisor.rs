//! The task that decides which workers run on this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flockmq_cluster::{PeerStanding, PeerState};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::workers::{Event, EventKind};
use tokio_util::sync::CancellationToken;

use super::flock::{FlockView, signal};
use super::placement::Whereabouts;
use super::runner::Runner;
use super::spread::Spread;
use super::{WorkerHost, Workers};
use crate::capture::{ConfiguredBridge, ConfiguredWorker};
use crate::clients::{Burst, Client};

/// The interval between looks at the workers of configured bridges.
const TICK: Duration = Duration::from_millis(50);
/// The interval at which peers are reminded of a session that they should fetch.
const SLOW_TICK: Duration = Duration::from_millis(500);
/// The shortest time between two starts of a worker on this node.
const START_PAUSE: Duration = Duration::from_millis(500);

/// A bridge's worker with a longer queue is not moved for the sake of an even spread.
const SPREAD_QUEUE_MAX: usize = 1_000;

/// Starts and stops the runners of this node.
pub(super) struct Supervisor {
    workers: Arc<Workers>,
    host: Arc<dyn WorkerHost>,
    tasks: Tasks,
    watches: BTreeMap<ClientId, Watch>,
    /// The peers that have been live, and have not been reported as down or seen to leave.
    peers: Vec<PeerStanding>,
    spread: Spread,
}

/// The supervisor's memory of one worker.
struct Watch {
    bridge: Arc<ConfiguredBridge>,
    number: u16,
    whereabouts: Whereabouts,
    /// The time since which `whereabouts` has not changed.
    since: Instant,
    run: Option<Run>,
    /// Cancelled when the latest fetch of the dead letters has ended.
    fetched: Option<CancellationToken>,
    /// Whether the peers are told to refuse messages.
    is_signalled_full: bool,
}

/// The handle of the latest runner.
struct Run {
    began: Instant,
    stop: CancellationToken,
    ended: CancellationToken,
}

impl Supervisor {
    pub(super) fn new(workers: Arc<Workers>, host: Arc<dyn WorkerHost>, tasks: Tasks) -> Self {
        Self { workers, host, tasks, watches: BTreeMap::new(), peers: Vec::new(), spread: Spread::default() }
    }

    pub(super) async fn run(mut self) {
        let (workers, mut slow_at) = (Arc::clone(&self.workers), clock::now());
        loop {
            let now = clock::now();
            let is_slow_tick = slow_at <= now;
            if is_slow_tick {
                slow_at = now + SLOW_TICK;
            }
            self.follow_configuration(now);
            if self.watches.is_empty() {
                self.peers.clear();
            } else if workers
                .context
                .cluster
                .as_ref()
                .is_none_or(|it| it.has_retained() || it.membership().is_draining())
            {
                self.look(now, &FlockView::new(&workers.context, &workers.capture), is_slow_tick);
            }
            tokio::select! {
                () = tokio::time::sleep(TICK), if !self.watches.is_empty() => {}
                () = workers.changed.notified() => {}
                () = self.tasks.stopping().cancelled() => return,
            }
        }
    }

    /// Stops the runners of bridges that were changed or removed. A successor is watched once its predecessor has ended.
    fn follow_configuration(&mut self, now: Instant) {
        let bridges = self.workers.capture.bridges();
        self.watches.retain(|_, watch| {
            if bridges.iter().any(|it| Arc::ptr_eq(it, &watch.bridge)) {
                return true;
            }
            watch.run.iter().for_each(|run| run.stop.cancel());
            let is_running = watch.is_running();
            if !is_running && watch.is_signalled_full {
                signal(&self.workers.context, &watch.worker().address.full, false);
            }
            is_running
        });
        for bridge in bridges.iter() {
            for ConfiguredWorker { address, .. } in &bridge.workers {
                self.watches.entry(address.client_id().clone()).or_insert_with(|| Watch {
                    bridge: Arc::clone(bridge),
                    number: address.number,
                    whereabouts: Whereabouts::Moving,
                    since: now,
                    run: None,
                    fetched: None,
                    is_signalled_full: false,
                });
            }
        }
    }

    fn look(&mut self, now: Instant, flock: &FlockView<'_>, is_slow_tick: bool) {
        let Workers { context, clients, .. } = &*self.workers;
        let is_draining = context.cluster.as_ref().is_some_and(|it| it.membership().is_draining());
        let may_start = !is_draining && !clients.is_stopping() && !context.holds_workers();
        for watch in self.watches.values_mut() {
            let whereabouts = flock.whereabouts(&watch.bridge, &watch.worker().address);
            let has_changed = std::mem::replace(&mut watch.whereabouts, whereabouts) != whereabouts;
            // The first node's head start begins when the restore ends.
            if has_changed || context.backup_watch.is_closed() {
                watch.since = now;
            }
            watch.share_fullness(&self.workers, flock);
            if is_slow_tick {
                watch.remind_peers(&self.workers, flock, is_draining);
            }
            let runner = |watch: &Watch| Runner {
                workers: Arc::clone(&self.workers),
                host: Arc::clone(&self.host),
                tasks: self.tasks.clone(),
                bridge: Arc::clone(&watch.bridge),
                address: watch.worker().address.clone(),
            };
            if is_slow_tick && may_start && watch.lacks_dead_letters(&self.workers, flock) {
                let (stop, ended) = (self.tasks.stopping().child_token(), CancellationToken::new());
                self.tasks
                    .spawn("worker", runner(watch).fetch_dead_letters(stop, ended.clone().drop_guard()));
                watch.fetched = Some(ended);
            }
            if context.holds_workers() {
                watch.run.iter().for_each(|run| run.stop.cancel());
            } else if may_start && watch.is_due(now, &self.workers, flock) {
                if whereabouts == Whereabouts::Missing && !flock.peers.is_empty() {
                    self.workers.capture.queues.begin(&watch.worker().address);
                    continue;
                }
                let (stop, ended) = (self.tasks.stopping().child_token(), CancellationToken::new());
                self.tasks.spawn("worker", runner(watch).run(stop.clone(), ended.clone().drop_guard()));
                watch.run = Some(Run { began: now, stop, ended });
            }
        }
        self.report_dead_peers(now, flock);
        if is_slow_tick && may_start {
            self.spread_out(now, flock);
        }
    }

    /// Gives one worker to a peer, if this node has more than its share.
    fn spread_out(&mut self, now: Instant, flock: &FlockView<'_>) {
        let Some(me) = flock.me().filter(|_| !flock.peers.is_empty()) else { return };
        let (queues, bridges) = (&self.workers.capture.queues, self.workers.capture.bridges());
        let movable = |number: usize| {
            let bridge = bridges.get(number).filter(|it| !it.bridge.is_local())?;
            bridge.workers.iter().find(|ConfiguredWorker { address, .. }| {
                // The queue of a stream is its contents.
                let is_short = |it: Arc<Client>| {
                    bridge.is_stream() || it.state.lock().session.pending() <= SPREAD_QUEUE_MAX
                };
                flock.whereabouts(bridge, address) == Whereabouts::Here
                    && !queues.is_subscribed(&address.pinned)
                    && queues.find(address).is_some_and(is_short)
            })
        };
        let layout = bridges.iter().map(|bridge| flock.counts(bridge)).collect();
        if let Some((bridge, to)) = self.spread.look(now, me, layout, |bridge| movable(bridge).is_some())
            && let Some(worker) = movable(bridge)
        {
            self.workers.hand_over_to(to, worker);
        }
    }

    /// Raises `node_down` for each peer that has ended without a goodbye, for the bridges in which this node is first.
    fn report_dead_peers(&mut self, now: Instant, flock: &FlockView<'_>) {
        let Workers { context, capture, .. } = &*self.workers;
        for known in std::mem::take(&mut self.peers) {
            let same = flock.peers.iter().find(|it| (it.id, it.incarnation) == (known.id, known.incarnation));
            match same.map(|it| it.state) {
                Some(PeerState::Live | PeerState::Left) => {}
                Some(PeerState::Joining | PeerState::Suspect) => self.peers.push(known),
                Some(PeerState::Down) | None => {
                    let mut bridges = capture.bridges().to_vec();
                    bridges.retain(|bridge| {
                        let mut witnesses = flock.candidates(bridge);
                        witnesses.retain(|peer| *peer != known.id);
                        flock.is_first(&bridge.worker_for(None).address, &witnesses)
                    });
                    let unix_ns = context.events.next_ns();
                    let event =
                        Event { kind: EventKind::NodeDown, unix_ns, node: known.name, ..Event::default() };
                    let (_transaction, mut burst) = (context.transaction(), Burst::default());
                    capture.copy_event(now, &bridges, event, &mut burst);
                    burst.flush(context);
                }
            }
        }
        self.peers.extend(flock.peers.iter().filter(|it| it.state == PeerState::Live).cloned());
    }
}

impl Watch {
    fn worker(&self) -> &ConfiguredWorker {
        &self.bridge.workers[usize::from(self.number)]
    }

    fn is_running(&self) -> bool {
        self.run.as_ref().is_some_and(|run| !run.ended.is_cancelled())
    }

    /// Whether this node should connect the worker now.
    fn is_due(&self, now: Instant, workers: &Workers, flock: &FlockView<'_>) -> bool {
        let (address, queues) = (&self.worker().address, &workers.capture.queues);
        let pause = match self.whereabouts {
            Whereabouts::Moving | Whereabouts::Elsewhere => return false,
            // Two nodes must not take the session from each other in quick succession.
            Whereabouts::Doubled => self.bridge.bridge.settings().retry_delay_max,
            _ => START_PAUSE,
        };
        if self.is_running() || self.run.as_ref().is_some_and(|run| now - run.began < pause) {
            return false;
        }
        // A second session must not do the work of a paused one.
        let is_second = matches!(self.whereabouts, Whereabouts::Away | Whereabouts::Doubled);
        let is_paused = queues.is_subscribed(&address.paused)
            || (is_second && !queues.holders(&address.paused).is_empty());
        let patience = self.whereabouts.patience(flock.is_first(address, &flock.candidates(&self.bridge)));
        !is_paused && patience.is_some_and(|patience| self.since + patience <= now)
    }

    /// Whether the worker is here, and only a peer has its dead letters.
    fn lacks_dead_letters(&self, workers: &Workers, flock: &FlockView<'_>) -> bool {
        let letters = &self.worker().dead_letters;
        self.whereabouts == Whereabouts::Here
            && self.fetched.as_ref().is_none_or(CancellationToken::is_cancelled)
            && workers.capture.queues.find(letters).is_none()
            && !flock.present_holders(&letters.queue).is_empty()
    }

    /// Tells the peers whether a queue here is full, and learns the same from them.
    fn share_fullness(&mut self, workers: &Workers, flock: &FlockView<'_>) {
        if !self.bridge.never_drops() {
            return;
        }
        let ConfiguredWorker { address, is_full, .. } = self.worker();
        let client = workers.capture.queues.find(address);
        let is_full_here = client.is_some_and(|it| self.bridge.is_refusing(&it.state.lock().session));
        if is_full_here != self.is_signalled_full {
            signal(&workers.context, &address.full, is_full_here);
        }
        // The last word of a silent node holds until another has the session.
        if self.whereabouts != Whereabouts::Away {
            is_full
                .store(is_full_here || !flock.present_holders(&address.full).is_empty(), Ordering::Relaxed);
        }
        self.is_signalled_full = is_full_here;
    }

    /// Has a doubled session merged, and that of a draining node fetched.
    fn remind_peers(&self, workers: &Workers, flock: &FlockView<'_>, is_draining: bool) {
        let (Some(cluster), address) = (&workers.context.cluster, &self.worker().address) else { return };
        let letters = self.worker().dead_letters.client_id();
        if workers.clients.has_session(letters)
            && !flock.present_holders(&self.worker().dead_letters.queue).is_empty()
            && !cluster.standby().has_unused(letters)
        {
            cluster.takeover().announce_session(letters);
        }
        match self.whereabouts {
            Whereabouts::Here | Whereabouts::Provisional if is_draining => {
                _ = workers.hand_over(flock, &self.bridge, self.worker())
            }
            // The owner of an adopted session fetches it in its own time.
            Whereabouts::Doubled if !cluster.standby().has_unused(address.client_id()) => {
                cluster.takeover().announce_session(address.client_id());
            }
            _ => {}
        }
    }
}
