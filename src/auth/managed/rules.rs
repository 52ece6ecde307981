//! The access rules of the API.

use std::fmt;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::network::parse_network;
use crate::rules::{Action, Permission, RuleSettings};

/// Longest rule as JSON, in bytes.
const TEXT_BYTES_MAX: usize = 8 << 10;
const PRIORITY_DEFAULT: u16 = 100;

/// The name of a rule: 8 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId(pub u32);

/// A rule with its priority.
type Ranked = (u16, RuleSettings);

impl fmt::Display for RuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for RuleId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = u32::from_str_radix(text, 16).ok().map(Self);
        id.filter(|id| id.to_string() == text).ok_or("a rule's id must be 8 lower-case hexadecimal digits")
    }
}

/// The effect of a matching rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RulePermission {
    /// The action is allowed.
    Allow,
    /// The action is denied.
    Deny,
}

/// The kind of action that a rule applies to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RuleAction {
    /// Publishing and subscribing.
    #[default]
    All,
    /// PUBLISH, and the Will of a CONNECT.
    Publish,
    /// SUBSCRIBE.
    Subscribe,
}

/// An access rule. The conditions are those of `[[auth.rule]]`, and an empty list matches everything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ManagedRule {
    /// The place among the rules: lower numbers are checked first, and of equal ones the one added first. Default 100.
    #[serde(default = "priority_default")]
    #[schema(maximum = 65535)]
    pub priority: u16,
    /// The effect.
    pub permission: RulePermission,
    /// The kind of action.
    #[serde(default)]
    pub action: RuleAction,
    /// Authenticated user names, in which `*` matches any text.
    #[serde(default)]
    pub user: Vec<String>,
    /// Client Identifiers, in which `*` matches any text.
    #[serde(default)]
    pub client_id: Vec<String>,
    /// Addresses or networks of clients.
    #[serde(default)]
    pub address: Vec<String>,
    /// Topic Filters, with `%u` for the user name and `%c` for the Client Identifier.
    #[serde(default)]
    pub topic: Vec<String>,
    /// Topic Filters that are compared as text.
    #[serde(default)]
    pub topic_eq: Vec<String>,
    /// QoS levels, 0 to 2.
    #[serde(default)]
    #[schema(value_type = Vec<u32>)]
    pub qos: Vec<u8>,
    /// The RETAIN flag of a publish.
    #[serde(default)]
    pub retain: Option<bool>,
    /// A note for other operators.
    #[serde(default)]
    pub comment: String,
}

fn priority_default() -> u16 {
    PRIORITY_DEFAULT
}

impl ManagedRule {
    /// The rule in the text of an entry, for a listing. A rule that this release cannot read is shown as a denial
    /// with a comment, so that its id can be found.
    #[must_use]
    pub fn shown(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_else(|_| Self::unreadable(text))
    }

    pub(super) fn unreadable(text: &str) -> Self {
        let comment = format!("a rule of a later release, which this node cannot read: {text}");
        Self { priority: 0, comment, ..Self::new(RulePermission::Deny) }
    }

    /// Creates a rule that matches everything.
    pub(super) fn new(permission: RulePermission) -> Self {
        Self {
            priority: PRIORITY_DEFAULT,
            permission,
            action: RuleAction::All,
            user: Vec::new(),
            client_id: Vec::new(),
            address: Vec::new(),
            topic: Vec::new(),
            topic_eq: Vec::new(),
            qos: Vec::new(),
            retain: None,
            comment: String::new(),
        }
    }

