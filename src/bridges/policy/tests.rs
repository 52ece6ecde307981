//! The policy against a target that follows a script, in simulated time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::evidence::{LONG_PATIENCE, PATIENCE};
use super::{Batch, Fault, Job, Outcome, Policy, RUN_MAX, Route, Settings};
use crate::connector::Batching;

const NOT_FOUND: Fault = Fault::Refused { cause: 404, blames_message: true };
const CONFLICT: Fault = Fault::Refused { cause: 409, blames_message: false };
const NEVER_BLAMING: [Fault; 3] = [Fault::Unavailable, Fault::Overloaded(None), Fault::TimedOut];
const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(10);

/// A message: its lane, which is its destination times 100 plus its client, and its number in that lane.
type Message = (u64, u32);

/// Most records in a batch, most open batches, and whether the lanes are pipelined.
type Shape = (usize, usize, bool);

const WEBHOOK: Shape = (1, 32, false);
const DATABASE: Shape = (5_000, 1, false);
const BROKER: Shape = (1, 1_000, true);
const SHAPES: [Shape; 4] = [WEBHOOK, (10, 4, false), DATABASE, BROKER];

struct World {
    policy: Policy<Message>,
    began: Instant,
    now: Instant,
    open: VecDeque<(Instant, Batch<Message>)>,
    counts: BTreeMap<u64, u32>,
    delivered: Vec<Message>,
    set_aside: Vec<Message>,
    attempts: usize,
    recoveries: usize,
    /// Whether the dead letters have no room.
    is_full: bool,
}

impl World {
    fn new((records_max, open_max, is_pipelined): Shape, has_dead_letter: bool) -> Self {
        let settings = Settings {
            batching: Batching { records_max, open_max, ..Batching::default() },
            is_pipelined,
            has_dead_letter,
            timeout: 10 * SECOND,
            retry_delay_max: 30 * SECOND,
            seed: 1,
        };
        Self {
            policy: Policy::new(settings),
            began: clock::now(),
            now: clock::now(),
            open: VecDeque::new(),
            counts: BTreeMap::new(),
            delivered: Vec::new(),
            set_aside: Vec::new(),
            attempts: 0,
            recoveries: 0,
            is_full: false,
        }
    }

    fn push(&mut self, lanes: impl IntoIterator<Item = u64>, count: u32) {
        for lane in lanes {
            for _ in 0..count {
                let number = self.counts.entry(lane).or_default();
                let job = self.policy.job((lane, *number), Route { lane, destination: lane / 100 }, 100);
                self.policy.push(job);
                *number += 1;
            }
        }
    }

    /// Runs for a time. The target fails a batch with the fault of its first message that has one.
    fn run(&mut self, time: Duration, mut fault: impl FnMut(Message) -> Option<Fault>) {
        let end = self.now + time;
        loop {
            while let Some(batch) = self.policy.next(self.now, |_, _| true) {
                assert!(!batch.jobs.is_empty());
                self.attempts += 1;
                self.open.push_back((self.now + ROUND_TRIP, batch));
            }
            let next =
                self.open.front().map(|it| it.0).into_iter().chain(self.policy.deadline(self.now)).min();
            assert!(next.is_some() || self.policy.load().0 == 0, "jobs wait for nothing");
            self.now = next.unwrap_or(end).min(end);
            if self.now == end {
                return;
            }
            if let Some((_, batch)) = self.open.pop_front_if(|it| it.0 <= self.now) {
                let failure = batch.jobs.iter().find_map(|job| fault(job.item));
                self.finish(
                    batch,
                    failure.map_or(Outcome::Answered(Vec::new(), ROUND_TRIP), Outcome::Failed),
                );
            }
        }
    }

    fn finish(&mut self, batch: Batch<Message>, outcome: Outcome) {
        let verdict = self.policy.on_outcome(self.now, batch, outcome, || false);
        self.delivered.extend(verdict.delivered.iter().map(|job| job.item));
        self.recoveries += usize::from(verdict.recovery.is_some());
        self.store(verdict.set_aside);
    }

    fn store(&mut self, jobs: Vec<Job<Message>>) {
        for job in jobs {
            if self.is_full {
                self.policy.on_not_stored(self.now, job);
            } else {
                self.policy.on_stored(&job);
                self.set_aside.push(job.item);
            }
        }
    }

