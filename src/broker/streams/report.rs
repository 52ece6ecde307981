//! The state of a stream, for listings and gauges.

use std::sync::atomic::Ordering;

use flockmq_runtime::net::clock;
use flockmq_runtime::workers::Bridge as _;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::configured::ConfiguredStream;

/// One stream. Only the node that keeps it knows its contents.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct StreamReport {
    /// The stream's name.
    pub name: String,
    /// The topics that it stores; absent if it was removed from the configuration and only its messages are left.
    pub source: Option<String>,
    /// The age at which a message ends.
    pub max_age_seconds: u64,
    /// The size beyond which the oldest messages end. It may be above the configured one.
    pub max_bytes: u64,
    /// Whether a new ordinary subscription first gets the stored messages.
    pub on_subscribe: bool,
    /// The subscriptions of connected clients that read it.
    pub readers: u64,
    /// The names of the live nodes that lack the stream or configure it otherwise.
    pub differs: Vec<String>,
    /// The name of the node that keeps it.
    pub node: Option<String>,
    /// Whether it can be read.
    pub ready: bool,
    /// The stored messages.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
    /// The position of the oldest message.
    pub first_position: u64,
    /// The position that the next message gets.
    pub next_position: u64,
    /// The age of the oldest message; 0 if there is none.
    pub oldest_seconds: u64,
}

impl StreamReport {
    pub(super) fn of(configured: &ConfiguredStream, differs: Vec<String>) -> Self {
        let ConfiguredStream { settings, retention, feed, .. } = configured;
        let contents = feed.stream.log.load_full().map(|log| {
            let index = log.index.lock();
            (index.outline(), index.messages, index.bytes as u64)
        });
        let (outline, messages, bytes) = contents.unwrap_or_default();
        let ready = configured.status(0).is_connected;
        let bytes_max = if ready { feed.stream.size.load(Ordering::Relaxed) } else { 0 };
        let oldest_us = outline.runs.iter().map(|it| it.first_us).min();
        Self {
            name: settings.name.clone(),
            source: Some(settings.source.as_str().to_owned()),
            max_age_seconds: settings.age_max.as_secs(),
            max_bytes: bytes_max.max(retention.bytes_max) as u64,
            on_subscribe: settings.on_subscribe,
            readers: u64::try_from(feed.stream.counters.readers.get()).unwrap_or(0),
            differs,
            node: None,
            ready,
            messages,
            bytes,
            first_position: outline.runs.iter().map(|it| it.first).min().unwrap_or(outline.end),
            next_position: outline.end,
            oldest_seconds: oldest_us.map_or(0, |it| clock::unix_us().saturating_sub(it) / 1_000_000),
        }
    }
}
