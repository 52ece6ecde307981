//! Two standbys vote and fence, with the machines of both.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock;

use super::{Choices, INCARNATION, OWNER, PEERS, explore, seal};
use crate::settings::Settings;
use crate::standby::failover::fencing::Fencing;
use crate::standby::failover::vote::{AdopterVote, VoteAction, VoteView};
use crate::standby::frame::{Answer, Redirect};
use crate::standby::seal::{Seal, SealStage};

struct Standby<'a> {
    vote: AdopterVote<'a>,
    fencing: Fencing,
    view: VoteView,
    next: Option<Step>,
    hears_owner: bool,
    is_appointed: bool,
    /// The last batch that it has confirmed, with or without a full replica.
    confirmed: u64,
    seal: Option<Seal>,
    is_recounting: bool,
    adopted: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Timeout,
    Request,
    Response(Option<Answer>),
    Finish,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Step(usize),
    /// A batch of the owner arrives late.
    Batch(usize),
    OwnerHeard(usize),
    /// The next request is lost.
    Loss,
}

struct World<'a> {
    now: Instant,
    nodes: [Standby<'a>; 2],
    losses: usize,
    seals: u64,
}

impl<'a> World<'a> {
    fn new(settings: &'a Settings, batches: [u64; 2]) -> Self {
        let now = clock::now();
        let nodes = [0, 1].map(|at| Standby {
            vote: AdopterVote::new(now, settings, PEERS[at], (OWNER, INCARNATION)),
            fencing: Fencing::new((PEERS[at], 1)),
            view: VoteView {
                audience: PEERS.to_vec(),
                through: Some(batches[at]),
                standing: batches[at],
                may_adopt: true,
                needs_fence: true,
                ..VoteView::default()
            },
            next: Some(Step::Timeout),
            hears_owner: false,
            is_appointed: true,
            confirmed: batches[at],
            seal: None,
            is_recounting: false,
            adopted: None,
        });
        Self { now, nodes, losses: 0, seals: 0 }
    }

    /// Takes the first events in any order, and then lets the nodes take turns. The time stays below all timeouts.
    fn run(&mut self, choices: &mut Choices, depth: usize, mut faults: Vec<Event>) {
        for turn in 0..depth + 40 {
            let steps = (0..2).filter(|at| self.nodes[*at].next.is_some()).map(Event::Step);
            let events = Vec::from_iter(steps.chain(faults.iter().copied().filter(|_| turn < depth)));
            if events.is_empty() {
                return;
            }
            let event = if turn < depth { choices.pick(&events) } else { events[turn % events.len()] };
            faults.retain(|fault| *fault != event);
            self.apply(event);
            let is_adopted = self.adopted() != [None; 2];
            assert!(
                !is_adopted || self.is_fenced(0) && self.is_fenced(1),
                "an adopted owner can still write"
            );
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Step(at) => self.step(at),
            Event::Batch(at) | Event::OwnerHeard(at) if self.is_fenced(at) => {}
            Event::Batch(at) => {
                let Standby { view, confirmed, .. } = &mut self.nodes[at];
                *confirmed += 1;
                (view.through, view.standing) = (view.through.and(Some(*confirmed)), *confirmed);
            }
            Event::OwnerHeard(at) => {
                (self.nodes[at].hears_owner, self.nodes[at].view.may_adopt) = (true, false)
            }
            Event::Loss => self.losses += 1,
        }
    }

