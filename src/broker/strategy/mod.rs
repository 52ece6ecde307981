//! The strategies of shared subscriptions. Pure: knows no clients and no links.
//!
//! A message is assigned in two steps, first to a node and then to a member there. [`choose`] defines the strategies for both.

mod choose_member;
mod choose_node;

use std::hash::BuildHasher as _;

pub(super) use choose_member::{Choice, MemberCandidate, Members, Turns};
pub(super) use choose_node::{Pick, pick};
use flockmq_mqtt::message::Publication;
use foldhash::quality::FixedState;

use super::settings::SharedStrategy;

/// Number of round-robin counters. Publishers that hash to the same counter share it.
const PUBLISHER_TURNS: usize = 16;

/// A node's strategy and seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chooser {
    pub(super) strategy: SharedStrategy,
    /// Makes random and hashed choices differ between nodes.
    pub(super) seed: u64,
}

/// The fields of a message that strategies use as keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessageKey<'a> {
    /// Client Identifier of the publisher.
    pub(super) publisher: &'a str,
    /// Its Topic Name.
    pub(super) topic: &'a str,
}

impl<'a> MessageKey<'a> {
    pub(super) fn of(publication: &Publication<'a>) -> Self {
        Self { publisher: publication.publisher.unwrap_or_default(), topic: publication.topic.as_str() }
    }
}

/// The nodes or the members among which a strategy chooses.
trait Candidates {
    type Chosen;

    /// The next one in rotation. Each lane rotates independently.
    fn next_in_turn(&self, lane: usize) -> Self::Chosen;

    /// One at this node if there is any, otherwise the next in rotation.
    fn local(&self) -> Self::Chosen;

    /// A random one.
    fn random(&self) -> Self::Chosen;

    /// Repeats the previous choice for as long as it stays connected.
    fn sticky(&self) -> Self::Chosen;

    /// The one that `key` maps to by consistent hashing.
    fn by_hash(&self, key: &str) -> Self::Chosen;

    /// The one with the fewest queued and unacknowledged messages.
    fn least_loaded(&self) -> Self::Chosen;
}

/// Applies the strategy of `chooser` to one message.
fn choose<C: Candidates>(candidates: &C, chooser: Chooser, message_key: MessageKey<'_>) -> C::Chosen {
    match chooser.strategy {
        SharedStrategy::RoundRobin | SharedStrategy::RoundRobinPerGroup => {
            candidates.next_in_turn(lane(chooser, message_key))
        }
        SharedStrategy::Local => candidates.local(),
        SharedStrategy::Random => candidates.random(),
        SharedStrategy::Sticky => candidates.sticky(),
        SharedStrategy::HashClientId => candidates.by_hash(message_key.publisher),
        SharedStrategy::HashTopic => candidates.by_hash(message_key.topic),
        SharedStrategy::LeastInflight => candidates.least_loaded(),
    }
}

/// Returns the index of the round-robin counter for a message's publisher.
pub(super) fn lane(chooser: Chooser, message_key: MessageKey<'_>) -> usize {
    match chooser.strategy {
        SharedStrategy::RoundRobin => {
            let hash = FixedState::with_seed(chooser.seed).hash_one(message_key.publisher);
            (hash % PUBLISHER_TURNS as u64) as usize
        }
        _ => 0,
    }
}

/// A number below `count`, from a random one.
fn below(random: u64, count: usize) -> usize {
    ((u128::from(random) * count as u128) >> 64) as usize
}

/// Derives a pseudo-random number from a seed and a counter, with the SplitMix64 finalizer.
fn mix(seed: u64, number: u64) -> u64 {
    let mut bits = seed.wrapping_add((number.wrapping_add(1)).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
