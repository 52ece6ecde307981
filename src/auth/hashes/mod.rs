//! The password hashes that other brokers store, each with a limit on its cost. Sans-io.

mod named;
#[cfg(test)]
mod tests;

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use aws_lc_rs::{digest, hmac, pbkdf2};
use flockmq_runtime::secret::Secret;
use md5::{Digest as _, Md5};
use subtle::ConstantTimeEq as _;

use crate::password::Password;
use crate::verifier::Verifier;

/// Most iterations of PBKDF2: a few seconds of work. Current advice for SHA-1 is 1,300,000.
pub const ITERATIONS_MAX: u32 = 2_000_000;
/// Lengths of a key that PBKDF2 derives. A shorter one would match wrong passwords by chance.
const KEY_BYTES_ALLOWED: RangeInclusive<usize> = 8..=512;
/// Longest stored hash or salt.
const STORED_BYTES_MAX: usize = 4_096;

/// The way in which a source's passwords are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashScheme {
    /// Any hash whose text names its algorithm.
    Auto,
    /// The password itself, with the salt if there is one.
    Plain(SaltPosition),
    /// MD5 of password and salt, in hex.
    Md5(SaltPosition),
    /// A digest of password and salt, in hex.
    Sha(Sha, SaltPosition),
    /// An HMAC of password and salt under this key, in hex.
    Hmac(Sha, SaltPosition, Secret),
    /// PBKDF2 with these iterations, in hex. The key is as long as the stored one.
    Pbkdf2(Sha, NonZeroU32),
}

/// A member of the SHA family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sha {
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

/// The place of the salt in the text that is hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaltPosition {
    /// Before the password.
    Prefix,
    /// Behind the password.
    Suffix,
    /// Nowhere, even if one is stored.
    Disabled,
}

/// The reason for which a stored hash cannot check a password. Never includes the hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    /// The scheme is [`HashScheme::Auto`], and the text names no known algorithm.
    #[error("the stored password does not name a known algorithm, as hash = \"auto\" requires")]
    Unnamed,
    /// A part is missing or has the wrong encoding or length.
    #[error("the stored password is not a valid {0}")]
    Malformed(&'static str),
    /// A check would take too much time or memory.
    #[error("the stored password is too expensive to verify: the limit is {0}")]
    Cost(&'static str),
}

/// One user's hash, within the limits.
#[derive(Clone)]
pub struct StoredHash(Form);

#[derive(Clone)]
enum Form {
    /// One round of a digest, or none.
    Fast {
        digest: FastDigest,
        position: SaltPosition,
        salt: Vec<u8>,
        expected: Vec<u8>,
    },
    /// The password matches if any of the salts gives the key.
    Pbkdf2 {
        sha: Sha,
        iterations: NonZeroU32,
        salts: Vec<Vec<u8>>,
        key: Vec<u8>,
    },
    Bcrypt(Box<str>),
    Argon2(Box<named::Argon2Hash>),
    Scram(Box<Verifier>),
}

#[derive(Clone)]
enum FastDigest {
    Md5,
    Sha(Sha),
    Hmac(Sha, Secret),
}

impl HashScheme {
    /// Reads a stored hash. A hash that names its algorithm has its own salt.
    ///
    /// # Errors
    /// The hash is not of this scheme, or too costly.
    pub fn read(&self, stored: &[u8], salt: &[u8]) -> Result<StoredHash, HashError> {
        if STORED_BYTES_MAX < stored.len().max(salt.len()) {
            return Err(HashError::Cost("4 KiB for a hash or a salt"));
        }
        let malformed = HashError::Malformed("hash of the configured kind in hex");
        let hex = || from_hex(stored.trim_ascii()).ok_or(malformed);
        let (digest, position, expected) = match self {
            Self::Auto => return named::read(stored.trim_ascii()).map(StoredHash),
            Self::Pbkdf2(sha, iterations) => {
                return Form::pbkdf2(*sha, *iterations, vec![salt.to_vec()], hex()?).map(StoredHash);
            }
            // Comparing digests hides the length of the password.
            Self::Plain(position) => {
                let digest = FastDigest::Sha(Sha::Sha256);
                let expected = digest.of(stored);
                (digest, position, expected)
            }
            Self::Md5(position) => (FastDigest::Md5, position, hex()?),
            Self::Sha(sha, position) => (FastDigest::Sha(*sha), position, hex()?),
            Self::Hmac(sha, position, key) => (FastDigest::Hmac(*sha, key.clone()), position, hex()?),
        };
        if expected.len() != digest.output_bytes() {
            return Err(malformed);
        }
        Ok(StoredHash(Form::Fast { digest, position: *position, salt: salt.to_vec(), expected }))
    }

    /// Rewrites a stored hash and its salt as one text that [`HashScheme::Auto`] reads.
    ///
    /// # Errors
    /// As for [`HashScheme::read`]. Plain passwords and hashes with a key have no such text.
    pub fn named(&self, stored: &str, salt: &str) -> Result<String, HashError> {
        let StoredHash(form) = self.read(stored.as_bytes(), salt.as_bytes())?;
        match self {
            Self::Auto => Ok(stored.trim_ascii().to_owned()),
            Self::Plain(_) | Self::Hmac(..) => Err(HashError::Unnamed),
            Self::Md5(_) | Self::Sha(..) | Self::Pbkdf2(..) => named::write(&form).ok_or(HashError::Unnamed),
        }
    }
}

impl StoredHash {
    /// Whether the check takes so long that it needs a thread of its own.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        !matches!(self.0, Form::Fast { .. })
    }

    /// Whether the password is right.
    #[must_use]
    pub fn matches(&self, password: &[u8]) -> bool {
        match &self.0 {
            Form::Fast { digest, position, salt, expected } => {
                let parts: [&[u8]; 2] = match position {
                    SaltPosition::Prefix => [salt, password],
                    SaltPosition::Suffix => [password, salt],
                    SaltPosition::Disabled => [password, &[]],
                };
                let fits = |digest: &FastDigest| digest.of(&parts.concat()).ct_eq(expected).into();
                fits(digest) || digest.respelled().as_ref().is_some_and(fits)
            }
            // HMAC pads its key with zeros, so further zeros would match too.
            Form::Pbkdf2 { .. } if password.ends_with(&[0]) => false,
            Form::Pbkdf2 { sha, iterations, salts, key } => salts
                .iter()
                .any(|salt| pbkdf2::verify(sha.pbkdf2(), *iterations, salt, password, key).is_ok()),
            Form::Bcrypt(text) => bcrypt::verify(password, text).unwrap_or(false),
            Form::Argon2(hash) => hash.matches(password),
            Form::Scram(verifier) => Password::parse(password).is_ok_and(|it| verifier.matches_password(&it)),
        }
    }
}

