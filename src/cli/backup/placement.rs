//! Decides which nodes get each record of a restore, and checks that their limits have room for it.

use std::collections::BTreeSet;
use std::ops::Range;

use flockmq_broker::backup::{
    Amount, BackupRecord, Charge, NodeCapacity, NodeSurvey, RecordStream, SavedSession,
};

/// The part by which a node's queues together may exceed its limits. A node learns of a full total only after the
/// messages that have filled it, so the queues of a full node are a little beyond.
const OVERSHOOT_PARTS: u64 = 16;

/// Places records. The same records always get the same nodes, so a dry run finds every lack of room.
pub(super) struct Placement<'a> {
    capacities: &'a [NodeCapacity],
    /// Empty, or one for each node.
    surveys: &'a [Option<NodeSurvey>],
    /// The retained topics that the nodes have already.
    kept: Option<&'a BTreeSet<String>>,
    loads: Vec<Load>,
    sessions: usize,
    current: Option<Current>,
    /// The messages in the queues of workers that no node has.
    pub(super) orphaned: u64,
}

/// The part of the backup that one node gets.
#[derive(Clone, Default)]
struct Load {
    sessions: u64,
    /// The most messages, and the most bytes, of any client's queue that drops, and of any that has a reserve.
    longest: Amount,
    longest_reserved: Amount,
    /// The queues that count towards the node's totals, without reserves, and their largest message.
    queues: Amount,
    largest_message: u64,
    /// All queues, those of running workers included.
    all_queues: Amount,
    retained: Amount,
    retained_payload: u64,
    delayed: Amount,
    /// The workers whose queues are beyond their limits: name, queue and limits.
    long_workers: Vec<(String, Amount, Amount)>,
}

/// The session whose records are passing.
struct Current {
    node: usize,
    owner: Owner,
    queue: Amount,
}

/// The owner of a session, which decides on its limits.
enum Owner {
    Client {
        has_reserve: bool,
    },
    /// A worker that has only limits of its own.
    Worker(String, Amount),
    /// A worker without a bridge, which has only the limits of the node.
    Orphan,
}

impl<'a> Placement<'a> {
    pub(super) fn new(capacities: &'a [NodeCapacity], surveys: &'a [Option<NodeSurvey>]) -> Self {
        let loads = vec![Load::default(); capacities.len()];
        Self { capacities, surveys, kept: None, loads, sessions: 0, current: None, orphaned: 0 }
    }

    /// Counts the retained messages that the nodes have already, in place of those of the same topics in the backup.
    pub(super) fn keep_retained(&mut self, topics: &'a BTreeSet<String>) {
        self.kept = Some(topics);
        for topic in topics {
            let nodes = self.retaining(topic);
            self.loads[nodes].iter_mut().for_each(|load| load.retained.count += 1);
        }
    }

    /// Whether the last session lacks its end so far.
    pub(super) fn is_in_session(&self) -> bool {
        self.current.is_some()
    }

    /// Whether each retained message goes to one node only.
    pub(super) fn spreads_retained(&self) -> bool {
        self.capacities.iter().all(|node| node.fetches_retained)
    }

    /// Returns the nodes for a record; `None` if it is out of order.
    pub(super) fn place(&mut self, record: &BackupRecord, charge: Charge) -> Option<Range<usize>> {
        let (all, bytes) = (0..self.loads.len(), charge.bytes);
        let node = match (record, &mut self.current) {
            (BackupRecord::Queued(_), Some(current)) => {
                add(&mut current.queue, bytes);
                if matches!(current.owner, Owner::Client { .. }) {
                    let largest = &mut self.loads[current.node].largest_message;
                    *largest = bytes.max(*largest);
                }
                current.node
            }
            (BackupRecord::SessionEnd, _) => self.end_session()?,
            (BackupRecord::Queued(_) | BackupRecord::SessionLeft, _) | (_, Some(_)) => return None,
            (BackupRecord::Session(session), None) => self.begin_session(session, charge),
            // One node writes all rules, which keeps their order.
            (BackupRecord::Access(..) | BackupRecord::Shared(..), None) => 0,
            (BackupRecord::Ban(..), None) => return Some(all),
            (BackupRecord::Retained(message), None) => {
                let nodes = self.retaining(&message.topic);
                let is_new = self.kept.is_none_or(|kept| !kept.contains(&message.topic));
                for load in &mut self.loads[nodes.clone()] {
                    load.retained.count += u64::from(is_new);
                    load.retained.bytes += bytes;
                    load.retained_payload = load.retained_payload.max(message.payload.0.len() as u64);
                }
                return Some(nodes);
            }
            // The messages of one publisher stay on one node, and so in their order.
            (BackupRecord::Delayed(.., message), None) => {
                let node = choose(message.publisher.as_deref().unwrap_or(&message.topic), all.end);
                add(&mut self.loads[node].delayed, bytes);
                node
            }
        };
        Some(node..node + 1)
    }

