//! Control groups of the machine (version 1), for limits on single processes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::process::Pid;

/// The mount point of the cgroup controllers.
pub(crate) const HOME: &str = "/sys/fs/cgroup";

/// A cgroup of one controller. Dropping the group releases its processes and removes it.
#[derive(Debug)]
pub(crate) struct Group {
    kind: PathBuf,
    folder: PathBuf,
}

impl Group {
    /// Creates a group. `kind` is "cpu" or "memory"; `limits` are control files and their values, written in
    /// order.
    pub(crate) fn new(kind: &str, name: &str, limits: &[(&str, u64)]) -> Result<Self> {
        let kind = Path::new(HOME).join(kind);
        let group = Self { folder: kind.join(format!("jepsen-{name}")), kind };
        fs::create_dir_all(&group.folder).context("a control group (version 1)")?;
        for (file, limit) in limits {
            fs::write(group.folder.join(file), limit.to_string())?;
        }
        Ok(group)
    }

    /// Moves a process into the group.
    pub(crate) fn take(&self, pid: Pid) -> Result<()> {
        Ok(fs::write(self.folder.join("cgroup.procs"), pid.as_raw_nonzero().to_string())?)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Processes may end meanwhile, and the group with the last of them.
        let processes = fs::read_to_string(self.folder.join("cgroup.procs")).unwrap_or_default();
        for process in processes.lines() {
            let _ = fs::write(self.kind.join("cgroup.procs"), process);
        }
        let _ = fs::remove_dir(&self.folder);
    }
}
