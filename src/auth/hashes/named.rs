//! Hashes whose text names their algorithm and its parameters.

use std::str::FromStr;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use subtle::ConstantTimeEq as _;

use super::{FastDigest, Form, HashError, SaltPosition, Sha};
use crate::verifier::Verifier;

/// About five seconds of work; each step doubles it.
const BCRYPT_COST_MAX: u32 = 16;
const ARGON2_KIB_MAX: u32 = 256 << 10;
/// Memory times passes: a few seconds of work.
const ARGON2_WORK_KIB_MAX: u64 = 4 << 20;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Reads bytes, not text, because mosquitto-go-auth can store a salt raw.
pub(super) fn read(stored: &[u8]) -> Result<Form, HashError> {
    let parts: Vec<&[u8]> = stored.split(|byte| *byte == b'$').collect();
    let text = || str::from_utf8(stored).unwrap_or_default();
    match parts[..] {
        [b"", b"2a" | b"2b" | b"2x" | b"2y", ..] => bcrypt(text()),
        [b"", b"argon2id" | b"argon2i" | b"argon2d", ..] => {
            Argon2Hash::parse(&parts[1..]).ok_or(HashError::Malformed("Argon2 hash"))?.within_limits()
        }
        [b"SCRAM-SHA-256", ..] => Verifier::parse(text())
            .map(|verifier| Form::Scram(Box::new(verifier)))
            .map_err(|_| HashError::Malformed("SCRAM verifier of 4,096 to 2,000,000 iterations")),
        [b"", b"6", salt, digest] => {
            let fields = decode(salt).zip(decode(digest).filter(|digest| digest.len() == 64));
            let (salt, expected) = fields.ok_or(HashError::Malformed("mosquitto $6$ hash"))?;
            Ok(Form::Fast {
                digest: FastDigest::Sha(Sha::Sha512),
                position: SaltPosition::Suffix,
                salt,
                expected,
            })
        }
        [b"", b"7", iterations, salt, key] => {
            pbkdf2(b"sha512", iterations, Vec::from_iter(decode(salt)), key)
        }
        [b"PBKDF2", sha, iterations, salt, key] => pbkdf2(sha, iterations, either_salt(salt), key),
        [b"", name, position @ (b"prefix" | b"suffix"), salt, digest] => {
            let position = if position == b"prefix" { SaltPosition::Prefix } else { SaltPosition::Suffix };
            salted(name, position, salt, digest).ok_or(HashError::Malformed("salted digest"))
        }
        [b"", name, options, salt, key] => {
            let sha = name.strip_prefix(b"pbkdf2-").ok_or(HashError::Unnamed)?;
            pbkdf2(sha, option(options, b"i=").unwrap_or_default(), either_salt(salt), key)
        }
        _ => Err(HashError::Unnamed),
    }
}

/// Writes a digest as `$sha256$prefix$SALT$DIGEST`, and a key as `$pbkdf2-sha256$i=ITERATIONS$SALT$KEY`.
pub(super) fn write(form: &Form) -> Option<String> {
    let (head, salt, key) = match form {
        Form::Fast { digest, position, salt, expected } => {
            let name = match digest {
                FastDigest::Md5 => "md5",
                FastDigest::Sha(sha) => sha.name(),
                FastDigest::Hmac(..) => return None,
            };
            match position {
                SaltPosition::Prefix => (format!("{name}$prefix"), &salt[..], expected),
                SaltPosition::Suffix => (format!("{name}$suffix"), &salt[..], expected),
                SaltPosition::Disabled => (format!("{name}$suffix"), &[][..], expected),
            }
        }
        Form::Pbkdf2 { sha, iterations, salts, key } => {
            (format!("pbkdf2-{}$i={iterations}", sha.name()), &salts.first()?[..], key)
        }
        Form::Bcrypt(_) | Form::Argon2(_) | Form::Scram(_) => return None,
    };
    Some(format!("${head}${}${}", BASE64.encode(salt), BASE64.encode(key)))
}

