//! `[[bridge]]` and `[[webhook]]`.

mod connection;
mod digest;
pub(super) mod own;
mod proxy;
pub(super) mod rules;
mod syntax;
use std::sync::LazyLock;

use flockmq_bridges::kinds::Form;
use flockmq_bridges::rules::{is_reserved, parse_topic};
use flockmq_bridges::settings::{BridgeKind, BridgeSettings};
use flockmq_runtime::workers::QueueDrop;
use syntax::{Syntax, TYPES};

use super::auth_sources::required;
use super::error::ConfigError;
use super::keys::bridges as key;
use super::kind::{Fit, parsed, text, word};
use super::section::{Place, Reader, Section};
use super::tree::Node;
use super::{Config, Values};

const BRIDGES_MAX: usize = 1_024;
pub(super) const QUEUE_DROPS: &[(&str, QueueDrop)] =
    &[("newest", QueueDrop::Newest), ("oldest", QueueDrop::Oldest), ("never", QueueDrop::Never)];

/// One `[[bridge]]` or `[[webhook]]`.
#[derive(Clone, Debug)]
pub struct ConfiguredBridge {
    /// The start of its keys, such as `bridge.0.`.
    pub prefix: String,
    /// Its settings.
    pub settings: BridgeSettings,
}

/// The bridges, and the source locations of their keys.
#[derive(Default)]
pub(super) struct Draft {
    bridges: Vec<ConfiguredBridge>,
    pub(super) places: Vec<Place>,
}

pub(super) fn read(reader: &mut Reader) -> Result<Draft, ConfigError> {
    let mut bridges = reader.sections("bridge")?.unwrap_or_default();
    let webhooks = reader.sections("webhook")?.unwrap_or_default();
    let (mut all_rules, mut is_known) = (Vec::new(), true);
    for bridge in &mut bridges {
        let (outgoing, incoming) =
            (bridge.numbered_sections("out", "bridge.out")?, bridge.numbered_sections("in", "bridge.in")?);
        is_known &= reader.screen(&outgoing) & reader.screen(&incoming);
        all_rules.push((outgoing, incoming));
    }
    let mut draft = Draft::default();
    // An unknown key may be a misspelling of a missing one, and is reported instead.
    if !(is_known & reader.screen(&bridges) & reader.screen(&webhooks)) {
        return Ok(draft);
    }
    for (mut section, (outgoing, incoming)) in bridges.into_iter().zip(all_rules) {
        draft.places.extend(section.places());
        let syntax = needed(&mut section, key::TYPE, built_in_type)?;
        refuse_foreign(&section, syntax.kind)?;
        let mut settings = draft.read_shared(&mut section, syntax.kind)?;
        if syntax.kind != BridgeKind::Local {
            connection::read_servers(&mut section, syntax, &mut settings)?;
        }
        key::BRIDGE.read(&mut section, &mut settings)?;
        (syntax.own)(&mut section, &mut settings)?;
        rules::read(&section, syntax, outgoing, incoming, &mut settings)?;
        draft.add(reader, section, settings);
    }
    for mut section in webhooks {
        draft.places.extend(section.places());
        let mut settings = draft.read_shared(&mut section, BridgeKind::Webhook)?;
        let target = connection::read_url(&mut section, &mut settings)?;
        own::read_webhook(&mut section, &mut settings)?;
        settings.outgoing.push(rules::read_out(&mut section, Form::Request, target)?);
        draft.add(reader, section, settings);
    }
    Ok(draft)
}

impl Draft {
    /// Reads the keys that every type has, except those of the connection.
    fn read_shared(&self, section: &mut Section, kind: BridgeKind) -> Result<BridgeSettings, ConfigError> {
        let name = needed(section, key::NAME, |node| self.new_name(node))?;
        let mut settings = BridgeSettings::new(name, (kind.traits().defaults)());
        key::CONNECTION.read(section, &mut settings)?;
        let workers = section.place_of(key::WORKERS);
        if settings.form() == Form::Mqtt && settings.workers != 1 {
            return Err(
                workers.error("an MQTT bridge has one session on the other broker, and therefore one worker")
            );
        }
        Ok(settings)
    }

    fn new_name(&self, node: &Node) -> Fit<String> {
        let name = text(node)?;
        let is_plain = name.starts_with(char::is_alphanumeric)
            && name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
        let problem = if !is_plain || 64 < name.len() {
            format!(
                "{name:?} is not a valid name: use 1 to 64 bytes of letters and digits, with - _ . between them"
            )
        } else if self.bridges.iter().any(|other| other.settings.name == name) {
            format!("another bridge or webhook is also named {name:?}")
        } else if self.bridges.len() == BRIDGES_MAX {
            format!("the limit of {BRIDGES_MAX} bridges and webhooks is reached")
        } else {
            return Ok(name);
        };
        Err(problem.into())
    }

    fn add(&mut self, reader: &mut Reader, section: Section, settings: BridgeSettings) {
        self.bridges.push(ConfiguredBridge { prefix: section.place("").key, settings });
        reader.close(section);
    }

    /// Gives each bridge the digest of its values, and the words that its errors must not show.
    pub(super) fn settle(mut self, values: &Values) -> Vec<ConfiguredBridge> {
        for ConfiguredBridge { prefix, settings } in &mut self.bridges {
            (settings.digest, settings.redactor) = (digest::of(values, prefix), values.redactor(prefix));
        }
        self.bridges
    }
}

