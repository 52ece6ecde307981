//! The brokers under test as real processes: FlockMQ, and others for controls and comparisons.

mod copies;
mod kind;
mod operator;
mod others;
mod rabbitmq;
mod said;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::disk::Disk;
use crate::groups::Group;
use crate::history::Node;
use crate::net::{self, Network};
pub(crate) use kind::Kind;
pub(crate) use operator::Stop;
pub(crate) use said::{Counted, Status, counted, leads, status};

/// Timeout for a node to become ready on a busy machine.
const START_PATIENCE: Duration = Duration::from_secs(60);

/// The user of all regular clients in cells with strangers, and the strangers' user. Each password equals the
/// user name.
pub(crate) const OWNER: &str = "owner";
pub(crate) const STRANGER: &str = "stranger";

/// The startup settings for the nodes of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) kind: Kind,
    pub(crate) nodes: Node,
    /// Whether the nodes form a cluster; false for a standalone node.
    pub(crate) in_cluster: bool,
    /// Whether nodes reach each other through the switch.
    pub(crate) has_switch: bool,
    /// Whether each node's data is on a disk of its own.
    pub(crate) has_disks: bool,
    /// Whether the nodes have a `data_dir`.
    pub(crate) has_data_dir: bool,
    /// The value of `sessions.copies`; `None` for the broker's default.
    pub(crate) copies: Option<u8>,
    /// Whether the nodes begin with the other release.
    pub(crate) from_other: bool,
    /// A seeded bug to enable. Requires a build with seeded bugs.
    pub(crate) bug: Option<String>,
    /// Whether each node's wall clock can be changed.
    pub(crate) fakes_clock: bool,
    /// Memory limit per node. The kernel kills a node that exceeds it.
    pub(crate) memory_mib: Option<u64>,
    /// Whether clients have user names.
    pub(crate) has_users: bool,
    /// Lines for the end of `[cluster]`.
    pub(crate) cluster_lines: String,
    /// Lines for the end of the file, with their sections.
    pub(crate) lines: String,
}

/// The name of a node in its configuration.
pub(crate) fn name(node: Node) -> String {
    format!("n{}", node + 1)
}

/// The number of the node of that name, which may have the suffix of a renamed one.
pub(crate) fn number(name: &str) -> Option<Node> {
    name.split('-').next()?.strip_prefix('n')?.parse::<Node>().ok()?.checked_sub(1)
}

/// A node's start count and current PID (0 if not running). Read by the monitor.
#[derive(Debug, Default)]
pub(crate) struct Lives(AtomicU64);

impl Lives {
    /// Reads start count and PID atomically.
    pub(crate) fn now(&self) -> (u32, u32) {
        let both = self.0.load(Ordering::SeqCst);
        ((both >> 32) as u32, both as u32)
    }

    fn begin(&self, pid: u32) {
        let life = u64::from(self.now().0) + 1;
        self.0.store((life << 32) | u64::from(pid), Ordering::SeqCst);
    }

    fn end(&self) {
        self.0.store(u64::from(self.now().0) << 32, Ordering::SeqCst);
    }
}

/// All nodes of a run. Dropping it kills them.
#[derive(Debug)]
pub(crate) struct Brokers {
    plan: Plan,
    program: PathBuf,
    /// Nodes that run the other release now.
    changed: BTreeSet<Node>,
    /// The number of times that each node has got a new name and cluster port.
    renamings: BTreeMap<Node, u16>,
    directory: PathBuf,
    namespaces: Vec<String>,
    children: Vec<Option<Child>>,
    /// Processes that the nodes need beside them, for the whole run.
    companions: Vec<Child>,
    lives: Arc<[Lives]>,
    disks: Vec<Disk>,
    memories: Vec<Group>,
}

impl Brokers {
    /// Starts all nodes; their files live in `directory`.
    pub(crate) fn start(plan: Plan, network: &Network, directory: &Path) -> Result<Self> {
        let mut program = plan.kind.program(plan.bug.is_some())?;
        if plan.kind == Kind::Flockmq {
            // A copy, so that a build that goes on meanwhile changes nothing under a running test.
            let copy = directory.join("program");
            fs::copy(&program, &copy).context("the program cannot be copied")?;
            program = copy;
        }
        let namespaces = (0..plan.nodes).map(|node| network.namespace(node)).collect();
        let children = (0..plan.nodes).map(|_| None).collect();
        let lives = (0..plan.nodes).map(|_| Lives::default()).collect();
        let directory = directory.to_owned();
        let (changed, companions, disks, memories) = (BTreeSet::new(), Vec::new(), Vec::new(), Vec::new());
        let mut brokers = Self {
            plan,
            program,
            changed,
            renamings: BTreeMap::new(),
            directory,
            namespaces,
            children,
            companions,
            lives,
            disks,
            memories,
        };
        if brokers.plan.has_users {
            brokers.add_users()?;
        }
        for node in 0..brokers.plan.nodes {
            brokers.prepare(node)?;
            if brokers.plan.from_other {
                brokers.change_release(node)?;
            }
            brokers.spawn(node)?;
        }
        Ok(brokers)
    }

