//! API keys: bearer tokens for the HTTP API, each with a name, a role and perhaps an end.
//!
//! A token has 256 random bits and cannot be guessed, so its hash is one SHA-256.

use std::fmt;

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::{KEY, entry_key};
use crate::http_users::{Role, User};
use crate::user_name::UserName;
use crate::verifier::{Hash, decode_hash};

/// Most keys that can be created. A token is compared with all of them.
pub const API_KEYS_MAX: usize = 1_000;
/// The beginning of a key's token, which tells it from the tokens of the files.
pub const KEY_PREFIX: &str = "flockmq-key-";
const NAME_BYTES_MAX: usize = 64;

/// The stored form of a key. A node refuses a key with a field that it does not know, which may be a restriction.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiKey {
    /// `viewer` or `operator`.
    pub role: String,
    /// The end of the key, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The SHA-256 of the token, in Base64. For an imported key, that of its salt and its secret.
    digest: String,
    /// The name that an imported key has in Basic authentication, and its salt in Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    imported: Option<(String, String)>,
}

impl ApiKey {
    /// Makes a token of `random`, and returns it with its stored form.
    #[must_use]
    pub fn new(role: Role, expires_ms: Option<u64>, random: [u8; 32]) -> (String, Self) {
        let token = format!("{KEY_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(random));
        let digest = BASE64_STANDARD.encode(Sha256::digest(&token));
        (token, Self { role: role.to_string(), expires_ms, digest, imported: None })
    }

    /// Makes the stored form of one of EMQX's keys, whose `digest` is the SHA-256 of `salt` and the secret.
    #[doc(hidden)]
    #[must_use]
    pub fn imported(role: Role, expires_ms: Option<u64>, login: &str, salt: &[u8], digest: &[u8]) -> Self {
        let imported = Some((login.to_owned(), BASE64_STANDARD.encode(salt)));
        Self { role: role.to_string(), expires_ms, digest: BASE64_STANDARD.encode(digest), imported }
    }

    /// Reads the text of an entry.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// The text of the entry.
    #[must_use]
    pub fn text(&self) -> String {
        // Serializing texts and numbers cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Whether the key has ended at this time.
    #[must_use]
    pub fn is_expired(&self, unix_ms: u64) -> bool {
        self.expires_ms.is_some_and(|end| end <= unix_ms)
    }
}

/// Checks the name of a new key.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_key_name(name: &str) -> Result<(), String> {
    let is_fit = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_fit) {
        return Ok(());
    }
    Err(format!("a key's name must have 1 to {NAME_BYTES_MAX} letters, digits or the characters - _ . @"))
}

/// The keys in force. `Debug` shows only their number.
#[derive(Default)]
pub struct ApiKeys(Vec<(Hash, User, ApiKey)>);

impl ApiKeys {
    /// Collects keys by their names, and leaves out those that this release cannot read.
    #[must_use]
    pub fn new<'a>(keys: impl IntoIterator<Item = (&'a String, &'a ApiKey)>) -> Self {
        let read = |(name, key): (&String, &ApiKey)| {
            // The name of an HTTP user has no colon, so the audit log cannot confuse the two.
            let user =
                User { name: UserName::parse(&entry_key(KEY, name)).ok()?, role: key.role.parse().ok()? };
            Some((decode_hash(&key.digest)?, user, key.clone()))
        };
        Self(keys.into_iter().filter_map(read).collect())
    }

    /// The holder of a token that is valid at this time. The duration does not depend on the token.
    #[must_use]
    pub fn check(&self, token: &[u8], unix_ms: u64) -> Option<&User> {
        let said: Hash = Sha256::digest(token).into();
        let mut holder = None;
        for (digest, user, key) in &self.0 {
            if bool::from(digest.ct_eq(&said)) && !key.is_expired(unix_ms) && key.imported.is_none() {
                holder = Some(user);
            }
        }
        holder
    }

    /// Whether a key has this name in Basic authentication.
    #[doc(hidden)]
    #[must_use]
    pub fn has_login(&self, login: &str) -> bool {
        self.with_login(login).next().is_some()
    }

    /// The holder of the key with this name in Basic authentication, if the secret is its own and valid at this time.
    #[doc(hidden)]
    #[must_use]
    pub fn check_secret(&self, login: &str, secret: &[u8], unix_ms: u64) -> Option<&User> {
        self.with_login(login).find_map(|(digest, user, key)| {
            let salt = key.imported.as_ref().map_or(Ok(Vec::new()), |(_, salt)| BASE64_STANDARD.decode(salt));
            let said: Hash = Sha256::new().chain_update(salt.ok()?).chain_update(secret).finalize().into();
            (bool::from(digest.ct_eq(&said)) && !key.is_expired(unix_ms)).then_some(user)
        })
    }

    fn with_login(&self, login: &str) -> impl Iterator<Item = &(Hash, User, ApiKey)> {
        self.0.iter().filter(move |(_, user, key)| match &key.imported {
            Some((own, _)) => own == login,
            None => super::split_key(user.name.as_str()).1 == login,
        })
    }

    /// Whether some key may make changes at this time.
    #[must_use]
    pub fn has_operator(&self, unix_ms: u64) -> bool {
        self.0.iter().any(|(_, user, key)| user.role == Role::Operator && !key.is_expired(unix_ms))
    }
}

impl fmt::Debug for ApiKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKeys").field("keys", &self.0.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_until_its_key_expires_and_its_stored_form_is_no_token() {
        let (token, key) = ApiKey::new(Role::Operator, Some(1_000), [1; 32]);
        assert!(!key.text().contains(&token[KEY_PREFIX.len()..]));
        let keys = ApiKeys::new([(&"deploy".to_owned(), &ApiKey::parse(&key.text()).unwrap())]);
        assert_eq!(keys.check(token.as_bytes(), 999).unwrap().name.as_str(), "key:deploy");
        assert_eq!((keys.has_operator(999), keys.has_operator(1_000)), (true, false));
        assert_eq!(keys.check(token.as_bytes(), 1_000), None);
        for wrong in ["", KEY_PREFIX, &token[1..], &key.digest] {
            assert_eq!(keys.check(wrong.as_bytes(), 0), None, "{wrong}");
        }
    }
}
