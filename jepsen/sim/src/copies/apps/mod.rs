//! Ordinary applications: clean sessions, QoS 0, no Will, and packets that wait for no acknowledgement.
//!
//! They rely on what a single broker gives: while two connections stay open, no message between them is missing or out
//! of order. This module runs the clients, and `check` judges what they have recorded.

mod check;
mod dashboard;
mod requests;
mod source;

use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Packet, PacketId, PubAck, Publish, Qos, ReasonCode};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

pub use self::check::Demands;
use self::dashboard::{Dashboard, Kind};
use self::requests::Requests;
use self::source::Source;
use super::World;
use super::dialer::Dialer;
use super::journal::Journal;
use super::machine::Machine;
use super::messenger::Step;
use crate::history::NodeAt;
use crate::line::subscribe_packet;

const SOURCES: usize = 4;
/// The nodes that have a dashboard with a clean session.
const WATCHED_NODES: usize = 4;
/// The share of runs in which a dashboard on a slow line subscribes to more retained messages than its outbox holds.
const WITH_SLOW_LINE: f64 = 0.25;
/// The value of `mqtt.max_outbox_bytes` in runs with one fault.
pub const OUTBOX_BYTES_MAX: usize = 128 << 10;
const ARCHIVE_MESSAGES: usize = 48;
const ARCHIVE_MESSAGE_BYTES: usize = 4 << 10;
/// The time after which a wait for convergence pauses the requests.
const REQUESTS_PAUSE_AFTER: Duration = Duration::from_secs(10);

/// All applications of a run.
pub struct Apps {
    rng: SmallRng,
    sources: Vec<Source>,
    dashboards: Vec<Dashboard>,
    requests: Option<Requests>,
    /// The time from which no request is sent.
    requests_until: Duration,
    pub demands: Demands,
    /// The start of the first fault.
    disturbed_at: Option<Duration>,
}

impl Apps {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(seed ^ 0xA995),
            sources: Vec::new(),
            dashboards: Vec::new(),
            requests: None,
            requests_until: Duration::MAX,
            demands: Demands::default(),
            disturbed_at: None,
        }
    }

    fn dialers(&self) -> impl Iterator<Item = &Dialer> {
        let sources = self.sources.iter().map(|source| &source.dialer);
        let dashboards = self.dashboards.iter().map(|dashboard| &dashboard.dialer);
        sources.chain(dashboards).chain(self.requests.iter().flat_map(Requests::dialers))
    }

    pub fn sessions(&self) -> usize {
        self.dialers().filter(|dialer| dialer.has_session()).count()
    }

    pub fn journals(&self) -> impl Iterator<Item = &Journal> {
        self.dialers().map(|dialer| &dialer.journal)
    }

    pub fn on_fault(&mut self, now: Duration) {
        self.disturbed_at.get_or_insert(now);
    }

    /// Notes that a node dies now, and has reached no peer since `silent_since`.
    pub fn on_died(&mut self, node: NodeAt, silent_since: Duration) {
        self.sources.iter_mut().for_each(|source| source.on_died(node, silent_since));
    }

    /// Notes that a node ends now, and will restart with its disk.
    pub fn on_stored(&mut self, node: NodeAt) {
        self.sources.iter_mut().for_each(|source| source.on_stored(node));
    }

    /// Notes that a node has been cut off from its peers since `began`.
    pub fn on_cut_healed(&mut self, node: NodeAt, began: Duration) {
        self.sources.iter_mut().for_each(|source| source.on_cut_healed(node, began));
    }

    /// Goes on as far as it can without waiting. With `reconnects_in_place`, the sources also lose their connections while
    /// they must stay with their nodes.
    pub fn step(
        &mut self,
        step: Step,
        reconnects_in_place: bool,
        machines: &[Arc<Machine>],
    ) -> Result<(), String> {
        for source in &mut self.sources {
            source.step(step, reconnects_in_place, machines, &mut self.rng)?;
        }
        for dashboard in &mut self.dashboards {
            dashboard.step(step, machines, &mut self.rng)?;
        }
        let may_request = step.now < self.requests_until;
        self.requests
            .iter_mut()
            .try_for_each(|requests| requests.step(step, may_request, machines, &mut self.rng))
    }

    fn are_served(&self) -> Result<(), String> {
        self.dialers().try_for_each(Dialer::is_served)?;
        self.dashboards.iter().try_for_each(Dashboard::is_subscribed)
    }
}

