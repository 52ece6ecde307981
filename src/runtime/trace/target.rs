//! The subject of a trace.

use flockmq_mqtt::topic::TopicFilter;

/// The longest Client Identifier or Topic Filter that can be traced.
const BYTES_MAX: usize = 4_096;

/// The client or the topics that a trace follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A Client Identifier.
    Client(Box<str>),
    /// A valid Topic Filter.
    Topic(Box<str>),
}

impl Target {
    /// Checks that exactly one of the two is given, and is valid.
    ///
    /// # Errors
    /// A sentence for the user.
    pub fn new(client: Option<&str>, topic: Option<&str>) -> Result<Self, String> {
        match (client, topic) {
            (Some(text), None) | (None, Some(text)) if text.is_empty() || BYTES_MAX < text.len() => {
                Err(format!("a traced client or topic must have 1 to {BYTES_MAX} bytes"))
            }
            (Some(client), None) => Ok(Self::Client(client.into())),
            (None, Some(topic)) => match TopicFilter::parse(topic) {
                Ok(_) => Ok(Self::Topic(topic.into())),
                Err(error) => Err(format!("topic: {error}")),
            },
            _ => Err("a trace follows either a client or a topic".to_owned()),
        }
    }

    /// Whether the trace may want something of this client.
    #[must_use]
    pub fn may_want(&self, client: &str) -> bool {
        match self {
            Self::Client(own) => **own == *client,
            Self::Topic(_) => true,
        }
    }

    /// Whether the trace wants something of this client about this Topic Name or Topic Filter.
    #[must_use]
    pub fn wants(&self, client: Option<&str>, topic: Option<&str>) -> bool {
        match self {
            Self::Client(own) => Some(&**own) == client,
            Self::Topic(own) => topic.is_some_and(|topic| overlap(own, without_group(topic))),
        }
    }
}

fn without_group(filter: &str) -> &str {
    let shared = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
    shared.map_or(filter, |(_, filter)| filter)
}

/// Whether some Topic Name matches both filters. A Topic Name is a filter that matches only itself.
fn overlap(a: &str, b: &str) -> bool {
    // A wildcard does not match a leading `$` [MQTT5-4.7.2-1].
    if a.starts_with('$') != b.starts_with('$') {
        return false;
    }
    let (mut a, mut b) = (a.split('/'), b.split('/'));
    loop {
        match (a.next(), b.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_trace_wants_the_names_and_filters_that_overlap() {
        let wants = |own, other| Target::new(None, Some(own)).unwrap().wants(None, Some(other));
        for (own, other) in
            [("a/#", "a"), ("a/+", "a/b"), ("a/b", "+/#"), ("a/+", "$share/g/+/b"), ("$x/#", "$x/y")]
        {
            assert!(wants(own, other), "{own} {other}");
        }
        for (own, other) in
            [("a/+", "a"), ("a/+", "a/b/c"), ("a/#", "b/#"), ("#", "$SYS/a"), ("$SYS/a", "+/a")]
        {
            assert!(!wants(own, other), "{own} {other}");
        }
    }
}
