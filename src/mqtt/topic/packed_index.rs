//! An index for millions of filters that nothing else in the process holds, such as the routes of other nodes.

use super::exact::Exact;
use super::texts::{TextId, Texts};
use super::trie::Trie;
use super::{FilterRef, TopicFilter, TopicRef, Walk};

/// A [`FilterIndex`](super::FilterIndex) that packs the texts into pages, and so needs no allocation for each filter.
#[derive(Clone, Debug)]
pub struct PackedIndex<V> {
    exact: Exact<V, TextId>,
    wildcards: Trie<V, TextId>,
    texts: Texts,
}

impl<V> Default for PackedIndex<V> {
    fn default() -> Self {
        Self { exact: Exact::new(), wildcards: Trie::new(), texts: Texts::default() }
    }
}

impl<V> PackedIndex<V> {
    /// The value of exactly this filter.
    #[must_use]
    pub fn get(&self, filter: &TopicFilter) -> Option<&V> {
        let found = match filter.has_wildcards() {
            true => self.wildcards.get(&self.texts, filter.as_str()),
            false => self.exact.get(&self.texts, filter.as_str()),
        };
        found.map(|(_, value)| value)
    }

    /// Like [`PackedIndex::get`], to change the value.
    #[must_use]
    pub fn get_mut(&mut self, filter: &TopicFilter) -> Option<&mut V> {
        match filter.has_wildcards() {
            true => self.wildcards.get_mut(&self.texts, filter.as_str()),
            false => self.exact.get_mut(&self.texts, filter.as_str()),
        }
    }

    /// The value of exactly this filter, made first when there is none. The text is packed if the filter is
    /// [unshared](FilterRef::unshared).
    pub fn get_or_insert_with(&mut self, filter: FilterRef<'_>, make: impl FnOnce() -> V) -> &mut V {
        match filter.has_wildcards() {
            true => self.wildcards.get_or_insert_with(&mut self.texts, filter, make).1,
            false => self.exact.get_or_insert_with(&mut self.texts, filter, make).1,
        }
    }

    /// Takes the filter out; its memory is used again or given back.
    pub fn remove(&mut self, filter: &TopicFilter) -> Option<V> {
        match filter.has_wildcards() {
            true => self.wildcards.remove(&mut self.texts, filter.as_str()),
            false => self.exact.remove(&mut self.texts, filter.as_str()),
        }
    }

    /// The number of filters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.exact.len() + self.wildcards.len()
    }

    /// Whether there is no filter.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Calls `found` for those of the next filters whose value is wanted. False when these were the last.
    pub fn walk<'s>(
        &'s self,
        walk: &mut Walk,
        is_wanted: impl Fn(&V) -> bool,
        mut found: impl FnMut(FilterRef<'s>, &'s V),
    ) -> bool {
        let mut wanted = Vec::new();
        let has_more = walk.visit(&self.exact, &self.wildcards, |id, value| {
            if is_wanted(value) {
                wanted.push((*id, value));
            }
        });
        // The texts are scattered. Short loops that find and touch them let the processor overlap the cache misses.
        let wanted: Vec<_> = wanted.into_iter().map(|(id, value)| (self.texts.get(id), value)).collect();
        let ends = |text: &[u8]| text[0] ^ text[text.len() - 1];
        std::hint::black_box(
            wanted.iter().fold(0, |all, (filter, _)| all ^ ends(filter.as_str().as_bytes())),
        );
        wanted.into_iter().for_each(|(filter, value)| found(filter, value));
        has_more
    }

    /// Keeps, of the next filters, those for which `keep` is true. False when these were the last.
    pub fn retain_slice(&mut self, walk: &mut Walk, mut keep: impl FnMut(&mut V) -> bool) -> bool {
        walk.retain(&mut self.exact, &mut self.wildcards, &mut self.texts, |_, value| keep(value))
    }

    /// Calls `found` once for the value of every filter that matches `name`.
    pub fn for_each_match(&self, name: TopicRef<'_>, mut found: impl FnMut(&V)) {
        self.for_each_matching_id(name, |_, value| found(value));
    }

    /// Like [`PackedIndex::for_each_match`], with the filter.
    pub fn for_each_matching_filter(&self, name: TopicRef<'_>, mut found: impl FnMut(FilterRef<'_>, &V)) {
        self.for_each_matching_id(name, |id, value| found(self.texts.get(*id), value));
    }

    /// The approximate heap size, with the packed texts and without the shared ones.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        self.exact.heap_bytes() + self.wildcards.heap_bytes() + self.texts.heap_bytes()
    }

    fn for_each_matching_id(&self, name: TopicRef<'_>, mut found: impl FnMut(&TextId, &V)) {
        if let Some((id, value)) = self.exact.get(&self.texts, name.as_str()) {
            found(id, value);
        }
        self.wildcards.for_each_match(&self.texts, name, &mut found);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::topic::naive::naive;
    use crate::topic::oracle::{filters, names};

    fn device(n: u32) -> TopicFilter {
        let last = if n.is_multiple_of(2) { "set" } else { "#" };
        TopicFilter::parse(&format!("site/{}/gerät/{}/{last}", n % 100, 1_000_000 + n)).unwrap()
    }

    fn add(index: &mut PackedIndex<u32>, n: u32) {
        index.get_or_insert_with(FilterRef::from(&device(n)).unshared(), || n);
    }

    proptest! {
        #[test]
        fn packed_index_agrees_with_a_naive_list(steps in prop::collection::vec((filters(), names(), 0..3u8), 1..80)) {
            let (mut index, mut list) = (PackedIndex::<()>::default(), BTreeSet::new());
            for (filter, name, act) in steps {
                let shared = FilterRef::from(&filter);
                index.get_or_insert_with(if act == 0 { shared } else { shared.unshared() }, || ());
                list.insert(filter);
                if act == 2 {
                    prop_assert!(index.remove(&list.pop_first().unwrap()).is_some());
                }
                let mut found = Vec::new();
                let topic = TopicRef::parse(name.as_str()).unwrap();
                index.for_each_matching_filter(topic, |filter, _| found.push(filter.to_filter()));
                found.sort();
                prop_assert!(found.iter().eq(list.iter().filter(|it| naive(it.as_str(), name.as_str()))));
            }
        }
    }

    #[test]
    fn a_filter_takes_at_most_60_bytes_which_are_reused_and_given_back() {
        const COUNT: u32 = 100_000;
        let mut index = PackedIndex::default();
        (0..COUNT).for_each(|n| add(&mut index, n));
        assert!(index.heap_bytes() <= 60 * COUNT as usize, "{} bytes", index.heap_bytes());
        let text_bytes = index.texts.heap_bytes();
        for n in (0..COUNT).step_by(3) {
            assert_eq!(index.remove(&device(n)), Some(n));
            add(&mut index, COUNT + n);
        }
        assert!(index.texts.heap_bytes() < text_bytes + 1_000);
        let (mut walk, mut intact) = (Walk::default(), 0);
        while index.walk(
            &mut walk,
            |_| true,
            |filter, n| intact += u32::from(filter.to_filter() == device(*n)),
        ) {}
        assert_eq!(intact, COUNT);
        let mut walk = Walk::default();
        while index.retain_slice(&mut walk, |_| false) {}
        assert!(index.is_empty() && index.heap_bytes() < 16 * 1_024, "{} bytes", index.heap_bytes());
    }
}
