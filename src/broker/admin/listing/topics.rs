//! All topics of this node: those with a retained message, and those that the census has seen.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::topic::{TopicFilter, TopicName, TopicRef};

use super::message::MessageListing;
use super::page::Page;
use super::pattern::{Pattern, PatternError};
use super::topic_page::{TopicPage, TopicRow, TopicSums};
use crate::publish::{Excerpt, Tap, TopicCount, topic_hash};
use crate::retained::Retained;

/// Most retained topics counted per acquisition of the store's lock, and for one answer.
const LOOKS_PER_LOCK: usize = 1_000;
const LOOKS_MAX: usize = 5_000_000;
/// Most bytes of names and payloads in one answer.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// Lists topics and their latest messages.
pub struct TopicBrowser {
    retained: Arc<Retained>,
    tap: Arc<Tap>,
}

/// The topics to list.
#[derive(Clone, Debug)]
pub enum TopicSelection {
    /// The children of a topic, or the top level.
    Under(Option<String>),
    /// The topics that match a Topic Filter.
    Filter(TopicFilter),
    /// The topics whose names match a pattern.
    Named(Pattern),
}

/// The parts of a listing of topics that are optional.
#[derive(Clone, Copy, Debug)]
pub struct TopicContents {
    /// Whether to include this node's retained messages and its own topics. One of the nodes that mirror them does.
    pub has_retained: bool,
    /// Most bytes of each payload; `None` omits payloads and properties.
    pub payload_bytes_max: Option<usize>,
}

/// One topic at this node.
#[derive(Debug, Default)]
pub struct TopicReport {
    /// Counted messages.
    pub count: u64,
    /// Messages a second.
    pub per_second: f64,
    /// The retained message.
    pub retained: Option<MessageListing>,
    /// The latest messages with their serial numbers and times, oldest first.
    pub messages: Vec<(u64, Instant, MessageListing)>,
}

/// A page in progress, which takes topics in any order.
struct Draft<'a> {
    selection: &'a TopicSelection,
    wanted: &'a Page,
    page: TopicPage,
    rows: BTreeMap<String, DraftRow>,
}

#[derive(Default)]
struct DraftRow {
    row: TopicRow,
    latest: Option<Arc<Excerpt>>,
}

impl TopicSelection {
    /// Reads a search: a Topic Filter if it is one and has a wildcard, otherwise a pattern in any letter case.
    ///
    /// # Errors
    /// The pattern is empty or too long.
    pub fn search(text: &str) -> Result<Self, PatternError> {
        let pattern = Pattern::parse_any_case(text)?;
        let filter = TopicFilter::parse(text).ok().filter(|_| text.contains(['+', '#']));
        Ok(filter.map_or(Self::Named(pattern), Self::Filter))
    }

    /// The text with which all selected topics begin.
    fn prefix(&self) -> String {
        match self {
            Self::Under(Some(topic)) => format!("{topic}/"),
            Self::Filter(filter) => {
                filter.as_str().split(['+', '#']).next().unwrap_or_default().trim_end_matches('/').to_owned()
            }
            Self::Under(None) | Self::Named(_) => String::new(),
        }
    }

    /// Whether a topic with the prefix is selected.
    fn has(&self, topic: &str) -> bool {
        match self {
            Self::Under(_) => true,
            Self::Filter(filter) => TopicRef::parse(topic).is_ok_and(|topic| filter.matches(topic)),
            Self::Named(pattern) => pattern.matches(topic),
        }
    }

    /// The topic of the row in which a selected topic counts.
    fn row_of<'a>(&self, topic: &'a str) -> &'a str {
        let Self::Under(under) = self else { return topic };
        let start = under.as_ref().map_or(0, |under| under.len() + 1);
        topic.bytes().skip(start).position(|byte| byte == b'/').map_or(topic, |len| &topic[..start + len])
    }
}

impl TopicBrowser {
    pub(crate) fn new(retained: &Arc<Retained>, tap: &Arc<Tap>) -> Self {
        Self { retained: Arc::clone(retained), tap: Arc::clone(tap) }
    }

    /// Returns one page, whose cursor is a topic. Begins or prolongs the census.
    #[must_use]
    pub fn list(
        &self,
        now: Instant,
        selection: &TopicSelection,
        wanted: &Page,
        contents: TopicContents,
    ) -> TopicPage {
        let (age, uncounted) = self.tap.census.look(now);
        let page = TopicPage { watched_seconds: age.as_secs(), uncounted, ..TopicPage::default() };
        let mut draft = Draft { selection, wanted, page, rows: BTreeMap::new() };
        if contents.has_retained {
            self.add_retained(&mut draft);
        }
        self.tap.census.scan(now, &selection.prefix(), &mut |mut batch| {
            batch.retain(|it| contents.includes(&it.topic) && selection.has(&it.topic));
            self.add_counted(&mut draft, batch);
        });
        let (Draft { mut page, rows, .. }, mut bytes) = (draft, 0);
        for (topic, DraftRow { row, latest }) in rows {
            if TEXT_BYTES_MAX <= bytes {
                page.leave_out(&topic);
                continue;
            }
            let message = match &latest {
                Some(latest) => Some(MessageListing::of_excerpt(latest, contents.payload_bytes_max)),
                None => self.retained_message(now, &topic, contents),
            };
            let publisher = message.as_ref().and_then(|it| it.publisher.as_deref()).unwrap_or_default();
            bytes += topic.len() + publisher.len() + 2 * contents.payload_bytes_max.unwrap_or_default();
            let age_ms = latest.map(|it| now.saturating_duration_since(it.at).as_millis() as u64);
            page.children.push(TopicRow { topic, message, age_ms, ..row });
        }
        page
    }