impl ConfiguredBridge {
    /// The warning for a bridge that publishes dead letters, which no longer have the protection of their own topics.
    pub(crate) fn dead_letter_warning(&self) -> Option<String> {
        let topic = self.settings.dead_letter.as_ref().filter(|_| self.settings.is_enabled)?;
        Some(format!(
            "anyone who may subscribe to {topic:?} can read the failed messages of {}, regardless of the ACL for \
             their original topics",
            self.settings.name
        ))
    }

    /// The keys that every type has and that have a default, with their values in TOML syntax.
    pub(super) fn shared_values(&self) -> impl Iterator<Item = (String, String)> {
        let it = &self.settings;
        let time = |time| format!("\"{}\"", humantime::format_duration(time));
        let limit =
            |limit: Option<usize>| limit.map_or_else(|| "\"auto\"".to_owned(), |limit| limit.to_string());
        let drop = QUEUE_DROPS.iter().find(|(_, drop)| *drop == it.queue_drop).map_or("", |(word, _)| word);
        let values = [
            (key::ENABLED, it.is_enabled.to_string()),
            (key::WORKERS, it.workers.to_string()),
            (key::TIMEOUT, time(it.timeout)),
            (key::MAX_RETRY_DELAY, time(it.retry_delay_max)),
            (key::MAX_INFLIGHT, it.inflight_max.to_string()),
            (key::MAX_MESSAGE_RATE, it.message_rate_max.to_string()),
            (key::MAX_QUEUE, limit(it.queue_len_max)),
            (key::MAX_QUEUE_BYTES, limit(it.queue_bytes_max)),
            (key::QUEUE_DROP, format!("{drop:?}")),
            (key::QUEUE_QOS0, it.queue_qos0.to_string()),
            (key::START_DELAY, time(it.start_delay)),
        ];
        values.into_iter().map(|(key, value)| (format!("{}{key}", self.prefix), value))
    }
}

/// Gives the bridges with `proxy = "env"` their proxies.
pub(super) fn apply_environment(
    config: &mut Config,
    environment: &[(String, String)],
) -> Result<(), ConfigError> {
    for ConfiguredBridge { prefix, settings } in &mut config.bridges {
        if settings.takes_proxy_from_environment {
            proxy::apply_environment(&mut settings.servers, environment)
                .map_err(|problem| config.places.error(&format!("{prefix}{}", key::PROXY), &problem))?;
        }
    }
    Ok(())
}

/// Takes the new bridges. One that exists keeps its number of workers, on which the order of each client's messages
/// depends. Returns the keys that wait for a restart.
pub(super) fn adopt(own: &mut Vec<ConfiguredBridge>, new: &[ConfiguredBridge]) -> Vec<String> {
    let (old, mut waiting) = (std::mem::replace(own, new.to_vec()), Vec::new());
    for ConfiguredBridge { prefix, settings } in own {
        let is_same =
            |old: &&BridgeSettings| old.name == settings.name && old.own.kind() == settings.own.kind();
        if let Some(old) = old.iter().map(|old| &old.settings).find(is_same)
            && old.workers != settings.workers
        {
            settings.workers = old.workers;
            waiting.push(format!("{prefix}{}", key::WORKERS));
        }
    }
    waiting
}

fn built_in_type(node: &Node) -> Fit<&'static Syntax> {
    static WORDS: LazyLock<Vec<(&str, &Syntax)>> =
        LazyLock::new(|| TYPES.iter().map(|it| (it.kind.name(), it)).collect());
    let syntax = word(&WORDS)(node)?;
    let name = syntax.kind.name();
    match syntax.kind.is_built_in() {
        true => Ok(syntax),
        false => {
            Err(format!("this binary was built without the feature {name}: build it with --features {name}")
                .into())
        }
    }
}

/// Fails if a bridge or one of its rules has a key that only other types have.
fn refuse_foreign(section: &Section, kind: BridgeKind) -> Result<(), ConfigError> {
    section
        .refuse_other_types(kind.name(), &format!("a bridge of the type {:?} has no such key", kind.name()))
}

pub(super) fn local_topic(node: &Node) -> Fit<String> {
    match parsed(parse_topic)(node)? {
        topic if is_reserved(&topic) => Err(format!("{topic:?} is reserved for the broker").into()),
        topic => Ok(topic),
    }
}

fn optional<T: 'static>(
    section: &mut Section,
    key: &'static str,
    fit: impl Fn(&Node) -> Fit<T>,
) -> Result<Option<T>, ConfigError> {
    Ok(section.take(key, fit)?.map(|placed| placed.value))
}

fn needed<T: 'static>(
    section: &mut Section,
    key: &'static str,
    fit: impl Fn(&Node) -> Fit<T>,
) -> Result<T, ConfigError> {
    let value = optional(section, key, fit)?;
    required(section, key, value)
}

/// Text that fits a string of MQTT or Kafka, and is not empty.
pub(super) fn short_text(node: &Node) -> Fit<String> {
    match text(node)? {
        text if (1..=32_767).contains(&text.len()) && !text.contains(char::is_control) => Ok(text),
        _ => Err("expected 1 to 32767 bytes without control characters".to_owned().into()),
    }
}
