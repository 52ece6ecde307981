//! One level of the tree of retained messages, with the number of topics below each branch.
//!
//! A subtree is one range of the store's order. The count walks that range in short turns under the read lock, so the
//! store needs no second index and a publish pays nothing for the tree.

use std::collections::BTreeMap;
use std::time::Instant;

use flockmq_mqtt::message::StoredMessage;
use flockmq_mqtt::topic::TopicName;

use super::page::Page;
use super::retained::{RetainedAdmin, RetainedListing};

/// Most topics counted per acquisition of the store's lock.
const LOOKS_PER_LOCK: usize = 1_000;
/// Most topics counted for one answer.
const LOOKS_MAX: usize = 5_000_000;
/// Most bytes of names and payloads in one answer.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// The children of one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeLevel {
    /// Retained messages below the topic.
    pub topics: u64,
    /// Bytes of their payloads.
    pub bytes: u64,
    /// Children of the topic, on all pages.
    pub branches: u64,
    /// The children on this page, sorted by level.
    pub children: Vec<TreeChild>,
    /// The children on later pages, if there are any.
    pub rest: Option<TreeRest>,
    /// Whether every topic was counted.
    pub is_complete: bool,
}

/// One child of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeChild {
    /// The child's last level.
    pub level: String,
    /// Retained messages below the child.
    pub below: u64,
    /// The child's own retained message.
    pub message: Option<RetainedListing>,
}

/// A range of children that are not listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeRest {
    /// The level of the first.
    pub first: String,
    /// The level of the last.
    pub last: String,
    /// The number of children.
    pub branches: u64,
    /// Retained messages at and below them.
    pub topics: u64,
}

/// The count in progress.
#[derive(Default)]
struct Count<'a> {
    after: Option<&'a str>,
    limit: usize,
    whole: TreeLevel,
    /// All children beyond `after`.
    later: TreeRest,
    /// The first of those, and one more than fit on the page.
    first: BTreeMap<String, Branch>,
    /// The child below which the latest topic was. The topics below a child follow each other, but its own may be
    /// earlier: `a-1` sorts between `a` and `a/b`.
    open: Option<String>,
}

#[derive(Default)]
struct Branch {
    below: u64,
    own: Option<(TopicName, StoredMessage)>,
}

impl RetainedAdmin {
    /// Lists the children of the topic `under`, or the top level. The cursor of `page` is a level.
    #[must_use]
    pub fn list_level(
        &self,
        now: Instant,
        under: Option<&str>,
        page: &Page,
        payload_bytes_max: Option<usize>,
    ) -> TreeLevel {
        let prefix = under.map_or_else(String::new, |under| format!("{under}/"));
        let mut count = Count { after: page.after.as_deref(), limit: page.limit(), ..Count::default() };
        let mut from = Some(prefix.clone());
        for _ in 0..LOOKS_MAX / LOOKS_PER_LOCK {
            let Some(start) = from.take() else { break };
            let store = self.retained.read();
            let within = |(topic, _): &(&TopicName, _)| topic.as_str().starts_with(&prefix);
            let mut entries = store.messages.iter_from(&start).take_while(within);
            for (topic, entry) in entries.by_ref().take(LOOKS_PER_LOCK) {
                count.add(topic, prefix.len(), &entry.message, |topic| store.messages.get(topic).is_some());
            }
            from = entries.next().map(|(topic, _)| topic.as_str().to_owned());
        }

        let Count { limit, mut whole, mut later, first, .. } = count;
        let mut bytes = 0;
        for (level, Branch { below, own }) in first {
            if whole.children.len() == limit || TEXT_BYTES_MAX <= bytes {
                whole.rest = Some(TreeRest { first: level, ..later });
                break;
            }
            later.branches = later.branches.saturating_sub(1);
            later.topics -= below + u64::from(own.is_some());
            let payload = own.as_ref().map_or(0, |(_, message)| message.payload_len());
            bytes += prefix.len() + 2 * level.len() + payload.min(payload_bytes_max.unwrap_or_default());
            let message = own.and_then(|(topic, it)| self.list_message(now, &topic, &it, payload_bytes_max));
            whole.children.push(TreeChild { level, below, message });
        }
        TreeLevel { is_complete: from.is_none(), ..whole }
    }
}

impl Count<'_> {
    /// Counts a topic whose level of interest begins at the byte `start`.
    fn add(&mut self, topic: &TopicName, start: usize, message: &StoredMessage, has: impl Fn(&str) -> bool) {
        let text = topic.as_str();
        let end = text[start..].find('/').map(|len| start + len);
        let level = &text[start..end.unwrap_or(text.len())];
        let is_new = match end {
            None => true,
            Some(_) if self.open.as_deref() == Some(level) => false,
            Some(end) => {
                level.clone_into(self.open.get_or_insert_default());
                !has(&text[..end])
            }
        };
        self.whole.topics += 1;
        self.whole.bytes += message.payload_len() as u64;
        self.whole.branches += u64::from(is_new);
        if self.after.is_some_and(|after| level <= after) {
            return;
        }
        self.later.topics += 1;
        self.later.branches += u64::from(is_new);
        if self.later.last.as_str() < level {
            level.clone_into(&mut self.later.last);
        }
        let is_full = self.limit < self.first.len();
        if is_full && self.first.last_key_value().is_some_and(|(last, _)| last.as_str() < level) {
            return;
        }
        if !self.first.contains_key(level) {
            if is_full {
                self.first.pop_last();
            }
            self.first.insert(level.to_owned(), Branch::default());
        }
        match (self.first.get_mut(level), end) {
            (Some(branch), Some(_)) => branch.below += 1,
            (Some(branch), None) => branch.own = Some((topic.clone(), message.clone())),
            (None, _) => {}
        }
    }
}
