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

/// The last batch that epochs tell from earlier ones. A million batches a second reach it after nine years.
const BATCHES_MAX: u64 = 1 << 48;

/// The epoch of an adopted session: just below the original's, and different for each adopter.
///
/// The owner's own session therefore wins if the owner turns out to be alive, and so does every later CONNECT. Between
/// two adopters the one whose replica goes `through` a later batch wins, because a merge keeps the winner's Packet
/// Identifiers.
#[must_use]
pub fn adopted_epoch(epoch: Stamp, adopter: NodeId, through: u64) -> Stamp {
    let lag = u128::from(BATCHES_MAX.saturating_sub(through));
    let step = 1 + (lag << u32::BITS) + u128::from(super::hash::ring_position(adopter) as u32);
    Stamp { node: NodeId::new(epoch.node.as_u128().saturating_sub(step)), ..epoch }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopted_epoch_is_below_the_original_and_above_every_earlier_time() {
        let [owner, one, other] = [1, 2, 3].map(|number| NodeId::new(number << 96));
        let epoch = Stamp { time: 7, node: owner };
        let (first, second) = (adopted_epoch(epoch, one, 5), adopted_epoch(epoch, other, 5));
        assert_ne!(first, second);
        for adopted in [first, second, adopted_epoch(first, other, 0), adopted_epoch(epoch, one, u64::MAX)] {
            assert!(Stamp { time: 6, node: other } < adopted && adopted < epoch, "{adopted:?}");
        }
    }

    #[test]
    fn longer_replica_gives_the_higher_epoch_at_any_adopter() {
        let [owner, one, other] = [1, 2, 3].map(|number| NodeId::new(number << 96));
        let epoch = Stamp { time: 7, node: owner };
        for (shorter, longer) in [(one, other), (other, one)] {
            assert!(adopted_epoch(epoch, shorter, 5) < adopted_epoch(epoch, longer, 6));
        }
    }
}
