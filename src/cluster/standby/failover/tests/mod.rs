//! Runs each machine through all orders of a few events, in a cluster of an owner and two other nodes.

mod adoption;
mod fencing;
mod rejoin;
mod vote;

use flockmq_mqtt::log_position::LogPosition;

use crate::node_id::NodeId;
use crate::standby::seal::{Seal, SealStage};

const OWNER: NodeId = NodeId::new(1);
const PEERS: [NodeId; 2] = [NodeId::new(2), NodeId::new(3)];
const INCARNATION: u64 = 7;

/// One path through a tree of choices: at each level, the index that is taken and the number of options.
#[derive(Default)]
struct Choices {
    path: Vec<(usize, usize)>,
    depth: usize,
}

impl Choices {
    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        if self.depth == self.path.len() {
            self.path.push((0, options.len()));
        }
        self.depth += 1;
        options[self.path[self.depth - 1].0]
    }
}

impl Drop for Choices {
    fn drop(&mut self) {
        #[expect(clippy::print_stderr, reason = "names the order that has failed")]
        if std::thread::panicking() {
            eprintln!("choices: {:?}", self.path);
        }
    }
}

/// Runs a scenario once for each combination of its choices, of which there must be at least `runs_min`.
fn explore(runs_min: usize, mut scenario: impl FnMut(&mut Choices)) {
    let mut choices = Choices::default();
    for runs in 1.. {
        choices.depth = 0;
        scenario(&mut choices);
        while choices.path.pop_if(|(index, count)| *index + 1 == *count).is_some() {}
        let Some((index, _)) = choices.path.last_mut() else {
            return assert!(runs_min <= runs, "only {runs} orders");
        };
        *index += 1;
    }
}

fn seal(adopter: NodeId, seq: u64, number: u64) -> Seal {
    let position = LogPosition { incarnation: INCARNATION, seq };
    Seal { owner: OWNER, position, adopter, adopter_life: 1, number, stage: SealStage::Adopting }
}
