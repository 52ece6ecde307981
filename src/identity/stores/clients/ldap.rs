//! The source `ldap`: searches for the user's entry, and binds as it to check the password.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_databases::Allowance;
use flockmq_runtime::net::http_client::dial_tcp;
use flockmq_runtime::net::{Stream, dial_tls};
use flockmq_runtime::secret::ServerPassword;
use flockmq_runtime::tasks::spawn_for_library;
use futures_util::FutureExt as _;
use ldap3::{Ldap, LdapError, LdapResult, Scope, SearchEntry, SearchOptions, SearchResult};
use rustls::ClientConfig;
use tokio_util::task::AbortOnDropHandle;

use super::pool::{Pool, Protocol};
use super::{WIRE_BYTES_MAX, ldap_relay, too_large};
use crate::source::{ANSWER_BYTES_MAX, Account, Finding, OpenError, Source, SourceError};
use crate::stores::{LdapSettings, ServerSettings};
use crate::template::{Facts, Piece, Placeholders};
use crate::{CommonSettings, Secret};

// The result codes of RFC 4511.
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_DN_SYNTAX: u32 = 34;
const INVALID_CREDENTIALS: u32 = 49;
/// The further codes with which servers refuse an account that is locked, expired or without a password.
const ACCOUNT_REFUSALS: [u32; 4] = [19, 48, 50, 53];

pub(super) fn open(
    server: &ServerSettings,
    settings: &LdapSettings,
    common: &CommonSettings,
) -> Result<Box<dyn Source>, OpenError> {
    let sample = settings.filter.pieces().iter().map(|piece| match piece {
        Piece::Text(text) => &**text,
        // An escape is valid only where a value stands.
        Piece::Value(_) => r"\2a",
    });
    ldap3::parse_filter(sample.collect::<String>())
        .map_err(|()| OpenError("filter is not an LDAP filter such as (uid=${username})".into()))?;
    let tls =
        (server.tls == Some(true) || settings.starttls).then(|| common.tls.client_config()).transpose()?;
    let directory = Directory {
        server: server.clone(),
        password: ServerPassword::new(server.password.clone()),
        settings: settings.clone(),
        tls,
        timeout: common.timeout,
    };
    Ok(Box::new(LdapSource {
        pool: Pool::new(directory, server.connections, common.timeout),
        settings: settings.clone(),
    }))
}

struct LdapSource {
    pool: Pool<Directory>,
    settings: LdapSettings,
}

struct UserSearch {
    base_dn: String,
    filter: String,
    /// The password to check; `None` only finds the user.
    password: Option<Secret>,
}

#[async_trait]
impl Source for LdapSource {
    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        self.find(facts, Some(Secret::new(str::from_utf8(facts.password()).unwrap_or_default()))).await
    }

    async fn look_up(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        self.find(facts, None).await
    }
}

impl LdapSource {
    async fn find(&self, facts: &Facts<'_>, password: Option<Secret>) -> Result<Finding, SourceError> {
        let search = UserSearch {
            base_dn: self.settings.base_dn.fill_escaped(facts, |it| ldap3::dn_escape(it).into_owned()),
            filter: self.settings.filter.fill_escaped(facts, |it| ldap3::ldap_escape(it).into_owned()),
            password,
        };
        // The library panics on a malformed answer. The pool has given up that connection by then.
        let finding = AssertUnwindSafe(self.pool.ask(&search)).catch_unwind().await;
        finding.unwrap_or_else(|_| Err(SourceError::Unavailable("the response is not valid LDAP".into())))
    }
}

struct Directory {
    server: ServerSettings,
    password: ServerPassword,
    settings: LdapSettings,
    tls: Option<Arc<ClientConfig>>,
    timeout: Duration,
}

struct LdapConnection {
    ldap: Ldap,
    /// Whether the connection has the node's own rights. A client's bind ends them, even if it fails.
    is_bound_as_node: bool,
    allowance: Allowance,
    _driver: AbortOnDropHandle<()>,
}

