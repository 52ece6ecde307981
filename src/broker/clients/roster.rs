//! An index of member load for large shared subscriptions. Clients keep it up to date, so a message finds the
//! best member without scanning them all.

use std::sync::Arc;

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::hashing::HashMap;
use flockmq_mqtt::session::Room;
use parking_lot::Mutex;

use super::member_load::MemberLoad;
use crate::strategy::Choice;

/// Names a member; see [`super::member_load::LoadCell::name`].
pub(crate) type MemberName = usize;

/// One group's members, at the same indexes as in the group. Clients take this lock while holding their own,
/// so no other lock may be taken under it.
#[derive(Default)]
pub(crate) struct Roster(Mutex<Places>);

#[derive(Default)]
struct Places {
    by_name: HashMap<MemberName, usize>,
    members: Vec<Member>,
    /// The members with room, indexed by QoS (0; 1 or 2) and then by room (offline queue, queue, immediate).
    able: [[PlaceSet; 3]; 2],
    connected: PlaceSet,
}

struct Member {
    name: MemberName,
    /// Whether the subscription downgrades every message to QoS 0.
    is_at_most_once: bool,
}

impl Roster {
    /// Adds a member at the end, or changes the QoS of its subscription. Nobody gives it a message before [`Roster::note`].
    pub(crate) fn add(&self, name: MemberName, granted: Qos) {
        let mut places = self.0.lock();
        let end = places.members.len();
        let place = *places.by_name.entry(name).or_insert(end);
        let member = Member { name, is_at_most_once: granted == Qos::AtMostOnce };
        if place < end { places.members[place] = member } else { places.members.push(member) }
    }

    /// Removes a member; the last one takes its place.
    pub(crate) fn remove(&self, name: MemberName) {
        let mut places = self.0.lock();
        let Some(place) = places.by_name.remove(&name) else { return };
        places.members.swap_remove(place);
        let last = places.members.len();
        if let Some(name) = places.members.get(place).map(|moved| moved.name) {
            places.by_name.insert(name, place);
        }
        places.for_each_set(|set| {
            set.put(place, set.has(last));
            set.put(last, false);
        });
    }

    /// Records a member's load. The closure runs under the lock, so the latest reading is recorded last.
    pub(crate) fn note(&self, name: MemberName, member_load: impl FnOnce() -> MemberLoad) {
        let mut places = self.0.lock();
        let Some(place) = places.by_name.get(&name).copied() else { return };
        let is_at_most_once = places.members[place].is_at_most_once;
        let member_load = member_load();
        let least = if is_at_most_once { member_load.unacknowledged } else { member_load.acknowledged };
        for (able, room) in places.able.iter_mut().zip([member_load.unacknowledged, least]) {
            for (set, its) in able.iter_mut().zip([Room::Away, Room::Queue, Room::Now]) {
                set.put(place, room == its);
            }
        }
        places.connected.put(place, member_load.is_connected);
    }

    /// The first member from `start` on that has the best room of all.
    pub(crate) fn best_from(&self, start: usize, qos: Qos) -> Choice {
        self.best(qos, start, |set| set.next(start))
    }

    /// Picks one of the members with the best room; `draw` maps their count to an index.
    pub(crate) fn any_best(&self, qos: Qos, draw: impl Fn(usize) -> usize) -> Choice {
        let count = self.0.lock().members.len();
        self.best(qos, draw(count), |set| set.nth(draw(set.len())))
    }

    fn best(&self, qos: Qos, otherwise: usize, choose: impl Fn(&PlaceSet) -> usize) -> Choice {
        let places = self.0.lock();
        let [away, queue, now] = &places.able[usize::from(qos != Qos::AtMostOnce)];
        let best = [(now, Room::Now), (queue, Room::Queue), (away, Room::Away)];
        let best = best.into_iter().find(|(set, _)| 0 < set.len());
        best.map_or(Choice { place: otherwise, room: Room::Full }, |(set, room)| Choice {
            place: choose(set),
            room,
        })
    }

    /// Returns the indexes of the connected members.
    pub(crate) fn connected(&self) -> Vec<usize> {
        let places = self.0.lock();
        (0..places.connected.len()).map(|rank| places.connected.nth(rank)).collect()
    }
}

impl Places {
    fn for_each_set(&mut self, act: impl FnMut(&mut PlaceSet)) {
        self.able.as_flattened_mut().iter_mut().chain([&mut self.connected]).for_each(act);
    }
}

