//! Runs one cell: sets up network, nodes, clients and faults, and summarizes the result.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::broker::{Brokers, Kind, OWNER, Plan};
use crate::cell::Cell;
use crate::check::{self, Verdict};
use crate::history::{Client, Connection, History, Log, SECOND, What};
use crate::nemesis::{Field, Nemesis};
use crate::net::Network;
use crate::remotes::Remotes;
use crate::watch::Watchers;
use crate::workload::crowd::Crowd;
use crate::workload::{self, Phase, World, apps, beacons};

/// Timeout for convergence, at the start and at the end.
const AGREE_PATIENCE: Duration = Duration::from_secs(60);

/// Load without faults at the beginning.
const WARM_UP: Duration = Duration::from_secs(2);

/// Time without traffic after which the final drain is complete.
const QUIET: u64 = 2 * SECOND;

/// Timeout for the final drain.
const DRAIN_PATIENCE: Duration = Duration::from_secs(40);

/// Limit of the wait for redeliveries, in multiples of a cell's `redelivery_s`.
const REDELIVERY_ROUNDS: u32 = 3;

/// Timeout for the applications to get what they are owed. A late Will or a late close takes about 10 s.
const APPS_TIMEOUT: Duration = Duration::from_secs(25);

/// Timeout for a crowd to connect.
const CROWD_PATIENCE: Duration = Duration::from_secs(90);

/// Timeout for the final reads, and for clients to close.
const CLOSE_PATIENCE: Duration = Duration::from_secs(25);

/// The outcome of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    /// Everything held, or a cell that must fail did.
    Green,
    /// A promise was broken, or a cell that must fail did not.
    Red,
    /// The run had too little activity to be meaningful.
    Invalid,
}

/// The summary of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) cell: String,
    pub(crate) about: String,
    pub(crate) mode: String,
    pub(crate) promises: Vec<String>,
    pub(crate) seed: u64,
    pub(crate) command: String,
    pub(crate) outcome: Outcome,
    /// The reasons for an outcome other than green, or the expected failures of a control.
    pub(crate) why: Vec<String>,
    pub(crate) seconds: f64,
    pub(crate) fault_seconds: f64,
    pub(crate) published: u64,
    pub(crate) acked: u64,
    pub(crate) delivered: u64,
    pub(crate) faults: u64,
    /// Whether the run reached the end of its final drain.
    pub(crate) is_drained: bool,
    pub(crate) verdicts: Vec<Verdict>,
    pub(crate) files: PathBuf,
}

/// Runs a cell with its files in `directory`, which is kept. An error means that it could not be run.
pub(crate) fn run(cell: &Cell, seed: u64, directory: &Path) -> Result<Summary> {
    let began = Instant::now();
    fs::create_dir_all(directory)?;
    let log = perform(cell, seed, directory)?;
    let verdicts = check::judge(&log, &cell.terms);
    let mut summary = summarize(cell, seed, &log, verdicts);
    summary.seconds = began.elapsed().as_secs_f64();
    summary.files = directory.to_owned();
    crate::report::write(&summary, &log, directory)?;
    Ok(summary)
}

fn perform(cell: &Cell, seed: u64, directory: &Path) -> Result<Log> {
    take_descriptors()?;
    let network = Network::new(cell.nodes, cell.switch, seed)?;
    let run = seed ^ 0x6a65_7073;
    let (mut remotes, bridges) =
        cell.has_bridges().then(|| Remotes::start(cell, run, directory)).transpose()?.unzip();
    let plan = Plan {
        kind: cell.broker,
        nodes: cell.nodes,
        in_cluster: cell.in_cluster(),
        has_switch: cell.switch,
        has_disks: cell.disks,
        has_data_dir: cell.data_dir,
        copies: cell.copies,
        from_other: cell.from_other,
        bug: cell.bug.clone(),
        fakes_clock: cell.nemesis.iter().any(|spec| spec.kind.is_clock()),
        memory_mib: cell.memory_mib,
        has_users: 0 < cell.load.strangers,
        cluster_lines: cell.all_cluster_lines(),
        lines: cell.lines.clone() + bridges.as_deref().unwrap_or_default(),
    };
    let mut brokers = Brokers::start(plan, &network, directory)?;
    for node in 0..cell.nodes {
        brokers.wait_ready(node)?;
    }
    ensure!(brokers.wait_agreed(AGREE_PATIENCE)?, "the nodes do not agree at the beginning");

    brokers.warm_up()?;

    let history = Arc::new(History::new());
    history.note(What::Began { unix_ms: UNIX_EPOCH.elapsed()?.as_millis() });
    let watchers = Watchers::start(&history, &brokers, Duration::from_millis(cell.watch_ms))?;
    let (phase, phases) = watch::channel(Phase::Work);
    let world = World {
        history: Arc::clone(&history),
        run,
        seed,
        nodes: cell.nodes,
        phase: phases,
        user: (0 < cell.load.strangers).then_some(OWNER),
    };
    let clients = start_clients(cell, world)?;
    let crowd = Crowd::gather(&history, cell.nodes, cell.load.crowd)?;
    let went = go_through(cell, seed, &history, &network, &mut brokers, remotes.as_mut(), &phase);
    // Even after an error, close all clients and check the history so far.
    phase.send_replace(Phase::Over);
    join(clients)?;
    drop((watchers, crowd));
    if let Err(error) = went {
        history.note(What::Broken { why: format!("{error:#}") });
    }
    Ok(history.take())
}

