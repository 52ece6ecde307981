//! The prefix `$delayed/{seconds}/` of a Topic Name.

/// The Topic Name prefix that requests a delay.
pub const DELAY_PREFIX: &str = "$delayed/";

/// Splits a topic into its delay prefix and the rest; `None` if there is no prefix. Does not validate the
/// delay.
#[must_use]
pub fn split_delay(topic: &str) -> Option<(&str, &str)> {
    let seconds = topic.strip_prefix(DELAY_PREFIX)?.find('/')?;
    Some(topic.split_at(DELAY_PREFIX.len() + seconds + 1))
}
