//! The roamers' part of a run: where they go and what they publish.

use std::time::Duration;

use flockmq_mqtt::codec::Qos;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tracing::debug;

use super::{TOPICS, World};
use crate::check;
use crate::history::{Life, NodeAt};
use crate::host::{Act, Command};
use crate::roamer::Place;
use crate::visit::Visit;

/// Time that a client waits for its CONNACK before it tries another node.
const PATIENCE: Duration = Duration::from_secs(4);
/// Time limit, without faults, for sessions to merge and queues to drain.
const AT_REST_WITHIN: Duration = Duration::from_secs(12);
/// Duration of roaming in a partitioned network. Longer than the failure detection timeout.
const DIVIDED_BUSY: Duration = Duration::from_secs(5);
/// Duration of roaming without faults.
const STROLL: Duration = Duration::from_secs(3);

impl World {
    /// Makes a random roamer perform a random action.
    pub(super) fn roam(&mut self) {
        let number = self.rng.random_range(0..self.roamers.len());
        let topic = TOPICS[self.rng.random_range(0..TOPICS.len())];
        let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][self.rng.random_range(0..2_usize)];
        let (place, is_doubled) = self.roamers.with(number, |roamer| (roamer.place, roamer.is_doubled));
        match (place, self.rng.random_range(0..10)) {
            (Place::Coming(_, since), _) if self.sim.elapsed() < since + PATIENCE => {}
            (Place::There(_), 0) => self.roamers.with(number, |roamer| roamer.let_go()),
            (Place::There(_), 1..3) => self.roamers.with(number, |roamer| roamer.is_deaf = true),
            // A roamer with two sessions does not publish: either session might end up with the state of the
            // flow.
            (Place::There(_), 3..6) if is_doubled => {}
            (Place::There(_), 3..6) => self.roamers.with(number, |roamer| {
                if !roamer.is_deaf {
                    roamer.orders.push_back((topic, qos));
                }
            }),
            _ => self.send_somewhere(number, false),
        }
        if self.rng.random_ratio(1, 8) {
            let running: Vec<Life> =
                self.slots.iter().filter_map(|slot| Some(slot.running()?.life)).collect();
            if let Some(life) = running.choose(&mut self.rng) {
                self.slots[life.node].command(Command::Trespass(number));
            }
        }
    }

    /// A roamer that was turned away, or waits for too long, tries again.
    fn send_again(&mut self, number: usize) {
        match self.roamers.with(number, |roamer| roamer.place) {
            Place::Coming(_, since) if self.sim.elapsed() < since + PATIENCE => {}
            Place::There(_) => {}
            Place::Away | Place::Coming(..) => self.send_somewhere(number, false),
        }
    }

    /// The roamer goes to some node that is up.
    fn send_somewhere(&mut self, number: usize, is_clean: bool) {
        let running: Vec<Life> = self.slots.iter().filter_map(|slot| Some(slot.running()?.life)).collect();
        let Some(life) = running.choose(&mut self.rng).copied() else { return };
        let now = self.sim.elapsed();
        let attempt = self.roamers.with(number, |roamer| roamer.go(life, now));
        debug!(at = ?now, number, ?life, attempt, is_clean, "roamer goes");
        self.slots[life.node].command(Command::Visit(Visit { number, attempt, is_clean }));
    }

    /// Partitions the network in two until all nodes have noticed. Then checks that each roamer has at most
    /// one connection per side.
    pub(super) fn divide(&mut self) -> Result<(), String> {
        self.heal();
        self.converge("before the network was divided")?;
        let count = self.slots.len();
        let split = self.rng.random_range(1..count);
        let parts: [Vec<NodeAt>; 2] = [(0..split).collect(), (split..count).collect()];
        debug!(at = ?self.sim.elapsed(), ?parts, "divided");
        let pairs: Vec<_> =
            parts[0].iter().flat_map(|one| parts[1].iter().map(|other| (*one, *other))).collect();
        self.has_recovered = false;
        self.cut(&pairs);
        let end = self.sim.elapsed() + DIVIDED_BUSY;
        while self.sim.elapsed() < end {
            if self.rng.random_bool(0.01) {
                self.roam();
            }
            if self.rng.random_bool(0.05) {
                self.work();
            }
            self.step()?;
        }
        self.await_rest(|world| check::sessions::single_in(&parts, &world.roamers))
    }

    /// Waits, without faults, until each client's sessions are merged and only its newest connection remains.
    pub(super) fn await_single(&mut self) -> Result<(), String> {
        self.await_rest(|world| check::sessions::single(&world.slots, &world.roamers))
    }

    pub(super) fn await_rest(
        &mut self,
        look: impl Fn(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let start = self.sim.elapsed();
        while let Err(problem) = look(self) {
            if AT_REST_WITHIN < self.sim.elapsed() - start {
                return Err(format!("after {AT_REST_WITHIN:?} without faults {problem}"));
            }
            self.pass(Duration::from_millis(20))?;
        }
        Ok(())
    }

    /// Reconnects every roamer and waits until its queue is empty. With `is_clean`, roamers that had several
    /// sessions use Clean Start.
    pub(super) fn gather(&mut self, is_clean: bool) -> Result<(), String> {
        for number in 0..self.roamers.len() {
            let begins_anew = is_clean && self.roamers.with(number, |roamer| roamer.is_doubled);
            self.send_somewhere(number, begins_anew);
        }
        self.await_rest(|world| {
            for number in 0..world.roamers.len() {
                world.send_again(number);
            }
            let is_there = |number| {
                world.roamers.with(number, |roamer| {
                    let history = world.history.lock();
                    let session = roamer.session.map(|place| &history.sessions[place]);
                    matches!(roamer.place, Place::There(_))
                        && session.is_some_and(|it| it.subscribed.is_some())
                })
            };
            let late = (0..world.roamers.len()).find(|number| !is_there(*number));
            late.map_or(Ok(()), |number| Err(format!("roamer{number} is not connected")))
        })?;
        self.await_single()?;
        self.await_rest(|world| {
            let waiting = |number: &usize| 0 < world.roamers.waiting(*number);
            if let Some(number) = (0..world.roamers.len()).find(waiting) {
                return Err(format!("roamer{number} has not got everything"));
            }
            // Late messages may still be on their way to a moved session.
            let moving = world.slots.iter().find(|slot| slot.is_moving_sessions());
            moving.map_or(Ok(()), |slot| Err(format!("node{} still moves sessions", slot.node)))
        })?;
        self.settle()
    }

    /// Roamers go from node to node without faults, and everybody publishes.
    pub(super) fn stroll(&mut self) -> Result<(), String> {
        self.gather(true)?;
        let (first, sessions, connections) = {
            let history = self.history.lock();
            (history.messages.len(), history.sessions.len(), history.connections.len())
        };
        self.has_recovered = true;
        self.unsettle_devices();
        let end = self.sim.elapsed() + STROLL;
        while self.sim.elapsed() < end {
            if self.rng.random_bool(0.03) {
                self.roam();
            }
            if self.rng.random_bool(0.1) {
                let slot = &self.slots[self.rng.random_range(0..self.slots.len())];
                let topic = TOPICS[self.rng.random_range(0..TOPICS.len())];
                let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][self.rng.random_range(0..2_usize)];
                slot.command(Command::Client(
                    10 * slot.node as u32,
                    Act::Publish { topic, qos, retain: false },
                ));
            }
            self.step()?;
        }
        self.settle_devices()?;
        self.gather(false)?;
        self.judge_devices(connections)?;
        let history = self.history.lock();
        check::sessions::present(&history, sessions)?;
        check::sessions::strict(&history, &self.roamers, first)
    }
}