impl World {
    /// Connects the applications. The dashboards come first, so that they see each Will.
    pub(super) fn add_apps(&mut self, may_have_slow_line: bool) -> Result<(), String> {
        let (nodes, apps) = (self.machines.len(), &mut self.apps);
        let mut kinds = Vec::from_iter((0..nodes.min(WATCHED_NODES)).map(|node| (Kind::Clean, node)));
        kinds.extend([Kind::Persistent, Kind::Expiring].map(|kind| (kind, apps.rng.random_range(0..nodes))));
        apps.dashboards =
            (0..).zip(kinds).map(|(number, (kind, node))| Dashboard::new(number, kind, node)).collect();
        self.wait("the dashboards", |world| world.apps.are_served())?;

        let apps = &mut self.apps;
        apps.sources =
            (0..SOURCES).map(|number| Source::new(number, apps.rng.random_range(0..nodes))).collect();
        apps.requests = Some(Requests::new(nodes, &mut apps.rng));
        self.wait("the sources", |world| world.apps.are_served())?;
        if may_have_slow_line && self.apps.rng.random_bool(WITH_SLOW_LINE) {
            self.add_slow_dashboard()?;
        }
        Ok(())
    }

    /// Waits until replication is complete and all nodes have converged. Each request adds a route, and in a large cluster
    /// gossip rarely confirms one everywhere before the next comes. So the requests pause if the wait is long.
    pub(super) fn wait_for_copies(&mut self, what: &str) -> Result<Duration, String> {
        self.apps.requests_until = self.now() + REQUESTS_PAUSE_AFTER;
        let waited = self.wait(what, Self::has_all_copies);
        self.apps.requests_until = Duration::MAX;
        waited
    }

    fn add_slow_dashboard(&mut self) -> Result<(), String> {
        let (now, writer) = (self.now(), &self.apps.sources[0].dialer);
        for number in 0..ARCHIVE_MESSAGES {
            let (topic, payload) = (format!("archive/{number}"), [0; ARCHIVE_MESSAGE_BYTES]);
            writer.send(now, &Packet::Publish(Publish { retain: true, ..Publish::new(&topic, &payload) }));
        }
        let dashboard = Dashboard::new(self.apps.dashboards.len(), Kind::Slow, writer.node);
        self.pass(Duration::from_millis(50))?;
        self.apps.dashboards.push(dashboard);
        self.wait("the slow dashboard", |world| world.apps.are_served()).map(drop)
    }

    /// Waits until the promise holds. The applications must have stopped publishing.
    pub(super) fn check_apps(&mut self) -> Result<(), String> {
        if self.apps.sources.is_empty() {
            return Ok(());
        }
        self.wait("the applications", |world| world.apps.are_served().and_then(|()| world.apps.check()))?;
        self.wait_retained("lamp/#", |world, node, retained| world.apps.compare_lamps(node, retained))?;
        // A repeated Will comes late.
        self.apps.check()
    }
}

fn subscribe(dialer: &Dialer, now: Duration, filters: &[&str], qos: Qos) {
    let packet_id = PacketId::new(1).expect("above 0");
    dialer.send(now, &subscribe_packet(packet_id, filters, qos));
}

fn acknowledge(dialer: &Dialer, now: Duration, publish: &Publish<'_>) {
    if let Some(id) = publish.packet_id {
        dialer.send(now, &Packet::PubAck(PubAck::new(id, ReasonCode::Success)));
    }
}

/// The numbers in a payload.
fn numbers(payload: &[u8]) -> Vec<usize> {
    String::from_utf8_lossy(payload).split(' ').filter_map(|word| word.parse().ok()).collect()
}
