//! The bridge to Apache Kafka: login and the probe. Each producer and consumer has connections of its own, which
//! end when it is dropped.

mod consumer;
mod producer;
mod socks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use krafka::admin::{AdminClient, DescribeTopicsOptions, ListConsumerGroupOffsetsOptions};
use krafka::auth::AuthConfig;
use krafka::error::ErrorCode;
use krafka::{KrafkaError, ProxyConfig};

use self::consumer::KafkaSource;
use self::producer::KafkaSink;
use crate::connector::{Connector, Sink, Source};
use crate::context::{BridgeContext, within};
use crate::probe::{ProbeFailure, ProbeStep};
use crate::record::Record;
use crate::server::Server;
use crate::settings::{Sasl, StreamSettings};
use crate::streams;
use crate::transport::relay::{self, Relay, Relayed};
use crate::transport::{Transport, cannot_connect};

pub(crate) struct Kafka {
    context: Arc<BridgeContext>,
    own: StreamSettings,
}

impl Kafka {
    pub(crate) fn new(context: Arc<BridgeContext>) -> Self {
        Self { own: context.settings.own.stream().cloned().unwrap_or_default(), context }
    }

    async fn connect(&self, servers: &[Server], timeout: Duration) -> Result<Client, String> {
        let settings = &self.context.settings;
        let timeout = streams::request_timeout(timeout);
        let security = self.security().await?;
        let addresses: Vec<String> = servers.iter().map(Server::to_string).collect();
        let relay = Relay::open(&self.context, servers, timeout, socks::serve)?.map(Arc::new);
        let mut builder = krafka::Kafka::builder(addresses.join(","))
            .client_id(format!("flockmq-{}", settings.name))
            .security(security)
            .connect_timeout(timeout)
            .request_timeout(timeout)
            .allow_auto_create_topics(true);
        if let Some(Relay { address, dialer, .. }) = relay.as_deref() {
            builder =
                builder.proxy(ProxyConfig::with_credentials(address.to_string(), "flockmq", &dialer.secret));
        }
        let kafka = builder.connect().await;
        let kafka =
            kafka.map_err(|error| self.explain_login(relay::explain(relay.as_deref(), describe(error))))?;
        Ok(Client { admin: kafka.admin().metrics_push(false).default_api_timeout(timeout), kafka, relay })
    }

    /// A client keeps its token. When Kafka refuses that, the client fails, and the next one reads the file again.
    async fn security(&self) -> Result<AuthConfig, String> {
        let secret = self.context.password().await?;
        let secret = secret.as_ref().map_or("", |it| it.expose());
        let user = self.context.settings.login.user.as_deref().unwrap_or_default();
        Ok(match self.own.sasl {
            None => AuthConfig::plaintext(),
            Some(Sasl::Plain) => AuthConfig::sasl_plain(user, secret),
            Some(Sasl::ScramSha256) => AuthConfig::sasl_scram_sha256(user, secret),
            Some(Sasl::ScramSha512) => AuthConfig::sasl_scram_sha512(user, secret),
            Some(Sasl::OAuthBearer) => AuthConfig::sasl_oauthbearer(secret),
        })
    }

    /// Adds the likely cause, because a listener that expects TLS or SASL just closes the connection.
    fn explain_login(&self, text: String) -> String {
        let is_cut = ["closed", "reset", "eof", "frame", "size", "pipe"]
            .iter()
            .any(|word| text.to_lowercase().contains(word));
        let hint = match (self.context.tls.is_some(), self.own.sasl.is_some()) {
            _ if text.contains("IllegalSaslState") => "this port does not use authentication, so remove sasl",
            _ if text.contains("fatal alert") => "check cert and key",
            (false, false) if is_cut => "check that this port is Kafka's, and whether it needs TLS or sasl",
            (false, true) if is_cut => "check that this port is Kafka's, and whether it needs TLS",
            (true, false) if is_cut => "check whether this port needs sasl, or cert and key",
            _ => return text,
        };
        format!("{text}; {hint}")
    }

    /// Only asks, so it creates no topic and joins no group.
    async fn probe_targets(
        &self,
        client: &Client,
        seed: &Server,
        sample: Option<&Record>,
    ) -> Result<(), String> {
        let settings = &self.context.settings;
        let reader = client.kafka.consumer_without_group().metrics_push(false).build().await;
        let reader = reader.map_err(describe)?;
        for broker in reader.fetch_metadata(None).await.map_err(describe)?.brokers {
            let server = relay::route(&self.context, seed, broker.address())?;
            let dialed = within(settings.timeout, Transport::new(&self.context, &server).connect()).await;
            dialed.and_then(|it| it.map_err(|failure| cannot_connect(failure).cause)).map_err(|error| {
                format!("Kafka redirects clients to {server}, according to its advertised.listeners: {error}")
            })?;
        }
        client.partition_counts(Vec::from_iter(streams::probed_topics(settings, sample))).await?;
        if let Some(group) = self.own.group.clone().filter(|_| !settings.incoming.is_empty()) {
            let options = ListConsumerGroupOffsetsOptions::default();
            client.admin.list_consumer_group_offsets(group, options).await.map_err(describe)?;
        }
        Ok(())
    }
}

