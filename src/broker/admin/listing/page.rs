//! One page of a listing: where it begins, and when it is full.

/// Rows of a page.
const ROWS_MAX: usize = 10_000;

/// Text in the rows of a page, in bytes: names and filters may have 64 KiB each.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// What is looked at for one page, so that a search for little among much comes back now and then.
const LOOKS_MAX: usize = 200_000;

/// Which page is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub(super) after: Option<String>,
    limit: usize,
}

/// There is no such page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a page has 1 to {ROWS_MAX} rows")]
pub struct PageError;

/// The rows of a page in the order of their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed<T> {
    /// May be fewer than asked for, even none, while there are more.
    pub rows: Vec<T>,
    /// What the next page begins after; `None` when this is the last one.
    pub next: Option<String>,
}

impl Page {
    /// The first rows, at most `limit`.
    ///
    /// # Errors
    /// No page has so many rows, or none.
    pub fn first(limit: usize) -> Result<Self, PageError> {
        if limit == 0 || ROWS_MAX < limit {
            return Err(PageError);
        }
        Ok(Self { after: None, limit })
    }

    /// The rows behind this key, the `next` of another page.
    #[must_use]
    pub fn after(self, key: &str) -> Self {
        Self { after: Some(key.to_owned()), ..self }
    }

    /// Rows that are wanted at most.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }
}

/// A page that is being written.
pub(super) struct Sheet<T> {
    rows: Vec<T>,
    limit: usize,
    bytes: usize,
    looks: usize,
}

impl<T> Sheet<T> {
    pub(super) fn new(page: &Page) -> Self {
        Self { rows: Vec::new(), limit: page.limit, bytes: 0, looks: 0 }
    }

    /// Whether the page ends before the next entry.
    pub(super) fn is_full(&self) -> bool {
        self.limit <= self.rows.len() || TEXT_BYTES_MAX <= self.bytes || LOOKS_MAX <= self.looks
    }

    /// So many entries are looked at.
    pub(super) fn look(&mut self, entries: usize) {
        self.looks += entries;
    }

    /// Adds a row with so many bytes of text.
    pub(super) fn add(&mut self, row: T, bytes: usize) {
        self.bytes += bytes;
        self.rows.push(row);
    }

    /// The page; `next` is the key of the last entry that was looked at, if there are more.
    pub(super) fn end(self, next: Option<String>) -> Listed<T> {
        Listed { rows: self.rows, next }
    }
}
