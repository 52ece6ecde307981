//! Topic Filters: what subscriptions ask for.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use thiserror::Error;

use super::mismatch::Mismatch;
use super::{LEVELS_MAX, TOPIC_BYTES_MAX, TopicRef, share, split_level};

/// Why a text is not a Topic Filter, with or without a share in front.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FilterError {
    /// [MQTT-4.7.3-1] [MQTT5-4.7.3-1]
    #[error("a topic filter must not be empty")]
    Empty,
    /// [MQTT-4.7.3-3] [MQTT5-4.7.3-3]
    #[error("a topic filter can have at most {TOPIC_BYTES_MAX} bytes")]
    TooLong,
    /// A limit of this broker.
    #[error("a topic filter with wildcards can have at most {LEVELS_MAX} levels")]
    TooManyLevels,
    /// [MQTT-4.7.3-2] [MQTT5-4.7.3-2]
    #[error("a topic filter must not contain U+0000")]
    Null,
    /// [MQTT-4.7.1-2] [MQTT5-4.7.1-1]
    #[error("# must be a whole level, and the last one")]
    MisplacedHash,
    /// [MQTT-4.7.1-3] [MQTT5-4.7.1-2]
    #[error("+ must be a whole level")]
    MisplacedPlus,
    /// [MQTT5-4.8.2-1]
    #[error("a share name must not be empty")]
    ShareNameEmpty,
    /// [MQTT5-4.8.2-1] [MQTT5-4.8.2-2]
    #[error("a share name must not contain /, + or #")]
    ShareNameInvalid,
    /// [MQTT5-4.8.2-2]
    #[error("a share name must be followed by / and a topic filter")]
    ShareWithoutFilter,
    /// `$share/…` or `$queue/…` where only a bare filter is allowed, such as after another share prefix.
    #[error("a share prefix cannot appear inside a topic filter")]
    MisplacedShare,
    /// `$exclusive/…` after a share prefix, or before a filter that begins with `$`.
    #[error("$exclusive/ must come first and be followed by a topic filter that does not begin with $")]
    MisplacedExclusive,
}

/// A valid Topic Filter without a subscription prefix; clones share the text. Invariant: `check` passed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicFilter(Arc<str>);

impl TopicFilter {
    /// Checks the rules for Topic Filters of MQTT 3.1.1 and 5.0; levels may be empty.
    ///
    /// Rejects subscription prefixes. Parse client input with
    /// [`SubscriptionFilter::parse`](super::SubscriptionFilter::parse), which strips them first.
    ///
    /// # Errors
    /// The first rule that `text` breaks.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        check(text)?;
        Ok(Self(text.into()))
    }

    /// Copies text that comes from a valid filter.
    pub(super) fn of_checked(text: &str) -> Self {
        Self(text.into())
    }

    /// The text as sent on the wire.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it can match more than the one Topic Name that it spells.
    #[must_use]
    pub fn has_wildcards(&self) -> bool {
        memchr::memchr2(b'+', b'#', self.0.as_bytes()).is_some()
    }

    /// Whether a message published to `name` belongs to this filter: section 4.7 of both standards, one
    /// level after the other. To find the filters of a name among many use
    /// [`FilterIndex`](super::FilterIndex).
    #[must_use]
    pub fn matches(&self, name: TopicRef<'_>) -> bool {
        // [MQTT-4.7.2-1] [MQTT5-4.7.2-1]
        let starts_with_wildcard = self.0.starts_with(['+', '#']);
        if name.is_dollar() && starts_with_wildcard {
            return false;
        }
        levels_match(Some(&self.0), Some(name.as_str()))
    }

    /// Whether some Topic Name belongs to both filters.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        // [MQTT5-4.7.2-1]
        if self.0.starts_with('$') != other.0.starts_with('$') {
            return false;
        }
        let (mut own, mut others) = (self.0.split('/'), other.0.split('/'));
        loop {
            match (own.next(), others.next()) {
                (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
                (Some(one), Some(other)) if one == other || one == "+" || other == "+" => {}
                _ => return false,
            }
        }
    }

    /// Why a message published to `name` does not belong to this filter; `None` when it does.
    #[must_use]
    pub fn mismatch<'a>(&'a self, name: TopicRef<'a>) -> Option<Mismatch<'a>> {
        (!self.matches(name)).then(|| Mismatch::find(&self.0, name.as_str()))
    }
}

