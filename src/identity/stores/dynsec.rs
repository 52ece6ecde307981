//! The file of mosquitto's dynamic security plugin, versions 2.0 and 2.1. Sans-io.
//!
//! A client's own roles decide first, then those of its groups, then `defaultACLAccess`. Roles and groups go by falling
//! priority and then by name. As in mosquitto, the first of two entries with one name counts, and a reference to a
//! missing one is skipped.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use flockmq_auth::{Action, Permission, RULES_MAX, RuleSettings, Scope};
use serde::Deserialize;

use crate::hashes::{HashError, HashScheme};
use crate::source::{Account, Finding, PasswordHash, Source, SourceError};
use crate::template::Facts;

/// Most rules of one client. A topic takes three: to publish, to subscribe and to receive.
const CLIENT_RULES_MAX: usize = 3 * RULES_MAX;

/// The clients, groups and roles of one file.
#[derive(Default)]
pub struct DynamicSecurity {
    clients: BTreeMap<String, Client>,
    /// The roles of each group.
    groups: BTreeMap<String, Vec<Ranked>>,
    roles: BTreeMap<String, Vec<RuleSettings>>,
    anonymous_group: Option<Ranked>,
    defaults: Vec<RuleSettings>,
}

struct Client {
    hash: Option<Arc<dyn PasswordHash>>,
    client_id: Option<String>,
    is_disabled: bool,
    roles: Vec<Ranked>,
    groups: Vec<Ranked>,
}

/// The priority and the name of a role or group, which sort in the order of their decisions.
type Ranked = (Reverse<i64>, String);

impl DynamicSecurity {
    /// Reads the text of a file.
    ///
    /// # Errors
    /// A sentence that names the place, and quotes no hash.
    pub fn parse(text: &str) -> Result<Self, String> {
        let file: FileJson = serde_json::from_str(text).map_err(|error| match error.is_data() {
            true => format!(
                "a field is missing or has the wrong type at line {} column {}",
                error.line(),
                error.column()
            ),
            false => error.to_string(),
        })?;
        let anonymous_group = file.anonymous_group.map(|name| (Reverse(0), name));
        let mut own = Self { anonymous_group, defaults: file.defaults.rules(), ..Self::default() };
        for role in file.roles {
            let rules = role.rules().map_err(|problem| format!("role {:?}: {problem}", role.rolename))?;
            own.roles.entry(role.rolename).or_insert(rules);
        }
        for client in file.clients {
            let hash = client.hash().map_err(|problem| format!("client {:?}: {problem}", client.username))?;
            own.clients.entry(client.username).or_insert(Client {
                hash,
                client_id: client.clientid,
                is_disabled: client.disabled,
                roles: ranked(client.roles),
                groups: Vec::new(),
            });
        }
        for group in file.groups {
            if own.groups.contains_key(&group.groupname) {
                continue;
            }
            for (priority, member) in ranked(group.clients) {
                if let Some(client) = own.clients.get_mut(&member) {
                    client.groups.push((priority, group.groupname.clone()));
                }
            }
            own.groups.insert(group.groupname, ranked(group.roles));
        }
        own.clients.values_mut().for_each(|client| client.groups.sort());
        Ok(own)
    }
}

