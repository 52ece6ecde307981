//! The jobs of a worker in their lanes, and the forming of batches.
//!
//! A lane is the messages that must stay in order, usually those of one client. If its oldest job has failed, it has a
//! [`Trial`], and its other jobs wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::Job;
use super::evidence::Trial;

/// Most jobs and most bytes in a batch of several.
pub(super) type Limits = (usize, usize);

pub(super) struct Lanes<T> {
    is_pipelined: bool,
    /// The lanes that have a job which waits, is being sent, or is being set aside.
    lanes: BTreeMap<u64, Lane<T>>,
    /// The lanes that may send and have no trial, each behind the number of its first job.
    ready: BTreeSet<(u64, u64)>,
    pub(super) trials: BTreeMap<u64, Trial>,
    /// The jobs that wait or are being sent, and their bytes.
    len: usize,
    bytes: usize,
}

struct Lane<T> {
    /// The waiting jobs, in the order of their numbers.
    jobs: VecDeque<Job<T>>,
    sending: usize,
    storing: usize,
    bytes: usize,
    /// The destination of the last job that was sent.
    destination: u64,
    /// The number under which the lane is among the ready ones.
    listed: Option<u64>,
}

impl<T> Lanes<T> {
    pub(super) fn new(is_pipelined: bool) -> Self {
        Self {
            is_pipelined,
            lanes: BTreeMap::new(),
            ready: BTreeSet::new(),
            trials: BTreeMap::new(),
            len: 0,
            bytes: 0,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.lanes.len()
    }

    pub(super) fn load(&self) -> (usize, usize) {
        (self.len, self.bytes)
    }

    pub(super) fn load_of(&self, lane: u64) -> (usize, usize) {
        self.lanes.get(&lane).map_or((0, 0), |it| (it.jobs.len() + it.sending, it.bytes))
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = &Job<T>> {
        self.lanes.values().flat_map(|lane| &lane.jobs)
    }

    /// The ready lanes, oldest first, each with the destination of its first job.
    pub(super) fn ready(&self) -> impl Iterator<Item = (u64, u64)> {
        self.ready
            .iter()
            .filter_map(|(_, lane)| Some((*lane, self.lanes.get(lane)?.jobs.front()?.route.destination)))
    }

    /// Whether another lane without a trial is sending to this destination, or will do so next.
    pub(super) fn has_untried(&self, own: u64, destination: u64) -> bool {
        self.lanes.iter().any(|(id, lane)| {
            let next = lane.jobs.front().filter(|_| lane.sending == 0).map(|job| job.route.destination);
            *id != own && next.unwrap_or(lane.destination) == destination && !self.trials.contains_key(id)
        })
    }

    /// Whether a lane has a waiting job, and none that is being sent or set aside.
    pub(super) fn is_at_rest(&self, lane: u64) -> bool {
        self.lanes.get(&lane).is_some_and(|it| it.sending + it.storing == 0 && !it.jobs.is_empty())
    }

    pub(super) fn is_storing(&self, lane: u64) -> bool {
        self.lanes.get(&lane).is_some_and(|it| 0 < it.storing)
    }

    /// Adds a waiting job at its place in the order.
    pub(super) fn insert(&mut self, job: Job<T>) {
        let (id, destination) = (job.route.lane, job.route.destination);
        let new =
            || Lane { jobs: VecDeque::new(), sending: 0, storing: 0, bytes: 0, destination, listed: None };
        let lane = self.lanes.entry(id).or_insert_with(new);
        (self.len, self.bytes, lane.bytes) = (self.len + 1, self.bytes + job.bytes, lane.bytes + job.bytes);
        if lane.jobs.back().is_some_and(|last| last.number < job.number) {
            return lane.jobs.push_back(job);
        }
        lane.jobs.insert(lane.jobs.partition_point(|it| it.number < job.number), job);
        self.update(id);
    }

    /// Takes the first jobs of one lane, at least one.
    pub(super) fn take_run(
        &mut self,
        id: u64,
        limits: Limits,
        fits: impl Fn(&Job<T>, &Job<T>) -> bool,
    ) -> Vec<Job<T>> {
        let mut batch = Forming::new(limits);
        while let Some(lane) = self.lanes.get_mut(&id)
            && lane.jobs.front().is_some_and(|next| batch.has_room(next) && batch.fits(next, &fits))
        {
            batch.take_from(lane);
        }
        self.update(id);
        batch.jobs
    }

    /// Takes jobs in the order of their arrival, beginning with the first one of a ready lane.
    pub(super) fn take_batch(
        &mut self,
        first: u64,
        limits: Limits,
        fits: impl Fn(&Job<T>, &Job<T>) -> bool,
    ) -> Vec<Job<T>> {
        let (mut batch, mut used) = (Forming::new(limits), Vec::new());
        let mut next = self.lanes.get(&first).and_then(|lane| Some((lane.listed?, first)));
        while let Some(entry @ (_, id)) = next
            && let Some(lane) = self.lanes.get_mut(&id)
            && let Some(job) = lane.jobs.front().filter(|job| batch.has_room(job))
        {
            if batch.fits(job, &fits) {
                used.extend((lane.sending == 0 || self.is_pipelined).then_some(id));
                batch.take_from(lane);
                // The lane stays listed until the batch is complete.
                self.ready.remove(&entry);
                lane.listed = lane.jobs.front().map(|job| job.number);
                self.ready.extend(lane.listed.map(|number| (number, id)));
            }
            next = self.ready.range((Bound::Excluded(entry), Bound::Unbounded)).next().copied();
        }
        used.into_iter().for_each(|id| self.update(id));
        batch.jobs
    }

    /// Lets a job that was being sent wait again.
    pub(super) fn put_back(&mut self, job: Job<T>) {
        let (id, bytes) = (job.route.lane, job.bytes);
        self.insert(job);
        self.on_returned(id, bytes, false);
    }

    /// Forgets a job that the target has accepted.
    pub(super) fn finish(&mut self, job: &Job<T>) {
        self.on_returned(job.route.lane, job.bytes, false);
    }

    /// Holds the lane of a job that was being sent, and is now being set aside.
    pub(super) fn begin_storing(&mut self, job: &mut Job<T>) {
        job.holds_lane = true;
        self.on_returned(job.route.lane, job.bytes, true);
    }

    pub(super) fn end_storing(&mut self, id: u64) {
        if let Some(lane) = self.lanes.get_mut(&id) {
            lane.storing -= 1;
        }
        self.update(id);
    }

    /// Removes waiting jobs, and returns them in their order.
    pub(super) fn extract(&mut self, is_due: impl Fn(&Job<T>) -> bool) -> Vec<Job<T>> {
        let (mut taken, mut changed) = (BTreeMap::new(), Vec::new());
        for (id, lane) in self.lanes.iter_mut().filter(|(_, lane)| lane.jobs.iter().any(&is_due)) {
            changed.push(*id);
            for job in std::mem::take(&mut lane.jobs) {
                if is_due(&job) {
                    (self.len, self.bytes, lane.bytes) =
                        (self.len - 1, self.bytes - job.bytes, lane.bytes - job.bytes);
                    taken.insert(job.number, job);
                } else {
                    lane.jobs.push_back(job);
                }
            }
        }
        changed.into_iter().for_each(|id| self.update(id));
        taken.into_values().collect()
    }

    fn on_returned(&mut self, id: u64, bytes: usize, is_storing: bool) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        (self.len, self.bytes, lane.bytes) = (self.len - 1, self.bytes - bytes, lane.bytes - bytes);
        (lane.sending, lane.storing) = (lane.sending - 1, lane.storing + usize::from(is_storing));
        if lane.sending == 0 || is_storing || self.is_pipelined {
            self.update(id);
        }
    }

    /// Lists or unlists a lane, ends a trial whose job has left, and forgets an empty lane.
    fn update(&mut self, id: u64) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        let (first, is_busy) = (lane.jobs.front().map(|job| job.number), 0 < lane.sending + lane.storing);
        if !is_busy && self.trials.get(&id).is_some_and(|trial| Some(trial.number) != first) {
            self.trials.remove(&id);
        }
        let may_send =
            lane.storing == 0 && (self.is_pipelined || lane.sending == 0) && !self.trials.contains_key(&id);
        let listed = first.filter(|_| may_send);
        if lane.listed != listed {
            lane.listed.inspect(|number| _ = self.ready.remove(&(*number, id)));
            self.ready.extend(listed.map(|number| (number, id)));
            lane.listed = listed;
        }
        if first.is_none() && !is_busy {
            self.lanes.remove(&id);
        }
    }
}

/// A batch that is being formed.
struct Forming<T> {
    jobs: Vec<Job<T>>,
    len_max: usize,
    bytes_left: usize,
}

impl<T> Forming<T> {
    fn new((len_max, bytes_left): Limits) -> Self {
        Self { jobs: Vec::new(), len_max, bytes_left }
    }

    fn has_room(&self, next: &Job<T>) -> bool {
        self.jobs.is_empty()
            || (self.jobs.len() < self.len_max.min(next.batch_max) && next.bytes <= self.bytes_left)
    }

    fn fits(&self, next: &Job<T>, fits: impl Fn(&Job<T>, &Job<T>) -> bool) -> bool {
        self.jobs.first().is_none_or(|first| fits(first, next))
    }

    fn take_from(&mut self, lane: &mut Lane<T>) {
        let Some(job) = lane.jobs.pop_front() else { return };
        (lane.sending, lane.destination) = (lane.sending + 1, job.route.destination);
        (self.len_max, self.bytes_left) =
            (self.len_max.min(job.batch_max), self.bytes_left.saturating_sub(job.bytes));
        self.jobs.push(job);
    }
}
