//! Runs with a few clients and one fault, which is aimed at one rule. Elsewhere, birth messages and busy flows make the nodes do
//! for other reasons what that rule alone must make them do, or only one seed in thousands has the right timing.

mod flows;
mod leases;
mod retained;
mod sessions;
mod wills;

use std::time::Duration;

use flockmq_cluster::{Isolated, RaftSettings};
use flockmq_mqtt::codec::{Packet, PacketId, Qos, Will};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::dialer::Dialer;
use super::machine::Setup;
use super::{Mode, SETTLED_WITHIN, World};
use crate::entropy;
use crate::history::NodeAt;
use crate::line::subscribe_packet;
use crate::world::Outcome;

const TICK: Duration = Duration::from_millis(5);
/// The time in which a Will reaches its holders, and the nodes compare their retained messages at least once.
const COMPARED_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// A device vanishes during a fault.
    Will(wills::Fault),
    /// A node dies when it has published Wills, and only the subscriber's node has not received them.
    WillsInTransit,
    /// A device moves to a node that hears its old one by gossip, but has no link to it.
    UnlinkedOwner,
    /// A cut heals over a slow network, at about the time of the verdicts.
    SlowHeal,
    /// A cut heals for half of the peers first.
    UnevenHeal,
    /// A cut-off node returns after its standby has passed on some of its spooled messages.
    RelayedFlow,
    /// A node is fenced while the CONNACK of a new session waits.
    DiscardedConnack,
    /// A retained message waits in the socket of a paused node while a newer one is written elsewhere.
    StaleRetained,
    /// A repair through a third node overtakes the retained messages of a node that is then declared down for a moment.
    OvertakingRepair,
    /// Clients connect and subscribe elsewhere while a cut-off node still has its lease.
    RunningLease,
    /// The Raft leader pauses while one voter lacks its last entries.
    ShorterLog,
}

/// Seeds take these in turn.
const SCENARIOS: [Scenario; 13] = [
    Scenario::Will(wills::Fault::StallWithRetainedWill),
    Scenario::Will(wills::Fault::CutWithQos0Will),
    Scenario::Will(wills::Fault::CutWithCleanMember),
    Scenario::WillsInTransit,
    Scenario::SlowHeal,
    Scenario::UnevenHeal,
    Scenario::RelayedFlow,
    Scenario::DiscardedConnack,
    Scenario::StaleRetained,
    Scenario::RunningLease,
    Scenario::ShorterLog,
    Scenario::UnlinkedOwner,
    Scenario::OvertakingRepair,
];

/// Runs one seed. The calling thread must be fresh.
///
/// # Errors
///
/// An invariant was violated.
pub fn run(seed: u64) -> Result<Outcome, String> {
    entropy::seed(seed);
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x901E7);
    let scenario = SCENARIOS[seed as usize % SCENARIOS.len()];
    let setup = draw_setup(scenario, &mut rng);
    let mut world = World::with(seed, rng, setup, TICK);
    world.run_quiet(scenario).map_err(|problem| world.explain(seed, &problem))
}

fn draw_setup(scenario: Scenario, rng: &mut SmallRng) -> Setup {
    let mut setup = Setup::new(Mode::Quiet, 3);
    let closing_raft = RaftSettings { isolated: Isolated::Close, ..RaftSettings::default() };
    match scenario {
        // With four nodes, the subscriber's does not hold every Will.
        Scenario::WillsInTransit => setup.nodes = 4,
        Scenario::Will(_)
        | Scenario::UnlinkedOwner
        | Scenario::StaleRetained
        | Scenario::OvertakingRepair => {}
        Scenario::SlowHeal => setup.nodes = rng.random_range(2..=3),
        // With five nodes, both holders of a Will can lose sight of its owner and of each other.
        Scenario::UnevenHeal => setup.nodes = if rng.random_bool(0.5) { 3 } else { 5 },
        Scenario::RelayedFlow => match rng.random_range(0..3) {
            0 => setup.raft = Some(closing_raft),
            1 => setup.minority_wait = Duration::from_secs(60),
            _ => {}
        },
        Scenario::DiscardedConnack => match rng.random_bool(0.5) {
            true => setup.raft = Some(closing_raft),
            false => setup.minority_wait = Duration::from_secs(60),
        },
        Scenario::RunningLease | Scenario::ShorterLog => setup.raft = Some(closing_raft),
    }
    setup
}

/// A client that the world does not drive. It does not return after a close.
struct Client {
    dialer: Dialer,
    is_subscribed: bool,
    is_closed: bool,
    /// The flag of its last CONNACK.
    is_session_present: bool,
    payloads: Vec<Vec<u8>>,
    ping_responses: usize,
}

