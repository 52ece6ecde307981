//! A cell is one test scenario: nodes, workload, faults and checks. Each cell is a TOML file in `scenarios/`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::broker;
use crate::check::{self, Terms};
use crate::history::Node;
use crate::nemesis::Spec;
use crate::remotes;
use crate::workload::Load;

/// The tag of the cells that the gate runs.
pub(crate) const GATE_TAG: &str = "ci";

/// Limit of the fault phase of a cell of the gate, in multiples of its `seconds`.
const GATE_ROUNDS: u32 = 3;

/// Limit of the fault phase of a cell with bridges, in multiples of its `seconds`.
const BRIDGE_ROUNDS: u32 = 6;

/// One file of `scenarios/` or `controls/`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Cell {
    /// The file name without its extension.
    #[serde(skip)]
    pub(crate) name: String,
    /// A description for readers.
    pub(crate) about: String,
    /// The promises that the cell tests, by their numbers in README.md.
    pub(crate) promises: Vec<String>,
    /// When it runs: "ci" in the gate, "soak" with all cells, "control" with the controls.
    pub(crate) tags: Vec<String>,
    /// A broker feature that the cell needs and that does not exist yet. Such a cell is listed but not run.
    pub(crate) awaits: Option<String>,
    /// The cluster mode: "gossip", "raft", or "single" for a standalone node.
    pub(crate) mode: String,
    pub(crate) broker: broker::Kind,
    pub(crate) nodes: Node,
    /// Whether traffic between nodes goes through the switch, which can degrade it.
    pub(crate) switch: bool,
    /// Whether each node has a disk of its own, whose power can fail.
    pub(crate) disks: bool,
    /// Whether the nodes have a `data_dir`.
    pub(crate) data_dir: bool,
    /// The value of `sessions.copies`; `None` for the broker's default.
    pub(crate) copies: Option<u8>,
    /// Memory limit per node. The kernel kills a node that exceeds it.
    pub(crate) memory_mib: Option<u64>,
    /// Duration of the fault phase. With bridges it is an estimate: the phase ends when the floor is reached.
    pub(crate) seconds: u64,
    /// Pause between two faults.
    pub(crate) pause_ms: [u64; 2],
    pub(crate) load: Load,
    pub(crate) remotes: remotes::Settings,
    pub(crate) nemesis: Vec<Spec>,
    /// Number of faults from `nemesis` that are active at the same time.
    pub(crate) at_once: usize,
    /// Whether faults hit the nodes in turn, each only after the cluster has restored its copies.
    pub(crate) rolling: bool,
    /// Whether rolling faults hit random nodes instead, so that one node can be hit twice in a row.
    pub(crate) any_node: bool,
    /// Whether the nodes begin with the other release. The fault phase then ends after one fault for each node.
    pub(crate) from_other: bool,
    /// Interval for polling a node.
    pub(crate) watch_ms: u64,
    /// Silence after which the final drain stops waiting for missing messages, for brokers that redeliver late.
    pub(crate) redelivery_s: u64,
    pub(crate) terms: Terms,
    pub(crate) floor: Floor,
    /// A seeded bug to enable in the broker.
    pub(crate) bug: Option<String>,
    /// For a control: checks of which one must fail, to prove that the harness detects the problem. Empty for
    /// a cell that must pass.
    pub(crate) must_fail: Vec<String>,
    /// Lines for `[cluster]` of each node.
    pub(crate) cluster_lines: String,
    /// Lines for the end of each node's file.
    pub(crate) lines: String,
}

impl Default for Cell {
    fn default() -> Self {
        Self {
            name: String::new(),
            about: String::new(),
            promises: Vec::new(),
            tags: Vec::new(),
            awaits: None,
            mode: "gossip".to_owned(),
            broker: broker::Kind::Flockmq,
            nodes: 3,
            switch: false,
            disks: false,
            data_dir: true,
            copies: None,
            memory_mib: None,
            seconds: 30,
            pause_ms: [500, 2_500],
            load: Load::default(),
            remotes: remotes::Settings::default(),
            nemesis: Vec::new(),
            at_once: 1,
            rolling: false,
            any_node: false,
            from_other: false,
            watch_ms: 100,
            redelivery_s: 0,
            terms: Terms::default(),
            floor: Floor::default(),
            bug: None,
            must_fail: Vec::new(),
            cluster_lines: String::new(),
            lines: String::new(),
        }
    }
}

/// The minimum activity for a run to be meaningful.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Floor {
    /// Messages that were acknowledged.
    pub(crate) acked: u64,
    /// Faults.
    pub(crate) faults: u64,
}

