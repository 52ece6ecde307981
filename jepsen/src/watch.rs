//! Watchers poll the nodes throughout a run: peer states, drop counters, resource use, and whether each node
//! is still the process that was started.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::broker::{self, Brokers, Counted, Kind, Lives};
use crate::cpu_wait::CpuWait;
use crate::history::{History, MS, Node, What};

/// The start of the log message with which a sealed node announces its restart.
const RENEWAL: &str = "this node is restarting because it was fenced";

/// Minimum stall of the harness that is recorded.
const STALL_MIN: Duration = Duration::from_millis(150);

/// Window over which CPU wait time is summed. Equals the time limit for convergence.
const PRESSURE_OVER: Duration = Duration::from_secs(3);

/// The watcher threads, stopped on drop.
#[derive(Debug)]
pub(crate) struct Watchers {
    over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Watchers {
    /// Starts one watcher per FlockMQ node, which polls after each `pause`, and one for the harness itself.
    pub(crate) fn start(history: &Arc<History>, brokers: &Brokers, pause: Duration) -> std::io::Result<Self> {
        let mut watchers = Self { over: Arc::default(), threads: Vec::new() };
        let lives = brokers.lives();
        let nodes = if brokers.kind() == Kind::Flockmq { lives.len() } else { 0 };
        for node in 0..nodes {
            let (history, lives) = (Arc::clone(history), Arc::clone(&lives));
            let watcher = Watcher::new(history, node as Node, nodes, brokers.log(node as Node));
            watchers.spawn(format!("watch n{}", node + 1), move |over| {
                watcher.run(&lives[node], pause, over);
            })?;
        }
        let history = Arc::clone(history);
        watchers.spawn("watch here".to_owned(), move |over| watch_here(&history, &lives, over))?;
        Ok(watchers)
    }

    fn spawn(&mut self, name: String, run: impl FnOnce(&AtomicBool) + Send + 'static) -> std::io::Result<()> {
        let over = Arc::clone(&self.over);
        self.threads.push(std::thread::Builder::new().name(name).spawn(move || run(&over))?);
        Ok(())
    }
}

impl Drop for Watchers {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

fn watch_here(history: &History, lives: &[Lives], over: &AtomicBool) {
    let pause = Duration::from_millis(20);
    let read_waits = || CpuWait::read(lives.iter().map(|node| node.now().1).chain([std::process::id()]));
    let mut window_began = Instant::now();
    let mut earlier_waits = read_waits();
    let mut longest = STALL_MIN;
    while !over.load(Ordering::Relaxed) {
        let before = Instant::now();
        std::thread::sleep(pause);
        let mut stall = before.elapsed().saturating_sub(pause);
        if window_began.elapsed() >= PRESSURE_OVER {
            let waits = read_waits();
            stall = stall.max(waits.since(&earlier_waits));
            window_began = Instant::now();
            earlier_waits = waits;
        }
        if stall > longest {
            longest = stall;
            history.note(What::Stalled { time: stall.as_millis() as u64 * MS });
        }
    }
}

struct Watcher {
    history: Arc<History>,
    node: Node,
    nodes: usize,
    /// The node's start count, and the incarnation first seen for that start.
    known: Option<(u32, u64)>,
    views: BTreeMap<Node, String>,
    agrees: Option<bool>,
    counted: Counted,
    rounds: u32,
    log: PathBuf,
    /// Restarts in the log that have explained a new incarnation.
    renewals: usize,
}

impl Watcher {
    fn new(history: Arc<History>, node: Node, nodes: usize, log: PathBuf) -> Self {
        let (views, counted) = (BTreeMap::new(), Counted::default());
        Self { history, node, nodes, known: None, views, agrees: None, counted, rounds: 0, log, renewals: 0 }
    }

    fn run(mut self, lives: &Lives, pause: Duration, over: &AtomicBool) {
        while !over.load(Ordering::Relaxed) {
            let (life, pid) = lives.now();
            if pid != 0 {
                self.look(life, pid, lives);
            } else {
                self.on_agrees(false);
            }
            std::thread::sleep(pause);
        }
    }

    fn look(&mut self, life: u32, pid: u32, lives: &Lives) {
        let status = broker::status(self.node);
        // An answer counts only when the same process was there before and after it.
        if lives.now() != (life, pid) {
            return;
        }
        match status {
            Ok(status) => self.on_status(life, &status),
            Err(error) => {
                self.on_agrees(false);
                if error.kind() == std::io::ErrorKind::InvalidData {
                    let why = format!("n{} does not say how its cluster is: {error}", self.node + 1);
                    self.history.note(What::Broken { why });
                }
            }
        }
        self.rounds += 1;
        if self.rounds.is_multiple_of(4)
            && let Ok(counted) = broker::counted(self.node)
            && lives.now() == (life, pid)
        {
            self.on_counted(counted);
        }
        if self.rounds.is_multiple_of(10) {
            self.on_resources(pid);
        }
    }

    fn on_status(&mut self, life: u32, status: &broker::Status) {
        let own = status.nodes.iter().find(|peer| peer.is_self);
        let is_expected = own.is_some_and(|own| broker::number(&own.name) == Some(self.node));
        let incarnation = own.map_or(0, |own| own.incarnation);
        let known = *self.known.insert(match self.known {
            Some((of, incarnation)) if of == life => (of, incarnation),
            _ => (life, incarnation),
        });
        if is_expected && known.1 < incarnation && self.take_renewal() {
            self.known = Some((life, incarnation));
            self.history.note(What::Renewed { node: self.node });
        } else if !is_expected || known.1 != incarnation {
            let why = format!("who answers for n{} is not the process that was started", self.node + 1);
            self.history.note(What::Broken { why });
        }
        self.on_agrees(status.agrees_on_routes(self.nodes));
        for peer in status.nodes.iter().filter(|peer| !peer.is_self) {
            let Some(number) = broker::number(&peer.name) else { continue };
            if self.views.get(&number) != Some(&peer.state) {
                self.views.insert(number, peer.state.clone());
                let state = peer.state.clone();
                self.history.note(What::View { node: self.node, peer: number, state });
            }
        }
    }

    /// Whether the node has logged another restart after a seal since the last call.
    fn take_renewal(&mut self) -> bool {
        let log = fs::read(&self.log).unwrap_or_default();
        let logged = String::from_utf8_lossy(&log).matches(RENEWAL).count();
        std::mem::replace(&mut self.renewals, logged) < logged
    }

    fn on_counted(&mut self, counted: Counted) {
        if counted.dropped != self.counted.dropped {
            self.history.note(What::Dropped { node: self.node, counts: counted.dropped.clone() });
        }
        if counted.alarms > self.counted.alarms {
            self.history.note(What::Alarm { node: self.node, count: counted.alarms });
        }
        self.counted = counted;
    }

    fn on_agrees(&mut self, agrees: bool) {
        if self.agrees.replace(agrees) != Some(agrees) {
            self.history.note(What::Agrees { node: self.node, agrees });
        }
    }

    fn on_resources(&self, pid: u32) {
        let Ok(status) = fs::read_to_string(format!("/proc/{pid}/status")) else { return };
        let number = |name: &str| -> u64 {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
        };
        let Ok(descriptors) = descriptors(pid) else { return };
        self.history.note(What::Resources {
            node: self.node,
            // The mapped code of a debug build is larger than its data, and varies with the page cache.
            resident_bytes: number("RssAnon:") * 1_024,
            descriptors,
            threads: number("Threads:"),
        });
    }
}

/// Number of open file descriptors of a process.
pub(crate) fn descriptors(pid: u32) -> std::io::Result<u64> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64)
}
