//! Search patterns for names: a substring, or a glob with `*` and `?`.

use std::net::SocketAddr;

/// Maximum length of a pattern.
pub(crate) const PATTERN_BYTES_MAX: usize = 256;

/// A pattern for names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern(Form);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    /// Matches a substring.
    Part(String),
    /// A glob that must match the whole name.
    Whole(Vec<char>),
    /// A pattern in lower case, for the name in lower case.
    AnyCase(Box<Pattern>),
}

/// The reason why a pattern is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// Nothing to look for.
    #[error("a pattern must not be empty")]
    Empty,
    /// The pattern is too long; the cost of matching grows with its length.
    #[error("a pattern can have at most {PATTERN_BYTES_MAX} bytes")]
    TooLong,
}

impl Pattern {
    /// Parses a glob if the text contains `*` (any text) or `?` (any one character), otherwise a substring.
    ///
    /// # Errors
    /// The text is empty or too long.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        match text.len() {
            0 => Err(PatternError::Empty),
            len if PATTERN_BYTES_MAX < len => Err(PatternError::TooLong),
            _ if text.contains(['*', '?']) => Ok(Self(Form::Whole(text.chars().collect()))),
            _ => Ok(Self(Form::Part(text.to_owned()))),
        }
    }

    /// Like [`Pattern::parse`], for names in any letter case.
    ///
    /// # Errors
    /// The text is empty or too long.
    pub fn parse_any_case(text: &str) -> Result<Self, PatternError> {
        Ok(Self(Form::AnyCase(Box::new(Self::parse(&lower_case(text))?))))
    }

    /// Whether a client's identifier, user or address matches. The port counts only for a pattern with a colon.
    #[must_use]
    pub fn matches_client(&self, client: &str, user: Option<&str>, address: Option<SocketAddr>) -> bool {
        let is_address = |it: SocketAddr| {
            self.matches(&it.ip().to_string()) || (self.has_colon() && self.matches(&it.to_string()))
        };
        self.matches(client) || user.is_some_and(|user| self.matches(user)) || address.is_some_and(is_address)
    }

    fn has_colon(&self) -> bool {
        match &self.0 {
            Form::Part(part) => part.contains(':'),
            Form::Whole(pattern) => pattern.contains(&':'),
            Form::AnyCase(pattern) => pattern.has_colon(),
        }
    }

    /// Whether a name is one of those that are looked for.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        match &self.0 {
            Form::Part(part) => name.contains(part.as_str()),
            Form::Whole(pattern) => is_like(pattern, name),
            Form::AnyCase(pattern) => match &pattern.0 {
                Form::Part(part) if name.is_ascii() => has_in_any_case(name.as_bytes(), part.as_bytes()),
                _ => pattern.matches(&lower_case(name)),
            },
        }
    }
}

/// Whether an ASCII name has a part that is given in lower case. A search calls this for every name, so it makes no copy.
fn has_in_any_case(mut name: &[u8], part: &[u8]) -> bool {
    let [first, part @ ..] = part else { return true };
    let capital = first.to_ascii_uppercase();
    while let [byte, rest @ ..] = name {
        let begins = *byte == *first || *byte == capital;
        if begins && rest.get(..part.len()).is_some_and(|it| it.eq_ignore_ascii_case(part)) {
            return true;
        }
        name = rest;
    }
    false
}

/// Converts each letter by itself, so that a part of a name is converted as it is within the name.
fn lower_case(text: &str) -> String {
    if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        text.chars().flat_map(char::to_lowercase).collect()
    }
}

/// Matches a glob. Backtracks only to the last `*`, since earlier matches never need to change.
fn is_like(pattern: &[char], name: &str) -> bool {
    let (mut at, mut rest) = (0, name.chars());
    let mut retry = None;
    loop {
        let mut ahead = rest.clone();
        let next = ahead.next();
        match (pattern.get(at), next) {
            (Some('*'), _) => {
                at += 1;
                retry = Some((at, rest.clone()));
                continue;
            }
            (Some('?'), Some(_)) => {}
            (Some(wanted), Some(found)) if *wanted == found => {}
            (None, None) => return true,
            _ => {
                let Some((after, from)) = &mut retry else { return false };
                if from.next().is_none() {
                    return false;
                }
                (at, rest) = (*after, from.clone());
                continue;
            }
        }
        (at, rest) = (at + 1, ahead);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_substrings_and_globs() {
        let check = |pattern: &str, name: &str, expected: bool| {
            let found = Pattern::parse(pattern).unwrap().matches(name);
            assert_eq!(found, expected, "{pattern:?} and {name:?}");
        };
        check("sens", "my-sensor", true);
        check("sensor", "senso", false);
        check("sens*", "my-sensor", false);
        check("*sens*", "my-sensor", true);
        check("a?c", "abc", true);
        check("a?c", "aéc", true);
        check("a?c", "ac", false);
        check("*", "", true);
        check("?", "", false);
        check("a*b*c", "a-b-b-c", true);
        check("a*b*c", "a-c-b", false);
        check("*ab", "aab", true);
        check("a**", "a", true);
        check("*x", &"y".repeat(1_000), false);
        assert_eq!(Pattern::parse(""), Err(PatternError::Empty));
        assert_eq!(Pattern::parse(&"x".repeat(257)), Err(PatternError::TooLong));
    }
}
