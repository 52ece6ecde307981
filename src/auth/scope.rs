//! The topics that a rule covers: a Topic Filter with the placeholders `%c` and `%u`. Sans-io.

use std::fmt;
use std::sync::Arc;

use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::{DELAY_PREFIX, FilterError, TopicFilter};

const CLIENT_ID: &str = "%c";
const USER_NAME: &str = "%u";

/// A Topic Filter with `%c` or `${clientid}`, the Client Identifier, and `%u` or `${username}`, the User Name, anywhere in its levels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    levels: Box<[Level]>,
    asks_for_user: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Level {
    Text(Box<str>),
    /// `+`
    Any,
    /// `#`
    Rest,
    /// A level that contains placeholders.
    Made(Box<[Part]>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(Box<str>),
    ClientId,
    UserName,
}

/// The reason a scope is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScopeError {
    /// The text is not a valid Topic Filter once `%c` and `%u` are substituted.
    #[error(transparent)]
    Filter(#[from] FilterError),
    /// The text begins with `$delayed/`, so it would never match.
    #[error("rules see the topic without $delayed/ and the seconds: omit them")]
    Delayed,
}

/// A client's Client Identifier and User Name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Names {
    client_id: ClientId,
    user: Option<Arc<str>>,
    /// Whether each name is free of `/`, `+` and `#`, and so safe to substitute into a topic.
    is_id_plain: bool,
    is_user_plain: bool,
}

impl Names {
    pub(super) fn new(client_id: ClientId, user: Option<Arc<str>>) -> Self {
        let is_plain = |name: &str| !name.contains(['/', '+', '#']);
        let (is_id_plain, is_user_plain) =
            (is_plain(client_id.as_str()), user.as_deref().is_none_or(is_plain));
        Self { client_id, user, is_id_plain, is_user_plain }
    }

    pub(super) fn client_id(&self) -> &str {
        self.client_id.as_str()
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Whether both names can stand at any place of a topic.
    pub(super) fn are_plain(&self) -> bool {
        let has_dollar =
            self.client_id().starts_with('$') || self.user().is_some_and(|user| user.starts_with('$'));
        self.is_id_plain && self.is_user_plain && !has_dollar
    }

    /// The text to substitute for a part; `None` if the name is missing or unsafe at that position.
    fn fill<'a>(&'a self, part: &'a Part, is_first: bool) -> Option<&'a str> {
        let (name, is_plain) = match part {
            Part::Text(text) => return Some(text),
            Part::ClientId => (self.client_id.as_str(), self.is_id_plain),
            Part::UserName => (self.user.as_deref()?, self.is_user_plain),
        };
        (is_plain && !(is_first && name.starts_with('$'))).then_some(name)
    }
}

/// The overlap between a filter and a scope, from the largest to the smallest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Overlap {
    /// Every topic that it matches is in the scope.
    Whole,
    /// Some matching topics are in the scope, or the result is undefined because a client name contains `/`,
    /// `+` or `#`.
    Part,
    /// No matching topic is in the scope.
    Nothing,
}

/// The result of comparing a level after substituting the client's names.
enum Likeness {
    Same,
    Other,
    /// The client's name cannot safely be substituted.
    Unclear,
}

impl Scope {
    /// # Errors
    /// The text is not a valid Topic Filter for any client.
    pub fn parse(text: &str) -> Result<Self, ScopeError> {
        if text.starts_with(DELAY_PREFIX) {
            return Err(ScopeError::Delayed);
        }
        // Also accept the placeholder syntax of topic rewrites and automatic subscriptions.
        let text = &text.replace("${clientid}", CLIENT_ID).replace("${username}", USER_NAME);
        TopicFilter::parse(&text.replace(CLIENT_ID, "x").replace(USER_NAME, "x"))?;
        Ok(Self::of_levels(text))
    }

