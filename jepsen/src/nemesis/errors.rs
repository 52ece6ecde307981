//! Injects errors into a process's disk system calls, using strace.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

/// Timeout for strace to attach to or detach from all threads.
const TRACER_PATIENCE: Duration = Duration::from_secs(10);

/// Number of journal files to cover, including those that the store creates during the fault.
const JOURNALS: u32 = 40;

/// The system calls that fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Calls {
    /// Syncing the journal fails.
    Syncs,
    /// Nothing can be written to the journal.
    Writes,
    /// Nothing can be done with the journal at all.
    All,
}

impl Calls {
    fn names(self) -> &'static str {
        match self {
            Self::Syncs => "fsync,fdatasync",
            Self::Writes => "write,writev,pwrite64",
            Self::All => "fsync,fdatasync,write,writev,pwrite64,read,pread64,ftruncate",
        }
    }
}

/// Active error injection for one process, ended on drop.
#[derive(Debug)]
pub(super) struct Errors {
    tracer: Child,
    traced: Pid,
}

impl Errors {
    /// From now on these calls of the process fail for the journals of its store, in `data`.
    pub(super) fn new(traced: Pid, calls: Calls, data: &Path) -> Result<Self> {
        let mut command = Command::new("setpriv");
        // Like the nodes, strace must not outlive the harness.
        command.args(["--pdeathsig", "TERM", "strace", "-f", "-qqq", "-o", "/dev/null"]);
        command.arg("-e").arg(format!("trace={}", calls.names()));
        command.arg("-e").arg(format!("inject={}:error=EIO", calls.names()));
        // Restrict the errors to journal files, so that sockets and pipes keep working.
        for journal in 0..JOURNALS {
            command.arg("-P").arg(data.join(format!("store/{journal}.jnl")));
        }
        command.args(["-p", &traced.as_raw_nonzero().to_string()]);
        let tracer = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().context("strace")?;
        let errors = Self { tracer, traced };
        ensure!(errors.wait(true)?, "strace does not take hold of the process");
        Ok(errors)
    }

    /// Waits until the traced state of every thread equals `is_traced`. Returns false on timeout.
    fn wait(&self, is_traced: bool) -> Result<bool> {
        let deadline = Instant::now() + TRACER_PATIENCE;
        while Instant::now() < deadline {
            if threads_traced(self.traced)?.iter().all(|it| *it == is_traced) {
                return Ok(true);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(false)
    }
}

impl Drop for Errors {
    fn drop(&mut self) {
        // On SIGTERM strace detaches. SIGKILL might leave a thread stopped.
        let tracer = Pid::from_raw(self.tracer.id().cast_signed());
        let _ = tracer.map(|tracer| kill_process(tracer, Signal::TERM));
        let _ = self.tracer.wait();
        let _ = self.wait(false);
    }
}

/// For each thread of a process whether somebody traces it. Empty when the process has ended.
fn threads_traced(pid: Pid) -> Result<Vec<bool>> {
    let Ok(threads) = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())) else {
        return Ok(Vec::new());
    };
    let mut traced = Vec::new();
    for thread in threads {
        // Threads end at any time.
        let Ok(status) = fs::read_to_string(thread?.path().join("status")) else { continue };
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
        traced.push(tracer.is_some_and(|tracer| tracer.trim() != "0"));
    }
    Ok(traced)
}
