//! The checked settings of a `[[bridge]]` or a `[[webhook]]`.

use std::path::PathBuf;
use std::time::Duration;

use flockmq_mqtt::codec::{ProtocolVersion, Qos};
use flockmq_runtime::secret::{Redactor, Secret};
use flockmq_runtime::tls::KeyPairSettings;
use flockmq_runtime::workers::QueueDrop;
pub use hyper::Method;

pub use crate::kinds::BridgeKind;
use crate::kinds::Form;
use crate::rules::{InRule, OutRule};
use crate::server::Server;

/// One bridge or web-hook.
#[derive(Clone, Debug, PartialEq)]
pub struct BridgeSettings {
    /// The name, which is one topic level.
    pub name: String,
    /// The type, with the settings that only it has.
    pub own: TypeSettings,
    /// Whether it runs.
    pub is_enabled: bool,
    /// The number of workers, at least 1.
    pub workers: u16,
    /// The servers in the order in which they are tried. A local bridge and a webhook to a file have none.
    pub servers: Vec<Server>,
    /// Whether the proxies of the servers come from `http_proxy` and its like.
    pub takes_proxy_from_environment: bool,
    /// The account at the servers, from the keys or from the URLs.
    pub login: Login,
    /// A file with a token, which is read for each new connection.
    pub token_file: Option<PathBuf>,
    /// The files and protocols for servers with TLS.
    pub tls: TlsSettings,
    /// Time limit of one attempt.
    pub timeout: Duration,
    /// Longest pause between two attempts.
    pub retry_delay_max: Duration,
    /// Most unacknowledged messages of a worker in each direction; for a web-hook, most open requests.
    pub inflight_max: u16,
    /// Most messages per second in each direction, of all workers together; 0 for no limit.
    pub message_rate_max: u32,
    /// Most events in a worker's queue; `None` follows from the machine.
    pub queue_len_max: Option<usize>,
    /// Most bytes in a worker's queue; `None` follows from the machine.
    pub queue_bytes_max: Option<usize>,
    /// The behaviour of a full queue.
    pub queue_drop: QueueDrop,
    /// Whether messages of QoS 0 are kept while the target is away.
    pub queue_qos0: bool,
    /// The local topic for rejected messages.
    pub dead_letter: Option<String>,
    /// Time from the node's start until messages are taken in.
    pub start_delay: Duration,
    /// The rules `out`, in their order.
    pub outgoing: Vec<OutRule>,
    /// Whether every matching rule `out` gets a copy, and not only the first.
    pub matches_all: bool,
    /// The rules `in`, in their order.
    pub incoming: Vec<InRule>,
    /// A hash of the configured values that all nodes should agree on, without secrets and `workers`.
    pub digest: u64,
    /// Hides the configured secrets in the errors that are displayed.
    pub redactor: Redactor,
}

impl BridgeSettings {
    /// The defaults, without servers and rules.
    #[must_use]
    pub fn new(name: String, own: TypeSettings) -> Self {
        Self {
            name,
            is_enabled: true,
            workers: 1,
            servers: Vec::new(),
            takes_proxy_from_environment: false,
            login: Login::default(),
            token_file: None,
            tls: TlsSettings::default(),
            timeout: Duration::from_secs(10),
            retry_delay_max: Duration::from_secs(30),
            inflight_max: own.kind().traits().inflight_max,
            message_rate_max: 0,
            queue_len_max: None,
            queue_bytes_max: None,
            queue_drop: QueueDrop::Newest,
            queue_qos0: true,
            dead_letter: None,
            start_delay: Duration::from_secs(5),
            outgoing: Vec::new(),
            matches_all: false,
            incoming: Vec::new(),
            digest: 0,
            redactor: Redactor::default(),
            own,
        }
    }

    /// Most events that a worker's session delivers before one is acknowledged.
    pub(crate) fn window(&self) -> u16 {
        self.inflight_max.saturating_mul(self.own.webhook().map_or(1, |own| own.batch))
    }

    /// Whether the target can send a message back.
    pub(crate) fn can_loop(&self) -> bool {
        self.form() != Form::Row && self.own.webhook().is_none_or(|own| own.file.is_none())
    }

    /// The form of its messages.
    #[must_use]
    pub fn form(&self) -> Form {
        self.own.kind().traits().form
    }
}

/// The settings that only one type has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeSettings {
    /// Another MQTT broker.
    Mqtt(MqttSettings),
    /// Apache Kafka.
    Kafka(StreamSettings),
    /// Apache Pulsar.
    Pulsar(StreamSettings),
    /// PostgreSQL or TimescaleDB.
    Postgres,
    /// InfluxDB.
    InfluxDb,
    /// An HTTP service or a file.
    Webhook(WebhookSettings),
    /// This cluster.
    Local,
}

