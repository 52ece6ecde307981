//! The source `redis`.

use async_trait::async_trait;
use flockmq_auth::RuleSettings;
use flockmq_databases::redis::{Cmd, RedisConnection, RedisConnector, RedisFailure, Value, cmd};

use super::pool::{Pool, Protocol};
use super::{too_large, unusable};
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
    let redis = RedisConnector::new(server, common.timeout, ANSWER_BYTES_MAX as u64).map_err(unusable)?;
    Ok(Box::new(RedisSource {
        pool: Pool::new(redis, server.connections, common.timeout),
        settings: settings.clone(),
    }))
}

struct RedisSource {
    pool: Pool<RedisConnector>,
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
        let mut user = named(&["password"], self.pool.ask(cmd("GET").arg(name)).await?)?;
        if !user.0.is_empty()
            && self.pool.ask(cmd("GET").arg(format!("{name}:su"))).await? == [Some("true".into())]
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
            let members = self.pool.ask(cmd("SUNION").arg(keys)).await?;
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
    SourceError::BadAnswer("the response does not match the command".into())
}

#[async_trait]
impl Protocol for RedisConnector {
    type Connection = RedisConnection;
    type Request = Cmd;
    type Reply = Strings;

    async fn connect(&self) -> Result<RedisConnection, SourceError> {
        RedisConnector::connect(self).await.map_err(|failure| SourceError::Unavailable(failure.to_string()))
    }

    async fn ping(&self, connection: &mut RedisConnection) -> bool {
        connection.ask(&cmd("PING")).await.is_ok()
    }

    async fn exchange(
        &self,
        connection: &mut RedisConnection,
        command: &Cmd,
    ) -> Result<Strings, SourceError> {
        let values = match connection.ask(command).await.map_err(failed)? {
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

/// Tells the failures for one user from those for all.
fn failed(failure: RedisFailure) -> SourceError {
    match failure {
        RedisFailure::TooLarge(_) => too_large(),
        RedisFailure::Refused { code, .. } if code == "WRONGTYPE" => {
            SourceError::BadAnswer("a key holds another kind of value (WRONGTYPE)".into())
        }
        RedisFailure::Refused { code, .. } if code == "NOPERM" => {
            SourceError::BadAnswer("the node may not use the command or the key (NOPERM)".into())
        }
        failure => SourceError::Unavailable(failure.to_string()),
    }
}
