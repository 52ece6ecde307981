//! The two sources of a listener's users: a password file, and behind it the users of the API.

use std::sync::Arc;

use super::credentials::{Claim, Credentials};
use super::managed::{ManagedHash, ManagedUsers};
use super::user_name::UserName;

/// The users that a listener accepts. A name in both sources is the file's.
#[derive(Clone, Debug, Default)]
pub(super) struct Sources {
    pub(super) file: Option<Arc<Credentials>>,
    pub(super) managed: Option<Arc<ManagedUsers>>,
}

impl Sources {
    /// Whether there is a file, or the API has ever had a user.
    pub(super) fn exist(&self) -> bool {
        self.file.is_some() || self.managed.as_ref().is_some_and(|users| users.is_used())
    }

    pub(super) fn is_in_file(&self, user: &str) -> bool {
        self.file.as_ref().is_some_and(|file| file.has(user))
    }

    /// Whether the API decides on this name: it is a user's there, or a removed one's, and not in the file.
    pub(super) fn is_managed(&self, user: &str) -> bool {
        !self.is_in_file(user) && self.managed.as_ref().is_some_and(|users| users.claims(user))
    }

    /// Whether a user has credentials.
    pub(super) fn has(&self, user: &str) -> bool {
        self.is_in_file(user) || self.managed.as_ref().is_some_and(|users| users.hash(user).is_some())
    }

    /// The users with other credentials than in `earlier` because their names have entered or left the file.
    pub(super) fn moved_since(&self, earlier: &Self) -> Vec<String> {
        let Some(managed) = self.managed.as_ref().filter(|users| 0 < users.count()) else {
            return Vec::new();
        };
        let mut moved = Vec::new();
        for (one, other) in [(self, earlier), (earlier, self)] {
            let Some(file) = &one.file else { continue };
            let differs = |user: &&str| managed.hash(user).is_some_and(|it| !file.has_hash(user, &it));
            let names = file.names().filter(|user| !other.is_in_file(user));
            moved.extend(names.filter(differs).map(str::to_owned));
        }
        moved
    }

    /// Looks up the verifier for a name, or a decoy. Takes the same time for unknown names.
    pub(super) fn claim(&self, name: UserName) -> Claim {
        let count = self.managed.as_ref().map_or(0, |users| users.count());
        let claim = match &self.file {
            Some(file) => file.claim_among(name, count),
            None => {
                let key = self.managed.as_ref().map(|users| users.decoy_key()).unwrap_or_default();
                Credentials::without_users(key).claim(name)
            }
        };
        let Some(users) = &self.managed else { return claim };
        let name = &claim.name;
        let (own, neighbour) = (users.hash(name.as_str()), users.hash_of_neighbour(name.as_str()));
        let imitates_file = self.file.as_ref().is_some_and(|file| file.is_imitated(name, count));
        match (own, neighbour) {
            _ if claim.is_known => claim,
            (Some(hash), _) => claim.of_managed(hash, users),
            (None, Some(ManagedHash::Foreign(text))) if !imitates_file => claim.costing_like(text),
            (None, _) => claim,
        }
    }
}
