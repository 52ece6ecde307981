//! `[[bridge.out]]`, `[[bridge.in]]`, and the rule in a `[[webhook]]`.

use flockmq_bridges::kinds::Form;
use flockmq_bridges::rules::{
    InRule, KeptProperties, Mapping, OutRule, StartPosition, Target, has_message, is_reserved, parse_filter,
};
use flockmq_bridges::settings::{BridgeKind, BridgeSettings};
use flockmq_bridges::template::{BodyTemplate, PointTemplate, PointValues, Template, ValueTemplate};
use flockmq_bridges::{Format, ProtocolVersion, Qos, check_header_name};
use flockmq_runtime::workers::EventKind;

use super::connection::one_or_list;
use super::syntax::{CheckSource, Syntax};
use super::{needed, optional, short_text};
use crate::config::auth_sources::named_values;
use crate::config::error::ConfigError;
use crate::config::keys::Keys;
use crate::config::keys::bridges as key;
use crate::config::kind::{Fit, entries, integer, list, parsed, table, text, word};
use crate::config::section::Section;
use crate::config::tree::{Node, Value};

const FORMATS: &[(&str, Format)] = &[
    ("raw", Format::Raw),
    ("flockmq", Format::FlockMq),
    ("rmqtt", Format::Rmqtt),
    ("emqx", Format::Emqx),
    ("comqtt", Format::Comqtt),
];
pub(in crate::config) const PROPERTIES: &[(&str, KeptProperties)] =
    &[("all", KeptProperties::All), ("user", KeptProperties::User), ("none", KeptProperties::None)];
const STARTS: &[(&str, StartPosition)] =
    &[("latest", StartPosition::Latest), ("earliest", StartPosition::Earliest)];

/// Reads the rules of a bridge whose other keys have been read.
pub(super) fn read(
    bridge: &Section,
    syntax: &Syntax,
    outgoing: Vec<Section>,
    incoming: Vec<Section>,
    settings: &mut BridgeSettings,
) -> Result<(), ConfigError> {
    let kind = settings.own.kind();
    if outgoing.is_empty() && incoming.is_empty() {
        let or_in = if kind == BridgeKind::Local { "" } else { " or a [[bridge.in]]" };
        return Err(bridge.place("out").error(format!("a bridge needs a [[bridge.out]]{or_in}")));
    }
    for mut section in outgoing {
        super::refuse_foreign(&section, kind)?;
        let has_target = section.has(key::OUT_TARGET);
        let target = (syntax.target)(&mut section)?;
        let lacks_target = !has_target && !matches!(target, Target::Sql(_));
        if lacks_target && kind == BridgeKind::Local {
            return Err(section.place(key::OUT_TARGET).error("must be set for a local bridge"));
        }
        let mut rule = read_out(&mut section, settings.form(), target)?;
        key::BRIDGE_OUT.read(&mut section, &mut rule.mapping)?;
        if let Some(event) = rule.events.iter().find(|event| lacks_target && !has_message(**event)) {
            return Err(section
                .place(key::OUT_TARGET)
                .error(format!("must be set for the event {}", event.name())));
        }
        settings.outgoing.push(rule);
    }
    for mut section in incoming {
        let source = section.place_of(key::IN_SOURCE);
        let Some(check_source) = syntax.source else {
            return Err(source.error(format!("a bridge of the type {:?} only sends", kind.name())));
        };
        super::refuse_foreign(&section, kind)?;
        let rules = read_in(&mut section, check_source)?;
        if settings.own.stream().is_some_and(|own| own.group.is_none()) {
            return Err(bridge.place(key::GROUP).error("must be set for [[bridge.in]]"));
        }
        let has_echo =
            settings.own.mqtt().is_some_and(|own| own.version != ProtocolVersion::V5 && !own.try_private);
        if let Some(out) =
            settings.outgoing.iter().find(|out| has_echo && rules.iter().any(|rule| out.feeds(rule)))
        {
            return Err(source.error(format!(
                "overlaps the rule out for {:?}, so messages would loop back: use other topics, \
                 version = \"5\" or try_private = true",
                out.mapping.source
            )));
        }
        settings.incoming.extend(rules);
    }
    Ok(())
}

