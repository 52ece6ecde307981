//! The nemesis injects faults into nodes and links. The seed determines kind, target and duration.

mod deeds;
mod errors;
mod harm;
mod machine;
mod shape;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::Deserialize;

use crate::broker::{self, Brokers};
use crate::cell::Cell;
use crate::chance::Chance;
use crate::groups::Group;
use crate::history::{History, Node, Severity, What};
use crate::net::air::Air;
use crate::net::{Network, Traffic};
use crate::remotes::Remotes;
use errors::{Calls, Errors};
pub(crate) use shape::Shape;

/// One kind of fault of a cell, with its limits.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Spec {
    #[serde(flatten)]
    pub(crate) kind: Kind,
    /// Range of the fault's duration.
    pub(crate) hold_ms: [u64; 2],
}

/// The kinds of fault.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum Kind {
    /// A network partition.
    Partition {
        shape: Shape,
        #[serde(default)]
        traffic: Traffic,
    },
    /// A partition that is repeatedly cut and healed. Each phase lasts for a time in `each_ms`.
    Flap { shape: Shape, each_ms: [u64; 2] },
    /// All TCP connections between nodes are reset, again and again.
    Reset { each_ms: [u64; 2] },
    /// Links lose, delay, duplicate or corrupt frames.
    Air {
        shape: Shape,
        #[serde(default)]
        air: Air,
    },
    /// SIGKILL, and a new start at the end.
    Kill {
        #[serde(default)]
        all: bool,
    },
    /// SIGKILL of `nodes` nodes, whose data is deleted. Empty nodes take their places at the end.
    Destroy {
        nodes: Node,
        /// Time for which the nodes are cut off before they die, so that unsent data dies with them.
        #[serde(default)]
        cut_ms: u64,
        /// Whether the new nodes get other names and cluster ports, and nobody forgets the old ones, as in an autoscaling group.
        #[serde(default)]
        renames: bool,
    },
    /// A node's firewall resets its connections with other nodes, refuses new ones, and drops its gossip.
    Reject,
    /// A power failure of one node or all, which loses unsynced data. The nodes restart at the end.
    Power {
        #[serde(default)]
        all: bool,
        /// The way in which one of the nodes returns.
        #[serde(default)]
        one_returns: Return,
    },
    /// A node's disk is full.
    DiskFull,
    /// A node's disk is limited to `writes_per_s` writes per second.
    DiskSlow { writes_per_s: u64 },
    /// A node's disk system calls fail until the fault ends.
    DiskErrors { calls: Calls },
    /// A running node's disk fails. At the end the disk returns with its synced data, and the node restarts.
    DiskDies,
    /// SIGKILL, damage to a file of the node's store, and a new start at the end.
    Damage {
        /// Whether the damage is always the truncation of a journal.
        #[serde(default)]
        only_ends: bool,
    },
    /// SIGTERM, and a new start at the end.
    Restart,
    /// The command `leave`, and a restart at the end.
    Leave,
    /// The command `drain`, and a new start at the end.
    Drain,
    /// SIGKILL; at the end the others forget the node, and a new one without data joins in its place.
    Replace {
        /// Whether the new node has seeds. Without them it serves alone until the command `join`.
        #[serde(default)]
        has_seeds: bool,
    },
    /// SIGTERM, and a start of the other release at the end: the newer one and the older one in turns.
    Upgrade {
        /// Whether the command `drain` takes the place of SIGTERM.
        #[serde(default)]
        drains: bool,
    },
    /// SIGSTOP, and SIGCONT at the end.
    Stop,
    /// A node is limited to `percent` of one CPU.
    Cpu { percent: u64 },
    /// A node has no descriptors for further connections.
    Descriptors,
    /// A node's wall clock jumps by up to `jump_s` seconds in either direction, and back at the end.
    Clock { jump_s: i64 },
    /// A node's wall clock runs at `times` the normal rate.
    ClockRate { times: u64 },
    /// Garbage at a node's mesh port, by UDP and TCP.
    Garbage,
    /// The servers at the far end of the bridges stop, and start again at the end.
    RemoteRestart,
    /// Those servers still receive, but none of their packets reaches a node.
    RemoteSilence,
}

/// The way in which a node returns after a power failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Return {
    /// With its disk, together with the others.
    #[default]
    Promptly,
    /// With its disk, after the others have stopped waiting for it.
    Late,
    /// Together with the others, but it has lost its disk.
    Empty,
}

