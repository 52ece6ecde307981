//! Finds, saves and stops the mosquitto that runs with a given configuration file. Needs the `/proc` of Linux.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flockmq_runtime::net::clock;
use rustix::process::{Pid, Signal, kill_process};

use super::lines::ImportError;

/// Longest wait for a save or a stop. A large database on a memory card takes a while.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(10);

/// A running mosquitto.
#[derive(Debug)]
pub struct Running {
    pid: Pid,
    /// The process's directory in `/proc`.
    entry: PathBuf,
}

impl Running {
    /// Finds the one process named mosquitto whose `-c` is this file. Processes in containers are passed over,
    /// since the same path is another file there.
    ///
    /// # Errors
    /// There is no such process, or more than one.
    pub fn find(config_file: &Path) -> Result<Self, ImportError> {
        let name = config_file.display();
        let wanted = fs::canonicalize(config_file)
            .map_err(|error| ImportError(format!("cannot read {name}: {error}")))?;
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let all = entries.filter_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            Some(Self { pid, entry: entry.path() })
        });
        let mut found: Vec<Self> = all.filter(|it| it.config_file().as_ref() == Some(&wanted)).collect();
        match (found.pop(), found.len()) {
            (Some(running), 0) => Ok(running),
            (Some(_), _) => {
                Err(ImportError(format!("several processes of mosquitto run with {name}: stop all but one")))
            }
            (None, _) => Err(ImportError(format!(
                "no mosquitto runs with `-c {name}` outside a container: stop it yourself, and import without --take-over"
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
        fs::read_link(self.entry.join("cwd")).ok()
    }

    /// Whether a socket that listens on this TCP port can be the process's. Its user tells that if its descriptors
    /// are hidden, as they are once it has dropped its rights.
    #[must_use]
    pub fn may_listen_on(&self, port: u16) -> bool {
        const LISTEN: &str = "0A";
        let read = |name: &str| fs::read_to_string(self.entry.join(name)).unwrap_or_default();
        let (status, sockets) = (read("status"), read("net/tcp") + &read("net/tcp6"));
        let user = status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().nth(1));
        let descriptors = fs::read_dir(self.entry.join("fd")).into_iter().flatten().flatten();
        let files: Vec<PathBuf> = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
        sockets.lines().any(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, address, _, LISTEN, _, _, _, owner, _, inode, ..] = fields[..] else { return false };
            let is_its = match files.is_empty() {
                true => user == Some(owner) || owner == "0",
                false => files.contains(&format!("socket:[{inode}]").into()),
            };
            is_its && address.ends_with(&format!(":{port:04X}"))
        })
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
            "mosquitto did not write {} when asked to: its log says why",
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
        Err(ImportError(format!("mosquitto has not stopped within {} s", PATIENCE.as_secs())))
    }

    fn send(&self, signal: Signal) -> Result<(), ImportError> {
        if !self.is_alive() {
            return Err(ImportError("mosquitto has ended meanwhile".to_owned()));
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
        let status = fs::read_to_string(self.entry.join("status")).unwrap_or_default();
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
        field("Name:") == "mosquitto"
            && !field("State:").starts_with(['Z', 'X'])
            && field("NSpid:").split_whitespace().count() <= 1
    }

    fn config_file(&self) -> Option<PathBuf> {
        let command = fs::read_to_string(self.is_alive().then(|| self.entry.join("cmdline"))?).ok()?;
        let file = Path::new(
            command.split('\0').skip_while(|word| !matches!(*word, "-c" | "--config-file")).nth(1)?,
        );
        fs::canonicalize(if file.is_absolute() {
            file.to_owned()
        } else {
            self.working_directory()?.join(file)
        })
        .ok()
    }
}

/// Waits for a condition. Returns false if it does not come in time.
fn wait_until(is_done: impl Fn() -> bool) -> bool {
    let deadline = clock::now() + PATIENCE;
    while !is_done() {
        if deadline <= clock::now() {
            return false;
        }
        std::thread::sleep(POLL);
    }
    true
}
