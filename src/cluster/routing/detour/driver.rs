//! Waits for the peers that lack a route, and sends it to them through other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::frame::{DetourFrame, FEATURE_DETOUR};
use crate::context::Context;
use crate::feature::{ControlWriter, Feature};
use crate::frame::{ControlFrame, Kinds};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::{PEERS_MAX, PeerState, Peers};
use crate::node_id::NodeId;
use crate::routing::driver::RoutingDriver;
use crate::routing::suback_barrier::Reach;
use crate::settings::SubackMode;

/// Pause between two requests to a peer.
const PAUSE: Duration = Duration::from_millis(50);
/// Requests that go through one relay before the next has its turn. The first starts a pull, and later ones see its result.
const REQUESTS_PER_RELAY: usize = 4;
/// The limit of the wait, in multiples of `cluster.dead_after`. A silent peer is down long before.
const WAIT_FACTOR: u32 = 4;
/// Most subscriptions that wait. Further ones are unconfirmed at once.
const WAITING_MAX: usize = 1 << 17;

/// A peer that may have publishers has not acknowledged a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unconfirmed;

type Done = Box<dyn FnOnce(Result<Reach, Unconfirmed>) + Send>;

/// Confirms the routes of persistent sessions.
pub struct DetourDriver {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    waiting: Mutex<Vec<Waiting>>,
    has_waiting: Notify,
}

struct Waiting {
    position: LogPosition,
    until: Instant,
    /// `None` if the route only needs its detours.
    done: Option<Done>,
}

impl Waiting {
    fn end(self, outcome: Result<Reach, Unconfirmed>) {
        if let Some(done) = self.done {
            done(outcome);
        }
    }
}

/// A peer that may have publishers.
struct Standing {
    peer: NodeId,
    acked: LogPosition,
    is_live: bool,
    /// Whether it takes part in detours. An earlier release does not, and is not waited for.
    has_detours: bool,
}

/// The frames that wait for a link, by their two ends and kind. A newer frame replaces an older one.
#[derive(Default)]
struct Outgoing(Mutex<BTreeMap<(NodeId, NodeId, bool), DetourFrame>>);

