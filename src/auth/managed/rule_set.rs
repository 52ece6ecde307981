//! Imported rules. Those of one user or client are one entry, so every node replaces them in one step.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::rules::{ManagedRule, RuleAction, RulePermission};
use crate::user_name::USER_NAME_BYTES_MAX;

/// Longest rule set as JSON, in bytes: the limit of an entry.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// The name of a rule set, such as `user:fin`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleSetId {
    pub(crate) kind: RuleSetKind,
    /// Invariant: not empty, and without `*`.
    pub(super) name: Arc<str>,
}

/// The clients that a rule set is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleSetKind {
    /// A user whose one rule allows everything. It is separate so that users and rules can be imported separately.
    Superuser,
    /// A Client Identifier.
    Client,
    /// An authenticated user.
    User,
}

/// One rule of a user or a client. An empty list matches everything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedRule {
    /// The effect.
    pub permission: RulePermission,
    /// The kind of action.
    #[serde(default)]
    pub action: RuleAction,
    /// Topic Filters, with `%u` for the user name and `%c` for the Client Identifier.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topic: Vec<String>,
    /// Topic Filters that are compared as text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topic_eq: Vec<String>,
    /// QoS levels, 0 to 2.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<u32>)]
    pub qos: Vec<u8>,
    /// The RETAIN flag of a publish. A subscription matches regardless.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retain: Option<bool>,
}

impl RuleSetKind {
    const ALL: [Self; 3] = [Self::Superuser, Self::Client, Self::User];

    /// The priority of its rules. The order is EMQX's, and all come before a rule of the default priority.
    pub(super) fn priority(self) -> u16 {
        match self {
            Self::Superuser => 0,
            Self::Client => 40,
            Self::User => 50,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Superuser => "superuser",
            Self::Client => "client",
            Self::User => "user",
        }
    }
}

impl RuleSetId {
    /// # Errors
    /// No rule can name exactly this user or client.
    pub fn new(kind: RuleSetKind, name: &str) -> Result<Self, String> {
        if name.is_empty() || USER_NAME_BYTES_MAX < name.len() || name.contains(char::is_control) {
            return Err(format!(
                "a name must have 1 to {USER_NAME_BYTES_MAX} bytes, and no control characters"
            ));
        }
        if name.contains('*') {
            return Err(format!(
                "{name:?} cannot have rules of its own, because * in a rule matches any text"
            ));
        }
        Ok(Self { kind, name: name.into() })
    }

    /// Checks the rules of this set, and returns the text of its entry.
    ///
    /// # Errors
    /// The first rule that is wrong, or that there are too many.
    pub fn text(&self, rules: &[ImportedRule]) -> Result<String, String> {
        for (number, rule) in (1..).zip(rules) {
            rule.check().map_err(|problem| format!("rule {number} of {self}: {problem}"))?;
        }
        self.encode(rules)
    }

    /// Like [`RuleSetId::text`], for rules that are checked already.
    ///
    /// # Errors
    /// There are too many rules.
    pub fn encode(&self, rules: &[ImportedRule]) -> Result<String, String> {
        let text = serde_json::to_string(rules).map_err(|error| error.to_string())?;
        if TEXT_BYTES_MAX < text.len() {
            return Err(format!("the {} rules of {self} have more than {TEXT_BYTES_MAX} bytes", rules.len()));
        }
        Ok(text)
    }

    /// The rules in the text of an entry. A set that this release cannot read denies everything to its owner.
    #[must_use]
    pub fn rules(&self, text: &str) -> Vec<ManagedRule> {
        let priority = self.kind.priority();
        let rules = serde_json::from_str::<Vec<ImportedRule>>(text)
            .map(|rules| rules.into_iter().map(ImportedRule::for_everyone).collect())
            .unwrap_or_else(|_| vec![ManagedRule::unreadable(text)]);
        let name = || vec![self.name.to_string()];
        let own = |rule| match self.kind {
            RuleSetKind::Superuser | RuleSetKind::User => ManagedRule { priority, user: name(), ..rule },
            RuleSetKind::Client => ManagedRule { priority, client_id: name(), ..rule },
        };
        rules.into_iter().map(own).collect()
    }
}

impl fmt::Display for RuleSetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind.as_str(), self.name)
    }
}

impl FromStr for RuleSetId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, name) = text.split_once(':').unwrap_or_default();
        let kind = RuleSetKind::ALL.into_iter().find(|it| it.as_str() == kind);
        Self::new(kind.ok_or("the id of imported rules is user:NAME, client:ID or superuser:NAME")?, name)
    }
}

impl ImportedRule {
    /// The one rule of a superuser.
    pub const EVERYTHING: Self = Self {
        permission: RulePermission::Allow,
        action: RuleAction::All,
        topic: Vec::new(),
        topic_eq: Vec::new(),
        qos: Vec::new(),
        retain: None,
    };

    /// # Errors
    /// The field that is wrong, and its problem.
    pub fn check(&self) -> Result<(), String> {
        self.clone().for_everyone().new_settings().map(drop)
    }

    pub(super) fn for_everyone(self) -> ManagedRule {
        let Self { permission, action, topic, topic_eq, qos, retain } = self;
        ManagedRule { action, topic, topic_eq, qos, retain, ..ManagedRule::new(permission) }
    }
}
