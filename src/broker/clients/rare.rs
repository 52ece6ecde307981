//! The state that a client needs only while it is away, moves, authenticates again or ends a connection.

use std::time::Instant;

use flockmq_auth::Exchange;
use flockmq_mqtt::session::Blank;
use parking_lot::Mutex;

use super::closing::Ending;
use super::moving::{Expected, Moving};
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
    /// A re-authentication in progress. The mutex is never locked: it lets threads share the blank value.
    pub(crate) exchange: Option<Box<Mutex<Box<dyn Exchange>>>>,
    /// The session is on its way from or to another node.
    pub(crate) moving: Option<Box<Moving>>,
    /// Ids of messages whose duplicates are still expected after a move.
    pub(super) expected: Option<Box<Expected>>,
    /// Work left over from the end of a connection.
    pub(super) ending: Option<Box<Ending>>,
    /// The [`Stamp::time`](flockmq_cluster::Stamp::time) at which the client last ended a subscription on this node.
    pub(crate) unsubscribed_at: Option<u64>,
    /// Whether the end of the connection is left out of the presence topics, because other nodes know better.
    pub(crate) is_superseded: bool,
    /// Messages of the connection were lost, and it waits for its turn to be closed. No more are read until then.
    pub(crate) are_publishes_stopped: bool,
    /// The ended session's spilled shared subscription messages are being redispatched to other members.
    pub(crate) is_redispatching: bool,
}

impl Rare {
    pub(super) fn is_blank(&self) -> bool {
        matches!(
            self,
            Self {
                pending_will: None,
                ends_at: None,
                away: None,
                exchange: None,
                moving: None,
                expected: None,
                ending: None,
                unsubscribed_at: None,
                is_superseded: false,
                are_publishes_stopped: false,
                is_redispatching: false
            }
        )
    }
}

impl Blank for Rare {
    #[inline]
    fn blank() -> &'static Self {
        static BLANK: Rare = Rare {
            pending_will: None,
            ends_at: None,
            away: None,
            exchange: None,
            moving: None,
            expected: None,
            ending: None,
            unsubscribed_at: None,
            is_superseded: false,
            are_publishes_stopped: false,
            is_redispatching: false,
        };
        &BLANK
    }
}

#[cfg(test)]
mod tests {
    use crate::clients::Client;

    /// The next size class of jemalloc has 64 bytes more.
    #[test]
    fn a_client_fits_its_size_class() {
        let with_counts = size_of::<Client>() + 2 * size_of::<usize>();
        assert!(with_counts <= 384, "{with_counts} bytes: move a field to `Rare`");
    }
}
