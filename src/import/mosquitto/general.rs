//! Translates the options of the whole broker, and those of its defaults that differ from a node's.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::draft::{Draft, Keys, quoted};
use super::launch::{Launch, Version};
use super::lines::{ImportError, Options};

/// Largest MQTT packet.
pub(super) const PACKET_BYTES_MAX: i64 = 256 << 20;
/// Smallest value of `mqtt.max_packet_size`.
const PACKET_BYTES_MIN: i64 = 128;
/// Largest value of `mqtt.max_queue` and `max_connections`.
pub(super) const COUNT_MAX: i64 = 10_000_000;

/// Limits that need no key at 0, which is no limit to mosquitto: the option, the section, the key, its largest value.
const LIMITS: [(&str, &str, &str, i64); 6] = [
    ("max_inflight_bytes", "mqtt", "max_inflight_bytes", 1 << 40),
    ("max_queued_bytes", "mqtt", "max_queue_bytes", 1 << 40),
    ("max_keepalive", "mqtt", "max_keep_alive", 65_535),
    ("message_size_limit", "mqtt", "max_payload_size", PACKET_BYTES_MAX),
    ("global_max_clients", "sessions", "max_sessions", 1 << 31),
    ("global_max_connections", "sessions", "max_connections", 1 << 31),
];

/// The sections besides those of listeners and access.
pub(super) fn sections(
    draft: &mut Draft<'_>,
    options: &Options,
    launch: &Launch,
) -> Result<BTreeMap<&'static str, Keys>, ImportError> {
    let version = draft.version;
    let number = |name, max| options.get(name).map(|line| line.number(version, 0..=max)).transpose();
    let mut sections = BTreeMap::from([("mqtt", client_limits(draft, options)?)]);
    let mut set = |section, key, value: String| _ = sections.entry(section).or_default().insert(key, value);
    for (option, section, key, max) in LIMITS {
        if let Some(value @ 1..) = number(option, max)? {
            set(section, key, value.to_string());
        }
    }
    if Version::V2_0_12 <= version && matches!(number("max_keepalive", 65_535)?, Some(1..)) {
        set("mqtt", "refuse_longer_keep_alive", true.to_string());
    }
    if options.flag("allow_duplicate_messages")?.unwrap_or(Version::V2_1 <= version) {
        set("subscriptions", "overlapping", quoted("each"));
    }
    set("sys", "client_topics", true.to_string());
    if let Some(seconds) = number("sys_interval", 86_400)? {
        set("sys", "interval", quoted(&format!("{seconds}s")));
    }
    if let Some(is_on) = options.flag("connection_messages")? {
        set("log", "connections", is_on.to_string());
    }
    if launch.has(&["-q", "--quiet"]) {
        set("log", "level", quoted("error"));
    } else if launch.has(&["-v", "--verbose"]) || options.get("log_type").is_some() {
        set("log", "level", quoted("debug"));
    }
    Ok(sections)
}

fn client_limits(draft: &mut Draft<'_>, options: &Options) -> Result<Keys, ImportError> {
    let (version, is_new) = (draft.version, Version::V2_1 <= draft.version);
    let limit = |name, max| {
        let value = options.get(name).map(|line| line.number(version, 0..=max)).transpose();
        value.map(|value| value.map(|value| if value == 0 { max } else { value }))
    };
    let packet_bytes = limit("max_packet_size", PACKET_BYTES_MAX)?.unwrap_or(if is_new {
        2_000_000
    } else {
        PACKET_BYTES_MAX
    });
    // mosquitto does not count the one to four bytes of the Remaining Length.
    let packet_bytes = packet_bytes + i64::from((packet_bytes - 1).max(1).ilog(128) + 1);
    if let Some(line) = options.get("max_packet_size").filter(|_| packet_bytes < PACKET_BYTES_MIN) {
        draft.missing(line, &format!("FlockMQ accepts packets of {PACKET_BYTES_MIN} bytes at any limit"));
    }
    let inflight = limit("max_inflight_messages", 65_535)?.unwrap_or(20);
    let numbers = [
        ("max_packet_size", Some(packet_bytes.clamp(PACKET_BYTES_MIN, PACKET_BYTES_MAX))),
        ("max_inflight", Some(inflight)),
        // mosquitto acknowledges QoS 1 at once, so clients that ignore a small Receive Maximum work there.
        ("receive_maximum", Some(inflight).filter(|count| 256 < *count)),
        ("max_queue", limit("max_queued_messages", COUNT_MAX)?),
        ("max_client_id_len", Some(65_535)),
        ("max_subscriptions_per_client", Some(COUNT_MAX)),
        ("max_topic_levels", Some(201)),
        ("topic_alias_maximum", Some(10)),
        ("max_topic_aliases_made", Some(if is_new { 10 } else { 0 })),
    ];
    let mut keys: Keys =
        numbers.into_iter().filter_map(|(key, value)| Some((key, value?.to_string()))).collect();
    keys.insert("refuse_control_characters", true.to_string());
    keys.extend(options.on("queue_qos0_messages")?.map(|_| ("queue_qos0", true.to_string())));
    if let Some(is_available) = options.flag("retain_available")? {
        keys.insert("retain_available", is_available.to_string());
        keys.extend((!is_available).then(|| ("refuse_unavailable_retain", true.to_string())));
    }
    keys.extend(
        session_expiry_seconds_max(options)?.map(|it| ("session_expiry_max", quoted(&format!("{it}s")))),
    );
    if let Some(line) = options.get("clientid_prefixes") {
        keys.insert("client_id_prefix", quoted(line.text()?));
    }
    Ok(keys)
}

/// The persistence file, if mosquitto keeps one.
pub(super) fn database(draft: &Draft<'_>, options: &Options) -> Result<Option<PathBuf>, ImportError> {
    let name = options.get("persistence_file").map_or(Ok("mosquitto.db"), |line| line.text())?;
    let location = options.get("persistence_location").map(|line| line.path(draft.directory)).transpose()?;
    let path = match location {
        Some(location) => location.join(name.trim_start_matches('/')),
        None => draft.directory.join(name),
    };
    Ok(options.on("persistence")?.map(|_| path))
}

/// The value of `persistent_client_expiration`. The longest is the largest finite Session Expiry Interval.
pub(super) fn session_expiry_seconds_max(options: &Options) -> Result<Option<u32>, ImportError> {
    const DAY: u32 = 86_400;
    let Some(line) = options.get("persistent_client_expiration") else { return Ok(None) };
    let units = [('s', 1), ('h', 3_600), ('d', DAY), ('w', 7 * DAY), ('m', 30 * DAY), ('y', 365 * DAY)];
    let seconds = units.into_iter().find_map(|(unit, seconds)| {
        let count = line.word().strip_suffix(unit)?.parse::<u32>().ok().filter(|count| *count != 0)?;
        Some(count.saturating_mul(seconds).min(u32::MAX - 1))
    });
    seconds.map(Some).ok_or_else(|| line.error("expected a time such as 14d"))
}