fn salted(name: &[u8], position: SaltPosition, salt: &[u8], expected: &[u8]) -> Option<Form> {
    let digest = if name == b"md5" { FastDigest::Md5 } else { FastDigest::Sha(Sha::of_name(name)?) };
    let expected = decode(expected).filter(|it| it.len() == digest.output_bytes())?;
    Some(Form::Fast { digest, position, salt: decode(salt)?, expected })
}

fn bcrypt(text: &str) -> Result<Form, HashError> {
    match text.parse::<bcrypt::HashParts>().map(|parts| parts.get_cost()) {
        Ok(4..=BCRYPT_COST_MAX) => Ok(Form::Bcrypt(text.into())),
        Ok(0..4) | Err(_) => Err(HashError::Malformed("bcrypt hash")),
        Ok(_) => Err(HashError::Cost("a bcrypt cost of 16")),
    }
}

fn pbkdf2(sha: &[u8], iterations: &[u8], salts: Vec<Vec<u8>>, key: &[u8]) -> Result<Form, HashError> {
    match (Sha::of_name(sha), parse(iterations), decode(key)) {
        (Some(sha), Some(iterations), Some(key)) if !salts.is_empty() => {
            Form::pbkdf2(sha, iterations, salts, key)
        }
        _ => Err(HashError::Malformed("PBKDF2 hash")),
    }
}

/// Both readings of a salt of mosquitto-go-auth: the hash does not say which `hasher_salt_encoding` made it.
fn either_salt(salt: &[u8]) -> Vec<Vec<u8>> {
    decode(salt).into_iter().chain([salt.to_vec()]).collect()
}

/// An Argon2 hash. The library's own parser refuses the salts of 64 bytes that mosquitto 2.1 writes.
#[derive(Clone)]
pub(super) struct Argon2Hash {
    hasher: Argon2<'static>,
    salt: Vec<u8>,
    key: Vec<u8>,
}

impl Argon2Hash {
    fn parse(parts: &[&[u8]]) -> Option<Self> {
        let (name, version, options, salt, key) = match *parts {
            [name, b"v=19", options, salt, key] => (name, Version::V0x13, options, salt, key),
            [name, b"v=16", options, salt, key] | [name, options, salt, key] => {
                (name, Version::V0x10, options, salt, key)
            }
            _ => return None,
        };
        let [salt, key] = [salt, key].map(|text| decode(text).filter(|bytes| 8 <= bytes.len()));
        let (salt, key) = salt.zip(key)?;
        // The library multiplies the lanes before it checks their range.
        let lanes: u8 = parse(option(options, b"p=")?)?;
        let (memory, passes) = (parse(option(options, b"m=")?)?, parse(option(options, b"t=")?)?);
        let params = Params::new(memory, passes, lanes.into(), Some(key.len())).ok()?;
        Some(Self { hasher: Argon2::new(parse::<Algorithm>(name)?, version, params), salt, key })
    }

    fn within_limits(self) -> Result<Form, HashError> {
        let params = self.hasher.params();
        let work = u64::from(params.m_cost()) * u64::from(params.t_cost());
        if ARGON2_KIB_MAX < params.m_cost() || ARGON2_WORK_KIB_MAX < work {
            return Err(HashError::Cost("256 MiB for Argon2, and 4 GiB over all passes"));
        }
        Ok(Form::Argon2(Box::new(self)))
    }

    pub(super) fn matches(&self, password: &[u8]) -> bool {
        let mut key = vec![0; self.key.len()];
        self.hasher.hash_password_into(password, &self.salt, &mut key).is_ok() && key.ct_eq(&self.key).into()
    }
}

/// Finds a value in a list such as `m=4096,t=3`.
fn option<'a>(options: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    options.split(|byte| *byte == b',').find_map(|option| option.strip_prefix(prefix))
}

fn parse<T: FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn decode(text: &[u8]) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}
