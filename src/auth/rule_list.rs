//! An ordered list of rules, with an index that finds the few that can match a Topic Name. Sans-io.

use std::collections::BTreeSet;
use std::ops::Deref;

use super::rules::RuleSettings;

/// Longest list that is tried rule by rule. Up to here that is as fast as the index.
pub(crate) const SCANNED_MAX: usize = 4;
/// Levels of a topic that the index looks at.
const LEVELS: usize = Shape::BITS as usize;

/// The levels of a rule's topic that are plain text, one bit for each.
type Shape = u16;

/// Rules in the order in which they decide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RuleList<T> {
    rules: Box<[T]>,
    index: Option<Box<Index>>,
}

/// The rules by the text in their topics. Long lists have few shapes, and a lookup costs one search for each.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Index {
    shapes: Box<[Shape]>,
    /// The digest of a topic's plain levels and the number of its rule, sorted.
    entries: Box<[(u64, usize)]>,
}

impl<T> RuleList<T> {
    /// Returns the number of the first rule that `decides`. With a Topic Name, skips rules whose topics cannot match it.
    pub(crate) fn first(&self, name: Option<&str>, decides: impl Fn(usize, &T) -> bool) -> Option<usize> {
        let decides = |number: &usize| decides(*number, &self.rules[*number]);
        let Some((index, name)) = self.index.as_deref().zip(name) else {
            return (0..self.rules.len()).find(decides);
        };
        let mut levels = [0; LEVELS];
        for (place, level) in name.as_bytes().split(|byte| *byte == b'/').take(LEVELS).enumerate() {
            levels[place] = digest(place, level);
        }
        let mut first = None;
        for shape in &index.shapes {
            let used = 0..LEVELS - shape.leading_zeros() as usize;
            let key =
                used.filter(|place| shape & (1 << place) != 0).fold(0, |key, place| key ^ levels[place]);
            let from = index.entries.partition_point(|entry| entry.0 < key);
            let numbers =
                index.entries[from..].iter().take_while(|entry| entry.0 == key).map(|entry| entry.1);
            first = numbers
                .take_while(|number| first.is_none_or(|first| *number < first))
                .find(decides)
                .or(first);
        }
        first
    }
}

impl<T> Deref for RuleList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.rules
    }
}

impl<T: AsRef<RuleSettings>> FromIterator<T> for RuleList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(rules: I) -> Self {
        let rules: Box<[T]> = rules.into_iter().collect();
        let index = (SCANNED_MAX < rules.len()).then(|| Box::new(Index::new(rules.iter().map(T::as_ref))));
        Self { rules, index }
    }
}

impl Index {
    fn new<'a>(rules: impl Iterator<Item = &'a RuleSettings>) -> Self {
        let (mut shapes, mut entries) = (BTreeSet::new(), BTreeSet::new());
        for (number, rule) in rules.enumerate() {
            let keys = rule.topics.iter().chain(&rule.topics_eq).map(|scope| {
                let levels = scope.plain_levels().take_while(|(place, _)| *place < LEVELS);
                levels.fold((0, 0), |(shape, key): (Shape, u64), (place, text)| {
                    (shape | 1 << place, key ^ digest(place, text.as_bytes()))
                })
            });
            for (shape, key) in keys.chain((!rule.has_topics()).then_some((0, 0))) {
                shapes.insert(shape);
                entries.insert((key, number));
            }
        }
        Self { shapes: shapes.into_iter().collect(), entries: entries.into_iter().collect() }
    }
}

/// Hashes a level and its place with FNV-1a. A collision only adds a rule to try.
fn digest(place: usize, level: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    level.iter().fold(step(0xcbf2_9ce4_8422_2325, &(place as u8)), step)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use flockmq_mqtt::session::ClientId;
    use proptest::collection::vec;
    use proptest::prelude::{ProptestConfig, Strategy, any, prop_assert_eq, proptest};
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::rules::{Act, ActKind, Permission};
    use crate::scope::{Names, Scope};

    fn rule() -> impl Strategy<Value = RuleSettings> {
        let scope = (vec(select(&["a", "b", "", "$x", "+", "%c", "a%u"][..]), 1..4), select(&["", "/#"][..]))
            .prop_filter_map("empty", |(levels, end)| Scope::parse(&(levels.join("/") + end)).ok());
        (any::<bool>(), vec(scope.clone(), 0..4), vec(scope, 0..3)).prop_map(|(allows, topics, topics_eq)| {
            let permission = if allows { Permission::Allow } else { Permission::Deny };
            RuleSettings { topics, topics_eq, ..RuleSettings::new(permission) }
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(44), cases: 1_000, ..Default::default() })]

        #[test]
        fn index_finds_the_same_rule_as_a_scan(
            rules in vec(rule(), SCANNED_MAX + 1..16),
            levels in vec(select(&["a", "b", "", "$x", "ab"][..]), 1..5),
            kind in select(&[ActKind::Publish { retain: false }, ActKind::Receive][..]),
        ) {
            let (list, topic) = (RuleList::from_iter(rules), levels.join("/"));
            let client = Names::new(ClientId::parse("a", 1).unwrap(), Some("b".into()));
            let fits = |_, rule: &RuleSettings| rule.fits(&client, &Act { topic: &topic, qos: None, kind });
            prop_assert_eq!(list.first(Some(&topic), fits), list.first(None, fits));
        }
    }

    #[test]
    fn index_tries_one_of_a_thousand_rules() {
        let rule = |n| RuleSettings {
            topics: vec![Scope::parse(&format!("plant/+/{n}/#")).unwrap()],
            ..RuleSettings::new(Permission::Allow)
        };
        let (list, tried) = (RuleList::from_iter((0..1_000).map(rule)), Cell::new(0));
        let found = list.first(Some("plant/a/999/x"), |number, _| {
            tried.set(tried.get() + 1);
            number == 999
        });
        assert_eq!((found, tried.get()), (Some(999), 1));
    }
}
