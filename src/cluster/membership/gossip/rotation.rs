//! The pace at which a node rotates through the lists that are too long for its gossip state. Sans-io.
//!
//! Every step changes that state, which then travels to every node. Lists that stay the same therefore rotate slowly.

use super::Advertised;

/// Rounds between two steps while nothing changes.
const CALM_ROUNDS: usize = 50;

/// The position of the rotation.
#[derive(Default)]
pub(super) struct Rotation {
    step: usize,
    last: Advertised,
    unchanged_rounds: usize,
}

impl Rotation {
    /// Returns the step for this round's advertisement.
    pub(super) fn on_round(&mut self, advertised: &Advertised) -> usize {
        self.unchanged_rounds += 1;
        if self.last != *advertised {
            self.last.clone_from(advertised);
            self.unchanged_rounds = 0;
        }
        // A step shows several entries, so each entry is shown several times after a change.
        let is_news = self.unchanged_rounds < (advertised.have.len() / 2).max(advertised.forgotten.len());
        let step = self.step;
        self.step += usize::from(is_news || self.unchanged_rounds.is_multiple_of(CALM_ROUNDS));
        step
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::log_position::LogPosition;

    use super::*;
    use crate::node_id::NodeId;

    #[test]
    fn lists_rotate_in_every_round_only_after_a_change() {
        let have = (0..40).map(|id| (NodeId::new(id), LogPosition::NONE)).collect();
        let (mut advertised, mut rotation) =
            (Advertised { have, ..Advertised::default() }, Rotation::default());
        let steps: Vec<usize> = (0..=3 * CALM_ROUNDS).map(|_| rotation.on_round(&advertised)).collect();
        assert_eq!((steps[20], steps[3 * CALM_ROUNDS]), (20, 22));
        advertised.summary = Some(1);
        let steps: Vec<usize> = (0..3).map(|_| rotation.on_round(&advertised)).collect();
        assert_eq!(steps, [23, 24, 25]);
    }
}
