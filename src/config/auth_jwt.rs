//! The keys of an `[[auth.source]]` of the type `jwt`.

use std::sync::Arc;
use std::time::Duration;

use flockmq_identity::CommonSettings;
use flockmq_identity::jwt::{ClaimSettings, JwtSettings, KeySettings, check_rule};
use flockmq_identity::source::SourceType;
use flockmq_identity::template::{Placeholder, Placeholders, Template};

use super::auth_sources::{endpoint, named_values, refuse_unused_tls, take_secret};
use super::error::ConfigError;
use super::keys::auth as key;
use super::kind::{Fit, entries, list, path, text, word};
use super::section::Section;
use super::tree::{Node, Value};

pub(super) fn read(
    section: &mut Section,
    common: &CommonSettings,
) -> Result<Arc<dyn SourceType>, ConfigError> {
    let mut token_from = Placeholder::Password;
    section.fill(key::TOKEN_FROM, word(JwtSettings::TOKEN_FROM), &mut token_from)?;
    let mut claims = ClaimSettings::default();
    key::JWT_SOURCE.read(section, &mut claims)?;
    let audience = section.place_of(key::AUDIENCE);
    let file = section.place_of(key::PUBLIC_KEY_FILE);
    let keys = take_keys(section)?;
    keys.unusable_keys().iter().for_each(|problem| section.warn(&file, problem));
    refuse_unused_tls(section, common, matches!(&keys, KeySettings::Jwks(url, _) if url.is_tls()))?;
    if matches!(keys, KeySettings::Jwks(..)) && claims.audiences.is_empty() && claims.required.is_empty() {
        section.warn_about_access(
            &audience,
            "is not set, so the provider's tokens for other applications are accepted too",
        );
    }
    Ok(Arc::new(JwtSettings { keys, token_from, claims }))
}

fn take_keys(section: &mut Section) -> Result<KeySettings, ConfigError> {
    let (mut is_base64, mut age_max) = (false, Duration::from_secs(300));
    section.set(key::SECRET_BASE64, &mut is_base64)?;
    section.set(key::JWKS_REFRESH, &mut age_max)?;
    let secret = take_secret(section, key::SECRET, key::SECRET_FILE)?;
    match (
        secret,
        section.take(key::PUBLIC_KEY_FILE, path)?,
        section.take(key::JWKS_URL, endpoint(Placeholders::NONE))?,
    ) {
        (Some(secret), None, None) if is_base64 => Ok(KeySettings::Base64Secret(secret.value)),
        (Some(secret), None, None) => Ok(KeySettings::Secret(secret.value)),
        (None, Some(file), None) => Ok(KeySettings::File(file.value)),
        (None, None, Some(url)) => Ok(KeySettings::Jwks(url.value, age_max)),
        _ => Err(section.place(key::TYPE).error("set exactly one of secret, public_key_file and jwks_url")),
    }
}

/// A string, or a list of them.
pub(super) fn texts(node: &Node) -> Fit<Vec<String>> {
    match &node.value {
        Value::String(one) => Ok(vec![one.clone()]),
        _ => entries(text)(node),
    }
}

/// A rule in the form of EMQX.
pub(super) fn rule(node: &Node) -> Fit<serde_json::Value> {
    let rule = named_values(node, json)?.into_iter().collect();
    check_rule(&rule).map_err(|error| error.to_string())?;
    Ok(rule)
}

fn json(node: &Node) -> Fit<serde_json::Value> {
    Ok(match &node.value {
        Value::Integer(number) => (*number).into(),
        Value::Boolean(flag) => (*flag).into(),
        Value::Array(_) => list(json)(node)?.into(),
        _ => text(node)?.into(),
    })
}

/// A table of claims, with the values that they must have.
pub(super) fn claims(node: &Node) -> Fit<Vec<(String, Template)>> {
    named_values(node, claim)
}

fn claim(node: &Node) -> Fit<Template> {
    let wanted = match &node.value {
        Value::Integer(number) => number.to_string(),
        Value::Boolean(flag) => flag.to_string(),
        _ => text(node)?,
    };
    Template::parse(&wanted, Placeholders::CLIENT).map_err(|error| error.to_string().into())
}
