//! One page of the tree of all topics, and the sum of several nodes' pages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::message::MessageListing;

/// Size of the sample by which topics that are published at several nodes count once (a bottom-k sketch).
const SAMPLE_MAX: usize = 32;

/// The children of a topic, or the topics that a search has found.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TopicPage {
    /// The sums over all pages.
    pub total: TopicSums,
    /// The rows of this page, sorted by topic.
    pub children: Vec<TopicRow>,
    /// The first and the last topic of the later pages; `None` on the last page.
    pub rest: Option<(String, String)>,
    /// Seconds for which messages have been counted.
    pub watched_seconds: u64,
    /// Messages that are in no sum, because a node had no room for their topics.
    pub uncounted: u64,
    /// Whether a node has stopped counting retained messages, which it does at five million.
    pub truncated: bool,
}

/// One topic with all below it.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TopicRow {
    /// The Topic Name.
    pub topic: String,
    /// The sums of the topic itself and of those below it.
    pub total: TopicSums,
    /// Whether there are topics below it.
    pub has_children: bool,
    /// Whether the topic itself has a retained message.
    pub retained: bool,
    /// The topic's latest message, or else its retained one.
    pub message: Option<MessageListing>,
    /// The age of the latest message in milliseconds; `None` if none was counted.
    pub age_ms: Option<u64>,
}

/// The sums over a set of topics.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TopicSums {
    /// Topics with a retained message.
    pub retained: u64,
    /// Other topics with a counted message. Above 32 this is an estimate, if some are published at several nodes.
    pub unretained: u64,
    /// Counted messages.
    pub messages: u64,
    /// Messages a second, over the last 10 to 20 seconds.
    pub per_second: f64,
    /// The lowest hashes of the unretained topics. Only a response for one node has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sample: Vec<u32>,
}

impl TopicPage {
    /// Adds up the pages of several nodes.
    #[must_use]
    pub fn merge(parts: Vec<Self>, limit: usize) -> Self {
        let (mut all, mut rows) = (Self::default(), BTreeMap::<String, TopicRow>::new());
        for part in parts {
            all.total.add(part.total);
            all.watched_seconds = all.watched_seconds.max(part.watched_seconds);
            all.uncounted = all.uncounted.saturating_add(part.uncounted);
            all.truncated |= part.truncated;
            part.rest.iter().flat_map(|(first, last)| [first, last]).for_each(|topic| all.leave_out(topic));
            for row in part.children {
                rows.entry(row.topic.clone()).or_default().add(row);
            }
        }
        all.total.count_once();
        for (topic, mut row) in rows {
            if all.children.len() == limit || all.is_left_out(&topic) {
                all.leave_out(&topic);
            } else {
                row.total.count_once();
                all.children.push(TopicRow { topic, ..row });
            }
        }
        all
    }

    /// Whether the topic belongs to a later page. Its sums would be incomplete on this one.
    pub(super) fn is_left_out(&self, topic: &str) -> bool {
        self.rest.as_ref().is_some_and(|(first, _)| first.as_str() <= topic)
    }

    pub(super) fn leave_out(&mut self, topic: &str) {
        match &mut self.rest {
            None => self.rest = Some((topic.to_owned(), topic.to_owned())),
            Some((_, last)) if last.as_str() < topic => topic.clone_into(last),
            Some((first, _)) if topic < first.as_str() => topic.clone_into(first),
            Some(_) => {}
        }
    }
}

impl TopicRow {
    fn add(&mut self, other: Self) {
        self.total.add(other.total);
        self.has_children |= other.has_children;
        self.retained |= other.retained;
        if self.message.is_none() || other.age_ms.unwrap_or(u64::MAX) < self.age_ms.unwrap_or(u64::MAX) {
            (self.message, self.age_ms) = (other.message, other.age_ms);
        }
    }
}

impl TopicSums {
    pub(super) fn add_unretained(&mut self, hash: u32) {
        self.unretained += 1;
        if self.sample.get(SAMPLE_MAX - 1).is_none_or(|highest| hash < *highest)
            && let Err(place) = self.sample.binary_search(&hash)
        {
            self.sample.insert(place, hash);
            self.sample.truncate(SAMPLE_MAX);
        }
    }

    fn add(&mut self, other: Self) {
        self.retained = self.retained.saturating_add(other.retained);
        self.unretained = self.unretained.saturating_add(other.unretained);
        self.messages = self.messages.saturating_add(other.messages);
        self.per_second += other.per_second;
        self.sample.extend(other.sample);
    }

    /// Divides the sum of the nodes' topics by the mean number of nodes that have a topic of the sample.
    fn count_once(&mut self) {
        let mut sample = std::mem::take(&mut self.sample);
        sample.sort_unstable();
        let lowest = || sample.chunk_by(|a, b| a == b).take(SAMPLE_MAX);
        let (topics, reports) = (lowest().count() as u64, lowest().flatten().count() as u64);
        self.unretained = self.unretained.saturating_mul(topics).checked_div(reports).unwrap_or_default();
    }
}
