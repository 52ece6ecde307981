//! Reads access rules in the forms that several types of source share. Sans-io.
//!
//! An invalid rule that only allows is skipped and reported. Any other one fails its whole list, since it may be a denial.

use std::cmp::Reverse;

use flockmq_auth::{Action, Permission, RULES_MAX, RuleSettings, Scope};
use serde_json::{Map, Value};

use crate::source::SourceError;
use crate::template::Facts;

const COMMON_NAME: &str = "${cert_common_name}";

/// The reason a rule or a list of rules is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RuleError(pub String);

impl RuleError {
    fn new(problem: impl ToString) -> Self {
        Self(problem.to_string())
    }
}

impl From<RuleError> for SourceError {
    fn from(error: RuleError) -> Self {
        Self::BadAnswer(error.0)
    }
}

/// Reads each entry of a list. An invalid one that `allows` is skipped.
///
/// # Errors
/// The first other invalid entry with its number, or more than [`RULES_MAX`] entries.
pub fn read_list<E, R>(
    entries: impl IntoIterator<Item = E>,
    facts: &Facts<'_>,
    allows: impl Fn(&E) -> bool,
    mut read: impl FnMut(E) -> Result<R, RuleError>,
) -> Result<Vec<R>, RuleError> {
    let mut rules = Vec::new();
    for (index, entry) in entries.into_iter().enumerate() {
        if index == RULES_MAX {
            return Err(RuleError(format!("there are more than {RULES_MAX} rules")));
        }
        let may_skip = allows(&entry);
        match read(entry).map_err(|error| format!("rule {}: {error}", index + 1)) {
            Ok(rule) => rules.push(rule),
            Err(problem) if may_skip => {
                facts.skipped.into_iter().for_each(|it| it.lock().push(problem.clone()))
            }
            Err(problem) => return Err(RuleError(problem)),
        }
    }
    Ok(rules)
}

/// Whether this is EMQX's permission `allow`.
pub(crate) fn is_allow(permission: &str) -> bool {
    permission.trim().eq_ignore_ascii_case("allow")
}

/// The fields of one rule of EMQX, as text. A missing or null field is empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct EmqxRule<'a> {
    /// `allow` or `deny`.
    pub permission: &'a str,
    /// `publish`, `subscribe` or `all`.
    pub action: &'a str,
    /// A Topic Filter with placeholders, or `eq ` and a literal one.
    pub topic: &'a str,
    /// QoS levels with commas between them.
    pub qos: &'a str,
    /// A flag as for [`parse_flag`], or `all`.
    pub retain: &'a str,
}

impl EmqxRule<'_> {
    /// Converts the fields to a rule for this client.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn read(&self, facts: &Facts<'_>) -> Result<RuleSettings, RuleError> {
        let mut rule = self.read_conditions()?;
        add_topic(&mut rule, self.topic, facts)?;
        Ok(rule)
    }

    fn read_conditions(&self) -> Result<RuleSettings, RuleError> {
        let mut rule = RuleSettings::new(match self.permission.trim().to_ascii_lowercase().as_str() {
            "allow" => Permission::Allow,
            "deny" => Permission::Deny,
            _ => return Err(RuleError::new("permission is neither allow nor deny")),
        });
        rule.action = match self.action.trim().to_ascii_lowercase().as_str() {
            "publish" | "pub" => Action::Publish,
            "subscribe" | "sub" => Action::Subscribe,
            "all" | "pubsub" => Action::All,
            _ => return Err(RuleError::new("action is not publish, subscribe or all")),
        };
        for level in self.qos.split(',').map(str::trim).filter(|level| !level.is_empty()) {
            let level = level.parse::<u8>().ok().filter(|level| *level <= 2);
            rule.qos.push(level.ok_or_else(|| RuleError::new("qos is not 0, 1 or 2"))?);
        }
        rule.qos.sort_unstable();
        rule.qos.dedup();
        if rule.qos == [0, 1, 2] {
            rule.qos.clear();
        }
        rule.retain = match self.retain.trim() {
            "" | "all" => None,
            flag => Some(parse_flag(flag).ok_or_else(|| RuleError::new("retain is neither true nor false"))?),
        };
        Ok(rule)
    }
}

fn add_topic(rule: &mut RuleSettings, topic: &str, facts: &Facts<'_>) -> Result<(), RuleError> {
    if let Some(literal) = topic.strip_prefix("eq ") {
        rule.topics_eq.push(Scope::literal(literal).map_err(RuleError::new)?);
        return Ok(());
    }
    let is_known =
        |rest: &str| ["username}", "clientid}", &COMMON_NAME[2..]].iter().any(|it| rest.starts_with(it));
    if !topic.split("${").skip(1).all(is_known) {
        return Err(RuleError::new("topic has an unknown placeholder"));
    }
    let scope = match facts.login.cert_common_name.as_deref().filter(|_| topic.contains(COMMON_NAME)) {
        Some(name) if name.contains(['/', '+', '#', '%', '$']) => {
            return Err(RuleError::new("the certificate's Common Name cannot be used in a topic"));
        }
        Some(name) => Scope::parse(&topic.replace(COMMON_NAME, name)),
        None => Scope::parse(topic),
    };
    rule.topics.push(scope.map_err(RuleError::new)?);
    Ok(())
}

