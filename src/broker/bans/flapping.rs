//! Detects flapping clients, which reconnect too often. Sans-io: time is an argument.

use std::time::Instant;

use flockmq_mqtt::hashing::HashMap;

use super::who::Banned;
use crate::settings::FlappingSettings;

/// Maximum number of clients tracked per window. Further clients are ignored until the next window.
const CLIENTS_MAX: usize = 100_000;

/// Counts each client's connects in the current window. Clients that share a Client Identifier but differ in
/// user or address are counted separately, so that an impostor cannot get a client banned.
#[derive(Default)]
pub(super) struct Flapping {
    began: Option<Instant>,
    connects: HashMap<Banned, u32>,
}

impl Flapping {
    /// Counts a CONNECT. Returns true, and resets the client's count, if it exceeds the limit.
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