    fn is_failing(&self) -> bool {
        self.policy.is_failing(self.now)
    }

    #[track_caller]
    fn assert_in_order(&self) {
        let mut last = BTreeMap::new();
        for (lane, number) in &self.delivered {
            assert!(last.insert(lane, number) < Some(number), "{lane} {number} in {:?}", self.delivered);
        }
    }
}

#[test]
fn an_error_for_everything_keeps_the_queue_in_order_and_backs_off() {
    for (shape, has_dead_letter) in SHAPES.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        for fault in [NOT_FOUND, CONFLICT].into_iter().chain(NEVER_BLAMING) {
            let mut world = World::new(shape, has_dead_letter);
            world.push(0..10, 20);
            world.run(10 * SECOND, |_| Some(fault));
            let attempts = world.attempts;
            world.run(LONG_PATIENCE - 11 * SECOND, |_| Some(fault));
            assert!(
                world.is_failing() && world.attempts - attempts < 80,
                "{shape:?} {fault:?} {}",
                world.attempts
            );
            world.run(35 * SECOND, |_| None);
            assert_eq!((world.delivered.len(), world.is_failing()), (200, false), "{shape:?} {fault:?}");
            world.assert_in_order();
        }
    }
}

#[test]
fn a_message_that_fails_while_others_pass_is_set_aside_whatever_its_error() {
    for (shape, fault) in SHAPES.into_iter().flat_map(|it| [(it, NOT_FOUND), (it, CONFLICT)]) {
        let mut world = World::new(shape, false);
        world.push(0..3, 20);
        world.run(5 * SECOND, |message| (message == (0, 0)).then_some(fault));
        assert_eq!((&world.set_aside[..], world.delivered.len()), (&[(0, 0)][..], 59), "{shape:?} {fault:?}");
        assert_eq!((world.is_failing(), world.recoveries), (false, 0));
        world.assert_in_order();
    }
}

#[test]
fn timeouts_and_overload_set_nothing_aside_and_block_no_other_lane() {
    for (shape, fault) in SHAPES.into_iter().flat_map(|shape| NEVER_BLAMING.map(|it| (shape, it))) {
        let mut world = World::new(shape, true);
        world.push([0], 1);
        for round in 1..=60 {
            world.push(1..4, 5);
            world.run(60 * SECOND, |message| (message == (0, 0)).then_some(fault));
            assert_eq!(world.delivered.len(), 15 * round, "{shape:?} {fault:?}");
        }
        assert!(world.set_aside.is_empty() && world.is_failing());
        world.run(SECOND / 10, |message| (message == (0, 0)).then_some(fault));
        let skipped = world.policy.skip();
        world.store(skipped);
        assert_eq!((&world.set_aside[..], world.is_failing()), (&[(0, 0)][..], false));
    }
}

#[test]
fn a_lone_message_waits_a_minute_or_goes_to_dead_letter_at_once() {
    let is_first = |fault| move |message| (message == (0, 0)).then_some(fault);
    let mut world = World::new(WEBHOOK, false);
    world.push([0], 2);
    world.run(PATIENCE, is_first(NOT_FOUND));
    assert!(world.set_aside.is_empty() && world.is_failing());
    world.run(SECOND, is_first(NOT_FOUND));
    assert_eq!((world.set_aside.len(), world.delivered.len(), world.recoveries), (1, 1, 1));
    // The error has turned out to be a message's own, so the next one does not wait.
    world.push([0], 2);
    world.run(SECOND, |message| (message == (0, 2)).then_some(NOT_FOUND));
    assert_eq!((world.set_aside.len(), world.delivered.len(), world.recoveries), (2, 2, 1));

    for (fault, set_aside) in [(NOT_FOUND, 1), (CONFLICT, 0)] {
        let mut world = World::new(WEBHOOK, true);
        world.push([0], 2);
        world.run(2 * ROUND_TRIP, is_first(fault));
        assert_eq!(world.set_aside.len(), set_aside);
        world.run(6 * LONG_PATIENCE, is_first(fault));
        assert_eq!(world.set_aside.len(), set_aside);
    }
}