/// Reads the `acl` of an HTTP answer or a token: a list of rules, or the older `{pub, sub, all}`, which denies the rest.
///
/// # Errors
/// As for [`read_list`].
pub fn emqx_acl(acl: &Value, facts: &Facts<'_>) -> Result<Vec<RuleSettings>, RuleError> {
    match acl {
        Value::Array(rules) => {
            let allows = |rule: &&Value| rule["permission"].as_str().is_some_and(is_allow);
            read_list(rules, facts, allows, |rule| {
                emqx_object(rule.as_object().ok_or_else(|| RuleError::new("it is not a JSON object"))?, facts)
            })
        }
        Value::Object(lists) => {
            let entries = ["pub", "sub", "all"]
                .into_iter()
                .flat_map(|action| one_or_many(lists.get(action)).iter().map(move |topic| (action, topic)));
            let mut rules = read_list(
                entries,
                facts,
                |_| true,
                |(action, topic)| {
                    EmqxRule { permission: "allow", action, topic: topic_text(topic)?, ..EmqxRule::default() }
                        .read(facts)
                },
            )?;
            rules.push(RuleSettings::new(Permission::Deny));
            Ok(rules)
        }
        _ => Err(RuleError::new("the rules are not a JSON list")),
    }
}

/// Reads one rule of EMQX from a JSON object with `permission`, `action`, `topic` or `topics`, `qos` and `retain`.
///
/// # Errors
/// The first invalid field.
pub fn emqx_object(fields: &Map<String, Value>, facts: &Facts<'_>) -> Result<RuleSettings, RuleError> {
    // Ignoring a condition would apply the rule to more clients than it is meant for.
    let conditions = ["clientid_re", "username_re", "ipaddr", "zone", "zone_re", "listener", "listener_re"];
    if let Some(condition) = conditions.into_iter().find(|it| !one_or_many(fields.get(*it)).is_empty()) {
        return Err(RuleError(format!("the condition {condition} is not supported")));
    }
    if fields.get("qos").and_then(Value::as_array).is_some_and(Vec::is_empty) {
        return Err(RuleError::new("qos is an empty list"));
    }
    let [permission, action, qos, retain] = &["permission", "action", "qos", "retain"]
        .map(|name| one_or_many(fields.get(name)).iter().map(plain_text).collect::<Vec<_>>().join(","));
    let mut rule = EmqxRule { permission, action, topic: "", qos, retain }.read_conditions()?;
    let topics = one_or_many(fields.get("topic").or_else(|| fields.get("topics")));
    if topics.is_empty() {
        return Err(RuleError::new("topic is missing"));
    }
    topics.iter().try_for_each(|topic| add_topic(&mut rule, topic_text(topic)?, facts))?;
    Ok(rule)
}

/// Reads comqtt's filters, each with its access number as text: 0 denies, 1 subscribes, 2 publishes, 3 does both.
/// The longest matching filter decides on both actions.
///
/// # Errors
/// As for [`read_list`].
pub fn comqtt_rules<A: AsRef<str>>(
    entries: impl IntoIterator<Item = (impl AsRef<str>, A)>,
    facts: &Facts<'_>,
) -> Result<Vec<RuleSettings>, RuleError> {
    let allows = |(_, access): &(_, A)| matches!(access.as_ref().trim(), "1" | "2" | "3");
    let mut entries = read_list(entries, facts, allows, |(filter, access)| {
        let access = access.as_ref().trim().parse::<u8>().ok().filter(|access| *access <= 3);
        let access = access.ok_or_else(|| RuleError::new("access is not 0, 1, 2 or 3"))?;
        Ok((Scope::literal(filter.as_ref()).map_err(RuleError::new)?, access, filter))
    })?;
    entries.sort_by_cached_key(|(_, access, filter)| {
        (Reverse(filter.as_ref().len()), *access, filter.as_ref().to_owned())
    });
    let rules = entries.into_iter().flat_map(|(scope, access, _)| {
        let effects: &[(Permission, Action)] = match access {
            0 => &[(Permission::Deny, Action::All)],
            1 => &[(Permission::Allow, Action::Subscribe), (Permission::Deny, Action::Publish)],
            2 => &[(Permission::Allow, Action::Publish), (Permission::Deny, Action::Subscribe)],
            _ => &[(Permission::Allow, Action::All)],
        };
        effects.iter().map(move |&(permission, action)| RuleSettings {
            action,
            topics: vec![scope.clone()],
            ..RuleSettings::new(permission)
        })
    });
    Ok(rules.collect())
}

/// Parses a flag as databases and services spell it: `true`, `t` or `1`, and `false`, `f` or `0`.
#[must_use]
pub fn parse_flag(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

/// Whether a JSON value is a flag that is set.
pub(crate) fn is_true(value: &Value) -> bool {
    parse_flag(&plain_text(value)) == Some(true)
}

/// The entries of a JSON list, or else the value itself. A missing value and `null` have none.
pub(crate) fn one_or_many(value: Option<&Value>) -> &[Value] {
    match value {
        None | Some(Value::Null) => &[],
        Some(Value::Array(values)) => values,
        Some(value) => std::slice::from_ref(value),
    }
}

/// A JSON value as text, without the quotes of a string.
pub(crate) fn plain_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn topic_text(topic: &Value) -> Result<&str, RuleError> {
    topic.as_str().ok_or_else(|| RuleError::new("topic is not a string"))
}
