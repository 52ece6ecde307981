//! Detects the memory and disk space available to this process.

use std::path::Path;
use std::{fmt, fs};

use flockmq_runtime::memory;

use super::kind::show_bytes;

/// The resources from which automatic limits are derived, in bytes; `None` if unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// Installed memory, or the lowest cgroup limit of this process if that is less.
    pub memory: Option<u64>,
    /// Free space on the data directory's file system, plus the directory's current size. `None` without a
    /// data directory.
    pub disk: Option<u64>,
}

/// Formats as `512MiB of memory, 20GiB of disk`.
impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Round down to whole MiB.
        let show = |bytes: u64| show_bytes(bytes & !((1 << 20) - 1));
        match self.memory {
            Some(memory) => write!(f, "{} of memory", show(memory))?,
            None => f.write_str("an unknown amount of memory")?,
        }
        self.disk.map_or(Ok(()), |disk| write!(f, ", {} of disk", show(disk)))
    }
}

impl Machine {
    /// The machine that this process runs on.
    #[must_use]
    pub fn here(data_dir: Option<&Path>) -> Self {
        Self { memory: memory::limit(), disk: data_dir.and_then(disk_of) }
    }

    /// The machine's memory, or less under a resource limit of this process, as by `ulimit`.
    pub(crate) fn usable_memory(&self) -> Option<u64> {
        let limits = [rustix::process::Resource::Data, rustix::process::Resource::As]
            .map(|resource| rustix::process::getrlimit(resource).current);
        limits.into_iter().chain([self.memory]).flatten().min()
    }

    /// The memory that this process occupies.
    pub(crate) fn resident_bytes() -> Option<u64> {
        memory::resident()
    }
}

/// The space that a data directory uses or could use. The directory need not exist yet.
fn disk_of(data_dir: &Path) -> Option<u64> {
    let there =
        data_dir.ancestors().map(|path| if path.as_os_str().is_empty() { Path::new(".") } else { path });
    let free = there.into_iter().find_map(free_of)?;
    Some(free.saturating_add(size_of_files(data_dir)))
}

fn free_of(path: &Path) -> Option<u64> {
    let system = rustix::fs::statvfs(path).ok()?;
    system.f_bavail.checked_mul(system.f_frsize)
}

fn size_of_files(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => size_of_files(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    entries.map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_data_dir_uses_the_free_space_of_its_file_system() {
        let root = tempfile::tempdir().unwrap();
        let free = |path: &Path| disk_of(path).unwrap();
        assert!(0 < free(&root.path().join("data/node1")));
        assert!(0 < free(Path::new("not-there-yet/node1")));
        assert_eq!(Machine::here(None).disk, None);
        fs::create_dir(root.path().join("store")).unwrap();
        fs::write(root.path().join("store/0.jnl"), [0; 1_000]).unwrap();
        fs::write(root.path().join("identity"), [0; 10]).unwrap();
        assert_eq!(size_of_files(root.path()), 1_010);
    }
}
