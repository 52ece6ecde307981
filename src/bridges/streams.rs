//! The parts that the bridges to Kafka and Pulsar share. Sans-io.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use flockmq_mqtt::codec::Qos;
use flockmq_runtime::workers::{Content, ContentProperties};

use crate::record::Record;
use crate::rules::{StartPosition, Target};
use crate::settings::BridgeSettings;

/// Longest wait of a consumer for messages.
pub(crate) const POLL_WAIT: Duration = Duration::from_millis(500);
/// Time between a consumer's checks of the server and of the number of partitions.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of topics from which a producer forgets those of earlier batches.
pub(crate) const TOPICS_MAX: usize = 1_000;

/// The topics of the rules `in`. The first rule of a topic decides its start.
pub(crate) fn sources(settings: &BridgeSettings) -> BTreeMap<String, StartPosition> {
    let mut sources = BTreeMap::new();
    for rule in &settings.incoming {
        sources.entry(rule.mapping.source.clone()).or_insert(rule.start);
    }
    sources
}

/// The topics of the rules `out` that depend on no message.
pub(crate) fn fixed_targets(settings: &BridgeSettings) -> BTreeSet<String> {
    let fixed = settings.outgoing.iter().filter_map(|rule| match &rule.target {
        Target::Topic(topic) => topic.as_fixed().map(str::to_owned),
        _ => None,
    });
    fixed.collect()
}

/// The topics that `flockmq bridges test` looks for.
pub(crate) fn probed_topics(settings: &BridgeSettings, sample: Option<&Record>) -> BTreeSet<String> {
    let mut topics = fixed_targets(settings);
    topics.extend(sources(settings).into_keys().chain(sample.map(|record| record.target.clone())));
    topics
}

/// The time limit for a library. It ends before `timeout`, so that the library's own error is the one reported.
pub(crate) fn request_timeout(timeout: Duration) -> Duration {
    timeout / 4 * 3
}

/// The message that a record stands for.
pub(crate) fn content(topic: &str, payload: Bytes, headers: Vec<(String, String)>) -> Content {
    let properties = ContentProperties { user: headers, ..ContentProperties::default() };
    Content { topic: topic.to_owned(), payload, qos: Qos::AtLeastOnce, retain: false, properties }
}
