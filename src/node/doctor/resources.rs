//! Checks the descriptors, the memory and the disk that this process may use.

use std::fs;
use std::path::Path;

use flockmq_api::doctor::{Finding, Severity};
use rustix::process::{Resource, getrlimit};

use crate::config::{Config, Machine};

/// A lower limit of descriptors is a system's default for desktop programs.
const DESCRIPTORS_MIN: u64 = 4_096;
const MEMORY_MIN: u64 = 128 << 20;
/// Free space is short below a tenth of the disk, unless it exceeds this.
const DISK_AMPLE: u64 = 4 << 30;
/// The smallest default of `disk_reserve`.
const DISK_MIN: u64 = 32 << 20;
/// The limits of memory that a configuration can set above the machine's.
const MEMORY_KEYS: &[&str] = &[
    "sessions.max_queue_memory",
    "sessions.max_outbox_memory",
    "retained.max_memory",
    "black_box.max_bytes",
];

pub(super) fn examine(config: Option<&Config>) -> Vec<Finding> {
    [Some(descriptors(config)), memory(config), config.and_then(disk)].into_iter().flatten().collect()
}

fn descriptors(config: Option<&Config>) -> Finding {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let open = match fs::read_dir("/dev/fd") {
        Ok(entries) => entries.count() as u64,
        Err(error) if rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::MFILE) => limit,
        Err(_) => 0,
    };
    let text = format!("{open} of {limit} file descriptors are in use");
    let wanted =
        config.into_iter().flat_map(|it| it.values.amounts()).filter(|it| it.0.ends_with(".max_connections"));
    let problem = match wanted.max_by_key(|(_, count)| *count) {
        Some((key, count)) if limit < count => format!("`{key}` allows {count} clients"),
        _ if limit < DESCRIPTORS_MIN || is_nearly(open, limit) => "each client needs one".to_owned(),
        _ => return Finding::passed("descriptors", format!("{text}.")),
    };
    let remedy = "Raise the hard limit and restart the node: `LimitNOFILE=1048576` in its systemd unit, \
                  `--ulimit nofile=1048576` for a container, or `ulimit -n` in its shell.";
    Finding::new("descriptors", Severity::Warning, format!("{text}, and {problem}."), remedy)
}

fn memory(config: Option<&Config>) -> Option<Finding> {
    let of_process = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
    let limit = of_process.into_iter().chain([Machine::here(None).memory]).flatten().min()?;
    let used = Machine::resident_bytes().unwrap_or(0);
    let text = format!("{} of {} MiB of memory are in use", used >> 20, limit >> 20);
    let amounts = config.into_iter().flat_map(|it| it.values.amounts());
    let (keys, sizes): (Vec<&str>, Vec<u64>) = amounts.filter(|(key, _)| MEMORY_KEYS.contains(key)).unzip();
    let allowed = sizes.into_iter().fold(0, u64::saturating_add);
    let (text, remedy) = if limit < allowed {
        let text = format!("{text}, but {} MiB are allowed by `{}`.", allowed >> 20, keys.join("`, `"));
        (
            text,
            "Lower these limits or set them to \"auto\". Otherwise a backlog can make the node run out of memory.",
        )
    } else if limit < MEMORY_MIN || is_nearly(used, limit) {
        let remedy =
            "Give the node more memory (`MemoryMax=`, or the limit of its container), or add a node.";
        (format!("{text}, which leaves little room."), remedy)
    } else {
        return Some(Finding::passed("memory", format!("{text}.")));
    };
    Some(Finding::new("memory", Severity::Warning, text, remedy))
}

fn disk(config: &Config) -> Option<Finding> {
    let Some(data_dir) = &config.data_dir else {
        let text =
            "There is no data directory, so this node keeps its sessions only until it stops.".to_owned();
        let has_store = config.values.iter().any(|(key, ..)| key.starts_with("store."));
        return (!has_store)
            .then(|| Finding::new("disk", Severity::Note, text, "Set `data_dir`, or give `--data-dir`."));
    };
    // The directory is made at the first start.
    let disk = data_dir.ancestors().chain([Path::new(".")]).find_map(|it| rustix::fs::statvfs(it).ok())?;
    let [free, size] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    let text = format!("{} of {} MiB are free for {}", free >> 20, size >> 20, data_dir.display());
    let reserve = config.storage.disk_reserve.unwrap_or(DISK_MIN);
    let (severity, problem) = if 0 < disk.f_files && disk.f_favail == 0 {
        (Severity::Critical, "but no more files can be created there")
    } else if free < reserve {
        (Severity::Critical, "which is less than `disk_reserve`")
    } else if free < (size / 10).min(DISK_AMPLE).max(reserve.saturating_mul(2)) {
        (Severity::Warning, "and messages are refused once only `disk_reserve` is left")
    } else {
        return Some(Finding::passed("disk", format!("{text}.")));
    };
    let remedy = "Free space on that disk, or enlarge it. `flockmq sessions` shows the queues that fill it.";
    Some(Finding::new("disk", severity, format!("{text}, {problem}."), remedy))
}

/// Whether more than four fifths of a limit are used.
fn is_nearly(used: u64, limit: u64) -> bool {
    limit / 5 * 4 < used
}
