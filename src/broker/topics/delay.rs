//! The syntax of `$delayed/{seconds}/{topic}`.

use std::time::Duration;

use crate::broker::settings::DelayedSettings;
use crate::topic::TopicRef;

/// What a Topic Name begins with that asks for a delay.
pub(in crate::broker) const DELAY_PREFIX: &str = "$delayed/";

/// Splits what asks for a delay from the topic behind it; `None` when nothing does. Whether the delay is one that this
/// node takes is not looked at.
pub(super) fn split_delay(topic: &str) -> Option<(&str, &str)> {
    let seconds = topic.strip_prefix(DELAY_PREFIX)?.find('/')?;
    Some(topic.split_at(DELAY_PREFIX.len() + seconds + 1))
}

/// What a Topic Name with a delay in front asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::broker) struct Delay<'a> {
    pub(in crate::broker) topic: TopicRef<'a>,
    pub(in crate::broker) after: Duration,
}

/// The text behind `$delayed/` is no delay that this node takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::broker) struct NoDelay;

impl<'a> Delay<'a> {
    /// `None` when the Topic Name does not ask for a delay, or the node has none to give.
    ///
    /// The topic behind the seconds may not begin with `$`: those are the node's own, later as well as now.
    pub(in crate::broker) fn parse(
        topic: TopicRef<'a>,
        settings: &DelayedSettings,
    ) -> Option<Result<Self, NoDelay>> {
        let asked = topic.as_str().strip_prefix(DELAY_PREFIX).filter(|_| settings.is_on())?;
        Some(Self::parse_asked(asked, settings.seconds_max).ok_or(NoDelay))
    }

    pub(in crate::broker) fn parse_asked(asked: &'a str, seconds_max: u32) -> Option<Self> {
        let (seconds, topic) = asked.split_once('/')?;
        // The one sign that would be taken, `+`, is in no Topic Name.
        let seconds = seconds.parse().ok().filter(|seconds: &u32| *seconds <= seconds_max)?;
        let topic = TopicRef::parse(topic).ok().filter(|topic| !topic.is_dollar())?;
        Some(Self { topic, after: Duration::from_secs(u64::from(seconds)) })
    }
}
