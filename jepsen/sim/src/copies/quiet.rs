//! A run with one Will and no other traffic. Elsewhere, birth messages and flows at QoS 0 make the nodes do for other reasons
//! what this Will alone must make them do.

use std::time::Duration;

use flockmq_mqtt::codec::{Packet, PacketId, Qos, Will, WillProperties};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::dialer::Dialer;
use super::machine::Setup;
use super::{LOOK_PAUSE, Mode, SETTLED_WITHIN, World};
use crate::entropy;
use crate::history::NodeAt;
use crate::line::subscribe_packet;
use crate::world::{Outcome, name};

const TICK: Duration = Duration::from_millis(5);
const TOPIC: &str = "will/device";
/// The time in which the nodes compare their retained messages at least once.
const COMPARED_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A link of the device's node stalls, and its Will is the first retained message of its topic.
    StallWithRetainedWill,
    /// The subscriber's node is cut off, and the Will has QoS 0, which no spool keeps.
    CutWithQos0Will,
    /// The subscriber's node is cut off, and it is the only member of a group, with a clean session.
    CutWithCleanMember,
}

/// Seeds take these in turn.
const FAULTS: [Fault; 3] = [Fault::StallWithRetainedWill, Fault::CutWithQos0Will, Fault::CutWithCleanMember];

/// A subscriber of the Will.
struct Watcher {
    dialer: Dialer,
    is_subscribed: bool,
    wills: usize,
    is_closed: bool,
}

/// Runs one seed. The calling thread must be fresh.
///
/// # Errors
///
/// An invariant was violated.
pub fn run(seed: u64) -> Result<Outcome, String> {
    entropy::seed(seed);
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x901E7);
    // The other half of the seeds has a slow heal.
    let fault = FAULTS.get(seed as usize % (2 * FAULTS.len())).copied();
    let nodes = if fault.is_some() { 3 } else { rng.random_range(2..=3) };
    let mut world = World::with(seed, rng, Setup::new(Mode::Quiet, nodes), TICK);
    let outcome = match fault {
        Some(fault) => world.run_quiet(fault),
        None => world.run_slow_heal(),
    };
    outcome.map_err(|problem| world.explain(seed, &problem))
}

impl World {
    fn run_quiet(&mut self, fault: Fault) -> Result<Outcome, String> {
        self.wait("the start", Self::has_all_copies)?;
        let nodes = self.shuffled_nodes();
        let is_retained = fault == Fault::StallWithRetainedWill;
        let mut watcher = self.add_watcher(nodes[1], fault == Fault::CutWithCleanMember)?;
        let mut device = Dialer::new("device".to_owned(), nodes[0], false);
        let qos = if fault == Fault::CutWithQos0Will { Qos::AtMostOnce } else { Qos::AtLeastOnce };
        let will = Will {
            topic: TOPIC,
            payload: b"0",
            qos,
            retain: is_retained,
            properties: WillProperties::default(),
        };
        device.dial(self.now(), &self.machines, Some(will));
        self.poll("the device", |now| device.receive(now, |_, _| {}).map(|_| device.accepted_at.is_some()))?;
        self.pass(COMPARED_WITHIN)?;

        self.count_fault(&fault, &nodes);
        let set_fault = |world: &mut Self, is_on: bool| match (fault, is_on) {
            (Fault::StallWithRetainedWill, true) => world.sim.partition(name(nodes[0]), name(nodes[2])),
            (Fault::StallWithRetainedWill, false) => world.sim.repair(name(nodes[0]), name(nodes[2])),
            (Fault::CutWithQos0Will | Fault::CutWithCleanMember, _) => world.set_cut(nodes[1], is_on),
        };
        set_fault(self, true);
        self.pass_up_to(4_000)?;
        device.hang_up(self.now(), None, &mut self.rng);
        self.pass_up_to(4_000)?;
        set_fault(self, false);

        let healed_in = self.wait("the copies after the fault", Self::has_all_copies)?;
        self.poll("the Will, or the end of its subscriber's connection", |now| {
            watcher.receive(now).map(|()| 0 < watcher.wills || watcher.is_closed)
        })?;
        self.pass(COMPARED_WITHIN)?;
        self.wait_retained(TOPIC, |_, node, retained| match retained.contains_key(TOPIC) == is_retained {
            true => Ok(()),
            false => Err(format!("node{node} retains {retained:?}")),
        })?;
        Ok(self.outcome(healed_in))
    }

    fn add_watcher(&mut self, node: NodeAt, is_member: bool) -> Result<Watcher, String> {
        let mut dialer = Dialer::new("watcher".to_owned(), node, !is_member);
        dialer.dial(self.now(), &self.machines, None);
        let packet_id = PacketId::new(1).expect("above 0");
        let filter = if is_member { format!("$share/group/{TOPIC}") } else { TOPIC.to_owned() };
        dialer.send(self.now(), &subscribe_packet(packet_id, &[&filter], Qos::AtLeastOnce));
        let mut watcher = Watcher { dialer, is_subscribed: false, wills: 0, is_closed: false };
        self.poll("the subscription", |now| watcher.receive(now).map(|()| watcher.is_subscribed))?;
        Ok(watcher)
    }

    /// Lets time pass until a client that the world does not drive has what it waits for.
    fn poll(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(Duration) -> Result<bool, String>,
    ) -> Result<(), String> {
        let until = self.now() + SETTLED_WITHIN;
        while !is_done(self.now())? {
            if until < self.now() {
                return Err(format!("waited in vain for {what}"));
            }
            self.pass(LOOK_PAUSE)?;
        }
        Ok(())
    }
}

impl Watcher {
    fn receive(&mut self, now: Duration) -> Result<(), String> {
        self.is_closed |= self.dialer.receive(now, |_, packet| match packet {
            Packet::SubAck(_) => self.is_subscribed = true,
            Packet::Publish(_) => self.wills += 1,
            _ => {}
        })?;
        Ok(())
    }
}
