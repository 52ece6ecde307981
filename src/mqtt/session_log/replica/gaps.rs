//! The positions of a queue whose messages a replica lacks.

use std::collections::BTreeMap;

/// A set of positions as ranges, so that a million consecutive ones take one entry.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The first and the last position of each range.
    ranges: BTreeMap<u64, u64>,
}

impl Gaps {
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(super) fn ranges(&self) -> usize {
        self.ranges.len()
    }

    /// The number of positions.
    pub(super) fn count(&self) -> u64 {
        self.ranges.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub(super) fn insert(&mut self, place: u64) {
        let first = match self.ranges.range(..=place).next_back() {
            Some((_, last)) if place <= *last => return,
            Some((first, last)) if place == last + 1 => *first,
            Some(_) | None => place,
        };
        let last = place.checked_add(1).and_then(|next| self.ranges.remove(&next)).unwrap_or(place);
        self.ranges.insert(first, last);
    }

    /// Returns false if the position was not in the set.
    pub(super) fn remove(&mut self, place: u64) -> bool {
        let range = self.ranges.range(..=place).next_back().filter(|(_, last)| place <= **last);
        let Some((&first, &last)) = range else { return false };
        self.ranges.remove(&first);
        if first < place {
            self.ranges.insert(first, place - 1);
        }
        if place < last {
            self.ranges.insert(place + 1, last);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn gaps_equal_a_set_and_take_one_range_for_each_run(steps in vec((any::<bool>(), -8_i64..8), 0..80)) {
            let (mut gaps, mut model) = (Gaps::default(), BTreeSet::new());
            for (is_added, place) in steps {
                let place = place.cast_unsigned();
                if is_added {
                    gaps.insert(place);
                    model.insert(place);
                } else {
                    prop_assert_eq!(gaps.remove(place), model.remove(&place));
                }
                let runs = model.iter().filter(|it| it.checked_sub(1).is_none_or(|it| !model.contains(&it)));
                prop_assert_eq!((gaps.count(), gaps.ranges()), (model.len() as u64, runs.count()));
            }
        }
    }
}
