//! Chooses the node that gets a shared subscription message. Pure: it sees member load, not clients or links.
//!
//! Nodes are weighted by their number of members; the chosen node then picks a member with the same strategy.
//! As on a single node, ready members come before busy ones and busy ones before offline ones; the strategy
//! decides only among equals. Remote load may be stale, so a node that rejects a message is not asked for the
//! same room again, and every node is asked at least for queue space before it is ruled out.

use std::hash::BuildHasher as _;

use flockmq_cluster::{GroupSnapshot, GroupState, NodeId, NodeLoad, Rejections};
use flockmq_mqtt::message::{Qos, Room};
use foldhash::quality::FixedState;

use super::{Candidates, Chooser, MessageKey, below, choose, mix};

/// A fixed seed, so that all nodes map a key to the same node.
const SEED_OF_ALL: u64 = 0x464c_4f43_4b4d_5121;

/// The node to ask, and the room to ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pick {
    pub(crate) node: NodeId,
    /// The minimum room that a member must have.
    pub(crate) least: Room,
}

/// Returns the node to ask next; `None` once every node has rejected every level of room.
pub(crate) fn pick(
    chooser: Chooser,
    message_key: MessageKey<'_>,
    qos: Qos,
    me: NodeId,
    snapshot: &GroupSnapshot,
    tried: &Rejections,
) -> Option<Pick> {
    let hope = |view: &NodeLoad| hope(&view.state, qos, tried.of(view.node));
    let least = snapshot.views.iter().filter_map(hope).max()?;
    let able = snapshot.views.iter().filter(|view| hope(view) == Some(least));
    let candidate =
        |view: &NodeLoad| NodeCandidate { view: *view, weight: view.state.count(least, qos).max(1) };
    let candidates: Vec<NodeCandidate> = able.map(candidate).collect();
    let nodes = Nodes { candidates, me, seed: chooser.seed, ticket: snapshot.ticket };
    Some(Pick { node: choose(&nodes, chooser, message_key)?, least })
}

/// The nodes that have the best room for a message. There is at least one.
struct Nodes {
    candidates: Vec<NodeCandidate>,
    me: NodeId,
    seed: u64,
    /// The number of the message in its lane.
    ticket: u32,
}

impl Nodes {
    fn ticket_in(&self, lane: usize) -> u64 {
        // Offset the counter, so that publishers on different nodes and lanes start at different members.
        let offset = (self.seed >> 32) as u32;
        self.ticket.wrapping_add(offset).wrapping_add(lane as u32).into()
    }
}

impl Candidates for Nodes {
    type Chosen = Option<NodeId>;

    fn next_in_turn(&self, lane: usize) -> Self::Chosen {
        Some(turn(&self.candidates, self.ticket_in(lane)))
    }

    fn local(&self) -> Self::Chosen {
        let is_candidate = self.candidates.iter().any(|it| it.view.node == self.me);
        if is_candidate { Some(self.me) } else { self.next_in_turn(0) }
    }

    fn random(&self) -> Self::Chosen {
        let total = self.candidates.iter().map(|it| it.weight).sum::<u64>();
        Some(turn(&self.candidates, below(mix(self.seed, self.ticket.into()), total as usize) as u64))
    }

    fn sticky(&self) -> Self::Chosen {
        let oldest = self.candidates.iter().min_by_key(|it| (since(&it.view.state), it.view.node));
        oldest.map(|it| it.view.node)
    }

    fn by_hash(&self, key: &str) -> Self::Chosen {
        home(&self.candidates, key)
    }

    fn least_loaded(&self) -> Self::Chosen {
        idlest(&self.candidates, self.ticket_in(0))
    }
}

#[derive(Clone, Copy, Debug)]
struct NodeCandidate {
    view: NodeLoad,
    /// Number of members with the requested room; at least 1.
    weight: u64,
}

