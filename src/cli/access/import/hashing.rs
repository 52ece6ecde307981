//! The options that say how another program has hashed its passwords.

use std::num::NonZeroU32;

use clap::ValueEnum;
use flockmq_auth::hashes::{HashScheme, SaltPosition, Sha};

#[derive(Debug, clap::Args)]
pub(super) struct HashOptions {
    /// The algorithm of hashes that do not name one; defaults to sha256, as in EMQX
    #[arg(long, value_name = "ALGORITHM")]
    hash: Option<Algorithm>,
    /// The position of the salt for md5 and sha; defaults to prefix, as in EMQX
    #[arg(long, value_name = "PLACE")]
    salt_position: Option<Position>,
    /// The iterations of pbkdf2
    #[arg(long, value_name = "N", required_if_eq("hash", "pbkdf2"))]
    hash_iterations: Option<NonZeroU32>,
    /// The digest of pbkdf2; defaults to sha256
    #[arg(long, value_name = "DIGEST", value_parser = ["sha1", "sha256", "sha384", "sha512"])]
    hash_mac: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Algorithm {
    Plain,
    Md5,
    #[value(alias = "sha")]
    Sha1,
    Sha256,
    Sha512,
    Pbkdf2,
    #[value(alias = "bcrypt")]
    Auto,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Position {
    Prefix,
    Suffix,
    Disable,
}

/// The way to read the hashes of a file.
#[derive(Debug)]
pub(super) struct Hashing {
    pub(super) scheme: HashScheme,
    /// Whether `--hash` was given.
    pub(super) is_chosen: bool,
    /// Whether `--salt-position` was given, or does not matter.
    pub(super) has_position: bool,
}

impl HashOptions {
    /// The options with these values of `--hash` and `--salt-position`.
    pub(super) fn named(hash: Option<&str>, salt_position: Option<&str>) -> Result<Self, String> {
        let hash = hash.map(|it| Algorithm::from_str(it, true)).transpose()?;
        if hash == Some(Algorithm::Pbkdf2) {
            return Err("pbkdf2 needs an iteration count: use `flockmq users import`".to_owned());
        }
        let salt_position = salt_position.map(|it| Position::from_str(it, true)).transpose()?;
        Ok(Self { hash, salt_position, hash_iterations: None, hash_mac: None })
    }

    pub(super) fn hashing(&self) -> Result<Hashing, &'static str> {
        let algorithm = self.hash.unwrap_or(Algorithm::Sha256);
        if algorithm != Algorithm::Pbkdf2 && (self.hash_iterations.is_some() || self.hash_mac.is_some()) {
            return Err("--hash-iterations and --hash-mac need --hash pbkdf2");
        }
        let position = match self.salt_position {
            None | Some(Position::Prefix) => SaltPosition::Prefix,
            Some(Position::Suffix) => SaltPosition::Suffix,
            Some(Position::Disable) => SaltPosition::Disabled,
        };
        let mac = Sha::NAMES.iter().find(|(name, _)| Some(*name) == self.hash_mac.as_deref());
        let scheme = match algorithm {
            Algorithm::Plain => HashScheme::Plain(position),
            Algorithm::Md5 => HashScheme::Md5(position),
            Algorithm::Sha1 => HashScheme::Sha(Sha::Sha1, position),
            Algorithm::Sha256 => HashScheme::Sha(Sha::Sha256, position),
            Algorithm::Sha512 => HashScheme::Sha(Sha::Sha512, position),
            Algorithm::Pbkdf2 => HashScheme::Pbkdf2(
                mac.map_or(Sha::Sha256, |(_, sha)| *sha),
                self.hash_iterations.ok_or("--hash pbkdf2 needs --hash-iterations")?,
            ),
            Algorithm::Auto => HashScheme::Auto,
        };
        let has_position = self.salt_position.is_some() || algorithm == Algorithm::Pbkdf2;
        Ok(Hashing { scheme, is_chosen: self.hash.is_some(), has_position })
    }
}
