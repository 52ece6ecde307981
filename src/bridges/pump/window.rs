//! The events that a worker has received and not yet sent, and the forming of batches in each client's order. Sans-io.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Instant;

use flockmq_mqtt::codec::PacketId;
use flockmq_runtime::workers::Event;

use crate::connector::Batching;
use crate::record::Record;

/// A rendered event.
pub(super) struct Job {
    pub(super) id: PacketId,
    pub(super) event: Box<Event>,
    pub(super) record: Record,
    /// The end of the Message Expiry Interval.
    pub(super) expires: Option<Instant>,
}

/// The events that must stay in order: those of one client, or all if only one batch is open at a time.
pub(super) type Lane = u64;

pub(super) struct Window {
    limits: Batching,
    hasher: RandomState,
    /// The waiting jobs of each lane that has some or is in an open batch, with their numbers of arrival.
    lanes: BTreeMap<Lane, VecDeque<(u64, Job)>>,
    /// The lanes that have jobs and are in no open batch, by the number of their first job.
    ready: BTreeSet<(u64, Lane)>,
    arrivals: u64,
    open: usize,
}

impl Window {
    pub(super) fn new(limits: Batching) -> Self {
        Self {
            limits,
            hasher: RandomState::new(),
            lanes: BTreeMap::new(),
            ready: BTreeSet::new(),
            arrivals: 0,
            open: 0,
        }
    }

    pub(super) fn push(&mut self, job: Job) {
        let lane = if self.limits.open_max == 1 { 0 } else { self.hasher.hash_one(&job.event.client_id) };
        self.arrivals += 1;
        let jobs = self.lanes.entry(lane).or_insert_with(|| {
            self.ready.insert((self.arrivals, lane));
            VecDeque::new()
        });
        jobs.push_back((self.arrivals, job));
    }

    /// Takes the next batch, beginning with the oldest job that may be sent. Its lanes wait for [`Window::close`].
    pub(super) fn open(
        &mut self,
        can_batch: impl Fn(&Record, &Record) -> bool,
    ) -> Option<(Vec<Job>, Vec<Lane>)> {
        if self.open == self.limits.open_max {
            return None;
        }
        let (mut batch, mut lanes, mut bytes) = (Vec::<Job>::new(), Vec::new(), 0);
        while let Some(&(_, lane)) = self.ready.first()
            && let Some(jobs) = self.lanes.get_mut(&lane)
        {
            let len_before = batch.len();
            while let Some((_, next)) = jobs.front() {
                let size = next.record.size();
                let has_room = batch.len() < self.limits.records_max && bytes + size <= self.limits.bytes_max;
                if !batch.first().is_none_or(|first| has_room && can_batch(&first.record, &next.record)) {
                    break;
                }
                bytes += size;
                batch.extend(jobs.pop_front().map(|(_, job)| job));
            }
            if batch.len() == len_before {
                break;
            }
            self.ready.pop_first();
            lanes.push(lane);
        }
        self.open += usize::from(!batch.is_empty());
        (!batch.is_empty()).then_some((batch, lanes))
    }

    /// Frees the lanes of a batch whose jobs are all settled.
    pub(super) fn close(&mut self, lanes: Vec<Lane>) {
        self.open -= 1;
        for lane in lanes {
            match self.lanes.get(&lane).and_then(VecDeque::front) {
                Some((arrival, _)) => _ = self.ready.insert((*arrival, lane)),
                None => _ = self.lanes.remove(&lane),
            }
        }
    }
}