    /// Reports one topic, which keeps a long history from now on. Begins or prolongs the census.
    #[must_use]
    pub fn follow(&self, now: Instant, topic: &str, contents: TopicContents) -> TopicReport {
        self.tap.census.look(now);
        if !contents.includes(topic) {
            return TopicReport::default();
        }
        let (counted, messages) = self.tap.census.follow(now, topic);
        let (count, per_second) = counted.map(|it| (it.messages, it.per_second)).unwrap_or_default();
        let list = |it: &Arc<Excerpt>| {
            (it.serial, it.at, MessageListing::of_excerpt(it, contents.payload_bytes_max))
        };
        let retained = self.retained_message(now, topic, contents);
        TopicReport { count, per_second, retained, messages: messages.iter().map(list).collect() }
    }

    /// Ends the census if nobody looks any more. Returns its tables, to be dropped on a thread that may block.
    #[must_use]
    pub fn expire(&self, now: Instant) -> Option<Box<dyn Send>> {
        self.tap.census.expire(now)
    }

    fn add_retained(&self, draft: &mut Draft<'_>) {
        let (selection, prefix) = (draft.selection, draft.selection.prefix());
        let mut from = Some(prefix.clone());
        for _ in 0..LOOKS_MAX / LOOKS_PER_LOCK {
            let Some(start) = from.take() else { break };
            // Matching a pattern can take long, so it runs without the lock.
            let mut topics: Vec<TopicName> = {
                let store = self.retained.read();
                let all = store.messages.iter_from(&start).map(|(topic, _)| topic);
                all.take_while(|it| it.as_str().starts_with(&prefix))
                    .take(LOOKS_PER_LOCK + 1)
                    .cloned()
                    .collect()
            };
            from = topics.get(LOOKS_PER_LOCK).map(|topic| topic.as_str().to_owned());
            topics.truncate(LOOKS_PER_LOCK);
            for topic in topics.iter().map(TopicName::as_str).filter(|topic| selection.has(topic)) {
                draft.add(topic, |sums| sums.retained += 1, |own| own.row.retained = true);
            }
        }
        draft.page.truncated = from.is_some();
    }

    fn add_counted(&self, draft: &mut Draft<'_>, batch: Vec<TopicCount>) {
        let store = self.retained.read();
        for TopicCount { topic, messages, per_second, latest } in batch {
            let hash = store.messages.get(&topic).is_none().then(|| topic_hash(&topic));
            // A topic leaves the tree with its retained message, unless messages keep coming that are not stored.
            let is_busy = 1 < messages && 0.0 < per_second;
            if hash.is_some() && !is_busy && latest.as_ref().is_some_and(|it| it.retain) {
                continue;
            }
            let count = |sums: &mut TopicSums| {
                sums.messages += messages;
                sums.per_second += per_second;
                hash.into_iter().for_each(|hash| sums.add_unretained(hash));
            };
            draft.add(&topic, count, |own| own.latest = latest);
        }
    }

    fn retained_message(&self, now: Instant, topic: &str, contents: TopicContents) -> Option<MessageListing> {
        let topic = TopicName::parse(topic).ok().filter(|_| contents.has_retained)?;
        let message = self.retained.read_now(&topic, &self.retained.get(topic.as_ref())?)?;
        message.remaining_expiry(now).transpose().ok()?;
        Some(MessageListing::new(now, &message.publication(), contents.payload_bytes_max))
    }
}

impl TopicContents {
    fn includes(self, topic: &str) -> bool {
        self.has_retained
            || !topic.starts_with('$')
            || !TopicRef::parse(topic).is_ok_and(|it| it.is_reserved())
    }
}

impl Draft<'_> {
    /// Counts a topic in the page's sums and in those of its row. Calls `own` if that row is the topic itself.
    fn add(&mut self, topic: &str, count: impl Fn(&mut TopicSums), own: impl FnOnce(&mut DraftRow)) {
        count(&mut self.page.total);
        let key = self.selection.row_of(topic);
        if self.wanted.after.as_deref().is_some_and(|after| key <= after) {
            return;
        }
        if self.page.is_left_out(key) {
            return self.page.leave_out(key);
        }
        let entry = match self.rows.get_mut(key) {
            Some(entry) => entry,
            None => self.rows.entry(key.to_owned()).or_default(),
        };
        count(&mut entry.row.total);
        if key.len() == topic.len() {
            own(entry)
        } else {
            entry.row.has_children = true
        }
        if self.wanted.limit() < self.rows.len()
            && let Some((last, _)) = self.rows.pop_last()
        {
            self.page.leave_out(&last);
        }
    }
}
