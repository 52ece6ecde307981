//! The built-in access rules.

use flockmq_auth::managed::{ManagedRule, RuleAction, RulePermission};
use flockmq_broker::RuleEffect;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::AccessSpread;
use crate::error::ApiError;
use crate::gathered::{FanOut, Gathered, Merge, Unreachable};
use crate::operation::operation;
use crate::parameters::{Limit, Targets};
use crate::route::{Role, Route};

operation! {
    /// List the built-in access rules, in the order in which they are checked.
    #[derive(Default)]
    pub struct ListRules {
        /// Only the rules for this one user, and the general ones.
        pub user: Option<String>,
        /// Only the rules for this one client, and the general ones.
        pub client_id: Option<String>,
        /// Only the rules that are not for one user or one client.
        pub general: Option<bool>,
        /// The maximum number of rules per page. Default 2,000.
        pub limit: Option<Limit<10000>>,
        /// The `next` of the previous page.
        pub after: Option<String>,
    }
    route = Route::get("/api/v1/rules", Role::Viewer)
        .returns(200, "One page.");
    reply = RuleList;
}

/// A page of the built-in rules, and the rules that the answering node checks after them.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RuleList {
    /// The rules, in the order in which they are checked.
    pub rules: Vec<RuleRow>,
    /// The value of `after` for the next page; `null` on the last.
    pub next: Option<String>,
    /// The number of all built-in rules.
    pub total: usize,
    /// The number of those for one user or one client.
    pub indexed: usize,
    /// The number of `[[auth.rule]]`.
    pub file_rules: usize,
    /// Whether there is an `auth.acl_file`.
    pub acl_file: bool,
    /// The verdict if no rule matches.
    pub no_match: RulePermission,
}

/// An access built-in rule. An empty list matches everything.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RuleRow {
    /// The id: 8 hexadecimal digits. The imported rules of a user or client share `user:NAME`, `client:ID` or
    /// `superuser:NAME`.
    pub id: String,
    /// The time at which the rule was added, in milliseconds since 1970.
    pub created_ms: u64,
    /// The place among the rules: lower numbers are checked first.
    pub priority: u16,
    /// The effect.
    pub permission: RulePermission,
    /// The kind of action.
    pub action: RuleAction,
    /// Authenticated user names.
    pub user: Vec<String>,
    /// Client Identifiers.
    pub client_id: Vec<String>,
    /// Addresses or networks of clients.
    pub address: Vec<String>,
    /// Topic Filters.
    pub topic: Vec<String>,
    /// Topic Filters that are compared as text.
    pub topic_eq: Vec<String>,
    /// QoS levels.
    #[schema(value_type = Vec<u32>)]
    pub qos: Vec<u8>,
    /// The RETAIN flag of a publish.
    pub retain: Option<bool>,
    /// A note for other operators.
    pub comment: String,
}

operation! {
    /// Add an access rule on all nodes, and apply it to the connected clients.
    pub struct AddRule {}
    route = Route::post("/api/v1/rules", Role::Operator)
        .returns(200, "The rule is added.")
        .errors(&[
            (409, "A node runs a release that could not enforce this many rules."),
            (507, "There are too many rules."),
        ]);
    body = ManagedRule;
    reply = RuleChanged;
}

operation! {
    /// Remove an access rule, or the imported rules of a user or client, from all nodes, and check the connected clients again.
    pub struct RemoveRule {
        /// The rule's id.
        #[schema(pattern = "^([0-9a-f]{8}|(user|client|superuser):[^*]+)$")]
        pub id: String,
    }
    route = Route::delete("/api/v1/rules", Role::Operator)
        .returns(200, "The rule is removed.")
        .errors(&[(404, "There is no such rule.")]);
    reply = RuleChanged;
}

/// The outcome of adding or removing a rule.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct RuleChanged {
    /// The rule's id.
    pub rule: String,
    /// The subscriptions that an added rule restricts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub affected: Option<RulePreview>,
    /// The first of the earlier rules that overrule an added rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shadowed_by: Option<Vec<ShadowingRule>>,
    #[serde(flatten)]
    pub spread: AccessSpread,
}

/// An earlier rule with the opposite permission that matches some of the same clients, actions and topics.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ShadowingRule {
    /// Its id.
    pub id: String,
    /// Its priority.
    pub priority: u16,
    /// Whether it matches everything that the new rule names.
    pub entirely: bool,
}

operation! {
    /// List the subscriptions that a rule would restrict, without adding it.
    pub struct PreviewRule {
        pub targets: Targets,
    }
    route = Route::post("/api/v1/rules/preview", Role::Operator)
        .returns(200, "The effect of the rule.");
    body = ManagedRule;
    reply = RulePreview;
}

impl FanOut for PreviewRule {
    const ABILITY: Option<&'static str> = Some("keep the allowed part of a subscription");
}

impl Merge for PreviewRule {
    fn merge(&self, mut gathered: Gathered<RulePreview>) -> Result<RulePreview, ApiError> {
        let mut effect = RuleEffect::default();
        for preview in gathered.take_replies() {
            effect.add(preview.effect);
        }
        Ok(RulePreview { effect, unreachable: gathered.unreachable() })
    }
}

/// The subscriptions that a rule restricts.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct RulePreview {
    #[serde(flatten)]
    pub effect: RuleEffect,
    /// The nodes whose subscriptions are not counted.
    pub unreachable: Vec<Unreachable>,
}