    /// Parses a Topic Filter in which only `%c` and `%u` are placeholders.
    ///
    /// # Errors
    /// The text is no Topic Filter.
    pub fn with_names(text: &str) -> Result<Self, FilterError> {
        TopicFilter::parse(text)?;
        Ok(Self::of_levels(text))
    }

    /// Parses a Topic Filter without placeholders.
    ///
    /// # Errors
    /// The text is no Topic Filter.
    pub fn literal(text: &str) -> Result<Self, FilterError> {
        TopicFilter::parse(text)?;
        let level = |text: &str| if text.contains('%') { Level::Text(text.into()) } else { Level::new(text) };
        Ok(Self { levels: text.split('/').map(level).collect(), asks_for_user: false })
    }

    fn of_levels(text: &str) -> Self {
        Self { levels: text.split('/').map(Level::new).collect(), asks_for_user: text.contains(USER_NAME) }
    }

    /// Whether the scope has an unknown placeholder such as `${client}`, which is matched literally and is
    /// probably a mistake.
    #[must_use]
    pub fn has_unknown_gap(&self) -> bool {
        self.levels.iter().any(|level| match level {
            Level::Text(text) => resembles_placeholder(text),
            Level::Made(parts) => {
                parts.iter().any(|part| matches!(part, Part::Text(text) if resembles_placeholder(text)))
            }
            Level::Any | Level::Rest => false,
        })
    }

    /// The levels without a wildcard or placeholder, each with its place.
    pub(super) fn plain_levels(&self) -> impl Iterator<Item = (usize, &str)> {
        self.levels.iter().enumerate().filter_map(|(place, level)| match level {
            Level::Text(text) => Some((place, &**text)),
            Level::Any | Level::Rest | Level::Made(_) => None,
        })
    }

    /// Whether the scope uses the User Name placeholder.
    #[must_use]
    pub fn asks_for_user(&self) -> bool {
        self.asks_for_user
    }

    /// Compares with a Topic Filter, or with a Topic Name, which matches itself alone. Never answers `Whole` when a
    /// topic is left out.
    pub(super) fn overlap(&self, filter: &str, whose: &Names) -> Overlap {
        if self.is_for_others(whose) {
            return Overlap::Nothing;
        }
        let starts_with_wildcard = matches!(self.levels.first(), Some(Level::Any | Level::Rest));
        let is_dollar = matches!(self.levels.first(), Some(Level::Text(text)) if text.starts_with('$'));
        // [MQTT5-4.7.2-1], seen from both sides.
        if starts_with_wildcard && filter.starts_with('$') || is_dollar && filter.starts_with(['+', '#']) {
            return Overlap::Nothing;
        }
        let mut found = Overlap::Whole;
        let mut levels = filter.split('/');
        for (n, own) in self.levels.iter().enumerate() {
            if *own == Level::Rest {
                return found; // `#` also matches its parent level.
            }
            match (own, levels.next()) {
                (_, None) => return Overlap::Nothing,
                (_, Some("#")) => return Overlap::Part,
                (Level::Any, Some(_)) => {}
                (_, Some("+")) => found = Overlap::Part,
                (_, Some(level)) => match own.compare(level, n == 0, whose) {
                    Likeness::Same => {}
                    Likeness::Other => return Overlap::Nothing,
                    Likeness::Unclear => return Overlap::Part,
                },
            }
        }
        match levels.next() {
            None => found,
            Some("#") => Overlap::Part,
            Some(_) => Overlap::Nothing,
        }
    }

    /// Compares a filter literally with the scope, after substituting the client's names.
    pub(super) fn is_same(&self, filter: &str, whose: &Names) -> Overlap {
        if self.is_for_others(whose) {
            return Overlap::Nothing;
        }
        let mut levels = filter.split('/');
        for (n, own) in self.levels.iter().enumerate() {
            let likeness = match (own, levels.next()) {
                (_, None) => Likeness::Other,
                (Level::Any, Some(level)) => Likeness::of(level == "+"),
                (Level::Rest, Some(level)) => Likeness::of(level == "#"),
                (_, Some(level)) => own.compare(level, n == 0, whose),
            };
            match likeness {
                Likeness::Same => {}
                Likeness::Other => return Overlap::Nothing,
                Likeness::Unclear => return Overlap::Part,
            }
        }
        if levels.next().is_none() { Overlap::Whole } else { Overlap::Nothing }
    }

