//! The tokens of `POST /api/v5/login`.
//!
//! A token is signed and names its own expiry, so every node accepts it without any stored state. If tokens are extended
//! by their use, the later expiry is kept in the access registry, so that it holds on all nodes and after a restart. Each
//! user has one entry there for all of its tokens, so the entries do not accumulate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use flockmq_auth::http_users::{User, Users};
use flockmq_auth::managed::{DECOY_SEED, entry_key};
use flockmq_cluster::AccessRegistry;
use flockmq_runtime::warn;
use sha2::{Digest as _, Sha256};

/// The kind of the entries with the extensions.
const EXTENSIONS: &str = "login";

/// Most tokens of one user that are extended at a time. Beyond it, the one that was unused for the longest time loses
/// its extension. They fill half of an entry.
const EXTENDED_MAX: usize = 200;

/// A token is extended when this fraction of its lifetime has passed, and not at each request.
const STEPS_PER_LIFETIME: u64 = 60;

/// The expiry of each extended token in milliseconds since 1970, by the token's digest.
type Extensions = BTreeMap<String, u64>;

/// The keys `emqx.token_lifetime` and `emqx.extend_tokens`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginTokenSettings {
    /// The time for which a token is valid.
    pub lifetime: Duration,
    /// Whether that time counts from the token's last use.
    pub is_extended_by_use: bool,
}

impl Default for LoginTokenSettings {
    fn default() -> Self {
        Self { lifetime: Duration::from_secs(3_600), is_extended_by_use: false }
    }
}

/// The reason for which a token is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenError {
    /// No node has issued it, or its user has another password by now.
    Invalid,
    Expired,
}

/// Issues and checks tokens.
#[derive(Clone)]
pub(crate) struct LoginTokens {
    pub(crate) settings: LoginTokenSettings,
    pub(crate) registry: Arc<AccessRegistry>,
}

impl LoginTokens {
    /// Makes a token that all nodes accept until it expires, or until the user's password changes.
    pub(crate) fn issue(&self, users: &Users, user: &User, unix_ms: u64) -> Option<String> {
        users.login_token(user.name.as_str(), unix_ms + self.lifetime_ms(), &self.value_of(DECOY_SEED)?)
    }

    /// Returns the user of a token, and extends the token if that is configured.
    pub(crate) fn check(&self, users: &Users, token: &[u8], unix_ms: u64) -> Result<User, TokenError> {
        let seed = self.value_of(DECOY_SEED).ok_or(TokenError::Invalid)?;
        let (user, own_expiry) = users.read_login_token(token, &seed).ok_or(TokenError::Invalid)?;
        if !self.settings.is_extended_by_use {
            return if unix_ms < own_expiry { Ok(user.clone()) } else { Err(TokenError::Expired) };
        }
        let key = entry_key(EXTENSIONS, user.name.as_str());
        let digest = BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(token)[..16]);
        let mut extensions: Extensions =
            self.value_of(&key).and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
        let expiry = extensions.get(&digest).map_or(own_expiry, |extended| own_expiry.max(*extended));
        if expiry <= unix_ms {
            return Err(TokenError::Expired);
        }
        let new_expiry = unix_ms + self.lifetime_ms();
        if expiry.saturating_add(self.lifetime_ms() / STEPS_PER_LIFETIME) < new_expiry {
            extensions.insert(digest, new_expiry);
            self.store(&key, extensions, unix_ms);
        }
        Ok(user.clone())
    }

    /// If two nodes write a user's entry at once, one extension is lost. The next use of that token repeats it.
    fn store(&self, key: &str, mut extensions: Extensions, unix_ms: u64) {
        extensions.retain(|_, expiry| unix_ms < *expiry);
        if EXTENDED_MAX < extensions.len() {
            let oldest =
                extensions.iter().min_by_key(|(_, expiry)| **expiry).map(|(digest, _)| digest.clone());
            extensions.retain(|digest, _| Some(digest) != oldest.as_ref());
        }
        let text = serde_json::json!(extensions).to_string();
        let (written, _) = self.registry.edit(|edit| edit.write(key, Some(text)));
        if let Err(error) = written {
            warn!(target: "flockmq::http::login_tokens", %error, "a login token cannot be extended");
        }
    }

    fn value_of(&self, key: &str) -> Option<String> {
        self.registry.get(key)?.value.clone()
    }

    fn lifetime_ms(&self) -> u64 {
        self.settings.lifetime.as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use flockmq_auth::managed::{Password, hash_password};
    use flockmq_cluster::NodeId;

    use super::*;

    const MINUTE_MS: u64 = 60_000;

    fn tokens(is_extended_by_use: bool) -> (LoginTokens, Users, String) {
        let registry = Arc::new(AccessRegistry::new(NodeId::new(1), Vec::new()));
        registry.edit(|edit| edit.write(DECOY_SEED, Some("seed".to_owned()))).0.unwrap();
        let settings = LoginTokenSettings { is_extended_by_use, ..LoginTokenSettings::default() };
        let hash = hash_password(&Password::parse(b"feather").unwrap(), &[1; 16]);
        let users = Users::parse(&format!("fin operator {hash}"), [0; 32]).unwrap();
        let tokens = LoginTokens { settings, registry };
        let token = tokens.issue(&users, users.check_password("fin", b"feather").unwrap(), 0).unwrap();
        (tokens, users, token)
    }

    #[test]
    fn a_token_lasts_an_hour_from_its_login_or_from_its_last_use() {
        let expired = Some(TokenError::Expired);
        for (is_extended, expected) in
            [(false, [None, expired, expired, expired]), (true, [None, None, None, expired])]
        {
            let (tokens, users, token) = tokens(is_extended);
            let check = |minutes: u64| tokens.check(&users, token.as_bytes(), minutes * MINUTE_MS).err();
            assert_eq!([59, 118, 177, 237].map(check), expected, "{is_extended}");
        }
    }

    #[test]
    fn the_use_of_one_token_extends_no_other_and_the_entry_is_bounded() {
        let (tokens, users, unused) = tokens(true);
        let user = users.check_password("fin", b"feather").unwrap();
        for issued_at in 1..=2 * EXTENDED_MAX as u64 {
            let token = tokens.issue(&users, user, issued_at).unwrap();
            assert!(tokens.check(&users, token.as_bytes(), 30 * MINUTE_MS + issued_at).is_ok());
        }
        assert_eq!(tokens.check(&users, unused.as_bytes(), 61 * MINUTE_MS).err(), Some(TokenError::Expired));
        let entry = tokens.value_of("login:fin").unwrap();
        assert_eq!(serde_json::from_str::<Extensions>(&entry).unwrap().len(), EXTENDED_MAX);
        assert!(flockmq_cluster::AccessEntry::fits("login:fin", &entry));
    }
}