/// Returns the best room that a node may still have; `None` if it has rejected even the lowest level.
fn hope(state: &GroupState, qos: Qos, tried: Option<Room>) -> Option<Room> {
    // The load may be stale, so a node believed to be full is still asked for an offline member's queue.
    let believed = state.best(qos).max(Room::Away);
    match tried {
        None => Some(believed),
        Some(tried) => Some(believed.min(tried.below()?)),
    }
}

/// Sort key of the sticky strategy: a node with no known connected member comes last.
fn since(state: &GroupState) -> u64 {
    if state.since == 0 { u64::MAX } else { state.since }
}

/// Round robin over the nodes, weighted by their members.
fn turn(candidates: &[NodeCandidate], ticket: u64) -> NodeId {
    let total = candidates.iter().map(|it| it.weight).sum::<u64>();
    let mut turn = ticket % total;
    for candidate in candidates {
        if turn < candidate.weight {
            return candidate.view.node;
        }
        turn -= candidate.weight;
    }
    candidates[candidates.len() - 1].view.node
}

/// Maps a key to a node by weighted rendezvous hashing. Nodes with the same view agree, and few keys move
/// when members join or leave.
fn home(candidates: &[NodeCandidate], key: &str) -> Option<NodeId> {
    let hasher = FixedState::with_seed(SEED_OF_ALL);
    let score = |candidate: &NodeCandidate| {
        let hash = hasher.hash_one((key, candidate.view.node.as_u128()));
        // Above 0 and below 1.
        let uniform = ((hash >> 11) as f64 + 0.5) / (1_u64 << 53) as f64;
        // Count busy members too, so that keys do not move while a member is busy.
        let weight = candidate.view.state.connected().max(candidate.weight);
        -uniform.ln() / weight as f64
    };
    let best = candidates.iter().min_by(|a, b| score(a).total_cmp(&score(b)));
    best.map(|candidate| candidate.view.node)
}

