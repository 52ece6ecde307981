//! The subscriptions of one session, ordered by filter. Most sessions have one or two: these take no more memory than
//! they need.

use std::collections::BTreeMap;

use crate::codec::SubscribeOptions;
use crate::topic::{SubscriptionFilter, SubscriptionKind, TopicFilter};

/// Maximum subscriptions kept in a sorted list. More go into a tree, where insertion stays cheap.
const LISTED_MAX: usize = 32;

/// A run of a [`Tree`] is split when it reaches this length.
const RUN_LEN_MAX: usize = 64;
/// A full run grows by this many places, since doubling would leave a quarter of all places unused.
const RUN_GROWTH: usize = 8;

/// The options of a subscription and its Subscription Identifier.
pub(super) type Terms = (SubscribeOptions, Option<u32>);

/// Topic Filters with what their subscriptions were granted.
#[derive(Debug)]
pub(super) enum Subscriptions {
    /// Ordered by filter, at most [`LISTED_MAX`].
    List(Vec<(SubscriptionFilter, Terms)>),
    /// Any number.
    Tree(Box<Tree>),
}

impl Subscriptions {
    /// No subscription, and no memory on the heap.
    pub(super) const fn new() -> Self {
        Self::List(Vec::new())
    }

    /// Returns the number of subscriptions.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Tree(tree) => tree.len(),
        }
    }

    /// Terms of the subscription for this very filter.
    pub(super) fn get(&self, filter: &SubscriptionFilter) -> Option<&Terms> {
        match self {
            Self::List(list) => {
                let place = list.binary_search_by(|(known, _)| known.cmp(filter)).ok()?;
                list.get(place).map(|(_, terms)| terms)
            }
            Self::Tree(tree) => tree.get(filter),
        }
    }

    /// Adds a subscription, or replaces the terms of the one that is there and returns the old ones.
    pub(super) fn insert(&mut self, filter: SubscriptionFilter, terms: Terms) -> Option<Terms> {
        let list = match self {
            Self::Tree(tree) => return tree.insert(filter, terms),
            Self::List(list) => list,
        };
        match list.binary_search_by(|(known, _)| known.cmp(&filter)) {
            Ok(place) => list.get_mut(place).map(|(_, known)| std::mem::replace(known, terms)),
            Err(_) if list.len() == LISTED_MAX => {
                let mut tree = Box::<Tree>::default();
                list.drain(..).for_each(|(filter, terms)| _ = tree.insert(filter, terms));
                tree.insert(filter, terms);
                *self = Self::Tree(tree);
                None
            }
            Err(place) => {
                if list.len() == list.capacity() {
                    // A vector would make room for four at once, and most clients have one.
                    list.reserve_exact(list.len().max(1));
                }
                list.insert(place, (filter, terms));
                None
            }
        }
    }

    /// Removes the subscription for this very filter and returns its terms.
    pub(super) fn remove(&mut self, filter: &SubscriptionFilter) -> Option<Terms> {
        match self {
            Self::List(list) => {
                let place = list.binary_search_by(|(known, _)| known.cmp(filter)).ok()?;
                let (_, terms) = list.remove(place);
                if list.is_empty() {
                    *list = Vec::new();
                }
                Some(terms)
            }
            Self::Tree(tree) => {
                let terms = tree.remove(filter);
                // Convert back only at half the threshold, to avoid switching with every change.
                if tree.len() <= LISTED_MAX / 2 {
                    *self = Self::List(self.iter().collect());
                }
                terms
            }
        }
    }

    /// All subscriptions, ordered by filter.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (SubscriptionFilter, Terms)> {
        let runs = match self {
            Self::List(_) => &[][..],
            Self::Tree(tree) => &tree.runs,
        };
        let plain = runs.iter().flatten().map(|(filter, terms)| (filter.clone().into(), *terms));
        plain.chain(self.outside_runs().map(|(filter, terms)| (filter.clone(), *terms)))
    }

    /// The filters of the shared subscriptions, which sort after all others, from the last one on.
    pub(super) fn shared(&self) -> impl Iterator<Item = &SubscriptionFilter> {
        self.outside_runs().rev().map(|(filter, _)| filter).take_while(|filter| filter.share().is_some())
    }

    fn outside_runs(&self) -> impl DoubleEndedIterator<Item = (&SubscriptionFilter, &Terms)> {
        let (list, prefixed) = match self {
            Self::List(list) => (&list[..], None),
            Self::Tree(tree) => (&[][..], Some(&tree.prefixed)),
        };
        list.iter().map(|(filter, terms)| (filter, terms)).chain(prefixed.into_iter().flatten())
    }
}

