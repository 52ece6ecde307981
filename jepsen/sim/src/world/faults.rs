//! Injection and healing of faults.

use std::net::IpAddr;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tracing::debug;

use super::{World, name};
use crate::history::{Life, NodeAt};
use crate::host::Command;

/// The shortest pause, and the minimum time that a node gets to leave.
const PAUSE_MIN: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Two nodes do not reach each other.
    Cut,
    /// One node does not reach another one.
    CutOneWay,
    /// One node reaches nobody, and nobody reaches it.
    Isolate,
    /// One node reaches nobody and hears everybody, or the other way round.
    IsolateOneWay,
    /// The network is partitioned into two groups.
    Halves,
    /// Traffic between two nodes is held and then released at once.
    Hold,
    /// A partition of a few milliseconds, which loses the data in flight.
    Flap,
    /// Latency rises on all links.
    Slow,
    /// TCP between two nodes is blocked; UDP is not.
    CutStreams,
    /// Datagrams between one node and others are lost, streams are not.
    CutDatagrams,
    /// Datagrams are lost, doubled, and sent again later.
    RoughAir,
    /// A node's power fails; it comes back later.
    Crash,
    /// A node is paused and later resumed.
    Pause,
    /// A node leaves gracefully and restarts later.
    Leave,
    /// An operator forgets a node that is down or unreachable, or a live node by force.
    Forget,
}

pub(super) const FAULTS: [(Fault, &str); 15] = [
    (Fault::Cut, "cut"),
    (Fault::CutOneWay, "cut_one_way"),
    (Fault::Isolate, "isolate"),
    (Fault::IsolateOneWay, "isolate_one_way"),
    (Fault::Halves, "halves"),
    (Fault::Hold, "hold"),
    (Fault::Flap, "flap"),
    (Fault::Slow, "slow"),
    (Fault::CutStreams, "cut_streams"),
    (Fault::CutDatagrams, "cut_datagrams"),
    (Fault::RoughAir, "rough_air"),
    (Fault::Crash, "crash"),
    (Fault::Pause, "pause"),
    (Fault::Leave, "leave"),
    (Fault::Forget, "forget"),
];

/// A scheduled event, usually the end of a fault.
#[derive(Debug)]
pub(super) enum Later {
    Repair(Vec<(NodeAt, NodeAt)>),
    Release(NodeAt, NodeAt),
    OpenStreams(NodeAt, NodeAt),
    OpenDatagrams(Vec<(NodeAt, NodeAt)>),
    StillAir,
    Fast,
    Resume(NodeAt),
    Restart(NodeAt),
    /// A peer that considers the node down or left is told to forget it.
    Forget(NodeAt),
    /// The operator restarts this forgotten incarnation.
    Replace(Life),
}

