//! Decides which nodes get each record of a restore, and checks that their limits have room for it.

use std::ops::Range;

use flockmq_broker::backup::{Amount, BackupRecord, NodeCapacity, SavedSession};

/// Places records. The same records always get the same nodes, so a dry run finds every lack of room.
pub(super) struct Placement<'a> {
    capacities: &'a [NodeCapacity],
    loads: Vec<Load>,
    sessions: usize,
    current: Option<Current>,
}

/// The part of the backup that one node gets.
#[derive(Clone, Default)]
struct Load {
    sessions: u64,
    /// The most messages, and the most bytes, of any client's queue.
    longest: Amount,
    queues: Amount,
    /// All queues, those of running workers included.
    all_queues: Amount,
    retained: Amount,
    retained_payload: u64,
    delayed: Amount,
    /// The queue of each worker, in the order of [`NodeCapacity::workers`].
    workers: Vec<Amount>,
}

/// The session whose records are passing.
struct Current {
    node: usize,
    is_worker: bool,
    /// The index among the node's workers, if the session is there already.
    worker: Option<usize>,
    queue: Amount,
}

impl<'a> Placement<'a> {
    pub(super) fn new(capacities: &'a [NodeCapacity]) -> Self {
        let load = |node: &NodeCapacity| Load {
            workers: vec![Amount::default(); node.workers.len()],
            ..Load::default()
        };
        Self { capacities, loads: capacities.iter().map(load).collect(), sessions: 0, current: None }
    }

    /// Whether each retained message goes to one node only.
    pub(super) fn spreads_retained(&self) -> bool {
        self.capacities.iter().all(|node| node.fetches_retained)
    }

    /// Returns the nodes for a record whose messages have so many bytes; `None` if it is out of order.
    pub(super) fn place(&mut self, record: &BackupRecord, bytes: u64) -> Option<Range<usize>> {
        let all = 0..self.loads.len();
        let node_of = |text: &str| crc32fast::hash(text.as_bytes()) as usize % all.end;
        let node = match (record, &mut self.current) {
            (BackupRecord::Queued(_), Some(current)) => {
                add(&mut current.queue, bytes);
                current.node
            }
            (BackupRecord::SessionEnd, _) => self.end_session()?,
            (BackupRecord::Queued(_) | BackupRecord::SessionLeft, _) | (_, Some(_)) => return None,
            (BackupRecord::Session(session), None) => self.begin_session(session, bytes),
            // One node writes all rules, which keeps their order.
            (BackupRecord::Access(..) | BackupRecord::Shared(..), None) => 0,
            (BackupRecord::Ban(..), None) => return Some(all),
            (BackupRecord::Retained(message), None) => {
                let node = node_of(&message.topic);
                let nodes = if self.spreads_retained() { node..node + 1 } else { all };
                for load in &mut self.loads[nodes.clone()] {
                    add(&mut load.retained, bytes);
                    load.retained_payload = load.retained_payload.max(message.payload.0.len() as u64);
                }
                return Some(nodes);
            }
            // The messages of one publisher stay on one node, and so in their order.
            (BackupRecord::Delayed(.., message), None) => {
                let node = node_of(message.publisher.as_deref().unwrap_or(&message.topic));
                add(&mut self.loads[node].delayed, bytes);
                node
            }
        };
        Some(node..node + 1)
    }

    fn begin_session(&mut self, session: &SavedSession, inflight_bytes: u64) -> usize {
        let (client, is_worker) = (&session.client, session.is_worker());
        let inflight = Amount { count: session.copies().count() as u64, bytes: inflight_bytes };
        let worker = self.capacities.iter().enumerate().find_map(|(node, capacity)| {
            let worker = capacity.workers.iter().position(|(name, _)| name == client)?;
            Some(Current { node, is_worker, worker: Some(worker), queue: inflight })
        });
        let current = worker.unwrap_or_else(|| {
            let node = self.sessions % self.loads.len();
            self.sessions += 1;
            self.loads[node].sessions += 1;
            Current { node, is_worker, worker: None, queue: Amount::default() }
        });
        self.current.insert(current).node
    }

    fn end_session(&mut self) -> Option<usize> {
        let Current { node, is_worker, worker, queue } = self.current.take()?;
        let load = &mut self.loads[node];
        load.all_queues.bytes += queue.bytes;
        load.all_queues.count += queue.count;
        // A running worker has only limits of its own, and one without a bridge has only those of the node.
        if let Some(worker) = worker {
            load.workers[worker] = queue;
            return Some(node);
        }
        let Load { queues, longest, .. } = load;
        *queues = Amount { count: queues.count + queue.count, bytes: queues.bytes + queue.bytes };
        if !is_worker {
            *longest =
                Amount { count: longest.count.max(queue.count), bytes: longest.bytes.max(queue.bytes) };
        }
        Some(node)
    }

    /// One sentence for each limit that is too low for the records so far.
    pub(super) fn shortages(&self, names: &[String]) -> Vec<String> {
        let mut shortages = Vec::new();
        for (node, (load, has)) in self.loads.iter().zip(self.capacities).enumerate() {
            let mut check = |key: &str, needed: u64, limit: u64| {
                if limit < needed {
                    shortages.push(format!("{} needs {key} of {needed} and has {limit}", names[node]));
                }
            };
            check("sessions.max_sessions", load.sessions, has.sessions);
            check("mqtt.max_queue", load.longest.count, has.queue.count);
            check("mqtt.max_queue_bytes", load.longest.bytes, has.queue.bytes);
            check("sessions.max_queued", load.queues.count, has.queues.count);
            check("sessions.max_queued_bytes", load.queues.bytes, has.queues.bytes);
            check("sessions.max_copy_bytes", self.copy_bytes(node), has.copy_bytes);
            check("retained.max_messages", load.retained.count, has.retained.count);
            check("retained.max_bytes", load.retained.bytes, has.retained.bytes);
            check("retained.max_payload", load.retained_payload, has.retained_payload);
            check("delayed.max_messages", load.delayed.count, has.delayed.count);
            check("delayed.max_bytes", load.delayed.bytes, has.delayed.bytes);
            for (queue, (worker, room)) in load.workers.iter().zip(&has.workers) {
                check(&format!("for {worker} a max_queue"), queue.count, room.count);
                check(&format!("for {worker} a max_queue_bytes"), queue.bytes, room.bytes);
            }
        }
        shortages
    }

    /// The memory for the largest copy that another node may ask this one to keep.
    fn copy_bytes(&self, standby: usize) -> u64 {
        let owners =
            (0..self.loads.len()).filter(|node| *node != standby && 1 < self.capacities[*node].copies);
        let queues = |load: &Load| self.capacities[standby].copy_memory(load.all_queues);
        owners.map(|node| queues(&self.loads[node]) + self.loads[node].delayed.bytes).max().unwrap_or(0)
    }
}

fn add(amount: &mut Amount, bytes: u64) {
    amount.count += 1;
    amount.bytes += bytes;
}
