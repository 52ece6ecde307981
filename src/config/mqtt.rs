//! `[mqtt]` and `[listener.mqtt]`: the limits of one client's session. `[sessions]`, `[retained]`,
//! `[delayed]` and `[flapping]`: node-wide limits.

use std::time::Duration;

use flockmq_broker::{Overlapping, RetainedMode, Settings as BrokerSettings, SharedStrategy};
use flockmq_mqtt::session::Settings;

use super::error::ConfigError;
use super::kind::{
    Fit, boolean, bytes, capped_bytes, duration, duration_or_never, entries, integer, text, word,
};
use super::section::{Reader, Section};
use super::tree::Node;

/// The name of the section; a listener's own limits stand in a section of the same name below it.
pub(super) const SECTION: &str = "mqtt";
/// Longest `assigned_id_prefix`: with its 32 digits, an identifier then fits the default of `max_client_id_len`.
const ASSIGNED_PREFIX_BYTES_MAX: usize = 224;

/// Reads the section over the defaults in `settings`.
pub(super) fn read(reader: &mut Reader, mut settings: Settings) -> Result<Settings, ConfigError> {
    let mut section = reader.section(SECTION)?;
    fill(&mut section, &mut settings)?;
    reader.close(section);
    Ok(settings)
}

/// Applies the section's keys to `settings`.
pub(super) fn fill(section: &mut Section, settings: &mut Settings) -> Result<(), ConfigError> {
    section.fill("receive_maximum", integer(1..=u16::MAX), &mut settings.receive_maximum)?;
    section.fill("max_inflight", integer(1..=u16::MAX), &mut settings.inflight_max)?;
    section.fill_size("max_inflight_bytes", 0..=1 << 40, &mut settings.inflight_bytes_max)?;
    // Only an automatic limit may be exceeded.
    section.fill_count("max_queue", 0..=10_000_000, &mut settings.queue_len_max)?;
    if section.has_set("max_queue") {
        settings.queue_overflow_len = 0;
    }
    section.fill_size("max_queue_bytes", 0..=1 << 40, &mut settings.queue_bytes_max)?;
    if section.has_set("max_queue_bytes") {
        settings.queue_overflow_bytes = 0;
    }
    let mut drop = (settings.queue_drops_oldest, settings.queue_never_drops);
    let drops = &[("newest", (false, false)), ("oldest", (true, false)), ("never", (false, true))];
    section.fill("queue_drop", word(drops), &mut drop)?;
    (settings.queue_drops_oldest, settings.queue_never_drops) = drop;
    section.fill("max_outbox_bytes", capped_bytes(4 << 10..=1 << 40), &mut settings.outbox_bytes_max)?;
    let holds = Duration::ZERO..=Duration::from_secs(600);
    section.fill("max_connect_hold", duration(holds), &mut settings.connect_hold_max)?;
    let answers = &[("refuse", false), ("close", true)];
    section.fill("when_unavailable", word(answers), &mut settings.closes_when_unavailable)?;
    let expiry = Duration::ZERO..=Duration::from_secs(u64::from(u32::MAX) - 1);
    let place =
        section.fill("session_expiry_max", duration_or_never(expiry), &mut settings.session_expiry_max)?;
    if settings.session_expiry_max.is_some_and(|max| max.subsec_nanos() != 0) {
        return Err(place.error("MQTT counts whole seconds here"));
    }
    let place = section.fill("min_keep_alive", integer(0..=u16::MAX), &mut settings.keep_alive_min)?;
    section.fill("max_keep_alive", integer(1..=u16::MAX), &mut settings.keep_alive_max)?;
    if settings.keep_alive_max < settings.keep_alive_min {
        let (min, max) = (settings.keep_alive_min, settings.keep_alive_max);
        return Err(place.error(format!("{min} is more than max_keep_alive, {max}")));
    }
    let mut packet_size_max = settings.packet_size_max;
    section.fill("max_packet_size", bytes(128..=Settings::PACKET_SIZE_MAX), &mut packet_size_max)?;
    settings.set_packet_size_max(packet_size_max);
    section.fill("topic_alias_maximum", integer(0..=u16::MAX), &mut settings.topic_alias_maximum)?;
    section.fill("max_topic_aliases_made", integer(0..=u16::MAX), &mut settings.topic_aliases_made_max)?;
    let mut information = settings.response_information.take().unwrap_or_default().into_string();
    section.fill("response_information", mqtt_text, &mut information)?;
    settings.response_information = (!information.is_empty()).then(|| information.into());
    section.fill("payload_format_check", boolean, &mut settings.payload_format_check)?;
    section.fill("max_subscriptions_per_client", count(1..=10_000_000), &mut settings.subscriptions_max)?;
    section.fill("max_topic_levels", count(1..=65_535), &mut settings.topic_levels_max)?;
    section.fill("max_topic_len", count(1..=65_535), &mut settings.topic_len_max)?;
    section.fill("max_client_id_len", count(23..=65_535), &mut settings.client_id_len_max)?;
    let refused = &mut settings.control_characters_refused;
    section.fill("refuse_control_characters", boolean, refused)?;
    section.fill("max_message_rate", integer(0..=u32::MAX), &mut settings.message_rate_max)?;
    section.fill("max_byte_rate", bytes(0..=1 << 40), &mut settings.byte_rate_max)?;
    let mut qos_max = settings.qos_max as u8;
    section.fill("max_qos", integer(0..=2_u8), &mut qos_max)?;
    settings.set_qos_max(qos_max);
    section.fill("retain_available", boolean, &mut settings.retain_available)?;
    section.fill("refuse_unavailable_retain", boolean, &mut settings.unavailable_retain_refused)?;
    section.fill("shared_available", boolean, &mut settings.shared_available)?;
    section.fill("exclusive_available", boolean, &mut settings.exclusive_available)?;
    section.fill("wildcard_available", boolean, &mut settings.wildcard_available)?;
    section.fill("subscription_ids_available", boolean, &mut settings.subscription_ids_available)?;
    fill_restrictions(section, settings)
}

