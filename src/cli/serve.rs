//! `flockmq serve`.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use flockmq_runtime::{info, warn};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::console::{Failure, complain};
use super::installed::{CHECK_PASSED, Installed};
use super::logging;
use super::service_manager::ServiceManager;
use super::signal::{HangUp, HangUps, StopSignals};
use super::threads::Workers;
use crate::config::{self, Basis, Config, ConfigError, Machine, Overrides};
use crate::node::{AccessEntry, Archiver, Invited, Node, Process, Renewal, UserFileReader};

const FAILED: &str = "the node failed: see its log";
const NOT_STORED: &str = "an invitation works only once, and no data directory has its settings";
/// The name that the documentation gives a configuration file.
const USUAL_FILE: &str = "flockmq.toml";
/// Time that startup may continue after a stop signal, so that a nearly started node shuts down gracefully
/// and notifies its peers.
const START_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq serve
  flockmq serve --config config/node1.toml
  flockmq serve --listen 0.0.0.0:1883 --allow-anonymous true --data-dir /var/lib/flockmq
  FLOCKMQ__CLUSTER__SECRET_FILE=/run/secrets/flock flockmq serve --config node.toml

Flags override the environment (FLOCKMQ__SECTION__KEY), which overrides the file. `flockmq config reference` \
describes every key.")]
pub(super) struct Arguments {
    /// Configuration file; without it, a standalone node runs on loopback and in memory
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Join a cluster and copy its settings; `flockmq invite` prints the whole command
    #[arg(long, value_name = "TOKEN@HOST:PORT", conflicts_with_all = ["config", "secret_file"])]
    invitation: Option<String>,
    /// MQTT over TCP at this address, instead of the file's listeners; may be repeated
    #[arg(short, long, value_name = "IP:PORT")]
    listen: Vec<String>,
    /// Health, metrics and API at this address
    #[arg(long, value_name = "IP:PORT")]
    http: Option<String>,
    /// Directory for the node's identity and state
    #[arg(short, long, value_name = "DIR", overrides_with = "data_dir")]
    data_dir: Option<String>,
    /// Name of the node
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Address for peers; makes the node a member of a cluster
    #[arg(long, value_name = "IP:PORT")]
    cluster_listen: Option<String>,
    /// Address of a cluster member to join through, or an srv:, etcd:, k8s: or mcast: seed; may be repeated
    #[arg(long, value_name = "HOST:PORT")]
    seed: Vec<String>,
    /// File with the cluster's secret
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// Whether to accept clients without credentials
    #[arg(long, value_name = "true|false")]
    allow_anonymous: Option<String>,
    /// Keep clients and bridges waiting until `flockmq backup restore` has succeeded
    #[arg(long)]
    wait_for_restore: bool,
    /// Check the configuration, with these flags, and exit
    #[arg(long)]
    check: bool,
    /// error, warn, info, debug or trace, or per module: info,flockmq::cluster=debug
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// text or json
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
}

impl Arguments {
    fn overrides(self) -> (Option<PathBuf>, Overrides) {
        let seeds = (!self.seed.is_empty()).then(|| self.seed.join(","));
        let overrides = Overrides::default()
            .with_listeners("--listen", self.listen)
            .with("--http", "http.bind", self.http)
            .with("--data-dir", "data_dir", self.data_dir)
            .with("--name", "node.name", self.name)
            .with("--cluster-listen", "cluster.listen", self.cluster_listen)
            .with("--seed", "cluster.node_address", seeds)
            .with("--secret-file", "cluster.secret_file", self.secret_file)
            .with("--allow-anonymous", "auth.allow_anonymous", self.allow_anonymous)
            .with("--wait-for-restore", "node.wait_for_restore", self.wait_for_restore.then_some("true"))
            .with("--log-level", "log.level", self.log_level)
            .with("--log-format", "log.format", self.log_format);
        (self.config, overrides)
    }
}