impl Form {
    fn pbkdf2(
        sha: Sha,
        iterations: NonZeroU32,
        salts: Vec<Vec<u8>>,
        key: Vec<u8>,
    ) -> Result<Self, HashError> {
        if !KEY_BYTES_ALLOWED.contains(&key.len()) {
            return Err(HashError::Malformed("PBKDF2 hash of 8 to 512 bytes"));
        }
        // Each block of the key takes all iterations.
        let blocks = key.len().div_ceil(sha.digest().output_len()) as u64;
        if u64::from(ITERATIONS_MAX) < u64::from(iterations.get()) * blocks.div_ceil(2) {
            return Err(HashError::Cost("2,000,000 iterations of PBKDF2, and fewer for a long key"));
        }
        Ok(Self::Pbkdf2 { sha, iterations, salts, key })
    }
}

impl FastDigest {
    fn of(&self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Md5 => Md5::digest(bytes).to_vec(),
            Self::Sha(sha) => digest::digest(sha.digest(), bytes).as_ref().to_vec(),
            Self::Hmac(sha, key) => {
                hmac::sign(&hmac::Key::new(sha.hmac(), key.expose().as_bytes()), bytes).as_ref().to_vec()
            }
        }
    }

    /// Returns this HMAC with its key's byte order mark removed; `None` if the key has none.
    fn respelled(&self) -> Option<Self> {
        let Self::Hmac(sha, key) = self else { return None };
        Some(Self::Hmac(*sha, Secret::new(key.spellings().nth(1)?)))
    }

    fn output_bytes(&self) -> usize {
        match self {
            Self::Md5 => 16,
            Self::Sha(sha) | Self::Hmac(sha, _) => sha.digest().output_len(),
        }
    }
}

impl Sha {
    /// The names in hashes and in the configuration. EMQX calls SHA-1 `sha`.
    pub const NAMES: &[(&'static str, Self)] = &[
        ("sha1", Self::Sha1),
        ("sha256", Self::Sha256),
        ("sha384", Self::Sha384),
        ("sha512", Self::Sha512),
        ("sha", Self::Sha1),
    ];

    fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, sha)| *sha == self).map_or("", |(name, _)| name)
    }

    fn of_name(name: &[u8]) -> Option<Self> {
        Self::NAMES.iter().find(|(known, _)| known.as_bytes() == name).map(|(_, sha)| *sha)
    }

    fn digest(self) -> &'static digest::Algorithm {
        self.hmac().digest_algorithm()
    }

    fn hmac(self) -> hmac::Algorithm {
        match self {
            Self::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha384 => hmac::HMAC_SHA384,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn pbkdf2(self) -> pbkdf2::Algorithm {
        match self {
            Self::Sha1 => pbkdf2::PBKDF2_HMAC_SHA1,
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha384 => pbkdf2::PBKDF2_HMAC_SHA384,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        }
    }
}

impl fmt::Debug for StoredHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredHash(..)")
    }
}

fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
    text.chunks(2).map(|pair| Some((digit(pair[0])? << 4) | digit(*pair.get(1)?)?)).collect()
}