#[async_trait]
impl Connector for Kafka {
    async fn sink(&self, timeout: Duration) -> Result<Box<dyn Sink>, String> {
        let settings = &self.context.settings;
        let client = self.connect(&settings.servers, timeout).await?;
        let relay = client.relay.clone();
        Ok(Relayed::new(KafkaSink::open(client, settings, self.own.compression, timeout).await, relay)?)
    }

    async fn source(&self, worker: u16, timeout: Duration) -> Result<Box<dyn Source>, String> {
        let (settings, group) = (&self.context.settings, self.own.group.as_deref().unwrap_or_default());
        let client = self.connect(&settings.servers, timeout).await?;
        let relay = client.relay.clone();
        Ok(Relayed::new(KafkaSource::open(client, settings, group, worker, timeout).await, relay)?)
    }

    async fn probe(&self, server: Option<&Server>, sample: Option<&Record>) -> Result<(), ProbeFailure> {
        let Some(server) = server else { return Ok(()) };
        let client = self
            .connect(std::slice::from_ref(server), self.context.settings.timeout)
            .await
            .map_err(|cause| {
                // In TLS 1.3 the refusal of a client's certificate comes after the handshake.
                let step = if cause.contains("fatal alert") { ProbeStep::Tls } else { ProbeStep::Login };
                step.failure(cause)
            })?;
        let probed = self.probe_targets(&client, server, sample).await;
        probed.map_err(|cause| ProbeStep::Target.failure(relay::explain(client.relay.as_deref(), cause)))
    }
}

/// The connections to one cluster.
struct Client {
    kafka: krafka::Kafka,
    admin: AdminClient,
    relay: Option<Arc<Relay>>,
}

impl Client {
    /// Asks a broker, and not the library's cache, for the number of partitions of each topic.
    async fn look_up(
        &self,
        topics: Vec<String>,
    ) -> Result<BTreeMap<String, Result<usize, Unusable>>, String> {
        let answers = self.admin.describe_topics(topics, DescribeTopicsOptions::default()).await;
        let mut counts = BTreeMap::new();
        for (topic, answer) in answers.map_err(describe)? {
            let count = match answer {
                Ok(description) if description.partitions.is_empty() => Err(Unusable::Missing),
                Ok(description) => Ok(description.partitions.len()),
                Err(KrafkaError::Broker {
                    code: ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidTopic,
                    ..
                }) => Err(Unusable::Missing),
                Err(KrafkaError::Broker { code, .. }) if is_about_topic(code) => Err(Unusable::Refused(code)),
                Err(error) => return Err(format!("cannot use the topic {topic}: {error}")),
            };
            counts.insert(topic, count);
        }
        Ok(counts)
    }

    /// Like [`Client::look_up`], but a topic that cannot be used is an error.
    async fn partition_counts(&self, topics: Vec<String>) -> Result<BTreeMap<String, usize>, String> {
        let counted = |(topic, count): (String, Result<usize, Unusable>)| match count {
            Ok(count) => Ok((topic, count)),
            Err(unusable) => Err(unusable.describe(&topic)),
        };
        self.look_up(topics).await?.into_iter().map(counted).collect()
    }
}

/// The reason for which one topic takes no records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unusable {
    Missing,
    Refused(ErrorCode),
}

impl Unusable {
    fn describe(self, topic: &str) -> String {
        match self {
            Self::Missing => format!("the topic {topic} does not exist"),
            Self::Refused(code) => format!("cannot use the topic {topic}: {code:?}"),
        }
    }
}

/// Whether a topic's rights or settings stand in the way, while other topics may work.
fn is_about_topic(code: ErrorCode) -> bool {
    use ErrorCode::{
        InvalidTopic, PolicyViolation, TopicAuthorizationFailed, UnsupportedCompressionType,
        UnsupportedForMessageFormat,
    };
    matches!(
        code,
        TopicAuthorizationFailed
            | InvalidTopic
            | PolicyViolation
            | UnsupportedForMessageFormat
            | UnsupportedCompressionType
    )
}

fn describe(error: KrafkaError) -> String {
    error.to_string()
}
