//! `[mqtt]` and `[listener.mqtt]`: the limits of one client's session. `[sessions]`, `[retained]`,
//! `[delayed]` and `[flapping]`: node-wide limits.

use flockmq_broker::{Overlapping, RetainedMode, Settings as BrokerSettings, SharedStrategy};
use flockmq_cluster::CopyDurability;
use flockmq_mqtt::session::Settings;

use super::error::ConfigError;
use super::kind::{Fit, entries, text, word};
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
    section.set("receive_maximum", &mut settings.receive_maximum)?;
    section.set("max_inflight", &mut settings.inflight_max)?;
    section.set_limit("max_inflight_bytes", &mut settings.inflight_bytes_max)?;
    // Only an automatic limit may be exceeded.
    section.set_limit("max_queue", &mut settings.queue_len_max)?;
    if section.has_set("max_queue") {
        settings.queue_overflow_len = 0;
    }
    section.set_limit("max_queue_bytes", &mut settings.queue_bytes_max)?;
    if section.has_set("max_queue_bytes") {
        settings.queue_overflow_bytes = 0;
    }
    let mut drop = (settings.queue_drops_oldest, settings.queue_never_drops);
    let drops = &[("newest", (false, false)), ("oldest", (true, false)), ("never", (false, true))];
    section.fill("queue_drop", word(drops), &mut drop)?;
    (settings.queue_drops_oldest, settings.queue_never_drops) = drop;
    section.set("queue_qos0", &mut settings.queue_qos0)?;
    section.set("queue_expiry", &mut settings.queue_expiry)?;
    section.set("max_outbox_bytes", &mut settings.outbox_bytes_max)?;
    section.set("max_connect_hold", &mut settings.connect_hold_max)?;
    let answers = &[("refuse", false), ("close", true)];
    section.fill("when_unavailable", word(answers), &mut settings.closes_when_unavailable)?;
    let place = section.set("session_expiry_max", &mut settings.session_expiry_max)?;
    if settings.session_expiry_max.is_some_and(|max| max.subsec_nanos() != 0) {
        return Err(place.error("must be a whole number of seconds"));
    }
    let place = section.set("min_keep_alive", &mut settings.keep_alive_min)?;
    section.set("max_keep_alive", &mut settings.keep_alive_max)?;
    if settings.keep_alive_max < settings.keep_alive_min {
        let (min, max) = (settings.keep_alive_min, settings.keep_alive_max);
        return Err(place.error(format!("{min} is more than max_keep_alive, {max}")));
    }
    if let Some(multiplier) = section.get::<f64>("keep_alive_multiplier")? {
        settings.silence_ms_per_keep_alive = (multiplier.value * 1_000.0).round() as u32;
    }
    let mut packet_size_max = settings.packet_size_max;
    section.set("max_packet_size", &mut packet_size_max)?;
    settings.set_packet_size_max(packet_size_max);
    section.set("topic_alias_maximum", &mut settings.topic_alias_maximum)?;
    section.set("max_topic_aliases_made", &mut settings.topic_aliases_made_max)?;
    let mut information = settings.response_information.take().unwrap_or_default().into_string();
    section.fill("response_information", mqtt_text, &mut information)?;
    settings.response_information = (!information.is_empty()).then(|| information.into());
    section.set("payload_format_check", &mut settings.payload_format_check)?;
    section.set("max_subscriptions_per_client", &mut settings.subscriptions_max)?;
    section.set("max_topic_levels", &mut settings.topic_levels_max)?;
    section.set("max_topic_len", &mut settings.topic_len_max)?;
    section.set("max_client_id_len", &mut settings.client_id_len_max)?;
    let refused = &mut settings.control_characters_refused;
    section.set("refuse_control_characters", refused)?;
    section.set("max_message_rate", &mut settings.message_rate_max)?;
    section.set("max_byte_rate", &mut settings.byte_rate_max)?;
    let mut qos_max = settings.qos_max as u8;
    section.set("max_qos", &mut qos_max)?;
    settings.set_qos_max(qos_max);
    section.set("retain_available", &mut settings.retain_available)?;
    section.set("refuse_unavailable_retain", &mut settings.unavailable_retain_refused)?;
    section.set("shared_available", &mut settings.shared_available)?;
    section.set("exclusive_available", &mut settings.exclusive_available)?;
    section.set("wildcard_available", &mut settings.wildcard_available)?;
    section.set("subscription_ids_available", &mut settings.subscription_ids_available)?;
    fill_restrictions(section, settings)
}

