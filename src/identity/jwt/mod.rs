//! The source `jwt`: clients bring a signed JSON Web Token. Only the check of signatures needs the feature `jwt`.

mod claims;
#[cfg(feature = "jwt")]
mod jwk;
#[cfg(feature = "jwt")]
mod jwks;
#[cfg(feature = "jwt")]
mod keys;
mod token;
mod topics;
#[cfg(feature = "jwt")]
mod verifier;

use std::path::PathBuf;
use std::time::Duration;

pub use claims::ClaimSettings;
pub use token::Token;
pub use topics::check_rule;
pub(crate) use topics::with_claims;

use crate::Secret;
use crate::endpoint::Endpoint;
use crate::settings::CommonSettings;
use crate::source::{Duties, OpenError, Source, SourceType};
use crate::template::Placeholder;

/// The keys of a source of the type `jwt`.
#[derive(Clone, Debug)]
pub struct JwtSettings {
    /// The keys that sign tokens.
    pub keys: KeySettings,
    /// The field of CONNECT that has the token.
    pub token_from: Placeholder,
    /// The claims that are checked and read.
    pub claims: ClaimSettings,
}

/// The origin of the keys that sign tokens.
#[derive(Clone, Debug)]
pub enum KeySettings {
    /// A shared secret.
    Secret(Secret),
    /// A shared secret in Base64.
    Base64Secret(Secret),
    /// A file with public keys or certificates in PEM, or with a JSON Web Key Set.
    File(PathBuf),
    /// The URL of a JSON Web Key Set, and the age at which the set is fetched again.
    Jwks(Endpoint, Duration),
}

impl JwtSettings {
    /// The configuration names of the values of `token_from`.
    pub const TOKEN_FROM: &[(&str, Placeholder)] =
        &[("password", Placeholder::Password), ("username", Placeholder::UserName)];
}

impl KeySettings {
    /// One sentence for each key in the file that verifies no token. A file that cannot be used has none: opening the
    /// source reports that.
    #[must_use]
    pub fn unusable_keys(&self) -> Vec<String> {
        match self {
            // A pipe can be read only once.
            #[cfg(feature = "jwt")]
            Self::File(path) if path.is_file() => verifier::read_keys(path)
                .map(|keys| keys.problems().map(str::to_owned).collect())
                .unwrap_or_default(),
            _ => Vec::new(),
        }
    }
}

impl SourceType for JwtSettings {
    fn duties(&self) -> Duties {
        Duties {
            logs_in: true,
            names_user: true,
            gives_rules: !self.claims.rules.is_empty(),
            ..Duties::default()
        }
    }

    fn location(&self) -> String {
        match &self.keys {
            KeySettings::Secret(_) | KeySettings::Base64Secret(_) => "a shared secret".to_owned(),
            KeySettings::File(path) => path.display().to_string(),
            KeySettings::Jwks(url, _) => url.to_string(),
        }
    }

    #[cfg(feature = "jwt")]
    fn open(&self, common: &CommonSettings) -> Result<Box<dyn Source>, OpenError> {
        Ok(Box::new(verifier::TokenVerifier::open(self, common)?))
    }

    #[cfg(not(feature = "jwt"))]
    fn open(&self, _: &CommonSettings) -> Result<Box<dyn Source>, OpenError> {
        Err(OpenError("this binary was built without the feature jwt".to_owned()))
    }
}
