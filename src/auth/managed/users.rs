//! The MQTT users of the API.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::RwLock;
use sha2::{Digest as _, Sha256};

use crate::credentials::{Credentials, Line};
use crate::hashes::{HashError, HashScheme};
use crate::password::Password;
use crate::user_name::UserName;
use crate::verifier::{Hash, ITERATIONS, SALT_BYTES, SCHEME, Verifier};

/// Most users that can be added through the API.
pub const MANAGED_USERS_MAX: usize = 500_000;
/// Most removed users that the search for a neighbour skips.
const SKIPPED_MAX: usize = 64;

/// The stored form of a built-in user's password.
#[derive(Clone, PartialEq, Eq)]
pub enum ManagedHash {
    /// The hash that a node makes, which also serves SCRAM.
    Scram(Verifier),
    /// An imported hash whose text names its algorithm. Releases before 0.4.0 cannot read it.
    Foreign(Arc<str>),
}

impl ManagedHash {
    /// Reads the text of an entry.
    ///
    /// # Errors
    /// The problem of the text, which it never includes.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with(SCHEME) {
            return Verifier::parse(text).map(Self::Scram).map_err(|error| error.to_string());
        }
        match HashScheme::Auto.named(text, "") {
            Ok(text) => Ok(Self::Foreign(text.into())),
            Err(HashError::Unnamed) => Err("it does not name a known algorithm".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// The text of its entry.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Scram(verifier) => verifier.text(),
            Self::Foreign(text) => text.to_string(),
        }
    }

    /// Whether another program has made the hash.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        matches!(self, Self::Foreign(_))
    }
}

impl fmt::Debug for ManagedHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ManagedHash(..)")
    }
}

/// The users in force. All authenticators of a node share them, so a change costs no copy.
pub struct ManagedUsers(RwLock<Users>);

struct Users {
    /// `None` for a removed user.
    hashes: BTreeMap<UserName, Option<ManagedHash>>,
    /// The number of users that are not removed.
    count: usize,
    /// The number of those with a foreign hash.
    foreign: usize,
    decoy_key: Hash,
}

impl ManagedUsers {
    /// Creates an empty set. `random` is the key for decoys until the cluster's is known.
    #[must_use]
    pub fn new(random: [u8; 32]) -> Self {
        Self(RwLock::new(Users { hashes: BTreeMap::new(), count: 0, foreign: 0, decoy_key: random }))
    }

    /// Like [`ManagedUsers::set_hash`], for a verifier.
    pub fn set(&self, name: UserName, verifier: Option<Verifier>) -> bool {
        self.set_hash(name, verifier.map(ManagedHash::Scram))
    }

    /// Sets a user's hash, or removes the user for `None`. Returns true if clients may be connected with
    /// credentials that are not valid any more.
    pub fn set_hash(&self, name: UserName, hash: Option<ManagedHash>) -> bool {
        let foreign =
            |hash: &Option<ManagedHash>| usize::from(hash.as_ref().is_some_and(ManagedHash::is_foreign));
        let mut users = self.0.write();
        let before = users.hashes.insert(name, hash.clone()).flatten();
        users.count = users.count + usize::from(hash.is_some()) - usize::from(before.is_some());
        users.foreign = users.foreign + foreign(&hash) - foreign(&before);
        before.is_some() && before != hash
    }

    /// Whether any user has a foreign hash.
    #[must_use]
    pub fn has_foreign_hashes(&self) -> bool {
        0 < self.0.read().foreign
    }

    /// Derives the decoys of unknown users from this secret text, which all nodes have.
    pub fn set_decoy_seed(&self, seed: &str) {
        self.0.write().decoy_key = Sha256::digest(seed).into();
    }

    /// The number of users.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.read().count
    }

    /// Whether there has ever been a user.
    pub(crate) fn is_used(&self) -> bool {
        !self.0.read().hashes.is_empty()
    }

    /// Whether the name is that of a user, or of a removed one.
    pub(crate) fn claims(&self, name: &str) -> bool {
        self.0.read().hashes.contains_key(name)
    }

    pub(crate) fn hash(&self, name: &str) -> Option<ManagedHash> {
        self.0.read().hashes.get(name).cloned().flatten()
    }

    /// The hash of the user whose name follows this one, or else of the last user. An unknown name costs as much to
    /// check as that user's, because similar names mostly come from the same import.
    pub(crate) fn hash_of_neighbour(&self, name: &str) -> Option<ManagedHash> {
        let users = self.0.read();
        let later = users.hashes.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).take(SKIPPED_MAX);
        later.chain(users.hashes.iter().rev().take(SKIPPED_MAX)).find_map(|(_, hash)| hash.clone())
    }

    pub(crate) fn decoy_key(&self) -> Hash {
        self.0.read().decoy_key
    }
}

impl fmt::Debug for ManagedUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagedUsers").field("users", &self.count()).finish_non_exhaustive()
    }
}

/// The text of a user's entry. Takes milliseconds.
#[must_use]
pub fn hash_password(password: &Password, salt: &[u8; SALT_BYTES]) -> String {
    Verifier::new(password, salt, ITERATIONS).text()
}

/// The name and the hash of each user in the text of a password file.
///
/// # Errors
/// The number of the first line that is wrong or has a hash of mosquitto, and its problem.
pub fn hashes_of_file(text: &str) -> Result<Vec<(&str, &str)>, (usize, String)> {
    Credentials::parse(text).map_err(|(line, error)| (line, error.to_string()))?;
    let users = (1..).zip(text.lines()).filter_map(|(number, line)| match Line::parse(line) {
        Ok(Line::User(_, hash)) if hash.starts_with('$') => {
            Some(Err((number, "a mosquitto hash cannot be imported: set the password again".to_owned())))
        }
        Ok(Line::User(name, hash)) => Some(Ok((name, hash))),
        Ok(Line::Blank | Line::UnknownUsers(_)) | Err(_) => None,
    });
    users.collect()
}
