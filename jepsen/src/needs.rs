//! Prerequisites of cells. A cell that cannot run on this machine is skipped and reported.

use std::env;
use std::path::{Path, PathBuf};

use crate::broker::{self, Kind};
use crate::cell::Cell;
use crate::groups::HOME as GROUPS;
use crate::{nemesis, remotes};

/// The first missing prerequisite of a cell, with the remedy.
pub(crate) fn missing(cell: &Cell) -> Option<String> {
    let has = |is: fn(&nemesis::Kind) -> bool| cell.nemesis.iter().any(|spec| is(&spec.kind));
    let has_group = |kind: &str| Path::new(GROUPS).join(kind).join("cgroup.procs").exists();
    let installs = "jepsen/setup installs it";
    if cell.disks && program("mkfs.xfs").is_none() {
        return Some(format!("there is no mkfs.xfs: {installs}"));
    }
    if cell.broker != Kind::Flockmq
        && let Err(error) = cell.broker.program(false)
    {
        return Some(error.to_string());
    }
    if has(|kind| matches!(kind, nemesis::Kind::DiskErrors { .. })) && program("strace").is_none() {
        return Some(format!("there is no strace: {installs}"));
    }
    if has(nemesis::Kind::is_clock) && broker::faketime().is_none() {
        return Some(format!("there is no libfaketime: {installs}"));
    }
    if cell.has_bridges() && !remotes::python().exists() {
        return Some("the servers for bridges are missing: `jepsen/setup bridges` installs them".to_owned());
    }
    let wants = [
        ("cpu", has(|kind| matches!(kind, nemesis::Kind::Cpu { .. }))),
        ("blkio", has(|kind| matches!(kind, nemesis::Kind::DiskSlow { .. }))),
        ("memory", cell.memory_mib.is_some()),
    ];
    if let Some((group, _)) = wants.into_iter().find(|(group, wanted)| *wanted && !has_group(group)) {
        return Some(format!("the system has no control groups of version 1 for {group}"));
    }
    if cell.bug.is_some() && env::var_os("FLOCKMQ_SEEDED").is_none() {
        return Some("FLOCKMQ_SEEDED names no broker that was built with its bugs".to_owned());
    }
    if has(|kind| matches!(kind, nemesis::Kind::Upgrade { .. })) && env::var_os("FLOCKMQ_OTHER").is_none() {
        return Some("FLOCKMQ_OTHER names no broker of another release".to_owned());
    }
    None
}

/// The folder of the harness, with its cells.
pub(crate) fn home() -> PathBuf {
    env::var_os("JEPSEN_HOME").map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from)
}

/// Finds a program in the system directories, even those that are not in `PATH`.
pub(crate) fn program(name: &str) -> Option<PathBuf> {
    let folders = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"];
    folders.into_iter().map(|folder| Path::new(folder).join(name)).find(|path| path.exists())
}
