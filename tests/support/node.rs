//! One real `flockmq serve` process with its own config file, data directory and log.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use serde::Deserialize;

use super::ports::free_port;
use super::{PATIENCE, http, wait_for};

/// The program under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_flockmq");

pub(crate) const SECRET: &str = "a secret that only the tests' nodes know";

/// The settings for a node's config file.
#[derive(Clone, Debug)]
pub(crate) struct Spec {
    /// Name of the node and of its files.
    pub(crate) name: String,
    /// The node's configured name, if different from the name of its files.
    pub(crate) label: Option<String>,
    pub(crate) cluster_name: String,
    pub(crate) secret: Option<String>,
    /// The address of the MQTT and HTTP listeners.
    pub(crate) host: Ipv4Addr,
    /// The node's network namespace, if different from the test's.
    pub(crate) namespace: Option<String>,
    pub(crate) mqtt_port: u16,
    /// The address that the mesh port is on, IPv6 in brackets.
    pub(crate) mesh_host: String,
    pub(crate) mesh_port: u16,
    pub(crate) http_port: u16,
    /// The address advertised to peers, if different from the mesh port.
    pub(crate) advertise: Option<String>,
    pub(crate) seeds: Vec<String>,
    /// Lines that are added under `[cluster]`.
    pub(crate) cluster_lines: String,
    /// Lines that are added under `[[listener]]`.
    pub(crate) listener_lines: String,
    /// Lines that are added under `[http]`.
    pub(crate) http_lines: String,
    /// Lines that are added under `[auth]`; may end with further sections.
    pub(crate) auth_lines: String,
    /// Whether the node has peers at all.
    pub(crate) in_cluster: bool,
    /// Whether the node runs without a data directory, so that even its identity is volatile.
    pub(crate) in_memory: bool,
    /// Environment variables of the process.
    pub(crate) environment: Vec<(String, String)>,
    /// A command that is given the program, and replaces itself with it.
    pub(crate) wrapper: &'static str,
}

impl Spec {
    /// A node with free ports.
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            label: None,
            cluster_name: "flock".to_owned(),
            secret: Some(SECRET.to_owned()),
            host: Ipv4Addr::LOCALHOST,
            namespace: None,
            mqtt_port: free_port(),
            mesh_host: "127.0.0.1".to_owned(),
            mesh_port: free_port(),
            http_port: free_port(),
            advertise: None,
            seeds: Vec::new(),
            cluster_lines: String::new(),
            listener_lines: String::new(),
            http_lines: String::new(),
            auth_lines: String::new(),
            in_cluster: true,
            in_memory: false,
            environment: Vec::new(),
            wrapper: "",
        }
    }

    /// A node with free ports and no `[cluster]` section.
    pub(crate) fn standalone(name: &str) -> Self {
        Self { in_cluster: false, ..Self::new(name) }
    }

    /// The address that peers and seed lists use for this node.
    pub(crate) fn mesh_address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| format!("{}:{}", self.mesh_host, self.mesh_port))
    }

    /// The config file's text.
    pub(crate) fn config(&self, data_dir: &Path) -> String {
        let Self { name, host, mqtt_port, http_port, listener_lines, http_lines, auth_lines, .. } = self;
        let cluster = if self.in_cluster { self.cluster_section() } else { String::new() };
        let data_dir = if self.in_memory {
            String::new()
        } else {
            format!("data_dir = {:?}\n", data_dir.display().to_string())
        };
        let name = self.label.as_ref().unwrap_or(name);
        format!(
            "{data_dir}\
             \n\
             [node]\n\
             name = {name:?}\n\
             \n\
             {cluster}\n\
             [[listener]]\n\
             type = \"tcp\"\n\
             bind = \"{host}:{mqtt_port}\"\n\
             {listener_lines}\n\
             [http]\n\
             bind = \"{host}:{http_port}\"\n\
             {http_lines}\n\
             [auth]\n\
             allow_anonymous = true\n\
             {auth_lines}"
        )
    }

    fn cluster_section(&self) -> String {
        let Self { cluster_name, mesh_host, mesh_port, seeds, cluster_lines, .. } = self;
        let secret = self.secret.as_ref().map_or_else(String::new, |secret| format!("secret = {secret:?}\n"));
        let advertise = self.advertise.as_ref().map_or_else(String::new, |a| format!("advertise = {a:?}\n"));
        format!(
            "[cluster]\n\
             name = {cluster_name:?}\n\
             listen = \"{mesh_host}:{mesh_port}\"\n\
             node_address = {seeds:?}\n\
             {secret}{advertise}{cluster_lines}\n"
        )
    }
}