impl Cell {
    fn read(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path)?;
        let mut cell: Self = toml::from_str(&text).with_context(|| path.display().to_string())?;
        cell.name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        cell.terms.is_raft = cell.is_raft();
        cell.validate().with_context(|| path.display().to_string())?;
        Ok(cell)
    }

    /// Rejects settings with which a run could prove nothing.
    pub(crate) fn validate(&self) -> Result<()> {
        for check in self.terms.checks.iter().chain(&self.must_fail) {
            ensure!(check::NAMES.contains(&check.as_str()) || check == "C24", "there is no check {check:?}");
        }
        ensure!((1..=9).contains(&self.nodes), "1 to 9 nodes");
        ensure!(self.floor.acked > 0 || self.awaits.is_some(), "no floor");
        let has_faults = self.nemesis.is_empty() || self.floor.faults > 0 || self.awaits.is_some();
        ensure!(has_faults, "faults without a floor for them");
        ensure!(
            !self.terms.strict || self.terms.sessions_outlive_nodes,
            "strict needs sessions_outlive_nodes"
        );
        ensure!(!self.terms.one_fault || self.terms.strict, "one_fault needs strict");
        ensure!(!(1..self.nodes.into()).contains(&self.load.retained), "fewer retained topics than writers");
        ensure!(!self.rolling || self.at_once == 1, "rolling faults come one at a time");
        ensure!(self.rolling || !self.has_bridges(), "bridges need rolling faults");
        Ok(())
    }

    /// The lines for `[cluster]`, with the one that the mode needs.
    pub(crate) fn all_cluster_lines(&self) -> String {
        let mode = if self.is_raft() { "consistency = \"raft\"\n" } else { "" };
        format!("{mode}{}", self.cluster_lines)
    }

    /// Whether the gate runs this cell.
    pub(crate) fn is_in_gate(&self) -> bool {
        self.tags.iter().any(|tag| tag == GATE_TAG)
    }

    /// Whether the fault phase ends after `elapsed`. A slow machine handles fewer messages and faults in the same time,
    /// so a cell of the gate goes on until it has its minimum activity.
    pub(crate) fn is_fault_phase_over(
        &self,
        elapsed: Duration,
        has_reached_floor: impl Fn() -> bool,
    ) -> bool {
        let planned = Duration::from_secs(self.seconds);
        if self.has_bridges() {
            return planned * BRIDGE_ROUNDS <= elapsed;
        }
        if elapsed < planned {
            return false;
        }
        !self.is_in_gate() || planned * GATE_ROUNDS <= elapsed || has_reached_floor()
    }

    /// Changes the length of the fault phase. With bridges, the floor decides that length and changes in proportion.
    pub(crate) fn set_seconds(&mut self, seconds: u64) {
        if self.has_bridges() {
            let scaled = |count: u64| count.saturating_mul(seconds).div_ceil(self.seconds.max(1));
            self.floor = Floor { acked: scaled(self.floor.acked), faults: scaled(self.floor.faults) };
        }
        self.seconds = seconds;
    }

    pub(crate) fn has_bridges(&self) -> bool {
        !self.terms.bridges.is_empty()
    }

    pub(crate) fn is_raft(&self) -> bool {
        self.mode == "raft"
    }

    pub(crate) fn in_cluster(&self) -> bool {
        self.mode != "single"
    }

    /// Whether devices show their presence during the run. Other brokers are not held to that.
    pub(crate) fn has_beacons(&self) -> bool {
        self.broker == broker::Kind::Flockmq && self.in_cluster()
    }

    /// Whether ordinary applications run beside the workload. Older releases make no promise to them.
    pub(crate) fn has_apps(&self) -> bool {
        self.terms.one_fault && !self.from_other
    }
}

impl Cell {
    /// The cell's coverage, for comparison with other cells: each check, each fault, and each pair of fault
    /// and guarantee.
    fn shows(&self) -> BTreeSet<String> {
        let checks = self.terms.checks.iter().map(|check| format!("{check} {}", self.load.kind));
        let faults = self.nemesis.iter().flat_map(|spec| {
            let (name, mode) = (spec.kind.name(), &self.mode);
            let promises = self.promises.iter().map(move |promise| format!("{name} {promise} {mode}"));
            promises.chain([name.to_owned()])
        });
        checks.chain(faults).collect()
    }
}

/// Splits the cells into consecutive parts of similar length, and returns one of them, counted from 1.
pub(crate) fn part(mut cells: Vec<&Cell>, (part, parts): (u64, u64), around: Duration) -> Vec<&Cell> {
    let length = |cell: &&Cell| cell.seconds + around.as_secs();
    let part_length = cells.iter().map(length).sum::<u64>().div_ceil(parts);
    let mut start = 0;
    cells.retain(|cell| {
        let is_in_part = start / part_length + 1 == part;
        start += length(cell);
        is_in_part
    });
    cells
}

