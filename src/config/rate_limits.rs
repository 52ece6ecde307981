//! `[[rate_limit]]`.

use flockmq_server::{Limited, RateLimitSettings};

use super::auth_sources::required;
use super::error::ConfigError;
use super::keys::topics as key;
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
        let named = section.take(key::RATE_LIMIT_NAME, name)?;
        required(&section, key::RATE_LIMIT_NAME, named)?;
        let client = section.take(key::RATE_LIMIT_CLIENT_ID, text)?;
        let user = section.take(key::RATE_LIMIT_USER, text)?;
        let (whom, place) = match (client, user) {
            (Some(client), None) => (Limited::Client(client.value), client.place),
            (None, Some(user)) => (Limited::User(user.value), user.place),
            _ => return Err(section.place(key::RATE_LIMIT_CLIENT_ID).error("set either client_id or user")),
        };
        if limits.iter().any(|it| it.whom == whom) {
            return Err(place.error("another rate_limit has the same name"));
        }
        if matches!(&whom, Limited::Client(name) | Limited::User(name) if name.contains(['*', '?'])) {
            section.warn(&place, "this must be one exact name: * and ? are not wildcards here");
        }
        let message_rate_max = section.get(key::RATE_LIMIT_MAX_MESSAGE_RATE)?.map(|placed| placed.value);
        let byte_rate_max = section.get(key::RATE_LIMIT_MAX_BYTE_RATE)?.map(|placed| placed.value);
        if (message_rate_max, byte_rate_max) == (None, None) {
            return Err(section
                .place(key::RATE_LIMIT_MAX_MESSAGE_RATE)
                .error("set max_message_rate or max_byte_rate"));
        }
        limits.push(RateLimitSettings { whom, message_rate_max, byte_rate_max });
        reader.close(section);
    }
    Ok(limits)
}
