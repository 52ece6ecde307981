//! The bridge to Apache Pulsar: login and the probe.

mod consumer;
mod executor;
mod forwarding;
mod handshake;
mod producer;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pulsar::error::AuthenticationError;
use pulsar::{Authentication, ConnectionRetryOptions, OperationRetryOptions};
use tokio_util::sync::DropGuard;

use self::consumer::PulsarSource;
use self::executor::ClientTasks;
use self::producer::PulsarSink;
use crate::connector::{Connector, Sink, Source};
use crate::context::BridgeContext;
use crate::probe::{ProbeFailure, ProbeStep};
use crate::record::Record;
use crate::server::Server;
use crate::settings::{StreamCompression, StreamSettings};
use crate::streams;
use crate::transport::relay::{self, Relay, Relayed};

/// The library's own retries cover only a topic's move to another broker. The pumps do the rest.
const RETRIES_MAX: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(250);

pub(crate) struct Pulsar {
    context: Arc<BridgeContext>,
    own: StreamSettings,
}

impl Pulsar {
    pub(crate) fn new(context: Arc<BridgeContext>) -> Self {
        Self { own: context.settings.own.stream().cloned().unwrap_or_default(), context }
    }

    async fn connect(&self, server: &Server, timeout: Duration) -> Result<Client, String> {
        let message_bytes_max = handshake::run(&self.context, server).await?;
        let (keep_alive, timeout) = (timeout, streams::request_timeout(timeout));
        let (tasks, guard) = ClientTasks::new();
        let relay = open_relay(&self.context, server, timeout)?.map(Arc::new);
        let address = relay.as_ref().map_or_else(|| server.to_string(), |it| it.address.to_string());
        let mut builder = pulsar::Pulsar::builder(format!("pulsar://{address}"), tasks)
            .with_connection_retry_options(ConnectionRetryOptions {
                max_retries: 0,
                connection_timeout: timeout,
                keep_alive,
                ..ConnectionRetryOptions::default()
            })
            .with_operation_retry_options(OperationRetryOptions {
                operation_timeout: timeout,
                retry_delay: RETRY_DELAY,
                max_retries: Some(RETRIES_MAX),
            });
        let secret = relay.as_ref().map(|it| it.dialer.secret.clone());
        let method: String =
            secret.into_iter().chain(credentials(&self.context).await?.map(|it| it.name)).collect();
        if !method.is_empty() {
            builder =
                builder.with_auth_provider(Box::new(Account { method, context: Arc::clone(&self.context) }));
        }
        let pulsar =
            builder.build().await.map_err(|error| relay::explain(relay.as_deref(), error.to_string()))?;
        Ok(Client { pulsar, server: server.clone(), message_bytes_max, relay, _tasks: guard })
    }
}

fn open_relay(
    context: &Arc<BridgeContext>,
    server: &Server,
    timeout: Duration,
) -> Result<Option<Relay>, String> {
    let has_pulsar_proxy = Arc::default();
    Relay::open(context, std::slice::from_ref(server), timeout, move |local, dialer| {
        forwarding::serve(local, dialer, Arc::clone(&has_pulsar_proxy))
    })
}

#[async_trait]
impl Connector for Pulsar {
    /// Empty bodies are not compressed, so they have producers of their own, and two producers keep no common order.
    fn can_batch(&self, first: &Record, next: &Record) -> bool {
        self.own.compression == StreamCompression::None || first.body.is_empty() == next.body.is_empty()
    }

    async fn sink(&self, timeout: Duration) -> Result<Box<dyn Sink>, String> {
        let client = self.context.first_server(|server| self.connect(server, timeout)).await?;
        let relay = client.relay.clone();
        Ok(Relayed::new(PulsarSink::new(client, Arc::clone(&self.context), self.own.compression), relay)?)
    }

    async fn source(&self, worker: u16, timeout: Duration) -> Result<Box<dyn Source>, String> {
        let client = self.context.first_server(|server| self.connect(server, timeout)).await?;
        let group = self.own.group.as_deref().unwrap_or_default();
        let relay = client.relay.clone();
        Ok(Relayed::new(
            PulsarSource::open(client, &self.context.settings, group, worker, timeout).await,
            relay,
        )?)
    }

    async fn probe(&self, server: Option<&Server>, sample: Option<&Record>) -> Result<(), ProbeFailure> {
        let Some(server) = server else { return Ok(()) };
        let client = self
            .connect(server, self.context.settings.timeout)
            .await
            .map_err(|cause| ProbeStep::Login.failure(cause))?;
        for topic in streams::probed_topics(&self.context.settings, sample) {
            let found = client.partitions(&topic).await;
            found
                .map_err(|cause| ProbeStep::Target.failure(relay::explain(client.relay.as_deref(), cause)))?;
        }
        Ok(())
    }
}

/// The connections to one cluster, which end when this is dropped.
struct Client {
    pulsar: pulsar::Pulsar<ClientTasks>,
    server: Server,
    message_bytes_max: usize,
    relay: Option<Arc<Relay>>,
    _tasks: DropGuard,
}

impl Client {
    /// Asks for the partitions of a topic, and connects to their brokers. A topic without any is its own partition.
    async fn partitions(&self, topic: &str) -> Result<Vec<String>, String> {
        let found = self.pulsar.lookup_partitioned_topic(topic.to_owned()).await;
        Ok(found.map_err(|error| unusable(topic, &error))?.into_iter().map(|(name, _)| name).collect())
    }
}

/// Gives each of the library's connections the token that is in the file at that time.
struct Account {
    method: String,
    context: Arc<BridgeContext>,
}

#[async_trait]
impl pulsar::authentication::Authentication for Account {
    fn auth_method_name(&self) -> String {
        self.method.clone()
    }

    async fn initialize(&mut self) -> Result<(), AuthenticationError> {
        Ok(())
    }

    async fn auth_data(&mut self) -> Result<Vec<u8>, AuthenticationError> {
        let login = credentials(&self.context).await.map_err(AuthenticationError::Custom)?;
        Ok(login.map(|login| login.data).unwrap_or_default())
    }
}

/// A user with a password logs in by the method `basic`. Any other secret is a token.
async fn credentials(context: &BridgeContext) -> Result<Option<Authentication>, String> {
    let Some(secret) = context.password().await? else { return Ok(None) };
    let (name, data) = match (&context.settings.login.user, &context.settings.token_file) {
        (Some(user), None) => ("basic", format!("{user}:{}", secret.expose())),
        _ => ("token", secret.expose().to_owned()),
    };
    Ok(Some(Authentication { name: name.to_owned(), data: data.into_bytes() }))
}

fn unusable(topic: &str, error: &pulsar::Error) -> String {
    match producer::is_missing(error) {
        true => format!("the topic {topic} or its namespace does not exist"),
        false => format!("cannot use the topic {topic}: {error}"),
    }
}
