//! Runs FlockMQ's cluster on a simulated network, each run from a seed: the same seed, the same run.

mod air;
mod check;
mod client;
mod connection;
mod copies;
mod device;
mod entropy;
#[cfg(target_os = "linux")]
mod frozen_clock;
mod history;
mod host;
mod large;
mod line;
mod roamer;
mod stream;
mod users;
mod visit;
mod wiring;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser, ValueEnum as _};
use copies::{DAY_MS, LARGE_NODES, Mode};
use flockmq_mqtt::seeded_bugs::{self, BUGS};
use flockmq_runtime::net::clock;
use parking_lot::Mutex;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use world::Outcome;

/// Simulates clusters of three to five nodes under faults and checks their guarantees.
#[derive(Debug, Parser)]
#[command(name = "simulate")]
struct Arguments {
    /// Seeds to run: a range such as `0..200`, or one seed such as `17`.
    #[arg(long, default_value = "0..200", value_parser = seeds)]
    seeds: Range<u64>,
    /// Number of parallel runs.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Injects a bug to test the checks: no_incarnation, or a name from src/mqtt/seeded_bugs.rs.
    #[arg(long)]
    bug: Option<String>,
    /// Runs each seed twice and compares.
    #[arg(long)]
    twice: bool,
    /// Leaves out the seeds whose runs have no devices.
    #[arg(long)]
    devices: bool,
    /// Runs nodes with stores and standbys, which die with or without their disks.
    #[arg(long, conflicts_with = "devices")]
    copies: bool,
    /// Runs such nodes in Raft mode, with clients that compete for their identifiers.
    #[arg(long, conflicts_with_all = ["devices", "copies"])]
    raft: bool,
    /// Runs such nodes with a stream, and with readers that come late and move.
    #[arg(long, conflicts_with_all = ["devices", "nodes", "copies", "raft"])]
    streams: bool,
    /// Runs such nodes with queues that their standbys must keep on disk.
    #[arg(long, conflicts_with_all = ["devices", "nodes", "copies", "raft", "streams"])]
    long_queues: bool,
    /// Runs such nodes with the default settings, and cuts one of them off. Each Will must arrive once.
    #[arg(long, conflicts_with_all = ["devices", "copies", "raft", "streams", "long_queues", "one_fault"])]
    partitions: bool,
    /// Cuts the power of such nodes, after which one of them is late or has an empty disk.
    #[arg(
        long,
        conflicts_with_all = ["devices", "nodes", "copies", "raft", "streams", "long_queues", "partitions", "one_fault"]
    )]
    power_cuts: bool,
    /// Replaces three such nodes four times, by machines with new names and addresses.
    #[arg(
        long,
        conflicts_with_all = [
            "devices", "nodes", "copies", "raft", "streams", "long_queues", "partitions", "power_cuts", "quiet", "one_fault"
        ]
    )]
    replacements: bool,
    /// Runs such nodes with only a few clients, and one fault that is aimed at one rule.
    #[arg(
        long,
        conflicts_with_all = [
            "devices", "nodes", "copies", "raft", "streams", "long_queues", "partitions", "power_cuts", "one_fault"
        ]
    )]
    quiet: bool,
    /// Runs two to four such nodes with one fault and no exemption; with --raft in Raft mode.
    #[arg(long, conflicts_with_all = ["devices", "copies", "streams", "long_queues"])]
    one_fault: bool,
    /// Sets cluster.minority_wait, or in Raft mode isolated = "close". Most seeds then cut a node off from its peers.
    #[arg(long, requires = "one_fault")]
    cuts: bool,
    /// Refuses the dials that cannot be delivered, and sets cluster.fast_failover. Without --cuts, each seed kills a node.
    #[arg(long, requires = "one_fault")]
    refusals: bool,
    /// Gives every seed this fault.
    #[arg(long, requires = "one_fault")]
    fault: Option<copies::one_fault::Fault>,
    /// Shows node logs with this filter, such as `flockmq=debug`.
    #[arg(long)]
    log: Option<String>,
    /// Sets the number of nodes for --one-fault or --copies, from 6 to 32. Without those, runs one flock of this size
    /// without random faults, and shows the traffic per node.
    #[arg(long, value_parser = nodes)]
    nodes: Option<usize>,
    /// Counts the work of three nodes under a paced load, and compares it with this file of stored counts.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["copies", "raft", "one_fault", "nodes", "seeds"])]
    paced: Option<PathBuf>,
    /// Stores the counts instead.
    #[arg(long, requires = "paced")]
    store: bool,
    /// Runs one seed in this process.
    #[arg(long, hide = true)]
    one: bool,
    /// Continues after a failed run.
    #[arg(long)]
    keep_going: bool,
}