/// The phases of a run.
fn go_through(
    cell: &Cell,
    seed: u64,
    history: &Arc<History>,
    network: &Network,
    brokers: &mut Brokers,
    mut remotes: Option<&mut Remotes>,
    phase: &watch::Sender<Phase>,
) -> Result<()> {
    let is_cluster = cell.in_cluster();
    std::thread::sleep(WARM_UP);
    wait_crowd(history, brokers)?;
    if cell.rolling {
        wait_subscribed(history, brokers)?;
    }
    let mut nemesis = Nemesis::new(cell, seed);
    let mut field = Field {
        history,
        network,
        brokers,
        nodes: cell.nodes,
        has_leader: cell.is_raft(),
        remotes: remotes.as_deref_mut(),
    };
    let is_enough = |faults: u32| {
        if cell.from_other {
            return u32::from(cell.nodes) <= faults;
        }
        let owed = || history.read(|log| check::bridges::fewest_owed(log, &cell.terms));
        cell.floor.faults <= u64::from(faults) && owed().is_some_and(|owed| cell.floor.acked <= owed)
    };
    field.order("begin")?;
    let began = Instant::now();
    let is_over = |faults: u32| {
        let has_reached_floor =
            || cell.floor.faults <= u64::from(faults) && cell.floor.acked <= history.read(acknowledged);
        cell.is_fault_phase_over(began.elapsed(), has_reached_floor)
    };
    nemesis.run(&mut field, is_over, is_enough)?;
    field.order("end")?;
    history.note(What::Calm);
    wait_crowd(history, brokers)?;
    if 0 < cell.load.looked_at() || cell.has_apps() {
        // The nodes' digests of retained messages rarely agree while clients write.
        phase.send_replace(Phase::Drain);
    }
    // The result is not needed here: a check reads convergence from the history.
    if is_cluster {
        brokers.wait_agreed(AGREE_PATIENCE)?;
    }
    std::thread::sleep(Duration::from_millis(500));
    phase.send_replace(Phase::Drain);
    wait_quiet(history, brokers)?;
    if let Some(remotes) = remotes {
        wait_bridged(cell, history, remotes)?;
    }
    wait_redelivered(cell, history, brokers)?;
    if cell.has_apps() {
        wait_apps(cell, history, brokers)?;
    }
    history.note(What::Drained);
    let looked_at = cell.load.looked_at();
    if 0 < looked_at {
        phase.send_replace(Phase::Look);
        let wanted = usize::from(cell.nodes) * looked_at;
        wait_looked(history, wanted, |what| matches!(what, What::Retained { .. }), brokers)?;
    }
    if cell.has_beacons() {
        phase.send_replace(Phase::Presence);
        wait_looked(
            history,
            beacons::looks(cell.nodes),
            |what| matches!(what, What::Presence { .. }),
            brokers,
        )?;
    }
    if brokers.kind() == Kind::Flockmq {
        // Let the watchers take a last sample while the clients are idle.
        std::thread::sleep(Duration::from_millis(1_200));
    }
    brokers.assert_own()
}

/// Clients live on one thread of their own.
fn start_clients(cell: &Cell, world: World) -> Result<JoinHandle<Result<()>>> {
    let load = cell.load.clone();
    let has_beacons = cell.has_beacons();
    let has_apps = cell.has_apps();
    let run = move || -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async move {
            let mut tasks = tokio::task::JoinSet::new();
            workload::crowd(&world, &load, &mut tasks)?;
            if has_beacons {
                tasks.spawn(beacons::run(world.clone()));
            }
            if has_apps {
                tasks.spawn(apps::run(world.clone()));
            }
            let mut phases = world.phase.clone();
            // An error means that the run was given up.
            let _ = phases.wait_for(|phase| *phase == Phase::Over).await;
            let closing = async { while tasks.join_next().await.is_some() {} };
            let closed = tokio::time::timeout(CLOSE_PATIENCE, closing).await;
            closed.context("some clients do not close")
        })
    };
    Ok(std::thread::Builder::new().name("clients".into()).spawn(run)?)
}

fn join(clients: JoinHandle<Result<()>>) -> Result<()> {
    match clients.join() {
        Ok(result) => result,
        Err(_) => anyhow::bail!("a client panicked"),
    }
}