pub(super) fn read_out(section: &mut Section, form: Form, target: Target) -> Result<OutRule, ConfigError> {
    let mut sources = match form == Form::Request || section.has(key::RULE_EVENTS) {
        true => optional(section, key::RULE_SOURCE, sources(local_filter))?
            .unwrap_or_else(|| vec!["#".to_owned()]),
        false => needed(section, key::RULE_SOURCE, sources(local_filter))?,
    };
    let mut has_fixed_qos = form == Form::Local && section.has(key::RULE_QOS);
    if section.has(key::OUT_FIXED_QOS) {
        section.set(key::OUT_FIXED_QOS, &mut has_fixed_qos)?;
    }
    let mapping = read_mapping(section, &key::RULE, key::RULE_SKIP_LEVELS, &sources)?;
    let mut rule =
        OutRule { other_sources: sources.split_off(1), has_fixed_qos, ..OutRule::new(mapping, target) };
    let events = section.fill(key::RULE_EVENTS, one_or_list(event), &mut rule.events)?;
    if rule.events.is_empty() {
        return Err(events.error("the list is empty"));
    }
    if rule.mapping.body.is_some() {
        section.refuse(|key| key == key::RULE_FORMAT, "body is also set: set only one of the two")?;
    }
    rule.format = optional(section, key::RULE_FORMAT, word(FORMATS))?;
    // A webhook's section declares neither this key nor `fixed_qos`.
    if section.has(key::OUT_PARTITION_KEY) {
        rule.partition_key = optional(section, key::OUT_PARTITION_KEY, parsed(Template::parse))?;
    }
    section.fill(key::RULE_HEADERS, |node| headers(node, form), &mut rule.headers)?;
    Ok(rule)
}

/// Reads one section, as a rule for each of its sources.
fn read_in(section: &mut Section, check_source: CheckSource) -> Result<Vec<InRule>, ConfigError> {
    let source = |node: &Node| {
        let source = short_text(node)?;
        check_source(&source)?;
        Ok(source)
    };
    let sources = needed(section, key::IN_SOURCE, sources(source))?;
    let target = local_target(section, key::IN_TARGET)?;
    let start = optional(section, key::IN_START, word(STARTS))?.unwrap_or_default();
    let mapping = read_mapping(section, &key::BRIDGE_IN, key::IN_SKIP_LEVELS, &sources)?;
    let rule =
        |source| InRule { mapping: Mapping { source, ..mapping.clone() }, target: target.clone(), start };
    Ok(sources.into_iter().map(rule).collect())
}

/// Reads a `target` in this cluster.
pub(super) fn local_target(section: &mut Section, name: &'static str) -> Result<Template, ConfigError> {
    let place = section.place_of(name);
    let target = target_template(section, name, Template::parse_topic)?;
    if is_reserved(target.prefix()) && !target.prefix().starts_with("$delayed/") {
        return Err(place.error("this topic is reserved for the broker"));
    }
    Ok(target)
}

/// One source, or an array of at least one. A variable is not split at commas, which a topic may contain.
fn sources(source: impl Fn(&Node) -> Fit<String>) -> impl Fn(&Node) -> Fit<Vec<String>> {
    move |node| match &node.value {
        Value::Array(all) if all.is_empty() => Err("the list is empty".to_owned().into()),
        Value::Array(_) => entries(&source)(node),
        Value::Text(text) if text.replace(' ', "").starts_with("[\"") => entries(&source)(node),
        _ => Ok(vec![source(node)?]),
    }
}

/// Reads the `keys` of one direction, of which `skip_levels` names one. The mapping gets the first of the sources.
fn read_mapping(
    section: &mut Section,
    keys: &Keys<Mapping>,
    skip_levels: &str,
    sources: &[String],
) -> Result<Mapping, ConfigError> {
    let mut mapping = Mapping::new(sources.first().cloned().unwrap_or_default());
    keys.read(section, &mut mapping)?;
    let is_too_short = |source: &String| {
        let each = Mapping::new(source.clone());
        !each.filter().ends_with('#') && each.filter().split('/').count() <= mapping.skip_levels
    };
    if sources.iter().any(is_too_short) {
        return Err(section.place_of(skip_levels).error("skips all levels of the source"));
    }
    Ok(mapping)
}