/// One line of `cluster status`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct NodeStatus {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) state: String,
    pub(crate) link: String,
    pub(crate) incarnation: u64,
    pub(crate) address: String,
    pub(crate) reason: String,
    pub(crate) alarm: String,
    /// Number of routes that this node owns, as seen by the queried node.
    pub(crate) routes: u64,
}

/// The fields of `GET /api/v1/cluster` that tests use.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Status {
    pub(crate) partition_suspected: bool,
    pub(crate) nodes: Vec<NodeStatus>,
}

impl Status {
    /// The node with this name; the highest incarnation if several are listed.
    pub(crate) fn node(&self, name: &str) -> Option<&NodeStatus> {
        self.nodes.iter().filter(|node| node.name == name).max_by_key(|node| node.incarnation)
    }

    /// Routes of all nodes.
    pub(crate) fn routes(&self) -> u64 {
        self.nodes.iter().map(|node| node.routes).sum()
    }

    /// Number of live nodes, including the queried node.
    pub(crate) fn live(&self) -> usize {
        self.nodes.iter().filter(|node| node.state == "live").count()
    }
}

/// One entry of `cluster routes`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Route {
    pub(crate) filter: String,
    pub(crate) nodes: Vec<String>,
}

#[derive(Deserialize)]
struct Routes {
    routes: Vec<Route>,
}

/// A started node. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) spec: Spec,
    directory: PathBuf,
    child: Child,
}

impl Node {
    /// Starts the process; its files live below `directory`.
    #[track_caller]
    pub(crate) fn spawn(spec: Spec, directory: &Path) -> Self {
        let config = spec.config(&directory.join(&spec.name));
        Self::spawn_with(spec, directory, &config)
    }

    /// As `spawn`, with the given config file. The ports in force must be those of `spec`.
    #[track_caller]
    pub(crate) fn spawn_with(spec: Spec, directory: &Path, config: &str) -> Self {
        fs::write(config_path(directory, &spec.name), config).expect("the config can be written");
        let child = start(&spec, directory);
        Self { spec, directory: directory.to_owned(), child }
    }

    pub(crate) fn config_path(&self) -> PathBuf {
        config_path(&self.directory, &self.spec.name)
    }

    pub(crate) fn mqtt(&self) -> SocketAddr {
        SocketAddr::from((self.spec.host, self.spec.mqtt_port))
    }

    pub(crate) fn mesh(&self) -> SocketAddr {
        SocketAddr::from((self.spec.host, self.spec.mesh_port))
    }

    pub(crate) fn http(&self) -> SocketAddr {
        SocketAddr::from((self.spec.host, self.spec.http_port))
    }

    /// The most memory that the process has had.
    pub(crate) fn peak_mib(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the node runs");
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")?.trim().parse().ok());
        peak.map(|kib: u64| kib >> 10).expect("Linux reports it")
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Everything that the node has logged so far, restarts included.
    pub(crate) fn log(&self) -> String {
        super::log::wait_written(self.pid());
        fs::read_to_string(log_path(&self.directory, &self.spec.name)).unwrap_or_default()
    }

    /// Waits until the node says that it is ready to serve.
    #[track_caller]
    pub(crate) fn wait_ready(&mut self) {
        let address = self.http();
        let name = self.spec.name.clone();
        wait_for(&format!("{name} becomes ready"), PATIENCE, || {
            if let Some(status) = self.child.try_wait().expect("the node can be waited for") {
                panic!("{name} ended with {status}; its log:\n{}", self.log());
            }
            http::get(address, "/health/ready").ok().filter(|answer| answer.status == 200)
        });
    }

    #[track_caller]
    fn json<T: for<'a> Deserialize<'a>>(&self, path: &str) -> T {
        let answer = http::get(self.http(), path)
            .unwrap_or_else(|error| panic!("{} does not answer {path}: {error}", self.spec.name));
        serde_json::from_str(&answer.body)
            .unwrap_or_else(|error| panic!("{path} of {}: {error} in {answer:?}", self.spec.name))
    }

    #[track_caller]
    pub(crate) fn status(&self) -> Status {
        self.json("/api/v1/cluster")
    }

    /// The route table by `flockmq cluster routes --json`, so that the command is tested as well.
    #[track_caller]
    pub(crate) fn routes(&self) -> Vec<Route> {
        let output = flockmq(&["cluster", "routes", "--json", "--node", &self.http().to_string()]);
        assert!(output.status.success(), "{output:?}");
        let routes: Routes = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("cluster routes --json: {error} in {output:?}"));
        routes.routes
    }

