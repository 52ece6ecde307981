//! Checks a client's token: first its signature, then its claims.

use std::any::Any;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use flockmq_runtime::files::read_at_most;
use flockmq_runtime::net::clock;

use super::jwks::RemoteKeys;
use super::keys::KeySet;
use super::token::Token;
use super::{JwtSettings, KeySettings, jwk};
use crate::settings::CommonSettings;
use crate::source::{ANSWER_BYTES_MAX, Finding, OpenError, Source, SourceError};
use crate::template::Facts;

pub(super) struct TokenVerifier {
    settings: JwtSettings,
    keys: Keys,
}

enum Keys {
    Fixed(KeySet),
    Remote(Arc<RemoteKeys>),
}

impl TokenVerifier {
    pub(super) fn open(settings: &JwtSettings, common: &CommonSettings) -> Result<Self, OpenError> {
        let fixed = |keys: Result<KeySet, String>| keys.map(Keys::Fixed).map_err(OpenError);
        let keys = match &settings.keys {
            KeySettings::Secret(secret) => fixed(KeySet::of_secret(secret.spellings().map(str::as_bytes)))?,
            KeySettings::Base64Secret(secret) => fixed(decode_secret(secret.visible()))?,
            KeySettings::File(path) => {
                fixed(read_keys(path).map_err(|problem| format!("cannot use {}: {problem}", path.display())))?
            }
            KeySettings::Jwks(url, age_max) => Keys::Remote(RemoteKeys::new(url, *age_max, common)?),
        };
        Ok(Self { settings: settings.clone(), keys })
    }
}

fn decode_secret(text: &str) -> Result<KeySet, String> {
    KeySet::of_secret([&*jwk::decode(text).ok_or("the secret is not Base64")?].into_iter())
}

pub(super) fn read_keys(path: &Path) -> Result<KeySet, String> {
    let bytes = read_at_most(path, ANSWER_BYTES_MAX as u64).map_err(|error| error.to_string())?;
    KeySet::of_file(&String::from_utf8_lossy(&bytes.ok_or("it is too large for a key file")?))
}

#[async_trait]
impl Source for TokenVerifier {
    fn is_for(&self, facts: &Facts<'_>) -> bool {
        Token::parse(&facts.value(self.settings.token_from)).is_some()
    }

    /// A check is quick, and a cached login would outlive a withdrawn key.
    fn is_cached(&self) -> bool {
        false
    }

    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        let text = facts.value(self.settings.token_from);
        let Some(token) = Token::parse(&text) else { return Ok(Finding::Ignore) };
        let is_signed = match &self.keys {
            Keys::Fixed(keys) => keys.has_signed(&token),
            Keys::Remote(keys) => keys.has_signed(&token, facts).await?,
        };
        if !is_signed {
            let problem = match &self.keys {
                Keys::Fixed(keys) => keys.problem_of(&token),
                Keys::Remote(keys) => keys.problem_of(&token),
            };
            let cause = problem.as_deref().unwrap_or("signature matches none of the keys");
            return Ok(Finding::Foreign(format!("the token's {cause}")));
        }
        // RFC 7515, section 4.1.11: a token that needs an unknown extension is invalid.
        match token.claims().filter(|_| !token.header.contains_key("crit")) {
            Some(claims) => self.settings.claims.judge(&claims, facts, clock::unix_ms()),
            None => Ok(Finding::Deny("the token has no claims, or needs an extension".to_owned())),
        }
    }

    async fn probe(&self, facts: &Facts<'_>) -> Result<(), SourceError> {
        match &self.keys {
            Keys::Fixed(_) => Ok(()),
            Keys::Remote(keys) => keys.probe(facts).await,
        }
    }

    fn refresh(&self) {
        if let Keys::Remote(keys) = &self.keys {
            keys.outdate();
        }
    }

    fn inherit(&self, earlier: &dyn Source) {
        let earlier = (earlier as &dyn Any).downcast_ref::<Self>().map(|it| &it.keys);
        if let (Keys::Remote(keys), Some(Keys::Remote(earlier))) = (&self.keys, earlier) {
            keys.inherit(earlier);
        }
    }
}