#[async_trait]
impl Protocol for Directory {
    type Connection = LdapConnection;
    type Request = UserSearch;
    type Reply = Finding;

    async fn connect(&self) -> Result<LdapConnection, SourceError> {
        let unreached = |cause: String| SourceError::Unavailable(format!("connecting failed: {cause}"));
        let (address, allowance) = (self.server.to_string(), Allowance::new(WIRE_BYTES_MAX));
        let mut socket = dial_tcp(&address, self.timeout).await.map_err(unreached)?;
        if self.settings.starttls {
            ldap_relay::start_tls(allowance.meter(&mut socket)).await.map_err(failed("StartTLS"))?;
        }
        let stream: Box<dyn Stream> = match self.tls.clone() {
            Some(tls) => {
                Box::new(dial_tls(tls, &address, socket).await.map_err(|it| unreached(it.to_string()))?)
            }
            None => Box::new(socket),
        };
        let (ldap, driver) = ldap_relay::open(allowance.meter(stream)).await.map_err(failed("connecting"))?;
        let _driver = AbortOnDropHandle::new(spawn_for_library(driver));
        Ok(LdapConnection { ldap, is_bound_as_node: false, allowance, _driver })
    }

    async fn ping(&self, connection: &mut LdapConnection) -> bool {
        connection.allowance.renew(WIRE_BYTES_MAX);
        self.bind_as_node(connection).await.is_ok()
    }

    async fn exchange(
        &self,
        connection: &mut LdapConnection,
        search: &UserSearch,
    ) -> Result<Finding, SourceError> {
        connection.allowance.renew(WIRE_BYTES_MAX);
        let finding = self.find(connection, search).await;
        finding.map_err(|error| if connection.allowance.is_used_up() { too_large() } else { error })
    }
}

impl Directory {
    async fn find(
        &self,
        connection: &mut LdapConnection,
        search: &UserSearch,
    ) -> Result<Finding, SourceError> {
        if !connection.is_bound_as_node {
            self.bind_as_node(connection).await?;
        }
        let LdapSettings { user_attributes, groups_attribute, base_dn, .. } = &self.settings;
        let attributes: Vec<String> = user_attributes.iter().chain([groups_attribute]).cloned().collect();
        let ldap = connection.ldap.with_search_options(SearchOptions::new().sizelimit(2));
        let found = ldap.search(&search.base_dn, Scope::Subtree, &search.filter, attributes).await;
        let SearchResult(mut entries, result) = found.map_err(failed("the search"))?;
        let entry = match (result.rc, entries.pop()) {
            (SUCCESS, Some(entry)) if entries.is_empty() => SearchEntry::construct(entry),
            (SUCCESS, None) => return Ok(Finding::Ignore),
            (SUCCESS | SIZE_LIMIT_EXCEEDED, _) => {
                return Ok(Finding::Deny("the filter finds several entries".into()));
            }
            (NO_SUCH_OBJECT | INVALID_DN_SYNTAX, _) if base_dn.placeholders() != Placeholders::NONE => {
                return Ok(Finding::Ignore);
            }
            _ => return Err(failed("the search")(result.into())),
        };
        if let Some(password) = &search.password
            && let Some(cause) = connection.refusal(&entry.dn, password.expose()).await?
        {
            return Ok(Finding::Deny(cause));
        }
        self.account(&entry).map(Finding::Account)
    }

    async fn bind_as_node(&self, connection: &mut LdapConnection) -> Result<(), SourceError> {
        let dn = self.server.user.as_deref().unwrap_or_default();
        let password = self.password.first();
        let mut result = connection.ldap.simple_bind(dn, password).await;
        if result.as_ref().is_ok_and(|it| it.rc == INVALID_CREDENTIALS)
            && let Some(other) = self.password.after(password)
        {
            result = connection.ldap.simple_bind(dn, other).await;
        }
        result.and_then(LdapResult::success).map_err(failed("the bind as bind_dn"))?;
        connection.is_bound_as_node = true;
        Ok(())
    }

