//! The headers and User Properties that bridges add, by which repeats and loops are recognized. Sans-io.

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use flockmq_runtime::workers::{Event, EventKind, WORKER_PREFIX};

use crate::connector::Rejection;

/// The id, which is the same in every repeat.
pub const ID: &str = "flockmq-id";
/// The hashes of the bridges that a message has passed, with commas between them.
pub const VIA: &str = "flockmq-via";
/// The number of hashes in [`VIA`], a colon, and the checksums of the payload as it left the last bridge.
pub const CHECKSUM: &str = "flockmq-checksum";
/// The MQTT topic of a message that is outside MQTT, or of a dead letter.
pub const TOPIC: &str = "flockmq-topic";
/// The reason for which a dead letter was rejected.
pub const ERROR: &str = "flockmq-error";
/// The name of the bridge that has rejected a dead letter.
pub const BRIDGE: &str = "flockmq-bridge";

/// Most bridges that a message passes.
const HOPS_MAX: usize = 64;
const ID_BYTES_MAX: usize = 512;
/// Stands for a bridge that the message passed with another payload. It counts as a hop, and is no bridge's hash.
const EARLIER_HOP: &str = "0000000000000000";

/// The result of checking a message's marks for a loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passage {
    Free,
    /// The message has passed this bridge with the same payload.
    Loop,
    /// The message has passed too many bridges.
    TooLong,
}

/// A hash of texts that is the same on all machines and in all versions.
pub fn digest<'a>(parts: impl IntoIterator<Item = &'a str>) -> u64 {
    digest_bytes(parts.into_iter().map(str::as_bytes))
}

pub(crate) fn digest_bytes<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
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

/// The id of a republished message. It differs from that of the original and of other rules' messages, because a later
/// bridge may carry all of them to a target that drops duplicates.
pub(crate) fn derived_id(event: &Event, own: &str) -> String {
    let (original, rule) = (id(event), event.rule.unwrap_or_default().to_string());
    format!("{}.{:016x}", original.split('.').next().unwrap_or(original), digest([original, own, &rule]))
}

/// The name of the bridge whose worker has published the message.
pub(crate) fn publishing_bridge(event: &Event) -> Option<&str> {
    let client_id = event.client_id.as_deref().filter(|_| event.kind == EventKind::MessagePublish)?;
    client_id.strip_prefix(WORKER_PREFIX)?.split('/').next()
}

/// Reads the marks for the bridge with this hash.
pub(crate) fn passage(event: &Event, own: &str) -> Passage {
    if hops(event).any(|hop| hop == own) && !is_changed(event) {
        Passage::Loop
    } else if HOPS_MAX <= hops(event).count() {
        Passage::TooLong
    } else {
        Passage::Free
    }
}

pub(crate) fn too_long() -> Rejection {
    Rejection::new(format!("it has passed through {HOPS_MAX} bridges, which suggests a loop"))
}

/// Whether an application has kept the marks of a message and replaced its payload. Marks without a checksum, or with
/// a hop that release 0.3.0 has added behind it, say nothing about the payload and count as unchanged.
pub(crate) fn is_changed(event: &Event) -> bool {
    let stamp = values(event, CHECKSUM).last().and_then(|it| it.split_once(':'));
    stamp.zip(event.message.as_ref()).is_some_and(|((count, sums), message)| {
        let sum = checksum(&message.payload);
        count.parse() == Ok(hops(event).count()) && sums.split(',').all(|it| it != sum)
    })
}

/// The marks [`CHECKSUM`] and [`VIA`] behind the bridge with this hash. A receiver may send back the `body` or the
/// payload in it, so both count as unchanged.
pub(crate) fn stamp(event: &Event, own: &str, body: &Bytes) -> [(String, String); 2] {
    let is_changed = is_changed(event);
    let mut via: Vec<&str> =
        hops(event).take(HOPS_MAX).map(|hop| if is_changed { EARLIER_HOP } else { hop }).collect();
    via.push(own);
    let mut sums = format!("{}:{}", via.len(), checksum(body));
    let original = event.message.as_ref().map(|message| &message.payload);
    if let Some(payload) = original.filter(|it| !std::ptr::eq(&it[..], &body[..])) {
        sums.extend([",", &checksum(payload)]);
    }
    [(CHECKSUM.to_owned(), sums), (VIA.to_owned(), via.join(","))]
}

/// Whether each bridge writes this header anew.
pub(crate) fn is_mark(name: &str) -> bool {
    [ID, VIA, CHECKSUM, TOPIC].contains(&name)
}

fn checksum(payload: &[u8]) -> String {
    format!("{:08x}", crc32fast::hash(payload))
}

pub(crate) fn is_dead_letter(event: &Event) -> bool {
    values(event, ERROR).next().is_some()
}

/// The message's User Properties, without those that each bridge writes anew.
pub(crate) fn unmarked(event: &Event) -> impl Iterator<Item = (String, String)> {
    let is_dead_letter = is_dead_letter(event);
    let is_kept = move |name: &str| !is_mark(name) || (name == TOPIC && is_dead_letter);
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
