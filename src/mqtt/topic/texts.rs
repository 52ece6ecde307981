//! The two ways in which an index holds the text of a filter: as a [`TopicFilter`], or packed into pages.

use std::num::NonZeroU32;

use slab::Slab;

use super::{Arena, FilterRef, TopicFilter};

/// Longer filters get an allocation of their own, which adds little to their size.
const PACKED_LEN_MAX: usize = 256;
const PAGE_BYTES_MAX: usize = 256 * 1_024;
const SLOT_BITS: u32 = 14;
const PAGES_MAX: usize = 1 << (31 - SLOT_BITS);
const PACKED_BIT: NonZeroU32 = NonZeroU32::new(1 << 31).unwrap();

/// An index entry's handle for the text of its filter.
pub(super) trait Key: Clone {
    /// The storage that all keys of one index refer to.
    type Store;

    fn store(filter: FilterRef<'_>, texts: &mut Self::Store) -> Self;

    fn text<'a>(&'a self, texts: &'a Self::Store) -> &'a str;

    /// Releases the text. The key and its clones must not be used afterwards.
    fn free(&self, texts: &mut Self::Store);
}

impl Key for TopicFilter {
    type Store = ();

    fn store(filter: FilterRef<'_>, (): &mut ()) -> Self {
        filter.to_filter()
    }

    #[inline]
    fn text<'a>(&'a self, (): &'a ()) -> &'a str {
        self.as_str()
    }

    fn free(&self, (): &mut ()) {}
}

/// A place in [`Texts`]: [`PACKED_BIT`] with a page and a slot, or else one more than a key of the shared filters.
#[derive(Clone, Copy, Debug)]
pub(super) struct TextId(NonZeroU32);

/// The texts of one index. A page holds texts of one length, so a text needs no header and fits any freed slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Texts {
    pages: Slab<Page>,
    /// The pages that are not full, by the length of their texts.
    open: Vec<Vec<usize>>,
    shared: Arena<TopicFilter>,
}

#[derive(Clone, Debug)]
struct Page {
    texts: String,
    text_len: usize,
    /// The number of slots in `texts`, including the freed ones.
    slots: usize,
    freed: Vec<u16>,
}

enum Location {
    Packed { page: usize, slot: usize },
    Shared(u32),
}

impl TextId {
    #[inline]
    fn location(self) -> Location {
        match self.0.get().checked_sub(PACKED_BIT.get()) {
            Some(at) => {
                Location::Packed { page: at as usize >> SLOT_BITS, slot: at as usize % (1 << SLOT_BITS) }
            }
            None => Location::Shared(self.0.get() - 1),
        }
    }
}

impl Key for TextId {
    type Store = Texts;

    fn store(filter: FilterRef<'_>, texts: &mut Texts) -> Self {
        if filter.is_shared() || PACKED_LEN_MAX < filter.as_str().len() || texts.pages.len() == PAGES_MAX {
            return Self(NonZeroU32::MIN.saturating_add(texts.shared.insert(filter.to_filter())));
        }
        texts.pack(filter.as_str())
    }

    #[inline]
    fn text<'a>(&'a self, texts: &'a Texts) -> &'a str {
        texts.get(*self).as_str()
    }

    fn free(&self, texts: &mut Texts) {
        match self.location() {
            Location::Packed { page, slot } => texts.free_slot(page, slot),
            Location::Shared(key) => drop(texts.shared.remove(key)),
        }
    }
}

impl Texts {
    #[inline(always)]
    pub(super) fn get(&self, id: TextId) -> FilterRef<'_> {
        match id.location() {
            Location::Packed { page, slot } => {
                let Page { texts, text_len, .. } = &self.pages[page];
                FilterRef::of_checked(&texts[slot * text_len..(slot + 1) * text_len])
            }
            Location::Shared(key) => FilterRef::from(&self.shared[key]),
        }
    }

    /// The approximate heap size, without the shared texts.
    pub(super) fn heap_bytes(&self) -> usize {
        let pages = self.pages.iter().map(|(_, page)| page.texts.capacity() + 2 * page.freed.capacity());
        pages.sum::<usize>() + self.pages.capacity() * size_of::<Page>() + self.shared.heap_bytes()
    }

    fn pack(&mut self, text: &str) -> TextId {
        let text_len = text.len();
        if self.open.len() <= text_len {
            self.open.resize_with(text_len + 1, Vec::new);
        }
        let open = &mut self.open[text_len];
        let add_page =
            || self.pages.insert(Page { texts: String::new(), text_len, slots: 0, freed: Vec::new() });
        let page = open.pop().unwrap_or_else(add_page);
        let slot = self.pages[page].put(text);
        if !self.pages[page].is_full() {
            open.push(page);
        }
        TextId(PACKED_BIT | ((page << SLOT_BITS) | slot) as u32)
    }

    fn free_slot(&mut self, number: usize, slot: usize) {
        let page = &mut self.pages[number];
        let open = &mut self.open[page.text_len];
        if page.is_full() {
            open.push(number);
        }
        page.freed.push(slot as u16);
        if page.freed.len() == page.slots {
            open.retain(|&other| other != number);
            self.pages.remove(number);
        }
    }
}

impl Page {
    fn is_full(&self) -> bool {
        self.freed.is_empty()
            && (self.slots == 1 << SLOT_BITS || PAGE_BYTES_MAX < self.texts.len() + self.text_len)
    }

    /// Stores a text and returns its slot.
    fn put(&mut self, text: &str) -> usize {
        if let Some(slot) = self.freed.pop().map(usize::from) {
            self.texts.replace_range(slot * self.text_len..(slot + 1) * self.text_len, text);
            return slot;
        }
        // Allocators serve a power of two without waste.
        let used = self.texts.len();
        self.texts.reserve_exact((used + text.len()).next_power_of_two() - used);
        self.texts.push_str(text);
        self.slots += 1;
        self.slots - 1
    }
}