impl Kind {
    /// The fault's name in cells and reports.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Partition { .. } => "partition",
            Self::Flap { .. } => "flap",
            Self::Reset { .. } => "reset",
            Self::Air { .. } => "air",
            Self::Kill { .. } => "kill",
            Self::Destroy { .. } => "destroy",
            Self::Reject => "reject",
            Self::Power { .. } => "power",
            Self::DiskFull => "disk_full",
            Self::DiskSlow { .. } => "disk_slow",
            Self::DiskErrors { .. } => "disk_errors",
            Self::DiskDies => "disk_dies",
            Self::Damage { .. } => "damage",
            Self::Restart => "restart",
            Self::Leave => "leave",
            Self::Drain => "drain",
            Self::Replace { .. } => "replace",
            Self::Upgrade { .. } => "upgrade",
            Self::Stop => "stop",
            Self::Cpu { .. } => "cpu",
            Self::Descriptors => "descriptors",
            Self::Clock { .. } => "clock",
            Self::ClockRate { .. } => "clock_rate",
            Self::Garbage => "garbage",
            Self::RemoteRestart => "remote_restart",
            Self::RemoteSilence => "remote_silence",
        }
    }

    /// Whether nodes need a wall clock that can be changed.
    pub(crate) fn is_clock(&self) -> bool {
        matches!(self, Self::Clock { .. } | Self::ClockRate { .. })
    }

    /// The fault's default effect on messages. For a full partition, the shape decides instead.
    fn severity(&self) -> Severity {
        match self {
            Self::Kill { .. }
            | Self::Destroy { .. }
            | Self::Power { .. }
            | Self::DiskDies
            | Self::Damage { .. }
            | Self::Replace { .. } => Severity::Dead,
            Self::Restart | Self::Leave | Self::Drain | Self::Upgrade { .. } => Severity::Left,
            Self::Stop | Self::Reject => Severity::Severed,
            Self::Cpu { .. } | Self::Flap { .. } | Self::Air { .. } => Severity::Slow,
            Self::Partition { .. }
            | Self::Reset { .. }
            | Self::DiskFull
            | Self::DiskSlow { .. }
            | Self::DiskErrors { .. }
            | Self::Descriptors
            | Self::Clock { .. }
            | Self::ClockRate { .. }
            | Self::RemoteRestart
            | Self::RemoteSilence
            | Self::Garbage => Severity::Heard,
        }
    }
}

/// The targets of faults, and the history that records them.
pub(crate) struct Field<'a> {
    pub(crate) history: &'a History,
    pub(crate) network: &'a Network,
    pub(crate) brokers: &'a mut Brokers,
    pub(crate) nodes: Node,
    /// Whether the nodes form a Raft group. Half of the faults then hit its leader.
    pub(crate) has_leader: bool,
    /// The systems at the far end of the cell's bridges.
    pub(crate) remotes: Option<&'a mut Remotes>,
}

impl Field<'_> {
    /// Gives an order to the remotes, if the cell has bridges.
    pub(crate) fn order(&mut self, order: &str) -> Result<()> {
        match &mut self.remotes {
            Some(remotes) => remotes.order(order, self.history),
            None => Ok(()),
        }
    }

    /// Waits until the cluster can lose `node`, with the workers of all bridges busy there. Returns false on timeout.
    fn prepare_victim(&mut self, node: Node) -> Result<bool> {
        if self.remotes.is_some() {
            if !self.brokers.wait_copies(node)? {
                return Ok(false);
            }
            self.order(&format!("gather {}", broker::name(node)))?;
        }
        self.brokers.wait_copies(node)
    }
}

/// An active fault.
struct Active {
    id: u32,
    kind: Kind,
    until: Instant,
    /// Time of the next step of a repeating fault.
    next: Instant,
    is_cut: bool,
    pairs: Vec<(Node, Node)>,
    nodes: Vec<Node>,
    /// Guards that end the CPU limit and the error injection on drop.
    quota: Option<Group>,
    errors: Option<Errors>,
}

/// The fault scheduler.
pub(crate) struct Nemesis {
    specs: Vec<Spec>,
    at_once: usize,
    /// Whether faults hit the nodes in turn, each only after the cluster has restored its copies.
    rolling: bool,
    any_node: bool,
    pause_ms: [u64; 2],
    chance: Chance,
    active: Vec<Active>,
    count: u32,
    /// Number of uses of each spec so far, so that none is left out.
    used: BTreeMap<usize, u32>,
}

impl Nemesis {
    pub(crate) fn new(cell: &Cell, seed: u64) -> Self {
        Self {
            specs: cell.nemesis.clone(),
            at_once: cell.at_once,
            rolling: cell.rolling,
            any_node: cell.any_node,
            pause_ms: cell.pause_ms,
            chance: Chance::new(seed, "nemesis"),
            active: Vec::new(),
            count: 0,
            used: BTreeMap::new(),
        }
    }

