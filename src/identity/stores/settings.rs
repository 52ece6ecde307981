//! The settings of the sources that ask a database or a directory.

use super::ServerSettings;
use super::layouts::Layout;
use super::redis_command::RedisCommand;
use super::sql_query::SqlQuery;
use crate::CommonSettings;
use crate::hashes::HashScheme;
use crate::source::{Duties, OpenError, Source, SourceType};
use crate::template::{Placeholders, Template};

/// A source of the type `postgres`, `mysql`, `redis` or `ldap`.
#[derive(Clone, Debug)]
pub struct StoreSettings {
    /// The server and the node's account.
    pub server: ServerSettings,
    /// The requests, which suit the server's kind.
    pub requests: Requests,
}

/// The requests of one type of source.
#[derive(Clone, Debug)]
pub enum Requests {
    /// For PostgreSQL or MySQL.
    Sql(SqlSettings),
    /// For Redis.
    Redis(RedisSettings),
    /// For a directory.
    Ldap(LdapSettings),
}

/// The queries of an SQL source.
#[derive(Clone, Debug)]
pub struct SqlSettings {
    /// The meaning of the columns.
    pub layout: Layout,
    /// The kind of the stored hashes.
    pub hash: HashScheme,
    /// Finds a user.
    pub query: Option<SqlQuery>,
    /// Finds a client's rules.
    pub acl_query: Option<SqlQuery>,
    /// Tells whether a user is a superuser.
    pub superuser_query: Option<SqlQuery>,
}

/// The commands of a Redis source. The layout `go-auth` has fixed ones.
#[derive(Clone, Debug)]
pub struct RedisSettings {
    /// The meaning of the values.
    pub layout: Layout,
    /// The kind of the stored hashes.
    pub hash: HashScheme,
    /// Finds a user.
    pub command: Option<RedisCommand>,
    /// Finds a client's rules.
    pub acl_command: Option<RedisCommand>,
}

/// The search of an LDAP source.
#[derive(Clone, Debug)]
pub struct LdapSettings {
    /// Whether a plain connection changes to TLS before the first bind.
    pub starttls: bool,
    /// The root of the subtree with the users.
    pub base_dn: Template,
    /// Finds one user.
    pub filter: Template,
    /// The attributes that may have the user's name. The first that the entry has counts.
    pub user_attributes: Vec<String>,
    /// The attribute that lists the user's groups.
    pub groups_attribute: String,
}

impl SourceType for StoreSettings {
    fn duties(&self) -> Duties {
        let (logs_in, lists_rules, placeholders) = match &self.requests {
            Requests::Sql(SqlSettings { query, acl_query, superuser_query, .. }) => {
                let parameters =
                    [query, acl_query, superuser_query].into_iter().flatten().flat_map(SqlQuery::parameters);
                (
                    query.is_some(),
                    acl_query.is_some(),
                    parameters.copied().fold(Placeholders::NONE, Placeholders::with),
                )
            }
            Requests::Redis(RedisSettings { layout: Layout::GoAuth, .. }) => (true, true, Placeholders::NONE),
            Requests::Redis(RedisSettings { command, acl_command, .. }) => {
                let arguments =
                    [command, acl_command].into_iter().flatten().flat_map(RedisCommand::arguments);
                (command.is_some(), acl_command.is_some(), arguments.collect())
            }
            Requests::Ldap(ldap) => (true, false, ldap.base_dn.placeholders() | ldap.filter.placeholders()),
        };
        Duties { logs_in, looks_up: logs_in, lists_rules, placeholders, ..Duties::default() }
    }

    fn location(&self) -> String {
        self.server.to_string()
    }

    fn open(&self, common: &CommonSettings) -> Result<Box<dyn Source>, OpenError> {
        #[cfg(any(feature = "ldap", feature = "mysql", feature = "postgres", feature = "redis"))]
        if let Some(source) = super::clients::open(self, common) {
            return source;
        }
        Err(OpenError(format!("this binary was built without the feature {}", common.type_name)))
    }
}
