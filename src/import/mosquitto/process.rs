//! Finds, saves, stops and restarts the mosquitto that runs with a given configuration file. Needs the `/proc` of Linux.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use flockmq_runtime::net::clock;
use flockmq_runtime::os::process::{self, Process};
use rustix::process::{Pid, Signal, kill_process};

use super::launch::{Launch, Version};
use super::lines::ImportError;

/// Longest wait for a save or a stop. A large database on a memory card takes a while.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(10);
/// The user id and group id of `nobody`.
const NOBODY: (u32, u32) = (65_534, 65_534);

/// A running mosquitto.
#[derive(Debug)]
pub struct Running {
    pid: Pid,
    process: Process,
}

impl Running {
    /// Finds the one process named mosquitto whose `-c` is this file. Processes in containers are passed over,
    /// since the same path is another file there.
    ///
    /// # Errors
    /// There is no such process or more than one, or the system does not list its processes.
    pub fn find(config_file: &Path) -> Result<Self, ImportError> {
        let name = config_file.display();
        let wanted = fs::canonicalize(config_file)
            .map_err(|error| ImportError(format!("cannot read {name}: {error}")))?;
        let Some(processes) = process::all() else {
            let problem = "this system does not list its processes as Linux does: stop mosquitto yourself, and import \
                           without --take-over";
            return Err(ImportError(problem.to_owned()));
        };
        let all = processes.into_iter().map(|(pid, process)| Self { pid, process });
        let mut found: Vec<Self> =
            all.filter(|running| running.config_file().as_ref() == Some(&wanted)).collect();
        match (found.pop(), found.len()) {
            (Some(running), 0) => Ok(running),
            (Some(_), _) => Err(ImportError(format!(
                "several mosquitto processes are running with {name}: stop all but one"
            ))),
            (None, _) => Err(ImportError(format!(
                "no mosquitto is running with `-c {name}` outside a container: stop it yourself, and import without \
                 --take-over"
            ))),
        }
    }