impl TypeSettings {
    /// The type.
    #[must_use]
    pub fn kind(&self) -> BridgeKind {
        match self {
            Self::Mqtt(_) => BridgeKind::Mqtt,
            Self::Kafka(_) => BridgeKind::Kafka,
            Self::Pulsar(_) => BridgeKind::Pulsar,
            Self::Postgres => BridgeKind::Postgres,
            Self::InfluxDb => BridgeKind::InfluxDb,
            Self::Webhook(_) => BridgeKind::Webhook,
            Self::Local => BridgeKind::Local,
        }
    }

    /// The settings of an MQTT bridge.
    #[must_use]
    pub fn mqtt(&self) -> Option<&MqttSettings> {
        if let Self::Mqtt(own) = self { Some(own) } else { None }
    }

    /// The settings of a bridge to Kafka or Pulsar.
    #[must_use]
    pub fn stream(&self) -> Option<&StreamSettings> {
        if let Self::Kafka(own) | Self::Pulsar(own) = self { Some(own) } else { None }
    }

    pub(crate) fn webhook(&self) -> Option<&WebhookSettings> {
        if let Self::Webhook(own) = self { Some(own) } else { None }
    }

    /// The name of the bridge's session or group at the other system; empty if it has none.
    pub(crate) fn remote_name(&self) -> &str {
        let group = || self.stream()?.group.as_deref();
        self.mqtt().map(|own| own.client_id.as_str()).or_else(group).unwrap_or_default()
    }
}

/// An account at another system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Login {
    /// The user's name.
    pub user: Option<String>,
    /// The password.
    pub password: Option<Secret>,
}

/// The keys `cafile`, `cert`, `key` and `alpn`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// The authorities to trust; `None` for those of the system.
    pub cafile: Option<PathBuf>,
    /// The certificate that the node shows.
    pub key_pair: Option<KeyPairSettings>,
    /// The protocols that the handshake offers.
    pub alpn: Vec<String>,
}

/// The connection to another MQTT broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttSettings {
    /// The Client Identifier at the other broker.
    pub client_id: String,
    /// The version of MQTT.
    pub version: ProtocolVersion,
    /// Clean Start of the remote session. The local queue stays either way.
    pub clean_start: bool,
    /// The Session Expiry Interval of the remote session, at most `u32::MAX` seconds, which mean never.
    pub session_expiry: Duration,
    /// The Keep Alive, at most `u16::MAX` seconds.
    pub keep_alive: Duration,
    /// Whether a connection of MQTT 3 announces itself as a bridge.
    pub try_private: bool,
    /// The largest packet that is sent.
    pub packet_size_max: Option<u32>,
    /// The Will at the other broker.
    pub will: Option<WillSettings>,
    /// The topic with a retained 1 or 0 on both brokers.
    pub state_topic: Option<String>,
}

impl Default for MqttSettings {
    fn default() -> Self {
        Self {
            client_id: String::new(),
            version: ProtocolVersion::V5,
            clean_start: false,
            session_expiry: Duration::from_secs(7 * 24 * 3_600),
            keep_alive: Duration::from_secs(60),
            try_private: true,
            packet_size_max: None,
            will: None,
            state_topic: None,
        }
    }
}

/// The Will of a bridge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WillSettings {
    /// A valid Topic Name.
    pub topic: String,
    /// The payload.
    pub payload: String,
    /// The QoS.
    pub qos: Qos,
    /// The Retain flag.
    pub retain: bool,
}

/// The connection to Kafka or Pulsar.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamSettings {
    /// The consumer group or subscription. A bridge with a rule `in` has one.
    pub group: Option<String>,
    /// The compression of sent batches.
    pub compression: StreamCompression,
    /// Kafka's login mechanism. It is set whenever there are credentials.
    pub sasl: Option<Sasl>,
}

/// A compression of Kafka and Pulsar.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamCompression {
    /// No compression.
    #[default]
    None,
    /// Kafka's gzip, or Pulsar's zlib.
    Deflate,
    /// Snappy.
    Snappy,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
}

/// A login mechanism of Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sasl {
    /// PLAIN, with user and password.
    Plain,
    /// SCRAM-SHA-256, with user and password.
    ScramSha256,
    /// SCRAM-SHA-512, with user and password.
    ScramSha512,
    /// OAUTHBEARER, with the token of `token_file`.
    OAuthBearer,
}

/// The requests of a web-hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookSettings {
    /// POST, PUT or PATCH.
    pub method: Method,
    /// Most events in a request. Above 1, every body is a JSON array.
    pub batch: u16,
    /// The secret for signatures.
    pub secret: Option<Secret>,
    /// The file of a `file:` URL.
    pub file: Option<PathBuf>,
}

impl Default for WebhookSettings {
    fn default() -> Self {
        Self { method: Method::POST, batch: 1, secret: None, file: None }
    }
}
