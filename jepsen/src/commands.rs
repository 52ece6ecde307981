//! The command line: `list`, `cell`, `ci`, `all`, `single-faults`, `controls`, `soak`, `report`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::cell::{self, Cell};
use crate::chance::Chance;
use crate::comparison::{self, Plan};
use crate::needs;
use crate::net;
use crate::report;
use crate::run::{self, Outcome, Summary};
use crate::workload;

const USAGE: &str = "\
usage: jepsen/run COMMAND
  list                                 cells, what they are about, and what is still missing for some
  cell NAME [--seed S] [--seconds T]   one cell
  ci [--seed S]                        the cells of the gate: at least one for each promise
  all [--minutes M] [--seed S]         every cell once, or as many as fit
  single-faults [--seed S]             every cell that checks the promise to ordinary applications, in both modes
  controls [--seed S]                  what has to fail: another broker under faults, bugs that are put in
  soak --hours H [--seed S] [PREFIX]   all cells, or those whose names begin so, again and again with new seeds
  report [--minutes M] [SYSTEM...]     one workload and the same faults for FlockMQ and other brokers, as a table
options: --jobs N (runs at the same time, 2 unless given), --rate F (publishers send F times as much as the cells say),
--out DIR (where files go), --keep (the history of a green run, too),
--part I/N (of `all` and `controls`, only the I-th of N parts of similar length),
--idle-lock FILE (before an invalid cell is run again, wait until no other process has a lock on this file)";

/// Time that a cell takes beside its faults: start, agreement, drain, checks.
const AROUND: Duration = Duration::from_secs(16);

/// Time limit of `ci`, `all` and `controls` without `--minutes`, which no machine should reach.
const MINUTES_MAX: f64 = 600.0;

/// Minimum time for cells that are run again, even after `--minutes` have passed.
const AGAIN: Duration = Duration::from_secs(300);

/// The command-line options.
#[derive(Clone)]
struct Options {
    seed: u64,
    seconds: Option<u64>,
    minutes: Option<f64>,
    hours: f64,
    /// Number of parallel runs.
    jobs: usize,
    /// Multiplier for the publish rates of the cells.
    rate: u32,
    /// The part of the cells to run, counted from 1, and the number of parts.
    part: (u64, u64),
    out: PathBuf,
    /// A file that other work on this machine keeps locked until it has ended.
    idle_lock: Option<PathBuf>,
    names: Vec<String>,
}

/// Executes the command line. Returns whether all runs passed.
pub(crate) fn run(arguments: &[String]) -> Result<bool> {
    let Some((command, rest)) = arguments.split_first() else { bail!("{USAGE}") };
    if command == "idle" {
        // Internal command: a worker process of a crowd.
        return workload::crowd::idle(rest);
    }
    let home = needs::home();
    let options = options(rest, &home)?;
    let cells = cell::all(&home)?;
    match command.as_str() {
        "list" => {
            list(&cells);
            Ok(true)
        }
        "cell" => one(&named(cells, &home, &options)?, &options),
        "ci" => several(&cells, &options, cell::GATE_TAG),
        "all" => several(&cells, &options, "soak"),
        "single-faults" => {
            let with_apps: Vec<Cell> = cells.into_iter().filter(Cell::has_apps).collect();
            several(&with_apps, &options, "soak")
        }
        "controls" => several(&cells, &options, "control"),
        "soak" => soak(&cells, &options),
        "report" => compare(&Plan::read(&home)?, &options),
        // One run in a process of its own, so that its namespace is its own: see `apart`.
        "apart" => apart_here(named(cells, &home, &options)?, &options),
        _ => bail!("{USAGE}"),
    }
}