#[test]
fn an_outage_with_a_known_error_sets_nothing_aside_while_other_clients_are_active() {
    let mut world = World::new(WEBHOOK, false);
    world.push(0..2, 2);
    world.run(2 * SECOND, |message| (message == (0, 0)).then_some(NOT_FOUND));
    world.push([1], 1);
    world.run(SECOND, |_| Some(NOT_FOUND));
    world.run(5 * SECOND, |_| None);
    assert_eq!((&world.set_aside[..], world.delivered.len()), (&[(0, 0)][..], 4));
}

#[test]
fn a_long_run_of_dead_letters_is_an_outage_and_is_retried_after_it() {
    let mut world = World::new(WEBHOOK, true);
    world.push([0], 1_000);
    world.run(60 * SECOND, |_| Some(NOT_FOUND));
    assert!(
        (RUN_MAX..2 * RUN_MAX).contains(&world.set_aside.len()) && world.is_failing(),
        "{:?}",
        world.set_aside
    );
    world.run(60 * SECOND, |_| None);
    assert_eq!((world.delivered.len() + world.set_aside.len(), world.recoveries), (1_000, 1));
}

#[test]
fn each_destination_is_judged_by_itself() {
    for shape in SHAPES {
        let mut world = World::new(shape, true);
        world.push([0, 1, 100, 101], 20);
        world.run(300 * SECOND, |(lane, _)| (lane < 100).then_some(NOT_FOUND));
        assert_eq!(
            (world.delivered.len(), world.set_aside.len(), world.is_failing()),
            (40, 0, true),
            "{shape:?}"
        );
    }
}

#[test]
fn devices_that_only_send_bad_messages_hold_up_no_good_one() {
    for shape in SHAPES {
        let mut world = World::new(shape, false);
        world.push(0..30, 50);
        world.push([30], 1);
        world.run(PATIENCE - SECOND, |(lane, _)| (lane < 30).then_some(NOT_FOUND));
        assert_eq!((world.delivered.len(), world.set_aside.len()), (1, 1_500), "{shape:?}");
    }
}

#[test]
fn a_fleet_whose_first_messages_are_all_bad_gets_going_again() {
    let mut world = World::new(DATABASE, false);
    world.push(0..10, 5);
    world.run(LONG_PATIENCE + 10 * SECOND, |(_, number)| (number == 0).then_some(NOT_FOUND));
    assert_eq!((world.delivered.len(), world.set_aside.len()), (40, 10));
}

#[test]
fn one_faulty_replica_of_a_service_costs_few_messages() {
    let (mut world, mut random) = (World::new(WEBHOOK, false), SmallRng::seed_from_u64(1));
    world.push(0..20, 100);
    world.run(600 * SECOND, |_| random.random_bool(0.5).then_some(NOT_FOUND));
    assert!(world.set_aside.len() < 40 && world.policy.load().0 == 0, "{}", world.set_aside.len());
}

#[test]
fn a_pause_that_the_target_asks_for_is_kept() {
    let mut world = World::new(WEBHOOK, false);
    world.push(0..5, 5);
    world.run(SECOND, |_| Some(Fault::Overloaded(Some(120 * SECOND))));
    world.run(119 * SECOND, |_| None);
    assert_eq!((world.attempts, world.delivered.len()), (5, 0));
    world.run(SECOND, |_| None);
    assert_eq!(world.delivered.len(), 25);
}

/// Sends 200 pictures of 20 kB. `took` gives the time of an answer from the bytes in flight. Returns the seconds for
/// all, and the longest time of one.
fn carry(took: impl Fn(usize) -> Duration) -> (u64, Duration) {
    let (mut world, mut longest) = (World::new(WEBHOOK, false), Duration::ZERO);
    for lane in 0..200 {
        let job = world.policy.job((lane, 0), Route { lane, destination: 0 }, 20_000);
        world.policy.push(job);
    }
    while world.delivered.len() < 200 {
        let batches = Vec::from_iter(std::iter::from_fn(|| world.policy.next(world.now, |_, _| true)));
        let took = took(batches.len() * 20_000);
        (world.now, longest) = (world.now + took, longest.max(took));
        batches.into_iter().for_each(|batch| world.finish(batch, Outcome::Answered(Vec::new(), took)));
    }
    ((world.now - world.began).as_secs(), longest)
}