/// Applies the keys that restrict versions, payloads and Client Identifiers.
fn fill_restrictions(section: &mut Section, settings: &mut Settings) -> Result<(), ConfigError> {
    section.fill("versions", entries(word(Settings::VERSION_WORDS)), &mut settings.versions)?;
    let sizes = 0..=Settings::PACKET_SIZE_MAX as usize;
    section.fill("max_payload_size", bytes(sizes), &mut settings.payload_size_max)?;
    section.fill("refuse_longer_keep_alive", boolean, &mut settings.longer_keep_alive_refused)?;
    section.fill("use_username_as_clientid", boolean, &mut settings.user_name_is_client_id)?;
    section.fill("allow_zero_length_clientid", boolean, &mut settings.empty_client_id_allowed)?;
    section.fill("mount_client_ids", boolean, &mut settings.mounts_client_ids)?;
    section.fill("client_id_prefix", mqtt_text, &mut settings.client_id_prefix)?;
    let place = section.fill("assigned_id_prefix", mqtt_text, &mut settings.assigned_id_prefix)?;
    if ASSIGNED_PREFIX_BYTES_MAX < settings.assigned_id_prefix.len() {
        return Err(place.error(format!("expected at most {ASSIGNED_PREFIX_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// A text that fits into an MQTT packet [MQTT5-1.5.4-2].
fn mqtt_text(node: &Node) -> Fit<String> {
    let text = text(node)?;
    if text.contains('\0') || text.len() > usize::from(u16::MAX) {
        return Err("MQTT has no texts with U+0000 or more than 65535 bytes".to_owned().into());
    }
    Ok(text)
}

/// Reads the node-wide broker settings over the defaults in `settings`.
pub(super) fn read_broker(
    reader: &mut Reader,
    mut settings: BrokerSettings,
) -> Result<BrokerSettings, ConfigError> {
    let mut section = reader.section("sys")?;
    let interval = Duration::ZERO..=Duration::from_secs(24 * 60 * 60);
    section.fill("interval", duration(interval), &mut settings.sys_interval)?;
    section.fill("client_topics", boolean, &mut settings.has_client_topics)?;
    reader.close(section);
    let mut section = reader.section("subscriptions")?;
    section.fill("overlapping", word(Overlapping::WORDS), &mut settings.overlapping)?;
    reader.close(section);
    let mut section = reader.section("shared")?;
    section.fill("strategy", word(SharedStrategy::WORDS), &mut settings.shared.strategy)?;
    reader.close(section);
    let sessions = &mut settings.sessions;
    let mut section = reader.section("sessions")?;
    section.fill_count("max_sessions", 1..=u32::MAX, &mut sessions.sessions_max)?;
    section.fill("max_connections", count(0..=u32::MAX), &mut sessions.connections_max)?;
    section.fill_size("max_will_bytes", 0..=1 << 40, &mut sessions.will_bytes_max)?;
    section.fill_count("max_queued", 0..=u32::MAX, &mut sessions.queued_max)?;
    section.fill_size("max_overflow_bytes", 0..=1 << 50, &mut sessions.overflow_bytes_max)?;
    section.fill_size("max_queued_bytes", 0..=1 << 50, &mut sessions.queued_bytes_max)?;
    section.fill_size("max_outbox_memory", 0..=1 << 40, &mut sessions.outbox_memory_max)?;
    section.fill_size("max_queue_memory", 0..=1 << 40, &mut sessions.queue_memory_max)?;
    section.fill("copies", count(1..=3), &mut sessions.copies)?;
    section.fill_size("max_copy_bytes", 0..=1 << 40, &mut sessions.copy_bytes_max)?;
    let pause = Duration::ZERO..=Duration::from_secs(60 * 60);
    section.fill("will_after_restart", duration(pause), &mut sessions.will_after_restart)?;
    reader.close(section);
    let retained = &mut settings.retained;
    let mut section = reader.section("retained")?;
    section.fill("mode", word(RetainedMode::WORDS), &mut retained.mode)?;
    section.fill(
        "window",
        duration(Duration::from_millis(1)..=Duration::from_secs(60)),
        &mut retained.window,
    )?;
    section.fill_count("max_messages", 0..=u32::MAX, &mut retained.messages_max)?;
    section.fill_size("max_payload", 0..=u64::from(Settings::PACKET_SIZE_MAX), &mut retained.payload_max)?;
    section.fill_size("max_bytes", 0..=1 << 40, &mut retained.bytes_max)?;
    section.fill_size("max_memory", 0..=1 << 40, &mut retained.memory_max)?;
    reader.close(section);
    let delayed = &mut settings.delayed;
    let mut section = reader.section("delayed")?;
    section.fill("max_messages", count(0..=u32::MAX), &mut delayed.messages_max)?;
    section.fill_size("max_bytes", 0..=1 << 40, &mut delayed.bytes_max)?;
    section.fill("max_seconds", integer(0..=u32::MAX), &mut delayed.seconds_max)?;
    reader.close(section);
    let flapping = &mut settings.flapping;
    let mut section = reader.section("flapping")?;
    let times = Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 60 * 60);
    section.fill("max_connects", integer(0..=u32::MAX), &mut flapping.connects_max)?;
    section.fill("window", duration(times.clone()), &mut flapping.window)?;
    section.fill("ban_time", duration(times), &mut flapping.ban_time)?;
    reader.close(section);
    Ok(settings)
}

/// A count within the range.
pub(super) fn count(range: std::ops::RangeInclusive<u32>) -> impl Fn(&Node) -> Fit<usize> {
    let integer = integer(range);
    move |node| integer(node).map(|count| count as usize)
}