    /// Compares with the topics of another scope, for one and the same client of unknown names.
    pub(super) fn overlap_with(&self, other: &Self) -> Overlap {
        let is_dollar =
            |it: &Self| matches!(it.levels.first(), Some(Level::Text(text)) if text.starts_with('$'));
        let has_text = |it: &Self| matches!(it.levels.first(), Some(Level::Text(_)));
        if is_dollar(self) && !has_text(other) || is_dollar(other) && !has_text(self) {
            return Overlap::Nothing;
        }
        let (mut found, mut own, mut others) = (Overlap::Whole, self.levels.iter(), other.levels.iter());
        loop {
            match (own.next(), others.next()) {
                (Some(Level::Rest), _) | (None, None) => return found,
                (_, Some(Level::Rest)) => return Overlap::Part,
                (None, _) | (_, None) => return Overlap::Nothing,
                (Some(a), Some(b)) if *a == Level::Any || a == b => {}
                (Some(Level::Text(text)), Some(level)) | (Some(level), Some(Level::Text(text)))
                    if !level.may_be(text) =>
                {
                    return Overlap::Nothing;
                }
                (Some(_), Some(_)) => found = Overlap::Part,
            }
        }
    }

    /// The scope with those names in place that are known and can stand in a topic.
    pub(super) fn filled(&self, user: Option<&str>, client_id: Option<&str>) -> Self {
        let fill = |part: &'_ Part| match part {
            Part::Text(text) => Some(text.to_string()),
            Part::ClientId => client_id.filter(|it| !it.contains(['/', '+', '#', '$'])).map(str::to_owned),
            Part::UserName => user.filter(|it| !it.contains(['/', '+', '#', '$'])).map(str::to_owned),
        };
        let level = |level: &Level| match level {
            Level::Made(parts) => {
                let text: Option<String> = parts.iter().map(fill).collect();
                text.map_or_else(|| level.clone(), |text| Level::Text(text.into()))
            }
            Level::Text(_) | Level::Any | Level::Rest => level.clone(),
        };
        Self { levels: self.levels.iter().map(level).collect(), asks_for_user: self.asks_for_user }
    }

    /// Whether the scope needs a User Name and this client has none.
    fn is_for_others(&self, whose: &Names) -> bool {
        self.asks_for_user && whose.user.is_none()
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, level) in self.levels.iter().enumerate() {
            f.write_str(if place == 0 { "" } else { "/" })?;
            match level {
                Level::Text(text) => f.write_str(text)?,
                Level::Any => f.write_str("+")?,
                Level::Rest => f.write_str("#")?,
                Level::Made(parts) => parts.iter().try_for_each(|part| match part {
                    Part::Text(text) => f.write_str(text),
                    Part::ClientId => f.write_str(CLIENT_ID),
                    Part::UserName => f.write_str(USER_NAME),
                })?,
            }
        }
        Ok(())
    }
}

impl Level {
    fn new(text: &str) -> Self {
        match text {
            "+" => return Self::Any,
            "#" => return Self::Rest,
            _ => {}
        }
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(at) = [CLIENT_ID, USER_NAME].iter().filter_map(|gap| rest.find(gap)).min() {
            let (before, gap) = rest.split_at(at);
            if !before.is_empty() {
                parts.push(Part::Text(before.into()));
            }
            parts.push(if gap.starts_with(CLIENT_ID) { Part::ClientId } else { Part::UserName });
            rest = &gap[CLIENT_ID.len()..];
        }
        if parts.is_empty() {
            return Self::Text(rest.into());
        }
        if !rest.is_empty() {
            parts.push(Part::Text(rest.into()));
        }
        Self::Made(parts.into())
    }