    pub(crate) fn kind(&self) -> Kind {
        self.plan.kind
    }

    pub(crate) fn lives(&self) -> Arc<[Lives]> {
        Arc::clone(&self.lives)
    }

    fn file(&self, node: Node, ending: &str) -> PathBuf {
        self.directory.join(format!("{}.{ending}", name(node)))
    }

    pub(crate) fn log(&self, node: Node) -> PathBuf {
        self.file(node, "log")
    }

    /// The file that the node's wall clock is read from, when it is faked.
    pub(crate) fn clock_file(&self, node: Node) -> PathBuf {
        self.file(node, "clock")
    }

    /// The disk that the node's data is on.
    pub(crate) fn disk(&self, node: Node) -> Result<&Disk> {
        self.disks.get(usize::from(node)).context("the cell has no disks: set disks = true")
    }

    /// The folder with the node's data.
    pub(crate) fn data(&self, node: Node) -> PathBuf {
        self.directory.join(name(node))
    }

    /// The password file of all nodes.
    fn passwords(&self) -> PathBuf {
        self.directory.join("passwords")
    }

    fn add_users(&self) -> Result<()> {
        for user in [OWNER, STRANGER] {
            let mut command = Command::new(&self.program);
            command.arg("passwd").arg(self.passwords()).arg(user);
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
            writeln!(child.stdin.take().context("it was piped")?, "{user}")?;
            ensure!(child.wait()?.success(), "the user {user} cannot be added");
        }
        Ok(())
    }

    fn prepare(&mut self, node: Node) -> Result<()> {
        let data = self.data(node);
        fs::create_dir_all(&data)?;
        if self.plan.has_disks {
            self.disks.push(Disk::new(&data)?);
        }
        if let Some(mib) = self.plan.memory_mib {
            let name = format!("{}-{}", std::process::id(), name(node));
            self.memories.push(Group::new("memory", &name, &[("memory.limit_in_bytes", mib << 20)])?);
        }
        let seeds = (0..self.plan.nodes).collect::<Vec<_>>();
        self.configure(node, &seeds)?;
        if self.plan.kind == Kind::Rabbitmq {
            self.prepare_rabbitmq(node)?;
        }
        if self.plan.fakes_clock {
            fs::write(self.clock_file(node), "+0\n")?;
        }
        Ok(())
    }

    /// Writes the node's configuration with the given seed nodes.
    fn configure(&self, node: Node, seeds: &[Node]) -> Result<()> {
        let text = match self.plan.kind {
            Kind::Flockmq => self.flockmq_config(node, seeds),
            Kind::Mosquitto => others::mosquitto(node, &self.data(node)),
            Kind::Rumqttd => others::rumqttd(node),
            Kind::Nats => others::nats(node, seeds, &self.data(node)),
            Kind::Rabbitmq => rabbitmq::config(node, seeds),
        };
        Ok(fs::write(self.config_file(node), text + &self.plan.lines)?)
    }

    fn config_file(&self, node: Node) -> PathBuf {
        // rumqttd takes the format from the ending.
        self.file(node, if self.plan.kind == Kind::Rumqttd { "toml" } else { "conf" })
    }