pub(super) fn run(mut arguments: Arguments) -> Result<(), Failure> {
    let refused = |error: ConfigError| Failure::new(error.to_string());
    // An error in the file is reported by the start, which also writes it to the log.
    let in_file = arguments.config.as_deref().and_then(config::InvitationFile::read);
    if let Some(config::InvitationFile { invitation, data_dir }) = in_file {
        arguments.invitation = Some(invitation);
        arguments.data_dir.get_or_insert(data_dir.display().to_string());
    }
    let (invitation, is_check) = (arguments.invitation.take(), arguments.check);
    let (file, overrides) = arguments.overrides();
    let (data_dir, flags) = (overrides.data_dir(environment()), overrides.clone().of_invited());
    let stored = || data_dir.as_deref().and_then(Invited::stored);
    let invited = match invitation {
        Some(_) if is_check => Some(stored().ok_or_else(|| Failure::new(NOT_STORED))?),
        Some(invitation) => {
            let accepted = Invited::accept(&invitation, data_dir.as_deref(), environment().collect(), &flags);
            Some(runtime()?.block_on(accepted).map_err(Failure::new)?)
        }
        None => file.is_none().then(stored).flatten(),
    };
    let (invited, installed) = (invited.map(Arc::new), Installed::find().ok());
    let sources = match &invited {
        Some(invited) => {
            invited.notes.iter().for_each(|note| complain(&format!("note: {note}")));
            Sources {
                file: Some(file.unwrap_or_else(|| invited.file())),
                overrides: flags,
                invited: Arc::downgrade(invited),
                installed,
            }
        }
        None => Sources { file, overrides, invited: Weak::new(), installed },
    };
    if is_check {
        let config =
            config::load_for(Machine::here, sources.file.as_deref(), environment(), &sources.overrides);
        return config
            .and_then(|config| crate::node::check(&config))
            .map(|_| complain(CHECK_PASSED))
            .map_err(refused);
    }
    run_from(sources, || Ok(()))
}

/// Runs a node. `check` is called once when it serves, and stops it by failing.
pub(super) fn run_checked(
    file: Option<PathBuf>,
    overrides: Overrides,
    check: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    run_from(Sources { file, overrides, invited: Weak::new(), installed: None }, check)
}

fn run_from(sources: Sources, check: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    logging::guard_stderr()?;
    let threads = config::peek_threads(sources.file.as_deref(), environment(), &sources.overrides);
    let workers = Arc::<Workers>::default();
    let runtime = Arc::clone(&workers).start(threads)?;
    let (mut signals, mut hang_ups) = {
        let _context = runtime.enter();
        (StopSignals::listen(), HangUps::listen())
    };
    let mut check = Some(check);
    let source = Arc::new(sources);
    let manager = ServiceManager::from_environment();
    let mut start = Start::First;
    loop {
        // Start on a separate thread: a slow disk or large store may block it, and signals must still be
        // handled.
        let context = runtime.handle().clone();
        let own = Arc::clone(&source);
        let starting = runtime.spawn_blocking(move || context.block_on(start.run(own)));
        let starting = manager.without_timeout("starting", started(starting, &mut signals));
        let (node, config, is_asked_to_stop) = match runtime.block_on(starting) {
            Started::Running(node, config, is_asked_to_stop) => (*node, config, is_asked_to_stop),
            Started::Refused(failure) => return Err(failure),
            Started::Abandoned => {
                info!("stopped during startup");
                // Nothing has been acknowledged yet, and startup may be blocked indefinitely. The runtime ends
                // with the process, because shutting it down would make a timer of the start panic.
                std::mem::forget(runtime);
                return Ok(());
            }
        };
        workers.follow(node.batching());
        if config.threads != threads {
            warn!("node.threads has no effect in a configuration from a pipe: set FLOCKMQ__NODE__THREADS");
        }
        if let Some(Err(failure)) = check.take().map(|check| check()) {
            _ = runtime.block_on(node.stop());
            return Err(failure);
        }
        let reloader = node.reloader();
        match runtime.block_on(serve(node, is_asked_to_stop, &mut signals, &mut hang_ups, &manager))? {
            Next::Renew(renewal) => {
                // The node comes back with what it has reloaded meanwhile.
                let config = reloader.map_or(config, |reloader| Box::new(reloader.in_force()));
                start = Start::Again(config, renewal);
            }
            Next::Restart => return source.installed.as_ref().map_or(Ok(()), restart),
            Next::Exit => return Ok(()),
        }
    }
}

