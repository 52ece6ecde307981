//! The source that PostgreSQL and MySQL share: the queries that make a login and a list of rules.

use async_trait::async_trait;
use flockmq_auth::{Permission, RuleSettings};

use super::pool::{Pool, Protocol};
use crate::CommonSettings;
use crate::source::{Finding, Source, SourceError};
use crate::stores::layouts::{self, GO_AUTH_ACTIONS, Layout, Rows};
use crate::stores::{ServerKind, ServerSettings, SqlQuery, SqlSettings};
use crate::template::{Facts, Placeholder};

/// SQL with the values of its parameters.
pub(super) struct BoundQuery {
    pub(super) text: String,
    pub(super) values: Vec<(Placeholder, String)>,
}

/// The rows, or `None` if a value does not fit its column, as a name that is no number.
pub(super) type SqlReply = Option<Rows>;

/// The marker of a parameter in PostgreSQL.
pub(super) fn postgres_marker(index: usize) -> String {
    format!("${}", index + 1)
}

struct SqlSource<P: Protocol> {
    pool: Pool<P>,
    is_mysql: bool,
    settings: SqlSettings,
}

pub(super) fn open(
    protocol: impl Protocol<Request = BoundQuery, Reply = SqlReply>,
    server: &ServerSettings,
    settings: &SqlSettings,
    common: &CommonSettings,
) -> Box<dyn Source> {
    let pool = Pool::new(protocol, server.connections, common.timeout);
    Box::new(SqlSource { pool, is_mysql: server.kind == ServerKind::MySql, settings: settings.clone() })
}

#[async_trait]
impl<P: Protocol<Request = BoundQuery, Reply = SqlReply>> Source for SqlSource<P> {
    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        let SqlSettings { layout, hash, query: Some(query), .. } = &self.settings else {
            return Ok(Finding::Ignore);
        };
        let mut rows = self.run(query, facts, None).await?.unwrap_or_default();
        let Some(found) = rows.records().first() else { return Ok(Finding::Ignore) };
        let name = facts.identity.placeholder();
        // MySQL's usual collations ignore case, accents and trailing blanks, which would evade a ban by name.
        if self.is_mysql && found.named(name.name()).is_none() {
            rows = self.run(query, facts, Some(name)).await?.unwrap_or_default();
        }
        let Some(found) = rows.records().first() else {
            return Ok(Finding::Deny(format!(
                "the name is stored with a different spelling: to accept it, also select the column {}",
                name.name()
            )));
        };
        let mut finding = layouts::account(*layout, found, hash, facts.identity)?;
        if let Finding::Account(account) = &mut finding {
            let user_name = account.user.as_deref().unwrap_or(facts.name());
            account.is_superuser |= self.is_superuser(&Facts { user_name, ..*facts }).await?;
        }
        Ok(finding)
    }

    async fn rules(&self, facts: &Facts<'_>) -> Result<Vec<RuleSettings>, SourceError> {
        let Some(query) = &self.settings.acl_query else { return Ok(Vec::new()) };
        if self.settings.query.is_none() && self.is_superuser(facts).await? {
            return Ok(vec![RuleSettings::new(Permission::Allow)]);
        }
        Ok(match self.settings.layout {
            Layout::Emqx => layouts::emqx_rows(self.rule_rows(query, facts).await?.records(), facts)?,
            Layout::Comqtt => layouts::comqtt_rows(self.rule_rows(query, facts).await?.records(), facts)?,
            Layout::GoAuth => {
                let mut rules = Vec::new();
                for (action, access, _) in GO_AUTH_ACTIONS {
                    let rows = self.rule_rows(query, &Facts { access: Some(access), ..*facts }).await?;
                    let filters = rows.records().iter().map(|row| row.at(0).unwrap_or_default());
                    rules.extend(layouts::go_auth_rules(action, filters.collect(), facts)?);
                }
                rules
            }
        })
    }
}

impl<P: Protocol<Request = BoundQuery, Reply = SqlReply>> SqlSource<P> {
    async fn is_superuser(&self, facts: &Facts<'_>) -> Result<bool, SourceError> {
        let Some(query) = &self.settings.superuser_query else { return Ok(false) };
        let rows = self.run(query, facts, None).await?.unwrap_or_default();
        Ok(rows.records().first().and_then(|row| row.at(0)).is_some_and(layouts::is_true))
    }

    /// Fails on a value that does not fit, because other conditions of the query might have found a denial.
    async fn rule_rows(&self, query: &SqlQuery, facts: &Facts<'_>) -> Result<Rows, SourceError> {
        let rows = self.run(query, facts, None).await?;
        rows.ok_or_else(|| {
            SourceError::BadAnswer("a value in acl_query does not fit the type of its column".into())
        })
    }

    /// Runs a query. MySQL compares the value of `exact` byte by byte.
    async fn run(
        &self,
        query: &SqlQuery,
        facts: &Facts<'_>,
        exact: Option<Placeholder>,
    ) -> Result<SqlReply, SourceError> {
        let text = query.text(|index| match self.is_mysql {
            true if exact == Some(query.parameters()[index]) => "CAST(? AS BINARY)".to_owned(),
            true => "?".to_owned(),
            false => postgres_marker(index),
        });
        let values = query.parameters().iter().map(|it| (*it, facts.value(*it).into_owned())).collect();
        self.pool.ask(&BoundQuery { text, values }).await
    }
}
