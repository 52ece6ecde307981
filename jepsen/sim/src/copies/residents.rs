//! The clients that wait at the nodes of a large flock's fault. Left to chance, most of its nodes have no session.

use std::iter::repeat_n;

use rand::RngExt as _;

use super::World;
use crate::history::NodeAt;

/// The residents of the fault's node, and those of the other end of a stalled link.
const AT_VICTIM: usize = 4;
const AT_NEIGHBOUR: usize = 2;
/// The size of a flock from which a run may have a crowd, and the share of such runs. Smaller flocks need larger crowds.
const CROWD_NODES_MIN: usize = 16;
const RUNS_WITH_CROWDS: f64 = 0.5;
/// The size of a crowd times the number of peers. A node shares its flush markers from 512 on.
const CROWD_QUESTIONS: usize = 768;

/// The places of the first messengers until the fault.
pub struct Residents {
    /// All nodes. The fault hits the first.
    pub nodes: Vec<NodeAt>,
    /// The node of each resident, by its number.
    pub homes: Vec<NodeAt>,
    /// The number of the first residents, which share a node and leave it together.
    pub crowd: usize,
}

impl World {
    pub(super) fn draw_residents(&mut self) -> Residents {
        let nodes = self.shuffled_nodes();
        let has_crowd = CROWD_NODES_MIN <= nodes.len() && self.rng.random_bool(RUNS_WITH_CROWDS);
        let crowd = if has_crowd { CROWD_QUESTIONS / (nodes.len() - 1) } else { 0 };
        let mut homes = vec![nodes[self.rng.random_range(0..2_usize)]; crowd];
        homes.extend(repeat_n(nodes[0], AT_VICTIM).chain(repeat_n(nodes[1], AT_NEIGHBOUR)));
        Residents { nodes, homes, crowd }
    }

    /// Lets the residents move. The crowd does so in the next step.
    pub(super) fn release_residents(&mut self, residents: &Residents) {
        let now = self.now();
        self.messengers.iter_mut().for_each(|messenger| messenger.set_home(None));
        for messenger in &mut self.messengers[..residents.crowd] {
            let node = messenger.stay_away(now, now);
            messenger.journal.note(now, None, format!("leaves node{node} with the crowd"));
        }
    }
}
