//! The users of a password file, and decoy verifiers for unknown users. Sans-io.
//!
//! Each user has one line, `name:SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey`. The name may contain
//! colons, since nothing after it resembles the scheme. Empty lines and lines that begin with `#` are
//! ignored. One line `:unknown-users:KEY` holds 32 random bytes in Base64. The salts shown for unknown names
//! are derived from this key, so they are the same on every node with the file and survive edits to it.
//!
//! A line may also be `name:$7$…` or `name:$6$…`, as `mosquitto_passwd` writes it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest as _, Sha256};

use super::hashes::HashScheme;
use super::managed::{ManagedHash, ManagedUsers};
use super::mosquitto_hash::{Cost, MosquittoHash, MosquittoHashError};
use super::password::Password;
use super::user_name::{UserName, UserNameError};
use super::verifier::{Hash, Pattern, SCHEME, Verifier, VerifierError, decode_hash, hmac};

/// Most users in one file.
pub const USERS_MAX: usize = 1_000_000;

/// Prefix of the line that holds the key for unknown users.
const UNKNOWN_USERS: &str = ":unknown-users:";

/// The verifiers of all users. `Debug` shows only their number.
pub struct Credentials {
    users: BTreeMap<UserName, Stored>,
    /// The pattern of every user's verifier and the cost of its hash, for decoys to imitate.
    patterns: Vec<(Pattern, Option<Cost>)>,
    unknown_users: Hash,
}

/// The stored form of one user's password.
#[derive(PartialEq, Eq)]
enum Stored {
    Scram(Verifier),
    Mosquitto(Box<MosquittoHash>),
}

impl Stored {
    fn parse(text: &str) -> Result<Self, LineError> {
        if text.starts_with('$') {
            return Ok(Self::Mosquitto(Box::new(MosquittoHash::parse(text)?)));
        }
        Ok(Self::Scram(Verifier::parse(text)?))
    }

    fn pattern(&self) -> (Pattern, Option<Cost>) {
        match self {
            Self::Scram(verifier) => (verifier.pattern(), None),
            Self::Mosquitto(hash) => (Pattern::default(), Some(hash.cost())),
        }
    }
}

/// A claimed user name and the verifier to check it against, whether or not the user exists.
#[derive(Clone)]
pub(super) struct Claim {
    pub(super) name: UserName,
    pub(super) verifier: Verifier,
    /// A hash of mosquitto that checks the password. The verifier is a decoy then.
    hash: Option<Box<MosquittoHash>>,
    /// The foreign hash of a built-in user, which checks the password in place of both.
    foreign: Option<Arc<str>>,
    /// Whether the user exists. If not, verifier and hash are decoys and no proof is accepted.
    pub(super) is_known: bool,
    /// The built-in users and the user's hash there, which may be replaced while the proof is under way.
    managed: Option<(Arc<ManagedUsers>, Box<ManagedHash>)>,
}

