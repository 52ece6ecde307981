//! The subscriptions of one session, ordered by filter. Most sessions have one or two: these take no more memory than
//! they need.

use std::collections::BTreeMap;
use std::collections::btree_map;
use std::slice;

use crate::codec::SubscribeOptions;
use crate::topic::SubscriptionFilter;

/// Maximum subscriptions kept in a sorted list. More go into a tree, where insertion stays cheap.
const LISTED_MAX: usize = 32;

/// The options of a subscription and its Subscription Identifier.
pub(super) type Terms = (SubscribeOptions, Option<u32>);

/// Topic Filters with what their subscriptions were granted.
#[derive(Debug)]
pub(super) enum Subscriptions {
    /// Ordered by filter, at most [`LISTED_MAX`].
    List(Vec<(SubscriptionFilter, Terms)>),
    /// Any number.
    Tree(BTreeMap<SubscriptionFilter, Terms>),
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
                let mut tree: BTreeMap<_, _> = std::mem::take(list).into_iter().collect();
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
                    *self = Self::List(std::mem::take(tree).into_iter().collect());
                }
                terms
            }
        }
    }

    /// All subscriptions, ordered by filter.
    pub(super) fn iter(&self) -> Iter<'_> {
        match self {
            Self::List(list) => Iter::List(list.iter()),
            Self::Tree(tree) => Iter::Tree(tree.iter()),
        }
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

/// An iterator over subscriptions, from either end.
pub(super) enum Iter<'a> {
    /// Iterates over a list.
    List(slice::Iter<'a, (SubscriptionFilter, Terms)>),
    /// Iterates over a tree.
    Tree(btree_map::Iter<'a, SubscriptionFilter, Terms>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a SubscriptionFilter, &'a Terms);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::List(list) => list.next().map(|(filter, terms)| (filter, terms)),
            Self::Tree(tree) => tree.next(),
        }
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::List(list) => list.next_back().map(|(filter, terms)| (filter, terms)),
            Self::Tree(tree) => tree.next_back(),
        }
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
            prop_assert!(subscriptions.iter().eq(model.iter()));
            prop_assert!(subscriptions.iter().rev().eq(model.iter().rev()));
        }
    }

    #[test]
    fn one_subscription_takes_the_room_of_one() {
        let mut subscriptions = Subscriptions::new();
        subscriptions.insert(filter(1), terms(1));
        assert!(matches!(&subscriptions, Subscriptions::List(list) if list.capacity() == 1));
    }
}