/// Returns the node with the lowest load per member; ties are broken round-robin.
fn idlest(candidates: &[NodeCandidate], ticket: u64) -> Option<NodeId> {
    // Cross-multiply to avoid rounding.
    let is_less = |a: &NodeCandidate, b: &NodeCandidate| {
        let cross = |load: u64, weight: u64| u128::from(load) * u128::from(weight);
        cross(a.view.state.load, b.weight).cmp(&cross(b.view.state.load, a.weight))
    };
    let least = candidates.iter().min_by(|a, b| is_less(a, b))?;
    let equals: Vec<NodeCandidate> =
        candidates.iter().filter(|it| is_less(it, least).is_eq()).copied().collect();
    Some(turn(&equals, ticket))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::super::choose_member::{MemberCandidate as Member, Turns};
    use super::super::lane;
    use super::*;
    use crate::settings::SharedStrategy;

    fn node(number: usize) -> NodeId {
        NodeId::new(number as u128 + 1)
    }

    /// A model cluster with all members connected. Each node has its own seed and round-robin state.
    struct Flock {
        strategy: SharedStrategy,
        members: Vec<u32>,
        tickets: BTreeMap<(usize, usize), u32>,
        turns: Vec<Turns>,
        /// The load of each member, by node.
        loads: Vec<Vec<u32>>,
    }

    impl Flock {
        fn new(strategy: SharedStrategy, members: &[u32]) -> Self {
            Self {
                strategy,
                members: members.to_vec(),
                tickets: BTreeMap::new(),
                turns: members.iter().map(|_| Turns::new()).collect(),
                loads: members.iter().map(|count| vec![0; *count as usize]).collect(),
            }
        }

        fn chooser(&self, at: usize) -> Chooser {
            Chooser { strategy: self.strategy, seed: mix(99, at as u64) }
        }

        /// Publishes on node `at` and returns the indexes of the chosen node and member.
        fn publish(&mut self, at: usize, publisher: &str, topic: &str) -> (usize, usize) {
            let message_key = MessageKey { publisher, topic };
            let chooser = self.chooser(at);
            let ticket = self.tickets.entry((at, lane(chooser, message_key))).or_default();
            *ticket += 1;
            let view = |(place, count): (usize, &u32)| {
                let load = self.loads[place].iter().map(|load| u64::from(*load)).sum();
                let since = 100 - place as u64;
                let state = GroupState { ready: *count, load, since, ..GroupState::default() };
                NodeLoad { node: node(place), state }
            };
            let views = self.members.iter().enumerate().filter(|(_, count)| **count > 0).map(view).collect();
            let snapshot = GroupSnapshot { views, ticket: *ticket };
            let picked =
                pick(chooser, message_key, Qos::AtLeastOnce, node(at), &snapshot, &Rejections::default())
                    .unwrap();
            assert_eq!(picked.least, Room::Now);
            let to = (0..self.members.len()).find(|place| node(*place) == picked.node).unwrap();
            let look = |place: usize| Member { room: Room::Now, load: self.loads[to][place] };
            let choice =
                self.turns[to].choose(self.chooser(to), message_key, &(self.members[to] as usize, look));
            self.loads[to][choice.place] += 1;
            (to, choice.place)
        }

        /// Publishes messages on the nodes in turn and returns the number that each member received.
        fn run(&mut self, messages: usize, publishers: usize, topics: usize) -> Vec<usize> {
            let mut counts: Vec<Vec<usize>> =
                self.members.iter().map(|count| vec![0; *count as usize]).collect();
            for message in 0..messages {
                let at = message % self.members.len();
                let publisher = format!("publisher {}", message % publishers);
                let (to, place) = self.publish(at, &publisher, &format!("topic/{}", message % topics));
                counts[to][place] += 1;
            }
            counts.concat()
        }
    }

    fn ratio(counts: &[usize]) -> f64 {
        *counts.iter().max().unwrap() as f64 / *counts.iter().min().unwrap() as f64
    }

    /// The chi-square statistic of the counts against a uniform distribution.
    fn chi_square(counts: &[usize]) -> f64 {
        let share = counts.iter().sum::<usize>() as f64 / counts.len() as f64;
        counts.iter().map(|count| (*count as f64 - share).powi(2) / share).sum()
    }

    /// Every member of the flock gets its share, however the members are spread over the nodes and wherever messages
    /// are published.
    #[test]
    fn members_of_all_nodes_get_equal_shares() {
        const SPREADS: &[&[u32]] = &[&[1, 1, 1], &[5, 1, 2], &[0, 3, 4], &[10, 0, 1, 7, 2]];
        for spread in SPREADS {
            let members = spread.iter().sum::<u32>() as usize;
            let check = |strategy, ratio_max: f64| {
                let counts = Flock::new(strategy, spread).run(members * 1_000, 7, 1);
                assert!(ratio(&counts) <= ratio_max, "{strategy:?} {spread:?}: {counts:?}");
            };
            check(SharedStrategy::RoundRobin, 1.05);
            check(SharedStrategy::RoundRobinPerGroup, 1.01);
            check(SharedStrategy::LeastInflight, 1.01);
            let counts = Flock::new(SharedStrategy::Random, spread).run(members * 1_000, 7, 1);
            // The critical value for p = 0.001 with up to 19 degrees of freedom.
            assert!(chi_square(&counts) < 43.8, "{spread:?}: {counts:?}");
            for strategy in [SharedStrategy::HashClientId, SharedStrategy::HashTopic] {
                // Each key maps to one member, so an even spread needs many keys.
                let counts = Flock::new(strategy, spread).run(members * 1_000, members * 200, members * 200);
                assert!(ratio(&counts) < 1.7, "{strategy:?} {spread:?}: {counts:?}");
            }
        }
    }

    #[test]
    fn hash_and_sticky_strategies_choose_the_same_member_from_every_node() {
        for (strategy, keys) in [
            (SharedStrategy::Sticky, 1),
            (SharedStrategy::HashTopic, 200),
            (SharedStrategy::HashClientId, 200),
        ] {
            let mut flock = Flock::new(strategy, &[3, 1, 4]);
            let mut homes: BTreeMap<usize, BTreeSet<(usize, usize)>> = BTreeMap::new();
            for message in 0..1_200 {
                let text = (message / 3 % 200).to_string();
                let home = flock.publish(message % 3, &text, &text);
                homes.entry(message / 3 % keys).or_default().insert(home);
            }
            assert!(homes.values().all(|homes| homes.len() == 1), "{strategy:?}: {homes:?}");
        }
    }

    #[test]
    fn local_strategy_prefers_members_on_the_publishing_node() {
        let mut flock = Flock::new(SharedStrategy::Local, &[2, 1, 0]);
        for message in 0..30 {
            let (to, _) = flock.publish(message % 3, "p", "t");
            assert!(to == message % 3 || message % 3 == 2);
        }
    }

    /// One more member somewhere takes its share of the keys, and no key moves between the others.
    #[test]
    fn rendezvous_hash_moves_keys_only_to_the_node_of_a_new_member() {
        let home = |counts: &[u32], key: &str| {
            let view = |(place, count): (usize, &u32)| {
                let state = GroupState { ready: *count, since: 1, ..GroupState::default() };
                NodeLoad { node: node(place), state }
            };
            let snapshot = GroupSnapshot { views: counts.iter().enumerate().map(view).collect(), ticket: 0 };
            let chooser = Chooser { strategy: SharedStrategy::HashTopic, seed: 1 };
            let message_key = MessageKey { publisher: "", topic: key };
            pick(chooser, message_key, Qos::AtLeastOnce, node(0), &snapshot, &Rejections::default())
                .unwrap()
                .node
        };
        let mut moved = 0;
        for key in 0..3_000 {
            let key = key.to_string();
            let (before, after) = (home(&[2, 2, 2], &key), home(&[2, 3, 2], &key));
            assert!(before == after || after == node(1), "{key}");
            moved += usize::from(before != after);
        }
        assert!((150..450).contains(&moved), "2/21 of the keys, and not {moved} of 3,000");
    }

    fn states() -> impl Strategy<Value = Vec<GroupState>> {
        let state = (0..3_u32, 0..3_u32, 0..3_u32, 0..3_u32, 0..20_u64, 0..5_u64).prop_map(
            |(ready, busy, away, full, load, since)| GroupState {
                ready,
                busy,
                away,
                full,
                load,
                since,
                is_repeatable: false,
            },
        );
        proptest::collection::vec(state, 1..6)
    }

    proptest! {
        /// No node is asked twice for the same room, better room is asked for first, and a message is given
        /// up only after every node has rejected the lowest levels.
        #[test]
        fn shared_delivery_tries_all_nodes_from_best_to_worst_room(
            states in states(),
            (_, strategy) in proptest::sample::select(SharedStrategy::WORDS),
            qos in 0..3_u8,
            ticket in any::<u32>(),
        ) {
            let qos = Qos::from_u8(qos).unwrap();
            let view = |(place, state): (usize, &GroupState)| NodeLoad { node: node(place), state: *state };
            let snapshot = GroupSnapshot { views: states.iter().enumerate().map(view).collect(), ticket };
            let chooser = Chooser { strategy, seed: 5 };
            let message_key = MessageKey { publisher: "p", topic: "t" };
            let mut tried = Rejections::default();
            let mut asked = BTreeSet::new();
            let mut least_before = Room::Now;
            let best = states.iter().map(|state| state.best(qos)).max().unwrap();
            while let Some(Pick { node, least }) = pick(chooser, message_key, qos, node(0), &snapshot, &tried) {
                if asked.is_empty() {
                    prop_assert_eq!(least, best.max(Room::Away));
                }
                prop_assert!(least <= least_before, "from the best down");
                prop_assert!(asked.insert((node, least)), "once");
                tried.note(node, least);
                least_before = least;
            }
            for place in 0..states.len() {
                prop_assert!(asked.contains(&(node(place), Room::Away)));
                prop_assert!(asked.contains(&(node(place), Room::Full)));
            }
        }
    }
}