/// The step after a node has stopped.
enum Next {
    Exit,
    /// Start again within this process, to rejoin the cluster.
    Renew(Renewal),
    /// Run the installed binary.
    Restart,
}

/// Returns only if the binary cannot be run. A service manager then sees a failure, and starts the node.
fn restart(installed: &Installed) -> Result<(), Failure> {
    info!(binary = %installed.path().display(), "restarting");
    logging::finish(None);
    let error = installed.execute();
    // The queue in front of stderr has ended.
    _ = writeln!(std::io::stderr(), "flockmq: cannot run {}: {error}", installed.path().display());
    std::process::exit(1)
}

/// The file and the flags that the node was started with.
struct Sources {
    file: Option<PathBuf>,
    overrides: Overrides,
    /// Weak, so that the temporary files of an invitation go when the command ends.
    invited: Weak<Invited>,
    /// `None` for a command that must not run twice.
    installed: Option<Installed>,
}

impl Sources {
    /// The warning for a node that is started without a file, beside one that looks like its own.
    fn unused_file(&self) -> Option<String> {
        (self.file.is_none() && Path::new(USUAL_FILE).is_file()).then(|| {
            format!("{USUAL_FILE} in this directory is not read: start the node with --config {USUAL_FILE}")
        })
    }

    /// Opens the log file of a refused configuration, so that the refusal reaches it.
    fn open_log_file(&self) {
        let settings = config::log::salvage(self.file.as_deref(), environment(), &self.overrides);
        if let Some(settings) = settings.filter(|settings| settings.file.is_some()) {
            // Stderr gets the refusal in any case.
            _ = logging::open(&settings);
        }
    }
}

impl Process for Sources {
    fn read_config(&self, basis: Basis) -> Result<Config, ConfigError> {
        let mut config = config::load_again(basis, self.file.as_deref(), environment(), &self.overrides)?;
        config.warnings.extend(self.unused_file());
        Ok(config)
    }

    fn set_log_level(&self, level: &str) {
        logging::set_level(level);
    }

    fn check_restart(&self) -> Result<(), String> {
        self.installed.as_ref().ok_or("it was not started by `flockmq serve`")?.check()
    }

    fn user_file_reader(&self) -> Option<UserFileReader> {
        Some(super::access::read_upload)
    }

    fn archiver(&self) -> Option<Archiver> {
        Some(super::archives::write)
    }

    fn take_inherited_access(&self) -> Vec<AccessEntry> {
        self.invited.upgrade().map(|invited| invited.take_access()).unwrap_or_default()
    }

    fn take_is_invited(&self) -> bool {
        self.invited.upgrade().is_some_and(|invited| invited.take_is_new())
    }
}

/// The kind of start.
enum Start {
    First,
    /// A restart within the same process, to rejoin the cluster.
    Again(Box<Config>, Renewal),
}

impl Start {
    async fn run(self, source: Arc<Sources>) -> Result<(Node, Box<Config>), Failure> {
        let refused = |error: ConfigError| Failure::new(error.to_string());
        let (config, renewal) = match self {
            Self::First => {
                let config =
                    config::load_for(Machine::here, source.file.as_deref(), environment(), &source.overrides)
                        .inspect_err(|_| source.open_log_file())
                        .map_err(refused)?;
                logging::start(&config).map_err(refused)?;
                config.warnings.iter().chain(&source.unused_file()).for_each(|warning| warn!("{warning}"));
                info!(machine = %config.machine, limits = config.chosen_limits.join(" "), "limits chosen for this machine");
                (Box::new(config), None)
            }
            Self::Again(config, renewal) => (config, Some(renewal)),
        };
        let node = Node::start_as(Config::clone(&config), renewal, Some(source)).await.map_err(refused)?;
        Ok((node, config))
    }
}