/// An error in a line of the password file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// The line has no verifier.
    #[error("expected name:SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey")]
    Form,
    /// The hash of mosquitto is invalid.
    #[error(transparent)]
    Mosquitto(#[from] MosquittoHashError),
    /// The user name is invalid.
    #[error(transparent)]
    UserName(#[from] UserNameError),
    /// The verifier is invalid.
    #[error(transparent)]
    Verifier(#[from] VerifierError),
    /// The user has a line already.
    #[error("the user is already defined on line {0}")]
    Again(usize),
    /// The key for unknown users is invalid or repeated.
    #[error("expected one {UNKNOWN_USERS} with 32 bytes in Base64")]
    UnknownUsers,
    /// One user more than [`USERS_MAX`].
    #[error("more than {USERS_MAX} users")]
    TooMany,
}

/// A parsed line of the password file.
pub(super) enum Line<'a> {
    /// Empty or a comment.
    Blank,
    /// The key for unknown users.
    UnknownUsers(&'a str),
    /// A user and the verifier's text.
    User(&'a str, &'a str),
}

impl<'a> Line<'a> {
    pub(super) fn parse(line: &'a str) -> Result<Self, LineError> {
        if line.is_empty() || line.starts_with('#') {
            return Ok(Self::Blank);
        }
        if let Some(key) = line.strip_prefix(UNKNOWN_USERS) {
            return Ok(Self::UnknownUsers(key));
        }
        let Some(verifier) = line.rfind(SCHEME) else {
            // mosquitto ignores blanks around both fields.
            let fields = line.split_once(':').map(|(name, hash)| (name.trim_ascii(), hash.trim_ascii()));
            let (name, hash) = fields.filter(|(_, hash)| hash.starts_with('$')).ok_or(LineError::Form)?;
            return Ok(Self::User(name, hash));
        };
        let name = line[..verifier].strip_suffix(':').ok_or(LineError::Form)?;
        Ok(Self::User(name, &line[verifier..]))
    }
}

/// The line of a user.
pub(super) fn user_line(name: &UserName, verifier: &Verifier) -> String {
    format!("{name}:{}", verifier.text())
}

/// The line of the key for unknown users.
pub(super) fn unknown_users_line(key: &[u8; 32]) -> String {
    format!("{UNKNOWN_USERS}{}", BASE64_STANDARD.encode(key))
}

impl Credentials {
    /// Reads a password file's text.
    ///
    /// # Errors
    /// The first line that is wrong, counted from 1.
    pub fn parse(text: &str) -> Result<Self, (usize, LineError)> {
        let mut users: BTreeMap<UserName, (Stored, usize)> = BTreeMap::new();
        let mut unknown_users = None;
        for (n, line) in text.lines().enumerate().map(|(n, line)| (n + 1, line)) {
            match Line::parse(line).map_err(|error| (n, error))? {
                Line::Blank => {}
                Line::UnknownUsers(key) => {
                    let key = decode_hash(key).filter(|_| unknown_users.is_none());
                    unknown_users = Some(key.ok_or((n, LineError::UnknownUsers))?);
                }
                Line::User(name, verifier) => {
                    let name = UserName::parse(name).map_err(|error| (n, error.into()))?;
                    let verifier = Stored::parse(verifier).map_err(|error| (n, error))?;
                    if users.len() >= USERS_MAX {
                        return Err((n, LineError::TooMany));
                    }
                    match users.entry(name) {
                        Entry::Occupied(entry) => return Err((n, LineError::Again(entry.get().1))),
                        Entry::Vacant(place) => _ = place.insert((verifier, n)),
                    }
                }
            }
        }
        Ok(Self {
            patterns: users.values().map(|(verifier, _)| verifier.pattern()).collect(),
            users: users.into_iter().map(|(name, (verifier, _))| (name, verifier)).collect(),
            // Without a key, derive one from the file, which is also secret. The decoy salts then change with
            // every edit.
            unknown_users: unknown_users.unwrap_or_else(|| Sha256::digest(text).into()),
        })
    }

    /// Credentials that have only the key for unknown users.
    pub(super) fn without_users(unknown_users: Hash) -> Self {
        Self { users: BTreeMap::new(), patterns: Vec::new(), unknown_users }
    }

    /// Number of users.
    #[must_use]
    pub fn len(&self) -> usize {
        self.users.len()
    }

    /// Whether there are no users.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    /// The names that follow `after`, in order.
    pub fn names_after<'a>(&'a self, after: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.users.range::<str, _>((Bound::Excluded(after), Bound::Unbounded)).map(|(name, _)| name.as_str())
    }

    /// Whether a user has credentials.
    pub(super) fn has(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Whether a user has exactly this hash.
    pub(super) fn has_hash(&self, user: &str, hash: &ManagedHash) -> bool {
        self.users.get(user).is_some_and(|own| Stored::parse(&hash.text()).is_ok_and(|it| it == *own))
    }

    /// Users whose credentials differ from those in `earlier`.
    pub(super) fn changed_since(&self, earlier: &Self) -> BTreeSet<String> {
        let is_changed = |(name, verifier): &(&UserName, &Stored)| {
            earlier.users.get(*name).is_some_and(|it| it != *verifier)
        };
        self.users.iter().filter(is_changed).map(|(name, _)| name.as_str().to_owned()).collect()
    }

    /// The names of all users.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(UserName::as_str)
    }

    /// Looks up the verifier for a name, or a decoy. Takes the same time for unknown names.
    pub(super) fn claim(&self, name: UserName) -> Claim {
        self.claim_among(name, 0)
    }

    /// Like [`Credentials::claim`]. Decoys also imitate `others`, a number of further users with the default pattern.
    pub(super) fn claim_among(&self, name: UserName, others: usize) -> Claim {
        let known = self.users.get(&name);
        let (pattern, cost) = known.map_or(self.pattern(&name, others).unwrap_or_default(), Stored::pattern);
        let stand_in = Verifier::stand_in(&self.unknown_users, name.as_str(), pattern);
        let (verifier, hash) = match known {
            Some(Stored::Scram(verifier)) => (verifier.clone(), None),
            Some(Stored::Mosquitto(hash)) => (stand_in, Some(hash.clone())),
            None => (stand_in, cost.map(|cost| Box::new(MosquittoHash::stand_in(cost)))),
        };
        Claim { verifier, hash, foreign: None, is_known: known.is_some(), name, managed: None }
    }

    /// Whether the decoy for this name imitates a user of the file, and not one of the `others`.
    pub(super) fn is_imitated(&self, name: &UserName, others: usize) -> bool {
        self.pattern(name, others).is_some()
    }

    /// Picks a real user's pattern by hashing `name`, so that iteration counts and salt lengths do not reveal
    /// whether a name exists.
    fn pattern(&self, name: &UserName, others: usize) -> Option<(Pattern, Option<Cost>)> {
        let hash = hmac(&self.unknown_users, &[b"like 0", name.as_str().as_bytes()]);
        let (first, _) = hash.split_first_chunk().expect("a hash has eight bytes");
        let place = u64::from_be_bytes(*first).checked_rem((self.patterns.len() + others) as u64);
        place.and_then(|place| self.patterns.get(place as usize).copied())
    }
}

impl Claim {
    /// Turns the decoy of an unknown name into the claim to be a built-in user.
    pub(super) fn of_managed(self, hash: ManagedHash, users: &Arc<ManagedUsers>) -> Self {
        let known = Self {
            hash: None,
            is_known: true,
            managed: Some((Arc::clone(users), Box::new(hash.clone()))),
            ..self
        };
        match hash {
            ManagedHash::Scram(verifier) => Self { verifier, ..known },
            ManagedHash::Foreign(text) => known.costing_like(text),
        }
    }

    /// Checks the password against this foreign hash. The claim of an unknown name fails whatever the outcome.
    pub(super) fn costing_like(self, text: Arc<str>) -> Self {
        Self { foreign: Some(text), ..self }
    }

    /// Whether this is the password. Takes as long for an unknown user as for some known one.
    pub(super) fn matches_password(&self, password: &Password) -> bool {
        match (&self.foreign, &self.hash) {
            (Some(text), _) => {
                HashScheme::Auto.read(text.as_bytes(), b"").is_ok_and(|it| it.matches(password.as_bytes()))
            }
            (None, Some(hash)) => hash.matches_password(password),
            (None, None) => self.verifier.matches_password(password),
        }
    }

    /// The claim for a SCRAM exchange, in which a user with another program's hash counts as unknown.
    pub(super) fn for_scram(self) -> Self {
        Self { is_known: self.is_known && self.hash.is_none() && self.foreign.is_none(), ..self }
    }

    /// The user, if the proof was right and the user exists.
    pub(super) fn settle(self, is_proven: bool) -> Option<UserName> {
        let is_current =
            self.managed.is_none_or(|(users, hash)| users.hash(self.name.as_str()) == Some(*hash));
        (is_proven & self.is_known & is_current).then_some(self.name)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("users", &self.users.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mosquitto_hash::tests::{PBKDF2, SHA512};

    const VERIFIER: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$\
                            WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    fn name(text: &str) -> UserName {
        UserName::parse(text).unwrap()
    }

    #[test]
    fn each_line_names_a_user() {
        let text = format!("# flock\n\nfin:{VERIFIER}\r\na:b c:{VERIFIER}\nscram:SCRAM-SHA-256$:{VERIFIER}");
        let credentials = Credentials::parse(&text).unwrap();
        assert_eq!(credentials.len(), 3);
        for known in ["fin", "a:b c", "scram:SCRAM-SHA-256$"] {
            let claim = credentials.claim(name(known));
            assert!(claim.is_known, "{known}");
            assert_eq!(claim.verifier.text(), VERIFIER);
        }
        for unknown in ["Fin", "a", "scram"] {
            assert!(!credentials.claim(name(unknown)).is_known, "{unknown}");
        }
        assert!(Credentials::parse("").unwrap().is_empty());
    }

    #[test]
    fn users_of_mosquitto_have_passwords_but_no_scram() {
        let credentials =
            Credentials::parse(&format!("new:{PBKDF2}\n old : {SHA512}\nfin:{VERIFIER}")).unwrap();
        let logs_in = |user, password: &str| {
            let claim = credentials.claim(name(user));
            let is_proven = claim.matches_password(&Password::parse(password.as_bytes()).unwrap());
            claim.settle(is_proven).is_some()
        };
        for user in ["new", "old"] {
            assert!(logs_in(user, "feather") && !logs_in(user, "pencil"), "{user}");
            assert_eq!(credentials.claim(name(user)).for_scram().settle(true), None);
        }
        assert!(logs_in("fin", "pencil") && !logs_in("nobody", "feather"));
        assert!(credentials.claim(name("fin")).for_scram().settle(true).is_some());
    }

    #[test]
    fn unknown_users_cost_as_much_as_those_of_mosquitto() {
        let credentials = Credentials::parse(&format!("fin:{PBKDF2}")).unwrap();
        let [known, unknown] = ["fin", "nobody"].map(|user| {
            let claim = credentials.claim(name(user));
            (claim.verifier.pattern(), claim.hash.map(|hash| hash.cost()))
        });
        assert!(known.1.is_some());
        assert_eq!(known, unknown);
    }

    #[test]
    fn password_file_error_reports_the_line() {
        let check = |lines: &[&str], line, expected| {
            let text = lines.join("\n").replace("VERIFIER", VERIFIER);
            assert_eq!(Credentials::parse(&text).unwrap_err(), (line, expected), "{text}");
        };
        check(&["fin"], 1, LineError::Form);
        check(&["# x", "", "fin:secret"], 3, LineError::Form);
        check(&["VERIFIER"], 1, LineError::Form);
        check(&["finVERIFIER"], 1, LineError::Form);
        check(&[":VERIFIER"], 1, LineError::UserName(UserNameError::Empty));
        check(&["fin:VERIFIER", "a\tb:VERIFIER"], 2, LineError::UserName(UserNameError::Control));
        check(&["fin:VERIFIER "], 1, LineError::Verifier(VerifierError::Key("ServerKey")));
        check(&["fin:SCRAM-SHA-256$1:"], 1, LineError::Verifier(VerifierError::Form));
        check(&["fin:VERIFIER", "ann:VERIFIER", "fin:VERIFIER"], 3, LineError::Again(1));
        check(&[":unknown-users:abc"], 1, LineError::UnknownUsers);
        let key = unknown_users_line(&[9; 32]);
        check(&[&key, &key], 2, LineError::UnknownUsers);
    }

    /// Decoy salts must stay the same across restarts, nodes and edits of the file.
    #[test]
    fn decoy_salts_of_unknown_users_are_stable() {
        let parse = |text: &str| Credentials::parse(text).unwrap();
        let before = parse(&format!("{}\nfin:{VERIFIER}", unknown_users_line(&[9; 32])));
        let after = parse(&format!("{}\nann:{VERIFIER}\nfin:{VERIFIER}", unknown_users_line(&[9; 32])));
        let other = parse(&format!("{}\nfin:{VERIFIER}", unknown_users_line(&[8; 32])));
        let salt = |credentials: &Credentials, text| credentials.claim(name(text)).verifier.salt().to_vec();
        assert_eq!(salt(&before, "nobody"), salt(&after, "nobody"));
        assert_eq!(salt(&before, "nobody"), salt(&before, "nobody"));
        assert_ne!(salt(&before, "nobody"), salt(&before, "nobodz"));
        assert_ne!(salt(&before, "nobody"), salt(&other, "nobody"));
    }

    #[test]
    fn unknown_users_have_the_rounds_of_known_ones() {
        let text = format!("old:{VERIFIER}\nnew:{}", VERIFIER.replace("4096", "5000"));
        let credentials = Credentials::parse(&text).unwrap();
        let rounds = |n: u32| credentials.claim(name(&format!("nobody{n}"))).verifier.iterations().get();
        let mut seen: Vec<u32> = (0..64).map(rounds).collect();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen, [4_096, 5_000]);
    }

    #[test]
    fn unknown_user_never_authenticates() {
        let credentials = Credentials::parse("").unwrap();
        assert_eq!(credentials.claim(name("nobody")).settle(true), None);
        assert_eq!(format!("{credentials:?}"), "Credentials { users: 0, .. }");
    }
}