    /// Injects faults until `is_over` holds, or `is_enough` does when the next fault is due. Then heals them all. Both
    /// get the number of faults so far.
    pub(crate) fn run(
        &mut self,
        field: &mut Field<'_>,
        is_over: impl Fn(u32) -> bool,
        is_enough: impl Fn(u32) -> bool,
    ) -> Result<()> {
        let mut next = Instant::now() + self.pause();
        while !is_over(self.count) {
            field.brokers.assert_own()?;
            let now = Instant::now();
            let over: Vec<usize> =
                (0..self.active.len()).filter(|it| self.active[*it].until <= now).collect();
            for place in over.into_iter().rev() {
                let active = self.active.remove(place);
                deeds::heal(active, field)?;
                next = Instant::now() + self.pause();
            }
            for active in &mut self.active {
                deeds::repeat(active, field, &mut self.chance)?;
            }
            let is_time = next <= Instant::now() && self.active.len() < self.at_once.max(1);
            if is_time && !self.specs.is_empty() {
                if is_enough(self.count) {
                    break;
                }
                let victim = self.turn(field.nodes);
                if self.rolling && !field.prepare_victim(victim)? {
                    let why = "the cluster did not restore its copies".to_owned();
                    field.history.note(What::Broken { why });
                    break;
                }
                self.strike(field, victim)?;
                next = Instant::now() + self.pause();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        for active in std::mem::take(&mut self.active) {
            deeds::heal(active, field)?;
        }
        Ok(())
    }

    /// The target of the next rolling fault.
    fn turn(&mut self, nodes: Node) -> Node {
        if self.any_node {
            return self.chance.below(usize::from(nodes)) as Node;
        }
        (self.count % u32::from(nodes)) as Node
    }

    fn pause(&mut self) -> Duration {
        Duration::from_millis(self.chance.within(self.pause_ms))
    }

    /// Chooses one of the least used specs whose kind is not active.
    fn choose(&mut self) -> Option<usize> {
        let goes_on = |it: &usize| {
            let kind = std::mem::discriminant(&self.specs[*it].kind);
            self.active.iter().any(|active| std::mem::discriminant(&active.kind) == kind)
        };
        let free: Vec<usize> = (0..self.specs.len()).filter(|it| !goes_on(it)).collect();
        let times = |it: &usize| self.used.get(it).copied().unwrap_or(0);
        let least = free.iter().map(times).min()?;
        let fair: Vec<usize> = free.into_iter().filter(|it| times(it) == least).collect();
        let chosen = fair[self.chance.below(fair.len())];
        *self.used.entry(chosen).or_default() += 1;
        Some(chosen)
    }

    fn strike(&mut self, field: &mut Field<'_>, victim: Node) -> Result<()> {
        let Some(chosen) = self.choose() else { return Ok(()) };
        let Spec { kind, hold_ms } = self.specs[chosen].clone();
        let hold = Duration::from_millis(self.chance.within(hold_ms));
        let node = match self.rolling {
            true => victim,
            false => self.chance.below(usize::from(field.nodes)) as Node,
        };
        let leader = match field.has_leader && self.chance.below(2) == 0 {
            true => (0..field.nodes).find(|node| broker::leads(*node)),
            false => None,
        };
        let node = leader.unwrap_or(node);
        let is_busy = |node: &Node| self.active.iter().any(|active| active.nodes.contains(node));
        if is_busy(&node) {
            return Ok(());
        }
        self.count += 1;
        let now = Instant::now();
        let mut active = Active {
            id: self.count,
            kind: kind.clone(),
            until: now + hold,
            next: now,
            is_cut: false,
            pairs: Vec::new(),
            nodes: Vec::new(),
            quota: None,
            errors: None,
        };
        let mut severity = kind.severity();
        match &kind {
            Kind::Partition { shape, .. } | Kind::Flap { shape, .. } | Kind::Air { shape, .. } => {
                let (pairs, of_cut) = shape.pairs(field.nodes, leader, &mut self.chance);
                active.pairs = pairs;
                if matches!(kind, Kind::Partition { traffic: Traffic::All, .. }) {
                    severity = of_cut;
                }
            }
            Kind::Kill { all: true } | Kind::Power { all: true, one_returns: Return::Promptly } => {
                active.nodes = (0..field.nodes).collect();
            }
            // The first node is the one that returns differently.
            Kind::Power { all: true, .. } => {
                active.nodes = (0..field.nodes).map(|step| (node + step) % field.nodes).collect();
            }
            Kind::Destroy { nodes, .. } => {
                active.nodes = (0..field.nodes.min(*nodes)).map(|step| (node + step) % field.nodes).collect();
            }
            _ => {}
        }
        if active.pairs.is_empty() && active.nodes.is_empty() && !matches!(kind, Kind::Reset { .. }) {
            active.nodes = vec![node];
        }
        // A fault of a node affects all its links.
        let to_node = severity != Severity::Heard && active.pairs.is_empty();
        let mut pairs = active.pairs.clone();
        if to_node {
            pairs.extend(active.nodes.iter().flat_map(|node| {
                (0..field.nodes).filter(|peer| peer != node).map(|peer| (*node, peer)).collect::<Vec<_>>()
            }));
        }
        // A clock that is wrong, or garbage, makes no node slower.
        let untouched = matches!(kind, Kind::Clock { .. } | Kind::ClockRate { .. } | Kind::Garbage);
        let nodes = if untouched { Vec::new() } else { active.nodes.clone() };
        let detail = format!("{kind:?}{}", if leader.is_some() { " at the leader" } else { "" });
        let (id, name) = (active.id, kind.name().to_owned());
        field.history.note(What::Fault { id, kind: name, detail, severity, pairs, nodes });
        deeds::begin(&mut active, field, &mut self.chance)?;
        self.active.push(active);
        Ok(())
    }
}
