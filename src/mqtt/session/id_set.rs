//! A set of Packet Identifiers. Clients count theirs up, so a whole window lies in a few words.

use crate::codec::PacketId;

/// Identifiers for each word.
const BITS: u16 = 64;

#[derive(Debug, Default)]
pub(super) struct IdSet {
    /// The words of the bit set that are not zero, with their numbers, ascending. There are at most 1,024.
    words: Vec<(u16, u64)>,
    len: usize,
}

impl IdSet {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn contains(&self, id: PacketId) -> bool {
        self.find(id).is_ok_and(|at| self.words[at].1 & bit(id) != 0)
    }

    #[inline]
    pub(super) fn insert(&mut self, id: PacketId) {
        let at = self.find(id).unwrap_or_else(|at| {
            self.words.insert(at, (id.get() / BITS, 0));
            at
        });
        self.len += usize::from(self.words[at].1 & bit(id) == 0);
        self.words[at].1 |= bit(id);
    }

    /// Returns whether the identifier was in the set.
    #[inline]
    pub(super) fn remove(&mut self, id: PacketId) -> bool {
        let Some(at) = self.find(id).ok().filter(|at| self.words[*at].1 & bit(id) != 0) else { return false };
        self.len -= 1;
        self.words[at].1 &= !bit(id);
        if self.words[at].1 == 0 {
            self.words.remove(at);
        }
        true
    }

    /// The identifiers, ascending.
    pub(super) fn iter(&self) -> impl Iterator<Item = PacketId> {
        self.words.iter().flat_map(|&(number, word)| {
            let ids = (0..BITS).filter_map(move |place| PacketId::new(number * BITS + place));
            ids.filter(move |id| word & bit(*id) != 0)
        })
    }

    #[inline]
    fn find(&self, id: PacketId) -> Result<usize, usize> {
        self.words.binary_search_by_key(&(id.get() / BITS), |(number, _)| *number)
    }
}

fn bit(id: PacketId) -> u64 {
    1 << (id.get() % BITS)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn id_set_behaves_like_an_ordered_set() {
        let (mut set, mut model) = (IdSet::default(), BTreeSet::new());
        let numbers = [1, 65_535, 64, 63, 65, 1_000, 65_472];
        for step in 0..500_usize {
            let id = PacketId::new(numbers[step % numbers.len()]).unwrap();
            if step % 23 < 11 {
                set.insert(id);
                model.insert(id);
            } else {
                assert_eq!(set.remove(id), model.remove(&id));
            }
            assert_eq!((set.len(), set.contains(id)), (model.len(), model.contains(&id)));
            assert!(set.iter().eq(model.iter().copied()));
        }
    }
}
