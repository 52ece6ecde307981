//! Chooses the member of a shared subscription that gets a message. Pure: it sees indexes, room and load, not
//! clients.
//!
//! Regardless of strategy, a member that can take the message at once comes first, then a connected member
//! with room in its queue, then an offline one.

use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicU32, Ordering};

use flockmq_mqtt::session::Room;
use foldhash::quality::FixedState;
use smallvec::SmallVec;

use super::{Candidates, Chooser, MessageKey, PUBLISHER_TURNS, below, choose, mix};

/// Maximum members compared per message when looking for the least loaded.
const COMPARED_MAX: usize = 64;

/// Number of probes before all members are searched.
const ATTEMPTS_MAX: u64 = 4;

/// The sticky strategy has no current member.
const NOBODY: u32 = u32::MAX;

/// The state of a member that strategies consider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberCandidate {
    /// The member's room for the message.
    pub(crate) room: Room,
    /// The member's queued and in-flight messages.
    pub(crate) load: u32,
}

/// The chosen member's index and observed room. [`Room::Full`] means that no member had room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) place: usize,
    pub(crate) room: Room,
}

/// A view of a non-empty group's members for one message.
pub(crate) trait Members {
    fn count(&self) -> usize;

    fn look(&self, place: usize) -> MemberCandidate;

    /// The first member from `start` on that has the best room of all.
    fn best_from(&self, start: usize) -> Choice {
        self.first_best(start)
    }

    /// Picks one of the members with the best room; `draw` maps their count to an index.
    fn any_best(&self, draw: impl Fn(usize) -> usize) -> Choice {
        self.draw_best(draw)
    }

    /// Implements [`Members::best_from`] by a linear scan.
    fn first_best(&self, start: usize) -> Choice {
        let mut best = Choice { place: start, room: Room::Full };
        for place in (start..self.count()).chain(0..start) {
            let room = self.look(place).room;
            if room > best.room {
                best = Choice { place, room };
            }
            if room == Room::Now {
                break;
            }
        }
        best
    }

    /// Implements [`Members::any_best`] by a linear scan.
    fn draw_best(&self, draw: impl Fn(usize) -> usize) -> Choice {
        let mut best = Room::Full;
        let mut equals = SmallVec::<[usize; 64]>::new();
        for place in 0..self.count() {
            let room = self.look(place).room;
            if room > best {
                best = room;
                equals.clear();
            }
            if room == best {
                equals.push(place);
            }
        }
        Choice { place: equals[draw(equals.len())], room: best }
    }
}

/// A group's strategy state between messages.
pub(crate) struct Turns {
    /// The member index at which each counter's next search starts.
    next: [AtomicU32; PUBLISHER_TURNS],
    /// The index of the sticky strategy's current member.
    held: AtomicU32,
}

impl Turns {
    pub(crate) fn new() -> Self {
        // Stagger the counters, so that many one-message publishers do not all start at the first member.
        let next = std::array::from_fn(|turn| AtomicU32::new(turn as u32));
        Self { next, held: AtomicU32::new(NOBODY) }
    }

    /// Chooses one of the members `0..count`, of which there must be some.
    pub(crate) fn choose(
        &self,
        chooser: Chooser,
        message_key: MessageKey<'_>,
        members: &impl Members,
    ) -> Choice {
        assert!(members.count() > 0, "a group without members is removed");
        choose(&LocalMembers { turns: self, members, seed: chooser.seed }, chooser, message_key)
    }

    /// Clones the state for a dry run.
    pub(crate) fn copy(&self) -> Self {
        let load = |turn: &AtomicU32| AtomicU32::new(turn.load(Ordering::Relaxed));
        Self { next: std::array::from_fn(|turn| load(&self.next[turn])), held: load(&self.held) }
    }

    /// The member at `place` goes, and the one at `last` takes its place.
    pub(crate) fn on_removed(&self, place: usize, last: usize) {
        let held = self.held.load(Ordering::Relaxed) as usize;
        if held == place {
            self.held.store(NOBODY, Ordering::Relaxed);
        } else if held == last {
            self.held.store(place as u32, Ordering::Relaxed);
        }
    }