fn options(arguments: &[String], home: &Path) -> Result<Options> {
    let mut options = Options {
        seed: 1,
        seconds: None,
        minutes: None,
        hours: 1.0,
        jobs: 2,
        rate: 1,
        part: (1, 1),
        out: home.join("target/runs"),
        idle_lock: None,
        names: Vec::new(),
    };
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        if argument == "--keep" {
            // Passed on to the processes of single runs.
            options.names.push(argument.clone());
            continue;
        }
        if !argument.starts_with("--") {
            options.names.push(argument.clone());
            continue;
        }
        let value = rest.next().with_context(|| format!("{argument} needs a value\n{USAGE}"))?;
        match argument.as_str() {
            "--seed" => options.seed = value.parse().context("--seed")?,
            "--seconds" => options.seconds = Some(value.parse().context("--seconds")?),
            "--minutes" => options.minutes = Some(value.parse().context("--minutes")?),
            "--hours" => options.hours = value.parse().context("--hours")?,
            "--jobs" => options.jobs = value.parse().context("--jobs")?,
            "--rate" => options.rate = value.parse().context("--rate")?,
            "--part" => options.part = part(value).context("--part takes a fraction such as 2/5")?,
            "--out" => options.out = value.into(),
            "--idle-lock" => options.idle_lock = Some(value.into()),
            _ => bail!("{argument} is not known\n{USAGE}"),
        }
    }
    Ok(options)
}

fn part(text: &str) -> Option<(u64, u64)> {
    let (part, parts) = text.split_once('/')?;
    Some((part.parse().ok()?, parts.parse().ok()?)).filter(|(part, parts)| (1..=*parts).contains(part))
}

fn list(cells: &[Cell]) {
    for cell in cells {
        let awaits = cell.awaits.as_ref().map_or_else(String::new, |it| format!(" [waits for: {it}]"));
        println!("{:28} {:14} {}{awaits}", cell.name, cell.tags.join(","), cell.about);
    }
}

/// The cell that the command line names. The rows of the report count as cells.
fn named(cells: Vec<Cell>, home: &Path, options: &Options) -> Result<Cell> {
    let name = options.names.iter().find(|name| !name.starts_with("--")).context("which cell?")?;
    let rows = Plan::read(home)?.rows()?.into_iter().map(|row| row.cell).collect::<Vec<_>>();
    cells.into_iter().chain(rows).find(|cell| cell.name == *name).with_context(|| format!("no cell {name:?}"))
}

fn one(cell: &Cell, options: &Options) -> Result<bool> {
    if let (_, notes) = runnable(vec![cell])
        && let Some(note) = notes.first()
    {
        bail!("{note}");
    }
    net::available().context("network namespaces cannot be made here")?;
    let summary = apart(cell, options.seed, options)?;
    tell(&summary);
    Ok(summary.outcome == Outcome::Green)
}

fn several(cells: &[Cell], options: &Options, tag: &str) -> Result<bool> {
    let chosen: Vec<&Cell> = cells.iter().filter(|cell| cell.tags.iter().any(|it| it == tag)).collect();
    let chosen = cell::part(chosen, options.part, AROUND);
    ensure!(!chosen.is_empty(), "no cell of this part has the tag {tag:?}");
    if let Err(error) = net::available() {
        skipped(&format!("ALL {} CELLS: network namespaces cannot be made here: {error:#}", chosen.len()));
        return Ok(true);
    }
    let (began, count) = (Instant::now(), chosen.len());
    let minutes = options.minutes.unwrap_or(MINUTES_MAX);
    let end = began + Duration::try_from_secs_f64(minutes * 60.0).context("--minutes")?;
    let (chosen, mut notes): (Vec<&Cell>, Vec<String>) = runnable(chosen);
    let chosen = cell::most_telling_first(chosen, AROUND);
    let mut done = side_by_side(chosen.iter().map(|cell| (*cell, options.seed)), end, options)?;
    run_invalid_again(&mut done, &chosen, end, options)?;
    notes.extend(done.skipped.iter().map(|cell| format!("{cell}: no time left of {minutes} minutes")));
    for note in &notes {
        skipped(note);
    }
    total(&done.summaries, began.elapsed());
    if !notes.is_empty() {
        skipped(&format!("{} OF {count} CELLS, which are named above", notes.len()));
    }
    // Repeated at the end, where a shortened log still shows them.
    done.summaries.iter().filter(|summary| summary.outcome != Outcome::Green).for_each(tell);
    finish(&format!("cells with the tag {tag}, seed {}", options.seed), &done.summaries, &notes, options)?;
    Ok(done.all_green())
}

