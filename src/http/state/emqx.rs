//! The settings and the state of EMQX's API on one node.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock;
use parking_lot::Mutex;

use crate::logins::login_tokens::LoginTokenSettings;

const CURSORS_MAX: usize = 64;
const CURSOR_AGE_MAX: Duration = Duration::from_secs(60);

pub(crate) struct EmqxState {
    pub(crate) tokens: LoginTokenSettings,
    /// The ends of recent pages, so that reading page after page takes linear time.
    cursors: Mutex<VecDeque<(ListPosition, Instant, PageEnd)>>,
}

/// A place in one of EMQX's numbered listings.
#[derive(PartialEq, Eq)]
pub(crate) struct ListPosition {
    pub(crate) listing: &'static str,
    pub(crate) filters: Vec<(String, String)>,
    /// The number of rows before it.
    pub(crate) offset: usize,
}

/// The end of a page.
#[derive(Clone)]
pub(crate) struct PageEnd {
    /// The key of its last row.
    pub(crate) after: String,
    /// The number of all rows, if it was known for that page.
    pub(crate) count: Option<usize>,
}

impl EmqxState {
    pub(crate) fn new(tokens: LoginTokenSettings) -> Self {
        Self { tokens, cursors: Mutex::default() }
    }

    /// The end of the page that ends at this position, if it was read lately.
    pub(crate) fn find_page_end(&self, position: &ListPosition) -> Option<PageEnd> {
        let cursors = self.cursors.lock();
        let (_, read_at, end) = cursors.iter().rfind(|(known, ..)| known == position)?;
        (clock::now() < *read_at + CURSOR_AGE_MAX).then(|| end.clone())
    }

    pub(crate) fn note_page_end(&self, position: ListPosition, end: PageEnd) {
        let mut cursors = self.cursors.lock();
        if CURSORS_MAX <= cursors.len() {
            cursors.pop_front();
        }
        cursors.push_back((position, clock::now(), end));
    }
}
