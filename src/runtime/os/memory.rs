//! The memory of the machine and of this process, from `/proc` and the control groups of Linux.
//!
//! Other systems give these figures only through calls that need unsafe code, so there each function returns `None`.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// cgroup v1 reports an unlimited group as a value at least this large.
const NO_LIMIT: u64 = 1 << 60;
/// The memory that a process can fill. With 32 bits it has 3 GiB of addresses, and needs some for code and stacks.
const ADDRESSABLE_BYTES: u64 = 1 << (usize::BITS - 1);

/// Installed memory, or the lowest cgroup limit of this process if that is less.
#[must_use]
pub fn limit() -> Option<u64> {
    memory_below(Path::new("/")).map(|memory| memory.min(ADDRESSABLE_BYTES))
}

/// The memory that this process occupies.
#[must_use]
pub fn resident() -> Option<u64> {
    size_field(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// Like [`limit`], with the machine's free swap space, because small machines rely on it.
#[must_use]
pub fn limit_with_swap() -> Option<u64> {
    limit_with_swap_below(Path::new("/"))
}

/// The memory of this process without the pages of files, which the kernel can evict.
#[must_use]
pub fn anonymous() -> Option<u64> {
    anonymous_below(Path::new("/"))
}

/// The memory that this process can still allocate, including free swap space.
#[must_use]
pub fn free() -> Option<u64> {
    free_below(Path::new("/"))
}

fn free_below(root: &Path) -> Option<u64> {
    Some(limit_with_swap_below(root)?.saturating_sub(anonymous_below(root).unwrap_or(0)))
}

fn limit_with_swap_below(root: &Path) -> Option<u64> {
    let meminfo = fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let machine = installed(&meminfo).map(|bytes| bytes + size_field(&meminfo, "SwapFree:").unwrap_or(0));
    Some(machine.into_iter().chain(group_limits(root)).min()?.min(ADDRESSABLE_BYTES))
}

fn anonymous_below(root: &Path) -> Option<u64> {
    size_field(&fs::read_to_string(root.join("proc/self/status")).ok()?, "RssAnon:")
}

/// The available memory, read from the system files under `root`.
fn memory_below(root: &Path) -> Option<u64> {
    let installed = fs::read_to_string(root.join("proc/meminfo")).ok().and_then(|text| installed(&text));
    installed.into_iter().chain(group_limits(root)).min()
}

/// `MemTotal` of /proc/meminfo.
fn installed(meminfo: &str) -> Option<u64> {
    size_field(meminfo, "MemTotal:")
}

/// A field of a file in /proc, which counts in units of 1,024 bytes.
pub(super) fn size_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix("kB")?.trim_end().parse::<u64>().ok()?.checked_mul(1_024)
}

/// Every limit that a control group of this process sets, from its own group up to the top one that can be seen.
fn group_limits(root: &Path) -> Vec<u64> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let mounts = read("proc/self/mountinfo");
    let groups = read("proc/self/cgroup");
    let mut limits = Vec::new();
    for mount in mounts.lines().filter_map(Mount::parse) {
        let top = root.join(mount.at.trim_start_matches('/'));
        let group = groups.lines().find_map(|line| mount.group(line));
        for directory in from_group_to_top(&top, &mount, group.unwrap_or_default()) {
            let values = mount.files.iter().filter_map(|file| fs::read_to_string(directory.join(file)).ok());
            // An unlimited group reports "max", or an impossibly large number.
            let values = values.filter_map(|value| value.trim().parse::<u64>().ok());
            limits.extend(values.filter(|bytes| *bytes < NO_LIMIT));
        }
    }
    limits
}

/// The group's directory and its ancestors. In a container the group may have its host-side name while only
/// its own directory is visible, at the mount point.
fn from_group_to_top(top: &Path, mount: &Mount<'_>, group: &str) -> Vec<PathBuf> {
    let below = Path::new(group).strip_prefix(mount.root).unwrap_or(Path::new(group));
    let below: PathBuf = below.components().filter(|part| matches!(part, Component::Normal(_))).collect();
    let own = top.join(below);
    let own = if own.is_dir() { own.as_path() } else { top };
    own.ancestors().take_while(|directory| directory.starts_with(top)).map(Path::to_owned).collect()
}

/// A hierarchy of control groups that limits memory.
struct Mount<'a> {
    /// The group at its top.
    root: &'a str,
    at: &'a str,
    /// The files that hold a group's limits.
    files: &'static [&'static str],
    /// Whether this is cgroup v1, which has one hierarchy per controller.
    is_old: bool,
}

