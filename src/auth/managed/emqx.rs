//! The rules of EMQX's built-in database, as its API and its archives have them.

use serde_json::{Value, json};

use super::{ImportedRule, ManagedRule, RuleAction, RulePermission};

/// Marks the built-in rules that stand for EMQX's list `all`.
pub const SHARED_RULES_COMMENT: &str = "EMQX rules for all clients";

/// Behind the rule sets of clients and users, as in EMQX.
const SHARED_RULES_PRIORITY: u16 = 60;

/// The built-in rule for an entry of EMQX's list `all`.
#[must_use]
pub fn shared_rule(rule: ImportedRule) -> ManagedRule {
    ManagedRule {
        priority: SHARED_RULES_PRIORITY,
        comment: SHARED_RULES_COMMENT.to_owned(),
        ..rule.for_everyone()
    }
}

/// Adds one of EMQX's topics to a rule. `eq ` in front marks a literal filter.
///
/// # Errors
/// The topic would mean something else in a rule of FlockMQ.
pub fn add_emqx_topic(rule: &mut ImportedRule, topic: &str) -> Result<(), String> {
    let (list, plain) = match topic.strip_prefix("eq ") {
        Some(literal) => (&mut rule.topic_eq, literal.to_owned()),
        None => (&mut rule.topic, topic.replace("${username}", "x").replace("${clientid}", "x")),
    };
    if let Some(at) = ["${", "%u", "%c"].iter().filter_map(|it| plain.find(it)).min() {
        let found = plain[at..].split_inclusive(['}', '/']).next().unwrap_or_default().trim_end_matches('/');
        return Err(format!(
            "a rule's topic cannot contain {found}: only ${{username}} and ${{clientid}} are supported"
        ));
    }
    list.push(topic.strip_prefix("eq ").unwrap_or(topic).to_owned());
    Ok(())
}

impl ImportedRule {
    /// Reads a rule of EMQX's API.
    ///
    /// # Errors
    /// The field that is wrong, and its problem.
    #[doc(hidden)]
    pub fn from_emqx(fields: &Value) -> Result<Self, String> {
        let mut names = fields.as_object().ok_or("a rule must be a JSON object")?.keys();
        // Ignoring a condition would apply the rule to more clients.
        if let Some(name) =
            names.find(|it| !["topic", "permission", "action", "qos", "retain"].contains(&it.as_str()))
        {
            return Err(format!("the field {name:?} of a rule is not supported"));
        }
        let field = |name: &str| fields[name].clone();
        let permission: RulePermission =
            serde_json::from_value(field("permission")).map_err(|_| "permission must be allow or deny")?;
        let action = serde_json::from_value(field("action"))
            .map_err(|_| "action must be publish, subscribe or all")?;
        let qos: Option<Vec<u8>> =
            serde_json::from_value(field("qos")).map_err(|_| "qos must be a list of 0, 1 and 2")?;
        if qos.as_ref().is_some_and(Vec::is_empty) {
            return Err("qos is an empty list".to_owned());
        }
        let retain = match &fields["retain"] {
            Value::Null => None,
            Value::Bool(flag) => Some(*flag),
            other if other == "all" => None,
            other => Some(
                other
                    .as_str()
                    .and_then(|it| it.parse().ok())
                    .ok_or("retain must be true, false or \"all\"")?,
            ),
        };
        let qos = qos.filter(|it| it != &[0, 1, 2]).unwrap_or_default();
        let retain = retain.filter(|_| action != RuleAction::Subscribe);
        let mut rule = Self { permission, action, qos, retain, ..Self::EVERYTHING };
        add_emqx_topic(&mut rule, fields["topic"].as_str().ok_or("topic is missing")?)?;
        rule.check().map(|()| rule)
    }
}

impl ManagedRule {
    /// The rule as EMQX's API shows it: one entry for each topic.
    #[doc(hidden)]
    #[must_use]
    pub fn to_emqx(&self) -> Vec<Value> {
        let named = self.topic.iter().map(|it| it.replace("%u", "${username}").replace("%c", "${clientid}"));
        let mut topics: Vec<String> =
            named.chain(self.topic_eq.iter().map(|it| format!("eq {it}"))).collect();
        topics.extend(topics.is_empty().then(|| "#".to_owned()));
        let qos = if self.qos.is_empty() { &[0, 1, 2] } else { &self.qos[..] };
        let retain = self.retain.map_or_else(|| json!("all"), Value::from);
        let entry = |topic| json!({ "topic": topic, "permission": self.permission, "action": self.action, "qos": qos, "retain": retain });
        topics.into_iter().map(entry).collect()
    }
}