/// The rosters that a client is in. Most clients are in none.
pub(super) type Rosters = Vec<Arc<Roster>>;

/// An ordered set of member indexes with logarithmic rank and select.
#[derive(Default)]
struct PlaceSet {
    /// One bit per index. The number of words is a power of two, or 0.
    words: Vec<u64>,
    /// A binary tree: each node has the number of places below it. The root is node 1, node n has the children 2n and 2n + 1,
    /// and the leaves are the words.
    counts: Vec<u32>,
}

const WORD_BITS: usize = u64::BITS as usize;

impl PlaceSet {
    fn len(&self) -> usize {
        self.counts.get(1).map_or(0, |count| *count as usize)
    }

    fn has(&self, place: usize) -> bool {
        self.words.get(place / WORD_BITS).is_some_and(|word| word >> (place % WORD_BITS) & 1 == 1)
    }

    /// Inserts or removes an index.
    fn put(&mut self, place: usize, is_in: bool) {
        if self.has(place) == is_in {
            return;
        }
        while self.words.len() <= place / WORD_BITS {
            self.grow();
        }
        self.words[place / WORD_BITS] ^= 1 << (place % WORD_BITS);
        let mut node = self.words.len() + place / WORD_BITS;
        while 0 < node {
            if is_in {
                self.counts[node] += 1
            } else {
                self.counts[node] -= 1
            }
            node /= 2;
        }
    }

    fn grow(&mut self) {
        let words = (2 * self.words.len()).max(1);
        self.words.resize(words, 0);
        self.counts = vec![0; words];
        self.counts.extend(self.words.iter().map(|word| word.count_ones()));
        for node in (1..words).rev() {
            self.counts[node] = self.counts[2 * node] + self.counts[2 * node + 1];
        }
        self.counts[0] = self.counts[1];
    }

    /// Returns the first index at or after `start`, wrapping around. The set must not be empty.
    fn next(&self, start: usize) -> usize {
        let before = self.count_before(start);
        self.nth(if before < self.len() { before } else { 0 })
    }

    fn count_before(&self, place: usize) -> usize {
        let Some(word) = self.words.get(place / WORD_BITS) else { return self.len() };
        let mut count = (word & ((1 << (place % WORD_BITS)) - 1)).count_ones();
        let mut node = self.words.len() + place / WORD_BITS;
        while 1 < node {
            if node % 2 == 1 {
                count += self.counts[node - 1];
            }
            node /= 2;
        }
        count as usize
    }

    /// Returns the index with rank `before`, which must exist.
    fn nth(&self, before: usize) -> usize {
        assert!(before < self.len(), "place {before} of {}", self.len());
        let (mut node, mut before) = (1, before as u32);
        while node < self.words.len() {
            node *= 2;
            if self.counts[node] <= before {
                before -= self.counts[node];
                node += 1;
            }
        }
        let mut word = self.words[node - self.words.len()];
        for _ in 0..before {
            word &= word - 1; // Without its lowest bit.
        }
        (node - self.words.len()) * WORD_BITS + word.trailing_zeros() as usize
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::super::member_load::LoadCell;
    use super::*;
    use crate::settings::SharedStrategy;
    use crate::strategy::{Chooser, MemberCandidate, Members, MessageKey, Turns};

    proptest! {
        #[test]
        fn a_place_set_answers_as_an_ordered_set_does(
            puts in proptest::collection::vec((0..700_usize, any::<bool>()), 0..200),
            start in 0..900_usize,
        ) {
            let (mut set, mut expected) = (PlaceSet::default(), BTreeSet::new());
            for (place, is_in) in puts {
                set.put(place, is_in);
                if is_in { expected.insert(place) } else { expected.remove(&place) };
                prop_assert_eq!(set.len(), expected.len());
                prop_assert_eq!(set.has(place), is_in);
            }
            let places: Vec<usize> = (0..set.len()).map(|before| set.nth(before)).collect();
            prop_assert_eq!(&places, &expected.iter().copied().collect::<Vec<_>>());
            if let Some(first) = expected.first() {
                prop_assert_eq!(set.next(start), *expected.range(start..).next().unwrap_or(first));
            }
        }
    }

    /// A group of mock members that have only a load.
    #[derive(Default)]
    struct Group {
        members: Vec<(Box<LoadCell>, Qos)>,
        roster: Arc<Roster>,
    }

    /// A change to the group, or to the member at an index.
    #[derive(Clone, Copy, Debug)]
    enum Event {
        Joins(Qos),
        Leaves(usize),
        Subscribes(usize, Qos),
        Stands(usize, MemberLoad),
    }

    impl Group {
        fn on_event(&mut self, event: Event) {
            let count = self.members.len().max(1);
            let place = |place: usize| place % count;
            match event {
                Event::Joins(granted) => {
                    let load_cell = Box::<LoadCell>::default();
                    load_cell.enter(&self.roster, granted);
                    self.members.push((load_cell, granted));
                }
                Event::Leaves(_) | Event::Subscribes(..) | Event::Stands(..) if self.members.is_empty() => {}
                Event::Leaves(at) => {
                    let (load_cell, _) = self.members.swap_remove(place(at));
                    load_cell.leave(&self.roster);
                }
                Event::Subscribes(at, granted) => {
                    let (load_cell, before) = &mut self.members[place(at)];
                    load_cell.enter(&self.roster, granted);
                    *before = granted;
                }
                Event::Stands(at, member_load) => self.members[place(at)].0.set(member_load),
            }
        }
    }

    /// A view of the members for one message, using either the roster or a linear scan.
    struct Found<'a> {
        group: &'a Group,
        qos: Qos,
        by_roster: bool,
    }

