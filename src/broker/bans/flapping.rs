//! Clients that connect again and again. Sans-io: time comes in.

use std::time::Instant;

use foldhash::HashMap;

use super::who::Banned;
use crate::broker::settings::FlappingSettings;

/// Clients that are counted at a time. With more, newcomers are not looked at before the next window.
const CLIENTS_MAX: usize = 100_000;

/// Counts the connects of each client since the present window began. Clients of the same name but another user or address are counted
/// apart, so that nobody gets a client banned by taking its name.
#[derive(Default)]
pub(super) struct Flapping {
    began: Option<Instant>,
    connects: HashMap<Banned, u32>,
}

impl Flapping {
    /// Whether this CONNECT is one too many. The client begins anew then.
    pub(super) fn on_connect(&mut self, now: Instant, client: &Banned, settings: &FlappingSettings) -> bool {
        if self.began.is_none_or(|began| settings.window <= now.saturating_duration_since(began)) {
            self.began = Some(now);
            self.connects.clear();
        }
        if CLIENTS_MAX <= self.connects.len() && !self.connects.contains_key(client) {
            return false;
        }
        let connects = self.connects.entry(client.clone()).or_default();
        *connects += 1;
        let is_too_many = settings.connects_max < *connects;
        if is_too_many {
            self.connects.remove(client);
        }
        is_too_many
    }
}
