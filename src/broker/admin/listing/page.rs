//! One page of a listing: where it begins, and when it is full.

/// Maximum rows per page.
const ROWS_MAX: usize = 10_000;

/// Maximum bytes of text per page; identifiers and filters can be 64 KiB each.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// Maximum entries scanned per page, so that a search with few matches still returns promptly.
const LOOKS_MAX: usize = 200_000;

/// Which page is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub(super) after: Option<String>,
    limit: usize,
}

/// The page size is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a page must have 1 to {ROWS_MAX} rows")]
pub struct PageError;

/// The rows of a page in the order of their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed<T> {
    /// May be fewer than asked for, even none, while there are more.
    pub rows: Vec<T>,
    /// The cursor for the next page; `None` on the last page.
    pub next: Option<String>,
}

impl Page {
    /// Maximum rows per page.
    pub const ROWS_MAX: usize = ROWS_MAX;

    /// Requests the first page, with at most `limit` rows.
    ///
    /// # Errors
    /// `limit` is zero or too large.
    pub fn first(limit: usize) -> Result<Self, PageError> {
        if limit == 0 || ROWS_MAX < limit {
            return Err(PageError);
        }
        Ok(Self { after: None, limit })
    }

    /// Requests the rows after this key, the `next` of the previous page.
    #[must_use]
    pub fn after(self, key: &str) -> Self {
        Self { after: Some(key.to_owned()), ..self }
    }

    /// Returns the maximum number of rows.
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

    /// Counts scanned entries.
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
