//! The JSON that comqtt stores. Go leaves empty fields out, and writes bytes as Base64 or `null`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_mqtt::codec::{PayloadFormat, PublishProperties};
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(try_from = "Option<String>")]
pub(super) struct Binary(pub(super) Vec<u8>);

impl TryFrom<Option<String>> for Binary {
    type Error = base64::DecodeError;

    fn try_from(text: Option<String>) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text.unwrap_or_default()).map(Self)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ClientRecord {
    pub(super) username: Binary,
    protocol_version: u8,
    clean: bool,
    properties: ConnectRecord,
    will: WillRecord,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ConnectRecord {
    session_expiry_interval: u32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WillRecord {
    flag: u32,
}

impl ClientRecord {
    /// The Session Expiry Interval, also for versions of MQTT that have none.
    pub(super) fn expiry_seconds(&self) -> u32 {
        match (self.protocol_version, self.clean) {
            (5, _) => self.properties.session_expiry_interval,
            (_, true) => 0,
            (_, false) => u32::MAX,
        }
    }

    pub(super) fn has_will(&self) -> bool {
        self.will.flag != 0
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SubscriptionRecord {
    /// Empty in a cluster, where the key has it.
    pub(super) client: String,
    /// Empty in a cluster, where the field has it.
    pub(super) filter: String,
    pub(super) identifier: u32,
    /// The reason code of the SUBACK, which may be a refusal.
    pub(super) qos: u8,
    pub(super) retain_as_pub: bool,
    pub(super) no_local: bool,
}

/// A retained message, or a packet in flight.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PacketRecord {
    pub(super) fixedheader: HeaderRecord,
    pub(super) topic_name: String,
    pub(super) payload: Binary,
    pub(super) origin: String,
    /// Seconds since 1970.
    pub(super) created: u32,
    pub(super) properties: PropertiesRecord,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct HeaderRecord {
    #[serde(rename = "type")]
    pub(super) packet_type: u8,
    pub(super) qos: u8,
    pub(super) retain: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PropertiesRecord {
    pub(super) message_expiry: u32,
    pub(super) subscription_identifier: Vec<u32>,
    payload_format: u8,
    content_type: Option<String>,
    response_topic: Option<String>,
    correlation_data: Option<Binary>,
    user: Vec<PairRecord>,
}

#[derive(Deserialize)]
struct PairRecord {
    k: String,
    v: String,
}

impl PropertiesRecord {
    /// Encodes the properties that a broker relays; `None` if MQTT cannot carry them.
    pub(super) fn forwarded(&self) -> Option<Vec<u8>> {
        let user: Vec<_> = self.user.iter().map(|it| (it.k.as_str(), it.v.as_str())).collect();
        let properties = PublishProperties {
            payload_format: (self.payload_format == 1).then_some(PayloadFormat::Utf8),
            content_type: self.content_type.as_deref(),
            response_topic: self.response_topic.as_deref(),
            correlation_data: self.correlation_data.as_ref().map(|it| it.0.as_slice()),
            user: user.as_slice().into(),
            ..PublishProperties::default()
        };
        properties.check().ok()?;
        Some(properties.forwarded().into_owned())
    }
}