impl Client {
    fn new(name: &str, node: NodeAt, is_persistent: bool) -> Self {
        Self {
            dialer: Dialer::new(name.to_owned(), node, is_persistent),
            is_subscribed: false,
            is_closed: false,
            is_session_present: false,
            payloads: Vec::new(),
            ping_responses: 0,
        }
    }

    fn is_accepted(&self) -> bool {
        self.dialer.accepted_at.is_some()
    }

    fn subscribe(&self, now: Duration, filter: &str, qos: Qos) {
        let packet_id = PacketId::new(1).expect("above 0");
        self.dialer.send(now, &subscribe_packet(packet_id, &[filter], qos));
    }

    fn receive(&mut self, now: Duration) -> Result<(), String> {
        self.is_closed |= self.dialer.receive(now, |_, packet| match packet {
            Packet::ConnAck(answer) => self.is_session_present = answer.session_present,
            Packet::SubAck(_) => self.is_subscribed = true,
            Packet::Publish(publish) => self.payloads.push(publish.payload.to_vec()),
            Packet::PingResp => self.ping_responses += 1,
            _ => {}
        })?;
        Ok(())
    }
}

impl World {
    fn run_quiet(&mut self, scenario: Scenario) -> Result<Outcome, String> {
        self.wait_until_whole("the start")?;
        let mut nodes = self.shuffled_nodes();
        match scenario {
            Scenario::RelayedFlow => self.put_standby_last(&mut nodes),
            Scenario::ShorterLog => self.put_leader_first(&mut nodes)?,
            _ => {}
        }
        self.count_fault(&scenario, &nodes);
        match scenario {
            Scenario::Will(fault) => self.run_will(fault, &nodes),
            Scenario::WillsInTransit => self.run_wills_in_transit(&nodes),
            Scenario::UnlinkedOwner => self.run_unlinked_owner(&nodes),
            Scenario::SlowHeal => self.run_slow_heal(&nodes),
            Scenario::UnevenHeal => self.run_uneven_heal(&nodes),
            Scenario::RelayedFlow => self.run_relayed_flow(&nodes),
            Scenario::DiscardedConnack => self.run_discarded_connack(nodes[0]),
            Scenario::StaleRetained => self.run_stale_retained(&nodes),
            Scenario::OvertakingRepair => self.run_overtaking_repair(&nodes),
            Scenario::RunningLease => self.run_running_lease(&nodes),
            Scenario::ShorterLog => self.run_shorter_log(&nodes),
        }?;
        let healed_in = self.wait_until_whole("the copies after the fault")?;
        Ok(self.outcome(healed_in))
    }

    fn wait_until_whole(&mut self, what: &str) -> Result<Duration, String> {
        self.wait(what, |world| world.is_whole().and_then(|()| world.has_converged()))
    }

    fn put_standby_last(&self, nodes: &mut [NodeAt]) {
        let standbys = self.machines[nodes[0]].standbys(&self.machines);
        nodes[1..].sort_by_key(|node| standbys.contains(node));
    }

    fn put_leader_first(&self, nodes: &mut [NodeAt]) -> Result<(), String> {
        let leader = self.machines[0].raft_status()?.leader;
        nodes.sort_by_key(|node| Some(self.machines[*node].id()) != leader);
        Ok(())
    }

    /// Sends the client's CONNECT, and waits for its CONNACK.
    fn connect(&mut self, client: &mut Client, will: Option<Will<'_>>) -> Result<(), String> {
        client.dialer.dial(self.now(), &self.machines, will);
        self.wait_for(client, "a CONNACK", Client::is_accepted)
    }

    fn add_subscriber(&mut self, mut client: Client, filter: &str, qos: Qos) -> Result<Client, String> {
        self.connect(&mut client, None)?;
        client.subscribe(self.now(), filter, qos);
        self.wait_for(&mut client, "a SUBACK", |client| client.is_subscribed)?;
        Ok(client)
    }

    /// Lets time pass until the client has what it waits for.
    fn wait_for(
        &mut self,
        client: &mut Client,
        what: &str,
        is_done: impl Fn(&Client) -> bool,
    ) -> Result<(), String> {
        let until = self.now() + SETTLED_WITHIN;
        loop {
            client.receive(self.now())?;
            if is_done(client) {
                return Ok(());
            }
            if until < self.now() {
                return Err(format!("{} has waited in vain for {what}", client.dialer.name));
            }
            self.pass(TICK)?;
        }
    }

    /// An error if one of these clients, whose nodes had no fault, was closed.
    fn check_still_connected(&self, clients: &mut [Client]) -> Result<(), String> {
        for client in clients {
            client.receive(self.now())?;
            if client.is_closed {
                return Err(format!("the fault of another node has closed {}", client.dialer.name));
            }
        }
        Ok(())
    }

    fn draw_ms(&mut self, range: std::ops::RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }
}
