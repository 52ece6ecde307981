//! The interface of a server that keeps for one node what a data directory would.

use std::fmt;

use super::engine::{Engine, EngineError};
use super::identity::Incarnation;

/// The state of a remote store at the time when it was opened.
#[derive(Clone, Debug, Default)]
pub struct RemoteHeader {
    /// The node's identity; `None` if it has never started.
    pub identity: Option<Incarnation>,
    /// The time of the last heartbeat, in Unix milliseconds; 0 if unknown.
    pub alive_at: u64,
    /// The number of the last commit.
    pub last_commit: u64,
    /// The reason that a node cannot start with the store.
    pub damage: Option<String>,
}

/// One node's entries, identity and managed access on a server. `Display` names the place, without secrets.
///
/// The methods block. Each fails if the server cannot be reached, has lost commits beyond repair, or serves another process.
pub trait RemoteStore: fmt::Display + Send + Sync {
    /// The state in which the store was found.
    fn header(&self) -> &RemoteHeader;

    /// A handle for the entries.
    fn engine(&self) -> Box<dyn Engine>;

    /// Stores the node's identity.
    fn set_identity(&self, identity: Incarnation) -> Result<(), EngineError>;

    /// Reads the bytes that are the body of the file `access` in a data directory.
    fn access(&self) -> Result<Vec<u8>, EngineError>;

    /// Adds to those bytes at `offset`, which is their length, or replaces all of them if it is 0.
    fn write_access(&self, offset: usize, bytes: &[u8]) -> Result<(), EngineError>;

    /// Moves the entries aside, and returns their new place.
    fn set_aside(&self, unix_ms: u64) -> Result<String, EngineError>;

    /// Keeps other processes out for a few seconds more. Returns false if one has taken the store over.
    fn heartbeat(&self, unix_ms: u64) -> Result<bool, EngineError>;

    /// Marks the store as incomplete, so that no node starts with it. Fails if it has a node's entries.
    fn begin_import(&self) -> Result<(), EngineError>;

    /// Removes that mark, and with it all contents unless they are complete.
    fn end_import(&self, is_complete: bool) -> Result<(), EngineError>;
}
