//! A run with a stream that stores the ring's messages. Faults hit the stream's node or a reader's.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;

use super::machine::Machine;
use super::messenger::Manner;
use super::reader::{Positions, Reader};
use super::{Fault, World};
use crate::history::NodeAt;

/// The share of faults that hit the stream's node. The others hit a reader's.
const AT_THE_STREAM: f64 = 0.6;

/// The readers of a run. Runs without a stream have none.
#[derive(Default)]
pub struct Readers {
    pub all: Vec<Reader>,
    positions: Positions,
    /// Whether two nodes may have written the stream at once. Order and positions are then not checked.
    was_split: bool,
}

impl Readers {
    /// Lets each reader go on as far as it can without waiting.
    pub fn step(
        &mut self,
        now: Duration,
        manner: Manner,
        machines: &[Arc<Machine>],
        rng: &mut SmallRng,
    ) -> Result<(), String> {
        for reader in &mut self.all {
            reader.step(now, manner, machines, (!self.was_split).then_some(&mut self.positions), rng)?;
        }
        Ok(())
    }
}

impl World {
    /// Adds a reader that begins at the earliest message. The first one is persistent and reads everything.
    pub(super) fn add_reader(&mut self) {
        let (number, rng) = (self.readers.all.len(), &mut self.rng);
        let is_persistent = number == 0 || rng.random_bool(0.7);
        let topic =
            self.messengers.choose(rng).filter(|_| 0 < number && rng.random_bool(0.4)).map(|it| it.topic());
        self.readers.all.push(Reader::new(number, is_persistent, topic, self.tick, rng));
    }

    /// The faults of such a run. Lost disks and drains are listed more than once, to make them likelier.
    pub(super) fn stream_faults(&self) -> Vec<Fault> {
        let mut kinds = [[Fault::Destroy; 4].as_slice(), &[Fault::Drain; 2]].concat();
        kinds.extend([Fault::DestroyAndForget, Fault::Leave, Fault::Pause, Fault::Isolate]);
        kinds.extend(
            [Fault::Crash, Fault::Crash, Fault::Blackout].into_iter().filter(|_| self.setup.has_disks),
        );
        kinds.extend((self.setup.copies == 3).then_some(Fault::DestroyTwo));
        kinds
    }

    /// Chooses the node for the next fault.
    pub(super) fn stream_victim(&mut self, fault: Fault) -> Result<NodeAt, String> {
        self.wait("the stream", |world| world.stream_node().map(drop))?;
        self.readers.was_split |= fault == Fault::Isolate;
        match self.readers.all.choose(&mut self.rng) {
            Some(reader) if !self.rng.random_bool(AT_THE_STREAM) => Ok(reader.node()),
            _ => {
                let node = self.stream_node()?;
                // A clean session waits for no standby, so it would see positions that die with the node.
                let mut reader = Reader::new(self.readers.all.len(), false, None, self.tick, &mut self.rng);
                reader.connect(self.sim.elapsed(), &self.machines, node);
                self.readers.all.push(reader);
                self.pass_up_to(500)?;
                Ok(node)
            }
        }
    }

    /// An error unless exactly one node serves the stream.
    pub(super) fn stream_node(&self) -> Result<NodeAt, String> {
        let nodes: Vec<NodeAt> =
            (0..self.machines.len()).filter(|node| self.machines[*node].serves_stream()).collect();
        match nodes[..] {
            [node] => Ok(node),
            _ => Err(format!("the nodes {nodes:?} serve the stream")),
        }
    }
}
