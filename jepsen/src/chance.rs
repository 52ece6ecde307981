//! Randomness from a seed: the same seed makes the same choices, whatever else is random in the run.

/// A stream of random numbers (SplitMix64). Not for secrets.
#[derive(Clone, Debug)]
pub(crate) struct Chance(u64);

impl Chance {
    /// The stream of this seed for one purpose; streams of different purposes have nothing in common.
    pub(crate) fn new(seed: u64, purpose: &str) -> Self {
        let mut mixed = seed ^ 0x9e37_79b9_7f4a_7c15;
        for byte in purpose.bytes() {
            mixed = (mixed ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
        }
        Self(mixed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number in `0..end`, or 0 if `end` is 0.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        if end == 0 { 0 } else { (self.next() % end as u64) as usize }
    }

    /// A number of a range, both ends included.
    pub(crate) fn within(&mut self, [low, high]: [u64; 2]) -> u64 {
        low + self.next() % (high.saturating_sub(low) + 1)
    }

    /// Returns true with the given probability.
    pub(crate) fn happens(&mut self, probability: f64) -> bool {
        let unit = (self.next() >> 11) as f64 / (1_u64 << 53) as f64;
        unit < probability
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            items.swap(end, self.below(end + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Chance;

    #[test]
    fn a_seed_and_a_purpose_make_one_stream() {
        let numbers = |seed, purpose| {
            let mut chance = Chance::new(seed, purpose);
            [chance.next(), chance.next(), chance.next()]
        };
        assert_eq!(numbers(7, "nemesis"), numbers(7, "nemesis"));
        assert_ne!(numbers(7, "nemesis"), numbers(8, "nemesis"));
        assert_ne!(numbers(7, "nemesis"), numbers(7, "client"));
    }

    #[test]
    fn ranges_include_both_ends() {
        let mut chance = Chance::new(1, "");
        let seen: std::collections::BTreeSet<u64> = (0..200).map(|_| chance.within([3, 5])).collect();
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [3, 4, 5]);
        assert_eq!(chance.within([9, 9]), 9);
    }
}
