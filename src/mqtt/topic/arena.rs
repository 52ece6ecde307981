//! An arena in pages. Growing it never copies more than one page, and an empty page gives its memory back.

use std::ops::{Index, IndexMut};

use slab::Slab;

const PAGE_LEN: usize = 2_048;
/// Keeps keys below 2^31 - 1, so that users have a bit and a value to spare.
const PAGES_MAX: usize = (1 << 31) / PAGE_LEN - 1;

/// Values under keys of 31 bits. A value keeps its key until it is removed.
#[derive(Clone, Debug)]
pub struct Arena<T> {
    pages: Vec<Slab<T>>,
    /// The pages that are not full.
    open: Vec<usize>,
    len: usize,
}

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Self { pages: Vec::new(), open: Vec::new(), len: 0 }
    }
}

impl<T> Arena<T> {
    /// Stores a value and returns its key. The first key is 0.
    pub fn insert(&mut self, value: T) -> u32 {
        let page = self.open.pop().unwrap_or_else(|| {
            assert!(self.pages.len() < PAGES_MAX, "an arena holds fewer than 2^31 entries");
            self.pages.push(Slab::new());
            self.pages.len() - 1
        });
        let slot = self.pages[page].insert(value);
        if self.pages[page].len() < PAGE_LEN {
            self.open.push(page);
        }
        self.len += 1;
        (page * PAGE_LEN + slot) as u32
    }

    /// Takes out the value of a key that is in use.
    pub fn remove(&mut self, key: u32) -> T {
        let (page, slot) = locate(key);
        let values = &mut self.pages[page];
        if values.len() == PAGE_LEN {
            self.open.push(page);
        }
        let value = values.remove(slot);
        if values.is_empty() {
            *values = Slab::new();
        }
        self.len -= 1;
        value
    }

    /// The approximate heap size, without anything that the values own.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        let slots: usize = self.pages.iter().map(Slab::capacity).sum();
        slots * size_of::<Option<T>>() + self.pages.capacity() * size_of::<Slab<T>>()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// An upper bound of the keys in use.
    pub(super) fn places(&self) -> usize {
        self.pages.split_last().map_or(0, |(last, before)| before.len() * PAGE_LEN + last.capacity())
    }

    pub(super) fn get(&self, key: u32) -> Option<&T> {
        let (page, slot) = locate(key);
        self.pages.get(page)?.get(slot)
    }

    pub(super) fn get_mut(&mut self, key: u32) -> Option<&mut T> {
        let (page, slot) = locate(key);
        self.pages.get_mut(page)?.get_mut(slot)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.pages.iter().flatten().map(|(_, value)| value)
    }
}

impl<T> Index<u32> for Arena<T> {
    type Output = T;

    #[inline]
    fn index(&self, key: u32) -> &T {
        let (page, slot) = locate(key);
        &self.pages[page][slot]
    }
}

impl<T> IndexMut<u32> for Arena<T> {
    #[inline]
    fn index_mut(&mut self, key: u32) -> &mut T {
        let (page, slot) = locate(key);
        &mut self.pages[page][slot]
    }
}

#[inline]
fn locate(key: u32) -> (usize, usize) {
    (key as usize / PAGE_LEN, key as usize % PAGE_LEN)
}
