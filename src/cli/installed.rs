//! The binary that is installed at the path from which this process was started. An upgrade may have replaced it.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// Time that the binary gets for its check.
const CHECK_TIME_MAX: Duration = Duration::from_secs(10);
/// Most bytes of its error that are kept.
const ERROR_BYTES_MAX: u64 = 16 << 10;

/// The line on stderr with which `serve --check` succeeds. An exit code alone would not prove that a broker has run.
pub(super) const CHECK_PASSED: &str = "a node would start with this configuration";

/// The path and the arguments of this process.
pub(super) struct Installed {
    path: PathBuf,
    arguments: Vec<OsString>,
}

impl Installed {
    /// Call at the start, before the file can be replaced. A symbolic link is kept, because an upgrade may redirect it.
    pub(super) fn find() -> io::Result<Self> {
        let (running, mut arguments) = (std::env::current_exe()?, std::env::args_os());
        let called = PathBuf::from(arguments.next().unwrap_or_default());
        let folders = match called.components().count() {
            1 => std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect(),
            _ => vec![PathBuf::new()],
        };
        let mut paths = folders.iter().filter_map(|folder| std::path::absolute(folder.join(&called)).ok());
        let path = paths.find(|path| path.canonicalize().is_ok_and(|it| it == running)).unwrap_or(running);
        Ok(Self { path, arguments: arguments.collect() })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs the same command with `--check`. Blocks.
    pub(super) fn check(&self) -> Result<(), String> {
        let failed = |error| format!("cannot run {}: {error}", self.path.display());
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).arg("--check").env_remove("NOTIFY_SOCKET");
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let (stderr, (tell, told)) = (child.stderr.take(), mpsc::sync_channel(1));
        let reader = std::thread::Builder::new().name("restart-check".to_owned()).spawn(move || {
            let mut bytes = Vec::new();
            _ = stderr.map(|it| it.take(ERROR_BYTES_MAX).read_to_end(&mut bytes)); // The check then fails.
            _ = tell.send(String::from_utf8_lossy(&bytes).into_owned());
        });
        let said = reader.ok().and_then(|_| told.recv_timeout(CHECK_TIME_MAX).ok());
        if said.is_none() {
            _ = child.kill(); // It may have ended meanwhile.
        }
        let status = child.wait().map_err(failed)?;
        let (said, path) = (said.unwrap_or_default(), self.path.display());
        match said.lines().next() {
            _ if status.success() && said.contains(CHECK_PASSED) => Ok(()),
            Some(line) if !status.success() && !line.contains("'--check'") => {
                Err(format!("{path} would not start: {line}"))
            }
            _ => Err(format!("{path} is not FlockMQ 0.4.0 or later: its check ended with {status}")),
        }
    }

    /// Replaces this process, which keeps its id. Returns only if that fails.
    pub(super) fn execute(&self) -> io::Error {
        Command::new(&self.path).args(&self.arguments).exec()
    }
}
