//! The replica under its lock, and the tasks that wait for it to change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::engine::StateMachine;
use super::lease::Lease;
use crate::raft::claims::Grant;
use crate::raft::command::{Command, Proposal};
use crate::raft::proposals::Ticket;
use crate::raft::replica::{Outcomes, Replica};
use crate::raft::table::{Head, Table};

pub(super) struct Replicated {
    /// Never held during a call of the broker.
    pub(super) replica: Mutex<Replica>,
    /// The clients that wait for their claims to be committed. Lock order: after `replica`.
    pub(super) waiters: Mutex<BTreeMap<Ticket, oneshot::Sender<Option<Grant>>>>,
    pub(super) lease: Arc<Lease>,
    /// Wakes the sender of batches.
    pub(super) has_commands: Notify,
    /// Wakes the task that answers fences.
    pub(super) has_advanced: Notify,
    /// Wakes all who wait for a change of the nodes or of the watermark.
    pub(super) nodes_changed: Notify,
}

impl Replicated {
    pub(super) fn new(replica: Replica, lease: &Arc<Lease>) -> Arc<Self> {
        Arc::new(Self {
            replica: Mutex::new(replica),
            waiters: Mutex::default(),
            lease: Arc::clone(lease),
            has_commands: Notify::new(),
            has_advanced: Notify::new(),
            nodes_changed: Notify::new(),
        })
    }

    pub(super) fn with_head<T>(&self, look: impl FnOnce(&Head) -> T) -> T {
        look(&self.replica.lock().table.head)
    }

    pub(super) fn since(&self) -> Option<u64> {
        self.replica.lock().since()
    }

    pub(super) fn propose(&self, command: Command) {
        let proposals = &mut self.replica.lock().proposals;
        proposals.add(command);
        proposals.hurry();
        self.has_commands.notify_one();
    }

    /// Waits until `look` finds something. Looks again whenever the nodes or the watermark change.
    pub(super) async fn until<T>(&self, look: impl Fn(&Replica) -> Option<T>) -> T {
        loop {
            let changed = self.nodes_changed.notified();
            if let Some(found) = look(&self.replica.lock()) {
                return found;
            }
            changed.await;
        }
    }

    fn change(&self, act: impl FnOnce(&mut Replica, &mut Outcomes)) {
        let mut outcomes = Outcomes::new();
        let mut replica = self.replica.lock();
        let nodes = |it: &Replica| (it.table.head.changed_at, it.since());
        let before = nodes(&replica);
        act(&mut replica, &mut outcomes);
        let after = nodes(&replica);
        if before.1.is_some() && before.1 != after.1 {
            self.lease.set_end(Duration::ZERO);
        }
        let has_commands = !replica.proposals.is_idle();
        drop(replica);
        let mut waiters = self.waiters.lock();
        for (ticket, grant) in outcomes {
            waiters.remove(&ticket).map(|waiter| waiter.send(grant));
        }
        if has_commands {
            self.has_commands.notify_one();
        }
        self.has_advanced.notify_one();
        if before != after {
            self.nodes_changed.notify_waiters();
        }
    }
}

impl StateMachine for Replicated {
    fn apply(&self, entries: &mut dyn Iterator<Item = ((u64, u64), Option<&Proposal>)>) {
        let now = now();
        self.change(|replica, out| entries.for_each(|(at, proposal)| replica.apply(now, at, proposal, out)));
    }

    fn table(&self) -> Table {
        self.replica.lock().table.clone()
    }

    fn install(&self, table: Table) {
        self.change(|replica, out| replica.install(now(), table, out));
    }
}
