//! The MQTT users of the API.

use std::collections::BTreeMap;
use std::fmt;

use parking_lot::RwLock;
use sha2::{Digest as _, Sha256};

use crate::credentials::{Credentials, Line};
use crate::password::Password;
use crate::user_name::UserName;
use crate::verifier::{Hash, ITERATIONS, SALT_BYTES, Verifier};

/// Most users that can be added through the API.
pub const MANAGED_USERS_MAX: usize = 500_000;

/// The users in force. All authenticators of a node share them, so a change costs no copy.
pub struct ManagedUsers(RwLock<Users>);

struct Users {
    /// `None` for a removed user.
    verifiers: BTreeMap<UserName, Option<Verifier>>,
    /// The number of users that are not removed.
    count: usize,
    decoy_key: Hash,
}

impl ManagedUsers {
    /// Creates an empty set. `random` is the key for decoys until the cluster's is known.
    #[must_use]
    pub fn new(random: [u8; 32]) -> Self {
        Self(RwLock::new(Users { verifiers: BTreeMap::new(), count: 0, decoy_key: random }))
    }

    /// Sets a user's verifier, or removes the user for `None`. Returns true if clients may be connected with
    /// credentials that are not valid any more.
    pub fn set(&self, name: UserName, verifier: Option<Verifier>) -> bool {
        let mut users = self.0.write();
        let before = users.verifiers.insert(name, verifier.clone()).flatten();
        users.count = users.count + usize::from(verifier.is_some()) - usize::from(before.is_some());
        before.is_some() && before != verifier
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
        !self.0.read().verifiers.is_empty()
    }

    /// Whether the name is that of a user, or of a removed one.
    pub(crate) fn claims(&self, name: &str) -> bool {
        self.0.read().verifiers.contains_key(name)
    }

    pub(crate) fn verifier(&self, name: &str) -> Option<Verifier> {
        self.0.read().verifiers.get(name).cloned().flatten()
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
            Some(Err((number, "a hash of mosquitto cannot be imported: set the password anew".to_owned())))
        }
        Ok(Line::User(name, hash)) => Some(Ok((name, hash))),
        Ok(Line::Blank | Line::UnknownUsers(_)) | Err(_) => None,
    });
    users.collect()
}