    fn flockmq_config(&self, node: Node, seeds: &[Node]) -> String {
        let host = net::client_address(node);
        let mesh = self.mesh(node);
        let label =
            self.renamings.get(&node).map_or_else(|| name(node), |count| format!("{}-{count}", name(node)));
        let seeds: Vec<String> = seeds.iter().map(|seed| format!("\"{}\"", self.mesh(*seed))).collect();
        let cluster = format!(
            "[cluster]\nname = \"jepsen\"\nlisten = \"{mesh}\"\nnode_address = [{}]\n\
             secret = \"known to these nodes only\"\n{}\n",
            seeds.join(", "),
            self.plan.cluster_lines
        );
        let cluster = if self.plan.in_cluster { cluster } else { String::new() };
        let users = match self.plan.has_users {
            true => format!("allow_anonymous = false\npassword_file = {:?}", self.passwords()),
            false => "allow_anonymous = true".to_owned(),
        };
        let data_dir = match self.plan.has_data_dir {
            true => format!("data_dir = {:?}\n", self.data(node)),
            false => String::new(),
        };
        let copies = self.plan.copies.map(|it| format!("[sessions]\ncopies = {it}\n")).unwrap_or_default();
        format!(
            "{data_dir}[node]\nname = {label:?}\n{cluster}[[listener]]\nbind = \"{host}:1883\"\n\
             [http]\nbind = \"{host}:8080\"\nallow_changes = true\n[auth]\n{users}\n{copies}"
        )
    }

    /// The address at which peers reach the node.
    fn mesh(&self, node: Node) -> String {
        let port = 7_946 + self.renamings.get(&node).copied().unwrap_or(0);
        format!("{}:{port}", net::mesh_address(node, self.plan.has_switch))
    }

    /// Gives a node a name and a cluster port that no node has had, from its next start on.
    pub(crate) fn rename(&mut self, node: Node) -> Result<()> {
        *self.renamings.entry(node).or_default() += 1;
        self.configure(node, &Vec::from_iter(0..self.plan.nodes))
    }

    /// The program that a node runs.
    fn program(&self, node: Node) -> PathBuf {
        if self.changed.contains(&node) { self.directory.join("other") } else { self.program.clone() }
    }

    /// A command that runs `program` in a node's namespace.
    fn inside(&self, node: Node, program: &Path) -> Command {
        // Each program execs the next, so the PID is the last one's. `--pdeathsig` kills the process whenever
        // the harness dies.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "ip", "netns", "exec", &self.namespaces[usize::from(node)]]);
        command.arg(program);
        command
    }

    /// Starts a node's process. A restart appends to the same log file.
    pub(crate) fn spawn(&mut self, node: Node) -> Result<()> {
        let log =
            || -> Result<File> { Ok(OpenOptions::new().create(true).append(true).open(self.log(node))?) };
        let mut command = self.inside(node, &self.program(node));
        let config = self.config_file(node);
        match self.plan.kind {
            Kind::Flockmq => command.args(["serve", "--config"]).arg(config),
            Kind::Mosquitto => command.arg("-v").arg("-c").arg(config),
            Kind::Rumqttd => command.arg("-q").arg("-c").arg(config),
            Kind::Nats => command.arg("-c").arg(config),
            Kind::Rabbitmq => command.envs(self.rabbitmq_environment(node)),
        };
        if let Some(bug) = &self.plan.bug {
            command.env("FLOCKMQ_SEEDED_BUG", bug);
        }
        if self.plan.fakes_clock {
            command.env("LD_PRELOAD", faketime().context("there is no libfaketime")?);
            command.env("FAKETIME_TIMESTAMP_FILE", self.clock_file(node));
            // Reread the file on every call, and leave the monotonic clock alone: only the wall clock is
            // wrong.
            command.envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        }
        let child = command.stdin(Stdio::null()).stdout(log()?).stderr(log()?).spawn();
        let child = child.context("setpriv")?;
        self.lives[usize::from(node)].begin(child.id());
        self.children[usize::from(node)] = Some(child);
        if let Some(memory) = self.memories.get(usize::from(node)) {
            memory.take(self.pid(node)?)?;
        }
        Ok(())
    }

    /// The process of a node that runs.
    pub(crate) fn pid(&self, node: Node) -> Result<Pid> {
        let child = self.children[usize::from(node)].as_ref().context("the node does not run")?;
        Pid::from_raw(child.id().cast_signed()).context("a process has a number")
    }

