//! `[[rewrite]]`, `[[auto_subscribe]]` and `[[auth.rule]]`: topic rewrites, automatic subscriptions and
//! access rules.

use std::path::Path;

use flockmq_auth::{RuleSettings, RulesSettings};
use flockmq_broker::{AutoSubscribeSettings, RewriteSettings};
use flockmq_runtime::memory;

use super::error::ConfigError;
use super::keys;
use super::keys::auth as key;
use super::kind::{boolean, path, text, word};
use super::section::{Place, Placed, Reader, Section};
use super::text_file;

const AUTH_RULE: &str = key::AUTH_RULE.section;
/// Size limit of an ACL file. A million users with several lines each fit.
const ACL_FILE_BYTES_MAX: u64 = 256 << 20;
/// The memory that a parsed line of an ACL file takes, as measured.
const ACL_LINE_BYTES: u64 = 1_000;

/// Every `[[rewrite]]`, in its order.
pub(super) fn read_rewrites(reader: &mut Reader) -> Result<RewriteSettings, ConfigError> {
    let mut settings = RewriteSettings::default();
    each(reader, "rewrite", |section| add_rewrite(section, &mut settings))?;
    Ok(settings)
}

/// Every `[[auto_subscribe]]`, in its order.
pub(super) fn read_auto_subscribe(reader: &mut Reader) -> Result<AutoSubscribeSettings, ConfigError> {
    let mut settings = AutoSubscribeSettings::default();
    each(reader, "auto_subscribe", |section| add_auto_subscription(section, &mut settings))?;
    Ok(settings)
}

/// Adds the ACL file and the rules of `[auth]`. Returns the source locations of the rules that depend on User Names.
pub(super) fn read_auth_rules(
    reader: &mut Reader,
    auth: &mut Section,
    settings: &mut RulesSettings,
) -> Result<Vec<Place>, ConfigError> {
    take_acl_file(auth, key::AUTH_ACL_FILE, settings)?;
    let mut asking = Vec::new();
    let sections = auth.sections("rule", AUTH_RULE)?;
    let sections = sections.unwrap_or_else(|| vec![reader.stand_in(AUTH_RULE, format!("{AUTH_RULE}.0"))]);
    for mut section in sections {
        add_auth_rule(&mut section, settings, &mut asking)?;
        reader.close(section);
    }
    Ok(asking)
}

/// Reads the `acl_file` of `[auth]` or `[listener.auth]`.
pub(super) fn take_acl_file(
    section: &mut Section,
    name: &'static str,
    settings: &mut RulesSettings,
) -> Result<(), ConfigError> {
    let Some(Placed { value: file, place }) = section.take(name, path)? else { return Ok(()) };
    read_acl_file(&file, settings).map_err(|problem| place.error(problem))
}

fn read_acl_file(file: &Path, settings: &mut RulesSettings) -> Result<(), String> {
    let name = file.display();
    let unreadable = |error| format!("cannot read {name}: {error}");
    let bytes = text_file::read_bytes(file, ACL_FILE_BYTES_MAX).map_err(unreadable)?;
    // Decoding takes up to two copies.
    memory::check_room(2 * bytes.len() as u64).map_err(unreadable)?;
    let text = text_file::decode(&bytes);
    let text =
        text.map_err(|line| format!("{name}:{line}: a character is not UTF-8: save the file as UTF-8"))?;
    memory::check_room_for_lines(&text, ACL_LINE_BYTES).map_err(unreadable)?;
    settings.set_acl_file(&text).map_err(|(line, error)| format!("{name}:{line}: {error}"))
}