/// Returns the cells that can run on this machine, and a reason for each of the others.
fn runnable(cells: Vec<&Cell>) -> (Vec<&Cell>, Vec<String>) {
    let (mut can, mut notes) = (Vec::new(), Vec::new());
    for cell in cells {
        let awaits = cell.awaits.as_ref().map(|awaits| format!("it waits for {awaits}"));
        match awaits.or_else(|| needs::missing(cell)) {
            Some(why) => notes.push(format!("{}: {why}", cell.name)),
            None => can.push(cell),
        }
    }
    (can, notes)
}

/// The results of several runs.
#[derive(Default)]
struct Done {
    summaries: Vec<Summary>,
    /// Cells that would not have ended in time.
    skipped: Vec<String>,
}

impl Done {
    fn all_green(&self) -> bool {
        !self.summaries.is_empty() && self.summaries.iter().all(|it| it.outcome == Outcome::Green)
    }
}

/// Runs cells with their seeds, some at the same time, each in a network of its own, as long as they end in time.
fn side_by_side<'a>(
    runs: impl Iterator<Item = (&'a Cell, u64)> + Send,
    end: Instant,
    options: &Options,
) -> Result<Done> {
    let (runs, done) = (Mutex::new(runs), Mutex::new(Done::default()));
    let work = || -> Result<()> {
        loop {
            let next = runs.lock().ok().and_then(|mut runs| runs.next());
            let Some((cell, seed)) = next else { return Ok(()) };
            let seconds = options.seconds.unwrap_or(cell.seconds);
            if Instant::now() + Duration::from_secs(seconds) + AROUND > end {
                let mut done = done.lock().map_err(|_| anyhow!("a run panicked"))?;
                done.skipped.push(cell.name.clone());
                continue;
            }
            let summary = apart(cell, seed, options)?;
            let mut done = done.lock().map_err(|_| anyhow!("a run panicked"))?;
            tell(&summary);
            done.summaries.push(summary);
        }
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| anyhow!("a run panicked"))?)
    })?;
    done.into_inner().map_err(|_| anyhow!("a run panicked"))
}

/// Reruns invalid cells one at a time: the machine may have been too slow to run them in parallel.
fn run_invalid_again(done: &mut Done, cells: &[&Cell], end: Instant, options: &Options) -> Result<()> {
    let (invalid, others): (Vec<Summary>, Vec<Summary>) =
        std::mem::take(&mut done.summaries).into_iter().partition(|it| it.outcome == Outcome::Invalid);
    if let Some(path) = &options.idle_lock
        && !invalid.is_empty()
    {
        let lock = fs::File::create(path).and_then(|file| file.lock());
        lock.with_context(|| format!("cannot lock {}", path.display()))?;
    }
    let end = end.max(Instant::now() + AGAIN);
    let again = cells.iter().filter(|cell| invalid.iter().any(|it| it.cell == cell.name));
    let alone = Options { jobs: 1, ..options.clone() };
    let second = side_by_side(again.map(|cell| (*cell, options.seed)), end, &alone)?;
    let had_no_time = invalid.into_iter().filter(|it| second.skipped.contains(&it.cell));
    done.summaries = others.into_iter().chain(had_no_time).chain(second.summaries).collect();
    Ok(())
}