impl FromIterator<(SubscriptionFilter, Terms)> for Subscriptions {
    fn from_iter<T: IntoIterator<Item = (SubscriptionFilter, Terms)>>(subscriptions: T) -> Self {
        let mut all = Self::new();
        for (filter, terms) in subscriptions {
            all.insert(filter, terms);
        }
        all
    }
}

/// Many subscriptions. The plain ones are in a B-tree of two levels, where they take a third of the memory of a map.
#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The plain subscriptions in order. No run is empty.
    runs: Vec<Vec<(TopicFilter, Terms)>>,
    plain_len: usize,
    /// The exclusive and shared subscriptions.
    prefixed: BTreeMap<SubscriptionFilter, Terms>,
}

impl Tree {
    fn len(&self) -> usize {
        self.plain_len + self.prefixed.len()
    }

    fn get(&self, filter: &SubscriptionFilter) -> Option<&Terms> {
        if filter.kind != SubscriptionKind::Plain {
            return self.prefixed.get(filter);
        }
        let (run, place) = self.search(&filter.filter);
        place.ok().map(|place| &self.runs[run][place].1)
    }

    fn insert(&mut self, filter: SubscriptionFilter, terms: Terms) -> Option<Terms> {
        if filter.kind != SubscriptionKind::Plain {
            return self.prefixed.insert(filter, terms);
        }
        let (run, place) = match self.search(&filter.filter) {
            (run, Ok(place)) => return Some(std::mem::replace(&mut self.runs[run][place].1, terms)),
            (run, Err(place)) => (run, place),
        };
        if self.runs.is_empty() {
            self.runs.push(Vec::new());
        }
        let entries = &mut self.runs[run];
        if entries.len() == entries.capacity() {
            entries.reserve_exact(RUN_GROWTH);
        }
        entries.insert(place, (filter.filter, terms));
        self.plain_len += 1;
        if entries.len() == RUN_LEN_MAX {
            let upper = entries.split_off(RUN_LEN_MAX / 2);
            entries.shrink_to_fit();
            self.runs.insert(run + 1, upper);
        }
        None
    }

    fn remove(&mut self, filter: &SubscriptionFilter) -> Option<Terms> {
        if filter.kind != SubscriptionKind::Plain {
            return self.prefixed.remove(filter);
        }
        let (run, Ok(place)) = self.search(&filter.filter) else { return None };
        let entries = &mut self.runs[run];
        let (_, terms) = entries.remove(place);
        self.plain_len -= 1;
        if entries.is_empty() {
            self.runs.remove(run);
        } else if entries.len() < entries.capacity() / 4 {
            entries.shrink_to_fit();
        }
        Some(terms)
    }

    /// Returns the run to which a filter belongs, and the result of a binary search in that run.
    fn search(&self, filter: &TopicFilter) -> (usize, Result<usize, usize>) {
        let run = self.runs.partition_point(|run| run[0].0 <= *filter).saturating_sub(1);
        (run, self.runs.get(run).map_or(Err(0), |run| run.binary_search_by(|(known, _)| known.cmp(filter))))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::{Qos, RetainHandling};

    fn filter(number: u8) -> SubscriptionFilter {
        let text = match number % 3 {
            0 => format!("$share/g/{number}"),
            _ => format!("{number}/#"),
        };
        SubscriptionFilter::parse(&text).expect("a filter")
    }

    fn terms(id: u32) -> Terms {
        let options = SubscribeOptions {
            qos: Qos::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::SendAlways,
        };
        (options, Some(id))
    }

    proptest! {
        /// The subscriptions are those of a plain ordered map after any history, whichever form they have.
        #[test]
        fn subscriptions_are_an_ordered_map(
            history in prop::collection::vec((any::<u8>(), 0..3_u8), 0..400),
        ) {
            let (mut subscriptions, mut model) = (Subscriptions::new(), BTreeMap::new());
            for (step, (number, act)) in history.into_iter().enumerate() {
                let filter = filter(number);
                if act == 0 {
                    prop_assert_eq!(subscriptions.remove(&filter), model.remove(&filter));
                } else {
                    let terms = terms(step as u32);
                    prop_assert_eq!(subscriptions.insert(filter.clone(), terms), model.insert(filter.clone(), terms));
                }
                prop_assert_eq!(subscriptions.get(&filter), model.get(&filter));
                prop_assert_eq!(subscriptions.len(), model.len());
            }
            prop_assert!(subscriptions.iter().eq(model.clone()));
            prop_assert!(subscriptions.iter().rev().eq(model.into_iter().rev()));
        }
    }

    #[test]
    fn one_subscription_takes_the_room_of_one() {
        let mut subscriptions = Subscriptions::new();
        subscriptions.insert(filter(1), terms(1));
        assert!(matches!(&subscriptions, Subscriptions::List(list) if list.capacity() == 1));
    }
}
