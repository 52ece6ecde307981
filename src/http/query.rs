//! Strict parsing of query strings: malformed input is an error and is never decoded lossily.

use std::collections::BTreeMap;

use flockmq_runtime::net::ask::encode;
use percent_encoding::percent_decode_str;

/// Why a query is not understood.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum QueryError {
    /// `%` is not followed by two hexadecimal digits.
    #[error("a % in a query must be followed by two hexadecimal digits; write % itself as %25")]
    Percent,
    /// The decoded bytes are not UTF-8.
    #[error("the value of {0} is not UTF-8")]
    Utf8(String),
    /// The parameter is unknown.
    #[error("unknown parameter {0:?}; the parameters are: {1}")]
    Unknown(String, String),
    /// The parameter is repeated.
    #[error("{0} is given twice")]
    Twice(String),
    /// The value is not a whole number from 0 on.
    #[error("{0} must be a whole number, 0 or more")]
    Number(&'static str),
    /// The parameter `limit` is not a number from 1 to this maximum.
    #[error("limit must be a number from 1 to {0}")]
    Limit(usize),
    /// A required parameter is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
}

/// Parameters by their names.
#[derive(Debug, Default)]
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    /// Parses a query, accepting only these parameter names. `+` stays a plus sign because it is an MQTT
    /// wildcard; a space is `%20`.
    pub(super) fn parse(query: &str, names: &[&str]) -> Result<Self, QueryError> {
        let mut values = BTreeMap::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name)?.map_err(|_| QueryError::Utf8("a name".to_owned()))?;
            if !names.contains(&name.as_str()) {
                return Err(QueryError::Unknown(name, names.join(", ")));
            }
            let value = decode(value)?.map_err(|_| QueryError::Utf8(name.clone()))?;
            if values.insert(name.clone(), value).is_some() {
                return Err(QueryError::Twice(name));
            }
        }
        Ok(Self(values))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn number(&self, name: &'static str) -> Result<Option<u64>, QueryError> {
        self.get(name).map(|text| text.parse().map_err(|_| QueryError::Number(name))).transpose()
    }

    /// The parameter `limit`, from 1 to `max`, or `default` without it.
    pub(super) fn limit(&self, default: usize, max: usize) -> Result<usize, QueryError> {
        let limit = self.get("limit").map_or(Some(default), |text| text.parse().ok());
        limit.filter(|limit| (1..=max).contains(limit)).ok_or(QueryError::Limit(max))
    }

    /// Encodes the query again, omitting these parameters.
    pub(super) fn without(&self, names: &[&str]) -> String {
        let kept = self.0.iter().filter(|(name, _)| !names.contains(&name.as_str()));
        let pairs: Vec<String> =
            kept.map(|(name, value)| format!("{}={}", encode(name), encode(value))).collect();
        pairs.join("&")
    }

    pub(super) fn require(&self, name: &'static str) -> Result<&str, QueryError> {
        self.get(name).ok_or(QueryError::Missing(name))
    }
}

fn decode(text: &str) -> Result<Result<String, std::string::FromUtf8Error>, QueryError> {
    // The library would pass a malformed escape through as text.
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|it| it.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return Err(QueryError::Percent);
    }
    Ok(String::from_utf8(percent_decode_str(text).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, expected: Result<Option<&str>, QueryError>) {
        let parsed = Query::parse(query, &["topic", "client"]);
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
    fn query_round_trips_through_encoding() {
        let query = Query::parse("topic=a%2Fb%00%20c%25+&client=%C3%A9", &["topic", "client"]).unwrap();
        let text = query.without(&[]);
        assert_eq!(Query::parse(&text, &["topic", "client"]).unwrap().0, query.0, "{text}");
        assert_eq!(query.without(&["topic"]), "client=%C3%A9");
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
        assert_eq!(Query::default().require("topic").unwrap_err(), QueryError::Missing("topic"));
    }
}
