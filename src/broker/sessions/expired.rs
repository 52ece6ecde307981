//! Recently expired sessions, kept so that `explain` can say why a client receives nothing.

use std::collections::VecDeque;
use std::time::Instant;

use flockmq_mqtt::session::ClientId;

/// Maximum number of expired sessions remembered.
const REMEMBERED_MAX: usize = 1_000;

/// The most recently expired sessions, oldest first.
#[derive(Default)]
pub(super) struct ExpiredSessions(VecDeque<ExpiredSession>);

/// The record of one expired session.
#[derive(Clone)]
pub(crate) struct ExpiredSession {
    pub(super) client: ClientId,
    pub(crate) at: Instant,
    /// Number of subscriptions that ended with the session.
    pub(crate) subscriptions: usize,
}

impl ExpiredSessions {
    pub(super) fn add(&mut self, session: ExpiredSession) {
        if self.0.len() == REMEMBERED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(session);
    }

    /// Returns the client's most recently expired session.
    pub(super) fn find(&self, client: &ClientId) -> Option<&ExpiredSession> {
        self.0.iter().rev().find(|session| session.client == *client)
    }
}