    /// Whether the level can match this text for some client.
    fn may_be(&self, text: &str) -> bool {
        match self {
            Self::Any | Self::Rest => true,
            Self::Text(own) => **own == *text,
            Self::Made(parts) => {
                !matches!(parts.first(), Some(Part::Text(start)) if !text.starts_with(&**start))
                    && !matches!(parts.last(), Some(Part::Text(end)) if !text.ends_with(&**end))
            }
        }
    }

    /// Compares with a level that is not a wildcard.
    fn compare(&self, level: &str, is_first: bool, whose: &Names) -> Likeness {
        let parts = match self {
            Self::Any | Self::Rest => return Likeness::Same,
            Self::Text(text) => return Likeness::of(**text == *level),
            Self::Made(parts) => parts,
        };
        let mut rest = Some(level);
        for (at, part) in parts.iter().enumerate() {
            let Some(text) = whose.fill(part, is_first && at == 0) else { return Likeness::Unclear };
            rest = rest.and_then(|rest| rest.strip_prefix(text));
        }
        Likeness::of(rest == Some(""))
    }
}

impl Likeness {
    fn of(is_same: bool) -> Self {
        if is_same { Self::Same } else { Self::Other }
    }
}

/// Whether literal text looks like a misspelt placeholder, such as `${user}`, `$username`, `{clientid}` or `%U`.
fn resembles_placeholder(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    // `%C3` is percent-encoding.
    let is_capital = |rest: &str| {
        rest.strip_prefix(['C', 'U']).is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_hexdigit()))
    };
    ["${", "$username", "$clientid", "{username}", "{clientid}"].iter().any(|form| lower.contains(form))
        || text.split('%').skip(1).any(is_capital)
}

#[cfg(test)]
mod tests {
    use Overlap::{Nothing, Part, Whole};

    use super::*;

    fn named(client_id: &str, user: Option<&str>) -> Names {
        Names::new(ClientId::parse(client_id, 100).unwrap(), user.map(Into::into))
    }

    #[track_caller]
    fn check(scope: &str, filter: &str, whose: &Names, expected: Overlap) {
        assert_eq!(Scope::parse(scope).unwrap().overlap(filter, whose), expected, "{scope} and {filter}");
    }

    #[test]
    fn misspelt_placeholder_is_recognized() {
        for text in ["a/${user}", "a/$username/#", "a/$clientId", "a/{username}", "a/%U/#", "%u-%C"] {
            assert!(Scope::parse(text).unwrap().has_unknown_gap(), "{text}");
        }
        for text in ["a/${username}/${clientid}", "%u-%c/#", "$SYS/#", "k%C3%BCche", "50%", "a/username"] {
            assert!(!Scope::parse(text).unwrap().has_unknown_gap(), "{text}");
        }
    }

    #[test]
    fn a_filter_is_inside_only_when_all_its_topics_are() {
        for (scope, filter, expected) in [
            ("a", "a", Whole),
            ("a", "b", Nothing),
            ("a", "a/b", Nothing),
            ("a/b", "a", Nothing),
            ("a/+", "a/b", Whole),
            ("a/+", "a/+", Whole),
            ("a/+", "a/#", Part),
            ("a/+", "#", Part),
            ("a/+", "+/+", Part),
            ("a/+", "a/b/c", Nothing),
            ("a/+", "+", Nothing),
            ("a/#", "a", Whole),
            ("a/#", "a/#", Whole),
            ("a/#", "a/+/#", Whole),
            ("a/#", "a/b/c", Whole),
            ("a/#", "+/b", Part),
            ("a/#", "#", Part),
            ("a/#", "b/#", Nothing),
            ("a/b", "a/+", Part),
            ("a/b", "a/b/#", Part),
            ("a/b", "a/b/+", Nothing),
            ("a/b/c", "a/#", Part),
            ("a/+/c", "a/b/+", Part),
            ("a/+/c", "a/b/d", Nothing),
            ("#", "#", Whole),
            ("#", "a/+", Whole),
            ("+/b", "a/b", Whole),
            ("a//b", "a//b", Whole),
            ("a/+/b", "a//b", Whole),
            ("/+", "/", Whole),
        ] {
            check(scope, filter, &named("c1", Some("fin")), expected);
        }
    }

