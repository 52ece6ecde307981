//! One sorting routine for all listings and reports.
//!
//! The standard library compiles its sort anew for each type and each closure, at several kilobytes apiece. These methods
//! sort indexes through one copy of it instead. They allocate and compare more slowly, so the path of a message and
//! lists without a bound keep the standard methods.

use std::cmp::Ordering;

/// Stable sorts that share their code.
pub trait SortCold<T> {
    /// Sorts like [`slice::sort_by`].
    fn sort_cold_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts like [`slice::sort_by_cached_key`].
    fn sort_cold_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);

    /// Sorts like [`slice::sort`].
    fn sort_cold(&mut self)
    where
        T: Ord,
    {
        self.sort_cold_by(T::cmp);
    }
}

impl<T> SortCold<T> for [T] {
    fn sort_cold_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let swaps = swaps(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        swaps.into_iter().enumerate().for_each(|(a, b)| self.swap(a, b));
    }

    fn sort_cold_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        let keys: Vec<K> = self.iter().map(key).collect();
        let swaps = swaps(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        swaps.into_iter().enumerate().for_each(|(a, b)| self.swap(a, b));
    }
}

/// Returns for each index, in order, the one to swap it with so that the items end up sorted.
#[inline(never)]
fn swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|a, b| compare(*a, *b));
    for at in 0..len {
        // An item from before `at` has been swapped away, to the index that is noted at its place.
        while order[at] < at {
            order[at] = order[order[at]];
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_result_is_that_of_the_stable_sort(items in prop::collection::vec((0u8..8, any::<u8>()), 0..200)) {
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0);
            let (mut by, mut by_key) = (items.clone(), items);
            by.sort_cold_by(|a, b| a.0.cmp(&b.0));
            by_key.sort_cold_by_key(|item| item.0);
            prop_assert_eq!(&by, &expected);
            prop_assert_eq!(&by_key, &expected);
            expected.sort();
            by.sort_cold();
            prop_assert_eq!(by, expected);
        }
    }
}