fn add_auth_rule(
    section: &mut Section,
    settings: &mut RulesSettings,
    asking: &mut Vec<Place>,
) -> Result<(), ConfigError> {
    let permission = section.take(key::RULE_PERMISSION, word(RuleSettings::PERMISSIONS))?;
    let (_, allow) = RuleSettings::PERMISSIONS[0];
    let mut rule = RuleSettings::new(permission.as_ref().map_or(allow, |placed| placed.value));
    key::AUTH_RULE.read(section, &mut rule)?;
    let user = section.place_of(key::RULE_USER);
    let topic = section.place_of(key::RULE_TOPIC);
    let topic_eq = section.place_of(key::RULE_TOPIC_EQ);
    let retain = section.take(key::RULE_RETAIN, boolean)?;
    rule.retain = retain.as_ref().map(|placed| placed.value);
    let is_fallback = section.take(key::RULE_FALLBACK, boolean)?.is_some_and(|placed| placed.value);
    if !section.is_present() {
        return Ok(());
    }
    for (place, scopes) in [(&topic, &rule.topics), (&topic_eq, &rule.topics_eq)] {
        if scopes.iter().any(|scope| scope.has_unknown_gap()) {
            section.warn_about_access(
                place,
                "the only placeholders in a rule are %c, %u, ${clientid} and ${username}",
            );
        }
    }
    if let Some(retain) = retain.filter(|_| !rule.is_for_publishing()) {
        return Err(retain
            .place
            .error("retain applies only to publishing: the rule needs action = \"publish\""));
    }
    let asks = [
        (user, !rule.users.is_empty()),
        (topic, rule.topics.iter().any(|it| it.asks_for_user())),
        (topic_eq, rule.topics_eq.iter().any(|it| it.asks_for_user())),
    ];
    asking.extend(asks.into_iter().filter(|(_, asks)| *asks).map(|(place, _)| place));
    let place = section.place(key::RULE_PERMISSION);
    if permission.is_none() {
        // An unknown key may be a misspelling of `permission`, and is reported instead.
        return if section.has_rest() { Ok(()) } else { Err(place.error("must be set")) };
    }
    let added = if is_fallback { settings.add_fallback(rule) } else { settings.add(rule) };
    added.map_err(|problem| place.error(problem))
}

/// Reads all sections of a name. When there is none an empty one is read, so that its keys are known for
/// suggestions and listings.
fn each(
    reader: &mut Reader,
    name: &'static str,
    mut read: impl FnMut(&mut Section) -> Result<(), ConfigError>,
) -> Result<(), ConfigError> {
    let sections = match reader.sections(name)? {
        Some(sections) => sections,
        None => vec![reader.stand_in(name, format!("{name}.0"))],
    };
    for mut section in sections {
        read(&mut section)?;
        reader.close(section);
    }
    Ok(())
}

fn add_rewrite(section: &mut Section, settings: &mut RewriteSettings) -> Result<(), ConfigError> {
    let (_, mut action) = RewriteSettings::ACTIONS[0];
    section.fill(keys::topics::REWRITE_ACTION, word(RewriteSettings::ACTIONS), &mut action)?;
    let texts = [
        required(section, keys::topics::REWRITE_SOURCE)?,
        required(section, keys::topics::REWRITE_PATTERN)?,
        required(section, keys::topics::REWRITE_TARGET)?,
    ];
    let [Some(source), Some(pattern), Some(target)] = texts else { return Ok(()) };
    settings.add(action, &source.value, &pattern.value, &target.value).map_err(|(key, problem)| {
        let place = match key {
            "pattern" => &pattern.place,
            "target" => &target.place,
            _ => &source.place,
        };
        place.error(problem)
    })
}

fn add_auto_subscription(
    section: &mut Section,
    settings: &mut AutoSubscribeSettings,
) -> Result<(), ConfigError> {
    let filter = required(section, keys::topics::AUTO_SUBSCRIBE_FILTER)?;
    let (mut qos, mut no_local, mut retain_as_published, mut retain_handling) = (0, false, false, 0);
    section.set(keys::topics::AUTO_SUBSCRIBE_QOS, &mut qos)?;
    let no_local_place = section.set(keys::topics::AUTO_SUBSCRIBE_NO_LOCAL, &mut no_local)?;
    section.set(keys::topics::AUTO_SUBSCRIBE_RETAIN_AS_PUBLISHED, &mut retain_as_published)?;
    section.set(keys::topics::AUTO_SUBSCRIBE_RETAIN_HANDLING, &mut retain_handling)?;
    let Some(filter) = filter else { return Ok(()) };
    let added = settings.add(&filter.value, qos, no_local, retain_as_published, retain_handling);
    added.map_err(|(key, problem)| {
        let place = if key == "no_local" { &no_local_place } else { &filter.place };
        place.error(problem)
    })
}

/// Takes a mandatory string key. Returns `None` only if the whole section is absent.
fn required(section: &mut Section, key: &'static str) -> Result<Option<Placed<String>>, ConfigError> {
    let placed = section.take(key, text)?;
    if placed.is_none() && section.is_present() {
        return Err(section.place(key).error("must be set"));
    }
    Ok(placed)
}
