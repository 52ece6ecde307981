//! The answer to a peer's question, given a piece at a time: the map may change in between, and its lock is held for
//! short looks only.

use std::collections::VecDeque;
use std::sync::Arc;

use super::replica::{Missing, Replica};
use super::{Lookup, RetainedStore};
use crate::cluster::stamp::Stamp;
use crate::message::{Body, ReadAhead, Reading, StoredMessage, Wanted, next_wanted};
use crate::topic::{TopicFilter, TopicName};

/// Entries that are found in one look.
const FOUND_MAX: usize = 128;
/// Entries that are looked at in one look.
const LOOKS_MAX: usize = 1_024;

/// An entry to send; without a message it is a deletion.
pub type Found = (Missing, Option<StoredMessage>);

/// What is left of an answer.
#[derive(Debug)]
pub struct Answer {
    id: u64,
    /// The buckets that are left, with the fingerprints that the peer has.
    buckets: VecDeque<(u8, Vec<u64>)>,
    /// The last topic of the first bucket that was looked at.
    after: Option<TopicName>,
    found: VecDeque<Found>,
    /// Messages are left out.
    only_deletions: bool,
    ahead: ReadAhead,
}

impl Answer {
    /// The answer to the question `id` about these buckets.
    #[must_use]
    pub fn new(id: u64, buckets: Vec<(u8, Vec<u64>)>) -> Self {
        let (buckets, found, ahead) = (buckets.into(), VecDeque::new(), ReadAhead::default());
        Self { id, buckets, after: None, found, only_deletions: false, ahead }
    }

    /// The same without the messages.
    #[must_use]
    pub fn of_deletions(id: u64, buckets: Vec<(u8, Vec<u64>)>) -> Self {
        Self { only_deletions: true, ..Self::new(id, buckets) }
    }

    /// The question.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Looks for the next entries if none is at hand. False when the answer is complete.
    pub fn look(&mut self, replica: &Replica, lookup: &Lookup<'_>) -> bool {
        let mut missing = Vec::new();
        let mut looks = LOOKS_MAX;
        while self.found.is_empty() && missing.is_empty() && 0 < looks {
            let Some((bucket, have)) = self.buckets.front() else { return false };
            looks = looks.saturating_sub(replica.bucket_len(*bucket).max(1));
            self.after =
                replica.missing(*bucket, self.after.as_ref(), have, FOUND_MAX, LOOKS_MAX, &mut missing);
            if self.after.is_none() {
                self.buckets.pop_front();
            }
        }
        missing.retain(|missing| missing.is_dead || !self.only_deletions);
        let with_message = |missing: Missing| {
            let message = if missing.is_dead { None } else { lookup(&missing.topic) };
            (missing.is_dead || message.is_some()).then_some((missing, message))
        };
        self.found.extend(missing.into_iter().filter_map(with_message));
        true
    }

    /// The next entry at hand.
    #[must_use]
    pub fn first(&self) -> Option<&Found> {
        self.found.front()
    }

    /// The message of that entry, as far as it was read. `read` has more read.
    pub fn first_body(&mut self, read: impl FnOnce(Vec<Wanted>) -> Arc<Reading>) -> Option<Body> {
        let (_, message) = self.found.front()?;
        let next =
            self.found.iter().filter_map(|(missing, message)| Some((&missing.topic, message.as_ref()?)));
        Some(body_of(message.as_ref()?, next, &mut self.ahead, read))
    }

    /// The entry was sent.
    pub fn pop(&mut self) {
        self.found.pop_front();
    }

    /// Nothing can be sent for a while.
    pub fn pause(&mut self) {
        self.ahead.clear();
    }
}

/// The message itself. If it has to be read, so are the `next` ones.
fn body_of<'a>(
    message: &StoredMessage,
    next: impl Iterator<Item = (&'a TopicName, &'a StoredMessage)>,
    ahead: &mut ReadAhead,
    read: impl FnOnce(Vec<Wanted>) -> Arc<Reading>,
) -> Body {
    match message {
        StoredMessage::InMemory(message) => Body::Here(Arc::clone(message)),
        StoredMessage::OnDisk(outline) => ahead.get(outline, || read(next_wanted(next))),
    }
}

/// What is left of the answer to a peer's new subscription: the messages that it matches here.
#[derive(Debug)]
pub struct FetchAnswer {
    id: u64,
    filter: TopicFilter,
    next: Option<TopicName>,
    found: VecDeque<(TopicName, StoredMessage, Stamp)>,
    is_over: bool,
    ahead: ReadAhead,
}

impl FetchAnswer {
    /// The answer to the question `id`.
    #[must_use]
    pub fn new(id: u64, filter: TopicFilter) -> Self {
        let (found, ahead) = (VecDeque::new(), ReadAhead::default());
        Self { id, filter, next: None, found, is_over: false, ahead }
    }

    /// The question.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Looks for some more if nothing is at hand. False when the answer is complete.
    pub fn look(&mut self, store: &dyn RetainedStore) -> bool {
        if self.found.is_empty() && !self.is_over {
            let mut found = Vec::new();
            self.next = store.search(&self.filter, self.next.as_ref(), &mut found);
            self.is_over = self.next.is_none();
            self.found.extend(found);
        }
        !self.found.is_empty() || !self.is_over
    }

    /// The next message at hand, as far as it was read, and its stamp. `read` has more read.
    pub fn first(&mut self, read: impl FnOnce(Vec<Wanted>) -> Arc<Reading>) -> Option<(Body, Stamp)> {
        let (_, message, stamp) = self.found.front()?;
        let next = self.found.iter().map(|(topic, message, _)| (topic, message));
        Some((body_of(message, next, &mut self.ahead, read), *stamp))
    }

    /// The message was sent.
    pub fn pop(&mut self) {
        self.found.pop_front();
    }

    /// Nothing can be sent for a while.
    pub fn pause(&mut self) {
        self.ahead.clear();
    }
}
