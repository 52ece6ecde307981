//! The source `redis`. The library encodes and parses; the stream is ours, for TLS and for a limit on answers.

use async_trait::async_trait;
use flockmq_auth::RuleSettings;
use redis::{Cmd, Value};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::pool::{Pool, Protocol};
use crate::CommonSettings;
use crate::rule_layouts::comqtt_rules;
use crate::source::{ANSWER_BYTES_MAX, Finding, OpenError, Source, SourceError};
use crate::stores::layouts::{self, GO_AUTH_ACTIONS, Layout, Record};
use crate::stores::{RedisCommand, RedisSettings, ServerSettings};
use crate::template::Facts;

/// The owner of go-auth's sets for all users.
const COMMON: &str = "common";

pub(super) fn open(
    server: &ServerSettings,
    settings: &RedisSettings,
    common: &CommonSettings,
) -> Result<Box<dyn Source>, OpenError> {
    let tls = (server.tls == Some(true)).then(|| common.tls.client_config()).transpose()?;
    let redis = Redis { server: server.clone(), tls: tls.map(TlsConnector::from) };
    Ok(Box::new(RedisSource {
        pool: Pool::new(redis, server.connections, common.timeout),
        settings: settings.clone(),
    }))
}

struct RedisSource {
    pool: Pool<Redis>,
    settings: RedisSettings,
}

#[async_trait]
impl Source for RedisSource {
    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        let RedisSettings { layout, hash, command, .. } = &self.settings;
        let mut record = match command {
            Some(command) => self.run(command, facts).await?,
            None => self.go_auth_user(facts.name()).await?,
        };
        let Some(stored) = record.emqx_hash() else { return Ok(Finding::Ignore) };
        if *layout == Layout::Comqtt {
            record = layouts::comqtt_user(stored)?;
        }
        layouts::account(*layout, &record, hash, facts.identity)
    }

    async fn rules(&self, facts: &Facts<'_>) -> Result<Vec<RuleSettings>, SourceError> {
        let Some(command) = &self.settings.acl_command else { return self.go_auth_rules(facts).await };
        let hash = self.run(command, facts).await?;
        Ok(match self.settings.layout {
            Layout::Comqtt => comqtt_rules(
                hash.0.iter().map(|(filter, access)| (filter, String::from_utf8_lossy(access))),
                facts,
            )?,
            Layout::Emqx | Layout::GoAuth => layouts::emqx_fields(hash, facts)?,
        })
    }
}

impl RedisSource {
    /// Returns the fields that exist. A single value is named `password`.
    async fn run(&self, command: &RedisCommand, facts: &Facts<'_>) -> Result<Record, SourceError> {
        let words = command.fill(facts);
        let values = self.pool.ask(Cmd::new().arg(&words)).await?;
        match words.get(2..).unwrap_or_default() {
            _ if !command.reads_fields() => named(&["password"], values),
            [] => {
                let fields = values.chunks(2).map(|pair| match pair {
                    [Some(name), Some(value)] => Some((String::from_utf8(name.clone()).ok()?, value.clone())),
                    _ => None,
                });
                fields.collect::<Option<_>>().map(Record).ok_or_else(unexpected)
            }
            fields => named(fields, values),
        }
    }

    async fn go_auth_user(&self, name: &str) -> Result<Record, SourceError> {
        // Such a name would take another user's key for its hash, or the common sets for its own.
        if name == COMMON || name.contains(':') {
            return Ok(Record::default());
        }
        let mut user = named(&["password"], self.pool.ask(redis::cmd("GET").arg(name)).await?)?;
        if !user.0.is_empty()
            && self.pool.ask(redis::cmd("GET").arg(format!("{name}:su"))).await? == [Some("true".into())]
        {
            user.0.push(("is_superuser".into(), "true".into()));
        }
        Ok(user)
    }

    async fn go_auth_rules(&self, facts: &Facts<'_>) -> Result<Vec<RuleSettings>, SourceError> {
        let (name, mut rules) = (facts.name(), Vec::new());
        // A name from another login may be one that would read the keys of others.
        let name = if name.contains(':') { COMMON } else { name };
        for (action, _, sets) in GO_AUTH_ACTIONS {
            let keys: Vec<_> =
                sets.iter().flat_map(|set| [name, COMMON].map(|owner| format!("{owner}:{set}"))).collect();
            let members = self.pool.ask(redis::cmd("SUNION").arg(keys)).await?;
            rules.extend(layouts::go_auth_rules(
                action,
                members.iter().flatten().map(Vec::as_slice).collect(),
                facts,
            )?);
        }
        Ok(rules)
    }
}

