//! The numbers that a backup or a restore reports.

use std::fmt;

use flockmq_auth::managed::{KEY, USER, rules_in, split_key};
use flockmq_broker::backup::BackupRecord;
use flockmq_runtime::plural::counted;
use serde::Serialize;

/// The result of a command.
#[derive(Serialize)]
pub(super) struct Summary {
    /// The size of the file.
    pub(super) bytes: u64,
    #[serde(skip)]
    pub(super) created_ms: u64,
    pub(super) nodes: Vec<String>,
    /// The contents of the file.
    #[serde(flatten)]
    pub(super) contents: Contents,
    /// The part of them that a restore has left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expired: Option<Contents>,
    pub(super) warnings: Vec<String>,
}

/// The number of things of each kind.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(super) struct Contents {
    pub(super) sessions: u64,
    /// Messages for sessions, whether sent or not.
    pub(super) queued: u64,
    pub(super) retained: u64,
    pub(super) delayed: u64,
    pub(super) users: u64,
    pub(super) rules: u64,
    pub(super) keys: u64,
    pub(super) bans: u64,
}

impl Contents {
    pub(super) fn add(&mut self, record: &BackupRecord) {
        match record {
            BackupRecord::Access(key, text) => match split_key(key).0 {
                USER => self.users += 1,
                KEY => self.keys += 1,
                _ => self.rules += rules_in(key, text) as u64,
            },
            BackupRecord::Ban(..) => self.bans += 1,
            BackupRecord::Retained(_) => self.retained += 1,
            BackupRecord::Session(session) => {
                self.sessions += 1;
                self.queued += session.copies().count() as u64;
            }
            BackupRecord::Queued(_) | BackupRecord::Shared(..) => self.queued += 1,
            BackupRecord::Delayed(..) => self.delayed += 1,
            BackupRecord::SessionEnd | BackupRecord::SessionLeft => {}
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("nothing");
        }
        let counts = [
            (self.sessions, "session"),
            (self.queued, "queued message"),
            (self.retained, "retained message"),
            (self.delayed, "delayed message"),
            (self.users, "user"),
            (self.rules, "rule"),
            (self.keys, "key"),
            (self.bans, "ban"),
        ];
        let words = |(count, name)| counted(count, name);
        f.write_str(
            &counts.into_iter().filter(|(count, _)| 0 < *count).map(words).collect::<Vec<_>>().join(", "),
        )
    }
}
