//! The number of stored copies that refer to each stored body.

use std::collections::hash_map::Entry;

use flockmq_mqtt::hashing::HashMap;

/// Bodies are numbered consecutively, and those of a long queue mostly have one reference each. That takes one bit.
#[derive(Debug, Default)]
pub(super) struct References {
    /// One bit for each body that has a reference, in words of 64 bodies. No word is 0.
    first: HashMap<u64, u64>,
    /// The references beyond the first. No count is 0.
    more: HashMap<u64, u32>,
}

impl References {
    /// Returns whether this is the body's first reference.
    pub(super) fn add(&mut self, body: u64) -> bool {
        if let Some(more) = self.more.get_mut(&body) {
            *more += 1;
            return false;
        }
        let (word, bit) = position(body);
        let word = self.first.entry(word).or_default();
        let is_first = *word & bit == 0;
        *word |= bit;
        if !is_first {
            self.more.insert(body, 1);
        }
        is_first
    }

    /// Returns whether this was the body's last reference; false if it had none.
    pub(super) fn remove(&mut self, body: u64) -> bool {
        if let Some(more) = self.more.get_mut(&body) {
            *more -= 1;
            if *more == 0 {
                self.more.remove(&body);
            }
            return false;
        }
        let (word, bit) = position(body);
        let Entry::Occupied(mut word) = self.first.entry(word) else { return false };
        let was_there = *word.get() & bit != 0;
        *word.get_mut() &= !bit;
        if *word.get() == 0 {
            word.remove();
        }
        was_there
    }
}

/// The number of a body's word, and its bit there.
fn position(body: u64) -> (u64, u64) {
    (body / 64, 1 << (body % 64))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn the_first_and_the_last_reference_are_those_of_a_plain_count() {
        let (mut references, mut counts) = (References::default(), [0_u32; 200]);
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let body = random.random_range(0..counts.len());
            if random.random_range(0..5) < 2 {
                counts[body] += 1;
                assert_eq!(references.add(body as u64), counts[body] == 1);
            } else {
                assert_eq!(references.remove(body as u64), counts[body] == 1);
                counts[body] = counts[body].saturating_sub(1);
            }
        }
        (0..).zip(counts).for_each(|(body, count)| (0..count).for_each(|_| _ = references.remove(body)));
        assert!(references.first.is_empty() && references.more.is_empty());
        (0..6_400).for_each(|body| _ = references.add(body));
        assert_eq!((references.first.len(), references.more.len()), (100, 0));
    }
}