    /// Sticky strategy: keeps one member while it is connected. Messages that it cannot take at once go to
    /// others.
    fn hold(&self, members: &impl Members) -> Choice {
        let count = members.count();
        let held = self.held.load(Ordering::Relaxed) as usize;
        let room = if held < count { members.look(held).room } else { Room::Full };
        match room {
            Room::Now => Choice { place: held, room },
            Room::Queue => members.best_from(held),
            Room::Away | Room::Full => {
                let choice = members.best_from(held.min(count) % count);
                let is_connected = choice.room >= Room::Queue;
                let held = if is_connected { choice.place as u32 } else { NOBODY };
                self.held.store(held, Ordering::Relaxed);
                choice
            }
        }
    }
}

/// The members that a group has at this node, with the state of its rotation.
struct LocalMembers<'a, M> {
    turns: &'a Turns,
    members: &'a M,
    seed: u64,
}

impl<M: Members> Candidates for LocalMembers<'_, M> {
    type Chosen = Choice;

    fn next_in_turn(&self, lane: usize) -> Choice {
        rotate(&self.turns.next[lane], self.members)
    }

    fn local(&self) -> Choice {
        // The node has already been chosen.
        self.next_in_turn(0)
    }

    fn random(&self) -> Choice {
        let ticket = self.turns.next[0].fetch_add(1, Ordering::Relaxed);
        scatter(mix(self.seed, u64::from(ticket)), self.members)
    }

    fn sticky(&self) -> Choice {
        self.turns.hold(self.members)
    }

    fn by_hash(&self, key: &str) -> Choice {
        settle(FixedState::with_seed(self.seed).hash_one(key), self.members)
    }

    fn least_loaded(&self) -> Choice {
        least(&self.turns.next[0], self.members)
    }
}

/// Round robin. The next search starts after the chosen member, so a skipped member's share is spread evenly
/// over the others.
fn rotate(turn: &AtomicU32, members: &impl Members) -> Choice {
    loop {
        let start = turn.load(Ordering::Relaxed);
        let choice = members.best_from(start as usize % members.count());
        let next = (choice.place + 1) as u32;
        // Retry if another thread has advanced the counter meanwhile.
        if turn.compare_exchange_weak(start, next, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            return choice;
        }
    }
}

/// Random strategy: uniform among the members with the best room.
fn scatter(random: u64, members: &impl Members) -> Choice {
    for attempt in 0..ATTEMPTS_MAX {
        let place = below(mix(random, attempt), members.count());
        let room = members.look(place).room;
        if room == Room::Now {
            return Choice { place, room };
        }
    }
    members.any_best(|equals| below(mix(random, ATTEMPTS_MAX), equals))
}

/// Hash strategies: maps a key to a member, as stably as possible when others join or leave.
fn settle(key: u64, members: &impl Members) -> Choice {
    let count = members.count();
    let home = bucket(key, count);
    // The keys of an unavailable member are spread deterministically over the others.
    let others = (0..ATTEMPTS_MAX).map(|attempt| bucket(mix(key, attempt), count));
    for place in std::iter::once(home).chain(others) {
        let room = members.look(place).room;
        if room == Room::Now {
            return Choice { place, room };
        }
    }
    members.best_from(home)
}

/// Chooses the least loaded member; ties are broken round-robin. In a large group only a rotating subset is
/// compared.
fn least(turn: &AtomicU32, members: &impl Members) -> Choice {
    let count = members.count();
    let start = turn.load(Ordering::Relaxed) as usize % count;
    let mut best = (start, members.look(start));
    for offset in 1..count.min(COMPARED_MAX) {
        let place = (start + offset) % count;
        let candidate = members.look(place);
        let is_better =
            candidate.room > best.1.room || (candidate.room == best.1.room && candidate.load < best.1.load);
        if is_better {
            best = (place, candidate);
        }
    }
    let mut choice = Choice { place: best.0, room: best.1.room };
    if count > COMPARED_MAX && choice.room != Room::Now {
        choice = members.best_from((start + COMPARED_MAX) % count);
    }
    turn.store((choice.place + 1) as u32, Ordering::Relaxed);
    choice
}

/// A number below `count` for a key, such that few keys change theirs when `count` does: the jump consistent
/// hash of Lamping and Veach (2014).
fn bucket(key: u64, count: usize) -> usize {
    let mut state = key;
    let mut at = 0;
    let mut next = 0;
    while next < count as u64 {
        at = next;
        state = state.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let chance = ((state >> 33) + 1) as f64 / (1_u64 << 31) as f64;
        next = ((at + 1) as f64 / chance) as u64;
    }
    at as usize
}

