//! `flockmq pub`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use flockmq_mqtt::codec::{Connect, ProtocolVersion, Publish, Qos};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::tls::{KeyPairSettings, client_config};
use flockmq_runtime::{files, memory};

use super::broker_address::{BrokerAddress, default_port};
use super::client::{Client, ClientError, Session};
use super::cluster::parse_seconds;
use super::console::Failure;
use super::serve::runtime;

/// The protocol's largest message size; a larger file is rejected.
const PAYLOAD_BYTES_MAX: u64 = 256 << 20;

/// Connection options shared by `pub` and `sub`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Connection {
    /// The broker, also as a URL with mqtt:// or mqtts://; the port is 1883, or 8883 with TLS
    #[arg(
        short = 'h',
        long,
        visible_alias = "host",
        value_name = "HOST[:PORT]",
        default_value = "127.0.0.1",
 value_parser = BrokerAddress::parse
    )]
    broker: BrokerAddress,
    /// The broker's port; overrides a port given with HOST
    #[arg(short = 'p', long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// MQTT protocol version
    #[arg(short = 'V', long, value_name = "3.1|3.1.1|5", default_value = "5", value_parser = parse_version)]
    pub(super) mqtt_version: ProtocolVersion,
    /// client ID; random by default
    #[arg(short = 'i', long, value_name = "ID")]
    id: Option<String>,
    /// User name
    #[arg(short = 'u', long, value_name = "NAME")]
    username: Option<String>,
    /// Password; the environment variable keeps it hidden from other users of the machine
    #[arg(short = 'P', long, value_name = "PASSWORD", env = "FLOCKMQ_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Use TLS, and trust the system's CAs
    #[arg(long)]
    tls: bool,
    /// Use TLS, and trust only the CAs in this file
    #[arg(long, value_name = "FILE")]
    cafile: Option<PathBuf>,
    /// Use TLS, and present this client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Keep Alive in seconds; 0 turns it off
    #[arg(short = 'k', long, value_name = "S", default_value_t = 60)]
    keep_alive: u16,
    /// Timeout for each response from the broker: seconds, or a duration such as 500ms
    #[arg(long, value_name = "S", default_value = "10", value_parser = parse_seconds)]
    timeout: Duration,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

impl Connection {
    /// Connects, over TLS if an option asks for it, and waits for the CONNACK.
    pub(super) async fn connect(&self, session: &Session<'_>) -> Result<Client, ClientError> {
        if !self.uses_tls() {
            return Client::connect(session).await;
        }
        let own = self.cert.clone().zip(self.key.clone()).map(|(cert, key)| KeyPairSettings { cert, key });
        Client::connect_tls(session, client_config(self.cafile.as_deref(), own.as_ref())?).await
    }

    fn uses_tls(&self) -> bool {
        self.tls || self.broker.has_tls || self.cafile.is_some() || self.cert.is_some()
    }

    /// `host:port`.
    pub(super) fn address(&self) -> String {
        self.broker.at(self.port.or(self.broker.port).unwrap_or(default_port(self.uses_tls())))
    }

    pub(super) fn client_id(&self) -> String {
        self.id.clone().unwrap_or_else(|| format!("flockmq-{:08x}", rand::random::<u32>()))
    }

    pub(super) fn session<'a>(&'a self, address: &'a str, client_id: &'a str) -> Session<'a> {
        let mut connect = Connect::new(self.mqtt_version, client_id);
        connect.clean_start = true;
        connect.keep_alive = self.keep_alive;
        connect.user_name = self.username.as_deref();
        connect.password = self.password.as_ref().map(String::as_bytes);
        Session { address, connect, patience: self.timeout }
    }
}

pub(super) fn parse_version(text: &str) -> Result<ProtocolVersion, String> {
    match text {
        "3.1" | "31" | "mqttv31" => Ok(ProtocolVersion::V31),
        "3.1.1" | "311" | "4" | "mqttv311" => Ok(ProtocolVersion::V311),
        "5" | "5.0" | "mqttv5" => Ok(ProtocolVersion::V5),
        _ => Err("expected 3.1, 3.1.1 or 5".to_owned()),
    }
}

