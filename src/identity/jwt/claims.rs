//! Checks the claims of a token whose signature is right, and reads the account from them. Sans-io.

use std::time::Duration;

use flockmq_auth::RuleSettings;
use serde_json::{Map, Value};

use super::topics::with_claims;
use crate::rule_layouts::{emqx_acl, is_true, one_or_many, plain_text};
use crate::settings::Identity;
use crate::source::{Account, Finding, SourceError};
use crate::template::{Facts, Placeholders, Template};

pub(super) type Claims = Map<String, Value>;

/// The claims that are checked and read. A name with dots also finds a claim in nested objects.
#[derive(Clone, Debug)]
pub struct ClaimSettings {
    /// The claim that must name the user; `None` takes `sub`, or else `username`, if the token has one.
    pub user: Option<String>,
    /// The claim with the rules.
    pub acl: String,
    /// Rules for every token, in the form of EMQX. They decide behind the token's own.
    pub rules: Vec<Value>,
    /// The claim with the groups.
    pub groups: String,
    /// The claim that makes a superuser.
    pub superuser: Option<String>,
    /// Whether a token without `exp` is refused. Otherwise its connection has no end.
    pub requires_exp: bool,
    /// The tolerated difference between the clocks of the issuer and the node.
    pub leeway: Duration,
    /// The accepted values of `iss`; empty for any.
    pub issuers: Vec<String>,
    /// The accepted values of `aud`; empty for any.
    pub audiences: Vec<String>,
    /// Further claims with the values that they must have.
    pub required: Vec<(String, Template)>,
}

impl Default for ClaimSettings {
    fn default() -> Self {
        Self {
            user: None,
            acl: "acl".to_owned(),
            rules: Vec::new(),
            groups: "groups".to_owned(),
            superuser: None,
            requires_exp: true,
            leeway: Duration::from_secs(30),
            issuers: Vec::new(),
            audiences: Vec::new(),
            required: Vec::new(),
        }
    }
}

impl ClaimSettings {
    /// Decides on a client with these claims at this time.
    ///
    /// # Errors
    /// The token's rules are invalid.
    pub fn judge(&self, claims: &Claims, facts: &Facts<'_>, unix_ms: u64) -> Result<Finding, SourceError> {
        let has = |name: &str, wanted: &str| values(claims, name).iter().any(|it| it == wanted);
        for (name, key, accepted) in [("iss", "issuer", &self.issuers), ("aud", "audience", &self.audiences)]
        {
            if !accepted.is_empty() && !accepted.iter().any(|it| has(name, it)) {
                return Ok(Finding::Foreign(format!("the token has a different {key}")));
            }
        }
        let is_met = |name: &str, wanted: &Template| {
            let text = wanted.fill(facts);
            // Only configured text can list several scopes: a client's name with a blank stays one value.
            let is_list = is_scope(name) && wanted.placeholders() == Placeholders::NONE && text.contains(' ');
            has(name, &text) || (is_list && text.split(' ').all(|scope| has(name, scope)))
        };
        if let Some((name, _)) = self.required.iter().find(|(name, wanted)| !is_met(name, wanted)) {
            return Ok(Finding::Deny(format!(
                "the token's claim {name} is missing or has a different value"
            )));
        }
        let (end, user) = match (self.end(claims, unix_ms), self.user(claims, facts)) {
            (Ok(end), Ok(user)) => (end, user),
            (Err(cause), _) | (_, Err(cause)) => return Ok(Finding::Deny(cause)),
        };
        Ok(Finding::Account(Account {
            may_be_superuser: false,
            user: Some(user),
            hash: None,
            groups: values(claims, &self.groups).into_iter().map(Box::from).collect(),
            is_superuser: self.superuser.as_ref().and_then(|name| find(claims, name)).is_some_and(is_true),
            rules: self.rules(claims, facts)?,
            ends_at_unix_ms: end,
        }))
    }

