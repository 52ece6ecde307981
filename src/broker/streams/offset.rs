//! The User Property `stream-offset` of a SUBSCRIBE. Sans-io.

use std::time::{Duration, UNIX_EPOCH};

use flockmq_mqtt::codec::Subscribe;

/// More than the longest time or age takes.
const TEXT_BYTES_MAX: usize = 64;

/// The point at which a new reader starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamOffset {
    /// The oldest stored message.
    Earliest,
    /// The first message after the SUBSCRIBE.
    Latest,
    /// A time, in microseconds since 1970.
    Time(u64),
    /// This long before the SUBSCRIBE.
    Age(Duration),
}

/// A text is no offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected earliest, latest, an age such as 15m, a time such as 2026-01-31T12:00:00Z, or microseconds since 1970"
)]
pub struct StreamOffsetError;

impl StreamOffset {
    /// # Errors
    /// The text has none of the forms that the error lists.
    pub fn parse(text: &str) -> Result<Self, StreamOffsetError> {
        let offset = match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ if TEXT_BYTES_MAX < text.len() || !text.is_ascii() => None,
            _ if text.bytes().all(|byte| byte.is_ascii_digit()) => text.parse().ok().map(Self::Time),
            _ => rfc3339_us(text)
                .map(Self::Time)
                .or_else(|| humantime::parse_duration(text).ok().map(Self::Age)),
        };
        offset.ok_or(StreamOffsetError)
    }

    /// The time of the oldest wanted message.
    pub(super) fn since_us(self, now_us: u64) -> u64 {
        match self {
            Self::Earliest => 0,
            Self::Latest => now_us,
            Self::Time(unix_us) => unix_us,
            Self::Age(age) => now_us.saturating_sub(micros(age)),
        }
    }
}

/// The text of a SUBSCRIBE's offset.
pub(crate) fn offset_of<'a>(subscribe: &Subscribe<'a>) -> Option<&'a str> {
    subscribe.user.iter().find(|(name, _)| *name == "stream-offset").map(|(_, value)| value)
}

pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn rfc3339_us(text: &str) -> Option<u64> {
    let utc_us =
        |text: &str| Some(micros(humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?));
    if text.ends_with('Z') {
        return utc_us(text);
    }
    let (local, zone) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let local_us = utc_us(&format!("{local}Z"))?;
    let zone_us = utc_us(&format!("1970-01-01T{}:00Z", zone.strip_prefix(['+', '-'])?))?;
    Some(if zone.starts_with('+') { local_us.saturating_sub(zone_us) } else { local_us + zone_us })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_is_a_word_a_time_or_an_age() {
        const HOUR: u64 = 3_600_000_000;
        for (text, since_us) in [
            ("earliest", 0),
            ("latest", 9 * HOUR),
            ("0", 0),
            ("1234", 1_234),
            ("60m", 8 * HOUR),
            ("7d", 0),
            ("1970-01-01T02:00:00.000005Z", 2 * HOUR + 5),
            ("1970-01-01T03:00:00+01:00", 2 * HOUR),
            ("1970-01-01T03:00:00-01:00", 4 * HOUR),
        ] {
            assert_eq!(StreamOffset::parse(text).map(|it| it.since_us(9 * HOUR)), Ok(since_us), "{text}");
        }
        for text in [
            "",
            "soon",
            "-5",
            "1.5",
            "99999999999999999999",
            "1970-01-01T03:00:00",
            "1970-01-01T03:00:00+25:00",
            "ääää",
        ] {
            assert_eq!(StreamOffset::parse(text), Err(StreamOffsetError), "{text}");
        }
    }
}