    /// The names of the nodes to which this node would forward for a filter, sorted.
    #[track_caller]
    pub(crate) fn nodes_of_route(&self, filter: &str) -> Vec<String> {
        let routes = self.routes();
        let mut nodes: Vec<String> =
            routes.into_iter().filter(|route| route.filter == filter).flat_map(|route| route.nodes).collect();
        nodes.sort();
        nodes
    }

    /// A counter or gauge, all label values together; 0 while nothing was counted.
    #[track_caller]
    pub(crate) fn metric(&self, name: &str) -> f64 {
        self.metric_of(name, "")
    }

    /// The samples of a counter or gauge whose labels contain `labels`, added up.
    #[track_caller]
    pub(crate) fn metric_of(&self, name: &str, labels: &str) -> f64 {
        let answer = http::get(self.http(), "/metrics")
            .unwrap_or_else(|error| panic!("{} shows no metrics: {error}", self.spec.name));
        http::sample(&answer.body, name, labels).unwrap_or(0.0)
    }

    #[track_caller]
    pub(crate) fn assert_alive(&mut self) {
        let ended = self.child.try_wait().expect("the node can be waited for");
        assert!(ended.is_none(), "{} ended with {ended:?}; its log:\n{}", self.spec.name, self.log());
    }

    /// SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("the node runs");
        self.child.wait().expect("the node can be waited for");
    }

    /// SIGTERM, without waiting.
    pub(crate) fn terminate(&self) {
        self.signal("TERM");
    }

    /// Sends SIGSTOP, which leaves all sockets open. Waits for every thread to stop, because on a busy
    /// machine they stop one by one.
    #[track_caller]
    pub(crate) fn pause(&self) {
        self.signal("STOP");
        let threads = format!("/proc/{}/task", self.pid());
        let stands = |thread: fs::DirEntry| {
            let status = fs::read_to_string(thread.path().join("status"));
            // A thread that has exited counts as stopped.
            status.is_ok_and(|status| status.contains("\nState:\tT")) || !thread.path().exists()
        };
        wait_for("all its threads stand still", PATIENCE, || {
            let mut threads = fs::read_dir(&threads).expect("the node runs").filter_map(Result::ok);
            threads.all(stands).then_some(())
        });
    }

    /// SIGCONT.
    pub(crate) fn resume(&self) {
        self.signal("CONT");
    }

    fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.pid());
        let status = Command::new("sh").args(["-c", &kill]).status().expect("a shell");
        assert!(status.success(), "{kill}");
    }

    /// Waits for the process to end by itself.
    #[track_caller]
    pub(crate) fn wait_exit(&mut self) -> ExitStatus {
        let what = format!("{} ends", self.spec.name);
        wait_for(&what, PATIENCE, || self.child.try_wait().expect("the node can be waited for"))
    }

    /// Starts the same node again after `kill` or `wait_exit`.
    pub(crate) fn restart(&mut self) {
        self.child = start(&self.spec, &self.directory);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have exited already, so errors are ignored.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn log_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.log"))
}

fn config_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.toml"))
}

fn start(spec: &Spec, directory: &Path) -> Child {
    let log = log_path(directory, &spec.name);
    let open = || -> io::Result<File> { OpenOptions::new().create(true).append(true).open(&log) };
    // `ip netns exec` replaces itself with the program, so the child's PID is the node's.
    let entering = spec.namespace.iter().flat_map(|namespace| ["ip", "netns", "exec", namespace.as_str()]);
    let words: Vec<&str> = entering.chain(spec.wrapper.split_whitespace()).chain([PROGRAM]).collect();
    Command::new(words[0])
        .args(&words[1..])
        .envs(spec.environment.iter().map(|(name, value)| (name, value)))
        .args(["serve", "--config"])
        .arg(config_path(directory, &spec.name))
        .stdin(Stdio::null())
        .stdout(open().expect("the log can be written"))
        .stderr(open().expect("the log can be written"))
        .spawn()
        .expect("flockmq starts")
}

/// Runs a `flockmq` command to completion, with the test's environment.
#[track_caller]
pub(crate) fn flockmq(arguments: &[&str]) -> Output {
    let mut child = Command::new(PROGRAM)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("flockmq starts");
    let limit = Duration::from_secs(60);
    let deadline = std::time::Instant::now() + limit;
    while child.try_wait().expect("flockmq can be waited for").is_none() {
        if std::time::Instant::now() > deadline {
            // The output says why, so it is read before the test fails.
            let _ = child.kill();
            let output = child.wait_with_output();
            panic!("flockmq {arguments:?} did not end within {limit:?}: {output:?}");
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    child.wait_with_output().expect("flockmq can be waited for")
}