fn check(text: &str) -> Result<(), FilterError> {
    if text.is_empty() {
        return Err(FilterError::Empty);
    }
    if text.len() > TOPIC_BYTES_MAX {
        return Err(FilterError::TooLong);
    }
    if memchr::memchr(0, text.as_bytes()).is_some() {
        return Err(FilterError::Null);
    }
    if share::is_shared(text) {
        return Err(FilterError::MisplacedShare);
    }
    if share::is_exclusive(text) {
        return Err(FilterError::MisplacedExclusive);
    }
    let bytes = text.as_bytes();
    let mut wildcards = false;
    for at in memchr::memchr2_iter(b'+', b'#', bytes) {
        let starts_level = at == 0 || bytes[at - 1] == b'/';
        match (bytes[at], bytes.get(at + 1)) {
            (_, None) | (b'+', Some(b'/')) if starts_level => wildcards = true,
            (b'#', _) => return Err(FilterError::MisplacedHash),
            _ => return Err(FilterError::MisplacedPlus),
        }
    }
    if wildcards && LEVELS_MAX <= bytes.len() && LEVELS_MAX < text.split('/').count() {
        return Err(FilterError::TooManyLevels);
    }
    Ok(())
}

/// Matches what is left of a filter against what is left of a name; `None` is "no level left", which is
/// not the same as one empty level. The rule for a leading `$` is the caller's.
pub(super) fn levels_match(mut filter: Option<&str>, mut name: Option<&str>) -> bool {
    loop {
        let Some(filter_rest) = filter else { return name.is_none() };
        if filter_rest == "#" {
            // `#` also matches its parent level [MQTT5-4.7.1-1], so `name` may be exhausted.
            return true;
        }
        let Some(name_rest) = name else { return false };
        let (wanted, filter_tail) = split_level(filter_rest);
        let (level, name_tail) = split_level(name_rest);
        if wanted != "+" && wanted != level {
            return false;
        }
        (filter, name) = (filter_tail, name_tail);
    }
}