#[async_trait]
impl Source for DynamicSecurity {
    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        Ok(match self.screen(facts).await? {
            Finding::Account(Account { hash: None, .. }) => Finding::Deny("the user has no password".into()),
            finding => finding,
        })
    }

    /// A device with a certificate needs no password.
    async fn screen(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        Ok(match self.clients.get(facts.name()) {
            None => Finding::Ignore,
            Some(Client { is_disabled: true, .. }) => Finding::Deny("the user is disabled".into()),
            Some(Client { client_id: Some(id), .. }) if id != facts.login.client_id.as_str() => {
                Finding::Deny("the user is bound to another client ID".into())
            }
            Some(Client { hash, groups, .. }) => {
                let groups = groups.iter().map(|(_, name)| name.as_str().into()).collect();
                Finding::Account(Account { hash: hash.clone(), groups, ..Account::default() })
            }
        })
    }

    async fn rules(&self, facts: &Facts<'_>) -> Result<Vec<RuleSettings>, SourceError> {
        let (roles, groups) = match self.clients.get(facts.name()) {
            _ if facts.name().is_empty() => (&[][..], self.anonymous_group.as_slice()),
            Some(client) => (&client.roles[..], &client.groups[..]),
            None => return Ok(Vec::new()),
        };
        let of_groups = groups.iter().filter_map(|(_, group)| self.groups.get(group)).flatten();
        let mut seen = BTreeSet::new();
        let roles = roles.iter().chain(of_groups).map(|(_, role)| role).filter(|role| seen.insert(*role));
        let rules = roles.filter_map(|role| self.roles.get(role)).flatten();
        let mut rules: Vec<_> = rules.take(CLIENT_RULES_MAX + 1).cloned().collect();
        if CLIENT_RULES_MAX < rules.len() {
            return Err(SourceError::BadAnswer(format!("the client has more than {CLIENT_RULES_MAX} rules")));
        }
        rules.extend_from_slice(&self.defaults);
        Ok(rules)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct FileJson {
    #[serde(rename = "defaultACLAccess")]
    defaults: DefaultsJson,
    clients: Vec<ClientJson>,
    groups: Vec<GroupJson>,
    roles: Vec<RoleJson>,
    anonymous_group: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DefaultsJson {
    publish_client_send: bool,
    publish_client_receive: bool,
    subscribe: bool,
}

#[derive(Deserialize)]
struct ClientJson {
    username: String,
    clientid: Option<String>,
    #[serde(default)]
    disabled: bool,
    /// The whole hash, since 2.1.
    encoded_password: Option<String>,
    password: Option<String>,
    salt: Option<String>,
    iterations: Option<u64>,
    #[serde(default)]
    roles: Vec<ReferenceJson>,
}

#[derive(Deserialize)]
struct GroupJson {
    groupname: String,
    #[serde(default)]
    roles: Vec<ReferenceJson>,
    #[serde(default)]
    clients: Vec<ReferenceJson>,
}

#[derive(Deserialize)]
struct ReferenceJson {
    #[serde(rename = "rolename", alias = "username")]
    name: String,
    priority: Option<i64>,
}

#[derive(Deserialize)]
struct RoleJson {
    rolename: String,
    allowwildcardsubs: Option<bool>,
    #[serde(default)]
    acls: Vec<AclJson>,
}

#[derive(Deserialize)]
struct AclJson {
    acltype: String,
    topic: String,
    #[serde(default)]
    priority: i64,
    #[serde(default)]
    allow: bool,
}

impl DefaultsJson {
    fn rules(&self) -> Vec<RuleSettings> {
        vec![
            // No default opens these topics.
            RuleSettings { topics: Vec::from_iter(Scope::literal("$CONTROL/#")), ..rule(false, Action::All) },
            rule(self.publish_client_send, Action::Publish),
            rule(self.subscribe, Action::SubscribeOnly),
            rule(self.publish_client_receive, Action::Receive),
        ]
    }
}

impl ClientJson {
    fn hash(&self) -> Result<Option<Arc<dyn PasswordHash>>, HashError> {
        let text = match (&self.encoded_password, self.iterations, &self.salt, &self.password) {
            (Some(whole), ..) => whole.clone(),
            (None, Some(iterations), Some(salt), Some(key)) => format!("$7${iterations}${salt}${key}"),
            _ => return Ok(None),
        };
        Ok(Some(Arc::new(HashScheme::Auto.read(text.as_bytes(), &[])?)))
    }
}

impl RoleJson {
    fn rules(&self) -> Result<Vec<RuleSettings>, String> {
        let mut rules = Vec::new();
        for acl in &self.acls {
            let (action, is_literal) = match acl.acltype.to_ascii_lowercase().as_str() {
                "publishclientsend" => (Action::Publish, false),
                "publishclientreceive" => (Action::Receive, false),
                "subscribepattern" => (Action::SubscribeOnly, false),
                "subscribeliteral" => (Action::SubscribeOnly, true),
                "unsubscribepattern" | "unsubscribeliteral" => continue,
                _ => return Err(format!("the acltype {:?} is unknown", acl.acltype)),
            };
            let invalid = |error| format!("topic {:?}: {error}", acl.topic);
            let mut rule = rule(acl.allow, action);
            match is_literal {
                true => rule.topics_eq.push(Scope::literal(&acl.topic).map_err(invalid)?),
                false => rule.topics.push(Scope::with_names(&acl.topic).map_err(invalid)?),
            }
            // Within a role, literal filters decide before patterns of any priority.
            rules.push((Reverse((is_literal, acl.priority)), rule));
        }
        rules.sort_by_key(|(rank, _)| *rank);
        let no_wildcards =
            (self.allowwildcardsubs == Some(false)).then(|| rule(false, Action::SubscribeWildcard));
        Ok(no_wildcards.into_iter().chain(rules.into_iter().map(|(_, rule)| rule)).collect())
    }
}

fn rule(allows: bool, action: Action) -> RuleSettings {
    RuleSettings { action, ..RuleSettings::new(if allows { Permission::Allow } else { Permission::Deny }) }
}

fn ranked(references: Vec<ReferenceJson>) -> Vec<Ranked> {
    let mut ranked: Vec<Ranked> =
        references.into_iter().map(|it| (Reverse(it.priority.unwrap_or(-1)), it.name)).collect();
    ranked.sort();
    ranked
}