/// The strings of an answer, with `None` for nil.
type Strings = Vec<Option<Vec<u8>>>;

fn named(names: &[impl ToString], values: Strings) -> Result<Record, SourceError> {
    if names.len() != values.len() {
        return Err(unexpected());
    }
    Ok(Record(
        names.iter().zip(values).filter_map(|(name, value)| Some((name.to_string(), value?))).collect(),
    ))
}

fn unexpected() -> SourceError {
    SourceError::BadAnswer("the answer does not fit the command".into())
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

struct Redis {
    server: ServerSettings,
    tls: Option<TlsConnector>,
}

#[async_trait]
impl Protocol for Redis {
    type Connection = Box<dyn Stream>;
    type Request = Cmd;
    type Reply = Strings;

    async fn connect(&self) -> Result<Box<dyn Stream>, SourceError> {
        let ServerSettings { user, password, database, .. } = &self.server;
        let mut stream = self.dial().await.map_err(|error| SourceError::unavailable(&error))?;
        let failed = |step, error| SourceError::Unavailable(format!("{step}: {error}"));
        if user.is_some() || password.is_some() {
            let password = password.as_ref().map_or("", |it| it.expose());
            send(&mut stream, redis::cmd("AUTH").arg(user).arg(password))
                .await
                .map_err(|it| failed("AUTH", it))?;
        }
        if database.as_ref().is_some_and(|it| it != "0") {
            send(&mut stream, redis::cmd("SELECT").arg(database)).await.map_err(|it| failed("SELECT", it))?;
        }
        Ok(stream)
    }

    async fn ping(&self, stream: &mut Box<dyn Stream>) -> bool {
        send(stream, &redis::cmd("PING")).await.is_ok()
    }

    async fn exchange(&self, stream: &mut Box<dyn Stream>, command: &Cmd) -> Result<Strings, SourceError> {
        let values = match send(stream, command).await? {
            Value::Array(values) => values,
            value => vec![value],
        };
        let strings = values.into_iter().map(|value| match value {
            Value::Nil => Ok(None),
            Value::BulkString(bytes) => Ok(Some(bytes)),
            _ => Err(unexpected()),
        });
        strings.collect()
    }
}

impl Redis {
    async fn dial(&self) -> std::io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect((self.server.host.as_str(), self.server.port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        let name = ServerName::try_from(self.server.host.clone()).map_err(std::io::Error::other)?;
        Ok(Box::new(tls.connect(name, stream).await?))
    }
}

async fn send(stream: &mut Box<dyn Stream>, command: &Cmd) -> Result<Value, SourceError> {
    let broken = |error: std::io::Error| SourceError::unavailable(&error);
    stream.write_all(&command.get_packed_command()).await.map_err(broken)?;
    stream.flush().await.map_err(broken)?;
    let mut answer = stream.take(ANSWER_BYTES_MAX as u64);
    let value = redis::parse_redis_value_async(&mut Default::default(), &mut answer).await;
    match value {
        Ok(Value::ServerError(error)) => Err(by_code(error.code())),
        Ok(value) => Ok(value),
        Err(_) if answer.limit() == 0 => Err(SourceError::BadAnswer("the answer has more than 1 MiB".into())),
        Err(error) if error.is_io_error() => Err(SourceError::unavailable(&error)),
        Err(_) => Err(SourceError::Unavailable("the answer is not in the protocol of Redis".into())),
    }
}

/// Describes a server's error without its text, which may quote the arguments of AUTH.
fn by_code(code: &str) -> SourceError {
    let meaning = match code {
        "WRONGTYPE" => return SourceError::BadAnswer("a key holds another kind of value (WRONGTYPE)".into()),
        "NOPERM" => {
            return SourceError::BadAnswer("the node may not use the command or the key (NOPERM)".into());
        }
        "NOAUTH" => "the server needs a password",
        "WRONGPASS" => "the server refuses the node's user or password",
        "MOVED" | "ASK" | "CROSSSLOT" | "CLUSTERDOWN" => "Redis Cluster is not supported",
        "LOADING" | "BUSY" | "MASTERDOWN" => "the server is not ready",
        "DENIED" => "the server is in protected mode",
        _ => return SourceError::Unavailable("the server refuses the command".into()),
    };
    SourceError::Unavailable(format!("{meaning} ({code})"))
}