impl Arguments {
    /// The size of the flock whose traffic is to be shown. Exits if `--nodes` does not fit the other options.
    fn measured_nodes(&self) -> Option<usize> {
        let nodes = self.nodes?;
        let has_faults = self.one_fault || self.copies;
        let problem = if has_faults && !LARGE_NODES.contains(&nodes) {
            format!("with faults, --nodes takes {} to {}", LARGE_NODES.start(), LARGE_NODES.end())
        } else if !has_faults && (self.raft || self.twice || self.bug.is_some()) {
            "--nodes with --raft, --twice or --bug needs a run with faults, such as --one-fault".to_owned()
        } else {
            return (!has_faults).then_some(nodes);
        };
        Self::command().error(ErrorKind::ArgumentConflict, problem).exit()
    }
}

/// The clock of the run, for log lines.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        // Simulated time is available only inside a host. Its wall clock starts at midnight.
        match turmoil::sim_elapsed() {
            Some(_) => write!(writer, "{:9.3}", (clock::unix_ms() % DAY_MS) as f64 / 1e3),
            None => Ok(()),
        }
    }
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("{text:?}: {error}"));
    match text.split_once("..") {
        Some((from, to)) => Ok(number(from)?..number(to)?),
        None => number(text).map(|seed| seed..seed + 1),
    }
}

fn nodes(text: &str) -> Result<usize, String> {
    let count = text.parse::<usize>().map_err(|error| error.to_string())?;
    if count < large::NODES_MIN { Err(format!("at least {}", large::NODES_MIN)) } else { Ok(count) }
}

/// Runs a seed in a process of its own: libraries keep counters that would carry over from one run to the next.
fn run(seed: u64, arguments: &Arguments) -> Result<Outcome, String> {
    let (log, bug) = (arguments.log.as_deref(), arguments.bug.as_deref());
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = Command::new(program);
    command.args(["--one", "--seeds", &seed.to_string()]).stderr(Stdio::inherit());
    command.args(log.into_iter().flat_map(|filter| ["--log", filter]));
    command.args(bug.into_iter().flat_map(|bug| ["--bug", bug]));
    command.args(arguments.copies.then_some("--copies"));
    command.args(arguments.raft.then_some("--raft"));
    command.args(arguments.streams.then_some("--streams"));
    command.args(arguments.long_queues.then_some("--long-queues"));
    command.args(arguments.partitions.then_some("--partitions"));
    command.args(arguments.power_cuts.then_some("--power-cuts"));
    command.args(arguments.replacements.then_some("--replacements"));
    command.args(arguments.quiet.then_some("--quiet"));
    command.args(arguments.one_fault.then_some("--one-fault"));
    command.args(arguments.cuts.then_some("--cuts"));
    command.args(arguments.refusals.then_some("--refusals"));
    command.args(arguments.nodes.map(|nodes| format!("--nodes={nodes}")));
    if let Some(fault) = arguments.fault.and_then(|fault| fault.to_possible_value()) {
        command.args(["--fault", fault.get_name()]);
    }
    let output = command.output().map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout);
    let Some(line) = text.lines().last().filter(|_| output.status.success()) else {
        let is_explained = output.status.code() == Some(1);
        return Err(if is_explained {
            text.trim().to_owned()
        } else {
            format!("seed {seed}: {}", output.status)
        });
    };
    serde_json::from_str(line).map_err(|error| format!("seed {seed}: {error}: {text}"))
}

/// Runs one seed in this process and prints the outcome.
fn run_here(seed: u64, arguments: &Arguments) -> ExitCode {
    let Arguments {
        copies,
        raft,
        streams,
        long_queues,
        partitions,
        power_cuts,
        replacements,
        quiet,
        one_fault,
        cuts,
        refusals,
        fault,
        nodes,
        ..
    } = *arguments;
    let bug = arguments.bug.as_deref();
    let has_incarnations = bug != Some("no_incarnation");
    if let Some(name) = bug.filter(|_| has_incarnations) {
        let Some((bug, _)) = BUGS.iter().find(|(_, known)| *known == name) else {
            println!("there is no bug {name:?}");
            return ExitCode::FAILURE;
        };
        seeded_bugs::put_in(*bug);
    }
    let outcome = run_fresh(seed, move || match () {
        () if one_fault => {
            let variant = copies::one_fault::Variant {
                is_raft: raft,
                has_cuts: cuts,
                has_refusals: refusals,
                fault,
                nodes,
            };
            copies::one_fault::run(seed, variant)
        }
        () if copies => copies::run(seed, Mode::Copies, nodes),
        () if partitions => copies::run(seed, Mode::Partitions, nodes),
        () if power_cuts => copies::power_cuts::run(seed),
        () if replacements => copies::replacements::run(seed),
        () if quiet => copies::quiet::run(seed),
        () if streams => copies::run(seed, Mode::Streams, None),
        () if long_queues => copies::run(seed, Mode::LongQueues, None),
        () if raft => copies::raft::run(seed),
        () => world::run(seed, has_incarnations),
    });
    let line = outcome.and_then(|outcome| serde_json::to_string(&outcome).map_err(|it| it.to_string()));
    end(line.map(|line| println!("{line}")))
}