/// Orders cells greedily by new coverage per second, so that the most valuable cells run first under any time
/// budget.
pub(crate) fn most_telling_first(mut cells: Vec<&Cell>, around: Duration) -> Vec<&Cell> {
    let (mut order, mut shown) = (Vec::new(), BTreeSet::new());
    while !cells.is_empty() {
        let worth = |cell: &Cell| {
            let news = cell.shows().difference(&shown).count() as f64;
            news / (Duration::from_secs(cell.seconds) + around).as_secs_f64()
        };
        // Ties go to the first cell by name.
        let best =
            (0..cells.len()).rev().max_by(|one, other| worth(cells[*one]).total_cmp(&worth(cells[*other])));
        let Some(best) = best else { break };
        let cell = cells.remove(best);
        shown.extend(cell.shows());
        order.push(cell);
    }
    order
}

/// All cells by name.
pub(crate) fn all(home: &Path) -> Result<Vec<Cell>> {
    let mut cells = Vec::new();
    for folder in ["scenarios", "controls"] {
        let folder = home.join(folder);
        for entry in fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
            let path = entry?.path();
            if path.extension().is_some_and(|ending| ending == "toml") {
                cells.push(Cell::read(&path)?);
            }
        }
    }
    cells.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(cells)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::Cell;

    #[test]
    fn only_a_cell_of_the_gate_goes_on_until_it_reaches_its_floor() {
        let cases = [
            // The tag, the elapsed seconds, whether the floor is reached, and whether the phase is over.
            ("ci", 9, true, false),
            ("ci", 10, true, true),
            ("ci", 10, false, false),
            ("ci", 29, false, false),
            ("ci", 30, false, true),
            ("soak", 9, true, false),
            ("soak", 10, false, true),
        ];
        for (tag, elapsed, has_reached_floor, expected) in cases {
            let cell = Cell { seconds: 10, tags: vec![tag.to_owned()], ..Cell::default() };
            let is_over = cell.is_fault_phase_over(Duration::from_secs(elapsed), || has_reached_floor);
            assert_eq!(is_over, expected, "{tag} after {elapsed} s, floor reached: {has_reached_floor}");
        }
    }

    #[test]
    fn every_cell_is_in_exactly_one_part() {
        let cells = [90, 10, 20, 30, 40].map(|seconds| Cell { seconds, ..Cell::default() });
        let part = |part| -> Vec<u64> {
            let chosen = super::part(cells.iter().collect(), part, Duration::from_secs(1));
            chosen.iter().map(|cell| cell.seconds).collect()
        };
        assert_eq!(part((1, 2)), [90, 10]);
        for parts in 1..10 {
            assert_eq!(Vec::from_iter((1..=parts).flat_map(|at| part((at, parts)))), [90, 10, 20, 30, 40]);
        }
    }

    #[test]
    fn cells_without_new_coverage_come_last() {
        let cell = |name: &str, checks: &[&str], seconds| {
            let mut cell = Cell { name: name.to_owned(), seconds, ..Cell::default() };
            cell.terms.checks = checks.iter().map(|check| (*check).to_owned()).collect();
            cell
        };
        let cells = [
            cell("again", &["C1", "C4"], 20),
            cell("long", &["C7"], 50),
            cell("much", &["C1", "C4", "C5"], 20),
            cell("other", &["C7"], 20),
        ];
        let order = super::most_telling_first(cells.iter().collect(), Duration::from_secs(16));
        assert_eq!(
            order.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(),
            ["much", "other", "again", "long"]
        );
    }

    #[test]
    fn the_gate_has_a_cell_for_each_promise_and_each_mode() {
        let cells = super::all(Path::new(env!("CARGO_MANIFEST_DIR"))).expect("all cells are right");
        let covered = |tag: &str| -> std::collections::BTreeSet<&String> {
            let tagged = cells.iter().filter(|cell| cell.tags.iter().any(|it| it == tag));
            tagged.flat_map(|cell| cell.promises.iter().chain([&cell.mode])).collect()
        };
        assert_eq!(covered("ci"), covered("soak"));
        let is_run = |cell: &Cell| cell.tags.iter().any(|tag| tag == "soak" || tag == "control");
        assert!(cells.iter().all(is_run), "no command runs a cell without one of these tags");
    }

    #[test]
    fn every_cell_can_be_read() {
        let cells = super::all(Path::new(env!("CARGO_MANIFEST_DIR"))).expect("all cells are right");
        assert!(cells.iter().any(|cell| cell.tags.iter().any(|tag| tag == "ci")));
        for cell in cells {
            assert!(!cell.about.is_empty(), "{} says nothing about itself", cell.name);
            assert!(cell.awaits.is_some() || !cell.terms.checks.is_empty(), "{} checks nothing", cell.name);
        }
    }
}
