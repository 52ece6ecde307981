//! The keys that sign tokens. A key decides which algorithms it checks, whatever a token asks for. Sans-io.

use jsonwebtoken::{Algorithm, DecodingKey, crypto};
use serde_json::Value;

use super::token::Token;

/// Most keys in a set. A token without `kid` is tried against each.
const KEYS_MAX: usize = 100;
const PEM_BEGIN: &str = "-----BEGIN ";

/// One or more keys.
pub(super) struct KeySet(Vec<Key>);

struct Key {
    id: Option<String>,
    /// The only algorithm; `None` for all of the key's family.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

impl KeySet {
    pub(super) fn of_secret(secret: &[u8]) -> Result<Self, String> {
        // Anybody who has the public key could sign with it as a secret.
        if secret.trim_ascii_start().starts_with(PEM_BEGIN.as_bytes()) {
            return Err("the secret is a key in PEM: name its file in public_key_file".to_owned());
        }
        let key = DecodingKey::from_secret(secret).map_err(|_| "the secret is empty")?;
        Ok(Self(vec![Key { id: None, algorithm: None, key }]))
    }

    /// Reads public keys and certificates in PEM, or a JSON Web Key Set.
    pub(super) fn of_file(text: &str) -> Result<Self, String> {
        if text.contains("PRIVATE KEY-----") {
            return Err("it has a private key: `openssl pkey -pubout` prints the public one".to_owned());
        }
        let text = text.trim_start_matches('\u{feff}').trim_start();
        if text.starts_with('{') {
            return Self::of_jwks(text.as_bytes());
        }
        let keys = text.match_indices(PEM_BEGIN).take(KEYS_MAX + 1).map(|(at, _)| {
            let readers = [DecodingKey::from_rsa_pem, DecodingKey::from_ec_pem, DecodingKey::from_ed_pem];
            let key = readers.into_iter().find_map(|read| read(&text.as_bytes()[at..]).ok())?;
            Some(Key { id: None, algorithm: None, key })
        });
        Self::new(keys.collect::<Option<_>>().ok_or("a PEM block is no public key of RSA, ECDSA or Ed25519")?)
    }

    /// Reads a JSON Web Key Set. Keys of other kinds and uses are skipped, as RFC 7517 asks.
    pub(super) fn of_jwks(json: &[u8]) -> Result<Self, String> {
        let set: Value = serde_json::from_slice(json).unwrap_or_default();
        let keys = set["keys"].as_array().ok_or("it is no JSON Web Key Set")?;
        Self::new(keys.iter().filter_map(Key::of_jwk).collect())
    }

    fn new(keys: Vec<Key>) -> Result<Self, String> {
        match keys.len() {
            0 => Err("it has no public key for signatures".to_owned()),
            1..=KEYS_MAX => Ok(Self(keys)),
            _ => Err(format!("it has more than {KEYS_MAX} keys")),
        }
    }

    /// Whether the token names one of the keys.
    pub(super) fn has_key_of(&self, token: &Token<'_>) -> bool {
        self.0.iter().any(|key| key.id.is_some() && key.id.as_deref() == field(token, "kid"))
    }

    pub(super) fn has_signed(&self, token: &Token<'_>) -> bool {
        let Some(algorithm) = field(token, "alg").and_then(|it| it.parse::<Algorithm>().ok()) else {
            return false;
        };
        self.0.iter().any(|Key { id, algorithm: own, key }| {
            id.as_deref().zip(field(token, "kid")).is_none_or(|(id, named)| id == named)
                && key.family() == algorithm.family()
                && own.is_none_or(|own| own == algorithm)
                && crypto::verify(token.signature, token.signed.as_bytes(), key, algorithm).unwrap_or(false)
        })
    }
}

impl Key {
    fn of_jwk(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk[name].as_str();
        let number = |name: &str| text(name).map(|it| it.trim_end_matches('='));
        let key = match (text("use").unwrap_or("sig"), text("kty")?) {
            ("sig", "RSA") => DecodingKey::from_rsa_components(number("n")?, number("e")?),
            ("sig", "EC") => DecodingKey::from_ec_components(number("x")?, number("y")?),
            ("sig", "OKP") => DecodingKey::from_ed_components(number("x")?),
            // A shared secret in a published set is no secret.
            _ => return None,
        };
        let algorithm = text("alg").map(str::parse).transpose().ok()?;
        Some(Self { id: text("kid").map(str::to_owned), algorithm, key: key.ok()? })
    }
}

fn field<'a>(token: &'a Token<'_>, name: &str) -> Option<&'a str> {
    token.header.get(name)?.as_str()
}
