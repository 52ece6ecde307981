//! An ordered map for the positions of a queue, which are mostly added at the back and removed at the front.

use std::collections::VecDeque;

/// The positions that one page covers.
const PAGE_LEN: usize = 64;

/// Values by position. A lookup among consecutive positions takes no search. Pages keep a change in the middle of a long
/// queue from moving all its values.
#[derive(Debug, Default)]
pub(super) struct PlaceMap<T> {
    /// The pages by ascending number. None is empty.
    pages: Sorted<Sorted<T>>,
}

type Sorted<T> = VecDeque<(u64, T)>;

impl<T> PlaceMap<T> {
    #[inline]
    pub(super) fn get_mut(&mut self, place: u64) -> Option<&mut T> {
        let page_at = find(&self.pages, page_of(place)).ok()?;
        let page = &mut self.pages[page_at].1;
        let at = find(page, place).ok()?;
        Some(&mut page[at].1)
    }

    #[inline]
    pub(super) fn get_or_insert_with(&mut self, place: u64, make: impl FnOnce() -> T) -> &mut T {
        let page_at = find(&self.pages, page_of(place)).unwrap_or_else(|at| {
            let is_long = self.pages.back().is_some_and(|(_, last)| last.len() == PAGE_LEN);
            let capacity = if is_long && at == self.pages.len() { PAGE_LEN } else { 0 };
            self.pages.insert(at, (page_of(place), VecDeque::with_capacity(capacity)));
            at
        });
        let page = &mut self.pages[page_at].1;
        let at = find(page, place).unwrap_or_else(|at| {
            match at == page.len() {
                true => page.push_back((place, make())),
                false => page.insert(at, (place, make())),
            }
            at
        });
        &mut page[at].1
    }

    #[inline]
    pub(super) fn remove(&mut self, place: u64) -> Option<T> {
        let page_at = find(&self.pages, page_of(place)).ok()?;
        let page = &mut self.pages[page_at].1;
        let at = find(page, place).ok()?;
        let value = take(page, at);
        if page.is_empty() {
            take(&mut self.pages, page_at);
        }
        value
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(u64, T)> {
        self.pages.iter().flat_map(|(_, page)| page)
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = (u64, T)> {
        self.pages.into_iter().flat_map(|(_, page)| page)
    }
}

fn page_of(place: u64) -> u64 {
    place / PAGE_LEN as u64
}

/// Returns the index of a key, or else the index at which it belongs.
#[inline]
fn find<T>(sorted: &Sorted<T>, key: u64) -> Result<usize, usize> {
    let Some(distance) = sorted.front().and_then(|(first, _)| key.checked_sub(*first)) else { return Err(0) };
    // Keys are distinct, so no key lies beyond its distance from the first.
    let guess = distance.min(sorted.len() as u64 - 1) as usize;
    match sorted[guess].0 {
        found if found == key => Ok(guess),
        found if found < key => Err(guess + 1),
        _ => sorted.binary_search_by_key(&key, |(key, _)| *key),
    }
}

/// Removes a value, and gives memory back once most of it is unused.
#[inline]
fn take<T>(sorted: &mut Sorted<T>, at: usize) -> Option<T> {
    let (_, value) = if at == 0 { sorted.pop_front() } else { sorted.remove(at) }?;
    if 8 * sorted.len() < sorted.capacity() {
        sorted.shrink_to_fit();
    }
    Some(value)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn map_agrees_with_a_tree_and_keeps_no_memory_when_emptied(
            base in prop_oneof![Just(0_u64), Just(u64::MAX - 500)],
            steps in vec((any::<bool>(), 0..=400_u64, 0..=100_u64), 0..30),
        ) {
            let (mut map, mut model) = (PlaceMap::<usize>::default(), BTreeMap::<u64, usize>::new());
            for (step, (adds, from, len)) in steps.into_iter().enumerate() {
                for place in base + from..=base + from + len {
                    prop_assert_eq!(map.get_mut(place).copied(), model.get(&place).copied());
                    if adds {
                        prop_assert_eq!(*map.get_or_insert_with(place, || step), *model.entry(place).or_insert(step));
                    } else {
                        prop_assert_eq!(map.remove(place), model.remove(&place));
                    }
                }
                prop_assert!(map.iter().copied().eq(model.clone()));
            }
            model.keys().for_each(|place| _ = map.remove(*place));
            prop_assert_eq!(map.pages.capacity(), 0);
        }
    }
}
