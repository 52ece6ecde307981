//! A run in which an autoscaling group replaces its three machines four times, by others with new names and addresses. The nodes
//! wait for a majority for ever, so those that are gone must lose their votes.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::machine::Setup;
use super::messenger::{Manner, Messenger, Role};
use super::{MESSENGERS, Mode, World};
use crate::entropy;
use crate::history::NodeAt;
use crate::world::{Outcome, name};

const TICK: Duration = Duration::from_millis(8);
const GROUP_SIZE: usize = 3;
const REPLACEMENTS: usize = 4;
/// The time that the group leaves between two replacements, after replication is complete.
const COOLDOWN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A machine is destroyed, and then its successor starts.
    TerminateFirst,
    /// A machine is destroyed once its successor has joined.
    LaunchFirst,
    /// The last fault, after which the two remaining nodes must serve.
    Terminate,
}

/// Runs one seed. The calling thread must be fresh.
///
/// # Errors
///
/// An invariant was violated.
pub fn run(seed: u64) -> Result<Outcome, String> {
    entropy::seed(seed);
    let rng = SmallRng::seed_from_u64(seed ^ 0x5CA1E);
    let setup =
        Setup { minority_wait: Duration::MAX, ..Setup::new(Mode::Replacements, GROUP_SIZE + REPLACEMENTS) };
    let mut world = World::with(seed, rng, setup, TICK);
    world.run_replacements().map_err(|problem| world.explain(seed, &problem))
}

impl World {
    fn run_replacements(&mut self) -> Result<Outcome, String> {
        let spares = GROUP_SIZE..self.machines.len();
        for spare in spares.clone() {
            self.sim.crash(name(spare));
            self.machines[spare].set_off(true);
        }
        self.wait("the start", Self::has_all_copies)?;
        let role = Role::Ring { count: MESSENGERS, hears_all: false };
        self.messengers = (0..MESSENGERS).map(|number| Messenger::new(number, role)).collect();
        self.wait("the subscriptions", Self::is_everybody_connected)?;

        let mut group: Vec<NodeAt> = (0..GROUP_SIZE).collect();
        let mut healed_in = Duration::ZERO;
        for successor in spares {
            let victim = group.swap_remove(self.rng.random_range(0..GROUP_SIZE));
            group.push(successor);
            if self.rng.random_bool(0.5) {
                self.terminate(Fault::TerminateFirst, victim)?;
                self.launch(successor)?;
            } else {
                self.launch(successor)?;
                self.terminate(Fault::LaunchFirst, victim)?;
            }
            healed_in = healed_in.max(self.wait("the copies after a replacement", Self::has_all_copies)?);
            self.pass(COOLDOWN)?;
        }
        self.terminate(Fault::Terminate, group[0])?;
        self.wait("the copies after the last fault", Self::has_all_copies)?;
        self.manner = Manner::Settling;
        self.wait("the last messages", Self::is_everything_delivered)?;
        self.check_sessions()?;
        Ok(self.outcome(healed_in))
    }

    fn terminate(&mut self, fault: Fault, node: NodeAt) -> Result<(), String> {
        self.manner = Manner::Roaming;
        self.pass_up_to(500)?;
        self.count_fault(&fault, &[node]);
        self.crash(node, false);
        self.machines[node].set_off(true);
        self.pass_up_to(6_000)?;
        self.manner = Manner::Staying;
        Ok(())
    }

    fn launch(&mut self, node: NodeAt) -> Result<(), String> {
        self.machines[node].set_off(false);
        self.sim.bounce(name(node));
        self.journal.note(self.now(), None, format!("node{node} starts"));
        self.wait("the copies after a launch", Self::has_all_copies).map(drop)
    }
}