    impl Members for Found<'_> {
        fn count(&self) -> usize {
            self.group.members.len()
        }

        fn look(&self, place: usize) -> MemberCandidate {
            let (load_cell, granted) = &self.group.members[place];
            let member_load = load_cell.get();
            MemberCandidate { room: member_load.room(self.qos.min(*granted)), load: member_load.load }
        }

        fn best_from(&self, start: usize) -> Choice {
            if self.by_roster { self.group.roster.best_from(start, self.qos) } else { self.first_best(start) }
        }

        fn any_best(&self, draw: impl Fn(usize) -> usize) -> Choice {
            if self.by_roster { self.group.roster.any_best(self.qos, draw) } else { self.draw_best(draw) }
        }
    }

    fn events() -> impl Strategy<Value = Event> {
        const ROOMS: [Room; 4] = [Room::Full, Room::Away, Room::Queue, Room::Now];
        const ALL_QOS: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];
        // Make ready members rare, since one ends every search.
        let room = || prop_oneof![1 => Just(3), 20 => 0..3_usize].prop_map(|at| ROOMS[at]);
        let qos = || proptest::sample::select(&ALL_QOS[..]);
        let member_load = (room(), room(), any::<bool>(), 0..5_u32).prop_map(
            |(unacknowledged, acknowledged, is_connected, load)| MemberLoad {
                unacknowledged,
                acknowledged,
                is_connected,
                load,
            },
        );
        prop_oneof![
            3 => qos().prop_map(Event::Joins),
            1 => any::<usize>().prop_map(Event::Leaves),
            1 => (any::<usize>(), qos()).prop_map(|(at, qos)| Event::Subscribes(at, qos)),
            6 => (any::<usize>(), member_load).prop_map(|(at, member_load)| Event::Stands(at, member_load)),
        ]
    }

    proptest! {
        /// Holds for every strategy and every sequence of member changes.
        #[test]
        fn roster_chooses_the_same_member_as_a_linear_scan(
            events in proptest::collection::vec(events(), 1..400),
            (_, strategy) in proptest::sample::select(SharedStrategy::WORDS),
            seed in any::<u64>(),
        ) {
            let chooser = Chooser { strategy, seed };
            let (mut group, turns, reference) = (Group::default(), Turns::new(), Turns::new());
            for (number, event) in events.into_iter().enumerate() {
                group.on_event(event);
                if group.members.is_empty() {
                    continue;
                }
                let qos = if number % 2 == 0 { Qos::AtMostOnce } else { Qos::AtLeastOnce };
                let text = number.to_string();
                let message_key = MessageKey { publisher: &text, topic: &text };
                let choose = |turns: &Turns, by_roster| {
                    turns.choose(chooser, message_key, &Found { group: &group, qos, by_roster })
                };
                prop_assert_eq!(choose(&turns, true), choose(&reference, false), "{:?}, {:?}", strategy, event);
                let connected = |(_, member): &(usize, &(Box<LoadCell>, Qos))| member.0.get().is_connected;
                let connected = group.members.iter().enumerate().filter(connected).map(|(place, _)| place);
                prop_assert_eq!(group.roster.connected(), connected.collect::<Vec<_>>());
            }
        }
    }
}
