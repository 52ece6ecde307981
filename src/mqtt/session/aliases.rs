//! Topic aliases that this node makes towards a client: a long Topic Name goes over the wire once.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

/// A shorter Topic Name than this is hardly longer than the alias that would stand for it.
const TOPIC_BYTES_MIN: usize = 8;

/// The outgoing Topic Aliases of one connection, assigned to the first topics until it ends [MQTT5-3.3.2-7].
/// `None` if the client accepts none [MQTT5-3.1.2-27], which is the usual case.
#[derive(Debug, Default)]
pub(super) struct Aliases(Option<Box<Made>>);

#[derive(Debug)]
struct Made {
    /// The client's Topic Alias Maximum [MQTT5-3.1.2-26].
    max: u16,
    numbers: BTreeMap<Box<str>, NonZeroU16>,
}

/// An alias for one PUBLISH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Alias {
    pub(super) number: NonZeroU16,
    /// The client knows what it stands for, so the Topic Name is left out.
    pub(super) is_known: bool,
}

impl Aliases {
    pub(super) fn is_unused(&self) -> bool {
        self.0.is_none()
    }

    /// For a new connection.
    pub(super) fn new(max: u16) -> Self {
        Self((0 < max).then(|| Box::new(Made { max, numbers: BTreeMap::new() })))
    }

    /// Returns the topic's alias, or a free one if any is left. A new alias is recorded only once it is sent.
    #[inline]
    pub(super) fn get(&self, topic: &str) -> Option<Alias> {
        let made = self.0.as_ref().filter(|_| TOPIC_BYTES_MIN <= topic.len())?;
        if let Some(&number) = made.numbers.get(topic) {
            return Some(Alias { number, is_known: true });
        }
        let next = u16::try_from(made.numbers.len() + 1).ok().filter(|next| *next <= made.max)?;
        NonZeroU16::new(next).map(|number| Alias { number, is_known: false })
    }

    /// Records that a message was sent with this alias.
    #[inline(always)]
    pub(super) fn on_sent(&mut self, topic: &str, alias: Option<Alias>) {
        if let Some((made, Alias { number, is_known: false })) = self.0.as_mut().zip(alias) {
            made.numbers.insert(topic.into(), number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// [MQTT5-3.1.2-26] [MQTT5-3.1.2-27] [MQTT5-3.3.2-8] [MQTT5-3.3.2-11]
    #[test]
    fn topic_aliases_go_to_the_first_topics_up_to_the_maximum() {
        let mut aliases = Aliases::new(2);
        let mut check = |topic: &str, is_sent, expected: Option<(u16, bool)>| {
            let alias = aliases.get(topic);
            assert_eq!(alias.map(|alias| (alias.number.get(), alias.is_known)), expected, "{topic}");
            if is_sent {
                aliases.on_sent(topic, alias);
            }
        };
        check("a long topic", false, Some((1, false)));
        check("a long topic", true, Some((1, false)));
        check("a long topic", true, Some((1, true)));
        check("short", true, None);
        check("another one", true, Some((2, false)));
        check("a third one", true, None);
        check("another one", true, Some((2, true)));
        assert_eq!(Aliases::new(0).get("a long topic"), None);
    }
}