impl World {
    /// Causes a fault of a kind that this run has, and plans its end.
    pub(super) fn fault(&mut self) {
        let Some(fault) = self.kinds.choose(&mut self.rng).copied() else { return };
        self.has_recovered = false;
        let count = self.slots.len();
        let node = self.rng.random_range(0..count);
        let other = (node + self.rng.random_range(1..count)) % count;
        // Durations lie on both sides of the failure detection timeout.
        let lasts = Duration::from_millis(self.rng.random_range(20..=6_000));
        debug!(at = ?self.sim.elapsed(), ?fault, node, other, ?lasts, "fault");
        let others = || (0..count).filter(move |it| *it != node);
        match fault {
            Fault::Cut => {
                self.cut(&[(node, other)]);
                self.plan(lasts, Later::Repair(vec![(node, other)]));
            }
            Fault::CutOneWay => {
                self.sim.partition_oneway(name(node), name(other));
                self.plan(lasts, Later::Repair(vec![(node, other)]));
            }
            Fault::Isolate => {
                let pairs: Vec<_> = others().map(|it| (node, it)).collect();
                self.cut(&pairs);
                self.plan(lasts, Later::Repair(pairs));
            }
            Fault::IsolateOneWay => {
                let is_mute = self.rng.random_bool(0.5);
                let pairs: Vec<_> =
                    others().map(|it| if is_mute { (node, it) } else { (it, node) }).collect();
                for (from, to) in &pairs {
                    self.sim.partition_oneway(name(*from), name(*to));
                }
                self.plan(lasts, Later::Repair(pairs));
            }
            Fault::Halves => {
                let split = self.rng.random_range(1..count);
                let pairs: Vec<_> = (0..split).flat_map(|a| (split..count).map(move |b| (a, b))).collect();
                self.cut(&pairs);
                self.plan(lasts, Later::Repair(pairs));
            }
            Fault::Hold => {
                self.sim.hold(name(node), name(other));
                self.plan(lasts, Later::Release(node, other));
            }
            Fault::Flap => {
                self.cut(&[(node, other)]);
                let lasts = Duration::from_millis(self.rng.random_range(1..=40));
                self.plan(lasts, Later::Repair(vec![(node, other)]));
            }
            Fault::Slow => {
                let latency = Duration::from_millis(self.rng.random_range(20..=400));
                self.sim.set_max_message_latency(latency);
                self.plan(lasts, Later::Fast);
            }
            Fault::CutStreams => {
                self.sim.hold(name(node), name(other));
                self.streams_cut.insert(self.pair(node, other));
                self.plan(lasts, Later::OpenStreams(node, other));
            }
            Fault::CutDatagrams => {
                let pairs: Vec<_> =
                    others().filter(|_| self.rng.random_bool(0.7)).map(|it| (node, it)).collect();
                for (one, other) in &pairs {
                    self.air.cut(self.slots[*one].ip, self.slots[*other].ip);
                }
                self.plan(lasts, Later::OpenDatagrams(pairs));
            }
            Fault::RoughAir => {
                let [lost, doubled, repeated] = [50, 25, 25].map(|most| self.rng.random_range(0..=most));
                self.air.disturb(lost, doubled, repeated);
                self.plan(lasts, Later::StillAir);
            }
            Fault::Crash => {
                if !self.may_go(node) {
                    return;
                }
                self.down.insert(node);
                self.stop(node);
                self.plan(lasts, Later::Restart(node));
            }
            Fault::Pause => {
                let Some(running) = self.slots[node].running() else { return };
                running.pause();
                self.history.lock().pauses.push((running.life, None));
                self.plan(lasts.max(PAUSE_MIN), Later::Resume(node));
            }
            Fault::Leave => {
                if !self.may_go(node) || self.slots[node].running().is_none() {
                    return;
                }
                self.down.insert(node);
                self.slots[node].command(Command::Leave);
                // Restart at that time even if the leave has not finished.
                self.plan(lasts.max(PAUSE_MIN), Later::Restart(node));
            }
            Fault::Forget => return self.forget_somebody(node),
        }
        self.note(fault);
    }

    /// Forgets a node that some peer considers gone. If there is none, forgets `node` by force, or crashes it
    /// first.
    fn forget_somebody(&mut self, node: NodeAt) {
        let gone: Vec<NodeAt> = (0..self.slots.len()).filter(|it| !self.missing_it(*it).is_empty()).collect();
        if let Some(gone) = gone.choose(&mut self.rng) {
            self.act(Later::Forget(*gone));
        } else if self.rng.random_bool(0.4) {
            let other = (node + self.rng.random_range(1..self.slots.len())) % self.slots.len();
            self.slots[other].command(Command::Forget { node, force: true });
            self.note(Fault::Forget);
        } else if self.may_go(node) {
            self.down.insert(node);
            self.stop(node);
            // After the others have noticed.
            let noticed = Duration::from_millis(self.rng.random_range(2_600..=4_000));
            self.plan(noticed, Later::Forget(node));
            let back = noticed + Duration::from_millis(self.rng.random_range(0..=3_000));
            self.plan(back, Later::Restart(node));
        }
    }

    /// The nodes that consider `node` down or left.
    fn missing_it(&self, node: NodeAt) -> Vec<NodeAt> {
        let is_missing = |view: &crate::history::View| {
            view.get(&node).is_some_and(|(_, state)| matches!(*state, "down" | "left"))
        };
        let running = self.slots.iter().filter_map(|slot| slot.running());
        running.filter(|running| is_missing(&running.view())).map(|running| running.life.node).collect()
    }

    fn note(&self, fault: Fault) {
        let name = FAULTS.iter().find(|(kind, _)| *kind == fault).map_or("", |(_, name)| *name);
        *self.history.lock().faults.entry(name.to_owned()).or_default() += 1;
    }

    /// Whether `node` is up and is not the last running node.
    fn may_go(&self, node: NodeAt) -> bool {
        self.down.len() + 1 < self.slots.len() && !self.down.contains(&node)
    }

    pub(super) fn plan(&mut self, after: Duration, later: Later) {
        self.planned.push((self.sim.elapsed() + after, later));
    }

    /// Executes the scheduled events that are due.
    pub(super) fn act_in_time(&mut self) {
        let now = self.sim.elapsed();
        let (due, later) = std::mem::take(&mut self.planned).into_iter().partition(|(at, _)| *at <= now);
        self.planned = later;
        for (_, later) in due {
            self.act(later);
        }
    }

