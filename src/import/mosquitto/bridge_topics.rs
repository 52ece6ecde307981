//! Translates the lines `topic PATTERN [DIRECTION [QOS [LOCAL_PREFIX REMOTE_PREFIX]]]` of a bridge into its rules.

use flockmq_bridges::rules::{InRule, Mapping, OutRule, StartPosition, Target, is_reserved, parse_filter};
use flockmq_bridges::template::Template;

use super::draft::{Draft, Keys, Obstacle, left_out, quoted};
use super::lines::Line;
use super::setup::Connection;

/// The rules of one bridge, each with its keys.
#[derive(Default)]
pub(super) struct BridgeRules {
    outgoing: Vec<(OutRule, Keys)>,
    incoming: Vec<(InRule, Keys)>,
}

impl BridgeRules {
    /// `has_no_local` says whether the other broker holds back the bridge's own messages.
    pub(super) fn new(
        draft: &mut Draft<'_>,
        connection: &Connection,
        has_no_local: bool,
    ) -> Result<Self, Obstacle> {
        let mut rules = Self::default();
        for line in &connection.topics {
            draft.keep(rules.add(line), "topic")?;
        }
        if rules.outgoing.is_empty() && rules.incoming.is_empty() {
            return left_out(&connection.line, "it has no topic");
        }
        if !has_no_local
            && rules.outgoing.iter().any(|out| rules.incoming.iter().any(|it| out.0.feeds(&it.0)))
        {
            return left_out(&connection.line, "a topic in both directions needs try_private or mqttv50");
        }
        if connection.options.flag("bridge_outgoing_retain")? == Some(false) {
            rules.outgoing.iter_mut().for_each(|(_, keys)| _ = keys.insert("retain", false.to_string()));
        }
        Ok(rules)
    }

    pub(super) fn write(&self, draft: &mut Draft<'_>) {
        self.outgoing.iter().for_each(|(_, keys)| draft.write_section("[[bridge.out]]", keys));
        self.incoming.iter().for_each(|(_, keys)| draft.write_section("[[bridge.in]]", keys));
    }

    fn add(&mut self, line: &Line) -> Result<(), Obstacle> {
        let in_quotes = line.value.strip_prefix('"').and_then(|rest| rest.split_once('"'));
        let (pattern, rest) = in_quotes.or(line.value.split_once([' ', '\t'])).unwrap_or((&line.value, ""));
        let mut words = rest.split_ascii_whitespace().take_while(|word| !word.starts_with('#'));
        let [direction, qos, local, remote] =
            ["out", "0", "", ""].map(|usual| words.next().filter(|it| *it != "\"\"").unwrap_or(usual));
        let direction = direction.to_ascii_lowercase();
        if !matches!((direction.as_str(), qos), ("out" | "in" | "both", "0" | "1" | "2")) {
            return left_out(line, "the direction or the QoS is unknown");
        }
        let Some((outgoing, incoming)) =
            rule(pattern, qos, local, remote).zip(rule(pattern, qos, remote, local))
        else {
            return left_out(line, "the pattern and its prefixes do not form a valid topic filter");
        };
        let is_shared = outgoing.0.filter() != outgoing.0.source;
        if (direction != "in" && is_shared) || (direction != "out" && is_reserved(incoming.1.prefix())) {
            return left_out(line, "the local topic is reserved");
        }
        if direction != "in" {
            let (mapping, target, keys) = outgoing;
            self.outgoing.push((OutRule::new(mapping, Target::Topic(target)), keys));
        }
        if direction != "out" {
            let (mapping, target, keys) = incoming;
            self.incoming.push((InRule { mapping, target, start: StartPosition::default() }, keys));
        }
        Ok(())
    }
}

/// The rule that replaces the prefix `from` by `to`.
fn rule(pattern: &str, qos: &str, from: &str, to: &str) -> Option<(Mapping, Template, Keys)> {
    const UNCHANGED: &str = "${topic}";
    let mut mapping = Mapping::new(parse_filter(&format!("{from}{pattern}")).ok()?);
    // The topics of a shared subscription arrive without its name.
    let from = from.get(mapping.source.len() - mapping.filter().len()..).unwrap_or_default();
    let target = if from == to {
        UNCHANGED.to_owned()
    } else if !pattern.contains(['+', '#']) {
        format!("{to}{pattern}")
    } else if from.is_empty() || from.ends_with('/') {
        mapping.skip_levels = from.matches('/').count();
        format!("{to}{UNCHANGED}")
    } else {
        format!("{to}${{topic[{}:] | safe}}", from.chars().count())
    };
    let mut keys = Keys::from([("source", quoted(&mapping.source)), ("qos", qos.to_owned())]);
    keys.extend((target != UNCHANGED).then(|| ("target", quoted(&target))));
    keys.extend((mapping.skip_levels != 0).then(|| ("skip_levels", mapping.skip_levels.to_string())));
    Some((mapping, Template::parse_topic(&target).ok()?, keys))
}