/// Waits until the whole crowd is connected. A timeout is no error here: a check reads the result from the
/// history.
fn wait_crowd(history: &History, brokers: &mut Brokers) -> Result<()> {
    let deadline = Instant::now() + CROWD_PATIENCE;
    let is_whole = |log: &Log| {
        let crowds = log.events.iter().rev().filter_map(|event| match event.what {
            What::Crowd { connected, wanted } => Some(connected >= wanted),
            _ => None,
        });
        crowds.into_iter().next().unwrap_or(true)
    };
    while Instant::now() < deadline && !history.read(is_whole) {
        brokers.assert_own()?;
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Thousands of clients need as many descriptors, here and at the nodes, which get the same limit.
fn take_descriptors() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Waits until no message has come for a while, nobody waits for an acknowledgement, and every subscriber is connected.
fn wait_quiet(history: &History, brokers: &mut Brokers) -> Result<()> {
    let deadline = Instant::now() + DRAIN_PATIENCE;
    let began = history.now();
    while Instant::now() < deadline {
        brokers.assert_own()?;
        let last = history.read(|log| {
            let busy = |what: &What| {
                matches!(
                    what,
                    What::Delivered { .. }
                        | What::Acked { .. }
                        | What::Publish { .. }
                        | What::Connected { .. }
                )
            };
            log.events.iter().rev().find(|event| busy(&event.what)).map_or(0, |event| event.at)
        });
        let is_quiet = history.now().saturating_sub(last.max(began)) >= QUIET;
        if is_quiet && history.read(all_connected) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Waits until every subscriber is connected and has its SUBACK, which takes seconds in a new Raft cluster.
fn wait_subscribed(history: &History, brokers: &mut Brokers) -> Result<()> {
    let deadline = Instant::now() + AGREE_PATIENCE;
    while !history.read(all_subscribed) {
        ensure!(Instant::now() < deadline, "the clients cannot connect and subscribe");
        brokers.assert_own()?;
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Whether every client has connected once, and every client that subscribes has succeeded once.
fn all_subscribed(log: &Log) -> bool {
    let (mut begun, mut done) = (BTreeSet::new(), BTreeSet::new());
    for event in &log.events {
        match event.what {
            What::Connecting { client, .. } => begun.insert((client, "connect")),
            What::Connected { client, .. } => done.insert((client, "connect")),
            What::Subscribe { client, .. } => begun.insert((client, "subscribe")),
            What::Subscribed { client, granted: ..0x80, .. } => done.insert((client, "subscribe")),
            _ => false,
        };
    }
    begun == done
}

/// Waits while acknowledged messages are missing, until none of them has arrived for `redelivery_s`.
fn wait_redelivered(cell: &Cell, history: &History, brokers: &mut Brokers) -> Result<()> {
    let silence = Duration::from_secs(cell.redelivery_s);
    let deadline = Instant::now() + silence * REDELIVERY_ROUNDS;
    let (mut fewest, mut since) = (u64::MAX, Instant::now());
    while Instant::now() < deadline && since.elapsed() < silence {
        brokers.assert_own()?;
        // A copy, so that the clients do not wait for the check.
        let missing = check::lost(&history.read(Log::clone), &cell.terms);
        if missing == 0 {
            break;
        }
        if missing < fewest {
            (fewest, since) = (missing, Instant::now());
        }
        std::thread::sleep(Duration::from_secs(3));
    }
    Ok(())
}

/// Waits while the checks of the applications fail, since a Will or the close of a connection may still be to come.
fn wait_apps(cell: &Cell, history: &History, brokers: &mut Brokers) -> Result<()> {
    let deadline = Instant::now() + APPS_TIMEOUT;
    while Instant::now() < deadline {
        brokers.assert_own()?;
        // A copy, so that the clients do not wait for the check.
        let verdicts = check::apps::judge(&history.read(Log::clone), &cell.terms);
        if verdicts.iter().all(|verdict| verdict.violations == 0) {
            break;
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}

/// Reads the other ends of the bridges until nothing is missing, or nothing missing has arrived for `redelivery_s`.
fn wait_bridged(cell: &Cell, history: &History, remotes: &mut Remotes) -> Result<()> {
    let (mut fewest, mut since) = (u64::MAX, Instant::now());
    while 0 < fewest && since.elapsed().as_secs() <= cell.redelivery_s {
        std::thread::sleep(Duration::from_secs(5));
        remotes.order("read", history)?;
        let missing = history.read(|log| check::bridges::complete(log, &cell.terms).violations);
        if missing < fewest {
            (fewest, since) = (missing, Instant::now());
        }
    }
    Ok(())
}

/// Whether every subscriber with a persistent session is connected, so that its queue can drain.
fn all_connected(log: &Log) -> bool {
    let mut last: BTreeMap<Client, (Connection, bool)> = BTreeMap::new();
    let mut subscribers = BTreeSet::new();
    for event in &log.events {
        match event.what {
            What::Connecting { client, connection, clean: false, .. } => {
                last.insert(client, (connection, false));
            }
            What::Connected { client, connection, .. } => {
                last.entry(client).and_modify(|it| it.1 = it.0 == connection);
            }
            What::Closed { client, connection, .. } => {
                last.entry(client).and_modify(|it| it.1 &= it.0 != connection);
            }
            What::Subscribed { client, .. } => {
                subscribers.insert(client);
            }
            _ => {}
        }
    }
    last.iter().filter(|(client, _)| subscribers.contains(client)).all(|(_, (_, is_connected))| *is_connected)
}

/// Waits until all final reads of retained messages are recorded.
fn wait_looked(
    history: &History,
    wanted: usize,
    is_look: fn(&What) -> bool,
    brokers: &mut Brokers,
) -> Result<()> {
    let deadline = Instant::now() + 2 * CLOSE_PATIENCE;
    while Instant::now() < deadline {
        brokers.assert_own()?;
        let seen = history.read(|log| log.events.iter().rev().filter(|event| is_look(&event.what)).count());
        if seen >= wanted {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    anyhow::bail!("not every node could be looked at in the end")
}

/// Counts the publishes that a node has accepted.
fn acknowledged(log: &Log) -> u64 {
    let is_accepted = |what: &What| matches!(what, What::Acked { reason, .. } if *reason < 0x80);
    log.events.iter().filter(|event| is_accepted(&event.what)).count() as u64
}

fn summarize(cell: &Cell, seed: u64, log: &Log, verdicts: Vec<Verdict>) -> Summary {
    let count = |is: fn(&What) -> bool| log.events.iter().filter(|event| is(&event.what)).count() as u64;
    let acked = check::bridges::fewest_owed(log, &cell.terms).unwrap_or_else(|| acknowledged(log));
    let faults = count(|what| matches!(what, What::Fault { .. }));
    let mut why = Vec::new();
    for verdict in verdicts.iter().filter(|verdict| verdict.violations > 0) {
        let first = verdict.told.first().map_or("", String::as_str);
        why.push(format!("{}: {} violations, such as: {first}", verdict.check, verdict.violations));
    }
    let failed = |check: &str| verdicts.iter().any(|it| it.check == check && it.violations > 0);
    let is_whole = !failed("whole");
    let outcome = if cell.must_fail.is_empty() {
        if why.is_empty() { Outcome::Green } else { Outcome::Red }
    } else if is_whole && cell.must_fail.iter().any(|check| failed(check)) {
        Outcome::Green
    } else {
        why.push(format!("none of {} failed, and one had to", cell.must_fail.join(", ")));
        Outcome::Red
    };
    let mut outcome = outcome;
    let nothing: Vec<&str> = verdicts
        .iter()
        .filter(|it| it.check != "whole" && it.checked == 0)
        .map(|it| it.check.as_str())
        .collect();
    if is_whole && (acked < cell.floor.acked || faults < cell.floor.faults || !nothing.is_empty()) {
        why.push(format!(
            "below the floor: {acked} of {} acknowledged, {faults} of {} faults, nothing to look at for {nothing:?}",
            cell.floor.acked, cell.floor.faults
        ));
        if outcome == Outcome::Green || !cell.must_fail.is_empty() {
            outcome = Outcome::Invalid;
        }
    }
    let has_fixed_length = !cell.has_bridges() && !cell.from_other && !cell.is_in_gate();
    Summary {
        fault_seconds: if has_fixed_length { cell.seconds } else { log.calm() / SECOND } as f64,
        outcome,
        why,
        published: count(|what| matches!(what, What::Publish { dup: false, .. })),
        acked,
        delivered: count(|what| matches!(what, What::Delivered { .. } | What::Bridged { .. })),
        faults,
        is_drained: 0 < count(|what| *what == What::Drained),
        verdicts,
        ..not_run(cell, seed, Path::new(""), String::new())
    }
}

/// The summary of a run that produced no result.
pub(crate) fn not_run(cell: &Cell, seed: u64, directory: &Path, why: String) -> Summary {
    Summary {
        cell: cell.name.clone(),
        about: cell.about.clone(),
        mode: cell.mode.clone(),
        promises: cell.promises.clone(),
        seed,
        command: format!("jepsen/run cell {} --seed {seed}", cell.name),
        outcome: Outcome::Invalid,
        why: vec![why],
        seconds: 0.0,
        fault_seconds: cell.seconds as f64,
        published: 0,
        acked: 0,
        delivered: 0,
        faults: 0,
        is_drained: false,
        verdicts: Vec::new(),
        files: directory.to_owned(),
    }
}
