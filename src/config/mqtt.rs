//! `[mqtt]` and `[listener.mqtt]`: the limits of one client's session. `[sessions]`, `[retained]`,
//! `[delayed]` and `[flapping]`: node-wide limits.

use flockmq_broker::Settings as BrokerSettings;
use flockmq_cluster::CopyDurability;
use flockmq_mqtt::session::Settings;

use super::error::ConfigError;
use super::keys::limits as key;
use super::kind::{Fit, text, word};
use super::section::{Reader, Section};
use super::tree::Node;

/// The name of the section; a listener's own limits stand in a section of the same name below it.
pub(super) const SECTION: &str = key::MQTT.section;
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
    key::MQTT.read(section, settings)?;
    // Only an automatic limit may be exceeded.
    if !section.is_automatic(key::MAX_QUEUE) {
        settings.queue_overflow_len = 0;
    }
    if !section.is_automatic(key::MAX_QUEUE_BYTES) {
        settings.queue_overflow_bytes = 0;
    }
    let mut drop = (settings.queue_drops_oldest, settings.queue_never_drops);
    let drops = &[("newest", (false, false)), ("oldest", (true, false)), ("never", (false, true))];
    section.fill(key::QUEUE_DROP, word(drops), &mut drop)?;
    (settings.queue_drops_oldest, settings.queue_never_drops) = drop;
    if settings.session_expiry_max.is_some_and(|max| max.subsec_nanos() != 0) {
        return Err(section.place_of(key::SESSION_EXPIRY_MAX).error("must be a whole number of seconds"));
    }
    if settings.keep_alive_max < settings.keep_alive_min {
        let problem =
            format!("{} is more than max_keep_alive, {}", settings.keep_alive_min, settings.keep_alive_max);
        return Err(section.place_of(key::MIN_KEEP_ALIVE).error(problem));
    }
    if let Some(multiplier) = section.get::<f64>(key::KEEP_ALIVE_MULTIPLIER)? {
        settings.silence_ms_per_keep_alive = (multiplier.value * 1_000.0).round() as u32;
    }
    let mut packet_size_max = settings.packet_size_max;
    section.set(key::MAX_PACKET_SIZE, &mut packet_size_max)?;
    settings.set_packet_size_max(packet_size_max);
    let mut information = settings.response_information.take().unwrap_or_default().into_string();
    section.fill(key::RESPONSE_INFORMATION, mqtt_text, &mut information)?;
    settings.response_information = (!information.is_empty()).then(|| information.into());
    let mut qos_max = settings.qos_max as u8;
    section.set(key::MAX_QOS, &mut qos_max)?;
    settings.set_qos_max(qos_max);
    if ASSIGNED_PREFIX_BYTES_MAX < settings.assigned_id_prefix.len() {
        let place = section.place_of(key::ASSIGNED_ID_PREFIX);
        return Err(place.error(format!("expected at most {ASSIGNED_PREFIX_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// A text that fits into an MQTT packet [MQTT5-1.5.4-2].
pub(super) fn mqtt_text(node: &Node) -> Fit<String> {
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
    key::SYS.read_section(reader, &mut settings)?;
    key::SUBSCRIPTIONS.read_section(reader, &mut settings)?;
    key::SHARED.read_section(reader, &mut settings)?;
    read_sessions(reader, &mut settings, has_data_dir)?;
    key::RETAINED.read_section(reader, &mut settings)?;
    key::DELAYED.read_section(reader, &mut settings)?;
    key::FLAPPING.read_section(reader, &mut settings)?;
    Ok(settings)
}

fn read_sessions(
    reader: &mut Reader,
    settings: &mut BrokerSettings,
    has_data_dir: bool,
) -> Result<(), ConfigError> {
    let mut section = reader.section(key::SESSIONS.section)?;
    key::SESSIONS.read(&mut section, settings)?;
    // `Config::chosen_limits` is public, and has these two in the opposite order to the reference.
    section.swap_automatic(key::SESSIONS_MAX_QUEUED_BYTES, key::SESSIONS_MAX_OVERFLOW_BYTES);
    if settings.sessions.copy_durability == CopyDurability::Sync && !has_data_dir {
        let place = section.place_of(key::SESSIONS_COPY_DURABILITY);
        return Err(place.error("\"sync\" needs a data_dir, in which the replicas are stored"));
    }
    reader.close(section);
    Ok(())
}
