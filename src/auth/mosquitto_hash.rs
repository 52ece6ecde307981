//! The password hashes that `mosquitto_passwd` writes: `$7$iterations$salt$hash`, which is PBKDF2 with
//! HMAC-SHA-512, and the older `$6$salt$hash`, which is one SHA-512 of password and salt.
//!
//! Such a hash can check a password, but cannot serve SCRAM-SHA-256.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest as _, Sha512};
use subtle::ConstantTimeEq as _;

use super::password::Password;

const DIGEST_BYTES: usize = 64;
/// mosquitto 2.0 writes 12 bytes, and 2.1 writes 64.
const SALT_BYTES_ALLOWED: RangeInclusive<usize> = 8..=64;
/// A few seconds of work. mosquitto 2.0 writes 101, and 2.1 writes 1,000.
const ITERATIONS_MAX: u32 = 2_000_000;

/// One user's hash. `Debug` shows neither salt nor digest.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct MosquittoHash {
    cost: Cost,
    salt: Box<[u8]>,
    digest: [u8; DIGEST_BYTES],
}

/// The work of checking one password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cost {
    /// `$6$`
    Sha512,
    /// `$7$`, with its iterations.
    Pbkdf2(NonZeroU32),
}

/// An error in a hash of mosquitto. Never includes the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MosquittoHashError {
    /// The scheme is unknown, or a part is missing.
    #[error(
        "the only supported mosquitto hashes are $7$iterations$salt$hash and $6$salt$hash: remove the line, and set \
         the password with `flockmq passwd FILE USER`"
    )]
    Form,
    /// Not a number in range.
    #[error("the iterations must be a number from 1 to {ITERATIONS_MAX}")]
    Iterations,
    /// Not Base64 of the right length.
    #[error("the salt must be 8 to 64 bytes in Base64, and the hash {DIGEST_BYTES}")]
    Bytes,
}

impl MosquittoHash {
    pub(super) fn parse(text: &str) -> Result<Self, MosquittoHashError> {
        let parts: Vec<&str> = text.splitn(6, '$').collect();
        let (cost, salt, digest) = match parts[..] {
            ["", "6", salt, digest] => (Cost::Sha512, salt, digest),
            ["", "7", iterations, salt, digest] => {
                let iterations = iterations.parse().ok().filter(|it: &NonZeroU32| it.get() <= ITERATIONS_MAX);
                (Cost::Pbkdf2(iterations.ok_or(MosquittoHashError::Iterations)?), salt, digest)
            }
            _ => return Err(MosquittoHashError::Form),
        };
        let salt = BASE64_STANDARD.decode(salt).ok().filter(|salt| SALT_BYTES_ALLOWED.contains(&salt.len()));
        let digest = BASE64_STANDARD.decode(digest).ok().and_then(|digest| digest.try_into().ok());
        let (salt, digest) = salt.zip(digest).ok_or(MosquittoHashError::Bytes)?;
        Ok(Self { cost, salt: salt.into(), digest })
    }

    /// Creates a decoy for an unknown user, which takes as long to check as a real hash of this cost.
    pub(super) fn stand_in(cost: Cost) -> Self {
        Self { cost, salt: [0; 12].into(), digest: [0; DIGEST_BYTES] }
    }

    pub(super) fn cost(&self) -> Cost {
        self.cost
    }

    pub(super) fn matches_password(&self, password: &Password) -> bool {
        let password = password.as_bytes();
        let digest: [u8; DIGEST_BYTES] = match self.cost {
            Cost::Sha512 => Sha512::new().chain_update(password).chain_update(&self.salt).finalize().into(),
            Cost::Pbkdf2(iterations) => {
                pbkdf2::pbkdf2_hmac_array::<Sha512, DIGEST_BYTES>(password, &self.salt, iterations.get())
            }
        };
        digest.ct_eq(&self.digest).into()
    }
}

impl fmt::Debug for MosquittoHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MosquittoHash").field("cost", &self.cost).finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The password `feather`, hashed by `mosquitto_passwd` 2.0.
    pub(crate) const PBKDF2: &str = "$7$101$0M2GPS0xAuq+C5Sl$\
        Ryow2V3jq4M1XmcrVA/fLonUYwhQ621Q5lMF+mzApHqo0wCgtlboUggh/xuo4e5i19nUdzBAhZ8G9YajHdCtWw==";
    /// The password `feather`, hashed by `mosquitto_passwd -H sha512`.
    pub(crate) const SHA512: &str = "$6$+NF70xnX43JHWttk$\
        Xj7C6Wbw7VAlyWFWMaOMCQjcTKdD3ccHmR0ag5hN+wVBF6f6SOt0jm6RMCYw8kGlckI09OXiskyzm7OWIWGVkQ==";
    /// The password `feather`, with the salt length and the iterations of mosquitto 2.1.
    const LONG_SALT: &str = "$7$1000$\
        VrNsLZWAQnl+GfV7DJV+1UhpvtkFlOrRnCkBmLz1fe8M8MPl+CCTVdJjGuPtvYgaeBqxrl9GEpgSZcyesEv4Fw==$\
        k5b/aennnvBu71bGUK5VPru/bhu1q09RqhnJzL5RPJcdKBFZO/e+EMzI37C0jIQJasr4pLERMQhMQm8dIeSwEg==";

    #[test]
    fn a_hash_matches_its_password_alone() {
        let password = |text: &str| Password::parse(text.as_bytes()).unwrap();
        for text in [PBKDF2, SHA512, LONG_SALT] {
            let hash = MosquittoHash::parse(text).unwrap();
            assert!(hash.matches_password(&password("feather")), "{text}");
            for wrong in ["Feather", "feather ", "f"] {
                assert!(!hash.matches_password(&password(wrong)), "{text} {wrong:?}");
            }
            assert!(!MosquittoHash::stand_in(hash.cost()).matches_password(&password("feather")));
        }
    }

    #[test]
    fn a_damaged_hash_is_refused() {
        let check = |text: &str, expected| assert_eq!(MosquittoHash::parse(text), Err(expected), "{text}");
        check("$argon2id$v=19$m=47104,t=1,p=1$c2FsdA$aGFzaA", MosquittoHashError::Form);
        check(&PBKDF2.replace("$101", ""), MosquittoHashError::Form);
        check(&format!("{PBKDF2}$"), MosquittoHashError::Form);
        for iterations in ["$0$", "$$", "$-1$", "$2000001$"] {
            check(&PBKDF2.replace("$101$", iterations), MosquittoHashError::Iterations);
        }
        check(&SHA512[..SHA512.len() - 4], MosquittoHashError::Bytes);
        check(&SHA512.replace("$6$", "$6$!"), MosquittoHashError::Bytes);
    }
}
