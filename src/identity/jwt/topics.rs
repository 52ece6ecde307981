//! Fills a token's claims into the topics of rules: `${claims.NAME}`, and EMQX's `${client_attrs.NAME}`. Sans-io.
//!
//! A placeholder without a value that is safe in a topic stays, and so its rule is invalid.

use flockmq_auth::external::Login;
use flockmq_mqtt::session::ClientId;
use serde_json::Value;

use super::claims::{Claims, find};
use crate::Identity;
use crate::rule_layouts::{RuleError, emqx_object, plain_text};
use crate::template::Facts;

/// The start of a topic that is compared literally, and has no placeholders.
const LITERAL: &str = "eq ";
/// Longest claim in a topic. It bounds the size of a token's rules, which may name one claim many times.
const VALUE_BYTES_MAX: usize = 256;

/// Fills in the claims throughout a list of rules.
pub(crate) fn with_claims(mut acl: Value, claims: &Claims) -> Value {
    fill(&mut acl, &|name| {
        let value = find(claims, name).filter(|it| it.is_string() || it.is_number()).map(plain_text)?;
        let is_plain =
            (1..=VALUE_BYTES_MAX).contains(&value.len()) && !value.contains(['/', '+', '#', '%', '$']);
        is_plain.then_some(value)
    });
    acl
}

/// Checks a configured rule, as for a token that has every claim.
///
/// # Errors
/// The first invalid field.
pub fn check_rule(rule: &Value) -> Result<(), RuleError> {
    let mut rule = rule.clone();
    fill(&mut rule, &|_| Some("x".to_owned()));
    let fields = rule.as_object().ok_or_else(|| RuleError("expected a table".to_owned()))?;
    let known = ["permission", "action", "topic", "topics", "qos", "retain"];
    if let Some(name) = fields.keys().find(|name| !known.contains(&name.as_str())) {
        return Err(RuleError(format!("a rule has no key {name:?}")));
    }
    let client_id = ClientId::parse("x", 1).map_err(|error| RuleError(error.to_string()))?;
    emqx_object(fields, &Facts::new(&Login::new(client_id), Identity::UserName)).map(drop)
}

fn fill(value: &mut Value, claim: &dyn Fn(&str) -> Option<String>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, claim)),
        Value::Object(fields) => {
            let has_topics = |name: &str| matches!(name, "topic" | "topics" | "pub" | "sub" | "all");
            fields.iter_mut().filter(|(name, _)| has_topics(name)).for_each(|(_, field)| fill(field, claim));
        }
        Value::String(topic) if !topic.starts_with(LITERAL) => {
            let mut parts = topic.split("${");
            let mut filled = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let value = part.split_once('}').and_then(|(name, rest)| {
                    let name =
                        name.strip_prefix("claims.").or(name.starts_with("client_attrs.").then_some(name));
                    Some(claim(name?)? + rest)
                });
                filled += &value.unwrap_or_else(|| format!("${{{part}"));
            }
            // A claim must not turn the rest of the topic into another filter.
            if !filled.starts_with(LITERAL) {
                *topic = filled;
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_claim_that_fits_one_level_is_filled_in() {
        let claims = json!({
            "site": 7, "org": { "id": "a" }, "client_attrs": { "line": "b" }, "list": ["a"], "empty": "", "path": "a/b",
            "any": "+", "rest": "#", "user": "%u", "system": "$SYS", "literal": "eq a", "long": "x".repeat(257),
        });
        let filled = |topic: &str| {
            with_claims(json!([{ "topic": topic }]), claims.as_object().unwrap())[0]["topic"].clone()
        };
        assert_eq!(
            filled("${claims.site}/x${claims.org.id}/${client_attrs.line}/${username}"),
            "7/xa/b/${username}"
        );
        for name in
            ["absent", "org", "list", "empty", "path", "any", "rest", "user", "system", "literal", "long"]
        {
            let topic = format!("${{claims.{name}}}/#");
            assert_eq!(filled(&topic), topic);
        }
        for topic in ["eq ${claims.site}", "${site}", "${claims.site"] {
            assert_eq!(filled(topic), topic);
        }
    }
}