pub(super) fn parse_qos(text: &str) -> Result<Qos, String> {
    text.parse().ok().and_then(Qos::from_u8).ok_or_else(|| "expected 0, 1 or 2".to_owned())
}

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
#[command(group = clap::ArgGroup::new("payload").required(true).args(["message", "file", "lines", "null"]))]
#[command(after_help = "Examples:
  flockmq pub -t sensors/1 -m 21.5
  flockmq pub -h 127.0.0.1:1884 -t sensors/1 -m 21.5 -q 2 -r
  flockmq pub -t pictures/1 -f cat.jpg --content-type image/jpeg -D camera=door
  journalctl -f | flockmq pub -t logs/host -s -q 1

The exit code is 0 only when the broker has acknowledged every message (at QoS 0: when all are sent).")]
pub(super) struct Arguments {
    #[command(flatten)]
    connection: Connection,
    /// Topic name
    #[arg(short, long)]
    topic: String,
    /// The message
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true)]
    message: Option<String>,
    /// Send this file as the message
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Send each line of stdin as a message
    #[arg(short = 's', long)]
    lines: bool,
    /// Send an empty message; with --retain it deletes the retained one
    #[arg(short = 'n', long)]
    null: bool,
    /// Quality of Service
    #[arg(short, long, value_name = "0|1|2", default_value = "0", value_parser = parse_qos)]
    qos: Qos,
    /// Retain the message for later subscribers
    #[arg(short, long)]
    retain: bool,
    /// User Property (MQTT 5); may be repeated
    #[arg(short = 'D', long, value_name = "KEY=VALUE", value_parser = parse_property)]
    property: Vec<(String, String)>,
    /// Message Expiry Interval in seconds (MQTT 5)
    #[arg(long, value_name = "S")]
    expiry: Option<u32>,
    /// Content Type (MQTT 5)
    #[arg(long, value_name = "TEXT")]
    content_type: Option<String>,
    /// Response Topic (MQTT 5)
    #[arg(long, value_name = "TOPIC")]
    response_topic: Option<String>,
    /// Correlation Data (MQTT 5)
    #[arg(long, value_name = "TEXT")]
    correlation_data: Option<String>,
}

fn parse_property(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    arguments.check()?;
    runtime()?.block_on(publish(arguments)).map_err(|error| match error {
        Stop::Client(error) => Failure::new(error.to_string()),
        Stop::Input(message) => Failure::new(message),
    })
}

/// Why publishing ended early.
enum Stop {
    Client(ClientError),
    Input(String),
}

impl From<ClientError> for Stop {
    fn from(error: ClientError) -> Self {
        Self::Client(error)
    }
}

async fn publish(arguments: &Arguments) -> Result<(), Stop> {
    let user: Vec<(&str, &str)> =
        arguments.property.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    let (address, client_id) = (arguments.connection.address(), arguments.connection.client_id());
    let single = match &arguments.file {
        Some(file) => Some(read_file(file)?),
        None if arguments.lines => None,
        None => Some(arguments.message.clone().unwrap_or_default().into_bytes()),
    };
    let mut client =
        arguments.connection.connect(&arguments.connection.session(&address, &client_id)).await?;
    match single {
        Some(payload) => client.publish(arguments.packet(&payload, &user)).await?,
        None => {
            while let Some(line) = next_line().await? {
                client.publish(arguments.packet(&line, &user)).await?;
            }
        }
    }
    Ok(client.disconnect().await?)
}

fn read_file(file: &Path) -> Result<Vec<u8>, Stop> {
    let unreadable = |error: std::io::Error| Stop::Input(format!("cannot read {}: {error}", file.display()));
    let too_large = || Stop::Input(format!("{} is too large for a message", file.display()));
    let payload = files::read_at_most(file, PAYLOAD_BYTES_MAX).map_err(unreadable)?.ok_or_else(too_large)?;
    // The packet has a copy.
    memory::check_room(payload.len() as u64).map_err(unreadable)?;
    Ok(payload)
}