    fn step(&mut self, at: usize) {
        let [node, peer] = self.nodes.get_disjoint_mut([at, 1 - at]).unwrap();
        let mut out = VecDeque::new();
        match node.next.replace(Step::Timeout).unwrap() {
            Step::Timeout => {
                self.now = self.now.max(node.vote.deadline());
                node.vote.on_timeout(self.now, &node.view, &mut out);
            }
            Step::Request => {
                let seal = node.seal.filter(|_| !node.is_recounting);
                node.next = Some(Step::Response((self.losses == 0).then(|| peer.respond(self.now, seal))));
                self.losses = self.losses.saturating_sub(1);
            }
            Step::Response(it) if std::mem::take(&mut node.is_recounting) => {
                node.vote.on_recount(self.now, &node.view, &[(PEERS[1 - at], it)], true, &mut out)
            }
            Step::Response(it) if node.seal.is_some() => {
                node.vote.on_fenced(self.now, &[(PEERS[1 - at], it)], true, &mut out)
            }
            Step::Response(it) => {
                node.vote.on_standings(self.now, &node.view, &[(PEERS[1 - at], it)], &mut out)
            }
            Step::Finish => node.next = None,
        }
        while let Some(action) = out.pop_front() {
            match action {
                VoteAction::Ask(nodes) => {
                    assert_eq!(nodes, [PEERS[1 - at]]);
                    node.next = Some(Step::Request);
                }
                VoteAction::Appoint => {
                    node.vote.on_appointment(self.now, &node.view, node.is_appointed, &mut out)
                }
                VoteAction::Fence(through) => {
                    self.seals += 1;
                    (node.seal, node.next) =
                        (Some(seal(PEERS[at], through, self.seals)), Some(Step::Request));
                    node.respond(self.now, node.seal);
                }
                VoteAction::Recount(nodes) if nodes.is_empty() => {
                    node.vote.on_recount(self.now, &node.view, &[], true, &mut out)
                }
                VoteAction::Recount(_) => (node.is_recounting, node.next) = (true, Some(Step::Request)),
                VoteAction::Lift { .. } => {
                    let lifted = node.seal.take().map(|seal| seal.at(SealStage::Lifted));
                    node.respond(self.now, lifted);
                    peer.respond(self.now, lifted);
                }
                VoteAction::Adopt => {
                    (node.adopted, node.next) = (node.view.through.take(), Some(Step::Finish))
                }
                VoteAction::Withdraw { is_obsolete } => {
                    (node.view.through, node.next) = (node.view.through.filter(|_| !is_obsolete), None);
                }
            }
        }
    }

    fn is_fenced(&self, at: usize) -> bool {
        self.nodes[at].fencing.fenced().contains_key(&OWNER)
    }

    fn adopted(&self) -> [Option<u64>; 2] {
        [0, 1].map(|at| self.nodes[at].adopted)
    }
}

impl Standby<'_> {
    /// Responds to a fence, or without one to a vote.
    fn respond(&mut self, now: Instant, seal: Option<Seal>) -> Answer {
        match (seal, self.adopted) {
            (Some(seal), _) if !self.fencing.on_seal(now, seal, self.hears_owner, &mut Vec::new()) => {
                Answer::OwnerAlive
            }
            (Some(_), _) => self.view.through.map_or(Answer::Replica(self.confirmed), |_| Answer::No),
            _ if self.hears_owner => Answer::OwnerAlive,
            (_, Some(batch)) if self.next.is_some() => Answer::Adopting(batch),
            (_, Some(batch)) => Answer::Adopted(batch),
            _ => self.view.through.map_or(Answer::No, Answer::Replica),
        }
    }
}

#[test]
fn only_the_best_replica_is_adopted_even_if_a_request_is_lost() {
    let settings = Settings::default();
    for (batches, adopted) in
        [([5, 5], [None, Some(5)]), ([6, 5], [Some(6), None]), ([5, 6], [None, Some(6)])]
    {
        explore(1_000, |choices| {
            let mut world = World::new(&settings, batches);
            world.run(choices, 10, vec![Event::Loss]);
            assert_eq!(world.adopted(), adopted);
            assert!(world.nodes.iter().all(|node| node.view.through.is_none()), "a replica is left");
        });
    }
}