/// Equality, order and hash are those of the text, so a map of filters can be searched with a `str`.
impl Borrow<str> for TopicFilter {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TopicFilter({:?})", &*self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_parse(text: &str, expected: Result<(), FilterError>) {
        let shown: String = text.chars().take(40).collect();
        assert_eq!(TopicFilter::parse(text).map(|_| ()), expected, "{shown:?}");
    }

    fn check_match(filter: &str, name: &str, expected: bool) {
        let filter = TopicFilter::parse(filter).unwrap();
        let name = TopicRef::parse(name).unwrap();
        assert_eq!(filter.matches(name), expected, "{filter} against {name}");
    }

    /// [MQTT5-4.7.1-1]: `#` is the last character, on its own or behind a separator.
    #[test]
    fn hash_is_a_level_of_its_own_and_the_last() {
        for text in ["#", "/#", "sport/tennis/#", "+/#", "$SYS/#", "//#"] {
            check_parse(text, Ok(()));
        }
        for text in ["sport/tennis#", "sport/tennis/#/ranking", "##", "#/", "#/#", "a/#b", "#a", "a/##"] {
            check_parse(text, Err(FilterError::MisplacedHash));
        }
    }

    /// [MQTT5-4.7.1-2]: `+` fills its level.
    #[test]
    fn plus_fills_a_whole_level() {
        for text in ["+", "+/tennis/#", "sport/+/player1", "/+", "+/", "+/+", "/+/", "$SYS/+"] {
            check_parse(text, Ok(()));
        }
        for text in ["sport+", "+sport", "a/b+/c", "++", "+/++", "a+/#", "+#"] {
            check_parse(text, Err(FilterError::MisplacedPlus));
        }
        check_parse("#+", Err(FilterError::MisplacedHash));
    }

    /// [MQTT5-4.7.3-1] to [MQTT5-4.7.3-3].
    #[test]
    fn filters_have_a_length_and_no_null() {
        check_parse("", Err(FilterError::Empty));
        check_parse("a\0b", Err(FilterError::Null));
        check_parse("a/\0", Err(FilterError::Null));
        check_parse(&"a".repeat(TOPIC_BYTES_MAX), Ok(()));
        check_parse(&"a".repeat(TOPIC_BYTES_MAX + 1), Err(FilterError::TooLong));
    }

    #[test]
    fn only_filters_with_wildcards_have_a_limit_on_levels() {
        check_parse(&"/".repeat(TOPIC_BYTES_MAX), Ok(()));
        check_parse(&format!("{}#", "/".repeat(LEVELS_MAX - 1)), Ok(()));
        check_parse(&format!("{}#", "/".repeat(LEVELS_MAX)), Err(FilterError::TooManyLevels));
        check_parse(&format!("+{}", "/".repeat(LEVELS_MAX)), Err(FilterError::TooManyLevels));
        check_parse(&format!("{}#", "+/".repeat(32_000)), Err(FilterError::TooManyLevels));
    }

    #[test]
    fn bare_topic_filter_rejects_share_prefixes() {
        check_parse("$share/g/a", Err(FilterError::MisplacedShare));
        check_parse("$queue/a", Err(FilterError::MisplacedShare));
        check_parse("$exclusive/a", Err(FilterError::MisplacedExclusive));
        for text in ["$share", "$queue", "$shared/g/a", "$SHARE/g/a", "a/$share/g", "/$queue/a", "$exclusive"]
        {
            check_parse(text, Ok(()));
        }
    }

    /// The examples of sections 4.7.1.2, 4.7.1.3 and 4.7.2.
    #[test]
    fn filters_match_what_the_standard_says() {
        for name in ["sport/tennis/player1", "sport/tennis/player1/ranking", "sport/tennis/player1/score/x"] {
            check_match("sport/tennis/player1/#", name, true);
        }
        check_match("sport/#", "sport", true);
        check_match("sport/#", "sport/", true);
        check_match("sport/#", "sports", false);
        check_match("#", "a", true);
        check_match("#", "/", true);
        check_match("sport/tennis/+", "sport/tennis/player1", true);
        check_match("sport/tennis/+", "sport/tennis/player1/ranking", false);
        check_match("sport/+", "sport", false);
        check_match("sport/+", "sport/", true);
        check_match("+/+", "/finance", true);
        check_match("/+", "/finance", true);
        check_match("+", "/finance", false);
        check_match("+/#", "a", true);
        check_match("+/+/#", "a", false);
        check_match("a/+/#", "a/b", true);
        check_match("a/b", "a/b/", false);
        check_match("a//b", "a/b", false);
        check_match("a/+/b", "a//b", true);
        check_match("Accounts", "ACCOUNTS", false);
    }

    /// [MQTT5-4.7.2-1].
    #[test]
    fn a_leading_wildcard_does_not_match_a_leading_dollar() {
        check_match("#", "$SYS/uptime", false);
        check_match("+/uptime", "$SYS/uptime", false);
        check_match("+", "$x", false);
        check_match("+/#", "$SYS", false);
        check_match("$SYS/#", "$SYS/monitor/Clients", true);
        check_match("$SYS/monitor/+", "$SYS/monitor/Clients", true);
        check_match("a/#", "a/$b", true);
        check_match("a/+", "a/$b", true);
        check_match("/#", "/$b", true);
    }
}
