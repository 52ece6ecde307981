//! The headers and User Properties that bridges add, by which repeats and loops are recognized. Sans-io.

use aws_lc_rs::digest::{Context, SHA256};
use flockmq_runtime::workers::{Event, EventKind, WORKER_PREFIX};

/// The id, which is the same in every repeat.
pub const ID: &str = "flockmq-id";
/// The hashes of the bridges that a message has passed, with commas between them.
pub const VIA: &str = "flockmq-via";
/// The MQTT topic of a message that is outside MQTT, or of a dead letter.
pub const TOPIC: &str = "flockmq-topic";
/// The reason for which a dead letter was rejected.
pub const ERROR: &str = "flockmq-error";
/// The name of the bridge that has rejected a dead letter.
pub const BRIDGE: &str = "flockmq-bridge";

/// Most bridges that a message passes.
const HOPS_MAX: usize = 64;
const ID_BYTES_MAX: usize = 512;

/// A hash of texts that is the same on all machines and in all versions.
pub fn digest<'a>(parts: impl IntoIterator<Item = &'a str>) -> u64 {
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part.as_bytes());
    }
    hash.finish().as_ref().iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// The id of an event. A message that a bridge has brought keeps the id that it came with; a client cannot choose one.
#[must_use]
pub fn id(event: &Event) -> &str {
    let is_usable =
        |id: &&str| (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(|it| it.is_ascii_graphic());
    publishing_bridge(event).and_then(|_| values(event, ID).find(is_usable)).unwrap_or(&event.id)
}

/// The name of the bridge whose worker has published the message.
pub(crate) fn publishing_bridge(event: &Event) -> Option<&str> {
    let client_id = event.client_id.as_deref().filter(|_| event.kind == EventKind::MessagePublish)?;
    client_id.strip_prefix(WORKER_PREFIX)?.split('/').next()
}

/// Whether the message has passed the bridge with this hash, or too many others.
pub(crate) fn has_passed(event: &Event, own: &str) -> bool {
    hops(event).enumerate().any(|(before, hop)| hop == own || HOPS_MAX <= before + 1)
}

/// The value of [`VIA`] behind the bridge with this hash.
pub(crate) fn via(event: &Event, own: &str) -> String {
    hops(event).take(HOPS_MAX).flat_map(|hop| [hop, ","]).chain([own]).collect()
}

/// The message's User Properties, without those that each bridge writes anew.
pub(crate) fn unmarked(event: &Event) -> impl Iterator<Item = (String, String)> {
    let is_dead_letter = values(event, ERROR).next().is_some();
    let is_kept = move |name: &str| name != ID && name != VIA && (name != TOPIC || is_dead_letter);
    event.message.iter().flat_map(|it| &it.properties.user).filter(move |(name, _)| is_kept(name)).cloned()
}

/// The values of the message's User Properties with this name.
pub(crate) fn values<'a>(event: &'a Event, wanted: &'static str) -> impl Iterator<Item = &'a str> {
    let all = event.message.iter().flat_map(|message| &message.properties.user);
    all.filter(move |(name, _)| name == wanted).map(|(_, value)| value.as_str())
}

fn hops(event: &Event) -> impl Iterator<Item = &str> {
    let is_hash = |hop: &&str| hop.len() == 16 && hop.bytes().all(|byte| byte.is_ascii_hexdigit());
    values(event, VIA).flat_map(|list| list.split(',')).filter(is_hash)
}
