//! The strategies of shared subscriptions. Pure: knows no clients and no links.

mod choose_member;
mod choose_node;

use super::settings::SharedStrategy;
pub(super) use choose_member::{Choice, MemberCandidate, Members, Turns};
pub(super) use choose_node::{Pick, lane, pick};

/// Turns that publishers take: those that meet at the same one share it.
const PUBLISHER_TURNS: usize = 16;

/// How one node chooses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chooser {
    pub(super) strategy: SharedStrategy,
    /// Makes the random and the hashed choices of this node its own.
    pub(super) seed: u64,
}

/// What a message brings to the choice.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessageKey<'a> {
    /// Client Identifier of the publisher.
    pub(super) publisher: &'a str,
    /// Its Topic Name.
    pub(super) topic: &'a str,
}

/// A number below `count`, from a random one.
fn below(random: u64, count: usize) -> usize {
    ((u128::from(random) * count as u128) >> 64) as usize
}

/// A number that looks random, from a seed and a number that does not: the finish of SplitMix64.
fn mix(seed: u64, number: u64) -> u64 {
    let mut bits = seed.wrapping_add((number.wrapping_add(1)).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
