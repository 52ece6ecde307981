//! The template of a point in InfluxDB's line protocol.

use std::time::UNIX_EPOCH;

use minijinja::Value;
use minijinja::value::ValueKind;

use super::{Scope, Template, ValueTemplate, text_of};
use crate::connector::Rejection;

const SPECIAL_IN_MEASUREMENT: &[char] = &[',', ' '];
const SPECIAL_IN_NAME: &[char] = &[',', ' ', '='];

/// The keys `target`, `tags`, `fields` and `time`.
#[derive(Clone, Debug, PartialEq)]
pub struct PointTemplate {
    /// The measurement.
    pub measurement: Template,
    /// The tags, sorted by name.
    pub tags: Vec<(String, ValueTemplate)>,
    /// The fields.
    pub fields: Vec<(String, ValueTemplate)>,
    /// The time; `None` for that of the event.
    pub time: Option<Template>,
}

impl PointTemplate {
    /// Checks the name of a tag or a field.
    ///
    /// # Errors
    /// The line protocol cannot express it.
    pub fn check_name(name: &str) -> Result<(), String> {
        let escaped =
            if name == "time" { Err("is reserved by InfluxDB") } else { escape(name, SPECIAL_IN_NAME) };
        escaped.map(drop).map_err(|problem| format!("the name {name:?} {problem}"))
    }

    /// One line with its line break.
    pub(crate) fn line(&self, scope: &Scope<'_>) -> Result<String, Rejection> {
        let measurement = match self.measurement.text(scope)? {
            text if text.starts_with('#') => Err("begins with #, which makes the line a comment"),
            text => escape(&text, SPECIAL_IN_MEASUREMENT),
        };
        let mut line = measurement.map_err(|problem| Rejection::new(format!("the measurement {problem}")))?;
        for tag in pairs("tag", &self.tags, scope, tag_value)? {
            line.extend([",", &tag]);
        }
        let fields = pairs("field", &self.fields, scope, field_value)?;
        if fields.is_empty() {
            return Err(Rejection::new("no field has a value"));
        }
        let time = match &self.time {
            Some(time) => unix_ns(&time.value(scope)?),
            None => i64::try_from(scope.event.unix_ns).ok(),
        };
        let time =
            time.ok_or_else(|| Rejection::new("the time is neither RFC 3339 nor a number since 1970"))?;
        Ok(format!("{line} {} {time}\n", fields.join(",")))
    }
}

/// Renders each `name=value`, except those whose value is null or empty.
fn pairs(
    subject: &str,
    templates: &[(String, ValueTemplate)],
    scope: &Scope<'_>,
    write: fn(&Value) -> Result<String, &'static str>,
) -> Result<Vec<String>, Rejection> {
    let mut pairs = Vec::new();
    for (name, template) in templates {
        let rejection = |problem| Rejection::new(format!("the {subject} {name} {problem}"));
        let value = template.value(scope)?;
        let text = if value.is_none() { String::new() } else { write(&value).map_err(rejection)? };
        if !text.is_empty() {
            pairs.push(format!("{}={text}", escape(name, SPECIAL_IN_NAME).map_err(rejection)?));
        }
    }
    Ok(pairs)
}

fn tag_value(value: &Value) -> Result<String, &'static str> {
    let text = text_of(value)?;
    if text.is_empty() { Ok(String::new()) } else { escape(&text, SPECIAL_IN_NAME) }
}

/// Numbers have no suffix and so are floats, because a field that began with the integer 20 would refuse 20.5.
fn field_value(value: &Value) -> Result<String, &'static str> {
    let text = text_of(value)?;
    match value.kind() {
        ValueKind::Number if text == "null" => Err("is not a finite number"),
        ValueKind::Number | ValueKind::Bool => Ok(text.into_owned()),
        _ if text.contains('\n') => Err("has a line break"),
        _ => Ok(format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))),
    }
}

/// The protocol has no escape for a backslash outside quotes, so one that would escape a separator is refused.
fn escape(text: &str, special: &[char]) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err("is empty");
    }
    if text.contains(char::is_control) {
        return Err("has a line break or another control character");
    }
    if text.split(SPECIAL_IN_NAME).any(|part| part.ends_with('\\')) {
        return Err("has a backslash at its end or before a separator");
    }
    Ok(text.chars().flat_map(|c| special.contains(&c).then_some('\\').into_iter().chain([c])).collect())
}

/// Reads RFC 3339, or a number since 1970 whose size tells its unit. That is unambiguous from 1974 on.
fn unix_ns(value: &Value) -> Option<i64> {
    let text = text_of(value).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let Ok(number) = whole.parse::<u64>() else { return rfc3339_ns(&text) };
    let missing_digits = match number.checked_ilog10().unwrap_or(0) {
        0..11 => 9,
        11..14 => 6,
        14..17 => 3,
        _ => 0,
    };
    let is_decimal = fraction.bytes().all(|byte| byte.is_ascii_digit());
    format!("{number}{fraction:0<missing_digits$.missing_digits$}").parse().ok().filter(|_| is_decimal)
}

fn rfc3339_ns(text: &str) -> Option<i64> {
    let (local, offset_minutes) = match text.split_at_checked(text.len().checked_sub(6)?)? {
        (local, offset) if offset.starts_with(['+', '-']) => {
            let (hours, minutes) = offset[1..].split_once(':')?;
            let minutes = i64::from(hours.parse::<u8>().ok()?) * 60 + i64::from(minutes.parse::<u8>().ok()?);
            (local, if offset.starts_with('-') { -minutes } else { minutes })
        }
        _ => (text, 0),
    };
    let since = humantime::parse_rfc3339_weak(local).ok()?.duration_since(UNIX_EPOCH).ok()?;
    i64::try_from(since.as_nanos()).ok()?.checked_sub(offset_minutes * 60_000_000_000)
}