    /// [MQTT5-4.7.2-1]
    #[test]
    fn leading_wildcard_does_not_match_dollar_topics() {
        for (scope, filter, expected) in [
            ("#", "$SYS/#", Nothing),
            ("+/#", "$SYS/#", Nothing),
            ("$SYS/#", "#", Nothing),
            ("$SYS/#", "+/broker/#", Nothing),
            ("$SYS/#", "$SYS/broker/+", Whole),
            ("$SYS/broker/#", "$SYS/#", Part),
        ] {
            check(scope, filter, &named("c1", Some("fin")), expected);
        }
    }

    #[test]
    fn placeholders_are_substituted_with_client_names() {
        for (scope, filter, expected) in [
            ("d/%c/#", "d/c1/x", Whole),
            ("d/%c/#", "d/c2/x", Nothing),
            ("d/%c/#", "d/+/x", Part),
            ("d/%c/#", "d/#", Part),
            ("d/dev-%c.%u/x", "d/dev-c1.fin/x", Whole),
            ("d/dev-%c.%u/x", "d/dev-c1.finn/x", Nothing),
            ("%u/#", "fin/a", Whole),
            ("%u%c", "finc1", Whole),
            ("%x/%", "%x/%", Whole),
            ("d/${clientid}/#", "d/c1/x", Whole),
            ("d/dev-${username}/#", "d/dev-fin/x", Whole),
        ] {
            check(scope, filter, &named("c1", Some("fin")), expected);
        }
        check("u/%u", "u/", &named("c1", None), Nothing);
        check("u/%u", "u/+", &named("c1", None), Nothing);
    }

    /// A name with a wildcard or separator yields a partial overlap, so it neither satisfies an allow rule
    /// nor evades a deny rule.
    #[test]
    fn name_with_wildcard_or_separator_does_not_widen_a_scope() {
        for id in ["+", "#", "a/b", "a/#", "/", "x+"] {
            for filter in ["d/+/x", "d/#", "d/a/b", "d/a/b/x", "d/c1/x"] {
                check("d/%c/x", filter, &named(id, None), Part);
            }
            check("d/%c/x", "e/a", &named(id, None), Nothing);
        }
        check("%c/#", "$SYS/x", &named("$SYS", None), Part);
        check("x/%c", "x/$SYS", &named("$SYS", None), Whole);
    }

    #[test]
    fn literal_comparison_does_not_expand_wildcards() {
        let check = |scope: &str, filter: &str, expected: Overlap| {
            assert_eq!(
                Scope::parse(scope).unwrap().is_same(filter, &named("c1", Some("fin"))),
                expected,
                "{scope} and {filter}"
            );
        };
        check("#", "#", Whole);
        check("#", "a/#", Nothing);
        check("#", "a", Nothing);
        check("a/+", "a/+", Whole);
        check("a/+", "a/b", Nothing);
        check("a/%c", "a/c1", Whole);
        check("a", "a/b", Nothing);
        check("a/b", "a", Nothing);
    }

    #[test]
    fn invalid_topic_filter_is_rejected_as_a_scope() {
        let check = |text: &str, problem: &str| {
            assert_eq!(Scope::parse(text).unwrap_err().to_string(), problem, "{text}");
        };
        check("", "a topic filter must not be empty");
        check("a/#/%c", "# must be a whole level, and the last one");
        check("a/%c+", "+ must be a whole level");
        check("$share/g/a", "a share prefix cannot appear inside a topic filter");
        check("$delayed/5/a", "rules see the topic without $delayed/ and the seconds: omit them");
        assert!(Scope::parse("a/%u").unwrap().asks_for_user());
        assert!(!Scope::parse("a/%c").unwrap().asks_for_user());
    }
}
