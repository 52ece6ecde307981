//! A listener's mountpoint: a prefix that its clients' topics get on the way in and lose on the way out.

use std::sync::Arc;

use crate::codec::ReasonCode;
use crate::topic::{SubscriptionFilter, TopicFilter, TopicName, TopicRef, split_delay};

/// One or more whole topic levels, with the `/` after the last.
#[derive(Clone, Debug, PartialEq, Eq)]
// Every connection holds one, so the pointer is thin.
pub struct Mountpoint(Arc<String>);

/// The text cannot be a mountpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected topic levels that end in /, such as \"tenant1/\", without + or # and without $ in front")]
pub struct MountpointError;

impl Mountpoint {
    /// # Errors
    /// The text is no Topic Name, begins with `$` or does not end with `/`.
    pub fn parse(text: &str) -> Result<Self, MountpointError> {
        let is_valid = text.ends_with('/') && TopicRef::parse(text).is_ok_and(|topic| !topic.is_dollar());
        is_valid.then(|| Self(Arc::new(text.to_owned()))).ok_or(MountpointError)
    }

    /// The prefix, with its last `/`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a Topic Name or a Topic Filter is below this mountpoint.
    #[must_use]
    pub fn contains(&self, topic: &str) -> bool {
        self.hidden_len(topic).is_some()
    }

    /// Whether two clients are of different tenants. A client without a mountpoint is no tenant.
    #[must_use]
    pub fn differ(one: Option<&Self>, other: Option<&Self>) -> bool {
        one.zip(other).is_some_and(|(one, other)| one != other)
    }

    /// Mounts a client's Topic Name. A delay stays in front; other reserved topics stay as they are and are refused
    /// later.
    pub(super) fn name(&self, topic: TopicRef<'_>) -> Result<TopicName, ReasonCode> {
        let text = topic.as_str();
        let (delay, target) = split_delay(text).unwrap_or(("", text));
        if target.is_empty() || (target.starts_with('$') && topic.is_reserved()) {
            return Ok(topic.into());
        }
        TopicName::parse(&[delay, &self.0, target].concat()).map_err(|_| ReasonCode::TopicNameInvalid)
    }

    /// Mounts a client's filter behind its share prefix, if it has one.
    pub(super) fn filter(&self, mut filter: SubscriptionFilter) -> Result<SubscriptionFilter, ReasonCode> {
        let mounted = TopicFilter::parse(&[&self.0, filter.filter.as_str()].concat());
        filter.filter = mounted.map_err(|_| ReasonCode::TopicFilterInvalid)?;
        Ok(filter)
    }

    /// The number of leading bytes that a client does not see of this topic; `None` for a topic outside the
    /// mountpoint.
    pub(super) fn hidden_len(&self, topic: &str) -> Option<usize> {
        topic.strip_prefix(self.0.as_str()).filter(|rest| !rest.is_empty()).map(|_| self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant() -> Mountpoint {
        Mountpoint::parse("site/a/").unwrap()
    }

    #[test]
    fn mountpoint_is_whole_topic_levels() {
        for text in ["", "a", "a/+/", "#/", "$SYS/", "a\0/"] {
            assert_eq!(Mountpoint::parse(text), Err(MountpointError), "{text:?}");
        }
    }

    #[test]
    fn mountpoint_goes_behind_a_delay_and_before_no_other_dollar_topic() {
        for (topic, mounted) in [
            ("lamp", "site/a/lamp"),
            ("/", "site/a//"),
            ("$delayed/5/lamp", "$delayed/5/site/a/lamp"),
            ("$delayed/5/", "$delayed/5/"),
            ("$delayed/5", "$delayed/5"),
            ("$delayed/5/$SYS/x", "$delayed/5/$SYS/x"),
            ("$SYS/x", "$SYS/x"),
        ] {
            assert_eq!(tenant().name(TopicRef::parse(topic).unwrap()).unwrap().as_str(), mounted);
        }
        let longest = "x".repeat(65_535);
        assert_eq!(tenant().name(TopicRef::parse(&longest).unwrap()), Err(ReasonCode::TopicNameInvalid));
    }

    #[test]
    fn mountpoint_goes_behind_a_share_prefix() {
        let parse = |text| SubscriptionFilter::parse(text).unwrap();
        for (filter, mounted) in
            [("#", "site/a/#"), ("$share/g/+", "$share/g/site/a/+"), ("$SYS/#", "site/a/$SYS/#")]
        {
            assert_eq!(tenant().filter(parse(filter)), Ok(parse(mounted)));
        }
    }

    #[test]
    fn topics_outside_the_mountpoint_have_no_name_for_its_clients() {
        for (topic, hidden) in
            [("site/a/x", Some(7)), ("site/a/", None), ("site/a", None), ("site/ab/x", None)]
        {
            assert_eq!(tenant().hidden_len(topic), hidden, "{topic}");
        }
    }
}
