//! Standbys: other nodes keep a replica of this node's session log, and adopt its sessions when it is gone.
//! docs/internals/standbys.md describes the steps and their reasons.

pub mod board;
pub mod driver;
pub mod frame;
mod host;
mod origins;
mod streams;

pub use host::{FillStep, Filler, StandbyHost};
pub use streams::{CopiesStatus, StandbyStatus};

use super::node_id::NodeId;
use super::stamp::Stamp;

/// The epoch of an adopted session: just below the original's, and different for each adopter.
///
/// The owner's own session therefore wins if the owner turns out to be alive, and so does every later CONNECT.
#[must_use]
pub fn adopted_epoch(epoch: Stamp, adopter: NodeId) -> Stamp {
    let step = 1 + u128::from(super::hash::ring_position(adopter) as u32);
    Stamp { node: NodeId::new(epoch.node.as_u128().saturating_sub(step)), ..epoch }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopted_epoch_is_below_the_original_and_above_every_earlier_time() {
        let [owner, one, other] = [1, 2, 3].map(|number| NodeId::new(number << 96));
        let epoch = Stamp { time: 7, node: owner };
        let (first, second) = (adopted_epoch(epoch, one), adopted_epoch(epoch, other));
        assert_ne!(first, second);
        for adopted in [first, second, adopted_epoch(first, other)] {
            assert!(Stamp { time: 6, node: other } < adopted && adopted < epoch, "{adopted:?}");
        }
    }
}