    /// Checks a new rule and returns the text of its entry.
    ///
    /// # Errors
    /// The field that is wrong, and its problem.
    pub fn text(&self) -> Result<String, String> {
        let settings = self.new_settings()?;
        if self.retain.is_some() && self.action != RuleAction::Publish {
            return Err("retain applies only to publishing: the rule needs the action publish".to_owned());
        }
        // A node of release 0.2.0 cannot read a rule with an IPv4-mapped address, and would deny everything.
        let mut addresses = self.address.iter().zip(&settings.addresses);
        if let Some((text, plain)) = addresses.find(|(text, it)| it.addr().is_ipv4() && text.contains(':')) {
            return Err(format!("address {text:?}: write it without the prefix ::ffff:, as {plain}"));
        }
        let text = serde_json::to_string(self).map_err(|error| error.to_string())?;
        if TEXT_BYTES_MAX < text.len() {
            return Err(format!("the rule has more than {TEXT_BYTES_MAX} bytes: split it"));
        }
        Ok(text)
    }

    /// The priority and the rule in force for the text of an entry.
    ///
    /// # Errors
    /// This release cannot read the rule. The error has the substitute that fails closed: none for a rule that
    /// allows, and otherwise one that denies everything.
    pub fn compile(text: &str) -> Result<Ranked, Option<Box<Ranked>>> {
        let rule = serde_json::from_str::<Self>(text)
            .ok()
            .and_then(|rule| Some((rule.priority, rule.settings().ok()?)));
        rule.ok_or_else(|| {
            let fields: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
            let priority = fields["priority"].as_u64().and_then(|it| it.try_into().ok()).unwrap_or(0);
            (fields["permission"] != "allow")
                .then(|| Box::new((priority, RuleSettings::new(Permission::Deny))))
        })
    }

    /// Whether the rule depends on the client's user name.
    #[must_use]
    pub fn asks_for_user(&self) -> bool {
        let in_topics = |it: RuleSettings| it.topics.iter().chain(&it.topics_eq).any(|it| it.asks_for_user());
        !self.user.is_empty() || self.settings().is_ok_and(in_topics)
    }

    /// Compiles a rule that is not stored yet, and so can be refused for a misspelt placeholder.
    pub(super) fn new_settings(&self) -> Result<RuleSettings, String> {
        let settings = self.settings()?;
        if settings.topics.iter().chain(&settings.topics_eq).any(|it| it.has_unknown_gap()) {
            return Err("topic: the only placeholders are %c, %u, ${clientid} and ${username}".to_owned());
        }
        Ok(settings)
    }

    pub(super) fn settings(&self) -> Result<RuleSettings, String> {
        if self.qos.iter().any(|qos| 2 < *qos) {
            return Err("qos: a level must be 0, 1 or 2".to_owned());
        }
        Ok(RuleSettings {
            permission: match self.permission {
                RulePermission::Allow => Permission::Allow,
                RulePermission::Deny => Permission::Deny,
            },
            action: match self.action {
                RuleAction::All => Action::All,
                RuleAction::Publish => Action::Publish,
                RuleAction::Subscribe => Action::Subscribe,
            },
            users: each("user", &self.user, RuleSettings::name)?,
            groups: Vec::new(),
            client_ids: each("client_id", &self.client_id, RuleSettings::name)?,
            addresses: each("address", &self.address, network)?,
            topics: each("topic", &self.topic, RuleSettings::topic)?,
            topics_eq: each("topic_eq", &self.topic_eq, RuleSettings::topic)?,
            qos: self.qos.clone(),
            retain: self.retain,
        })
    }
}

fn each<T, E: fmt::Display>(
    field: &str,
    texts: &[String],
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, String> {
    // Collecting results would reserve room for four, in each of several hundred thousand rules.
    let mut parsed = Vec::with_capacity(texts.len());
    for text in texts {
        parsed.push(parse(text).map_err(|error| format!("{field} {text:?}: {error}"))?);
    }
    Ok(parsed)
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    parse_network(text).ok_or("expected an address, or a network such as 10.0.0.0/8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_of_a_later_release_fails_closed() {
        let compile = |permission: &str| {
            ManagedRule::compile(&format!(r#"{{"priority":7,"permission":"{permission}","weekday":1}}"#))
        };
        assert_eq!(compile("allow"), Err(None));
        assert_eq!(compile("deny"), Err(Some(Box::new((7, RuleSettings::new(Permission::Deny))))));
    }
}
