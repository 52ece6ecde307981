//! The source `file`: a password file, or the dynamic security of mosquitto.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use flockmq_auth::{USERS_MAX, UserName, read_password_file};
use flockmq_runtime::memory;

use super::dynsec::DynamicSecurity;
use crate::CommonSettings;
use crate::hashes::HashScheme;
use crate::source::{Account, Duties, Finding, OpenError, PasswordHash, Source, SourceError, SourceType};
use crate::template::{Facts, Placeholder, Placeholders};

/// The memory that a line of a password file takes beside its text, as measured.
const USER_BYTES: u64 = 400;
/// The memory that a client, a role or a rule of the dynamic security takes while it is parsed, as measured.
const OBJECT_BYTES: u64 = 500;

/// A source of the type `file`.
#[derive(Clone, Debug)]
pub struct FileSettings {
    /// The file, which is read when the source is opened.
    pub path: PathBuf,
    /// Its format.
    pub layout: FileLayout,
}

/// The format of a file of users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileLayout {
    /// A line `name:hash` for each user.
    Passwords(HashScheme),
    /// The JSON of mosquitto's plugin.
    DynamicSecurity,
}

impl SourceType for FileSettings {
    fn duties(&self) -> Duties {
        let users = Duties { logs_in: true, looks_up: true, ..Duties::default() };
        match self.layout {
            FileLayout::Passwords(_) => users,
            FileLayout::DynamicSecurity => {
                let placeholders = Placeholders::NONE.with(Placeholder::ClientId);
                Duties { lists_rules: true, restricts_anonymous: true, placeholders, ..users }
            }
        }
    }

    fn location(&self) -> String {
        self.path.display().to_string()
    }

    fn open(&self, _: &CommonSettings) -> Result<Box<dyn Source>, OpenError> {
        let text = read_password_file(&self.path).map_err(|error| OpenError(error.to_string()))?;
        let path = self.path.display();
        let room = match self.layout {
            FileLayout::Passwords(_) => memory::check_room_for_lines(&text, USER_BYTES),
            FileLayout::DynamicSecurity => {
                memory::check_room(OBJECT_BYTES * text.matches('{').count() as u64)
            }
        };
        room.map_err(|error| OpenError(format!("cannot read {path}: {error}")))?;
        Ok(match &self.layout {
            FileLayout::Passwords(scheme) => {
                let mut passwords = Passwords::default();
                for (index, line) in text.lines().enumerate() {
                    passwords
                        .add(line, scheme)
                        .map_err(|problem| OpenError(format!("{path}:{}: {problem}", index + 1)))?;
                }
                Box::new(passwords)
            }
            FileLayout::DynamicSecurity => Box::new(
                DynamicSecurity::parse(&text).map_err(|problem| OpenError(format!("{path}: {problem}")))?,
            ),
        })
    }
}

#[derive(Default)]
struct Passwords(BTreeMap<UserName, Arc<dyn PasswordHash>>);

impl Passwords {
    fn add(&mut self, line: &str, scheme: &HashScheme) -> Result<(), String> {
        if line.is_empty() || line.trim_start().starts_with('#') || line.starts_with(":unknown-users:") {
            return Ok(());
        }
        // A name may have colons, as a MAC address has, unless nothing tells where the password begins.
        let colon = match scheme {
            HashScheme::Plain(_) => line.find(':'),
            _ => line.rfind(":SCRAM-SHA-256$").or_else(|| line.find(":PBKDF2$")).or_else(|| line.rfind(':')),
        };
        let colon = colon.filter(|colon| colon + 1 < line.len()).ok_or("expected name:hash")?;
        let name = UserName::parse(line[..colon].trim_ascii()).map_err(|error| error.to_string())?;
        let hash = scheme.read(&line.as_bytes()[colon + 1..], &[]).map_err(|error| error.to_string())?;
        match self.0.insert(name, Arc::new(hash)) {
            Some(_) => Err("the user is already defined on an earlier line".into()),
            None if USERS_MAX < self.0.len() => Err(format!("more than {USERS_MAX} users")),
            None => Ok(()),
        }
    }
}

#[async_trait]
impl Source for Passwords {
    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        let account = |hash| Finding::Account(Account { hash: Some(hash), ..Account::default() });
        Ok(self.0.get(facts.name()).cloned().map_or(Finding::Ignore, account))
    }
}