pub(super) fn read_point(section: &mut Section) -> Result<PointTemplate, ConfigError> {
    let measurement = target_template(section, key::OUT_TARGET, Template::parse)?;
    let tags = optional(section, key::OUT_TAGS, point_values)?.unwrap_or(PointValues::Table(Vec::new()));
    let fields = needed(section, key::OUT_FIELDS, |node| match point_values(node)? {
        PointValues::Table(fields) if fields.is_empty() => Err("a point needs a field".to_owned().into()),
        fields => Ok(fields),
    })?;
    let integer = |node: &Node| match (short_text(node)?, &fields) {
        (name, PointValues::Table(fields)) if fields.iter().all(|(field, _)| *field != name) => {
            Err(format!("fields has no {name:?}").into())
        }
        (name, _) => Ok(name),
    };
    let integers = optional(section, key::OUT_INTEGERS, one_or_list(integer))?.unwrap_or_default();
    let time = optional(section, key::OUT_TIME, parsed(Template::parse))?;
    Ok(PointTemplate { measurement, tags, fields, integers, time })
}

pub(super) fn target_template(
    section: &mut Section,
    name: &'static str,
    parse: fn(&str) -> Result<Template, String>,
) -> Result<Template, ConfigError> {
    let mut target = "${topic}".to_owned();
    let place = section.fill(name, short_text, &mut target)?;
    parse(&target).map_err(|problem| place.error(problem))
}

fn local_filter(node: &Node) -> Fit<String> {
    match parsed(parse_filter)(node)? {
        filter if filter.starts_with("$share/") || filter.starts_with("$queue/") => {
            Err("a bridge runs once per cluster, so it needs no shared subscription".to_owned().into())
        }
        filter => Ok(filter),
    }
}

pub(in crate::config) fn qos(node: &Node) -> Fit<Qos> {
    integer(0..=2_u8)(node).map(|level| Qos::from_u8(level).unwrap_or_default())
}

fn event(node: &Node) -> Fit<EventKind> {
    let found = text(node)?;
    EventKind::ALL.iter().copied().find(|kind| kind.name() == found).ok_or_else(|| {
        let all: Vec<&str> = EventKind::ALL.iter().map(|kind| kind.name()).collect();
        format!("unknown event {found:?}; the events are {}", all.join(", ")).into()
    })
}

fn headers(node: &Node, form: Form) -> Fit<Vec<(String, Template)>> {
    let headers = named_values(node, parsed(Template::parse_header))?;
    for (name, _) in &headers {
        if !(1..=1_024).contains(&name.len()) || name.contains(char::is_control) {
            return Err("a header's name is invalid".to_owned().into());
        }
        if name.to_ascii_lowercase().starts_with("flockmq-") {
            return Err(format!("{name}: names that begin with flockmq- are set by the bridge").into());
        }
        if form == Form::Request {
            check_header_name(name)?;
        }
    }
    Ok(headers)
}

pub(in crate::config) fn body(node: &Node) -> Fit<BodyTemplate> {
    match &node.value {
        // A variable holds a table in TOML syntax.
        Value::Text(_) if table(node).is_ok() => {
            Ok(BodyTemplate::Json(ValueTemplate::Table(named_values(node, value)?)))
        }
        Value::Text(text) | Value::String(text) => Ok(BodyTemplate::parse_text(text)?),
        _ => value(node).map(BodyTemplate::Json),
    }
}

fn value(node: &Node) -> Fit<ValueTemplate> {
    match &node.value {
        Value::Integer(number) => Ok(ValueTemplate::Fixed((*number).into())),
        Value::Float(number) => Ok(ValueTemplate::Fixed((*number).into())),
        Value::Boolean(flag) => Ok(ValueTemplate::Fixed((*flag).into())),
        Value::Array(_) => list(value)(node).map(ValueTemplate::Array),
        Value::Table(_) => named_values(node, value).map(ValueTemplate::Table),
        _ => parsed(Template::parse)(node).map(ValueTemplate::Text),
    }
}

fn point_values(node: &Node) -> Fit<PointValues> {
    match &node.value {
        // A variable holds a table in TOML syntax.
        Value::Text(text) if text.trim_start().starts_with('{') => {}
        Value::Text(text) | Value::String(text) => return Ok(PointValues::parse_object(text)?),
        _ => {}
    }
    let values = named_values(node, value)?;
    values.iter().try_for_each(|(name, _)| PointTemplate::check_name(name))?;
    Ok(PointValues::Table(values))
}