/// Runs in a thread of its own, so that nothing before it has used up any of its randomness.
fn run_fresh<T: Send + 'static>(
    seed: u64,
    run: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    #[expect(clippy::disallowed_methods, reason = "a program without a node's tasks")]
    let run = std::thread::spawn(run).join();
    run.unwrap_or_else(|_| Err(format!("seed {seed}: panicked")))
}

/// Prints the problem, if there is one.
fn end(outcome: Result<(), String>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            println!("{problem}");
            ExitCode::FAILURE
        }
    }
}

/// All runs together.
#[derive(Default)]
struct Total {
    runs: u64,
    /// The sum of the runs' fingerprints, to compare two machines.
    fingerprint: u64,
    messages: usize,
    deliveries: usize,
    promised: usize,
    faults: BTreeMap<String, u64>,
    simulated: Duration,
    healed_in: Vec<Duration>,
    failures: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(filter) = &arguments.log {
        tracing_subscriber::fmt()
            // The spans of turmoil name the node.
            .with_env_filter(format!("turmoil::sim=info,{filter}"))
            .with_ansi(false)
            .with_writer(std::io::stderr)
            .with_timer(SimulatedTime)
            .init();
    }
    if arguments.one {
        return run_here(arguments.seeds.start, &arguments);
    }
    if let Some(file) = arguments.paced {
        return end(run_fresh(0, move || copies::paced::run(&file, arguments.store)));
    }
    if let Some(nodes) = arguments.measured_nodes() {
        let seed = arguments.seeds.start;
        return end(run_fresh(seed, move || large::run(seed, nodes)));
    }
    // This clock is read from the kernel directly, so it is not frozen.
    let start = clock::since_boot();
    let next = AtomicU64::new(arguments.seeds.start);
    let total = Mutex::new(Total::default());
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let is_over = !arguments.keep_going && !total.lock().failures.is_empty();
                    if seed >= arguments.seeds.end || is_over {
                        return;
                    }
                    if arguments.devices && !world::has_devices(seed) {
                        continue;
                    }
                    let outcome = run(seed, &arguments).and_then(|outcome| {
                        match arguments.twice.then(|| run(seed, &arguments)) {
                            Some(Ok(again)) if again != outcome => {
                                Err(format!("seed {seed}: two runs differ"))
                            }
                            Some(Err(problem)) => Err(format!("the second time: {problem}")),
                            _ => Ok(outcome),
                        }
                    });
                    total.lock().add(outcome);
                }
            });
        }
    });
    total.into_inner().report(clock::since_boot() - start)
}

impl Total {
    fn add(&mut self, outcome: Result<Outcome, String>) {
        self.runs += 1;
        match outcome {
            Ok(outcome) => {
                self.fingerprint = self.fingerprint.wrapping_add(outcome.fingerprint);
                self.messages += outcome.messages;
                self.deliveries += outcome.deliveries;
                self.promised += outcome.promised;
                for (fault, times) in outcome.faults {
                    *self.faults.entry(fault).or_default() += times;
                }
                self.simulated += outcome.simulated;
                self.healed_in.push(outcome.healed_in);
            }
            Err(problem) => {
                println!("FAILED {problem}");
                self.failures.push(problem);
            }
        }
        if self.runs.is_multiple_of(100) {
            println!("{} runs, {} failed", self.runs, self.failures.len());
        }
    }

    fn report(mut self, took: Duration) -> ExitCode {
        self.healed_in.sort_unstable();
        let at = |part: usize| {
            let last = self.healed_in.len().saturating_sub(1);
            self.healed_in.get(last * part / 100).copied().unwrap_or_default()
        };
        println!(
            "{} runs, {} failed: {:.0} simulated seconds in {:.0} s, {} faults, {} messages, {} deliveries, {} promised \
             copies; healed in {:?} (median), {:?} (99 of 100), {:?} (longest)",
            self.runs,
            self.failures.len(),
            self.simulated.as_secs_f64(),
            took.as_secs_f64(),
            self.faults.values().sum::<u64>(),
            self.messages,
            self.deliveries,
            self.promised,
            at(50),
            at(99),
            at(100),
        );
        let faults: Vec<String> =
            self.faults.iter().map(|(fault, times)| format!("{fault} {times}")).collect();
        println!("faults: {}", faults.join(", "));
        println!("fingerprint: {:016x}", self.fingerprint);
        if self.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}