    fn account(&self, entry: &SearchEntry) -> Result<Account, SourceError> {
        let values = |name: &str| {
            let found = entry.attrs.iter().find(|(own, _)| own.eq_ignore_ascii_case(name));
            found.map_or(&[][..], |(_, values)| values)
        };
        let names = &self.settings.user_attributes;
        let Some(user) = names.iter().find_map(|name| values(name).iter().find(|it| !it.is_empty())) else {
            return Err(SourceError::BadAnswer(format!(
                "the entry has no {}: set user_attribute",
                names.join(" or ")
            )));
        };
        let dns = values(&self.settings.groups_attribute);
        // Active Directory renames an attribute of which it sends only a part.
        let is_partial = entry.attrs.keys().any(|name| name.contains(";range="));
        if is_partial || ANSWER_BYTES_MAX < dns.iter().map(String::len).sum() {
            return Err(SourceError::BadAnswer("the entry has too many groups".into()));
        }
        let mut groups: Vec<Box<str>> =
            dns.iter().flat_map(|dn| [Some(dn.as_str().into()), first_value(dn)]).flatten().collect();
        groups.sort_unstable();
        Ok(Account { user: Some(user.clone()), groups, ..Account::default() })
    }
}

impl LdapConnection {
    /// Binds as a user, and returns the cause if that is refused.
    async fn refusal(&mut self, dn: &str, password: &str) -> Result<Option<String>, SourceError> {
        // Such a bind is anonymous, and may succeed (RFC 4513 section 5.1). Some servers end a password at a NUL.
        if dn.is_empty() || password.is_empty() || password.contains('\0') {
            return Ok(Some("the password is empty or is not text".into()));
        }
        self.is_bound_as_node = false;
        let result = self.ldap.simple_bind(dn, password).await.map_err(failed("the user's bind"))?;
        match result.rc {
            SUCCESS => Ok(None),
            INVALID_CREDENTIALS => Ok(Some("the password is wrong".into())),
            code if ACCOUNT_REFUSALS.contains(&code) => {
                Ok(Some(format!("the account is refused with result code {code}")))
            }
            _ => Err(failed("the user's bind")(result.into())),
        }
    }
}

/// Describes an error without the server's own words.
fn failed(step: &str) -> impl Fn(LdapError) -> SourceError {
    move |error| {
        let cause = match error {
            LdapError::LdapResult { result } => {
                // The library prints the code and its name before the first comma.
                result.to_string().split(',').next().unwrap_or_default().to_owned()
            }
            LdapError::OpSend { .. } | LdapError::ResultRecv { .. } | LdapError::EndOfStream => {
                "the connection was closed, or the response is not valid LDAP".to_owned()
            }
            LdapError::FilterParsing => {
                return SourceError::BadAnswer("an empty value makes the filter invalid".into());
            }
            error => error.to_string(),
        };
        SourceError::Unavailable(format!("{step} failed: {cause}"))
    }
}

/// The value of the first part of a DN without the escapes of RFC 4514: `ops` for `cn=ops,dc=org`.
fn first_value(dn: &str) -> Option<Box<str>> {
    let (mut value, mut rest) = (Vec::new(), dn.split_once('=')?.1.as_bytes());
    loop {
        let (byte, length) = match rest {
            [] | [b',' | b'+', ..] => return String::from_utf8(value).ok().map(Box::from),
            [b'\\', high, _, ..] if high.is_ascii_hexdigit() => {
                (u8::from_str_radix(str::from_utf8(&rest[1..3]).ok()?, 16).ok()?, 3)
            }
            [b'\\', byte, ..] => (*byte, 2),
            [byte, ..] => (*byte, 1),
        };
        value.push(byte);
        rest = &rest[length..];
    }
}

#[cfg(test)]
mod tests {
    use super::first_value;

    #[test]
    fn an_escaped_comma_belongs_to_the_name_of_a_group() {
        for dn in [r"CN=ops\, Köln,DC=org", r"cn=ops\2C K\C3\B6ln,dc=org"] {
            assert_eq!(first_value(dn).as_deref(), Some("ops, Köln"));
        }
        assert_eq!(first_value("ops"), None);
    }
}