/// A line of stdin without its line end; `None` at the end.
async fn next_line() -> Result<Option<Vec<u8>>, Stop> {
    let read = tokio::task::spawn_blocking(|| {
        let line = files::read_line(&mut std::io::stdin().lock(), PAYLOAD_BYTES_MAX);
        line.map(|line| (!line.is_empty()).then_some(line))
    });
    let broken = |error: &dyn std::fmt::Display| Stop::Input(format!("cannot read stdin: {error}"));
    let line = read.await.map_err(|error| broken(&error))?.map_err(|error| broken(&error))?;
    Ok(line.map(|mut line| {
        if line.last() == Some(&b'\n') {
            line.pop();
        }
        line
    }))
}

impl Arguments {
    fn check(&self) -> Result<(), Failure> {
        TopicRef::parse(&self.topic)
            .map_err(|error| Failure::new(format!("--topic {:?}: {error}", self.topic)))?;
        let needs_properties = !self.property.is_empty()
            || self.expiry.is_some()
            || self.content_type.is_some()
            || self.response_topic.is_some()
            || self.correlation_data.is_some();
        if needs_properties && !self.connection.mqtt_version.has_properties() {
            return Err(Failure::new("properties need MQTT 5: omit -V or the properties"));
        }
        Ok(())
    }

    fn packet<'a>(&'a self, payload: &'a [u8], user: &'a [(&'a str, &'a str)]) -> Publish<'a> {
        let mut publish = Publish::new(&self.topic, payload);
        publish.qos = self.qos;
        publish.retain = self.retain;
        publish.properties.user = user.into();
        publish.properties.message_expiry = self.expiry;
        publish.properties.content_type = self.content_type.as_deref();
        publish.properties.response_topic = self.response_topic.as_deref();
        publish.properties.correlation_data = self.correlation_data.as_ref().map(String::as_bytes);
        publish
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn parse(line: &str) -> Arguments {
        Line::try_parse_from(std::iter::once("pub").chain(line.split(' '))).unwrap().arguments
    }

    #[test]
    fn broker_port_defaults_to_1883() {
        let check = |broker: &str, expected: &str| {
            let arguments = parse(&format!("-t a -m x -h {broker}"));
            assert_eq!(arguments.connection.address(), expected);
        };
        check("localhost", "localhost:1883");
        check("localhost:1884", "localhost:1884");
        check("10.0.0.5", "10.0.0.5:1883");
        check("mqtt://b:1/", "b:1");
        check("MQTTS://b", "b:8883");
        check("tcp://[::1]", "[::1]:1883");
        check("::1", "[::1]:1883");
        check("[::1]", "[::1]:1883");
        check("[::1]:1884", "[::1]:1884");
        assert_eq!(parse("-t a -m x --host b:1").connection.address(), "b:1");
        for (line, expected) in [
            ("-p 1885", "127.0.0.1:1885"),
            ("--cafile ca.crt", "127.0.0.1:8883"),
            ("-h b -p 2", "b:2"),
            ("-h b:1 -p 2", "b:2"),
            ("-h ::1 -p 2", "[::1]:2"),
        ] {
            assert_eq!(parse(&format!("-t a -m x {line}")).connection.address(), expected);
        }
    }

    #[test]
    fn exactly_one_payload_option_is_required() {
        let check = |line: &str, ok: bool| {
            let parsed = Line::try_parse_from(std::iter::once("pub").chain(line.split(' ')));
            assert_eq!(parsed.is_ok(), ok, "{line}");
        };
        check("-t a -m x", true);
        check("-t a -m -5", true);
        check("-t a -n -r", true);
        check("-t a -s", true);
        check("-t a -f x", true);
        check("-t a", false);
        check("-t a -m x -n", false);
        check("-m x", false);
        check("-t a -m x -q 3", false);
        check("-t a -m x -V 6", false);
        for broker in ["ws://b", "mqtt://", "mqtt://b:x", "mqtt://u:p@b", "mqtt://b/topic"] {
            check(&format!("-t a -m x -h {broker}"), false);
        }
        check("-t a -m x -D novalue", false);
    }

    #[test]
    fn invalid_publish_is_rejected_before_connecting() {
        let check = |line: &str, ok: bool| assert_eq!(parse(line).check().is_ok(), ok, "{line}");
        check("-t a/b -m x -D k=v", true);
        check("-t a/+ -m x", false);
        check("-t a -m x -D k=v -V 3.1.1", false);
        check("-t a -m x -V 3.1", true);
    }
}