    /// The token's rules, and behind them the configured ones; `None` if there are neither.
    fn rules(&self, claims: &Claims, facts: &Facts<'_>) -> Result<Option<Vec<RuleSettings>>, SourceError> {
        let configured = (!self.rules.is_empty()).then(|| Value::from(self.rules.clone()));
        let mut all: Option<Vec<_>> = None;
        for acl in find(claims, &self.acl).cloned().into_iter().chain(configured) {
            all.get_or_insert_default().extend(emqx_acl(&with_claims(acl, claims), facts)?);
        }
        Ok(all)
    }

    /// The end of the connection: `exp`, or the end of the leeway for a token that already needs it.
    fn end(&self, claims: &Claims, unix_ms: u64) -> Result<Option<u64>, String> {
        let time = |name: &str| {
            let seconds = find(claims, name)
                .map(|it| seconds(it).ok_or_else(|| format!("the token's {name} is not a number")));
            seconds.transpose().map(|seconds| seconds.map(|seconds| (seconds * 1e3) as u64))
        };
        let with_leeway = |ms: u64| ms.saturating_add(self.leeway.as_millis() as u64);
        if time("nbf")?.is_some_and(|begin| with_leeway(unix_ms) < begin) {
            return Err("the token is not valid yet".to_owned());
        }
        let Some(end) = time("exp")? else {
            let refusal = "the token has no exp: require_exp = false accepts it";
            return if self.requires_exp { Err(refusal.to_owned()) } else { Ok(None) };
        };
        [end, with_leeway(end)]
            .into_iter()
            .find(|end| unix_ms < *end)
            .map(Some)
            .ok_or_else(|| "the token has expired".to_owned())
    }

    /// The user, or an empty text for none. A name that the client has chosen counts only if the token confirms it.
    fn user(&self, claims: &Claims, facts: &Facts<'_>) -> Result<String, String> {
        if self.user.as_deref() == Some("${username}") {
            return Ok(facts.name().to_owned());
        }
        let usual = ["sub", "username"].into_iter().find(|name| find(claims, name).is_some());
        let name = self.user.as_deref().or(usual).unwrap_or("sub");
        let claimed = find(claims, name).filter(|it| it.is_string() || it.is_number()).map(plain_text);
        let is_confirmed =
            self.required.iter().any(|(_, it)| it.placeholders().contains(facts.identity.placeholder()));
        match (facts.identity, claimed.filter(|user| !user.is_empty())) {
            (_, None) if self.user.is_some() => Err(format!("the token has no claim {name}")),
            (Identity::UserName, Some(user)) => Ok(user),
            (_, user) if is_confirmed || user.as_deref() == Some(facts.name()) => Ok(facts.name().to_owned()),
            (Identity::UserName, None) => Ok(String::new()),
            (Identity::ClientId, _) => Err(format!("the token's claim {name} is not the client ID")),
        }
    }
}

/// A time as a number, or as its decimal digits.
fn seconds(value: &Value) -> Option<f64> {
    let digits = value.as_str().filter(|text| text.bytes().all(|it| it.is_ascii_digit() || it == b'.'));
    value.as_f64().or_else(|| digits?.parse().ok())
}

/// The values of a claim as text. A text of scopes also counts as each of its words (RFC 8693, section 4.2).
fn values(claims: &Claims, name: &str) -> Vec<String> {
    let claim = find(claims, name);
    let scopes = claim.and_then(Value::as_str).filter(|text| is_scope(name) && text.contains(' '));
    let words = scopes.unwrap_or_default().split(' ').filter(|word| !word.is_empty()).map(str::to_owned);
    one_or_many(claim).iter().map(plain_text).chain(words).collect()
}

/// Other claims are not split, or the group `Domain Admins` would have the rights of `Admins`.
fn is_scope(name: &str) -> bool {
    matches!(name.rsplit(['.', '/']).next(), Some("scope" | "scopes" | "scp"))
}

pub(super) fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    let nested =
        || name.split_once('.').and_then(|(first, rest)| find(claims.get(first)?.as_object()?, rest));
    claims.get(name).filter(|value| !value.is_null()).or_else(nested)
}
