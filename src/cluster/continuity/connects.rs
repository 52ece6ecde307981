//! The log of the clients that have connected while some peer was silent. Sans-io.

use std::collections::VecDeque;

use super::frame::Connect;

/// The limits of the log. The oldest entries make room for new ones.
const ENTRIES_MAX: usize = 1 << 16;
const TEXT_BYTES_MAX: usize = 8 << 20;

/// Entries have consecutive positions.
#[derive(Debug, Default)]
pub(super) struct ConnectLog {
    entries: VecDeque<Connect>,
    first: u64,
    text_bytes: usize,
}

impl ConnectLog {
    pub(super) fn push(&mut self, connect: Connect) {
        self.text_bytes += text_bytes(&connect);
        self.entries.push_back(connect);
        while ENTRIES_MAX < self.entries.len() || TEXT_BYTES_MAX < self.text_bytes {
            self.text_bytes -= self.entries.pop_front().as_ref().map_or(0, text_bytes);
            self.first += 1;
        }
    }

    /// The position of the next entry.
    pub(super) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// The entries from this position on, with their positions.
    pub(super) fn from(&self, position: u64) -> impl Iterator<Item = (u64, &Connect)> {
        let start = position.clamp(self.first, self.end());
        (start..).zip(self.entries.range((start - self.first) as usize..))
    }

    pub(super) fn clear(&mut self) {
        *self = Self { first: self.end(), ..Self::default() };
    }
}

fn text_bytes(connect: &Connect) -> usize {
    connect.client.as_str().len() + connect.by.user().map_or(0, |user| user.len())
}