impl<'a> Mount<'a> {
    /// A line of /proc/self/mountinfo; `None` for all other mounts.
    fn parse(line: &'a str) -> Option<Self> {
        let (mount, system) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3);
        let root = fields.next()?;
        let at = fields.next()?;
        let mut system = system.split(' ');
        match (system.next()?, system.nth(1)) {
            ("cgroup2", _) => Some(Self { root, at, files: &["memory.max", "memory.high"], is_old: false }),
            ("cgroup", Some(options)) if options.split(',').any(|option| option == "memory") => {
                Some(Self { root, at, files: &["memory.limit_in_bytes"], is_old: true })
            }
            _ => None,
        }
    }

    /// This process's group, if this line of /proc/self/cgroup is about this hierarchy.
    fn group<'b>(&self, line: &'b str) -> Option<&'b str> {
        let (_, line) = line.split_once(':')?;
        let (controllers, group) = line.split_once(':')?;
        let is_it = match self.is_old {
            true => controllers.split(',').any(|controller| controller == "memory"),
            false => controllers.is_empty(),
        };
        is_it.then_some(group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMINFO: &str = "MemTotal:        8388608 kB\nMemFree:          123456 kB\n";
    const V2: &str = "29 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
    const V1: &str = "36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                      33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n";

    /// The memory detected on a system with these files.
    fn memory(mounts: &str, groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let proc = [("proc/meminfo", MEMINFO), ("proc/self/mountinfo", mounts), ("proc/self/cgroup", groups)];
        for (path, content) in proc.iter().chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        memory_below(root.path())
    }

    #[test]
    fn lowest_cgroup_memory_limit_applies() {
        const MIB: u64 = 1 << 20;
        let check = |mounts, groups, files: &[_], mib| {
            assert_eq!(memory(mounts, groups, files), Some(mib * MIB), "{groups:?} {files:?}");
        };
        check("", "", &[], 8_192);
        // Version 2: a service within a slice.
        let service = "0::/system.slice/flockmq.service\n";
        let slice = "sys/fs/cgroup/system.slice/memory.max";
        let own = "sys/fs/cgroup/system.slice/flockmq.service/memory.max";
        check(V2, service, &[(own, "max\n")], 8_192);
        check(V2, service, &[(own, "536870912\n")], 512);
        check(V2, service, &[(own, "536870912\n"), (slice, "268435456\n")], 256);
        check(V2, service, &[(own, "max\n"), (slice, "1073741824\n")], 1_024);
        let high = "sys/fs/cgroup/system.slice/flockmq.service/memory.high";
        check(V2, service, &[(own, "536870912\n"), (high, "402653184\n")], 384);
        // In a container with its own cgroup namespace, and in one that sees host-side group names.
        check(V2, "0::/\n", &[("sys/fs/cgroup/memory.max", "536870912\n")], 512);
        check(V2, "0::/docker/4711\n", &[("sys/fs/cgroup/memory.max", "536870912\n")], 512);
        check(V2, "0::/../other\n", &[("sys/fs/cgroup/memory.max", "536870912\n")], 512);
        // Version 1: as a group on the host, and in a container.
        let groups = "5:cpu:/elsewhere\n4:memory,x:/a/b\n0::/\n";
        let (outer, inner) = (
            "sys/fs/cgroup/memory/a/memory.limit_in_bytes",
            "sys/fs/cgroup/memory/a/b/memory.limit_in_bytes",
        );
        check(V1, groups, &[(inner, "9223372036854771712\n")], 8_192);
        check(V1, groups, &[(inner, "9223372036854771712\n"), (outer, "536870912\n")], 512);
        let container = "36 32 0:33 /docker/4711 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let limit = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        check(container, "4:memory:/docker/4711\n", &[(limit, "268435456\n")], 256);
        // Both versions at once, as in systemd's hybrid layout.
        let both = format!("{V1}{}", V2.replace("/sys/fs/cgroup", "/sys/fs/cgroup/unified"));
        check(&both, "4:memory:/a\n0::/a\n", &[(outer, "536870912\n")], 512);
    }

    #[test]
    fn oversized_cgroup_limit_is_ignored_and_unreadable_memory_is_unknown() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(memory_below(root.path()), None);
        assert_eq!(memory(V2, "0::/\n", &[("sys/fs/cgroup/memory.max", "99999999999\n")]), Some(8 << 30));
    }

    #[test]
    fn free_memory_counts_swap_space_and_no_mapped_files() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("proc/self")).unwrap();
        assert_eq!(free_below(root.path()), None);
        fs::write(root.path().join("proc/meminfo"), "MemTotal: 100 kB\nSwapFree: 20 kB\n").unwrap();
        fs::write(root.path().join("proc/self/status"), "VmRSS: 90 kB\nRssAnon: 30 kB\n").unwrap();
        assert_eq!(free_below(root.path()), Some(90 << 10));
    }
}
