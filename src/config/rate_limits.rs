//! `[[rate_limit]]`.

use flockmq_server::{Limited, RateLimitSettings};

use super::auth_sources::required;
use super::error::ConfigError;
use super::kind::{name, text};
use super::section::Reader;

pub(super) fn read(reader: &mut Reader) -> Result<Vec<RateLimitSettings>, ConfigError> {
    let sections = reader.sections("rate_limit")?.unwrap_or_default();
    let mut limits: Vec<RateLimitSettings> = Vec::new();
    // An unknown key may be a misspelling of a missing one, and is reported instead.
    if !reader.screen(&sections) {
        return Ok(limits);
    }
    for mut section in sections {
        let named = section.take("name", name)?;
        required(&section, "name", named)?;
        let (whom, place) = match (section.take("client_id", text)?, section.take("user", text)?) {
            (Some(client), None) => (Limited::Client(client.value), client.place),
            (None, Some(user)) => (Limited::User(user.value), user.place),
            _ => return Err(section.place("client_id").error("set either client_id or user")),
        };
        if limits.iter().any(|it| it.whom == whom) {
            return Err(place.error("another rate_limit has the same name"));
        }
        if matches!(&whom, Limited::Client(name) | Limited::User(name) if name.contains(['*', '?'])) {
            section.warn(&place, "this must be one exact name: * and ? are not wildcards here");
        }
        let message_rate_max = section.get("max_message_rate")?.map(|it| it.value);
        let byte_rate_max = section.get("max_byte_rate")?.map(|it| it.value);
        if (message_rate_max, byte_rate_max) == (None, None) {
            return Err(section.place("max_message_rate").error("set max_message_rate or max_byte_rate"));
        }
        limits.push(RateLimitSettings { whom, message_rate_max, byte_rate_max });
        reader.close(section);
    }
    Ok(limits)
}