/// Applies the keys that restrict versions, payloads and Client Identifiers.
fn fill_restrictions(section: &mut Section, settings: &mut Settings) -> Result<(), ConfigError> {
    section.fill("versions", entries(word(Settings::VERSION_WORDS)), &mut settings.versions)?;
    section.set("max_payload_size", &mut settings.payload_size_max)?;
    section.set("refuse_longer_keep_alive", &mut settings.longer_keep_alive_refused)?;
    section.set("use_username_as_clientid", &mut settings.user_name_is_client_id)?;
    section.set("allow_zero_length_clientid", &mut settings.empty_client_id_allowed)?;
    section.set("mount_client_ids", &mut settings.mounts_client_ids)?;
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
        return Err("an MQTT string cannot contain U+0000 or exceed 65535 bytes".to_owned().into());
    }
    Ok(text)
}

/// Reads the node-wide broker settings over the defaults in `settings`.
pub(super) fn read_broker(
    reader: &mut Reader,
    mut settings: BrokerSettings,
    has_data_dir: bool,
) -> Result<BrokerSettings, ConfigError> {
    let mut section = reader.section("sys")?;
    section.set("interval", &mut settings.sys_interval)?;
    section.set("client_topics", &mut settings.has_client_topics)?;
    reader.close(section);
    let mut section = reader.section("subscriptions")?;
    section.fill("overlapping", word(Overlapping::WORDS), &mut settings.overlapping)?;
    reader.close(section);
    let mut section = reader.section("shared")?;
    section.fill("strategy", word(SharedStrategy::WORDS), &mut settings.shared.strategy)?;
    reader.close(section);
    let sessions = &mut settings.sessions;
    let mut section = reader.section("sessions")?;
    section.set_limit("max_sessions", &mut sessions.sessions_max)?;
    section.set("max_connections", &mut sessions.connections_max)?;
    section.set_limit("max_will_bytes", &mut sessions.will_bytes_max)?;
    section.set_limit("max_queued", &mut sessions.queued_max)?;
    section.set_limit("max_overflow_bytes", &mut sessions.overflow_bytes_max)?;
    section.set_limit("max_queued_bytes", &mut sessions.queued_bytes_max)?;
    section.set_limit("max_outbox_memory", &mut sessions.outbox_memory_max)?;
    section.set_limit("max_queue_memory", &mut sessions.queue_memory_max)?;
    section.set("copies", &mut sessions.copies)?;
    section.set_limit("max_copy_bytes", &mut sessions.copy_bytes_max)?;
    let place =
        section.fill("copy_durability", word(CopyDurability::WORDS), &mut sessions.copy_durability)?;
    if sessions.copy_durability == CopyDurability::Sync && !has_data_dir {
        return Err(place.error("\"sync\" needs a data_dir, in which the replicas are stored"));
    }
    section.set("will_after_restart", &mut sessions.will_after_restart)?;
    reader.close(section);
    let retained = &mut settings.retained;
    let mut section = reader.section("retained")?;
    section.fill("mode", word(RetainedMode::WORDS), &mut retained.mode)?;
    section.set("window", &mut retained.window)?;
    section.set_limit("max_messages", &mut retained.messages_max)?;
    section.set_limit("max_payload", &mut retained.payload_max)?;
    section.set_limit("max_bytes", &mut retained.bytes_max)?;
    section.set_limit("max_memory", &mut retained.memory_max)?;
    reader.close(section);
    let delayed = &mut settings.delayed;
    let mut section = reader.section("delayed")?;
    section.set("max_messages", &mut delayed.messages_max)?;
    section.set_limit("max_bytes", &mut delayed.bytes_max)?;
    section.set("max_seconds", &mut delayed.seconds_max)?;
    reader.close(section);
    let flapping = &mut settings.flapping;
    let mut section = reader.section("flapping")?;
    section.set("max_connects", &mut flapping.connects_max)?;
    section.set("window", &mut flapping.window)?;
    section.set("ban_time", &mut flapping.ban_time)?;
    reader.close(section);
    Ok(settings)
}
