//! Sessions that have expired lately, for people who ask why a client gets nothing.

use std::collections::VecDeque;
use std::time::Instant;

use crate::session::ClientId;

/// Sessions that are remembered.
const REMEMBERED_MAX: usize = 1_000;

/// The last ones, the oldest first.
#[derive(Default)]
pub(super) struct ExpiredSessions(VecDeque<ExpiredSession>);

/// What is left of one.
#[derive(Clone)]
pub(in crate::broker) struct ExpiredSession {
    pub(super) client: ClientId,
    pub(in crate::broker) at: Instant,
    /// How many subscriptions ended with it.
    pub(in crate::broker) subscriptions: usize,
}

impl ExpiredSessions {
    pub(super) fn add(&mut self, session: ExpiredSession) {
        if self.0.len() == REMEMBERED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(session);
    }

    /// The last one of this client.
    pub(super) fn find(&self, client: &ClientId) -> Option<&ExpiredSession> {
        self.0.iter().rev().find(|session| session.client == *client)
    }
}
