//! A configured Redis command. It is split before it is filled, so a value never becomes another argument. Sans-io.

use crate::template::{Facts, Piece, Placeholders, Template};

/// A command that reads one string or hash.
#[derive(Clone, Debug)]
pub struct RedisCommand {
    /// The name, in capitals.
    name: String,
    arguments: Vec<Template>,
}

impl RedisCommand {
    /// Splits the text at blanks outside quotes.
    ///
    /// # Errors
    /// The text is another command, or has an unknown placeholder.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut words = Vec::new();
        let mut rest = text.trim();
        while let Some(first) = rest.chars().next() {
            let (word, after) = match first {
                '"' | '\'' => rest[1..].split_once(first).ok_or("a quote is not closed")?,
                _ => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
            };
            words.push(word);
            rest = after.trim_start();
        }
        let name = words.first().map(|name| name.to_ascii_uppercase()).unwrap_or_default();
        if !matches!((name.as_str(), words.len()), ("GET" | "HGETALL", 2) | ("HGET", 3) | ("HMGET", 3..)) {
            return Err("expected GET key, HGET key field, HMGET key field..., or HGETALL key".into());
        }
        let arguments = words[1..].iter().map(|word| Template::parse(word, Placeholders::CLIENT));
        Ok(Self { name, arguments: arguments.collect::<Result<_, _>>().map_err(|error| error.to_string())? })
    }

    /// Whether the answer has several fields of a hash, and not one value.
    #[must_use]
    pub fn reads_fields(&self) -> bool {
        matches!(self.name.as_str(), "HMGET" | "HGETALL")
    }

    /// Whether the answer can have a user's hash.
    #[must_use]
    pub fn reads_password(&self) -> bool {
        let is_hash = |field: &Template| matches!(field.pieces(), [Piece::Text(name)] if matches!(&**name, "password_hash" | "password"));
        self.name != "HMGET" || self.arguments.iter().any(is_hash)
    }

    /// The key, and then the fields.
    #[must_use]
    pub fn arguments(&self) -> &[Template] {
        &self.arguments
    }

    /// The name and the arguments for one client.
    #[must_use]
    pub fn fill(&self, facts: &Facts<'_>) -> Vec<String> {
        std::iter::once(self.name.clone()).chain(self.arguments.iter().map(|it| it.fill(facts))).collect()
    }
}
