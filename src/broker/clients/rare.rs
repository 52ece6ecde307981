//! The state that a client needs only while it is away, or while a connection or a move ends.

use std::sync::LazyLock;
use std::time::Instant;

use flockmq_mqtt::session::Blank;

use super::closing::Ending;
use super::moving::Expected;
use super::state::{Absence, PendingWill};

/// The fields of a client's state that few connected clients have.
#[derive(Default)]
pub(crate) struct Rare {
    /// The Will of an offline client, kept until its delay has passed.
    pub(crate) pending_will: Option<Box<PendingWill>>,
    /// The session expiry time of an offline client.
    pub(crate) ends_at: Option<Instant>,
    /// The disconnect time and session expiry time of an offline client.
    pub(super) away: Option<Absence>,
    /// Ids of messages whose duplicates are still expected after a move.
    pub(super) expected: Option<Box<Expected>>,
    /// Work left over from the end of a connection.
    pub(super) ending: Option<Box<Ending>>,
}

impl Rare {
    pub(super) fn is_blank(&self) -> bool {
        matches!(self, Self { pending_will: None, ends_at: None, away: None, expected: None, ending: None })
    }
}

impl Blank for Rare {
    fn blank() -> &'static Self {
        static BLANK: LazyLock<Rare> = LazyLock::new(Rare::default);
        &BLANK
    }
}
