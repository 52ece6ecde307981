//! The forms in which EMQX accepts and writes values.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use flockmq_api::ApiError;
use serde::de::{Deserialize, Visitor};
use serde::{Deserializer, de};
use serde_json::Value;

/// A string, for which a request may also have an integer.
pub(crate) struct Text(pub(crate) String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextVisitor).map(Self)
    }
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or an integer")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }
}

/// Reads a number or a boolean that may be absent or in quotes.
pub(crate) fn loose<T: std::str::FromStr>(value: Value, problem: &str) -> Result<Option<T>, ApiError> {
    let text = match value {
        Value::Null => return Ok(None),
        Value::String(text) => text,
        other => other.to_string(),
    };
    text.parse().map(Some).map_err(|_| ApiError::bad_request(problem))
}

/// A time as EMQX writes it. Older parsers take no `Z`.
pub(crate) fn rfc3339(unix_ms: u64) -> String {
    // The end of the year 9999, which is the last that the format has.
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(253_402_300_799_000));
    humantime::format_rfc3339_millis(time).to_string().replace('Z', "+00:00")
}