fn soak(cells: &[Cell], options: &Options) -> Result<bool> {
    net::available().context("network namespaces cannot be made here")?;
    let began = Instant::now();
    let end = began + Duration::from_secs_f64(options.hours * 3_600.0);
    let prefix = options.names.iter().find(|name| !name.starts_with("--")).map_or("", String::as_str);
    let is_meant =
        |cell: &&Cell| cell.must_fail.is_empty() && cell.bug.is_none() && cell.name.starts_with(prefix);
    let (mut chosen, notes) = runnable(cells.iter().filter(is_meant).collect());
    notes.iter().for_each(|note| skipped(note));
    ensure!(!chosen.is_empty(), "no cell that can run begins with {prefix:?}");
    let mut chance = Chance::new(options.seed, "soak");
    let (mut done, mut seed) = (Done::default(), options.seed);
    while done.skipped.is_empty() {
        chance.shuffle(&mut chosen);
        let round = side_by_side(chosen.iter().map(|cell| (*cell, seed)), end, options)?;
        for summary in round.summaries.iter().filter(|it| it.outcome == Outcome::Green) {
            // Thousands of green runs would fill the disk.
            fs::remove_dir_all(&summary.files)?;
        }
        done.summaries.extend(round.summaries);
        done.skipped = round.skipped;
        seed += 1;
        finish(&format!("soak, seeds from {}", options.seed), &done.summaries, &[], options)?;
    }
    total(&done.summaries, began.elapsed());
    Ok(done.all_green())
}

/// Runs the rows of the report and writes its page. Returns whether FlockMQ kept its promises and every seeded bug
/// was seen.
fn compare(plan: &Plan, options: &Options) -> Result<bool> {
    net::available().context("network namespaces cannot be made here")?;
    let minutes = options.minutes.unwrap_or(comparison::MINUTES);
    // The last runs may drain for some minutes beyond the limit.
    ensure!(
        0.0 < minutes && minutes <= 50.0,
        "--minutes: at most 50, so that the report ends within an hour"
    );
    let limit = Duration::from_secs_f64(minutes * 60.0);
    let end = Instant::now() + limit;
    let systems: Vec<&str> = options.names.iter().map(String::as_str).filter(|it| *it != "--keep").collect();
    let (rows, notes) = plan.runnable(&systems)?;
    notes.iter().for_each(|note| skipped(note));
    let lanes = comparison::lanes(&rows);
    let seconds = options.seconds.unwrap_or_else(|| comparison::seconds(&lanes, limit));
    let alone = Options { jobs: 1, seconds: Some(seconds), ..options.clone() };
    let run = |lane: &Vec<&Cell>| side_by_side(lane.iter().map(|cell| (*cell, options.seed)), end, &alone);
    let done: Vec<Done> = std::thread::scope(|scope| {
        let threads: Vec<_> = lanes.iter().map(|lane| scope.spawn(|| run(lane))).collect();
        threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a run panicked"))?).collect::<Result<_>>()
    })?;
    let summaries: Vec<Summary> = done.into_iter().flat_map(|done| done.summaries).collect();
    finish(&format!("report, seed {}", options.seed), &summaries, &notes, options)?;
    let page = comparison::page(&rows, &summaries, &notes, seconds, options.seed);
    let path = options.out.join("report.md");
    fs::write(&path, &page)?;
    println!("\n{page}\nreport: {}", path.display());
    Ok(comparison::holds(&rows, &summaries))
}

