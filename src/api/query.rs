//! The parameters of a received request. Parsing is strict: malformed input is an error, and is never decoded lossily.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::error::ApiError;
use crate::operation::Operation;
use crate::route::Route;

/// The path and query parameters of a request, decoded.
#[derive(Debug, Default)]
pub struct Input(BTreeMap<String, String>);

impl Input {
    /// Parses the query of a request for the operation `O`, and adds the parameters that the router has found in the path.
    ///
    /// # Errors
    /// The query is malformed, repeats a parameter, or has one that the operation refuses.
    pub fn new<O: Operation>(path_parameters: &[(String, String)], query: &str) -> Result<Self, ApiError> {
        Self::for_route(&O::ROUTE, O::parameter_names(), path_parameters, query)
    }

    fn for_route(
        route: &Route,
        mut names: Vec<&str>,
        path_parameters: &[(String, String)],
        query: &str,
    ) -> Result<Self, ApiError> {
        names.retain(|name| path_parameters.iter().all(|(in_path, _)| in_path != name));
        let is_strict = route.refuses_unknown_parameters.unwrap_or(!names.is_empty());
        let is_read =
            |pair: &&str| is_strict || pair.split('=').next().is_some_and(|name| names.contains(&name));
        let mut input =
            Self::parse(query.split('&').filter(is_read), &names).map_err(ApiError::bad_request)?;
        input.0.extend(path_parameters.iter().cloned());
        Ok(input)
    }

    /// `+` stays a plus sign because it is an MQTT wildcard; a space is `%20`.
    fn parse<'a>(pairs: impl Iterator<Item = &'a str>, names: &[&str]) -> Result<Self, QueryError> {
        let mut values = BTreeMap::new();
        for pair in pairs.filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name, "a name")?;
            if !names.contains(&name.as_str()) {
                return Err(QueryError::Unknown(name, names.join(", ")));
            }
            let value = decode(value, &name)?;
            if values.insert(name.clone(), value).is_some() {
                return Err(QueryError::Twice(name));
            }
        }
        Ok(Self(values))
    }

    /// Whether the request has the parameter `payload`, which only an operator may use.
    #[must_use]
    pub fn asks_for_payloads(&self) -> bool {
        self.0.contains_key("payload")
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum QueryError {
    #[error("a % in a query must be followed by two hexadecimal digits; write % itself as %25")]
    Percent,
    #[error("the value of {0} is not UTF-8")]
    Utf8(String),
    #[error("unknown parameter {0:?}; the parameters are: {1}")]
    Unknown(String, String),
    #[error("{0} is given twice")]
    Twice(String),
}

/// `subject` names the text in an error.
fn decode(text: &str, subject: &str) -> Result<String, QueryError> {
    // The library would pass a malformed escape through as text.
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return Err(QueryError::Percent);
    }
    String::from_utf8(percent_decode_str(text).collect()).map_err(|_| QueryError::Utf8(subject.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, expected: Result<Option<&str>, QueryError>) {
        let parsed = Input::parse(query.split('&'), &["topic", "client"]);
        let topic = parsed.as_ref().map(|parsed| parsed.get("topic")).map_err(Clone::clone);
        assert_eq!(topic, expected, "{query:?}");
    }

    #[test]
    fn query_values_are_percent_decoded() {
        check("", Ok(None));
        check("topic=a/b", Ok(Some("a/b")));
        check("client=c&topic=a%2Fb%20c%25", Ok(Some("a/b c%")));
        check("topic=%C3%A9", Ok(Some("é")));
        check("topic=a=b", Ok(Some("a=b")));
        check("topic", Ok(Some("")));
        check("&&topic=x&", Ok(Some("x")));
        check("topic=a%00b", Ok(Some("a\0b")));
        // `+` is a wildcard, not a space.
        check("topic=a/+/b", Ok(Some("a/+/b")));
    }

    #[test]
    fn malformed_query_is_refused() {
        for query in ["topic=%", "topic=a%2", "topic=%zz", "topic=%+1", "%=1"] {
            check(query, Err(QueryError::Percent));
        }
        for query in ["topic=%FF", "topic=%C3", "topic=%ED%A0%80"] {
            check(query, Err(QueryError::Utf8("topic".to_owned())));
        }
        check("tpic=a", Err(QueryError::Unknown("tpic".to_owned(), "topic, client".to_owned())));
        check("topic=a&topic=a", Err(QueryError::Twice("topic".to_owned())));
        let missing = <String as crate::parameters::Parameter>::read("topic", &Input::default());
        assert_eq!(missing.unwrap_err().message, "topic is missing");
    }
}
