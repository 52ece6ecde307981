//! The syntax of `$delayed/{seconds}/{topic}`.

use std::time::Duration;

use flockmq_mqtt::topic::{DELAY_PREFIX, TopicRef};

use crate::settings::DelayedSettings;

/// The target topic and delay parsed from a `$delayed/` Topic Name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delay<'a> {
    pub(crate) topic: TopicRef<'a>,
    pub(crate) after: Duration,
}

/// The text after `$delayed/` is malformed or exceeds this node's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoDelay;

impl<'a> Delay<'a> {
    /// Returns `None` if the Topic Name requests no delay or delayed messages are disabled.
    ///
    /// The target topic may not begin with `$`: such topics are reserved for the node.
    pub(crate) fn parse(topic: TopicRef<'a>, settings: &DelayedSettings) -> Option<Result<Self, NoDelay>> {
        let asked = topic.as_str().strip_prefix(DELAY_PREFIX).filter(|_| settings.is_on())?;
        Some(Self::parse_asked(asked, settings.seconds_max).ok_or(NoDelay))
    }

    pub(crate) fn parse_asked(asked: &'a str, seconds_max: u32) -> Option<Self> {
        let (seconds, topic) = asked.split_once('/')?;
        // `parse` would accept a leading `+`, but a Topic Name cannot contain one.
        let seconds = seconds.parse().ok().filter(|seconds: &u32| *seconds <= seconds_max)?;
        let topic = TopicRef::parse(topic).ok().filter(|topic| !topic.is_dollar())?;
        Some(Self { topic, after: Duration::from_secs(u64::from(seconds)) })
    }
}