/// The outcome of a start.
enum Started {
    /// The node runs; the flag says whether it has been asked to stop meanwhile.
    Running(Box<Node>, Box<Config>, bool),
    Refused(Failure),
    /// A stop was requested and startup did not finish within the grace period.
    Abandoned,
}

async fn started(
    mut starting: JoinHandle<Result<(Node, Box<Config>), Failure>>,
    signals: &mut StopSignals,
) -> Started {
    let (outcome, is_asked_to_stop) = tokio::select! {
        outcome = &mut starting => (Ok(outcome), false),
        () = signals.requested() => (timeout(START_GRACE, starting).await, true),
    };
    match outcome {
        Ok(Ok(Ok((node, config)))) => Started::Running(Box::new(node), config, is_asked_to_stop),
        Ok(Ok(Err(failure))) => Started::Refused(failure),
        Ok(Err(panic)) => Started::Refused(Failure::new(format!("startup failed: {panic}"))),
        Err(_) => Started::Abandoned,
    }
}

/// Runs the node until it is asked to stop, leaves or fails, then stops it.
async fn serve(
    node: Node,
    is_asked_to_stop: bool,
    signals: &mut StopSignals,
    hang_ups: &mut HangUps,
    manager: &ServiceManager,
) -> Result<Next, Failure> {
    let reloader = node.reloader();
    let reloading = async move {
        while hang_ups.next().await == HangUp::Reload {
            if let Some(reloader) = &reloader {
                // The outcome is logged.
                _ = manager.reloading(reloader.reload()).await;
            }
        }
    };
    let is_signal = is_asked_to_stop
        || tokio::select! {
            () = signals.requested() => true,
            () = node.leave_requested() => false,
            () = node.failed() => false,
            () = reloading => true,
            never = manager.report_readiness(|| node.obstacles(), node.awaits_restore()) => match never {},
            code = node.unavailable() => return exit_unavailable(node, code, signals).await,
            renewal = node.renewal() => return stop_to_start_again(node, Next::Renew(renewal), signals).await,
            () = node.restart_requested() => {
                // Unlike a stop, a restart has no deadline. A signal turns it into a stop.
                tokio::select! {
                    () = node.drain_for_restart() => return stop_to_start_again(node, Next::Restart, signals).await,
                    () = signals.requested() => true,
                    () = node.failed() => false,
                }
            }
        };
    manager.stopping();
    let drained = tokio::select! {
        drained = async { !is_signal || manager.without_timeout("stopping", node.drain()).await } => drained,
        () = signals.requested() => false,
        () = node.failed() => false,
    };
    tokio::select! {
        whole = node.stop() => match (whole, drained) {
            (true, true) => Ok(Next::Exit),
            (true, false) => Err(Failure::new("stopped before all data was handed over: the log lists the remainder")),
            (false, _) => Err(Failure::new(FAILED)),
        },
        // A second signal forces an immediate exit.
        () = signals.requested() => Err(Failure::new("stopped before everything was closed")),
    }
}

/// Stops a node that `[cluster.health]` has given up, and ends the process with the configured code.
async fn exit_unavailable(node: Node, code: u8, signals: &mut StopSignals) -> Result<Next, Failure> {
    tokio::select! {
        _ = node.stop() => {}
        () = signals.requested() => {}
    }
    logging::finish(Some("stopped because the node was unavailable: see cluster.health"));
    std::process::exit(code.into())
}

/// Stops the node for a restart. A stop signal meanwhile cancels the restart.
async fn stop_to_start_again(node: Node, next: Next, signals: &mut StopSignals) -> Result<Next, Failure> {
    let mut stopping = pin!(node.stop());
    let (whole, is_asked_to_stop) = tokio::select! {
        whole = &mut stopping => (whole, false),
        () = signals.requested() => (stopping.await, true),
    };
    match (whole, is_asked_to_stop) {
        (false, _) => Err(Failure::new(FAILED)),
        (true, true) => Ok(Next::Exit),
        (true, false) => Ok(next),
    }
}

/// The environment variables that are valid UTF-8, which includes all of ours.
pub(super) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// The runtime of a command.
pub(super) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    Arc::<Workers>::default().start(None)
}