#[test]
fn concurrency_falls_on_a_slow_link_and_not_for_a_slow_service() {
    let (seconds, longest) = carry(|bytes| SECOND * bytes as u32 / 32_000);
    assert!(seconds <= 125 && longest < 5 * SECOND, "{seconds} {longest:?}");
    let (seconds, _) = carry(|_| 8 * SECOND);
    assert!(seconds <= 8 * 14, "{seconds}");
}

/// Outages of every kind, bad messages, lost connections, partial answers and a full dead-letter queue, in random turns.
#[test]
fn every_message_ends_at_the_target_in_the_queue_or_among_the_dead_letters() {
    for seed in 0..300 {
        let mut random = SmallRng::seed_from_u64(seed);
        let shape = SHAPES[seed as usize % SHAPES.len()];
        let mut world = World::new(shape, random.random());
        let faults =
            [NOT_FOUND, CONFLICT, Fault::Unavailable, Fault::Overloaded(Some(SECOND)), Fault::TimedOut];
        let (is_partial, mut refused) = (seed % 8 < 2, BTreeSet::new());
        for _ in 0..30 {
            world.push(
                [random.random_range(0..3) * 100 + random.random_range(0..4)],
                random.random_range(0..15),
            );
            world.is_full = random.random_bool(0.2);
            let (fault, share) =
                (faults[random.random_range(0..5)], [0, 1, 10, 10][random.random_range(0..4)]);
            let mut strikes = |message: Message| {
                let is_hit = (message.0 + u64::from(message.1)) % 10 < share;
                refused.extend((is_hit && matches!(fault, Fault::Refused { .. })).then_some(message));
                is_hit.then_some(fault)
            };
            world.run(
                Duration::from_millis([15, 300, 5_000, 100_000][random.random_range(0..4)]),
                &mut strikes,
            );
            // A connection that ends takes all its messages along.
            let is_lost = random.random_bool(0.3);
            while let Some((_, batch)) = world.open.pop_front_if(|_| is_lost || is_partial) {
                let faults =
                    batch.jobs.iter().enumerate().filter_map(|(at, job)| Some((at, strikes(job.item)?)));
                let outcome = if is_lost {
                    Outcome::Withdrawn
                } else {
                    Outcome::Answered(faults.collect(), ROUND_TRIP)
                };
                world.finish(batch, outcome);
            }
            let open = world.open.iter().flat_map(|(_, batch)| &batch.jobs);
            let queued = open.chain(world.policy.waiting()).map(|job| &job.item);
            let mut all: Vec<Message> =
                queued.chain(&world.delivered).chain(&world.set_aside).copied().collect();
            all.sort_unstable();
            let expected =
                world.counts.iter().flat_map(|(lane, count)| (0..*count).map(move |it| (*lane, it)));
            assert_eq!(all, Vec::from_iter(expected), "seed {seed}");
        }
        world.run(120 * SECOND, |_| None);
        assert_eq!((world.policy.load(), world.is_failing()), ((0, 0), false), "seed {seed}");
        assert!(world.set_aside.iter().all(|it| refused.contains(it)), "seed {seed}");
        // A target that has accepted a later message of the same lane has decided the order itself.
        if !is_partial && !shape.2 {
            world.assert_in_order();
        }
    }
}

#[test]
fn a_message_that_ends_each_connection_does_not_starve_the_others() {
    let mut world = World::new(BROKER, false);
    world.push([1], 1);
    world.push([2], 1);
    world.run(SECOND, |(lane, _)| (lane == 1).then_some(Fault::Unavailable));
    world
        .open
        .drain(..)
        .collect::<Vec<_>>()
        .into_iter()
        .for_each(|(_, it)| world.finish(it, Outcome::Withdrawn));
    world.push([2], 100);
    for _connection in 0..3 {
        // Connecting takes longer than any pause of the message.
        world.now += 60 * SECOND;
        while let Some(batch) = world.policy.next(world.now, |_, _| true) {
            if batch.jobs[0].item.0 == 1 {
                world.finish(batch, Outcome::Failed(Fault::Unavailable));
                break;
            }
            world.finish(batch, Outcome::Answered(Vec::new(), ROUND_TRIP));
        }
    }
    assert_eq!((world.delivered.len(), world.set_aside.len(), world.policy.load().0), (101, 0, 1));
}