impl DetourDriver {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            waiting: Mutex::default(),
            has_waiting: Notify::default(),
        })
    }

    /// Like [`RoutingDriver::reach`], except that a persistent session waits until each peer has acknowledged
    /// `position` or is down. The error says that the limit of this wait has come first.
    pub fn confirm(self: &Arc<Self>, position: LogPosition, is_persistent: bool, done: Done) {
        let settings = &self.context.settings;
        let is_strict = self.outwaits_timeout() && 1 < settings.copies;
        if !is_persistent
            || !is_strict
            || seeded_bugs::has(Bug::EarlySuback)
            || seeded_bugs::has(Bug::SubackTimesOut)
        {
            return self.routing.reach(position, Box::new(move |reach| done(Ok(reach))));
        }
        let (this, until) = (Arc::clone(self), now() + WAIT_FACTOR * settings.dead_after);
        self.routing
            .reach(position, Box::new(move |_| this.wait(Waiting { position, until, done: Some(done) })));
    }

    /// Drops `guard` once each peer has acknowledged `position` or is down, and at the latest at the limit of
    /// [`Self::confirm`]. Call after the SUBACK's own wait.
    #[doc(hidden)]
    pub fn keep_until_confirmed(&self, position: LogPosition, guard: impl Send + 'static) {
        let is_behind =
            |peers: &Peers| peers.iter().any(|(_, peer)| peer.acked < position && peer.may_have_publishers());
        if self.outwaits_timeout() && self.membership.with_peers(is_behind) {
            let until = now() + WAIT_FACTOR * self.context.settings.dead_after;
            self.wait(Waiting { position, until, done: Some(Box::new(move |_| drop(guard))) });
        }
    }

    /// Whether the operator has left the wait for routes to this node. An explicit setting keeps its meaning.
    fn outwaits_timeout(&self) -> bool {
        let settings = &self.context.settings;
        settings.suback == SubackMode::Reachable && settings.persistent_suback_waits
    }

    /// Sends the routes up to `position` around the links that have not delivered them, for a caller that waits by itself.
    pub(crate) fn hasten(&self, position: LogPosition) {
        if !seeded_bugs::has(Bug::SubackTimesOut) {
            self.wait(Waiting { position, until: now() + self.context.settings.dead_after, done: None });
        }
    }

    fn wait(&self, barrier: Waiting) {
        if let Some(reach) = confirmed(&self.standings(), barrier.position) {
            return barrier.end(Ok(reach));
        }
        let mut waiting = self.waiting.lock();
        if WAITING_MAX <= waiting.len() || self.context.stop.is_cancelled() {
            drop(waiting);
            return self.give_up(barrier);
        }
        waiting.push(barrier);
        self.has_waiting.notify_one();
    }

    fn give_up(&self, barrier: Waiting) {
        self.context.counters.subscriptions_unconfirmed.inc_by(barrier.done.is_some().into());
        barrier.end(Err(Unconfirmed));
    }

    fn standings(&self) -> Vec<Standing> {
        let mut standings: Vec<Standing> = self.membership.with_peers(|peers| {
            let serving = peers.iter().filter(|(_, it)| it.may_have_publishers());
            serving
                .map(|(peer, it)| Standing {
                    peer,
                    acked: it.acked,
                    is_live: it.state() == PeerState::Live,
                    has_detours: true,
                })
                .collect()
        });
        for it in &mut standings {
            it.has_detours = self.context.links.get(it.peer).is_none_or(|link| link.may_have(FEATURE_DETOUR));
        }
        standings
    }

    /// Ends the waits and repeats the requests, until the cluster stops.
    pub(crate) async fn run(&self) {
        let run = async {
            let mut round: usize = 0;
            loop {
                if self.waiting.lock().is_empty() {
                    self.has_waiting.notified().await;
                }
                self.on_round(round / REQUESTS_PER_RELAY);
                round = round.wrapping_add(1);
                tokio::time::sleep(PAUSE).await;
            }
        };
        self.context.stop.run_until_cancelled(run).await;
        let rest = std::mem::take(&mut *self.waiting.lock());
        rest.into_iter().for_each(|barrier| self.give_up(barrier));
    }

    fn on_round(&self, turn: usize) {
        // The barriers come first, so that none is judged by standings from before its route existed.
        let mut waiting = std::mem::take(&mut *self.waiting.lock());
        let (standings, now) = (self.standings(), now());
        let common =
            standings.iter().filter(|it| it.has_detours).map(|it| it.acked).min().unwrap_or(LogPosition::MAX);
        for barrier in waiting.extract_if(.., |it| it.position <= common || it.until <= now) {
            match confirmed(&standings, barrier.position) {
                Some(reach) => barrier.end(Ok(reach)),
                None => self.give_up(barrier),
            }
        }
        let Some(wanted) = waiting.iter().map(|it| it.position).max() else { return };
        self.waiting.lock().append(&mut waiting);
        for lagging in standings.iter().filter(|it| it.has_detours && it.acked < wanted) {
            let is_ahead = |it: &&Standing| it.has_detours && it.is_live && lagging.acked < it.acked;
            let relays: Vec<&Standing> = standings.iter().filter(is_ahead).collect();
            if let Some(relay) = relays.get(turn % relays.len().max(1)) {
                let (owner, peer) = (self.context.me(), lagging.peer);
                self.send(relay.peer, DetourFrame::RouteRequest { owner, peer, position: relay.acked });
            }
        }
    }

    fn send(&self, to: NodeId, frame: DetourFrame) {
        let Some(link) = self.context.links.get(to).filter(|link| link.has(FEATURE_DETOUR)) else { return };
        let ((from, end), is_request) = (frame.ends(), matches!(frame, DetourFrame::RouteRequest { .. }));
        let mut outgoing = link.state::<Outgoing>().0.lock();
        if outgoing.len() < 2 * PEERS_MAX {
            outgoing.insert((from, end, is_request), frame);
        }
        drop(outgoing);
        link.wake_control();
    }

    fn on_frame(&self, neighbour: NodeId, frame: DetourFrame) {
        let (from, to) = frame.ends();
        match frame {
            // Only the node that has written a frame can have it relayed, so none travels in a circle.
            _ if to != self.context.me() => {
                if from == neighbour {
                    self.send(to, frame);
                }
            }
            DetourFrame::RouteRequest { owner, peer, position: wanted } => {
                let position = self.routing.table().position(owner).unwrap_or(LogPosition::NONE);
                if position < wanted {
                    self.routing.pull_through(neighbour, owner, wanted);
                }
                let incarnation = self.context.identity.incarnation;
                self.send(neighbour, DetourFrame::RouteResponse { owner, peer, incarnation, position });
            }
            DetourFrame::RouteResponse { peer, incarnation, position, .. } => {
                if self
                    .membership
                    .with_peers(|peers| peers.get(peer).is_some_and(|it| it.incarnation == incarnation))
                {
                    self.routing.on_route_ack(peer, position);
                }
            }
        }
    }
}

/// The acknowledgements of a position; `None` while a peer that is waited for lacks it.
fn confirmed(standings: &[Standing], position: LogPosition) -> Option<Reach> {
    let acknowledged = standings.iter().filter(|it| position <= it.acked).count();
    let is_over = standings.iter().all(|it| position <= it.acked || !it.has_detours);
    is_over.then_some(Reach { peers: standings.len(), acknowledged })
}

impl Feature for DetourDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, _: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        self.on_frame(link.peer, DetourFrame::decode(kind, body)?);
        Ok(())
    }

    fn control_writer<'a>(&'a self, link: &'a Link, peer: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        (peer.features & FEATURE_DETOUR != 0).then(|| Box::new(link.state::<Outgoing>()) as _)
    }
}

impl ControlWriter for &Outgoing {
    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let frames = std::mem::take(&mut *self.0.lock());
        Ok(frames.into_values().try_for_each(|frame| frame.encode(out))?)
    }
}
