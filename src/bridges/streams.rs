//! The parts that the bridges to Kafka and Pulsar share. Sans-io, except for the reading of certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flockmq_mqtt::codec::Qos;
use flockmq_runtime::tls;
use flockmq_runtime::workers::{Content, ContentProperties};

use crate::context::BridgeError;
use crate::record::Record;
use crate::rules::{StartPosition, Target};
use crate::settings::BridgeSettings;

/// Longest wait of a consumer for messages.
pub(crate) const POLL_WAIT: Duration = Duration::from_millis(500);
/// Time between a consumer's checks of the server and of the number of partitions.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of topics from which a producer forgets those of earlier batches.
pub(crate) const TOPICS_MAX: usize = 1_000;
/// The error of both libraries for a self-signed certificate with `CA:TRUE`. They take no verifier of ours.
pub(crate) const MARKED_AS_CA: &str = "CaUsedAsEndEntity";
pub(crate) const MARKED_AS_CA_HINT: &str = "make the server's certificate with basicConstraints=CA:FALSE";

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

/// Reads the certificates of a file, or the system's authorities, as the strict PEM that the libraries take.
pub(crate) fn certificates_pem(key: &'static str, path: Option<&Path>) -> Result<Vec<u8>, BridgeError> {
    let mut lines = Vec::new();
    for certificate in tls::authorities(path).map_err(|error| BridgeError::new(key, error))? {
        lines.push("-----BEGIN CERTIFICATE-----".to_owned());
        lines.extend(certificate.chunks(48).map(|chunk| STANDARD.encode(chunk)));
        lines.push("-----END CERTIFICATE-----\n".to_owned());
    }
    Ok(lines.join("\n").into_bytes())
}