    fn survey(&self, node: usize) -> Option<&'a NodeSurvey> {
        self.surveys.get(node)?.as_ref()
    }

    /// The nodes that hold the retained message of a topic.
    fn retaining(&self, topic: &str) -> Range<usize> {
        let node = choose(topic, self.loads.len());
        if self.spreads_retained() { node..node + 1 } else { 0..self.loads.len() }
    }

    fn begin_session(&mut self, session: &SavedSession, charge: Charge) -> usize {
        let worker = session.is_worker().then(|| self.place_worker(session, charge)).flatten();
        let current = worker.unwrap_or_else(|| {
            let node = self.sessions % self.loads.len();
            self.sessions += 1;
            self.loads[node].sessions += 1;
            let Charge { has_reserve, .. } = charge;
            let owner = if session.is_worker() { Owner::Orphan } else { Owner::Client { has_reserve } };
            Current { node, owner, queue: Amount::default() }
        });
        self.current.insert(current).node
    }

    /// Chooses the node that has the session already, or else one that has its bridge. Dead letters go to their worker.
    fn place_worker(&self, session: &SavedSession, charge: Charge) -> Option<Current> {
        let (client, nodes) = (session.client.as_str(), 0..self.loads.len());
        let worker = client.strip_suffix("/failed").unwrap_or(client);
        let room =
            |node: usize, id: &str| self.capacities[node].workers.iter().find(|it| it.0 == id).map(|it| it.1);
        let limits = |node: usize| self.survey(node)?.worker_queues.get(client).copied();
        let holder = |id: &str| nodes.clone().find(|node| room(*node, id).is_some());
        let hosts: Vec<usize> = nodes.clone().filter(|node| limits(*node).is_some()).collect();
        let host = || hosts.get(choose(worker, hosts.len())).copied();
        let node = holder(client).or_else(|| holder(worker).filter(|it| hosts.contains(it))).or_else(host)?;
        // A node of 0.3.0 needs room for the messages in flight too.
        let inflight = Amount { count: session.copies().count() as u64, bytes: charge.bytes };
        let (limits, queue) = match limits(node) {
            Some(limits) => (limits, Amount::default()),
            None => (room(node, client)?, inflight),
        };
        Some(Current { node, owner: Owner::Worker(client.to_owned(), limits), queue })
    }

    fn end_session(&mut self) -> Option<usize> {
        let Current { node, owner, queue } = self.current.take()?;
        let (load, ceiling) = (&mut self.loads[node], self.capacities[node].queue);
        let combine = |a: Amount, b: Amount, by: fn(u64, u64) -> u64| Amount {
            count: by(a.count, b.count),
            bytes: by(a.bytes, b.bytes),
        };
        let counted = match owner {
            Owner::Client { has_reserve: false } => {
                load.longest = combine(load.longest, queue, u64::max);
                queue
            }
            Owner::Client { has_reserve: true } => {
                load.longest_reserved = combine(load.longest_reserved, queue, u64::max);
                combine(queue, ceiling, u64::min)
            }
            Owner::Worker(name, limits) => {
                if limits.count < queue.count || limits.bytes < queue.bytes {
                    load.long_workers.push((name, queue, limits));
                }
                Amount::default()
            }
            Owner::Orphan => {
                self.orphaned += queue.count;
                queue
            }
        };
        load.queues = combine(load.queues, counted, u64::saturating_add);
        load.all_queues = combine(load.all_queues, queue, u64::saturating_add);
        Some(node)
    }

    /// One sentence for each limit that is too low for the records so far.
    pub(super) fn shortages(&self, names: &[String], largest_record: usize) -> Vec<String> {
        let mut shortages = Vec::new();
        for (node, (load, has)) in self.loads.iter().zip(self.capacities).enumerate() {
            let mut check = |key: &str, needed: u64, limit: u64| {
                if limit < needed {
                    shortages.push(format!("{} needs {key} of {needed} and has {limit}", names[node]));
                }
            };
            check("sessions.max_sessions", load.sessions, has.sessions);
            let reserved = self.survey(node).map_or(has.queue, |it| it.reserved_queue);
            let tolerated = |needed: u64, most: u64| if needed <= most { 0 } else { needed };
            let longest = Amount {
                count: load.longest.count.max(tolerated(load.longest_reserved.count, reserved.count)),
                bytes: load.longest.bytes.max(tolerated(load.longest_reserved.bytes, reserved.bytes)),
            };
            check("mqtt.max_queue", longest.count, has.queue.count);
            check("mqtt.max_queue_bytes", longest.bytes, has.queue.bytes);
            let overshot = |limit: u64| limit.saturating_add(limit / OVERSHOOT_PARTS);
            let most_bytes = overshot(has.queues.bytes).saturating_add(load.largest_message);
            check(
                "sessions.max_queued",
                tolerated(load.queues.count, overshot(has.queues.count)),
                has.queues.count,
            );
            check("sessions.max_queued_bytes", tolerated(load.queues.bytes, most_bytes), has.queues.bytes);
            check("sessions.max_copy_bytes", self.copy_bytes(node), has.copy_bytes);
            check("retained.max_messages", load.retained.count, has.retained.count);
            check("retained.max_bytes", load.retained.bytes, has.retained.bytes);
            check("retained.max_payload", load.retained_payload, has.retained_payload);
            check("delayed.max_messages", load.delayed.count, has.delayed.count);
            check("delayed.max_bytes", load.delayed.bytes, has.delayed.bytes);
            for (worker, queue, room) in &load.long_workers {
                check(&format!("for {worker} a max_queue"), queue.count, room.count);
                check(&format!("for {worker} a max_queue_bytes"), queue.bytes, room.bytes);
            }
            if self.survey(node).is_some_and(|it| it.record_bytes < largest_record as u64) {
                let memory = RecordStream::mebibytes_for(largest_record);
                shortages
                    .push(format!("{} needs {memory} MiB of memory for the largest record", names[node]));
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

/// Chooses one of `count` nodes for a name.
fn choose(name: &str, count: usize) -> usize {
    crc32fast::hash(name.as_bytes()) as usize % count.max(1)
}

fn add(amount: &mut Amount, bytes: u64) {
    amount.count += 1;
    amount.bytes += bytes;
}
