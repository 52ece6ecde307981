//! The keys that only some types of bridges have.

use std::time::Duration;

use flockmq_bridges::rules::parse_topic;
use flockmq_bridges::settings::{
    BridgeSettings, Login, Method, MqttSettings, Sasl, StreamCompression, StreamSettings, TypeSettings,
    WillSettings,
};
use flockmq_bridges::{ProtocolVersion, signing_key};
use flockmq_runtime::secret::Secret;

use super::connection::token;
use super::{needed, optional, short_text};
use crate::config::error::ConfigError;
use crate::config::keys::bridges as key;
use crate::config::kind::{Fit, duration_or_never, parsed, word};
use crate::config::section::Section;
use crate::config::tree::{Node, Value};

const NEVER: Duration = Duration::from_secs(u32::MAX as u64);
const VERSIONS: &[(&str, ProtocolVersion)] =
    &[("5", ProtocolVersion::V5), ("3.1.1", ProtocolVersion::V311), ("3.1", ProtocolVersion::V31)];
pub(in crate::config) const COMPRESSIONS: &[(&str, StreamCompression)] = &[
    ("none", StreamCompression::None),
    ("gzip", StreamCompression::Deflate),
    ("zlib", StreamCompression::Deflate),
    ("snappy", StreamCompression::Snappy),
    ("lz4", StreamCompression::Lz4),
    ("zstd", StreamCompression::Zstd),
];
const MECHANISMS: &[(&str, Sasl)] = &[
    ("plain", Sasl::Plain),
    ("scram-sha-256", Sasl::ScramSha256),
    ("scram-sha-512", Sasl::ScramSha512),
    ("oauthbearer", Sasl::OAuthBearer),
];
const METHODS: &[(&str, &Method)] =
    &[("POST", &Method::POST), ("PUT", &Method::PUT), ("PATCH", &Method::PATCH)];

pub(super) fn read_kafka(section: &mut Section, settings: &mut BridgeSettings) -> Result<(), ConfigError> {
    let own = read_stream(section)?;
    let sasl = read_sasl(section, &settings.login, settings.token_file.is_some())?;
    settings.own = TypeSettings::Kafka(StreamSettings { sasl, ..own });
    Ok(())
}

pub(super) fn read_pulsar(section: &mut Section, settings: &mut BridgeSettings) -> Result<(), ConfigError> {
    let own = read_stream(section)?;
    let place = section.place_of(key::COMPRESSION);
    if own.compression == StreamCompression::Snappy {
        return Err(
            place.error("other Pulsar clients cannot read this client's Snappy: use lz4, zlib or zstd")
        );
    }
    settings.own = TypeSettings::Pulsar(own);
    Ok(())
}

pub(super) fn read_local(section: &mut Section, settings: &mut BridgeSettings) -> Result<(), ConfigError> {
    const OF_SERVERS: [&str; 10] = [
        key::SERVERS,
        key::USER,
        key::PASSWORD,
        key::PASSWORD_FILE,
        key::TOKEN_FILE,
        key::CAFILE,
        key::CERT,
        key::KEY,
        key::ALPN,
        key::PROXY,
    ];
    // A batch that was abandoned under backpressure would be published twice.
    settings.timeout = Duration::from_secs(24 * 3_600);
    section.refuse(|key| OF_SERVERS.contains(&key), "a local bridge connects to no server")
}

/// Reads the keys of a webhook, whose URL has been read before.
pub(super) fn read_webhook(section: &mut Section, settings: &mut BridgeSettings) -> Result<(), ConfigError> {
    let TypeSettings::Webhook(own) = &mut settings.own else { return Ok(()) };
    key::WEBHOOK.read(section, own)
}

pub(in crate::config) fn method(node: &Node) -> Fit<Method> {
    word(METHODS)(node).cloned()
}

/// The secret in the file that a key names, if it can sign requests.
pub(in crate::config) fn signing_secret(node: &Node) -> Fit<Secret> {
    let secret = token(node)?;
    signing_key(&secret)?;
    Ok(secret)
}

pub(super) fn read_mqtt(section: &mut Section, settings: &mut BridgeSettings) -> Result<(), ConfigError> {
    let mut own =
        MqttSettings { client_id: needed(section, key::CLIENT_ID, short_text)?, ..MqttSettings::default() };
    key::MQTT_BRIDGE.read(section, &mut own)?;
    own.will = section.inner(key::WILL, "bridge.will")?.map(read_will).transpose()?;
    let has_password = settings.token_file.is_some() || settings.login.password.is_some();
    if own.version != ProtocolVersion::V5 && settings.login.user.is_none() && has_password {
        return Err(section
            .place(key::USER)
            .error("must be set, because MQTT 3 does not allow a password without it"));
    }
    settings.own = TypeSettings::Mqtt(own);
    Ok(())
}

pub(in crate::config) fn session_expiry(node: &Node) -> Fit<Duration> {
    Ok(duration_or_never(Duration::ZERO..=NEVER)(node)?.unwrap_or(NEVER))
}

pub(in crate::config) fn version(node: &Node) -> Fit<ProtocolVersion> {
    if matches!(node.value, Value::Integer(5)) { Ok(ProtocolVersion::V5) } else { word(VERSIONS)(node) }
}

fn read_will(mut section: Section) -> Result<WillSettings, ConfigError> {
    section.refuse_undeclared("unknown key: a Will has topic, payload, qos and retain")?;
    let mut will = WillSettings {
        topic: needed(&mut section, key::WILL_TOPIC, parsed(parse_topic))?,
        ..WillSettings::default()
    };
    key::BRIDGE_WILL.read(&mut section, &mut will)?;
    let payload = section.place_of(key::WILL_PAYLOAD);
    if u16::try_from(will.payload.len()).is_err() {
        return Err(payload.error("a Will can have at most 65535 bytes"));
    }
    Ok(will)
}

fn read_stream(section: &mut Section) -> Result<StreamSettings, ConfigError> {
    let mut own = StreamSettings::default();
    key::STREAM_BRIDGE.read(section, &mut own)?;
    Ok(own)
}

fn read_sasl(section: &mut Section, login: &Login, has_token: bool) -> Result<Option<Sasl>, ConfigError> {
    let place = section.place_of(key::SASL);
    match optional(section, key::SASL, word(MECHANISMS))? {
        None if has_token || *login != Login::default() => {
            Err(place.error("must be set for a user or a token"))
        }
        Some(Sasl::OAuthBearer) if !has_token => Err(place.error("needs token_file")),
        Some(Sasl::Plain | Sasl::ScramSha256 | Sasl::ScramSha512)
            if login.user.is_none() || login.password.is_none() =>
        {
            Err(place.error("needs user, and password or password_file"))
        }
        sasl => Ok(sasl),
    }
}