    pub(crate) fn signal(&self, node: Node, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid(node)?, signal)?)
    }

    /// SIGKILL, and waits for the end.
    pub(crate) fn kill(&mut self, node: Node) -> Result<()> {
        self.lives[usize::from(node)].end();
        if let Some(mut child) = self.children[usize::from(node)].take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Waits up to `patience` for a stopping node to exit. Returns whether the exit code was 0.
    fn wait_end(&mut self, node: Node, patience: Duration) -> Result<bool> {
        self.lives[usize::from(node)].end();
        let deadline = Instant::now() + patience;
        let Some(mut child) = self.children[usize::from(node)].take() else { return Ok(false) };
        while Instant::now() < deadline {
            if let Some(status) = child.try_wait()? {
                return Ok(status.success());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        child.kill()?;
        child.wait()?;
        Ok(false)
    }

    fn runs(&self, node: Node) -> bool {
        self.children[usize::from(node)].is_some()
    }

    /// An error when a node that should run has ended, or its process has become another program.
    pub(crate) fn assert_own(&mut self) -> Result<()> {
        let programs: Vec<PathBuf> = (0..self.plan.nodes).map(|node| self.program(node)).collect();
        for (node, (child, program)) in self.children.iter_mut().zip(programs).enumerate() {
            let Some(child) = child else { continue };
            let name = name(node as Node);
            if let Some(status) = child.try_wait()? {
                bail!("{name} ended by itself: {status}");
            }
            // RabbitMQ's program is a script that becomes the Erlang runtime.
            if self.plan.kind == Kind::Rabbitmq {
                continue;
            }
            // Just after the start, the process is still one of the wrapper programs.
            let running = fs::read_link(format!("/proc/{}/exe", child.id())).unwrap_or_default();
            let is_on_its_way = ["setpriv", "ip"].iter().any(|it| running.file_name() == Some(it.as_ref()));
            let is_gone = running.as_os_str().is_empty();
            ensure!(
                is_on_its_way || is_gone || running == program,
                "the process of {name} is {}, not {}",
                running.display(),
                program.display()
            );
        }
        Ok(())
    }

    /// As [`Self::wait_ready`], for a node that may refuse to start. Whether it did start.
    pub(crate) fn wait_ready_or_refused(&mut self, node: Node) -> Result<bool> {
        let deadline = Instant::now() + START_PATIENCE;
        while Instant::now() < deadline {
            let child = self.children[usize::from(node)].as_mut().context("the node does not run")?;
            if let Some(status) = child.try_wait()? {
                self.lives[usize::from(node)].end();
                self.children[usize::from(node)] = None;
                // A signal or a panic does not count as a refusal.
                ensure!(status.code() == Some(1), "{} does not refuse, but breaks: {status}", name(node));
                return Ok(false);
            }
            if status(node).is_ok_and(|status| status.ready) {
                return Ok(true);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        bail!("{} is neither ready nor ended after {START_PATIENCE:?}", name(node))
    }

    /// Waits until a node takes clients and says that it is ready.
    pub(crate) fn wait_ready(&mut self, node: Node) -> Result<()> {
        let patience =
            if self.plan.kind == Kind::Rabbitmq { rabbitmq::START_PATIENCE } else { START_PATIENCE };
        let deadline = Instant::now() + patience;
        while Instant::now() < deadline {
            self.assert_own()?;
            let is_ready = match self.plan.kind {
                Kind::Flockmq => status(node).is_ok_and(|status| status.ready),
                _ => std::net::TcpStream::connect(net::mqtt(node)).is_ok(),
            };
            if is_ready {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        bail!("{} is not ready after {patience:?}", name(node))
    }

    /// Waits until all running nodes report convergence. Returns false on timeout.
    pub(crate) fn wait_agreed(&mut self, patience: Duration) -> Result<bool> {
        if self.plan.kind != Kind::Flockmq {
            return Ok(true);
        }
        let deadline = Instant::now() + patience;
        while Instant::now() < deadline {
            self.assert_own()?;
            let nodes: Vec<Node> = (0..self.plan.nodes).filter(|node| self.runs(*node)).collect();
            if nodes.iter().all(|node| status(*node).is_ok_and(|it| it.agrees(nodes.len()))) {
                return Ok(true);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(false)
    }
}

impl Drop for Brokers {
    fn drop(&mut self) {
        for node in 0..self.plan.nodes {
            // The process may have exited already.
            let _ = self.kill(node);
        }
        for companion in &mut self.companions {
            let _ = companion.kill();
            let _ = companion.wait();
        }
        for copy in ["program", "other"] {
            let _ = fs::remove_file(self.directory.join(copy));
        }
    }
}

/// The path of libfaketime, which fakes the wall clock.
pub(crate) fn faketime() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").ok()?.flatten();
    let mut libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    libraries.find(|path| path.exists())
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_and_numbers_of_nodes_belong_together() {
        assert_eq!(
            (super::name(0), super::number("n1"), super::number("n0")),
            ("n1".to_owned(), Some(0), None)
        );
        assert_eq!(super::number("n2-5"), Some(1));
    }
}
