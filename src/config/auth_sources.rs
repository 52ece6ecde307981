//! `[[auth.source]]`: the keys that every type has, and the table of the types.

use std::sync::Arc;

use flockmq_auth::RulesSettings;
use flockmq_identity::source::SourceType;
use flockmq_identity::template::{Placeholders, Template};
use flockmq_identity::{CommonSettings, Endpoint, Secret, Settings, SourceSettings};

use super::error::ConfigError;
use super::keys::auth as key;
use super::kind::{Fit, name, parsed, path, table, text};
use super::section::{Place, Placed, Reader, Section};
use super::tree::Node;
use super::{auth_http, auth_jwt, auth_stores, text_file};

const AUTH_SOURCE: &str = key::AUTH_SOURCE.section;
const SOURCES_MAX: usize = 64;

/// Reads the keys of one type, `layout` among them.
type ReadType = fn(&mut Section, &CommonSettings) -> Result<Arc<dyn SourceType>, ConfigError>;

/// Each type with whether it is built in. A type's cargo feature has the type's name.
const TYPES: &[(&str, bool, ReadType)] = &[
    // Services.
    ("http", true, auth_http::read),
    ("jwt", cfg!(feature = "jwt"), auth_jwt::read),
    // Stores.
    ("postgres", cfg!(feature = "postgres"), auth_stores::read_postgres),
    ("mysql", cfg!(feature = "mysql"), auth_stores::read_mysql),
    ("redis", cfg!(feature = "redis"), auth_stores::read_redis),
    ("ldap", cfg!(feature = "ldap"), auth_stores::read_ldap),
    ("file", true, auth_stores::read_file),
];

/// Reads every `[[auth.source]]`, each with its source location.
pub(super) fn read(
    reader: &mut Reader,
    auth: &mut Section,
) -> Result<Vec<Placed<SourceSettings>>, ConfigError> {
    let mut sources = Vec::new();
    let sections = auth.sections("source", AUTH_SOURCE)?.unwrap_or_default();
    // An unknown key may be a misspelling of a missing one, and is reported instead.
    if reader.screen(&sections) {
        for mut section in sections {
            sources.push(read_source(&mut section, &sources)?);
            reader.close(section);
        }
    }
    Ok(sources)
}

fn read_source(
    section: &mut Section,
    earlier: &[Placed<SourceSettings>],
) -> Result<Placed<SourceSettings>, ConfigError> {
    let found = section.take(key::TYPE, text)?;
    let Placed { value: found, place } = required(section, key::TYPE, found)?;
    let known = TYPES.iter().find(|(name, ..)| name.eq_ignore_ascii_case(found.trim()));
    let Some(&(type_name, is_built_in, read_type)) = known else {
        let names: Vec<String> = TYPES.iter().map(|(name, ..)| format!("{name:?}")).collect();
        return Err(place.error(format!("expected {}, found {found:?}", names.join(" or "))));
    };
    if !is_built_in {
        return Err(place.error(format!(
            "this binary was built without the feature {type_name}: build it with --features {type_name}"
        )));
    }
    if earlier.len() == SOURCES_MAX {
        return Err(place.error(format!("the limit of {SOURCES_MAX} sources is reached")));
    }
    let common = read_common(section, type_name, earlier)?;
    let own = read_type(section, &common)?;
    if common.applies_to_all && type_name == "jwt" {
        return Err(section
            .place(key::APPLIES_TO)
            .error("the rules in a token apply only to the client that presents it"));
    }
    section.refuse(|_| true, &format!("a source of the type {type_name:?} has no such key"))?;
    let place = Place { key: format!("{AUTH_SOURCE}.{}", earlier.len()), ..place };
    Ok(Placed { value: SourceSettings { common, own }, place })
}

fn read_common(
    section: &mut Section,
    type_name: &'static str,
    earlier: &[Placed<SourceSettings>],
) -> Result<CommonSettings, ConfigError> {
    let mut common = CommonSettings::new(type_name);
    let is_taken = |name: &str| earlier.iter().any(|it| *it.value.common.name == *name);
    if let Some(Placed { value, place }) = section.take(key::NAME, name)? {
        if value.contains(['"', '\\', ',']) {
            return Err(place.error("a source's name must not contain quotes, backslashes or commas"));
        }
        if is_taken(&value) {
            return Err(place.error(format!("an earlier source is also named {value:?}")));
        }
        common.name = value.into();
    }
    let mut number = 1;
    while is_taken(&common.name) {
        number += 1;
        common.name = format!("{type_name}-{number}").into();
    }
    key::AUTH_SOURCE.read(section, &mut common)?;
    if type_name == "http" {
        section.set(key::RECHECK_SUBSCRIPTIONS, &mut common.rechecks_subscriptions)?;
    }
    common.tls.key_pair = super::tls::take_client_key_pair(section, key::CERT, key::KEY)?;
    Ok(common)
}

/// Takes a secret that is set as `key`, or read from the file that `file_key` names. A variable overrides the other
/// key in the configuration file.
pub(super) fn take_secret(
    section: &mut Section,
    key: &'static str,
    file_key: &'static str,
) -> Result<Option<Placed<Secret>>, ConfigError> {
    let (text, file) = (section.take_secret(key)?, section.take(file_key, path)?);
    let placed = text_file::secret_of(text, file, section.warnings())?;
    Ok(placed.map(|Placed { value, place }| Placed { value: Secret::new(value), place }))
}

/// Unwraps the value of a mandatory key.
pub(super) fn required<T>(section: &Section, key: &str, value: Option<T>) -> Result<T, ConfigError> {
    value.ok_or_else(|| section.place(key).error("must be set"))
}

/// Text that may have these placeholders.
pub(super) fn template(allowed: Placeholders) -> impl Fn(&Node) -> Fit<Template> {
    parsed(move |text| Template::parse(text, allowed))
}

/// An HTTP URL that may have these placeholders.
pub(super) fn endpoint(allowed: Placeholders) -> impl Fn(&Node) -> Fit<Endpoint> {
    parsed(move |text| Endpoint::parse(text, allowed))
}

/// A table with any keys.
pub(super) fn named_values<T>(node: &Node, fit: impl Fn(&Node) -> Fit<T>) -> Fit<Vec<(String, T)>> {
    let values = table(node)?.into_iter().map(|(name, node)| match fit(&node) {
        Ok(value) => Ok((name, value)),
        Err(misfit) => Err(format!("{name}: {}", misfit.problem).into()),
    });
    values.collect()
}

/// Refuses certificates for a source that would talk in plain text.
pub(super) fn refuse_unused_tls(
    section: &Section,
    common: &CommonSettings,
    has_tls: bool,
) -> Result<(), ConfigError> {
    let key = if common.tls.cafile.is_some() { key::CAFILE } else { key::CERT };
    if common.tls.is_set() && !has_tls {
        Err(section.place(key).error("needs a URL with https://"))
    } else {
        Ok(())
    }
}

/// Returns a warning if a local rule decides on everything before the permissions of a source are read.
pub(super) fn hidden_grants(rules: &RulesSettings, settings: &Settings) -> Option<String> {
    // With `emqx.access`, the rights of a login come first.
    let is_hidden =
        |it: &SourceSettings| !rules.follows_emqx || it.own.duties().asks || it.own.duties().lists_rules;
    let index = rules.first_for_everything().filter(|_| settings.sources.iter().any(is_hidden))?;
    Some(format!(
        "auth.rule.{index} matches every client and topic, so it hides the rules and superusers of [[auth.source]]: \
         remove it, and set auth.no_match"
    ))
}
