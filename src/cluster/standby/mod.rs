//! Standbys: other nodes keep a replica of this node's session log, and adopt its sessions when it is gone.
//! docs/internals/standbys.md describes the steps and their reasons.

pub mod board;
mod contact;
pub mod driver;
mod failover;
pub mod frame;
mod host;
mod inherited;
mod location;
mod members;
mod origins;
mod redirects;
mod replica_file;
mod room;
mod seal;
mod streams;

use flockmq_mqtt::log_position::LogPosition;
pub use host::{FillStep, Filler, LocalMessages, RestartReason, StandbyHost};
pub use streams::{CopiesStatus, StandbyStatus};

use super::node_id::NodeId;
use super::stamp::Stamp;

/// The order among the nodes that adopt one owner, or could. The longer replica wins, and then the higher id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AdopterRank {
    /// The owner's incarnation, and the last batch of its log that the adopter has.
    position: LogPosition,
    adopter: NodeId,
}

impl AdopterRank {
    fn new(position: LogPosition, adopter: NodeId) -> Self {
        Self { position, adopter }
    }
}

/// The standbys' word on a session that a claim has not found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// A running node has it, so another claim will find it.
    Running,
    /// No node has it or its replica.
    Nowhere,
    /// A node that could have it has not answered in time.
    Unanswered,
}

/// The epoch of an adopted session: just below the original's, and different for each adopter.
///
/// The owner's own session therefore wins if the owner turns out to be alive, and so does every later CONNECT. Between
/// two adopters the one whose replica goes `through` a later batch wins, because a merge keeps the winner's Packet
/// Identifiers. Further adoptions of the same session take much smaller steps, which keep that order.
#[must_use]
pub fn adopted_epoch(epoch: Stamp, owner: NodeId, through: u64, adopter: NodeId) -> Stamp {
    // Two replicas are only a few batches apart, so the low bits tell them apart.
    let lag = u128::from(!through & 0x0fff_ffff);
    let lag = if epoch.node == owner { lag << 64 } else { lag << 32 };
    let step = 1 + lag + u128::from(super::hash::ring_position(adopter) as u32);
    Stamp { node: NodeId::new(epoch.node.as_u128().saturating_sub(step)), ..epoch }
}

/// Whether the connection with this epoch was made at `node`, although [`adopted_epoch`] may have lowered the epoch since.
///
/// Each failover subtracts less than 2^93 from the node's ID. IDs are 128 random bits, so no other node has one that close.
#[must_use]
pub fn was_connected_at(epoch: Stamp, node: NodeId) -> bool {
    const LOWERED_BY: std::ops::Range<u128> = 1 << 32..1 << 94;
    let distance = node.as_u128().checked_sub(epoch.node.as_u128());
    distance.is_some_and(|distance| distance == 0 || LOWERED_BY.contains(&distance))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: NodeId = NodeId::new(1 << 96);
    const ONE: NodeId = NodeId::new(2 << 96);
    const OTHER: NodeId = NodeId::new(3 << 96);
    const EPOCH: Stamp = Stamp { time: 7, node: OWNER };

    #[test]
    fn adopted_epoch_is_below_the_original_and_above_every_earlier_time() {
        let [first, second] = [ONE, OTHER].map(|adopter| adopted_epoch(EPOCH, OWNER, 5, adopter));
        assert_ne!(first, second);
        let again = adopted_epoch(first, ONE, 0, OTHER);
        for adopted in [first, second, again, adopted_epoch(EPOCH, OWNER, u64::MAX, ONE)] {
            assert!(Stamp { time: 6, node: OTHER } < adopted && adopted < EPOCH, "{adopted:?}");
        }
    }

    #[test]
    fn adopted_epoch_still_names_the_node_of_its_connection() {
        let once = adopted_epoch(EPOCH, OWNER, 5, ONE);
        for epoch in [EPOCH, once, adopted_epoch(once, ONE, 0, OTHER)] {
            assert_eq!([OWNER, ONE, OTHER].map(|node| was_connected_at(epoch, node)), [true, false, false]);
        }
    }

    #[test]
    fn longer_replica_gives_the_higher_epoch_even_if_its_adopter_dies() {
        for (one, other) in [(ONE, OTHER), (OTHER, ONE)] {
            let (shorter, longer) =
                (adopted_epoch(EPOCH, OWNER, 5, one), adopted_epoch(EPOCH, OWNER, 6, other));
            let again = adopted_epoch(longer, other, 0, one);
            assert!(shorter < again && again < adopted_epoch(longer, other, 1, one) && again < longer);
        }
    }
}