#[test]
fn batch_that_arrives_during_the_vote_is_adopted_by_one_standby() {
    let settings = Settings::default();
    explore(10_000, |choices| {
        let mut world = World::new(&settings, [5, 5]);
        world.run(choices, 9, vec![Event::Batch(0), Event::Batch(1)]);
        let confirmed = world.nodes.iter().map(|node| node.confirmed).max();
        assert_eq!(Vec::from_iter(world.adopted().into_iter().flatten()), Vec::from_iter(confirmed));
    });
}

#[test]
fn adoption_of_another_replica_that_begins_during_the_fence_goes_first() {
    let settings = Settings::default();
    let mut world = World::new(&settings, [6, 5]);
    while !world.is_fenced(0) {
        world.step(0);
    }
    world.nodes[0].view.is_busy = true;
    (0..30).for_each(|_| world.step(0));
    assert_eq!(world.adopted(), [None, None]);
    assert!(!world.is_fenced(0) && !world.is_fenced(1));

    world.nodes[0].view.is_busy = false;
    while world.nodes[0].next.is_some() {
        world.step(0);
    }
    assert_eq!(world.adopted(), [Some(6), None]);
}

#[test]
fn batch_that_reaches_both_standbys_after_their_responses_makes_one_adopter() {
    let settings = Settings::default();
    explore(10, |choices| {
        let mut world = World::new(&settings, [5, 5]);
        [0, 0, 1, 1].into_iter().for_each(|at| world.step(at));
        [0, 1].into_iter().for_each(|at| world.apply(Event::Batch(at)));
        world.run(choices, 8, Vec::new());
        assert_eq!(world.adopted(), [None, Some(6)]);
    });
}

#[test]
fn owner_that_a_node_hears_is_neither_adopted_nor_left_fenced() {
    let settings = Settings::default();
    explore(1_000, |choices| {
        let (mut world, at) = (World::new(&settings, [5, 5]), choices.pick(&[0, 1]));
        world.run(choices, 9, vec![Event::OwnerHeard(at)]);
        if world.nodes[at].hears_owner {
            assert!(world.nodes.iter().all(|node| node.view.through.is_some()), "a replica is gone");
            assert!(!world.is_fenced(0) && !world.is_fenced(1));
        }
    });
}

/// Checks the whole seconds after which the better standby adopts; `None` for not within a minute.
#[track_caller]
fn check_delay(seconds: Option<u64>, prepare: impl FnOnce(&mut World<'_>)) {
    let settings = Settings::default();
    let mut world = World::new(&settings, [6, 5]);
    let began = world.now;
    prepare(&mut world);
    while world.nodes[0].next.is_some() && world.now < began + Duration::from_secs(60) {
        world.step(0);
    }
    assert_eq!(world.nodes[0].adopted.map(|_| (world.now - began).as_secs()), seconds);
}

#[test]
fn each_obstacle_delays_the_winner_for_its_own_time() {
    check_delay(Some(0), |_| {});
    check_delay(None, |it| it.nodes[0].view.may_adopt = false);
    check_delay(None, |it| it.nodes[0].view.is_cut_off = true);
    check_delay(None, |it| it.nodes[0].view.is_busy = true);
    check_delay(None, |it| it.nodes[0].view.is_needed = Some(false));
    check_delay(None, |it| it.nodes[0].is_appointed = false);
    check_delay(None, |it| it.nodes[1].hears_owner = true);
    check_delay(Some(2), |it| it.nodes[0].view.has_restarted_with_disk = true);
    check_delay(Some(2), |it| (it.losses, it.nodes[0].view.needs_fence) = (usize::MAX, false));
    check_delay(Some(31), |it| it.losses = usize::MAX);
    check_delay(Some(30), |it| (it.nodes[1].view.through, it.nodes[1].confirmed) = (None, 7));
    check_delay(Some(4), |it| {
        let position = LogPosition { incarnation: INCARNATION, seq: 6 };
        let redirect = Redirect { owner: OWNER, position, routes: position, age_ms: 0, is_done: false };
        it.nodes[0].view.earlier = Some((PEERS[1], redirect));
        (it.losses, it.nodes[0].view.needs_fence) = (usize::MAX, false);
    });
}
