//! Topic Filters that have no allocation of their own: a borrowed one, and a list in one string.

use super::TopicFilter;

/// A borrowed, valid Topic Filter.
#[derive(Clone, Copy, Debug)]
pub struct FilterRef<'a> {
    text: &'a str,
    /// The filter whose text an index may share instead of copying it.
    shared: Option<&'a TopicFilter>,
}

impl<'a> FilterRef<'a> {
    /// Borrows text that was copied from a valid filter.
    #[inline]
    pub(super) fn of_checked(text: &'a str) -> Self {
        Self { text, shared: None }
    }

    /// The text as sent on the wire.
    #[inline]
    #[must_use]
    pub fn as_str(self) -> &'a str {
        self.text
    }

    /// Makes an index copy the text, which takes less memory unless the filter is kept elsewhere too.
    #[inline]
    #[must_use]
    pub fn unshared(self) -> Self {
        Self::of_checked(self.text)
    }

    /// Returns an owned filter. Allocates unless the text can be shared.
    #[must_use]
    pub fn to_filter(self) -> TopicFilter {
        self.shared.cloned().unwrap_or_else(|| TopicFilter::of_checked(self.text))
    }

    pub(super) fn is_shared(self) -> bool {
        self.shared.is_some()
    }

    #[inline]
    pub(super) fn has_wildcards(self) -> bool {
        memchr::memchr2(b'+', b'#', self.text.as_bytes()).is_some()
    }
}

impl<'a> From<&'a TopicFilter> for FilterRef<'a> {
    #[inline]
    fn from(filter: &'a TopicFilter) -> Self {
        Self { text: filter.as_str(), shared: Some(filter) }
    }
}

/// A list of Topic Filters that takes two bytes for each beside its text.
#[derive(Clone, Debug, Default)]
pub struct FilterList {
    texts: String,
    lens: Vec<u16>,
}

impl FilterList {
    /// Appends a copy of the filter.
    #[inline]
    pub fn push(&mut self, filter: FilterRef<'_>) {
        self.texts.push_str(filter.text);
        self.lens.push(filter.text.len() as u16); // A filter has at most 65,535 bytes.
    }

    /// The filters in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = FilterRef<'_>> {
        let mut rest = self.texts.as_str();
        self.lens.iter().map(move |&len| {
            let text;
            (text, rest) = rest.split_at(usize::from(len));
            FilterRef::of_checked(text)
        })
    }
}