    /// The process id.
    #[must_use]
    pub fn id(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// The process's working directory, if this user may see it.
    #[must_use]
    pub fn working_directory(&self) -> Option<PathBuf> {
        self.process.working_directory()
    }

    /// Whether a socket that listens on this TCP port can be the process's.
    #[must_use]
    pub fn may_listen_on(&self, port: u16) -> bool {
        self.process.listening_sockets().addresses.iter().any(|address| address.port() == port)
    }

    /// The version, flags and open ports of the process.
    #[must_use]
    pub fn launch(&self) -> Launch {
        let program = self.program();
        let sockets = self.process.listening_sockets();
        Launch {
            version: program.version(),
            arguments: program.arguments,
            sockets: sockets.addresses,
            has_foreign_sockets: sockets.may_include_others,
            ..Launch::default()
        }
    }

    /// The command that starts the same process again, as far as this user may see it.
    #[must_use]
    pub fn program(&self) -> Program {
        let command_line = self.process.command_line();
        let mut words = command_line.iter().map(|word| word.to_string_lossy().into_owned());
        let paths = [self.process.executable(), words.next().map(PathBuf::from)];
        let path = paths.into_iter().flatten().find(|path| path.is_absolute() && path.is_file());
        Program {
            path: path.unwrap_or_else(|| Program::installed().path),
            arguments: words.collect(),
            environment: self.process.environment(),
            directory: self.working_directory(),
            // A process that has just ended shows no ids, and counts as one of the user `nobody`.
            owner: Some(self.process.owner().unwrap_or(NOBODY)),
        }
    }

    /// Has mosquitto write its persistence file, and waits for the new file.
    ///
    /// # Errors
    /// The signal is not permitted, or no new file appears.
    pub fn save(&self, database: &Path) -> Result<(), ImportError> {
        // mosquitto writes a new file and renames it.
        let version = || fs::metadata(database).ok().map(|it| (it.ino(), it.mtime(), it.mtime_nsec()));
        let before = version();
        self.send(Signal::USR1)?;
        if wait_until(|| version() != before || !self.is_alive()) && version() != before {
            return Ok(());
        }
        Err(ImportError(format!(
            "mosquitto did not write {} when signalled: see its log",
            database.display()
        )))
    }

    /// Stops mosquitto as its service manager would, and waits for its end.
    ///
    /// # Errors
    /// The signal is not permitted, or the process does not end.
    pub fn stop(&self) -> Result<(), ImportError> {
        self.send(Signal::TERM)?;
        if wait_until(|| !self.is_alive()) {
            return Ok(());
        }
        Err(ImportError(format!("mosquitto did not stop within {} s", PATIENCE.as_secs())))
    }

    fn send(&self, signal: Signal) -> Result<(), ImportError> {
        if !self.is_alive() {
            return Err(ImportError("mosquitto exited in the meantime".to_owned()));
        }
        kill_process(self.pid, signal).map_err(|error| {
            ImportError(format!(
                "cannot signal mosquitto, process {}: {error}; run this as its user",
                self.id()
            ))
        })
    }

    /// Whether the process is a mosquitto that has not ended, and shares this one's process ids.
    fn is_alive(&self) -> bool {
        self.process.is_running_as("mosquitto")
    }

    fn config_file(&self) -> Option<PathBuf> {
        if !self.is_alive() {
            return None;
        }
        let command_line = self.process.command_line();
        // A command that is not UTF-8 could not be repeated exactly, so such a process is passed over.
        let words: Vec<&str> = command_line.iter().map(|word| word.to_str()).collect::<Option<_>>()?;
        let file =
            Path::new(words.into_iter().skip_while(|word| !matches!(*word, "-c" | "--config-file")).nth(1)?);
        fs::canonicalize(if file.is_absolute() {
            file.to_owned()
        } else {
            self.working_directory()?.join(file)
        })
        .ok()
    }
}

/// The program mosquitto, with what it needs to start.
#[derive(Default)]
pub struct Program {
    path: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    directory: Option<PathBuf>,
    /// The user and group of the process that ran it.
    owner: Option<(u32, u32)>,
}

impl Program {
    /// The mosquitto of this machine.
    #[must_use]
    pub fn installed() -> Self {
        let directories = std::env::var_os("PATH").unwrap_or_default();
        let directories = std::env::split_paths(&directories).chain(["/usr/sbin".into()]);
        let path = directories.map(|it| it.join("mosquitto")).find(|it| it.is_absolute() && it.is_file());
        Self { path: path.unwrap_or_default(), ..Self::default() }
    }

    /// The version that its help names; `None` if it cannot be run.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        let help = String::from_utf8(self.command().arg("-h").output().ok()?.stdout).ok()?;
        help.strip_prefix("mosquitto version ")?.split_whitespace().next()?.parse().ok()
    }

    /// Starts it in the background, and waits until `is_serving` holds.
    ///
    /// # Errors
    /// mosquitto does not start, fails, or does not serve in time.
    pub fn start(&self, is_serving: impl Fn() -> bool) -> Result<(), ImportError> {
        let mut command = self.command();
        command.args(&self.arguments).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        let mut child = command.spawn().map_err(|error| ImportError(error.to_string()))?;
        // With `-d` the first process ends with success.
        let mut has_failed = || matches!(child.try_wait(), Ok(Some(status)) if !status.success());
        if wait_until(|| has_failed() || is_serving()) && !has_failed() {
            return Ok(());
        }
        Err(ImportError("it is not serving".to_owned()))
    }

    /// Any user can name a process mosquitto, so its program never runs as another user than its own.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.stdin(Stdio::null()).env_clear().envs(self.environment.iter().cloned());
        if let Some((user, group)) =
            self.owner.filter(|(user, _)| *user != rustix::process::geteuid().as_raw())
        {
            command.uid(user).gid(group);
        }
        command
    }
}

/// Waits for a condition. Returns false if it does not come in time.
fn wait_until(mut is_done: impl FnMut() -> bool) -> bool {
    let deadline = clock::now() + PATIENCE;
    while !is_done() {
        if deadline <= clock::now() {
            return false;
        }
        std::thread::sleep(POLL);
    }
    true
}