impl<F: Fn(usize) -> MemberCandidate> Members for (usize, F) {
    fn count(&self) -> usize {
        self.0
    }

    fn look(&self, place: usize) -> MemberCandidate {
        self.1(place)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::settings::SharedStrategy;

    const NOW: MemberCandidate = MemberCandidate { room: Room::Now, load: 0 };
    const QUEUE: MemberCandidate = MemberCandidate { room: Room::Queue, load: 9 };
    const AWAY: MemberCandidate = MemberCandidate { room: Room::Away, load: 0 };
    const FULL: MemberCandidate = MemberCandidate { room: Room::Full, load: 9 };

    fn chooser(strategy: SharedStrategy) -> Chooser {
        Chooser { strategy, seed: 7 }
    }

    fn message_key(publisher: &'static str) -> MessageKey<'static> {
        MessageKey { publisher, topic: "topic" }
    }

    /// A group whose members a test can modify.
    struct Row {
        turns: Turns,
        chooser: Chooser,
        members: Vec<MemberCandidate>,
    }

    impl Row {
        fn new(strategy: SharedStrategy, members: &[MemberCandidate]) -> Self {
            Self { turns: Turns::new(), chooser: chooser(strategy), members: members.to_vec() }
        }

        fn choose(&self, message_key: MessageKey<'_>) -> usize {
            let choice = self.turns.choose(
                self.chooser,
                message_key,
                &(self.members.len(), |at: usize| self.members[at]),
            );
            assert_eq!(choice.room, self.members[choice.place].room);
            choice.place
        }

        fn run(&self, publisher: &'static str, messages: usize) -> Vec<usize> {
            (0..messages).map(|_| self.choose(message_key(publisher))).collect()
        }
    }

    /// Counts the occurrences of each index in `chosen`.
    fn shares(chosen: &[usize], count: usize) -> Vec<usize> {
        (0..count).map(|place| chosen.iter().filter(|at| **at == place).count()).collect()
    }

    #[test]
    fn round_robin_spreads_the_share_of_skipped_members_evenly() {
        let check = |members: &[MemberCandidate], expected: &[usize]| {
            let row = Row::new(SharedStrategy::RoundRobinPerGroup, members);
            assert_eq!(row.run("a", expected.len()), expected, "{members:?}");
        };
        check(&[NOW], &[0, 0, 0]);
        check(&[NOW, NOW, NOW], &[0, 1, 2, 0, 1, 2, 0]);
        check(&[AWAY, NOW, NOW], &[1, 2, 1, 2, 1, 2]);
        check(&[NOW, FULL, QUEUE, AWAY, NOW], &[0, 4, 0, 4]);
        check(&[FULL, QUEUE, AWAY, QUEUE], &[1, 3, 1, 3]);
        check(&[FULL, AWAY, FULL], &[1, 1, 1]);
        check(&[FULL, FULL], &[0, 1, 0]);
    }

    #[test]
    fn round_robin_is_independent_per_publisher() {
        let row = Row::new(SharedStrategy::RoundRobin, &[NOW, NOW, NOW]);
        let alone = Row::new(SharedStrategy::RoundRobin, &[NOW, NOW, NOW]);
        let mut interleaved = BTreeMap::<&str, Vec<usize>>::new();
        // These two publishers hash to different counters.
        for _ in 0..6 {
            for publisher in ["fin", "gus"] {
                interleaved.entry(publisher).or_default().push(row.choose(message_key(publisher)));
            }
        }
        for publisher in ["fin", "gus"] {
            assert_eq!(interleaved[publisher], alone.run(publisher, 6), "{publisher}");
        }
    }

    #[test]
    fn sticky_strategy_keeps_one_member_until_it_is_offline() {
        let mut row = Row::new(SharedStrategy::Sticky, &[AWAY, NOW, NOW, NOW]);
        assert_eq!(row.run("a", 3), [1, 1, 1]);
        row.members[0] = NOW;
        assert_eq!(row.run("b", 2), [1, 1], "nobody moves it");
        row.members[1] = QUEUE;
        assert_eq!(row.run("a", 2), [2, 2], "what it cannot take at once goes to another one");
        row.members[1] = NOW;
        assert_eq!(row.run("a", 2), [1, 1], "and it is held all the same");
        row.members[1] = AWAY;
        assert_eq!(row.run("a", 2), [2, 2]);
        row.members[1] = NOW;
        assert_eq!(row.run("a", 2), [2, 2], "the new one is held now");
        // The sticky member is last, so its index changes when another member leaves.
        row.members[2] = AWAY;
        assert_eq!(row.run("a", 1), [3]);
        row.turns.on_removed(0, 3);
        row.members.swap_remove(0);
        assert_eq!(row.run("a", 2), [0, 0]);
        row.turns.on_removed(0, 2);
        row.members = vec![AWAY, AWAY];
        assert_eq!(row.run("a", 2), [0, 0], "nobody is there");
        row.members[1] = NOW;
        assert_eq!(row.run("a", 2), [1, 1]);
    }

    #[test]
    fn least_inflight_chooses_the_lowest_load_and_rotates_ties() {
        let at = |room, load| MemberCandidate { room, load };
        let check = |members: &[MemberCandidate], expected: &[usize]| {
            let row = Row::new(SharedStrategy::LeastInflight, members);
            assert_eq!(row.run("a", expected.len()), expected, "{members:?}");
        };
        check(&[at(Room::Now, 3), at(Room::Now, 1), at(Room::Now, 2)], &[1, 1, 1]);
        check(&[NOW, NOW, NOW], &[0, 1, 2, 0]);
        check(&[at(Room::Queue, 0), at(Room::Now, 100)], &[1, 1]);
        check(&[at(Room::Queue, 5), at(Room::Queue, 4), at(Room::Away, 0)], &[1, 1]);
        let mut many = vec![FULL; 200];
        many[150] = AWAY;
        check(&many, &[150, 150, 150, 150]);
        many[20] = NOW;
        check(&many, &[20, 20, 20, 20]);
    }

    #[test]
    fn hash_strategies_remap_a_key_only_while_its_member_is_offline() {
        for strategy in [SharedStrategy::HashTopic, SharedStrategy::HashClientId] {
            let mut row = Row::new(strategy, &[NOW; 8]);
            let keys: Vec<String> = (0..200).map(|key| format!("key/{key}")).collect();
            let homes = |row: &Row| {
                let message_key = |key| match strategy {
                    SharedStrategy::HashTopic => MessageKey { publisher: "same", topic: key },
                    _ => MessageKey { publisher: key, topic: "same" },
                };
                keys.iter().map(|key| row.choose(message_key(key))).collect::<Vec<_>>()
            };
            let before = homes(&row);
            assert_eq!(before, homes(&row), "{strategy:?}: the same again");
            assert!(shares(&before, 8).iter().all(|share| *share > 8), "{strategy:?}: {before:?}");
            row.members[3] = AWAY;
            let without = homes(&row);
            for (before, without) in before.iter().zip(&without) {
                let moved = before != without;
                assert_eq!(moved, *before == 3, "{strategy:?}: only those move whose member is away");
            }
            let heirs: Vec<usize> =
                without.iter().zip(&before).filter(|(_, b)| **b == 3).map(|(w, _)| *w).collect();
            assert!(
                shares(&heirs, 8).iter().filter(|share| **share > 0).count() > 2,
                "{strategy:?}: {heirs:?}"
            );
            row.members[3] = NOW;
            assert_eq!(before, homes(&row), "{strategy:?}: back home");
        }
    }

    /// The property that the hash is chosen for: one more member takes its share from all, and no key moves
    /// between the old ones.
    #[test]
    fn jump_hash_moves_keys_only_to_a_new_member() {
        for count in 1..40 {
            for key in 0..200 {
                let key = mix(1, key);
                let (old, new) = (bucket(key, count), bucket(key, count + 1));
                assert!(old < count && (new == old || new == count), "{key} of {count}: {old} {new}");
            }
        }
    }

    fn candidates() -> impl Strategy<Value = Vec<MemberCandidate>> {
        let room = prop_oneof![
            Just(Room::Full),
            Just(Room::Away),
            Just(Room::Queue),
            Just(Room::Now),
            Just(Room::Now)
        ];
        proptest::collection::vec(
            (room, 0..5_u32).prop_map(|(room, load)| MemberCandidate { room, load }),
            1..100,
        )
    }

    proptest! {
        /// No strategy chooses a member while another has better room.
        #[test]
        fn nobody_is_chosen_while_another_has_better_room(
            members in candidates(),
            (_, strategy) in proptest::sample::select(SharedStrategy::WORDS),
            seed in any::<u64>(),
        ) {
            let turns = Turns::new();
            let chooser = Chooser { strategy, seed };
            let best = members.iter().map(|member| member.room).max().unwrap();
            for message in 0..20 {
                let topic = message.to_string();
                let message_key = MessageKey { publisher: &topic, topic: &topic };
                let choice = turns.choose(chooser, message_key, &(members.len(), |at: usize| members[at]));
                prop_assert_eq!(choice.room, members[choice.place].room);
                prop_assert_eq!(choice.room, best, "{:?}", strategy);
            }
        }

        /// Round robin: the message counts of eligible members never differ by more than one.
        #[test]
        fn round_robin_is_fair_to_within_one_message(members in candidates(), messages in 0..500_usize) {
            for strategy in [SharedStrategy::RoundRobin, SharedStrategy::RoundRobinPerGroup, SharedStrategy::Local] {
                let row = Row::new(strategy, &members);
                let counts = shares(&row.run("a", messages), members.len());
                let best = members.iter().map(|member| member.room).max().unwrap();
                let able: Vec<usize> =
                    counts.iter().zip(&members).filter(|(_, it)| it.room == best).map(|(n, _)| *n).collect();
                let (min, max) = (able.iter().min().unwrap(), able.iter().max().unwrap());
                prop_assert!(max - min <= 1, "{:?}: {:?}", strategy, able);
                prop_assert_eq!(able.iter().sum::<usize>(), messages);
            }
        }

        /// Random strategy: among eligible members the largest share is at most 1.5 times the smallest, even
        /// if other members are full.
        #[test]
        fn random_strategy_is_fair_in_the_long_run(
            able in 1..12_usize,
            unable in 0..12_usize,
            room in proptest::sample::select(&[Room::Now, Room::Queue, Room::Away][..]),
            seed in any::<u64>(),
        ) {
            let mut members = vec![MemberCandidate { room, load: 0 }; able];
            members.extend(vec![FULL; unable]);
            let turns = Turns::new();
            let chooser = Chooser { strategy: SharedStrategy::Random, seed };
            let messages = able * 2_000;
            let chosen: Vec<usize> = (0..messages)
                .map(|_| turns.choose(chooser, message_key("a"), &(members.len(), |at: usize| members[at])).place)
                .collect();
            let counts = shares(&chosen, able);
            let (min, max) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            prop_assert!(*max as f64 / *min as f64 <= 1.5, "{:?}", counts);
        }

        /// Members that work at different speeds: loads stay level, so the fast ones get more.
        #[test]
        fn least_inflight_keeps_loads_balanced(speeds in proptest::collection::vec(1..10_u32, 2..20)) {
            let row = Turns::new();
            let mut loads = vec![0_u32; speeds.len()];
            for _ in 0..500 {
                let candidate = |at: usize| MemberCandidate { room: Room::Now, load: loads[at] };
                let chooser = chooser(SharedStrategy::LeastInflight);
                let chosen = row.choose(chooser, message_key("a"), &(loads.len(), candidate)).place;
                loads[chosen] += 10;
                for (load, speed) in loads.iter_mut().zip(&speeds) {
                    *load = load.saturating_sub(*speed);
                }
            }
            let (min, max) = (loads.iter().min().unwrap(), loads.iter().max().unwrap());
            prop_assert!(max - min <= 20, "{:?}", loads);
        }

        /// Per-publisher round robin stays balanced when many publishers send one message each.
        #[test]
        fn single_messages_of_many_publishers_are_spread(count in 1..12_usize, seed in any::<u64>()) {
            let turns = Turns::new();
            let chooser = Chooser { strategy: SharedStrategy::RoundRobin, seed };
            let chosen: Vec<usize> = (0..count * 200)
                .map(|publisher| {
                    let publisher = format!("client-{publisher}");
                    let message_key = MessageKey { publisher: &publisher, topic: "topic" };
                    turns.choose(chooser, message_key, &(count, |_| NOW)).place
                })
                .collect();
            let counts = shares(&chosen, count);
            let (min, max) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            prop_assert!(max - min <= PUBLISHER_TURNS, "{:?}", counts);
        }
    }
}
