//! The newest stored messages of some topics, for an operator.

use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::message::Message;
use flockmq_mqtt::topic::TopicFilter;
use flockmq_runtime::net::clock;
use tokio::time::timeout;

use super::configured::ConfiguredStream;
use super::index::{Outline, Seek};

/// The limits of one search: its time, the part of the stream that it reads, and its result.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);
const SEARCHED_BYTES_MAX: usize = 32 << 20;
const FOUND_BYTES_MAX: usize = 4 << 20;
const FOUND_MAX: usize = 1_000;

/// The result of [`Streams::history`](super::Streams::history).
#[derive(Clone, Debug)]
pub struct StreamHistory {
    /// The stream's name.
    pub stream: String,
    /// The newest matching messages, oldest first.
    pub messages: Vec<StreamMessage>,
    /// Whether the whole stream was searched.
    pub is_complete: bool,
}

/// One stored message.
#[derive(Clone, Debug)]
pub struct StreamMessage {
    /// The position in the stream.
    pub position: u64,
    /// The time, in microseconds since 1970.
    pub unix_us: u64,
    /// The message as it was published.
    pub message: Arc<Message>,
}

/// Returns `None` if the stream does not answer.
pub(super) async fn search(
    stream: &ConfiguredStream,
    filter: &TopicFilter,
    limit: usize,
) -> Option<StreamHistory> {
    let (outline, mut messages) = (timeout(SEARCH_TIME_MAX, stream.feed.settled()).await.ok()?, Vec::new());
    let searching = search_backwards(stream, &outline, filter, limit.min(FOUND_MAX), &mut messages);
    let is_complete = timeout(SEARCH_TIME_MAX, searching).await == Ok(Some(()));
    messages.reverse();
    Some(StreamHistory { stream: stream.settings.name.clone(), messages, is_complete })
}

/// Returns `None` if a limit ends the search.
async fn search_backwards(
    stream: &ConfiguredStream,
    outline: &Outline,
    filter: &TopicFilter,
    mut limit: usize,
    found: &mut Vec<StreamMessage>,
) -> Option<()> {
    let (mut search_room, mut result_room) = (SEARCHED_BYTES_MAX, FOUND_BYTES_MAX);
    for extent in outline.runs.iter().rev() {
        let mut end = extent.end;
        while extent.first < end {
            let seek = Seek { run: extent.run, position: end - 1, since_us: 0 };
            let segment = stream.feed.stream.segments(seek, 0).await?.pop();
            let Some(mut segment) = segment.filter(|it| it.extent.first < end) else { break };
            search_room = search_room.checked_sub(segment.weight())?;
            let until = std::mem::replace(&mut end, segment.extent.first);
            let ((now, now_us), mut matching) = (clock::both_us(), Vec::new());
            segment.consume(|position, record| {
                let is_there = position < until && now_us < record.ends_us(stream.retention.age_max_us);
                if let Some(it) =
                    record.publication(now, now_us).filter(|it| is_there && filter.matches(it.topic))
                {
                    matching.push(StreamMessage {
                        position,
                        unix_us: record.head.unix_us,
                        message: it.to_message(),
                    });
                }
                true
            });
            for stored in matching.into_iter().rev() {
                (limit, result_room) =
                    (limit.checked_sub(1)?, result_room.checked_sub(stored.message.bytes())?);
                found.push(stored);
            }
            tokio::task::yield_now().await;
        }
    }
    Some(())
}