    fn act(&mut self, later: Later) {
        debug!(at = ?self.sim.elapsed(), ?later, "planned");
        match later {
            Later::Repair(pairs) => {
                for (node, other) in pairs {
                    self.sim.repair(name(node), name(other));
                }
            }
            Later::Release(node, other) => self.sim.release(name(node), name(other)),
            Later::OpenStreams(node, other) => {
                self.streams_cut.remove(&self.pair(node, other));
                self.sim.release(name(node), name(other));
            }
            Later::OpenDatagrams(pairs) => {
                for (node, other) in pairs {
                    self.air.repair(self.slots[node].ip, self.slots[other].ip);
                }
            }
            Later::StillAir => self.air.disturb(0, 0, 0),
            Later::Fast => self.sim.set_max_message_latency(self.latency_max),
            Later::Resume(node) => self.resume(node),
            Later::Restart(node) => self.restart(node),
            Later::Forget(node) => {
                let missing_it = self.missing_it(node);
                if let Some(asked) = missing_it.choose(&mut self.rng) {
                    self.slots[*asked].command(Command::Forget { node, force: false });
                    self.note(Fault::Forget);
                }
            }
            Later::Replace(life) => {
                if self.slots[life.node].running().is_some_and(|running| running.life == life) {
                    self.down.insert(life.node);
                    self.restart(life.node);
                }
            }
        }
    }

    pub(super) fn cut(&self, pairs: &[(NodeAt, NodeAt)]) {
        for (node, other) in pairs {
            self.sim.partition(name(*node), name(*other));
        }
    }

    /// The two addresses as the network orders them.
    fn pair(&self, one: NodeAt, other: NodeAt) -> (IpAddr, IpAddr) {
        let (one, other) = (self.slots[one].ip, self.slots[other].ip);
        (one.min(other), one.max(other))
    }

    /// Releases datagrams one by one on links where TCP is blocked, because those links hold all traffic.
    pub(super) fn let_datagrams_through(&mut self) {
        if self.streams_cut.is_empty() {
            return;
        }
        let (rng, cut) = (&mut self.rng, &self.streams_cut);
        self.sim.links(|links| {
            for link in links.filter(|link| cut.contains(&link.pair())) {
                for sent in link {
                    if matches!(sent.protocol(), turmoil::Protocol::Udp(_)) && rng.random_bool(0.3) {
                        sent.deliver();
                    }
                }
            }
        });
    }

    fn resume(&self, node: NodeAt) {
        if let Some(running) = self.slots[node].running() {
            running.resume();
            self.history.lock().end_pause(running.life, self.sim.elapsed());
        }
    }

    /// Crashes the node's process.
    fn stop(&mut self, node: NodeAt) {
        self.sim.crash(name(node));
        self.slots[node].end(self.sim.elapsed());
    }

    fn restart(&mut self, node: NodeAt) {
        if self.down.remove(&node) {
            self.stop(node);
            self.sim.bounce(name(node));
        }
    }

    /// Stops the process of every node that has left.
    pub(super) fn end_those_who_left(&mut self) {
        for node in 0..self.slots.len() {
            if self.slots[node].has_left() {
                self.stop(node);
            }
        }
    }

    /// Incarnations that know that they were forgotten, and need a restart.
    pub(super) fn forgotten_lives(&self) -> Vec<Life> {
        let up = self.slots.iter().filter(|slot| !self.down.contains(&slot.node));
        let running = up.filter_map(|slot| slot.running());
        running
            .filter(|running| running.cluster.membership().is_forgotten())
            .map(|running| running.life)
            .collect()
    }

    /// Restarts all forgotten incarnations immediately. Returns true if there were any.
    pub(super) fn replace_forgotten(&mut self) -> bool {
        let lives = self.forgotten_lives();
        let are_any = !lives.is_empty();
        for life in lives {
            self.act(Later::Replace(life));
        }
        are_any
    }

    /// Ends every fault.
    pub(super) fn heal(&mut self) {
        self.planned.clear();
        self.streams_cut.clear();
        self.air.calm();
        let count = self.slots.len();
        for node in 0..count {
            for other in 0..node {
                // Release held traffic and repair partitions.
                self.sim.release(name(node), name(other));
                self.sim.repair(name(node), name(other));
            }
        }
        self.sim.set_max_message_latency(self.latency_max);
        for node in 0..count {
            self.resume(node);
            self.restart(node);
        }
    }
}