/// Runs a cell in a process of its own: a thread that has moved into a namespace stays there.
fn apart(cell: &Cell, seed: u64, options: &Options) -> Result<Summary> {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let directory = options.out.join(format!("{time}-{}-{seed}", cell.name));
    let mut command = Command::new(std::env::current_exe()?);
    if cell.disks {
        // Use a private mount namespace: a mount inherited by another run's processes could not be released.
        command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private"]).arg(std::env::current_exe()?);
    }
    command.args(["apart", &cell.name, "--seed", &seed.to_string(), "--out"]).arg(&directory);
    if let Some(seconds) = options.seconds {
        command.args(["--seconds", &seconds.to_string()]);
    }
    command.args(["--rate", &options.rate.to_string()]);
    if options.names.iter().any(|name| name == "--keep") {
        command.env("JEPSEN_KEEP", "1");
    }
    let status = command.status()?;
    let mut summary: Summary = match fs::read(directory.join("summary.json")) {
        Ok(summary) => serde_json::from_slice(&summary)?,
        // The child has printed its error. The other cells can still run.
        Err(_) => run::not_run(cell, seed, &directory, format!("could not be run: {status}")),
    };
    if let Some(seconds) = options.seconds {
        summary.command += &format!(" --seconds {seconds}");
    }
    if options.rate != 1 {
        summary.command += &format!(" --rate {}", options.rate);
    }
    if summary.outcome == Outcome::Green && options.names.iter().all(|name| name != "--keep") {
        remove_data(&directory)?;
    }
    Ok(summary)
}

/// Deletes the nodes' data directories, which are useful only after a failure.
fn remove_data(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn apart_here(mut cell: Cell, options: &Options) -> Result<bool> {
    if let Some(seconds) = options.seconds {
        cell.set_seconds(seconds);
    }
    if !cell.load.is_exact {
        cell.load.rate *= options.rate;
    }
    let summary = run::run(&cell, options.seed, &options.out)?;
    Ok(summary.outcome == Outcome::Green)
}

fn tell(summary: &Summary) {
    let mark = match summary.outcome {
        Outcome::Green => "green",
        Outcome::Red => "RED",
        Outcome::Invalid => "INVALID",
    };
    println!("{} --seed {}: {}", summary.cell, summary.seed, summary.about);
    println!(
        "  {mark}: {} acknowledged, {} delivered, {} faults, {:.0} s",
        summary.acked, summary.delivered, summary.faults, summary.seconds
    );
    for verdict in &summary.verdicts {
        let figures: Vec<String> =
            verdict.figures.iter().map(|(name, value)| format!("{name} {value}")).collect();
        let (check, checked, violations) = (&verdict.check, verdict.checked, verdict.violations);
        println!("    {check:5} {checked:8} looked at, {violations} violations; {}", figures.join(", "));
    }
    for why in &summary.why {
        println!("    {why}");
    }
    if summary.outcome != Outcome::Green {
        println!("    again: {}\n    files: {}", summary.command, summary.files.display());
    }
}

fn skipped(what: &str) {
    println!("SKIPPED {what}");
}

fn total(summaries: &[Summary], time: Duration) {
    let sum = |of: fn(&Summary) -> u64| summaries.iter().map(of).sum::<u64>();
    let count = |outcome| summaries.iter().filter(|it| it.outcome == outcome).count();
    let checked: u64 =
        summaries.iter().flat_map(|it| &it.verdicts).filter(|it| it.check == "C1").map(|it| it.checked).sum();
    println!(
        "{} cells in {:.0} s: {} green, {} red, {} invalid; {:.1} min of faults, {} faults, {} acknowledged, {} delivered, \
         {checked} promised deliveries",
        summaries.len(),
        time.as_secs_f64(),
        count(Outcome::Green),
        count(Outcome::Red),
        count(Outcome::Invalid),
        summaries.iter().map(|it| it.fault_seconds).sum::<f64>() / 60.0,
        sum(|it| it.faults),
        sum(|it| it.acked),
        sum(|it| it.delivered),
    );
}

/// Writes the page and the JSON of all runs.
fn finish(title: &str, summaries: &[Summary], notes: &[String], options: &Options) -> Result<()> {
    fs::create_dir_all(&options.out)?;
    fs::write(options.out.join("index.html"), report::overview(title, summaries, notes))?;
    fs::write(options.out.join("index.json"), serde_json::to_vec_pretty(summaries)?)?;
    println!("report: {}", options.out.join("index.html").display());
    Ok(())
}
