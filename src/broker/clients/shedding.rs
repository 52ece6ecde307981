//! Sends persistent clients to other nodes while this node's disk hangs. They would get no acknowledgement here.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Client, Clients};
use crate::context::Context;

/// Closes connections at `cluster.drain_rate`, in one batch each second.
pub(crate) struct Shedding {
    context: Context,
    clients: Arc<Clients>,
    next_at: Mutex<Option<Instant>>,
}

impl Shedding {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients), next_at: Mutex::default() }
    }

    pub(crate) fn on_tick(&self, now: Instant) {
        let Some(cluster) = self.context.cluster.as_ref().filter(|_| self.context.sheds_sessions()) else {
            return;
        };
        {
            let mut next_at = self.next_at.lock();
            if next_at.is_some_and(|at| now < at) {
                return;
            }
            *next_at = Some(now + Duration::from_secs(1));
        }
        let is_due = |client: &Client| {
            let state = client.state.lock();
            state.is_connected() && !state.closing && state.session.is_persistent()
        };
        let due = self.clients.select(|_, client| !client.is_worker() && is_due(client));
        due.iter().take(cluster.drain_rate().get() as usize).for_each(|client| client.abandon("disk_hangs"));
    }
}
