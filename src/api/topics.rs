//! The tree of all topics with their rates, and the latest messages of one topic.

use flockmq_broker::{MessageListing, TopicPage};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::{Paging, PayloadBytes, Targets};
use crate::route::{Role, Route};

const ABILITY: &str = "count its topics";
/// The maximum number of messages in a topic's history.
const HISTORY_MAX: usize = 100;

operation! {
    /// List one level of the tree of all topics, or search it.
    ///
    /// The tree has the retained topics, and all that were published since the first request. The nodes stop counting a
    /// minute after the last request.
    #[derive(Default)]
    pub struct ListTopics {
        pub targets: Targets,
        pub paging: Paging,
        /// The topic whose children are listed; by default the top level.
        pub under: Option<String>,
        /// Instead of `under`: a topic filter with a wildcard, or a pattern in any letter case.
        #[schema(max_length = 256, min_length = 1)]
        pub find: Option<String>,
        /// `false` omits the retained messages and `$SYS`.
        pub retained: Option<bool>,
        /// Bytes of each payload to include. The caller needs permission to make changes.
        pub payload: Option<PayloadBytes>,
    }
    route = Route::get("/api/v1/topics", Role::Viewer)
        .returns(200, "One page.");
    reply = TopicListing;
}

impl FanOut for ListTopics {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for ListTopics {
    fn merge(&self, mut gathered: Gathered<TopicListing>) -> Result<TopicListing, ApiError> {
        let mut pages: Vec<TopicPage> = gathered.take_replies().map(|listing| listing.page).collect();
        let page = match gathered.is_cluster_wide {
            true => TopicPage::merge(pages, self.paging.rows_max()),
            false => pages.pop().unwrap_or_default(),
        };
        let next = page.children.last().filter(|_| page.rest.is_some()).map(|row| row.topic.clone());
        Ok(TopicListing { page, next, unreachable: gathered.unreachable() })
    }
}

/// One page of topics.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct TopicListing {
    #[serde(flatten)]
    pub page: TopicPage,
    /// The `after` of the next page; `null` on the last.
    pub next: Option<String>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

operation! {
    /// Get a topic's retained message and its latest messages, with their properties.
    ///
    /// The history begins with the first request for this path or for `/api/v1/topics`.
    pub struct GetTopicHistory {
        pub targets: Targets,
        /// The Topic Name.
        #[schema(min_length = 1, example = "lights/hall")]
        pub topic: String,
        /// Omits older messages.
        pub seconds: Option<u64>,
        /// `false` omits the retained message and `$SYS`.
        pub retained: Option<bool>,
        /// Bytes of each payload to include. The caller needs permission to make changes.
        pub payload: Option<PayloadBytes>,
    }
    route = Route::get("/api/v1/topics/history", Role::Viewer)
        .returns(200, "The history, which is empty for an unknown topic.");
    reply = TopicHistory;
}

impl FanOut for GetTopicHistory {
    const ABILITY: Option<&'static str> = Some(ABILITY);
}

impl Merge for GetTopicHistory {
    fn merge(&self, gathered: Gathered<TopicHistory>) -> Result<TopicHistory, ApiError> {
        let mut merged = TopicHistory {
            now_ms: clock::unix_ms(),
            unreachable: gathered.unreachable(),
            ..TopicHistory::default()
        };
        for part in gathered.parts {
            let behind_ms = part.clock_behind_ms(part.reply.now_ms);
            let history = part.reply;
            for mut message in history.messages {
                message.at_ms = message.at_ms.saturating_add_signed(behind_ms);
                merged.messages.push(message);
            }
            merged.count = merged.count.saturating_add(history.count);
            merged.per_second += history.per_second;
            merged.retained = merged.retained.or(history.retained);
        }
        merged.messages.sort_cold_by_key(|message| message.at_ms);
        merged.messages.drain(..merged.messages.len().saturating_sub(HISTORY_MAX));
        Ok(merged)
    }
}

/// The recent past of one topic.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct TopicHistory {
    /// The clock of the node that responds, in Unix milliseconds. All times are on this clock.
    pub now_ms: u64,
    /// The number of messages since the nodes began to count.
    pub count: u64,
    /// Messages a second, over the last 10 to 20 seconds.
    pub per_second: f64,
    /// The retained message.
    pub retained: Option<MessageListing>,
    /// Up to 100 of the latest messages, oldest first.
    pub messages: Vec<TopicMessage>,
    /// The nodes that did not respond.
    pub unreachable: Vec<Unreachable>,
}

/// One message of a topic's history.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct TopicMessage {
    /// A text by which the message is recognized in later responses.
    pub key: String,
    /// The time of the publish, in Unix milliseconds.
    pub at_ms: u64,
    /// The name of the node at which it was published.
    pub node: String,
    #[serde(flatten)]
    pub message: MessageListing,
}
